package handler

import (
	"bufio"
	"cmp"
	"context"
	"encoding/base64"
	"errors"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"strconv"
	"strings"

	"github.com/musterhq/muster/agent/checks/race"
	"github.com/musterhq/muster/internal/model/check"
)

// dialHTTP connects to the host of a request. It connects through the proxy if proxy is not nil.
// It also returns the function that sends the request.
func (a *attempt) dialHTTP(at *hop, req *http.Request, proxy *url.URL) (c *conn, send func(io.Writer) error, err error) {
	switch {
	case proxy == nil:
		c, err = a.dial(at.Host, at.Port)
		return c, req.Write, err
	case at.TLS:
		c, err = a.tunnel(proxy, at.Host, at.Port)
		return c, req.Write, err
	case req.Host != "" && !strings.EqualFold(req.Host, at.URL.Host):
		// Refuse the request. The proxy would connect to the host named in the Host header, and the
		// access rules have not checked that host.
		return nil, nil, errored("a Host header needs https:// with a proxy: add the target to the agent's --check-no-proxy")
	}
	req.Header = withProxyCredentials(req.Header.Clone(), proxy)
	// A proxy may have the page in its cache, and would then hide a target that is down.
	if req.Header["Cache-Control"] == nil {
		req.Header.Set("Cache-Control", "no-cache")
	}
	c, err = a.dialProxy(proxy, at.Host, at.Port)
	return c, req.WriteProxy, err
}

// dialProxy connects to the node's proxy, for a request to a host and port, and sets a.relay. If
// the proxy is unreachable, the outcome is "errored", because the target is not at fault.
func (a *attempt) dialProxy(proxy *url.URL, host string, port int) (*conn, error) {
	a.result.Address = ""
	a.result.TLS = false
	if a.spec.Addresses == check.AllAddresses || len(a.spec.Nameservers) > 0 {
		return nil, errored("a proxy ignores addresses and dnsConfig: add the target to the agent's --check-no-proxy")
	}
	// Apply the access rules to the host's addresses. This is only a best effort: the proxy
	// resolves the name again, and may know names that the node does not know.
	hostAddresses := a.lookUpBehindProxy(host)
	lastLabel := host[strings.LastIndexByte(strings.TrimSuffix(host, "."), '.')+1:]
	isNumeric := lastLabel[0] >= '0' && lastLabel[0] <= '9'
	if len(hostAddresses) == 0 && isNumeric {
		return nil, errored("the host is neither a name nor an IP address in standard form")
	}
	for _, ip := range hostAddresses {
		if err := a.access.check(ip); err != nil {
			return nil, err
		}
	}
	proxyPort, _ := strconv.Atoi(cmp.Or(proxy.Port(), "80")) // url.Parse allows only digits
	addresses, fault := a.lookUp(a.ctx, proxy.Hostname(), "")
	if fault != nil {
		return nil, errored("the proxy of --check-proxy: %v", fault)
	}
	best := race.Run(a.ctx, addresses, race.HeadStart, func(ctx context.Context, ip netip.Addr) (net.Conn, *problem) {
		return a.openSocket(ctx, netip.AddrPortFrom(ip, uint16(proxyPort)))
	})
	a.lap(&a.result.Phases.Connect)
	if best.Fault != nil {
		return nil, errored("the proxy of --check-proxy: %v", best.Fault)
	}
	a.relay = &relay{
		proxy: proxy, proxyAddress: netip.AddrPortFrom(best.Candidate, uint16(proxyPort)),
		host: host, port: port, hostAddresses: hostAddresses,
	}
	return a.attach(best.Value), nil
}

// usesProxy reports whether the first request to a target goes through the proxy.
func (h *Handlers) usesProxy(target *check.Target) bool {
	u := target.URL
	// h.proxy returns a proxy only for http and https. Map ws and wss to these schemes, because
	// WebSocket also uses the proxy.
	proxy, _ := h.proxy(&url.URL{Scheme: strings.Replace(u.Scheme, "ws", "http", 1), Host: u.Host})
	return proxy != nil
}

func withProxyCredentials(h http.Header, proxy *url.URL) http.Header {
	if u := proxy.User; u != nil {
		password, _ := u.Password()
		h.Set("Proxy-Authorization", "Basic "+base64.StdEncoding.EncodeToString([]byte(u.Username()+":"+password)))
	}
	return h
}

