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

// This file declares the protocols of checks. Each has a section with its schemes, settings,
// defaults, validation and Secret keys.
// docs/design/extending.md shows how to add one.

// Probe contains the settings that a node needs to probe a target. When the settings change, the
// coordinator discards the nodes' existing results (votes). At most one of the fields for a
// protocol, such as HTTP or TCP, is set.
type Probe struct {
	Period, Timeout                    time.Duration
	FailureThreshold, SuccessThreshold int32
	// WarnAfter is a limit for the duration of an attempt. A successful attempt that takes longer
	// passes with a warning. Zero turns this warning off.
	WarnAfter time.Duration
	// CertificateWarningDays is a number of days. If a certificate expires within that time, the
	// attempt passes with a warning. Zero turns this warning off. The field is nil only until the
	// function Default has run.
	CertificateWarningDays *int32
	// WarnFailurePercent is the percentage of failed attempts at which a target counts as flaky and
	// gets a warning. nil means 10. Zero turns the warning off.
	WarnFailurePercent *int32
	IPFamily           IPFamily
	// IPFamilyFallback applies if a name has no address of IPFamily. If it is true, the attempt
	// then uses an address of the other family.
	IPFamilyFallback bool
	Addresses        Addresses
	// Nameservers replaces the node's resolver unless it is empty. Each is IP or IP:PORT.
	Nameservers []string
	TLS         *TLS
	// Env has the variables that the probe's texts can use as $(NAME); see variables.go.
	Env []EnvVar
	// HTTPSteps has the requests that an attempt sends before the target's own.
	HTTPSteps []Step

	HTTP      *HTTP
	WebSocket *WebSocket
	TCP       *TCP
	DNS       *DNS
	GRPC      *GRPC
	ICMP      *ICMP
	Exec      *Exec
	Push      *Push
	Database  *Database
}

// The handlers. A handler is the code that probes targets with one protocol.
const (
	HandlerHTTP      spec.CheckHandler = "http"
	HandlerWebSocket spec.CheckHandler = "websocket"
	HandlerTCP       spec.CheckHandler = "tcp"
	HandlerDNS       spec.CheckHandler = "dns"
	HandlerICMP      spec.CheckHandler = "icmp"
	HandlerGRPC      spec.CheckHandler = "grpc"
	HandlerExec      spec.CheckHandler = "exec"
	HandlerDatabase  spec.CheckHandler = "database"
)

// protocols lists all protocols. Help texts and error messages name them in this order.
var protocols = []*protocol{
	&httpProtocol, &webSocketProtocol, &tcpProtocol, &grpcProtocol, &databaseProtocol, &dnsProtocol, &icmpProtocol, &execProtocol,
	&pushProtocol,
}

// HTTP

var httpProtocol = protocol{
	handler:     HandlerHTTP,
	schemes:     []scheme{{name: "http", port: 80}, {name: "https", port: 443, tls: true}},
	allowsPath:  true,
	hasSettings: func(p *Probe) bool { return p.HTTP != nil || len(p.HTTPSteps) > 0 },
	secretKeys:  httpSecretKeys,
}

// validateHTTP parses URLs, and ParseTarget reads httpProtocol. Go does not allow such a cycle in a
// variable's declaration.
func init() { httpProtocol.validate = validateHTTP }

func httpSecretKeys(p *Probe) (refs []SecretKeyRef) {
	for _, request := range p.requests() {
		refs = append(refs, headerSecretKeys(request.Headers)...)
	}
	return refs
}

// HTTP configures the request to an http:// or https:// target, and the assertions about the
// response.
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
	// At most one of the two logins is set.
	BasicAuth *BasicAuth
	OAuth2    *OAuth2
}

// HeaderMatch is an assertion on a response header, as in Prometheus' blackbox_exporter.
type HeaderMatch struct {
	Header, Regexp string
	AllowMissing   bool
}

// WithDefaults returns a copy of h in which an empty Method is replaced with GET. h may be nil.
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

