package check

import (
	"cmp"
	"encoding/hex"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
)

// This file declares the protocols of checks. Each has a section with its schemes, settings, defaults, validation and Secret keys.
// docs/extending.md shows how to add one.

// Probe is what a node needs to probe a target. A change of it discards the votes. At most one of the handlers' settings is set.
type Probe struct {
	Period, Timeout                    time.Duration
	FailureThreshold, SuccessThreshold int32
	// WarnAfter makes a slower attempt pass with a warning. Zero turns that off.
	WarnAfter time.Duration
	// CertificateWarningDays makes an attempt pass with a warning if a certificate expires sooner. Zero turns that off. It is nil
	// only before defaulting.
	CertificateWarningDays *int32
	// WarnFailurePercent is the share of failures at which a target is flaky. nil means 10, and zero turns that off.
	WarnFailurePercent *int32
	IPFamily           IPFamily
	// IPFamilyFallback allows the other family for a name without an address of IPFamily.
	IPFamilyFallback bool
	Addresses        Addresses
	// Nameservers replaces the node's resolver unless it is empty. Each is IP or IP:PORT.
	Nameservers []string
	TLS         *TLS

	HTTP      *HTTP
	WebSocket *WebSocket
	TCP       *TCP
	DNS       *DNS
	GRPC      *GRPC
	ICMP      *ICMP
	Exec      *spec.ExecAction
	Push      *Push
}

// The handlers.
const (
	HandlerHTTP      spec.CheckHandler = "http"
	HandlerWebSocket spec.CheckHandler = "websocket"
	HandlerTCP       spec.CheckHandler = "tcp"
	HandlerDNS       spec.CheckHandler = "dns"
	HandlerICMP      spec.CheckHandler = "icmp"
	HandlerGRPC      spec.CheckHandler = "grpc"
	HandlerExec      spec.CheckHandler = "exec"
)

// protocols is in the order of help texts and errors.
var protocols = []*protocol{
	&httpProtocol, &webSocketProtocol, &tcpProtocol, &grpcProtocol, &dnsProtocol, &icmpProtocol, &execProtocol, &pushProtocol,
}

// HTTP

var httpProtocol = protocol{
	handler:     HandlerHTTP,
	schemes:     []scheme{{name: "http", port: 80}, {name: "https", port: 443, tls: true}},
	allowsPath:  true,
	hasSettings: func(p *Probe) bool { return p.HTTP != nil },
	validate:    (*checker).http,
	secretKeys:  func(p *Probe) []SecretKeyRef { return headerSecretKeys(p.HTTP.Headers) },
}

// HTTP configures the request of an http:// or https:// target, and judges the response.
type HTTP struct {
	// Method is GET if empty.
	Method      string
	Headers     []Header
	Body        string
	NoRedirects bool
	// ValidStatusCodes is 200 to 299 if empty.
	ValidStatusCodes           []int32
	FailIfBodyMatchesRegexp    []string
	FailIfBodyNotMatchesRegexp []string
	JSON                       []JSONAssertion
	FailIfHeaderMatches        []HeaderMatch
	FailIfHeaderNotMatches     []HeaderMatch
	FailIfNotSSL               bool
	// Version is "1.1" or "2". Empty means "1.1".
	Version string
}

// HeaderMatch is an assertion on a response header, as in blackbox_exporter.
type HeaderMatch struct {
	Header, Regexp string
	AllowMissing   bool
}

// WithDefaults returns a copy that has a method. h may be nil.
func (h *HTTP) WithDefaults() *HTTP {
	settings := *cmp.Or(h, &HTTP{})
	settings.Method = cmp.Or(settings.Method, "GET")
	return &settings
}

// NeedsBody reports whether an assertion reads the response's body.
func (h *HTTP) NeedsBody() bool {
	return len(h.FailIfBodyMatchesRegexp)+len(h.FailIfBodyNotMatchesRegexp)+len(h.JSON) > 0
}

// StatusHasBody reports whether a response with the status code can have a body.
func StatusHasBody(code int32) bool { return code >= 200 && code != 204 && code != 304 }

