package handler

import (
	"bufio"
	"cmp"
	"fmt"
	"io"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/musterhq/muster/internal/jsonassert"
	"github.com/musterhq/muster/internal/spec"
)

const (
	maxRedirects = 10
	// maxHeader limits the headers of a response, including informational responses before it, in bytes.
	maxHeader = 64 << 10
	// maxCookies limits the cookies that one redirect may set.
	maxCookies = 50
)

var readers = sync.Pool{New: func() any { return bufio.NewReader(nil) }}

// defaultHeader has the headers of every request, unless the check replaces them.
var defaultHeader = http.Header{"User-Agent": {userAgent}, "Accept": {"*/*"}}

// httpProbe speaks HTTP/1.1 without http.Transport, whose pool and goroutines would double the cost of an attempt.
type httpProbe struct {
	*spec.HTTPCheck
	// header is for the target's own host. The other hosts of redirects get defaultHeader.
	header http.Header
	// forbidden and required are the patterns for the body.
	forbidden, required []*regexp.Regexp
	json                []*jsonassert.Assertion
}

// hop is one request of an attempt.
type hop struct {
	spec.Target
	method, body string
	// own is true for the target's host and port, and for its host after an upgrade to HTTPS.
	own bool
	jar http.CookieJar // nil until a redirect sets a cookie
}

func compileHTTP(p *Probe) (_ runFunc, err error) {
	h := &httpProbe{HTTPCheck: p.spec.HTTP.WithDefaults()}
	if h.header, err = p.compileHeaders(h.Headers); err != nil {
		return nil, err
	}
	if h.forbidden, err = compilePatterns(h.FailIfBodyMatchesRegexp); err != nil {
		return nil, err
	}
	if h.json, err = compileJSON(h.JSON); err != nil {
		return nil, err
	}
	h.required, err = compilePatterns(h.FailIfBodyNotMatchesRegexp)
	return h.run, err
}