// JSONAssertion is a condition on the values that a path selects in a JSON body. The API message of
// the same name documents the fields.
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
	comparesText := a.Equals != nil || a.NotEquals != nil || a.Matches != nil || a.NotMatches != nil || len(a.In)+len(a.NotIn) > 0
	comparesNumber := a.LessThan != nil || a.AtMost != nil || a.GreaterThan != nil || a.AtLeast != nil
	return comparesText || comparesNumber
}

func validateJSONPath(at, path string) validation.List {
	errs := validateLength(at, path, 256)
	// Refuse JSONPath's recursion (..) and unions (a,b). With them, the time to evaluate a
	// path could grow much faster than the size of the body.
	isPlain := path != "" && !strings.Contains(path, "..") && !strings.ContainsAny(path, "{},")
	if len(errs) == 0 && !isPlain {
		errs.Add(at, validation.Invalid, path, `must be a path such as .items[0].name, without braces, commas or ".."`)
	}
	return errs
}

func validateJSONAssertion(at string, a JSONAssertion) validation.List {
	errs := validateJSONPath(at+".path", a.Path)
	if a.OfLength {
		at += ".length"
	}
	errs = append(errs, validateItems(at+".in", a.In, validateShortText)...)
	errs = append(errs, validateItems(at+".notIn", a.NotIn, validateForbiddenText)...)
	if a.Equals != nil {
		errs = append(errs, validateShortText(at+".equals", *a.Equals)...)
	}
	if a.NotEquals != nil {
		errs = append(errs, validateForbiddenText(at+".notEquals", *a.NotEquals)...)
	}
	var required []string
	if a.Matches != nil {
		required = []string{*a.Matches}
		errs = append(errs, validateRequiredPattern(at+".matches", *a.Matches)...)
	}
	if a.NotMatches != nil {
		errs = append(errs, validateForbiddenPattern(at+".notMatches", *a.NotMatches, required)...)
	}
	return errs
}

func validateShortText(at, text string) validation.List {
	return validateLength(at, text, maxCheckText)
}

func validateForbiddenText(at, text string) validation.List {
	return append(validateShortText(at, text), warnAboutFinalNewline(at, text)...)
}

// validateRequest validates the request of a step or of the target, and its assertions. known has
// the variables that it may use.
func validateRequest(at string, p *Probe, h *HTTP, known []string) validation.List {
	var errs validation.List
	errs.OneOfIfSet(at+".method", h.Method, "DELETE", "GET", "HEAD", "OPTIONS", "PATCH", "POST", "PROPFIND", "PUT")
	errs = append(errs, p.validateBody(at+".body", h, known)...)
	errs = append(errs, p.validateHeaderVariables(at+".httpHeaders", h.Headers, known)...)
	if h.Version == "2" {
		errs = append(errs, validateItems(at+".httpHeaders", h.Headers, validateHTTP2Header)...)
	} else {
		errs = append(errs, validateItems(at+".httpHeaders", h.Headers, validateHeader)...)
	}
	errs.AtMost(at+".validStatusCodes", len(h.ValidStatusCodes), 500)
	if i := slices.IndexFunc(h.ValidStatusCodes, func(code int32) bool { return code < 100 || code > 599 }); i >= 0 {
		errs.Between(fmt.Sprintf("%s.validStatusCodes[%d]", at, i), int64(h.ValidStatusCodes[i]), 100, 599)
	}
	isFinal := func(code int32) bool { return code >= 200 || code == 101 }
	switch codes := h.ValidStatusCodes; {
	case len(codes) == 0:
	case !slices.ContainsFunc(codes, isFinal):
		errs.Add(at+".validStatusCodes", validation.Invalid, nil, "an informational response is never the last one")
	case h.NeedsBody() && !slices.ContainsFunc(codes, StatusHasBody):
		errs.Add(at+".validStatusCodes", validation.Invalid, nil, "these responses have no body for the assertions")
	}
	if h.Method == "HEAD" && h.NeedsBody() {
		errs.Add(at+".method", validation.Invalid, h.Method, "the response to HEAD has no body for the assertions")
	}
	errs.OneOfIfSet(at+".version", h.Version, "1.1", "2")
	errs = append(errs, validateLogin(at, p, h, known)...)
	return append(errs, validateHTTPAssertions(at, h)...)
}