// JSONAssertion judges the values that a path selects in a JSON body. The API's message of the same name explains the fields.
type JSONAssertion struct {
	// Path is in kubectl's JSONPath, without braces.
	Path                                   string
	Equals, NotEquals                      *string
	In, NotIn                              []string
	Matches, NotMatches                    *string
	LessThan, AtMost, GreaterThan, AtLeast *string
	OfLength, Absent, AllowMissing         bool
}

// Compares reports whether the assertion requires more than the presence or absence of a value.
func (a JSONAssertion) Compares() bool {
	operand := cmp.Or(a.Equals, a.NotEquals, a.Matches, a.NotMatches, a.LessThan, a.AtMost, a.GreaterThan, a.AtLeast)
	return operand != nil || len(a.In)+len(a.NotIn) > 0
}

func (c *checker) jsonAssertion(at string, a JSONAssertion) {
	// With recursion or unions, the work could grow much faster than the size of the body.
	isPlain := a.Path != "" && !strings.Contains(a.Path, "..") && !strings.ContainsAny(a.Path, "{},")
	if c.text(at+".path", a.Path, 256) && !isPlain {
		c.Add(at+".path", validation.Invalid, a.Path, `must be a path such as .items[0].name, without braces, commas or ".."`)
	}
	if a.OfLength {
		at += ".length"
	}
	eachItem(c, at+".in", a.In, c.shortText)
	eachItem(c, at+".notIn", a.NotIn, c.shortText)
	ifSet := func(field string, text *string, validate func(at, text string)) {
		if text != nil {
			validate(at+field, *text)
		}
	}
	ifSet(".equals", a.Equals, c.shortText)
	ifSet(".notEquals", a.NotEquals, c.shortText)
	ifSet(".matches", a.Matches, c.requiredPattern)
	ifSet(".notMatches", a.NotMatches, c.forbiddenPattern(*cmp.Or(a.Matches, new(string))))
}

func (c *checker) shortText(at, text string) { c.text(at, text, maxCheckText) }

func (c *checker) http(at string, p *Probe) {
	h := p.HTTP
	c.OneOfIfSet(at+".method", h.Method, "DELETE", "GET", "HEAD", "OPTIONS", "PATCH", "POST", "PROPFIND", "PUT")
	c.text(at+".body", h.Body, maxCheckBody)
	eachItem(c, at+".httpHeaders", h.Headers, func(at string, header Header) {
		c.header(at, header)
		if h.Version == "2" && slices.Contains([]string{"connection", "upgrade"}, strings.ToLower(header.Name)) {
			c.Add(at+".name", validation.Forbidden, header.Name, "HTTP/2 does not have this header")
		}
	})
	c.AtMost(at+".validStatusCodes", len(h.ValidStatusCodes), 500)
	if i := slices.IndexFunc(h.ValidStatusCodes, func(code int32) bool { return code < 100 || code > 599 }); i >= 0 {
		c.Between(fmt.Sprintf("%s.validStatusCodes[%d]", at, i), int64(h.ValidStatusCodes[i]), 100, 599)
	}
	isFinal := func(code int32) bool { return code >= 200 || code == 101 }
	switch codes := h.ValidStatusCodes; {
	case len(codes) == 0:
	case !slices.ContainsFunc(codes, isFinal):
		c.Add(at+".validStatusCodes", validation.Invalid, nil, "an informational response is never the last one")
	case h.NeedsBody() && !slices.ContainsFunc(codes, StatusHasBody):
		c.Add(at+".validStatusCodes", validation.Invalid, nil, "these responses have no body for the assertions")
	}
	if h.Method == "HEAD" && h.NeedsBody() {
		c.Add(at+".method", validation.Invalid, h.Method, "the response to HEAD has no body for the assertions")
	}
	c.OneOfIfSet(at+".version", h.Version, "1.1", "2")
	c.httpAssertions(at, h)
}

