package handler

import (
	"bufio"
	"cmp"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/musterhq/muster/internal/jsonassert"
	"github.com/musterhq/muster/internal/model/check"
)

// maxRedirects limits the redirects that an attempt follows for the target, or for one step.
// Browsers have the same limit.
const maxRedirects = 20

// oddInURL matches percent signs with their digits, and the characters that browsers escape in a
// URL.
var oddInURL = regexp.MustCompile(`%[[:xdigit:]]{0,2}|[^!-~]`)

var (
	readers = sync.Pool{New: func() any { return bufio.NewReader(nil) }}
	writers = sync.Pool{New: func() any { return bufio.NewWriter(nil) }}
)

// defaultHeader has the headers of every request, unless the check replaces them.
var defaultHeader = http.Header{"User-Agent": {userAgent}, "Accept": {"*/*"}}

// httpProbe is the compiled form of check.HTTP. It uses http.Transport only for HTTP/2, because the
// transport's pool and goroutines would double the cost of an attempt.
type httpProbe struct {
	*check.HTTP
	content
	// step is nil for the target's own request.
	step *httpStep
	// usesExtracted is true if the content has variables from steps. Each attempt must then expand
	// it again.
	usesExtracted bool
	// needsBody is true if an assertion or an extraction reads the response's body.
	needsBody bool
	json      []*jsonassert.Assertion
	// jsonText is all JSON assertions, encoded as one text. It is used to test whether the
	// assertions contain non-ASCII characters.
	jsonText string
	// protocols has the names of the HTTP versions that a TLS handshake offers (ALPN).
	protocols []string
	// In each of these lists, the forbidden patterns come first, and the required ones follow.
	bodyPatterns, headerPatterns []*regexp.Regexp
	headerMatches                []check.HeaderMatch
	// login is nil if the request has none.
	login login
}

// content is what a request sends, with the values of its Secrets and variables.
type content struct {
	// header has the headers for the server in the request's URL. A redirect to another server gets
	// publicHeader, which has no credentials.
	header, publicHeader http.Header
	body                 string
	// bodyHasVariable is true if the body must not follow a redirect to another scheme, host or
	// port.
	bodyHasVariable bool
}

// hop is one request of an attempt.
type hop struct {
	check.Target
	method, body string
	// lostBody is true if a redirect has changed the method to GET, or has dropped the body.
	lostBody bool
	// own is true if the request goes to the target itself (see isSameOriginOrUpgrade). Only such a
	// request gets the target's Host header, the check's server name and its client certificate.
	own bool
	// atOrigin is true if the request goes to the server that got the request before the redirects.
	// Only such a request gets credentials.
	// It differs from own only in a step.
	atOrigin bool
	jar      http.CookieJar // nil until a redirect or a step sets a cookie
	// authorization is the value of the header Authorization from the check's login, or empty.
	authorization string
}

func compileHTTP(p *Probe) (runFunc, error) {
	if len(p.spec.HTTPSteps) > 0 {
		return compileSteps(p)
	}
	h, err := p.compileRequest(p.spec.HTTP, p.env)
	if err != nil {
		return nil, err
	}
	return h.run, nil
}

// compileRequest compiles the request of a step or of the target. settings may be nil. values has
// the variables that it may use.
func (p *Probe) compileRequest(settings *check.HTTP, values map[string]string) (h *httpProbe, err error) {
	h = &httpProbe{HTTP: settings.WithDefaults(), protocols: []string{"http/1.1"}}
	h.needsBody = h.NeedsBody()
	if h.Version == "2" {
		// Only the last response must have the version. A server that only redirects may lack it.
		h.protocols = []string{"h2", "http/1.1"}
	}
	if h.content, err = p.compileContent(h.HTTP, values); err != nil {
		return nil, err
	}
	if h.login, err = p.compileLogin(h.HTTP); err != nil {
		return nil, err
	}
	if h.bodyPatterns, err = compilePatterns(slices.Concat(h.FailIfBodyMatchesRegexp, h.FailIfBodyNotMatchesRegexp)); err != nil {
		return nil, err
	}
	if h.json, err = compileJSON("spec.http.json", h.JSON); err != nil {
		return nil, err
	}
	// Marshal can't fail, because the assertions have only strings and booleans.
	assertions, _ := json.Marshal(h.JSON)
	h.jsonText = string(assertions)
	h.headerMatches = slices.Concat(h.FailIfHeaderMatches, h.FailIfHeaderNotMatches)
	var patterns []string
	for _, match := range h.headerMatches {
		patterns = append(patterns, match.Regexp)
	}
	h.headerPatterns, err = compilePatterns(patterns)
	return h, err
}

