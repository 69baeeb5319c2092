package convert

import (
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"net/url"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/integrations/discovery/targetlist"
	"github.com/musterhq/muster/internal/model/check"
)

// unsetPrefix and the name of an environment variable replace that variable if it has no value.
const unsetPrefix = "UNSET_"

// gatusSchemes are the schemes of Gatus' URLs that a check can probe.
const gatusSchemes = "http https ws wss tcp tls starttls grpc grpcs icmp"

// gatusTimeout is the default of an endpoint's client.timeout.
const gatusTimeout = 10 * time.Second

// bodyPlaceholder matches what Gatus replaces in the body of each request.
var bodyPlaceholder = regexp.MustCompile(`\[(ENDPOINT|RANDOM_STRING)_\w+\]`)

// gatus translates a file of Gatus 5. Like Gatus, it expands environment variables in the text
// before it parses the YAML.
func (d *draft) gatus(file string, getenv func(string) string) {
	variable := func(name string) string {
		if name == "$" {
			return "$"
		}
		value := getenv(name)
		if value == "" && !slices.Contains(d.unset, name) {
			d.unset = append(d.unset, name)
		}
		return cmp.Or(value, unsetPrefix+name)
	}
	table := fields{"endpoints": d.endpoint, "external-endpoints": d.externalEndpoint, "maintenance": d.maintenance(nil), "suites": d.suite}
	d.load(file, firstDocument, func(text string) string { return os.Expand(text, variable) }, table.ignoring(
		"alerting announcements concurrency debug disable-monitoring-lock metrics security skip-invalid-config-update storage ui web"))
	d.replaceTokens()
}

// refuseUnset refuses a setting whose text has an environment variable without a value. decoded is
// the destination of the setting.
func (d *draft) refuseUnset(path string, decoded any) {
	var text string
	switch value := decoded.(type) {
	case *string:
		text = *value
	case *[]string, *map[string]string, map[string]string:
		text = fmt.Sprint(value)
	}
	if !strings.Contains(text, unsetPrefix) {
		return
	}
	for _, name := range d.unset {
		d.refuseIf(strings.Contains(text, unsetPrefix+name), path, "set the environment variable "+name)
	}
}

// replaceTokens gives each push check a valid token of its own.
//
// In Gatus, several endpoints may share a token, because the push URL also has the endpoint's name.
// In muster, the token alone identifies the check. So a token that is shared, or is not valid in
// muster, is replaced by a hash. The hash is the same in each conversion. No endpoint keeps a
// shared token, because the order of the endpoints would then decide which check gets the pings.
func (d *draft) replaceTokens() {
	uses := map[string]int{}
	for _, a := range d.accepted {
		uses[a.token]++
	}
	for i := range d.accepted {
		a := &d.accepted[i]
		isUsable := uses[a.token] == 1 && check.HashToken(a.token) != ""
		if a.Push != nil && !isUsable {
			a.token = fmt.Sprintf("%.16x", sha256.Sum256([]byte(a.title+" "+a.token)))
		}
	}
}

// endpoint has the settings of an endpoint of Gatus during its translation to a check.
type endpoint struct {
	draft
	url, scheme       string
	network, resolver string
	graphQL           bool
	conditions        []string
	// reply is the regular expression that the message from a WebSocket server must match. It is ""
	// if there is no such condition.
	reply string
	query check.DNS
}

// newEndpoint reads the group and the name of an endpoint or a suite. It appends them to the node's
// path, so that error messages show them. It returns nil if the endpoint is disabled.
func (d *draft) newEndpoint(n *node) (e *endpoint, title string) {
	head := n.scalars()
	state := struct{ Enabled bool }{Enabled: true}
	// The caller reads this key again, and reports an error in it.
	_ = n.Decode(&state)
	if !state.Enabled {
		return nil, ""
	}
	e = &endpoint{draft: *d}
	e.labels = map[string]string{check.LabelGroup: head["group"]}
	e.displayName = head["name"]
	e.identity = fmt.Sprintf("%q %q", head["group"], head["name"])
	title = strings.TrimPrefix(head["group"]+"/"+head["name"], "/")
	n.path += "(" + title + ")"
	e.refuseUnset(n.path, &title)
	return e, title
}