func validateHTTP2Header(at string, header Header) validation.List {
	errs := validateHeader(at, header)
	if name := strings.ToLower(header.Name); name == "connection" || name == "upgrade" {
		errs.Add(at+".name", validation.Forbidden, header.Name, "HTTP/2 does not have this header")
	}
	return errs
}

func validateHTTPAssertions(at string, h *HTTP) validation.List {
	forbiddenBody := func(at, pattern string) validation.List {
		return validateForbiddenPattern(at, pattern, h.FailIfBodyNotMatchesRegexp)
	}
	forbiddenHeader := func(at string, m HeaderMatch) validation.List {
		errs := validateHeaderMatch(at, m, !m.AllowMissing)
		if slices.Contains(h.FailIfHeaderNotMatches, m) {
			errs.Add(at, validation.Invalid, m.Regexp, "is also in failIfHeaderNotMatches")
		}
		return errs
	}
	requiredHeader := func(at string, m HeaderMatch) validation.List { return validateHeaderMatch(at, m, m.AllowMissing) }
	return slices.Concat(
		validateItems(at+".failIfBodyMatchesRegexp", h.FailIfBodyMatchesRegexp, forbiddenBody),
		validateItems(at+".failIfBodyNotMatchesRegexp", h.FailIfBodyNotMatchesRegexp, validateRequiredPattern),
		validateItems(at+".json", h.JSON, validateJSONAssertion),
		validateItems(at+".failIfHeaderMatches", h.FailIfHeaderMatches, forbiddenHeader),
		validateItems(at+".failIfHeaderNotMatches", h.FailIfHeaderNotMatches, requiredHeader),
	)
}

// validateForbiddenPattern validates a pattern that a text must not match. The parameter
// required has the patterns that the same text must match.
func validateForbiddenPattern(at, pattern string, required []string) validation.List {
	errs := validatePattern(at, pattern)
	if alwaysMatches(pattern) || slices.Contains(required, pattern) {
		errs.Add(at, validation.Invalid, pattern, "always fails: it matches the empty text, or is also required")
	}
	return append(errs, warnAboutFinalNewline(at, pattern)...)
}

func validateRequiredPattern(at, pattern string) validation.List {
	errs := validatePattern(at, pattern)
	if pattern == "" {
		errs.Add(at, validation.Required, nil, "")
	} else if alwaysMatches(pattern) {
		// Configurations that come from other tools use ".*" to accept any body, so this is not an
		// error.
		errs.Warn(at, "matches every text")
	}
	return errs
}

// validateHeaderMatch validates an assertion on a header. missingIsMatch is true if a response
// without the header gets the same result as one whose header matches.
func validateHeaderMatch(at string, m HeaderMatch, missingIsMatch bool) validation.List {
	var errs validation.List
	if !responseHeaderName.MatchString(m.Header) {
		errs.Add(at+".header", validation.Invalid, m.Header, "must be the name of a header")
	}
	errs = append(errs, validatePattern(at+".regexp", m.Regexp)...)
	if missingIsMatch && alwaysMatches(m.Regexp) {
		errs.Add(at+".regexp", validation.Invalid, m.Regexp, "matches every value, so all responses get the same result. "+
			"To forbid a header, use failIfHeaderMatches with allowMissing; to require one, use failIfHeaderNotMatches without it")
	}
	return errs
}

var responseHeaderName = regexp.MustCompile(`^[\w.-]{1,256}$`)

func isPlainHTTP(url string) bool { return strings.HasPrefix(strings.ToLower(url), "http:") }

// validatePlainHTTP rejects the settings that can never work for an http:// target.
func validatePlainHTTP(at string, h *HTTP) validation.List {
	var errs validation.List
	if h.Version == "2" {
		errs.Add(at+".version", validation.Invalid, h.Version, "needs https:// targets")
	}
	if h.FailIfNotSSL && h.NoRedirects {
		errs.Add(at+".failIfNotSSL", validation.Forbidden, nil, "an http:// target needs followRedirects to reach TLS")
	}
	return errs
}