func (p *Probe) compileContent(h *check.HTTP, values map[string]string) (c content, err error) {
	if c.header, err = p.compileHeaders(h.Headers, values); err != nil {
		return c, err
	}
	if c.publicHeader, err = p.compileHeaders(slices.DeleteFunc(slices.Clone(h.Headers), p.staysBehind), values); err != nil {
		return c, err
	}
	if c.body, err = p.spec.ExpandBody(h.Body, c.header.Get("Content-Type"), values); err != nil {
		return c, fmt.Errorf("the body: %w", err)
	}
	c.bodyHasVariable = len(p.spec.Variables(h.Body)) > 0
	return c, nil
}

// compileHeaders returns a check's headers with the values of their Secrets and variables, and the
// default headers.
func (p *Probe) compileHeaders(headers []check.Header, values map[string]string) (http.Header, error) {
	if len(headers) == 0 {
		return defaultHeader, nil
	}
	compiled := http.Header{}
	for _, header := range headers {
		var err error
		if header.Value, err = p.spec.ExpandHeader(header, values); err != nil {
			return nil, fmt.Errorf("the header %s: %w", header.Name, err)
		}
		if ref := header.Secret; ref != nil {
			value, exists := p.secrets[ref.String()]
			header.Value = strings.TrimSpace(string(value))
			if !exists || !check.IsHeaderValue(header.Value) {
				return nil, fmt.Errorf("the Secret %s does not exist, or has no valid header value in its key %q", ref.Name, ref.Key)
			}
		}
		if strings.EqualFold(header.Name, "Host") {
			header.Value = check.ASCIIHost(header.Value)
		}
		compiled.Add(header.Name, header.Value)
	}
	for name, values := range defaultHeader {
		if compiled[name] == nil {
			compiled[name] = values
		}
	}
	return compiled, nil
}

func (h *httpProbe) run(a *attempt) error {
	origin := a.origin()
	at := &hop{Target: *origin, method: h.Method, body: h.body, own: true, atOrigin: true}
	if a.flow != nil {
		at.own = isSameOriginOrUpgrade(origin, a.target)
		at.jar = a.flow.jar
	}
	a.cookies = append(a.cookies, h.header["Cookie"]...)
	for redirects := 0; ; redirects++ {
		var next *hop
		// Retry only the handshake of this hop. A retry of the whole attempt would send the earlier
		// requests twice.
		err := a.retryHandshake(func(a *attempt) (err error) {
			next, err = h.exchangeWithLogin(a, at, a.variables())
			return err
		})
		if next != nil && redirects == maxRedirects {
			next, err = nil, failure(check.ReasonStatus, "more than %d redirects", maxRedirects)
		}
		// As for a login, a change from HTTP to HTTPS also leads to another origin.
		if next != nil && h.bodyHasVariable && next.body != "" && !isSameOrigin(&next.Target, origin) {
			next, err = nil, failure(check.ReasonStatus, "got %d to another origin, but a body with a variable goes only to its own",
				a.result.StatusCode)
		}
		if next == nil {
			if h.step != nil {
				a.flow.pages = append(a.flow.pages, origin.URL)
				if !h.hasCredentials(a.Probe) && !a.hasSession() {
					a.flow.pages = append(a.flow.pages, at.URL)
				}
			}
			if redirects > 0 {
				a.redirectEnds += a.redirectedTo + " "
				h.noteLastHop(a, at, err == nil)
			}
			return err
		}
		at = next
		a.result.Redirected = true
		a.redirectedTo = withoutTokens(at.URL)
	}
}