// compileHeaders returns a check's headers with the values of their Secrets, and the default headers.
func (p *Probe) compileHeaders(headers []spec.CheckHeader) (http.Header, error) {
	compiled := http.Header{}
	for _, header := range headers {
		if ref := header.Secret; ref != nil {
			value, exists := p.secrets[ref.String()]
			header.Value = strings.TrimSpace(string(value))
			if !exists || !spec.IsHeaderValue(header.Value) {
				return nil, fmt.Errorf("the Secret %s does not exist, or has no valid header value in its key %q", ref.Name, ref.Key)
			}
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
	at := &hop{Target: *a.target, method: h.Method, body: h.Body, own: true}
	for redirects := range maxRedirects + 1 {
		var next *hop
		err := a.retryHandshake(func(a *attempt) (err error) { // for each hop, so that no request is sent twice
			next, err = h.exchange(a, at)
			return err
		})
		if err != nil && redirects > 0 {
			p := a.explain("response", err)
			p.message += " (after a redirect" + strings.Replace(a.evidence(at.URL.Scheme+"://"+at.URL.Host), ":", " to", 1) + ")"
			return p
		}
		if next == nil {
			return err
		}
		at = next
	}
	return failure(spec.CheckStatusCode, "more than %d redirects", maxRedirects)
}

// exchange sends one request. It returns the next one if the response is a redirect, and otherwise judges the response.
func (h *httpProbe) exchange(a *attempt, at *hop) (next *hop, err error) {
	a.result.StatusCode, a.result.HTTPVersion = 0, 0
	req := h.request(at)
	proxy, _ := a.proxy(at.URL) // New has validated the proxy
	c, send, err := a.dialHTTP(at, req, proxy)
	if err != nil {
		return nil, err
	}
	defer func() {
		if next == nil {
			_ = a.end(c) // the response is judged already
		} else {
			go c.finish() //nolint:errcheck // it ends within closeWait, which must not count against the next request
		}
	}()
	if at.TLS {
		if err := a.handshakeHTTP(c, req, at.own); err != nil {
			return nil, err
		}
	}
	_ = send(c) // after a failed write, the read explains more: the target may have sent a TLS alert or an early response
	limit := &io.LimitedReader{R: c, N: maxHeader}
	reader := readers.Get().(*bufio.Reader)
	reader.Reset(limit)
	defer readers.Put(reader)
	defer reader.Reset(nil)
	resp, err := a.readResponse(req, reader, limit)
	if err != nil {
		return nil, err
	}
	if resp.StatusCode == http.StatusProxyAuthRequired && proxy != nil && !at.TLS {
		return nil, errored("the proxy wants other credentials in --check-proxy")
	}
	if slices.Contains([]int{301, 302, 303, 307, 308}, resp.StatusCode) && !h.NoRedirects && resp.Header.Get("Location") != "" {
		return a.redirect(at, resp)
	}
	limit.N = 2 * maxBody // leaves room for the chunked encoding
	return nil, h.judge(a, resp)
}

// handshakeHTTP starts TLS for a request. As in blackbox_exporter, a Host header also names the server in the handshake.
func (a *attempt) handshakeHTTP(c *conn, req *http.Request, own bool) error {
	return a.handshake(c, cmp.Or((&url.URL{Host: req.Host}).Hostname(), req.URL.Hostname()), own, "http/1.1")
}

// readResponse skips informational responses, and records the status of the final one. reader must read from limit, which allows
// maxHeader bytes.
func (a *attempt) readResponse(req *http.Request, reader *bufio.Reader, limit *io.LimitedReader) (*http.Response, error) {
	resp, err := http.ReadResponse(reader, req)
	for err == nil && resp.StatusCode/100 == 1 && resp.StatusCode != http.StatusSwitchingProtocols {
		resp, err = http.ReadResponse(reader, req)
	}
	a.lap(&a.result.Phases.Processing)
	if err != nil && limit.N == 0 {
		return nil, failure(spec.CheckContent, "response: the header is larger than %d KiB", maxHeader>>10)
	}
	if err != nil {
		return nil, a.explain("response", err)
	}
	a.result.StatusCode = int32(resp.StatusCode)
	a.result.HTTPVersion = float32(resp.ProtoMajor) + float32(resp.ProtoMinor)/10
	return resp, nil
}

func (h *httpProbe) request(at *hop) *http.Request {
	req := &http.Request{Method: at.method, URL: at.URL, Header: defaultHeader, Close: true}
	if at.own {
		req.Header, req.Host = h.header, h.header.Get("Host")
	}
	if at.body != "" {
		req.Body, req.ContentLength = io.NopCloser(strings.NewReader(at.body)), int64(len(at.body))
	}
	if at.jar != nil {
		req.Header = req.Header.Clone()
		for _, cookie := range at.jar.Cookies(at.URL) {
			req.AddCookie(cookie)
		}
	}
	return req
}

// redirect returns the request that a browser would send next.
func (a *attempt) redirect(from *hop, resp *http.Response) (*hop, error) {
	location := resp.Header.Get("Location")
	u, err := from.URL.Parse(location)
	isHTTP := err == nil && (u.Scheme == "http" || u.Scheme == "https")
	if !isHTTP || u.Hostname() == "" {
		return nil, failure(spec.CheckContent, "the redirect has no valid URL%s", a.evidence(location))
	}
	u.User = nil
	// The query of a redirect may be much longer than ParseTarget allows. It may also have spaces, which browsers encode.
	u.RawQuery = strings.ReplaceAll(u.RawQuery, " ", "%20")
	to := *from
	if to.Target, err = spec.ParseTarget(u.Scheme + "://" + u.Host); err != nil {
		return nil, failure(spec.CheckContent, "the redirect has no valid host%s", a.evidence(location))
	}
	to.URL = u
	sameService := to.Port == a.target.Port && to.TLS == a.target.TLS
	isUpgrade := to.TLS && !a.target.TLS
	to.own = strings.EqualFold(to.Host, a.target.Host) && (sameService || isUpgrade)
	if resp.StatusCode <= http.StatusSeeOther && to.method != http.MethodHead {
		to.method, to.body = http.MethodGet, ""
	}
	if cookies := resp.Cookies(); len(cookies) > 0 {
		if to.jar == nil {
			to.jar, _ = cookiejar.New(nil) // never fails
		}
		to.jar.SetCookies(from.URL, cookies[:min(len(cookies), maxCookies)])
	}
	return &to, nil
}

func (h *httpProbe) judge(a *attempt, resp *http.Response) error {
	code := a.result.StatusCode
	valid := h.ValidStatusCodes
	passesByDefault := len(valid) == 0 && code/100 == 2
	if !passesByDefault && !slices.Contains(valid, code) {
		want := strings.ReplaceAll(strings.Trim(fmt.Sprint(valid), "[]"), " ", " or ")
		if len(valid) > 8 {
			want = "one of validStatusCodes"
		}
		return failure(spec.CheckStatusCode, "got %d, want %s", code, cmp.Or(want, "2xx"))
	}
	a.passed = "status " + strconv.Itoa(int(code))
	if !h.NeedsBody() {
		return nil
	}
	return h.readBody(a, resp)
}