func (c *checker) httpAssertions(at string, h *HTTP) {
	eachItem(c, at+".failIfBodyMatchesRegexp", h.FailIfBodyMatchesRegexp, c.forbiddenPattern(h.FailIfBodyNotMatchesRegexp...))
	eachItem(c, at+".failIfBodyNotMatchesRegexp", h.FailIfBodyNotMatchesRegexp, c.requiredPattern)
	eachItem(c, at+".json", h.JSON, c.jsonAssertion)
	eachItem(c, at+".failIfHeaderMatches", h.FailIfHeaderMatches, func(at string, m HeaderMatch) {
		c.headerMatch(at, m, !m.AllowMissing)
		if slices.Contains(h.FailIfHeaderNotMatches, m) {
			c.Add(at, validation.Invalid, m.Regexp, "is also in failIfHeaderNotMatches")
		}
	})
	eachItem(c, at+".failIfHeaderNotMatches", h.FailIfHeaderNotMatches, func(at string, m HeaderMatch) {
		c.headerMatch(at, m, m.AllowMissing)
	})
}

// forbiddenPattern returns the validation of a pattern that must not match the text that the required ones match.
func (c *checker) forbiddenPattern(required ...string) func(at, pattern string) {
	return func(at, pattern string) {
		c.pattern(at, pattern)
		if alwaysMatches(pattern) || slices.Contains(required, pattern) {
			c.Add(at, validation.Invalid, pattern, "always fails: it matches the empty text, or is also required")
		}
	}
}

func (c *checker) requiredPattern(at, pattern string) {
	c.pattern(at, pattern)
	if pattern == "" {
		c.Add(at, validation.Required, nil, "")
	} else if alwaysMatches(pattern) { // files of other tools have ".*" for any body
		c.Warn(at, "matches every text")
	}
}

// headerMatch validates an assertion on a header. missingIsMatch means that a missing header has the same result as a match.
func (c *checker) headerMatch(at string, m HeaderMatch, missingIsMatch bool) {
	if !responseHeaderName.MatchString(m.Header) {
		c.Add(at+".header", validation.Invalid, m.Header, "must be the name of a header")
	}
	c.pattern(at+".regexp", m.Regexp)
	if missingIsMatch && alwaysMatches(m.Regexp) {
		c.Add(at+".regexp", validation.Invalid, m.Regexp, "matches every value, so all responses get the same result. "+
			"To forbid a header, use failIfHeaderMatches with allowMissing; to require one, use failIfHeaderNotMatches without it")
	}
}

var responseHeaderName = regexp.MustCompile(`^[\w.-]{1,256}$`)

func isPlainHTTP(url string) bool { return strings.HasPrefix(strings.ToLower(url), "http:") }

// plainHTTP refuses the settings that an http:// target can't satisfy.
func (c *checker) plainHTTP(h *HTTP) {
	if h.Version == "2" {
		c.Add("spec.http.version", validation.Invalid, h.Version, "needs https:// targets")
	}
	if h.FailIfNotSSL && h.NoRedirects {
		c.Add("spec.http.failIfNotSSL", validation.Forbidden, nil, "an http:// target needs followRedirects to reach TLS")
	}
}

// WebSocket

var webSocketProtocol = protocol{
	handler:     HandlerWebSocket,
	schemes:     []scheme{{name: "ws", port: 80}, {name: "wss", port: 443, tls: true}},
	allowsPath:  true,
	hasSettings: func(p *Probe) bool { return p.WebSocket != nil },
	validate:    (*checker).webSocket,
	secretKeys:  func(p *Probe) []SecretKeyRef { return headerSecretKeys(p.WebSocket.Headers) },
}

// WebSocket configures the upgrade request of a ws:// or wss:// target, and a dialogue after it.
type WebSocket struct {
	Headers       []Header
	QueryResponse []WebSocketStep
}

// WebSocketStep is one step of a dialogue. Its parts run in the order of the fields.
type WebSocketStep struct {
	// Expect reads messages until one matches this regular expression.
	Expect string
	// Send is written as one text message.
	Send string
}

func (c *checker) webSocket(at string, p *Probe) {
	eachItem(c, at+".httpHeaders", p.WebSocket.Headers, func(at string, header Header) {
		switch strings.ToLower(header.Name) {
		case "connection", "upgrade", "sec-websocket-key", "sec-websocket-version":
			c.Add(at+".name", validation.Forbidden, header.Name, "muster sets this header")
		case "sec-websocket-extensions":
			c.Add(at+".name", validation.Forbidden, header.Name, "muster supports no extensions")
		}
		c.header(at, header)
	})
	eachItem(c, at+".queryResponse", p.WebSocket.QueryResponse, func(at string, step WebSocketStep) {
		if step == (WebSocketStep{}) {
			c.Add(at, validation.Required, nil, "expect or send")
		}
		c.pattern(at+".expect", step.Expect)
		c.text(at+".send", step.Send, maxCheckText)
	})
}