// exchange sends one request. It returns the next one if the response is a redirect, and otherwise
// judges the response.
func (h *httpProbe) exchange(a *attempt, at *hop) (next *hop, err error) {
	a.result.StatusCode, a.result.HTTPVersion = 0, 0
	req := h.request(at)
	if a.flow != nil && at.own && req.Host == "" {
		req.Host = a.flow.host
	}
	if at.jar != nil {
		at.addCookies(req)
	}
	proxy, _ := a.proxy(at.URL) // New has validated the proxy
	c, send, err := a.dialHTTP(at, req, proxy)
	if err != nil {
		return nil, err
	}
	defer func() {
		stepHasPassed := h.step != nil && err == nil
		if next == nil && !stepHasPassed {
			a.end(c)
		} else {
			c.linger()
		}
	}()
	reader := readers.Get().(*bufio.Reader)
	defer readers.Put(reader)
	defer reader.Reset(nil)
	var resp *http.Response
	if at.TLS {
		err = a.handshakeHTTP(c, req, at.own, h.protocols...)
	}
	switch {
	case err != nil:
	case c.protocol() == "h2":
		resp, err = a.roundTripHTTP2(c, req)
	default:
		isRelayed := proxy != nil && !at.TLS
		resp, err = a.roundTripHTTP1(c, req, send, reader, isRelayed)
	}
	if err != nil {
		return nil, h.suggestVersion(a, c, err)
	}
	if h.step != nil {
		a.flow.responses = append(a.flow.responses, stepResponse{cookieURL(req), resp.Header})
	}
	a.responded = a.responded || at.own
	if slices.Contains([]int{301, 302, 303, 307, 308}, resp.StatusCode) && !h.NoRedirects && resp.Header.Get("Location") != "" {
		at.storeCookies(req, resp.Header["Set-Cookie"])
		return a.redirect(at, resp)
	}
	if h.step != nil {
		at.storeCookies(req, resp.Header["Set-Cookie"])
	}
	return nil, h.explainRefusal(a, at, h.judge(a, c, resp))
}

// roundTripHTTP1 sends a request, and reads the head of its response. It uses reader as the buffer.
// isRelayed means that a proxy gets the request without a tunnel.
func (a *attempt) roundTripHTTP1(
	c *conn, req *http.Request, send func(io.Writer) error, reader *bufio.Reader, isRelayed bool,
) (*http.Response, error) {
	// If the write fails, the read gives a better error: the target may have sent a TLS alert or an
	// early response.
	_ = sendBuffered(c, send)
	wire := &meter{Reader: c}
	reader.Reset(wire)
	if isRelayed {
		return a.readRelayedResponse(req, reader, wire)
	}
	return a.readResponse(req, reader, wire)
}

// sendBuffered calls send with a buffer from a pool. Without it, net/http would allocate a buffer
// for each request.
func sendBuffered(c *conn, send func(io.Writer) error) error {
	writer := writers.Get().(*bufio.Writer)
	defer writers.Put(writer)
	defer writer.Reset(nil)
	writer.Reset(c)
	if err := send(writer); err != nil {
		return err
	}
	return writer.Flush()
}

// suggestVersion adds a hint to an error if the target may need HTTP/2. Such a target either
// refuses the offered protocol in the TLS handshake, or ignores the offer and then closes without a
// response.
func (h *httpProbe) suggestVersion(a *attempt, c *conn, err error) error {
	p := a.explain("response", err)
	ignoresOffer := a.result.TLS && c.protocol() == "" && p.reason == check.ReasonRefused && a.result.HTTPVersion == 0
	mayNeedHTTP2 := ignoresOffer || p.refusesProtocol
	if mayNeedHTTP2 && h.Version != "2" {
		return failure(p.reason, "%s (muster offered only http/1.1: see http.version)", p.message)
	}
	return err
}

// protocol returns the protocol that the target has chosen in a TLS handshake (ALPN), or "".
func (c *conn) protocol() string {
	if secured, isTLS := c.Conn.(*tls.Conn); isTLS {
		return secured.ConnectionState().NegotiatedProtocol
	}
	return ""
}

// handshakeHTTP starts TLS for a request. As in blackbox_exporter, a Host header also names the
// server in the handshake.
func (a *attempt) handshakeHTTP(c *conn, req *http.Request, own bool, protocols ...string) error {
	return a.handshake(c, cmp.Or((&url.URL{Host: req.Host}).Hostname(), req.URL.Hostname()), own, protocols...)
}

