package attempt

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"golang.org/x/net/http2"

	"github.com/musterhq/muster/internal/model/spec"
)

// maxRequests limits the HTTP requests of one attempt, including redirects (rule 3.3.6).
const maxRequests = 10

// maxHeader limits the size of the response headers, in bytes.
const maxHeader = 1 << 20

// handshakeTimeout is the kubelet's limit for a TLS handshake. It matters only if a probe's timeout
// is longer.
const handshakeTimeout = 10 * time.Second

// tlsConfig returns the TLS settings of all probes and hooks. They don't verify certificates (rule
// 3.3.3 of docs/reference/probes.md).
// There is no TLS session cache. A resumed handshake does not use the server's certificate and key,
// so a probe would not notice if they were broken.
func tlsConfig() *tls.Config { return &tls.Config{InsecureSkipVerify: true} } //nolint:gosec // rule 3.3.3

// httpClient sends requests like the kubelet: on a new connection each time, without a proxy and
// without verifying certificates.
type httpClient struct {
	client *http.Client
	// h2c uses HTTP/2 without TLS and without negotiation (rule 3.3.4 of docs/reference/probes.md).
	h2c     *http.Client
	sockets *socketPool
}

func newHTTPClient(sockets *socketPool) *httpClient {
	c := &httpClient{sockets: sockets}
	c.client = &http.Client{
		Transport: &http.Transport{
			DisableKeepAlives: true, DisableCompression: true, ForceAttemptHTTP2: true, Proxy: nil,
			TLSClientConfig:        tlsConfig(),
			TLSHandshakeTimeout:    handshakeTimeout,
			DialContext:            c.dialContext,
			MaxResponseHeaderBytes: maxHeader,
		},
		CheckRedirect: checkRedirect,
	}
	h2c := &http.Transport{DisableKeepAlives: true, DisableCompression: true, Proxy: nil, DialContext: sockets.dial,
		MaxResponseHeaderBytes: maxHeader, Protocols: &http.Protocols{}}
	h2c.Protocols.SetUnencryptedHTTP2(true)
	// Use the HTTP/2 client of golang.org/x/net, as the kubelet does. Go 1.26 contains an older
	// copy of that client, which has two bugs. It can ignore the timeout after a malformed
	// response, and it reconnects without a limit if the server resets every stream.
	for _, transport := range []*http.Transport{c.client.Transport.(*http.Transport), h2c} {
		_ = http2.ConfigureTransport(transport) //nolint:staticcheck // Protocols selects Go's copy. Only a second call can fail.
	}
	c.h2c = &http.Client{Transport: h2c, CheckRedirect: checkRedirect}
	return c
}

// httpFor returns the HTTP client of a request. HTTP/2 pools new connections by HOST:PORT, even
// without keep-alives. With Dial, "localhost" is another server for each pod, so such a request
// shares no client.
func (a *Attempter) httpFor(q *Request) *httpClient {
	if !q.usesDial() {
		return a.http
	}
	if q.http == nil {
		q.http = newHTTPClient(a.sockets)
	}
	return q.http
}

// clientFor returns the client for the action's protocol.
func (c *httpClient) clientFor(a *spec.HTTPAction) *http.Client {
	if a.Protocol == spec.ProtocolHTTP2 {
		return c.h2c
	}
	return c.client
}

// checkRedirect follows redirects to the same host (rule 3.3.6). A redirect to another host is not
// followed, and becomes the probe's response (3.3.7).
func checkRedirect(req *http.Request, via []*http.Request) error {
	if req.URL.Hostname() != via[0].URL.Hostname() {
		return http.ErrUseLastResponse
	}
	if len(via) >= maxRequests {
		return fmt.Errorf("stopped after %d redirects", maxRequests)
	}
	return nil
}

// target returns the URL to probe (rule 3.3.1 of docs/reference/probes.md).
func target(a *spec.HTTPAction, host string, port int) *url.URL {
	u, err := url.Parse(a.Path)
	if err != nil {
		u = &url.URL{Path: a.Path}
	}
	u.Scheme = strings.ToLower(a.Scheme)
	u.Host = net.JoinHostPort(host, strconv.Itoa(port))
	u.User = nil
	if u.Opaque != "" {
		u.Path, u.Opaque = u.Opaque, ""
	}
	return u
}

