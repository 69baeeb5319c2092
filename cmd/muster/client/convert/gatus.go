package convert

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/spec"
)

// unsetVariable matches the text that stands in for an environment variable without a value.
var unsetVariable = regexp.MustCompile(`UNSET_\w+`)

// bodyPlaceholder matches what Gatus replaces in the body of each request.
var bodyPlaceholder = regexp.MustCompile(`\[(ENDPOINT|RANDOM_STRING)_\w+\]`)

// comparison splits a condition into the fields of a [condition].
var comparison = regexp.MustCompile(`(?s)^(\S+) +([=!]=|[<>]=?) +((any|pat)\((.*)\)|.+)$`)

// notConstant matches a right side with a placeholder or a second comparison.
var notConstant = regexp.MustCompile(`\[[A-Z_]+\]| [=!]= `)

// jsonField matches a left side such as [BODY].items[0].name or has([BODY].id). Its first group is the JSON path.
var jsonField = regexp.MustCompile(`^(?:has\()?\[BODY\]((?:\.\w[\w-]*|\[\d+\])+)\)?$`)

// unquoteGlob restores the escapes, wildcards and classes of a glob after regexp.QuoteMeta.
var unquoteGlob = strings.NewReplacer(`\\\`, `\`, `\\`, "", `\*`, ".*", `\?`, ".", `\[\^`, "[^", `\[`, "[", `\]`, "]")

// listSeparator matches a comma in any(LIST).
var listSeparator = regexp.MustCompile(`\s*,\s*`)

// gatus translates a file of Gatus 5, which expands environment variables in the text before it parses it.
func (d *draft) gatus(file string, getenv func(string) string) {
	variable := func(name string) string {
		if name == "$" {
			return "$"
		}
		return cmp.Or(getenv(name), "UNSET_"+name)
	}
	d.load(file, func(text string) string { return os.Expand(text, variable) }, fields{"endpoints": d.endpoint}.ignoring(
		"alerting announcements concurrency debug disable-monitoring-lock metrics security skip-invalid-config-update storage ui web"))
}

// endpoint is an endpoint of Gatus on its way to a check.
type endpoint struct {
	draft
	url, scheme string
	graphQL     bool
	conditions  []string
	// reply is the pattern for the response to a WebSocket's message, or "".
	reply string
	query spec.DNSCheck
}

func (d *draft) endpoint(n node) {
	head := n.scalars()
	if slices.Contains([]string{"false", "no", "off"}, strings.ToLower(head["enabled"])) {
		return
	}
	e := endpoint{draft: *d}
	title := strings.TrimPrefix(head["group"]+"/"+head["name"], "/")
	n.path += "(" + title + ")"
	// "alerts" is ignored because its thresholds change no verdict of Gatus, and every check notifies the coordinator's receivers.
	e.read(n, fields{
		"url": &e.url, "enabled": new(bool), "interval": &e.Period, "conditions": &e.conditions,
		"method": &e.http.Method, "headers": &e.headers, "body": &e.http.Body, "graphql": &e.graphQL,
		"dns": fields{"query-name": &e.query.QueryName, "query-type": &e.query.QueryType},
		"client": fields{"timeout": &e.Timeout, "insecure": &e.tls.InsecureSkipVerify, "ignore-redirect": &e.http.NoRedirects,
			"network": only{"ip"}, "store-cookies": only{false}},
	}.ignoring("name group alerts extra-labels ui"))
	texts := slices.Concat([]string{title, e.url, e.http.Body, e.query.QueryName}, slices.Sorted(maps.Values(e.headers)), e.conditions)
	unset := unsetVariable.FindString(strings.Join(texts, " "))
	e.refuseIf(unset != "", n.path, "left out: set the environment variable "+strings.TrimPrefix(unset, "UNSET_"))
	target := e.setProtocol()
	e.setBody(n.path + ".body")
	if !e.addConditions(n.path) {
		return
	}
	if e.isWebSocket() {
		e.setWebSocket()
	}
	e.emit(n.path, title, target)
}

// setProtocol sets the defaults of Gatus for the endpoint's protocol, and returns the target. Unless a condition says otherwise,
// every status and response code passes, and so does a certificate that expires soon.
func (e *endpoint) setProtocol() (target string) {
	e.Period = cmp.Or(e.Period, time.Minute)
	e.Timeout = cmp.Or(e.Timeout, 10*time.Second)
	if e.query.QueryName != "" {
		e.DNS = &e.query
		e.query.ValidRcodes = spec.DNSRcodes
		e.Timeout = 2 * time.Second // Gatus ignores client.timeout here
		return targetURL("dns", e.url)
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
		e.scheme = "tcp"
		e.CertificateWarningDays = new(int32(0))
		e.TCP = &spec.TCPCheck{QueryResponse: []spec.QueryResponse{
			{Expect: "^220 ", Send: "EHLO localhost\r"}, {Expect: "^250 ", Send: "STARTTLS\r"}, {Expect: "^220", StartTLS: true}}}
	}
	return targetURL(e.scheme, target)
}

func (e *endpoint) isHTTP() bool { return e.scheme == "http" || e.scheme == "https" }

func (e *endpoint) isWebSocket() bool { return e.scheme == "ws" || e.scheme == "wss" }

// setWebSocket follows Gatus, which has a default Origin, sends the body, and counts as connected only after a message has come back.
func (e *endpoint) setWebSocket() {
	isOrigin := func(name string) bool { return strings.EqualFold(name, "Origin") }
	if !slices.ContainsFunc(slices.Collect(maps.Keys(e.headers)), isOrigin) {
		e.webSocket.Headers = []spec.CheckHeader{{Name: "Origin", Value: "http://localhost/"}}
	}
	switch {
	case e.http.Body != "":
		e.webSocket.QueryResponse = []spec.WebSocketStep{{Send: e.http.Body}, {Expect: cmp.Or(e.reply, "^")}}
	case e.reply != "":
		e.webSocket.QueryResponse = []spec.WebSocketStep{{Expect: e.reply}}
	}
}

// setBody reports a body that a check can't send, and wraps a GraphQL query in JSON.
func (e *endpoint) setBody(path string) {
	isDropped := e.http.Body != "" && !e.isHTTP() && !e.isWebSocket()
	namesAddress := e.isWebSocket() && strings.Contains(e.http.Body, "[LOCAL_ADDRESS]")
	e.reportIf(isDropped || namesAddress || bodyPlaceholder.MatchString(e.http.Body), path, untranslated)
	if e.graphQL && e.isHTTP() {
		body, _ := json.Marshal(map[string]string{"query": e.http.Body}) // a string can always be encoded
		e.http.Body = string(body)
		if cmp.Or(e.headers["Content-Type"], e.headers["Content-type"], e.headers["content-type"]) == "" {
			e.http.Headers = []spec.CheckHeader{{Name: "Content-Type", Value: "application/json"}}
		}
	}
}

// addConditions translates the endpoint's conditions, and reports whether that was possible for at least one.
func (e *endpoint) addConditions(path string) (added bool) {
	e.reportIf(len(e.conditions) == 0, path, "left out: it has no conditions")
	lacksServing := strings.HasPrefix(e.scheme, "grpc") && !strings.Contains(strings.Join(e.conditions, " "), "== SERVING")
	e.reportIf(lacksServing, path, "the check also needs the status SERVING")
	for _, text := range e.conditions {
		m := comparison.FindStringSubmatch(strings.TrimSpace(text))
		ok := m != nil && !notConstant.MatchString(m[3]) && e.add(condition{m[1], m[2], m[3], m[4], m[5]})
		e.reportIf(!ok, path, "the condition "+text+" "+untranslated)
		added = added || ok
	}
	e.reportIf(!added && len(e.conditions) > 0, path, "left out: no condition can be translated")
	return added
}

// condition is a comparison with a constant, such as "[STATUS] < 300". If the right side is any(LIST) or pat(GLOB), function and
// argument are its parts.
type condition struct{ left, op, right, function, argument string }

// add adds a condition to the draft, and reports whether that was possible.
func (e *endpoint) add(c condition) bool {
	h := &e.http
	limit := c.duration()
	field := jsonField.FindStringSubmatch(c.left)
	wantsTrue := c.op == "==" && c.right == "true" || c.op == "!=" && c.right == "false"
	switch {
	case c.left == "[CONNECTED]" && wantsTrue: // every check requires this
	case c.left == "[RESPONSE_TIME]" && c.op[0] == '<' && limit > 0:
		e.WarnAfter = shorter(e.WarnAfter, limit)
	case c.left == "[CERTIFICATE_EXPIRATION]" && c.op[0] == '>' && limit > 0 && e.CertificateWarningDays != nil:
		*e.CertificateWarningDays = max(*e.CertificateWarningDays, int32((limit-1)/(24*time.Hour))+1) // rounded up

	case e.isHTTP() && c.left == "[STATUS]":
		return narrow(&h.ValidStatusCodes, c)
	case e.isHTTP() && c.left == "[BODY]" && c.op == "==":
		h.FailIfBodyNotMatchesRegexp = append(h.FailIfBodyNotMatchesRegexp, c.bodyPattern())
	case e.isHTTP() && c.left == "[BODY]" && c.op == "!=":
		h.FailIfBodyMatchesRegexp = append(h.FailIfBodyMatchesRegexp, c.bodyPattern())
	case e.isHTTP() && field != nil && c.left == "has([BODY]"+field[1]+")" && wantsTrue:
		h.JSON = append(h.JSON, spec.JSONAssertion{Path: field[1]})
	case e.isHTTP() && field != nil && c.left == "[BODY]"+field[1] && c.op == "==" && c.function == "":
		h.JSON = append(h.JSON, spec.JSONAssertion{Path: field[1], Equals: &c.right})

	case e.isWebSocket() && c.left == "[BODY]" && c.op == "==" && e.reply == "": // a second pattern would wait for a second message
		e.reply = c.bodyPattern()

	case e.DNS != nil && c.left == "[DNS_RCODE]":
		return narrow(&e.DNS.ValidRcodes, c)
	case e.DNS != nil && c.left == "[BODY]" && c.op == "==" && slices.Contains(strings.Fields("A AAAA CNAME MX NS PTR"), e.DNS.QueryType):
		// For these types, [BODY] is the last field of a record. An MX record has a number before it.
		e.DNS.FailIfNoneMatchesRegexp = append(e.DNS.FailIfNoneMatchesRegexp, `\t`+e.DNS.QueryType+`\t(\d+ )?`+c.pattern()+"$")

	case strings.HasPrefix(e.scheme, "grpc") && c.left == "[BODY].status" && c.op == "==" && c.right == "SERVING": // always required
	default:
		return false
	}
	return true
}

// narrow keeps the codes that satisfy a condition, and reports whether any are left.
func narrow[T any](codes *[]T, c condition) bool {
	equal, err := regexp.Compile("^" + c.pattern() + "$")
	*codes = slices.DeleteFunc(slices.Clone(*codes), func(code T) bool { return err != nil || !c.holds(fmt.Sprint(code), equal) })
	return len(*codes) > 0
}

// holds reports whether a code satisfies the condition. equal matches the codes that equal the right side.
func (c condition) holds(code string, equal *regexp.Regexp) bool {
	if c.op == "==" || c.op == "!=" {
		return equal.MatchString(code) == (c.op == "==")
	}
	left, leftErr := strconv.Atoi(code)
	right, rightErr := strconv.Atoi(c.right)
	ordered := left < right && c.op[0] == '<' || left > right && c.op[0] == '>' || left == right && strings.HasSuffix(c.op, "=")
	return leftErr == nil && rightErr == nil && ordered
}

// duration returns the right side as a duration, or 0. A bare number has the unit milliseconds.
func (c condition) duration() time.Duration {
	withUnit, _ := time.ParseDuration(c.right)
	ms, _ := strconv.Atoi(c.right)
	return cmp.Or(withUnit, time.Duration(ms)*time.Millisecond)
}

// pattern returns the regular expression for the right side.
func (c condition) pattern() string {
	switch c.function {
	case "any":
		return "(" + listSeparator.ReplaceAllString(regexp.QuoteMeta(strings.TrimSpace(c.argument)), "|") + ")"
	case "pat":
		return unquoteGlob.Replace(regexp.QuoteMeta(c.argument))
	}
	return regexp.QuoteMeta(c.right)
}

// bodyPattern returns the pattern for a whole body, which Gatus trims. A wildcard at an end needs no anchor.
func (c condition) bodyPattern() string {
	return "(?s)" + strings.TrimSuffix(strings.TrimPrefix(`^\s*`+c.pattern()+`\s*$`, `^\s*.*`), `.*\s*$`)
}
