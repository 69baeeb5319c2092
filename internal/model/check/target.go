package check

import (
	"errors"
	"fmt"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"golang.org/x/net/idna"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
)

// protocol declares the URL schemes and the settings of one protocol that checks can use, such as
// HTTP. The values are in protocols.go.
type protocol struct {
	// handler is the name of the protocol, such as "http". The manifest field with the protocol's
	// settings has the same name.
	handler spec.CheckHandler
	schemes []scheme
	// allowsPath is true if a target may have a path and a query.
	allowsPath bool
	// nodeRequirement describes, for error messages, what a node needs to probe with this protocol.
	// It is empty if every node can do so.
	nodeRequirement string

	// needsSettings is true if a URL alone does not describe an attempt.
	needsSettings bool
	// ignoresEnv is true if the protocol has no use for variables.
	ignoresEnv bool
	// hasSettings reports whether a probe has the protocol's settings. The functions below are
	// called only for such a probe.
	hasSettings func(*Probe) bool
	// validate returns the errors in the protocol's settings. The parameter at is the field path of
	// the settings in a manifest.
	validate func(at string, p *Probe) validation.List
	// secretKeys returns references to the Secret values that the settings use. Nodes receive only
	// the referenced values.
	// secretKeys is nil if the protocol uses no Secrets.
	secretKeys func(*Probe) []SecretKeyRef
}

// scheme is a URL scheme that selects a protocol.
type scheme struct {
	name string
	// port is the default port, or portRequired or noPort.
	port int
	// tls is true if the connection begins with a TLS handshake.
	tls bool
}

const portRequired, noPort = -1, 0

// lookupScheme returns a nil protocol for an unknown scheme.
func lookupScheme(name string) (*protocol, scheme) {
	for _, p := range protocols {
		for _, s := range p.schemes {
			if s.name == name {
				return p, s
			}
		}
	}
	return nil, scheme{}
}

// HandlerOf returns the handler for the URL of a target, or "" for an unknown scheme.
func HandlerOf(target string) spec.CheckHandler {
	name, _, _ := strings.Cut(target, ":")
	if p, _ := lookupScheme(strings.ToLower(name)); p != nil {
		return p.handler
	}
	return ""
}

// Handlers returns the names of all protocols that an agent of this build can probe. Push is left
// out, because no node probes a push check.
func Handlers() (handlers []spec.CheckHandler) {
	for _, p := range protocols {
		if p.handler != HandlerPush {
			handlers = append(handlers, p.handler)
		}
	}
	return handlers
}

// protocolOf returns the handler's declaration. It is empty for an unknown handler.
func protocolOf(h spec.CheckHandler) *protocol {
	for _, p := range protocols {
		if p.handler == h {
			return p
		}
	}
	return &protocol{}
}

// UsesTLS reports whether the handler accepts Probe.TLS.
func UsesTLS(h spec.CheckHandler) bool {
	return h == HandlerDatabase || slices.ContainsFunc(protocolOf(h).schemes, func(s scheme) bool { return s.tls })
}

// SchemesWithoutSettings lists the URL schemes whose checks need no settings apart from the URL.
// The result is a text for messages, such as "http://, https:// or icmp://".
func SchemesWithoutSettings() string {
	return listSchemes(slices.DeleteFunc(slices.Clone(protocols), func(p *protocol) bool { return p.needsSettings }))
}

func listSchemes(protocols []*protocol) string {
	var names []string
	for _, p := range protocols {
		for _, s := range p.schemes {
			names = append(names, s.name+"://")
		}
	}
	last := len(names) - 1
	return strings.Join(names[:last], ", ") + " or " + names[last]
}

// maxTargetBytes limits the length of a target's URL.
const maxTargetBytes = 1024

// Target is a parsed target of a check.
type Target struct {
	URL     *url.URL
	Handler spec.CheckHandler
	// TLS is true if the connection begins with a TLS handshake.
	TLS bool
	// Host is a name in ASCII, or an IP address without brackets.
	Host string
	// Port is 0 for icmp://, exec:// and push://.
	Port int
}