// requestTunnel sends a CONNECT request to the proxy, and returns the head of its response.
func requestTunnel(c io.ReadWriter, proxy *url.URL, host string, port int) (*http.Response, error) {
	address := net.JoinHostPort(host, strconv.Itoa(port))
	header := withProxyCredentials(http.Header{"User-Agent": {userAgent}}, proxy)
	req := &http.Request{Method: http.MethodConnect, URL: &url.URL{Opaque: address}, Host: address, Header: header}
	// If the write fails, the read fails too.
	_ = req.Write(c)
	return http.ReadResponse(bufio.NewReader(io.LimitReader(c, maxHeader)), req)
}

// tunnel connects to a host through the proxy.
func (a *attempt) tunnel(proxy *url.URL, host string, port int) (*conn, error) {
	c, err := a.dialProxy(proxy, host, port)
	if err != nil {
		return nil, err
	}
	proxyHangs, stop := a.relay.watch(a.parent, race.TimeLeft(a.ctx))
	defer stop()
	resp, err := requestTunnel(c, proxy, host, port)
	a.lap(&a.result.Phases.Connect)
	if err == nil && resp.StatusCode/100 == 2 {
		return c, nil
	}
	c.abort()
	a.stopClock()
	switch {
	case err == nil:
		return nil, a.explainProxyResponse(resp)
	case !errors.Is(err, os.ErrDeadlineExceeded):
		return nil, errored("the proxy of --check-proxy: %v", a.explain("response", err))
	case proxyHangs():
		return nil, errProxyHangs()
	}
	// A proxy does not respond until it has connected to the target. So a timeout at a working
	// proxy is the target's failure.
	return nil, a.explain("connect through the proxy", err)
}

// readRelayedResponse is like readResponse, for a request that the proxy has got without a tunnel.
// Both the proxy and the target can respond to such a request. Only a response of the target is
// returned, so validStatusCodes never apply to the proxy's.
func (a *attempt) readRelayedResponse(req *http.Request, reader *bufio.Reader, wire *meter) (*http.Response, error) {
	proxyHangs, stop := a.relay.watch(a.parent, race.TimeLeft(a.ctx))
	defer stop()
	resp, err := a.readResponse(req, reader, wire)
	if resp == nil {
		a.stopClock()
		p := a.explain("response", err)
		switch {
		case p.IsLocal():
			return nil, p
		case p.reason == check.ReasonTimeout:
			if proxyHangs() {
				return nil, errProxyHangs()
			}
		case a.relay.isBroken(a.ctx):
			return nil, errored("the proxy of --check-proxy: %v", p)
		}
		return nil, p
	}
	if a.relay.isProxyResponse(a.ctx, resp) {
		a.stopClock()
		a.result.StatusCode = 0
		a.result.HTTPVersion = 0
		return nil, a.explainProxyResponse(resp)
	}
	return resp, err
}

func errProxyHangs() *problem {
	return errored("the proxy of --check-proxy does not respond to a control request: it hangs, or its name servers are silent")
}

// explainProxyResponse returns the outcome for a response that the proxy itself has written, and
// that opens no tunnel.
func (a *attempt) explainProxyResponse(resp *http.Response) *problem {
	switch resp.StatusCode {
	case http.StatusProxyAuthRequired, http.StatusUnauthorized: // tinyproxy responds to a wrong password with 401
		return errored("the proxy wants other credentials in --check-proxy")
	case http.StatusBadGateway:
		// Other proxies also use this status for a target that is down.
		if serverProgram(resp) == "tinyproxy" {
			return errored("the proxy of --check-proxy can't reach its upstream proxy")
		}
	}
	if !reportsUnreachable(resp) {
		return errored("the proxy of --check-proxy refuses with status %d", resp.StatusCode)
	}
	if a.relay.lacksDNS(a.ctx) {
		return errored("the proxy of --check-proxy reaches the host at %s, but not by its name", a.relay.hostAddresses[0])
	}
	return failure(check.ReasonUnreachable, "connect: the proxy responds with status %d", resp.StatusCode)
}
