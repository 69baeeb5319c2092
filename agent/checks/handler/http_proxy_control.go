package handler

import (
	"context"
	"crypto/rand"
	"errors"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"path"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/agent/checks/race"
)

// This file finds out whether the proxy or the target has caused a result. If the response does not
// show that, the proxy gets a control request. That is always a CONNECT request, because only the
// proxy can respond to it, and because the target gets no data.

// httpsPort is the only port to which many proxies open tunnels.
const httpsPort = 443

// relay describes one request through the proxy. Its fields never change, so its methods are safe
// for concurrent use.
type relay struct {
	proxy *url.URL
	// proxyAddress has accepted the request's connection. A control request must test the same
	// machine.
	proxyAddress netip.AddrPort
	// host and port are those of the request.
	host string
	port int
	// hostAddresses has the addresses that the node knows for the host, if any. The access rules
	// allow all of them.
	hostAddresses []netip.Addr
}

// control asks the proxy for a tunnel on a new connection, and closes it at once. It returns the
// head of the response.
func (r *relay) control(ctx context.Context, wait time.Duration, host string, port int) (*http.Response, error) {
	deadline := time.Now().Add(wait)
	c, err := (&net.Dialer{Deadline: deadline, KeepAlive: -1}).DialContext(ctx, "tcp", r.proxyAddress.String())
	if err != nil {
		return nil, err
	}
	defer c.Close()
	detach := context.AfterFunc(ctx, func() { c.Close() })
	defer detach()
	_ = c.SetDeadline(deadline) // fails only for a closed socket
	return requestTunnel(c, r.proxy, host, port)
}

// watch prepares for a request that times out. The attempt has no time for a control request after
// that, so the control request starts when half of timeLeft has passed. It may last closeWait
// longer than the attempt.
//
// hangs waits for the control request, and reports whether the proxy has left it without a
// response. The caller must call stop.
func (r *relay) watch(ctx context.Context, timeLeft time.Duration) (hangs func() bool, stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	hangs = sync.OnceValue(func() bool {
		host, port := r.missingTarget()
		_, err := r.control(ctx, timeLeft/2+closeWait, host, port)
		return errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, context.DeadlineExceeded)
	})
	timer := time.AfterFunc(timeLeft/2, func() { hangs() })
	return hangs, func() {
		timer.Stop()
		cancel()
	}
}

// missingTarget returns a target that a working proxy rejects without delay. If the request needs
// the proxy's name servers, this target needs them too: it is a random name in the host's top-level
// domain, so no cache has it.
func (r *relay) missingTarget() (host string, port int) {
	if r.hostIsAddress() {
		return "0.0.0.0", 0
	}
	return "muster-" + rand.Text() + path.Ext(strings.TrimSuffix(r.host, ".")), httpsPort
}

func (r *relay) hostIsAddress() bool {
	_, err := netip.ParseAddr(r.host)
	return err == nil
}

// isBroken is for a request whose connection has ended without a valid response. A proxy passes
// such a fault of the target on.
// isBroken reports whether a control request ends in the same way, although no target is involved
// in it.
func (r *relay) isBroken(ctx context.Context) bool {
	host, port := r.missingTarget()
	_, err := r.control(ctx, race.TimeLeft(ctx)/2, host, port)
	// The proxy has reacted to the request, so it does not hang. A timeout only shows that its name
	// servers are slow.
	return err != nil && !errors.Is(err, os.ErrDeadlineExceeded)
}

// isProxyResponse reports whether the proxy itself has written the response to a request without a
// tunnel.
func (r *relay) isProxyResponse(ctx context.Context, resp *http.Response) bool {
	switch {
	case resp.StatusCode < http.StatusMultipleChoices:
		return false
	case resp.StatusCode == http.StatusProxyAuthRequired, isSignedByProxy(resp):
		return true
	case resp.StatusCode < http.StatusBadRequest:
		return false
	case resp.Header["Via"] != nil:
		// A proxy adds this header to the responses that it passes on (RFC 9110, 7.6.3).
		return false
	}
	// If the proxy refuses the host or can't reach it, a request for a tunnel gets the same page.
	// The status alone proves nothing, because many proxies refuse all tunnels to this port
	// with 403. Half of the time stays for the body of the target's response.
	control, err := r.control(ctx, race.TimeLeft(ctx)/2, r.host, r.port)
	if err != nil {
		return false
	}
	sameServer := control.Header.Get("Server") == resp.Header.Get("Server")
	sameType := control.Header.Get("Content-Type") == resp.Header.Get("Content-Type")
	return control.StatusCode == resp.StatusCode && sameServer && sameType
}

// isSignedByProxy reports whether a response is a page of Squid or tinyproxy. These programs can
// refuse single paths or methods, which a control request would not show.
func isSignedByProxy(resp *http.Response) bool {
	program := serverProgram(resp)
	if program != "squid" && program != "tinyproxy" {
		return false
	}
	// The target may stand behind its own Squid. Via then also has an entry for the node's proxy,
	// which has passed the page on.
	via := strings.Join(resp.Header["Via"], ",")
	hasOnlyOwnEntry := !strings.Contains(via, ",") && strings.Contains(via, program)
	return via == "" || hasOnlyOwnEntry
}

// serverProgram returns the header Server without a version.
func serverProgram(resp *http.Response) string {
	program, _, _ := strings.Cut(resp.Header.Get("Server"), "/")
	return program
}

// reportsUnreachable reports whether a response of the proxy means that the proxy has tried the
// target without success.
func reportsUnreachable(resp *http.Response) bool {
	switch resp.StatusCode {
	case http.StatusNotImplemented, http.StatusHTTPVersionNotSupported, http.StatusNetworkAuthenticationRequired:
		return false
	}
	return resp.StatusCode >= http.StatusInternalServerError
}

// lacksDNS reports whether the proxy reaches the host's address, but not its name. tinyproxy 1.11
// has the same response for a target that is down and for a name server that is down, so only this
// comparison shows the cause.
func (r *relay) lacksDNS(ctx context.Context) bool {
	if r.hostIsAddress() || len(r.hostAddresses) == 0 {
		return false
	}
	address := r.hostAddresses[0].String()
	port := r.port
	byAddress, err := r.control(ctx, race.TimeLeft(ctx)/2, address, port)
	isRefused := err == nil && byAddress.StatusCode == http.StatusForbidden
	if isRefused && port != httpsPort {
		port = httpsPort
		byAddress, err = r.control(ctx, race.TimeLeft(ctx)/2, address, port)
	}
	if err != nil || byAddress.StatusCode/100 != 2 {
		return false
	}
	// The target may have accepted the first connection, and failed later. So the name gets the
	// same test as the address.
	byName, err := r.control(ctx, race.TimeLeft(ctx), r.host, port)
	return err != nil || reportsUnreachable(byName)
}
