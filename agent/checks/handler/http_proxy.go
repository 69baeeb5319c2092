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
		// Refuse the request. The proxy would connect to the host named in the Host header, and the access rules have not checked that host.
		return nil, nil, errored("a Host header needs https:// with a proxy: add the target to the agent's --check-no-proxy")
	}
	req.Header = withProxyCredentials(req.Header.Clone(), proxy)
	c, err = a.dialProxy(proxy, at.Host)
	return c, req.WriteProxy, err
}

// dialProxy connects to the node's proxy, for a request to host. If the proxy is unreachable, the
// outcome is "errored", because the target is not at fault.
func (a *attempt) dialProxy(proxy *url.URL, host string) (*conn, error) {
	a.result.Address = ""
	a.result.TLS = false
	if a.spec.Addresses == check.AllAddresses || len(a.spec.Nameservers) > 0 {
		return nil, errored("a proxy ignores addresses and dnsConfig: add the target to the agent's --check-no-proxy")
	}
	// Apply the access rules to the host's addresses. This is only a best effort: the proxy resolves the name
	// again, and may know names that the node does not know. On a node behind a proxy, the DNS query may get no
	// response at all. So the lookup gets only a quarter of the timeout.
	ctx, cancel := context.WithTimeout(a.ctx, a.spec.Timeout/4)
	defer cancel()
	addresses, _ := a.lookUp(ctx, host, "")
	lastLabel := host[strings.LastIndexByte(strings.TrimSuffix(host, "."), '.')+1:]
	isNumeric := lastLabel[0] >= '0' && lastLabel[0] <= '9'
	if len(addresses) == 0 && isNumeric {
		return nil, errored("the host is neither a name nor an IP address in standard form")
	}
	for _, ip := range addresses {
		if err := a.access.check(ip); err != nil {
			return nil, err
		}
	}
	port, _ := strconv.Atoi(cmp.Or(proxy.Port(), "80")) // url.Parse allows only digits
	addresses, fault := a.lookUp(a.ctx, proxy.Hostname(), "")
	if fault != nil {
		return nil, errored("the proxy of --check-proxy: %v", fault)
	}
	best := race.Run(a.ctx, addresses, race.HeadStart, func(ctx context.Context, ip netip.Addr) (net.Conn, *problem) {
		return a.openSocket(ctx, netip.AddrPortFrom(ip, uint16(port)))
	})
	a.lap(&a.result.Phases.Connect)
	if best.Fault != nil {
		return nil, errored("the proxy of --check-proxy: %v", best.Fault)
	}
	return a.attach(best.Value), nil
}

// usesProxy reports whether the first request to a target goes through the proxy.
func (h *Handlers) usesProxy(target *check.Target) bool {
	u := target.URL
	// h.proxy returns a proxy only for http and https. Map ws and wss to these schemes, because WebSocket also uses the proxy.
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

// tunnel connects to a host through the proxy.
func (a *attempt) tunnel(proxy *url.URL, host string, port int) (*conn, error) {
	c, err := a.dialProxy(proxy, host)
	if err != nil {
		return nil, err
	}
	address := net.JoinHostPort(host, strconv.Itoa(port))
	header := withProxyCredentials(http.Header{"User-Agent": {userAgent}}, proxy)
	req := &http.Request{Method: http.MethodConnect, URL: &url.URL{Opaque: address}, Host: address, Header: header}
	// If the write fails, the read fails too.
	_ = req.Write(c)
	resp, err := http.ReadResponse(bufio.NewReader(io.LimitReader(c, maxHeader)), req)
	a.lap(&a.result.Phases.Connect)
	if err == nil && resp.StatusCode/100 == 2 {
		return c, nil
	}
	c.abort()
	switch {
	case errors.Is(err, os.ErrDeadlineExceeded):
		// A proxy does not respond until it has connected to the target. So a timeout counts as the target's failure.
		return nil, a.explain("connect through the proxy", err)
	case err != nil:
		return nil, errored("the proxy of --check-proxy: %v", a.explain("response", err))
	case resp.StatusCode >= 500:
		return nil, failure(check.ReasonUnreachable, "connect: the proxy responds with status %d", resp.StatusCode)
	}
	return nil, errored("the proxy of --check-proxy refuses with status %d", resp.StatusCode)
}