// schemeAdvice has the schemes that users copy from the settings of their applications, with what a
// check needs in their place.
var schemeAdvice = map[string]string{
	"postgresql": "write postgres://USER@HOST[:PORT]/DB, and put the password and TLS into the field database",
	"mariadb":    "write mysql://USER@HOST[:PORT]/DB, and put the password and TLS into the field database",
	"valkey":     "write redis://HOST[:PORT], and put the password and TLS into the field database",
	"rediss":     "write redis://HOST[:PORT], and set database.tls: true",
}

// ParseTarget parses the URL of a target. Its errors do not repeat the URL, which may contain a
// password.
func ParseTarget(text string) (Target, error) {
	if len(text) > maxTargetBytes {
		return Target{}, fmt.Errorf("must have at most %d bytes", maxTargetBytes)
	}
	u, err := url.Parse(text)
	if err == nil && schemeAdvice[u.Scheme] != "" {
		return Target{}, fmt.Errorf("must not begin with %s://: %s", u.Scheme, schemeAdvice[u.Scheme])
	}
	if err != nil || u.Opaque != "" || HandlerOf(u.Scheme) == "" {
		return Target{}, errors.New("must be a valid URL with " + listSchemes(protocols))
	}
	u.Host = ASCIIHost(u.Host)
	protocol, scheme := lookupScheme(u.Scheme)
	t := Target{URL: u, Handler: protocol.handler, TLS: scheme.tls, Host: u.Hostname(), Port: scheme.port}
	if u.Port() != "" {
		t.Port, _ = strconv.Atoi(u.Port()) // url.Parse allows only digits
	}
	hasValidPort := t.Port >= 1 && t.Port <= 65535
	hasPath := strings.Trim(u.Path, "/") != "" || u.RawQuery != ""
	isDatabase := protocol.handler == HandlerDatabase
	switch {
	case u.User != nil && !isDatabase:
		err = errors.New("must not contain a user or password, because viewers see targets: send an Authorization header from a Secret")
	case checkHost(t.Host) != "":
		err = errors.New("its host " + checkHost(t.Host))
	case strings.ContainsFunc(text, func(r rune) bool { return r == ' ' || !unicode.IsPrint(r) }):
		err = errors.New("must not contain spaces or invisible characters: write a space as %20")
	case scheme.port == noPort && u.Port() != "":
		err = fmt.Errorf("must not have a port with %s://", u.Scheme)
	case scheme.port != noPort && !hasValidPort:
		err = errors.New("must have a port between 1 and 65535")
	case hasPath && !protocol.allowsPath:
		err = fmt.Errorf("must not have a path or query with %s://", u.Scheme)
	case isDatabase:
		err = checkDatabaseURL(text, u)
	}
	return t, err
}

// ASCIIHost converts an international name to Punycode, as browsers do (UTS 46). A port may follow
// the name. Any other text is returned unchanged.
func ASCIIHost(host string) string {
	name, _, _ := strings.Cut(host, ":")
	if utf8.RuneCountInString(name) == len(name) {
		return host
	}
	// Use custom options instead of the profile idna.Lookup. That profile rejects labels such as
	// "_dmarc" and "r3---edge", but browsers allow them.
	ascii, err := idna.New(idna.MapForLookup(), idna.BidiRule(), idna.StrictDomainName(false), idna.CheckHyphens(false)).ToASCII(name)
	if err != nil || !hostName.MatchString(ascii) {
		return host
	}
	return ascii + host[len(name):]
}

// ParseNameserver parses IP or IP:PORT. It returns the zero value for any other text.
func ParseNameserver(text string) netip.AddrPort {
	if ip, err := netip.ParseAddr(text); err == nil {
		return netip.AddrPortFrom(ip, 53)
	}
	server, _ := netip.ParseAddrPort(text)
	return server
}