func (h *httpProbe) request(at *hop) *http.Request {
	req := &http.Request{Method: at.method, URL: at.URL, Header: h.publicHeader}
	if at.atOrigin {
		req.Header = h.header
		req.Host = h.header.Get("Host")
	}
	if at.lostBody {
		req.Header = withoutBodyHeaders(req.Header)
	}
	if at.authorization != "" {
		req.Header = req.Header.Clone()
		req.Header.Set("Authorization", at.authorization)
	}
	req.Close = req.Header["Connection"] == nil
	if at.body != "" {
		req.Body = io.NopCloser(strings.NewReader(at.body))
		req.ContentLength = int64(len(at.body))
	}
	return req
}

// redirect returns the next request. As in net/http, which blackbox_exporter and Gatus use, only
// the statuses 307 and 308 keep the body and a method other than HEAD.
func (a *attempt) redirect(from *hop, resp *http.Response) (*hop, error) {
	location := resp.Header.Get("Location")
	u, err := from.URL.Parse(oddInURL.ReplaceAllStringFunc(location, escapeOnce))
	location = privateParts.ReplaceAllString(location, "$1")
	isHTTP := err == nil && (u.Scheme == "http" || u.Scheme == "https")
	if !isHTTP || u.Hostname() == "" {
		return nil, failure(check.ReasonContent, "the redirect has no valid URL%s", a.evidence(location))
	}
	u.User = nil
	to := *from
	if to.Target, err = from.Resolve(u); err != nil {
		return nil, failure(check.ReasonContent, "the redirect has no valid host%s", a.evidence(location))
	}
	to.own = isSameOriginOrUpgrade(&to.Target, a.target)
	to.atOrigin = isSameOriginOrUpgrade(&to.Target, a.origin())
	if resp.StatusCode <= http.StatusSeeOther && to.method != http.MethodHead {
		to.lostBody = to.lostBody || to.method != http.MethodGet || to.body != ""
		to.method, to.body = http.MethodGet, ""
	}
	return &to, nil
}

// escapeOnce escapes a part of a URL, unless it is a valid escape already.
func escapeOnce(part string) string {
	if part[0] == '%' && len(part) == 3 {
		return part
	}
	return url.PathEscape(part)
}

func (h *httpProbe) judge(a *attempt, c *conn, resp *http.Response) error {
	code := a.result.StatusCode
	valid := h.ValidStatusCodes
	passesByDefault := len(valid) == 0 && code/100 == 2
	if !passesByDefault && !slices.Contains(valid, code) {
		want := strings.ReplaceAll(strings.Trim(fmt.Sprint(valid), "[]"), " ", " or ")
		if len(valid) > 8 {
			want = "one of validStatusCodes"
		}
		return a.wrongStatus(c, resp, cmp.Or(want, "2xx"))
	}
	needsTLS := h.FailIfNotSSL || h.Version == "2"
	if needsTLS && !a.result.TLS {
		return failure(check.ReasonTLS, "the last response came without TLS")
	}
	if h.Version == "2" && c.protocol() != "h2" {
		return failure(check.ReasonTLS, "the last response came over HTTP/1: the server does not choose HTTP/2")
	}
	if err := h.judgeHeader(a, resp.Header); err != nil {
		return err
	}
	if h.step != nil {
		if err := h.step.extractFromHeaders(a); err != nil {
			return err
		}
	}
	a.passed = "status " + strconv.Itoa(int(code))
	return h.readBody(a, c, resp)
}

// judgeHeader applies the check's assertions to the response headers. As in blackbox_exporter, each
// line of a header is one value.
func (h *httpProbe) judgeHeader(a *attempt, header http.Header) error {
	for i, match := range h.headerMatches {
		isForbidden := i < len(h.FailIfHeaderMatches)
		values := header.Values(match.Header)
		at := slices.IndexFunc(values, func(value string) bool { return a.match(h.headerPatterns[i], value) })
		seen := strings.Join(values[max(at, 0):], ", ")
		if strings.Contains(strings.ToLower(match.Header), "cookie") {
			seen = ""
		}
		switch {
		case values == nil && match.AllowMissing:
		case values == nil:
			return failure(check.ReasonContent, "the header %s is missing, and allowMissing is not set", match.Header)
		case isForbidden && at >= 0:
			return failure(check.ReasonContent, "the header %s matches %#.100q%s", match.Header, match.Regexp, a.evidence(seen))
		case !isForbidden && at < 0:
			return failure(check.ReasonContent, "the header %s does not match %#.100q%s", match.Header, match.Regexp, a.evidence(seen))
		}
	}
	return nil
}