// externalEndpoint translates an endpoint to which a job pushes its results.
func (d *draft) externalEndpoint(n node) {
	e, title := d.newEndpoint(&n)
	if e == nil {
		return
	}
	e.read(n, fields{
		"token": &e.token, "enabled": new(bool), "heartbeat": fields{"interval": &e.Period}, "maintenance-windows": d.maintenance(e.labels),
	}.ignoring("name group description alerts"))
	e.refuseIf(e.token == "", n.path+".token", "required")
	// Gatus checks once per interval whether a result has arrived during the last interval. So
	// Gatus may notice a missing result up to one interval late. To allow the same delay, the
	// check's grace period is one interval, but at most an hour.
	e.Period = min(cmp.Or(e.Period.Round(time.Second), check.MaxPushPeriod), check.MaxPushPeriod)
	e.Push = &check.Push{Grace: new(min(e.Period, time.Hour))}
	e.hints.add("Gatus' push URL changes: make each job request /ping/TOKEN or /ping/TOKEN/fail, with the token in its check's Secret")
	e.emit(n.path, title, "push:")
}

func (d *draft) endpoint(n node) {
	e, title := d.newEndpoint(&n)
	if e == nil {
		return
	}
	table := e.requestFields()
	table["enabled"] = new(bool)
	table["interval"] = &e.Period
	table["extra-labels"] = e.labels
	table["maintenance-windows"] = d.maintenance(e.labels)
	e.read(n, table)
	e.emit(n.path, title, e.translate(n.path))
}

// requestFields returns the table of the YAML keys that an endpoint has both inside and outside of
// a suite.
func (e *endpoint) requestFields() fields {
	// The key "alerts" is ignored. Its thresholds don't change whether Gatus considers the endpoint
	// healthy. In muster, every check sends its alerts to the receivers that are configured on the
	// coordinator.
	return fields{
		"url": &e.url, "conditions": &e.conditions,
		"method": &e.http.Method, "headers": e.readHeaders, "body": &e.http.Body, "graphql": &e.graphQL,
		"dns": fields{"query-name": &e.query.QueryName, "query-type": &e.query.QueryType},
		"client": fields{"timeout": &e.Timeout, "insecure": &e.tls.InsecureSkipVerify, "ignore-redirect": &e.http.NoRedirects,
			"network": &e.network, "dns-resolver": &e.resolver, "store-cookies": only{false},
			"oauth2": fields{"token-url": &e.oauth.TokenURL, "client-id": &e.oauth.ClientID, "client-secret": &e.oauth.ClientSecret,
				"scopes": &e.oauth.Scopes},
			"tls": fields{"certificate-file": e.file(&e.cert), "private-key-file": e.file(&e.key)}.ignoring("renegotiation")},
	}.ignoring("name group description alerts ui")
}

// translate fills in the draft from the settings that have been read, and returns the target.
func (e *endpoint) translate(path string) (target string) {
	target = e.setProtocol()
	e.examineURL(path + ".url")
	e.setClient(path + ".client")
	e.setBody(path + ".body")
	e.addConditions(path)
	if e.isWebSocket() {
		e.setWebSocket()
	}
	return target
}

// examineURL refuses a URL that Gatus can't probe, or whose protocol muster lacks.
func (e *endpoint) examineURL(path string) {
	_, address, _ := strings.Cut(e.url, "://")
	switch {
	case e.DNS != nil:
		// Gatus adds the default port only to an address without a colon, so an IPv6 address needs
		// its port.
		_, _, err := net.SplitHostPort(e.url)
		lacksPort := strings.Contains(e.url, ":") && err != nil
		e.refuseIf(!isHostAndPort(e.url) || lacksPort, path, "want HOST or HOST:PORT")
	case !slices.Contains(strings.Fields(gatusSchemes), e.scheme):
		e.refuseIf(true, path, "the protocol "+untranslated)
	case e.isWebSocket():
		e.refuseIf(hasUser(e.url), path, "Gatus can't probe a WebSocket with a user in its URL")
	case !e.isHTTP():
		e.refuseIf(!isHostAndPort(address), path, "want HOST or HOST:PORT after the scheme")
	}
}