// TCP

var tcpProtocol = protocol{
	handler:     HandlerTCP,
	schemes:     []scheme{{name: "tcp", port: portRequired}, {name: "tls", port: portRequired, tls: true}},
	hasSettings: func(p *Probe) bool { return p.TCP != nil },
	validate:    (*checker).tcp,
}

// TCP is a dialogue with a tcp:// or tls:// target.
type TCP struct{ QueryResponse []QueryResponse }

// QueryResponse is one step of a dialogue. Its parts run in the order of the fields, as in blackbox_exporter.
type QueryResponse struct {
	// Expect reads lines until one matches this regular expression.
	Expect string
	// ExpectHex has the next bytes, in hexadecimal.
	ExpectHex string
	// Send is written with a newline after it.
	Send string
	// SendHex has the bytes to write, in hexadecimal.
	SendHex  string
	StartTLS bool
	// NoNewline lets Expect match an incomplete line, and omits the newline after Send.
	NoNewline bool
}

func (c *checker) tcp(at string, p *Probe) {
	eachItem(c, at+".queryResponse", p.TCP.QueryResponse, func(at string, step QueryResponse) {
		if step == (QueryResponse{NoNewline: step.NoNewline}) {
			c.Add(at, validation.Required, nil, "expect, send or starttls")
		}
		c.pattern(at+".expect", step.Expect)
		c.text(at+".send", step.Send, maxCheckText)
		c.hex(at+".expectHex", step.ExpectHex, step.Expect)
		c.hex(at+".sendHex", step.SendHex, step.Send)
		if endsWithNewline.MatchString(step.Expect) {
			c.Add(at+".expect", validation.Invalid, step.Expect, "a pattern sees a line without its newline: end it with $")
		}
	})
}

// endsWithNewline matches a pattern without alternatives that requires a newline at its end.
var endsWithNewline = regexp.MustCompile(`^([^|\\]|\\.)*(\n|\\n)\$?$`)

// DecodeHex decodes pairs of hexadecimal digits, and ignores spaces.
func DecodeHex(digits string) ([]byte, error) {
	return hex.DecodeString(strings.Join(strings.Fields(digits), ""))
}

// hex validates the binary form of a field whose text form has the value text.
func (c *checker) hex(at, digits, text string) {
	switch decoded, err := DecodeHex(digits); {
	case digits == "" || !c.text(at, digits, maxCheckText):
	case text != "":
		c.Add(at, validation.Forbidden, nil, "the step also has the text form: use two steps")
	case err != nil || len(decoded) == 0:
		c.Add(at, validation.Invalid, digits, "must be pairs of hexadecimal digits")
	}
}

// gRPC

var grpcProtocol = protocol{
	handler:     HandlerGRPC,
	schemes:     []scheme{{name: "grpc", port: portRequired}, {name: "grpcs", port: portRequired, tls: true}},
	hasSettings: func(p *Probe) bool { return p.GRPC != nil },
	validate:    func(c *checker, at string, p *Probe) { c.text(at+".service", p.GRPC.Service, maxCheckText) },
}

// GRPC names the service whose health a grpc:// or grpcs:// target must report. Empty means the whole server.
type GRPC struct{ Service string }

// DNS

var dnsProtocol = protocol{
	handler:       HandlerDNS,
	schemes:       []scheme{{name: "dns", port: 53}},
	needsSettings: true,
	hasSettings:   func(p *Probe) bool { return p.DNS != nil },
	validate:      (*checker).query,
}

// DNS is the query for a dns:// target.
type DNS struct {
	QueryName string
	// QueryType is A if empty.
	QueryType string
	// ValidRcodes is NOERROR if empty.
	ValidRcodes []string
	// FailIfNoneMatchesRegexp lists patterns of which each must match a record of the answer, in zone file format.
	FailIfNoneMatchesRegexp []string
	// FailIfMatchesRegexp must match no record, and FailIfNotMatchesRegexp every record.
	FailIfMatchesRegexp, FailIfNotMatchesRegexp []string
	// AllowEmpty lets NOERROR pass without a record of QueryType.
	AllowEmpty bool
}