// WebSocket

var webSocketProtocol = protocol{
	handler:     HandlerWebSocket,
	schemes:     []scheme{{name: "ws", port: 80}, {name: "wss", port: 443, tls: true}},
	allowsPath:  true,
	hasSettings: func(p *Probe) bool { return p.WebSocket != nil },
	validate:    validateWebSocket,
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

func validateWebSocket(at string, p *Probe) validation.List {
	return slices.Concat(
		validateItems(at+".httpHeaders", p.WebSocket.Headers, validateWebSocketHeader),
		p.validateHeaderVariables(at+".httpHeaders", p.WebSocket.Headers, p.envNames()),
		validateItems(at+".queryResponse", p.WebSocket.QueryResponse, p.validateWebSocketStep),
	)
}

func validateWebSocketHeader(at string, header Header) validation.List {
	var errs validation.List
	switch strings.ToLower(header.Name) {
	case "connection", "upgrade", "sec-websocket-key", "sec-websocket-version":
		errs.Add(at+".name", validation.Forbidden, header.Name, "muster sets this header")
	case "sec-websocket-extensions":
		errs.Add(at+".name", validation.Forbidden, header.Name, "muster supports no extensions")
	}
	return append(errs, validateHeader(at, header)...)
}

func (p *Probe) validateWebSocketStep(at string, step WebSocketStep) validation.List {
	var errs validation.List
	if step == (WebSocketStep{}) {
		errs.Add(at, validation.Required, nil, "expect or send")
	}
	errs = append(errs, validatePattern(at+".expect", step.Expect)...)
	errs = append(errs, p.validateVariables(at+".send", step.Send, p.envNames())...)
	return append(errs, validateShortText(at+".send", step.Send)...)
}

// TCP

var tcpProtocol = protocol{
	handler:     HandlerTCP,
	schemes:     []scheme{{name: "tcp", port: portRequired}, {name: "tls", port: portRequired, tls: true}},
	hasSettings: func(p *Probe) bool { return p.TCP != nil },
	validate:    validateTCP,
}

// TCP is a dialogue with a tcp:// or tls:// target.
type TCP struct{ QueryResponse []QueryResponse }

// QueryResponse is one step of a dialogue. Its parts run in the order of the fields, as in
// blackbox_exporter.
type QueryResponse struct {
	// Expect reads lines until one matches this regular expression.
	Expect string
	// ExpectHex contains the bytes that must arrive next, in hexadecimal.
	ExpectHex string
	// Send is written with a newline after it.
	Send string
	// SendHex has the bytes to write, in hexadecimal.
	SendHex  string
	StartTLS bool
	// NoNewline lets Expect match an incomplete line, and omits the newline after Send.
	NoNewline bool
}

func validateTCP(at string, p *Probe) validation.List {
	return validateItems(at+".queryResponse", p.TCP.QueryResponse, p.validateTCPStep)
}

func (p *Probe) validateTCPStep(at string, step QueryResponse) validation.List {
	var errs validation.List
	if step == (QueryResponse{NoNewline: step.NoNewline}) {
		errs.Add(at, validation.Required, nil, "expect, send or starttls")
	}
	errs = append(errs, validatePattern(at+".expect", step.Expect)...)
	errs = append(errs, validateShortText(at+".send", step.Send)...)
	errs = append(errs, p.validateVariables(at+".send", step.Send, p.envNames())...)
	errs = append(errs, validateHex(at+".expectHex", step.ExpectHex, step.Expect)...)
	errs = append(errs, validateHex(at+".sendHex", step.SendHex, step.Send)...)
	if endsWithNewline.MatchString(step.Expect) {
		errs.Add(at+".expect", validation.Invalid, step.Expect, "a pattern sees a line without its newline: end it with $")
	}
	return errs
}

// endsWithNewline matches a regular expression that ends in a newline and has no alternatives. Such
// an expression can never match, because the handler removes the newline from each line.
var endsWithNewline = regexp.MustCompile(`^([^|\\]|\\.)*(\n|\\n)\$?$`)

// DecodeHex decodes pairs of hexadecimal digits, and ignores spaces.
func DecodeHex(digits string) ([]byte, error) {
	return hex.DecodeString(strings.Join(strings.Fields(digits), ""))
}

// validateHex validates a field with hexadecimal digits, such as sendHex. The parameter text is the
// value of the same step's field for plain text, such as send. A step may set only one of the two.
func validateHex(at, digits, text string) validation.List {
	if errs := validateShortText(at, digits); digits == "" || len(errs) > 0 {
		return errs
	}
	var errs validation.List
	switch decoded, err := DecodeHex(digits); {
	case text != "":
		errs.Add(at, validation.Forbidden, nil, "the step also has the text form: use two steps")
	case err != nil || len(decoded) == 0:
		errs.Add(at, validation.Invalid, digits, "must be pairs of hexadecimal digits")
	}
	return errs
}

// gRPC

var grpcProtocol = protocol{
	handler:     HandlerGRPC,
	schemes:     []scheme{{name: "grpc", port: portRequired}, {name: "grpcs", port: portRequired, tls: true}},
	hasSettings: func(p *Probe) bool { return p.GRPC != nil },
	validate:    validateGRPC,
	ignoresEnv:  true,
}

// GRPC names the service whose health a grpc:// or grpcs:// target must report. Empty means the
// whole server.
type GRPC struct{ Service string }

func validateGRPC(at string, p *Probe) validation.List {
	return validateShortText(at+".service", p.GRPC.Service)
}

// DNS

var dnsProtocol = protocol{
	handler:       HandlerDNS,
	schemes:       []scheme{{name: "dns", port: 53}},
	needsSettings: true,
	hasSettings:   func(p *Probe) bool { return p.DNS != nil },
	validate:      validateDNS,
	ignoresEnv:    true,
}

// DNS is the query for a dns:// target.
type DNS struct {
	QueryName string
	// QueryType is A if empty.
	QueryType string
	// ValidRcodes is NOERROR if empty.
	ValidRcodes []string
	// FailIfNoneMatchesRegexp lists patterns. Each pattern must match at least one record of the
	// answer. The records are written in zone file format.
	FailIfNoneMatchesRegexp []string
	// FailIfMatchesRegexp lists patterns that must not match any record of the answer.
	// FailIfNotMatchesRegexp lists patterns that must each match every record of the answer.
	FailIfMatchesRegexp, FailIfNotMatchesRegexp []string
	// AllowEmpty lets an answer with the code NOERROR pass, even if it has no record of the type
	// QueryType.
	AllowEmpty bool
}

// DNSQueryTypes lists the valid values of DNS.QueryType. DNSRcodes lists the valid entries of
// DNS.ValidRcodes.
var (
	DNSQueryTypes = strings.Fields("A AAAA ANY CAA CNAME DNSKEY DS HTTPS MX NAPTR NS PTR SOA SRV SSHFP SVCB TLSA TXT")
	DNSRcodes     = strings.Fields("NOERROR FORMERR SERVFAIL NXDOMAIN NOTIMP REFUSED")
)

// WithDefaults returns a copy of d in which QueryName is in ASCII, and in which QueryType and
// ValidRcodes have their defaults if they were empty. d may be nil.
func (d *DNS) WithDefaults() *DNS {
	settings := *cmp.Or(d, &DNS{})
	settings.QueryName = ASCIIHost(settings.QueryName)
	settings.QueryType = cmp.Or(settings.QueryType, "A")
	if len(settings.ValidRcodes) == 0 {
		settings.ValidRcodes = []string{"NOERROR"}
	}
	return &settings
}

func validateDNS(at string, p *Probe) validation.List {
	var errs validation.List
	if name := p.DNS.QueryName; name != "." {
		errs.RequiredSyntax(at+".queryName", name, checkHost)
	}
	errs.OneOfIfSet(at+".queryType", p.DNS.QueryType, DNSQueryTypes...)
	errs = append(errs, validateItems(at+".validRcodes", p.DNS.ValidRcodes, validateRcode)...)
	errs = append(errs, validateItems(at+".failIfNoneMatchesRegexp", p.DNS.FailIfNoneMatchesRegexp, validatePattern)...)
	errs = append(errs, validateItems(at+".failIfMatchesRegexp", p.DNS.FailIfMatchesRegexp, validatePattern)...)
	return append(errs, validateItems(at+".failIfNotMatchesRegexp", p.DNS.FailIfNotMatchesRegexp, validatePattern)...)
}

func validateRcode(at, code string) validation.List {
	var errs validation.List
	errs.OneOf(at, code, DNSRcodes...)
	return errs
}

// ICMP

var icmpProtocol = protocol{
	handler:         HandlerICMP,
	schemes:         []scheme{{name: "icmp", port: noPort}},
	nodeRequirement: "CAP_NET_RAW or the sysctl net.ipv4.ping_group_range",
	hasSettings:     func(p *Probe) bool { return p.ICMP != nil },
	validate:        validateICMP,
	ignoresEnv:      true,
}

// ICMP configures the attempts at an icmp:// target. Count is the number of echo requests in one
// attempt. Zero means 1.
type ICMP struct{ Count int32 }

// EchoInterval is the time between the echo requests of an attempt.
const EchoInterval = 100 * time.Millisecond

func validateICMP(at string, p *Probe) validation.List {
	count := cmp.Or(p.ICMP.Count, 1)
	var errs validation.List
	errs.Between(at+".count", int64(count), 1, 20)
	if time.Duration(count)*EchoInterval > p.Timeout {
		errs.Add(at+".count", validation.Invalid, count, "the requests are 100 ms apart, and must fit into timeoutSeconds")
	}
	return errs
}

// Monitoring plugins

var execProtocol = protocol{
	handler:         HandlerExec,
	schemes:         []scheme{{name: "exec", port: noPort}},
	nodeRequirement: "the agent's --check-plugins",
	needsSettings:   true,
	hasSettings:     func(p *Probe) bool { return p.Exec != nil },
	validate:        validateExec,
}

// Exec configures the program that probes an exec:// target.
type Exec struct {
	// Command has the name of a file in the agent's --check-plugins, and then its arguments.
	Command   []string
	ExitCodes ExitCodes
}

// ExitCodes says how a check judges the exit status of its program. The empty value means
// ExitCodesPlugin.
type ExitCodes string

const (
	// ExitCodesPlugin follows the Monitoring Plugins: 0 passes, 1 warns, 2 fails, and others are
	// errored.
	ExitCodesPlugin ExitCodes = "Plugin"
	// ExitCodesCommand follows a pod's probe: 0 passes, and all others fail.
	ExitCodesCommand ExitCodes = "Command"
)

func validateExec(at string, p *Probe) validation.List {
	var errs validation.List
	if command := p.Exec.Command; len(command) == 0 {
		errs.Add(at+".command", validation.Required, nil, "")
	} else if !validation.HasOnlyKeyCharacters(command[0]) || strings.Trim(command[0], ".") == "" {
		errs.Add(at+".command[0]", validation.Invalid, command[0],
			"must be the name of a file in the agent's --check-plugins, without a directory")
	}
	errs = append(errs, validateItems(at+".command", p.Exec.Command, validateShortText)...)
	errs.OneOfIfSet(at+".exitCodes", string(p.Exec.ExitCodes), string(ExitCodesCommand), string(ExitCodesPlugin))
	for i, name := range p.envNames() {
		errs.Syntax(fmt.Sprintf("spec.env[%d].name", i), name, CheckPluginVariable)
	}
	const why = "a plugin chooses its addresses itself"
	if p.IPFamily != "" {
		errs.Add("spec.ipFamily", validation.Forbidden, nil, why)
	}
	if p.Addresses != "" {
		errs.Add("spec.addresses", validation.Forbidden, nil, why)
	}
	if len(p.Nameservers) > 0 {
		errs.Add("spec.dnsConfig", validation.Forbidden, nil, why)
	}
	return errs
}