// setProtocol sets the defaults of Gatus for the endpoint's protocol, and returns the target.
//
// Gatus tests only the things that an endpoint's conditions mention. So by default, every HTTP
// status and DNS response code passes. An empty DNS answer and a certificate that expires soon pass
// too. addConditions later makes these settings stricter.
func (e *endpoint) setProtocol() (target string) {
	e.Period = cmp.Or(e.Period, time.Minute)
	if e.Timeout < time.Millisecond {
		e.Timeout = gatusTimeout
	}
	if e.query.QueryName != "" {
		e.DNS = &e.query
		e.query.ValidRcodes = check.DNSRcodes
		e.query.AllowEmpty = true
		if reversed, err := dns.ReverseAddr(e.query.QueryName); err == nil && e.query.QueryType == "PTR" {
			e.query.QueryName = reversed
		}
		// For DNS queries, Gatus ignores client.timeout and always uses 2 s.
		e.Timeout = 2 * time.Second
		return targetlist.URL("dns", e.url)
	}
	e.scheme, target, _ = strings.Cut(e.url, "://")
	switch e.scheme {
	case "http", "https":
		for code := int32(200); code < 600; code++ {
			e.http.ValidStatusCodes = append(e.http.ValidStatusCodes, code)
		}
		e.CertificateWarningDays = new(int32(0))
	case "tls", "grpcs", "wss":
		e.CertificateWarningDays = new(int32(0))
	case "starttls":
		e.CertificateWarningDays = new(int32(0))
		e.TCP = &check.TCP{QueryResponse: []check.QueryResponse{
			{Expect: "^220 ", Send: "EHLO localhost\r"}, {Expect: "^250 ", Send: "STARTTLS\r"}, {Expect: "^220", StartTLS: true}}}
		return targetlist.URL("tcp", target)
	}
	return targetlist.URL(e.scheme, target)
}

// setClient translates the settings that Gatus applies only to some protocols.
func (e *endpoint) setClient(path string) {
	// Gatus ignores a certificate without a key, and a key without a certificate.
	if e.cert == "" || e.key == "" {
		e.cert = ""
		e.key = ""
	}
	ignoresCertificate := e.scheme == "tls" || e.scheme == "starttls"
	e.refuseIf(ignoresCertificate && e.cert != "", path+".tls", "Gatus sends no client certificate with this protocol")
	switch e.scheme {
	case "icmp":
		e.IPFamily = map[string]check.IPFamily{"ip4": check.IPv4, "ip6": check.IPv6}[e.network]
	case "http", "https", "starttls", "grpc", "grpcs":
		if _, server, found := strings.Cut(e.resolver, "://"); found {
			e.Nameservers = []string{server}
		}
	}
	// If the request has a Host header, a check by default verifies the certificate against the
	// name in that header. Gatus uses the host of the URL instead. To match Gatus, set the TLS
	// server name to the host of the URL.
	if u, err := url.Parse(e.url); err == nil && e.header("Host") != "" {
		e.tls.ServerName = u.Hostname()
	}
}

func (e *endpoint) isHTTP() bool { return e.scheme == "http" || e.scheme == "https" }

func (e *endpoint) isWebSocket() bool { return e.scheme == "ws" || e.scheme == "wss" }

// setWebSocket makes the check behave like Gatus. Gatus sends a default Origin header, and sends
// the body as a message. After that, it counts the endpoint as connected only when a message has
// come back.
func (e *endpoint) setWebSocket() {
	if e.header("Origin") == "" {
		e.webSocket.Headers = []check.Header{{Name: "Origin", Value: "http://localhost/"}}
	}
	switch {
	case e.http.Body != "":
		e.webSocket.QueryResponse = []check.WebSocketStep{{Send: e.http.Body}, {Expect: cmp.Or(e.reply, "^")}}
	case e.reply != "":
		e.webSocket.QueryResponse = []check.WebSocketStep{{Expect: e.reply}}
	}
}

// setBody translates the body of the request. It refuses a body that a check can't send, and wraps
// a GraphQL query in JSON. Over TCP, Gatus counts the endpoint as connected only after a response
// to the body, so the check also waits for one.
func (e *endpoint) setBody(path string) {
	hasBody := e.http.Body != ""
	usesLocalAddress := !e.isHTTP() && strings.Contains(e.http.Body, "[LOCAL_ADDRESS]")
	hasPlaceholder := bodyPlaceholder.MatchString(e.http.Body) || usesLocalAddress
	sendsOverTLS := hasBody && e.scheme == "tls"
	e.refuseIf(hasPlaceholder || sendsOverTLS, path, untranslated)
	if hasBody && e.scheme == "tcp" {
		e.TCP = &check.TCP{QueryResponse: []check.QueryResponse{{Send: e.http.Body, NoNewline: true}, {Expect: "^", NoNewline: true}}}
	}
	if e.graphQL && e.isHTTP() {
		// Ignore the error, because a string can always be encoded.
		body, _ := json.Marshal(map[string]string{"query": e.http.Body})
		e.http.Body = string(body)
		if e.header("Content-Type") == "" {
			headers := map[string]string{"Content-Type": "application/json"}
			maps.Copy(headers, e.headers)
			e.headers = headers
		}
	}
}