// DNSQueryTypes and DNSRcodes are the values of DNS.QueryType and DNS.ValidRcodes.
var (
	DNSQueryTypes = strings.Fields("A AAAA ANY CAA CNAME DNSKEY DS HTTPS MX NAPTR NS PTR SOA SRV SSHFP SVCB TLSA TXT")
	DNSRcodes     = strings.Fields("NOERROR FORMERR SERVFAIL NXDOMAIN NOTIMP REFUSED")
)

// WithDefaults returns a copy that has a name in ASCII, a query type and response codes. d may be nil.
func (d *DNS) WithDefaults() *DNS {
	settings := *cmp.Or(d, &DNS{})
	settings.QueryName = ASCIIHost(settings.QueryName)
	settings.QueryType = cmp.Or(settings.QueryType, "A")
	if len(settings.ValidRcodes) == 0 {
		settings.ValidRcodes = []string{"NOERROR"}
	}
	return &settings
}

func (c *checker) query(at string, p *Probe) {
	if name := p.DNS.QueryName; name != "." {
		c.RequiredSyntax(at+".queryName", name, checkHost)
	}
	c.OneOfIfSet(at+".queryType", p.DNS.QueryType, DNSQueryTypes...)
	eachItem(c, at+".validRcodes", p.DNS.ValidRcodes, func(at, code string) { c.OneOf(at, code, DNSRcodes...) })
	eachItem(c, at+".failIfNoneMatchesRegexp", p.DNS.FailIfNoneMatchesRegexp, c.pattern)
	eachItem(c, at+".failIfMatchesRegexp", p.DNS.FailIfMatchesRegexp, c.pattern)
	eachItem(c, at+".failIfNotMatchesRegexp", p.DNS.FailIfNotMatchesRegexp, c.pattern)
}

// ICMP

var icmpProtocol = protocol{
	handler:         HandlerICMP,
	schemes:         []scheme{{name: "icmp", port: noPort}},
	nodeRequirement: "CAP_NET_RAW or the sysctl net.ipv4.ping_group_range",
	hasSettings:     func(p *Probe) bool { return p.ICMP != nil },
	validate:        (*checker).echo,
}

// ICMP has the number of echo requests in an attempt at an icmp:// target. Zero means 1.
type ICMP struct{ Count int32 }

// EchoInterval is the time between the echo requests of an attempt.
const EchoInterval = 100 * time.Millisecond

func (c *checker) echo(at string, p *Probe) {
	count := cmp.Or(p.ICMP.Count, 1)
	c.Between(at+".count", int64(count), 1, 20)
	if time.Duration(count)*EchoInterval > p.Timeout {
		c.Add(at+".count", validation.Invalid, count, "the requests are 100 ms apart, and must fit into timeoutSeconds")
	}
}

// Monitoring plugins

var execProtocol = protocol{
	handler:         HandlerExec,
	schemes:         []scheme{{name: "exec", port: noPort}},
	nodeRequirement: "the agent's --check-plugins",
	needsSettings:   true,
	hasSettings:     func(p *Probe) bool { return p.Exec != nil },
	validate:        (*checker).plugin,
}

func (c *checker) plugin(at string, p *Probe) {
	if command := p.Exec.Command; len(command) == 0 {
		c.Add(at+".command", validation.Required, nil, "")
	} else if !validation.HasOnlyKeyCharacters(command[0]) || strings.Trim(command[0], ".") == "" {
		c.Add(at+".command[0]", validation.Invalid, command[0], "must be the name of a file in the agent's --check-plugins, without a directory")
	}
	eachItem(c, at+".command", p.Exec.Command, c.shortText)
	const why = "a plugin chooses its addresses itself"
	if p.IPFamily != "" {
		c.Add("spec.ipFamily", validation.Forbidden, nil, why)
	}
	if p.Addresses != "" {
		c.Add("spec.addresses", validation.Forbidden, nil, why)
	}
	if len(p.Nameservers) > 0 {
		c.Add("spec.dnsConfig", validation.Forbidden, nil, why)
	}
}