// setHeaders adds the configured headers and the defaults for User-Agent and Accept (rule 3.3.2).
func setHeaders(req *http.Request, given []spec.Header, agent string) {
	hostSet := false
	for _, h := range given {
		if strings.EqualFold(h.Name, "Host") {
			if !hostSet {
				req.Host = h.Value
				hostSet = true
			}
			continue
		}
		req.Header.Add(h.Name, h.Value)
	}
	if _, ok := req.Header["User-Agent"]; !ok {
		req.Header.Set("User-Agent", agent)
	}
	switch values, ok := req.Header["Accept"]; {
	case !ok:
		req.Header.Set("Accept", "*/*")
	case len(values) > 0 && values[0] == "":
		req.Header.Del("Accept")
	}
}

// request builds the GET request of an HTTP probe.
func request(ctx context.Context, a *spec.HTTPAction, host string, port int) (*http.Request, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, target(a, host, port).String(), nil)
	if err != nil {
		return nil, err
	}
	setHeaders(req, a.Headers, UserAgent)
	return req, nil
}

// get runs an HTTP probe with net/http.
func (c *httpClient) get(ctx context.Context, q *Request, host string, port int) Result {
	req, err := request(ctx, q.Probe.HTTP, host, port)
	if err != nil {
		return errored(err)
	}
	if req.URL.Scheme == "https" {
		return q.do(&http.Client{Transport: directHTTPS{c, q}, CheckRedirect: checkRedirect}, req)
	}
	return q.do(c.clientFor(q.Probe.HTTP), req)
}

// do sends the request and converts the response to a Result.
func (q *Request) do(client *http.Client, req *http.Request) Result {
	resp, err := client.Do(req)
	if err != nil {
		return failed(err.Error())
	}
	defer resp.Body.Close()
	if resp.StatusCode == http.StatusSwitchingProtocols {
		// Do not read the body. After status 101, the body is the raw connection, and reading from
		// it would ignore the deadline.
		return failedWithStatus(resp.StatusCode)
	}
	body, err := io.ReadAll(io.LimitReader(resp.Body, MaxOutput))
	// Check the context too, because a timeout can look like a complete body. At the timeout, the
	// client sends FIN, and the server may then close the connection. If the response has no
	// Content-Length, that close looks like the normal end of the body.
	if err == nil {
		err = req.Context().Err()
	}
	result := judge(req.URL, resp, body, err)
	if resp.StatusCode >= http.StatusBadRequest {
		result.Answer = q.answer(portOf(resp.Request.URL), body)
	}
	return result
}

// judge returns the result for the response to a request for u. err is the error that has
// interrupted the body, or nil.
func judge(u *url.URL, resp *http.Response, body []byte, err error) Result {
	switch {
	case err != nil && errors.Is(err, context.DeadlineExceeded):
		return failed(fmt.Sprintf("Get %q: the body stalled: %v", u, err))
	case err != nil:
		return failed(fmt.Sprintf("Get %q: reading the body: %v", u, err))
	case resp.StatusCode >= 200 && resp.StatusCode < 300:
		return Result{Outcome: spec.OutcomeSuccess, Output: string(body), CPU: -1}
	case resp.StatusCode >= 300 && resp.StatusCode < 400:
		return Result{Outcome: spec.OutcomeWarning, Output: clip("Probe terminated redirects, Response body: " + string(body)), CPU: -1}
	}
	return failedWithStatus(resp.StatusCode)
}

// HTTPHook sends the request of an httpGet lifecycle hook to a pod. Any response counts as success,
// regardless of its status. The other arguments have the same meaning as in a Request.
func (a *Attempter) HTTPHook(ctx context.Context, action *spec.HTTPAction, address string, ports []spec.Port, dial DialFunc) error {
	q := &Request{Probe: &spec.Probe{Handler: spec.Handler{HTTP: action}}, Address: address, Ports: ports, Dial: dial}
	host, port, err := q.endpoint()
	if err != nil {
		return err
	}
	req, err := http.NewRequestWithContext(q.withDial(ctx), http.MethodGet, target(action, host, port).String(), nil)
	if err != nil {
		return err
	}
	setHeaders(req, action.Headers, HookUserAgent)
	resp, err := a.httpFor(q).clientFor(action).Do(req)
	if err != nil {
		return err
	}
	if resp.StatusCode != http.StatusSwitchingProtocols { // after status 101, reading would ignore the deadline
		_, _ = io.CopyN(io.Discard, resp.Body, MaxOutput)
	}
	return resp.Body.Close()
}
