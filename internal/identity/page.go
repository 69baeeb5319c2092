package identity

const (
	// PagePrefix begins the name of a page's viewer. Other user names may have no colon, so no call
	// of the API can get a certificate or a token with such a name.
	PagePrefix = "page:"
	// PageViewerFile is the client config that an installed coordinator renews for the page. The
	// coordinator's unit names it, and creates its directory. Package pageviewer has the rules.
	PageViewerFile = "/var/lib/muster/page/client.yaml"
)
