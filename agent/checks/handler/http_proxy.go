package handler

import (
	"bufio"
	"cmp"
	"encoding/base64"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"strconv"
	"strings"

	"github.com/musterhq/muster/internal/spec"
)

// dialProxy connects to the node's proxy, for a request to host. A fault of the proxy is not the target's.
func (a *attempt) dialProxy(proxy *url.URL, host string) (*conn, error) {
	// The proxy resolves the name again, and may know names that the node does not. So this check is only a best effort.
	addresses, _ := net.DefaultResolver.LookupNetIP(a.ctx, "ip", host)
	if last := host[strings.LastIndexByte(strings.TrimSuffix(host, "."), '.')+1:]; len(addresses) == 0 && last[0] >= '0' && last[0] <= '9' {
		return nil, errored("the host is neither a name nor an IP address in standard form")
	}
	for _, ip := range addresses {
		if err := a.access.check(ip); err != nil {
			return nil, err
		}
	}
	port, _ := strconv.Atoi(cmp.Or(proxy.Port(), "80")) // url.Parse allows only digits
	c, err := a.dialIf(func(netip.Addr) error { return nil }, "tcp", proxy.Hostname(), port)
	if a.result.Address = ""; err != nil {
		return nil, errored("the proxy of --check-proxy: %v", err)
	}
	return c, nil
}

func withProxyCredentials(h http.Header, proxy *url.URL) http.Header {
	if u := proxy.User; u != nil {
		password, _ := u.Password()
		h.Set("Proxy-Authorization", "Basic "+base64.StdEncoding.EncodeToString([]byte(u.Username()+":"+password)))
	}
	return h
}

// tunnel asks the proxy for a connection to address.
func (a *attempt) tunnel(c *conn, proxy *url.URL, address string) error {
	header := withProxyCredentials(http.Header{"User-Agent": {userAgent}}, proxy)
	req := &http.Request{Method: http.MethodConnect, URL: &url.URL{Opaque: address}, Host: address, Header: header}
	_ = req.Write(c) // the read fails too
	resp, err := http.ReadResponse(bufio.NewReader(io.LimitReader(c, maxHeader)), req)
	switch a.lap(&a.result.Phases.Connect); {
	case err != nil:
		return a.explain("connect through the proxy", err)
	case resp.StatusCode >= 500:
		return failure(spec.CheckUnreachable, "connect: the proxy responds with status %d", resp.StatusCode)
	case resp.StatusCode/100 != 2:
		return errored("the proxy of --check-proxy refuses with status %d", resp.StatusCode)
	}
	return nil
}
