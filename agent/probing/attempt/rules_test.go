package attempt

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// Rule 3.1.2 of docs/reference/probes.md: the host defaults to the pod's address. A gRPC probe has
// no host field.
func TestProbeTargetsPodUnlessHostIsSet(t *testing.T) {
	asked := make(chan string, 1)
	listen := func(address string, port int) int32 {
		l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.ParseIP(address), Port: port})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { l.Close() })
		go func() {
			for {
				c, err := l.Accept()
				if err != nil {
					return
				}
				asked <- address
				c.Close()
			}
		}()
		return int32(l.Addr().(*net.TCPAddr).Port)
	}
	port := listen("127.0.0.1", 0)
	listen("127.0.0.2", int(port))
	ref := spec.PortRef{Number: port}
	for name, tc := range map[string]struct {
		handler spec.Handler
		want    string
	}{
		"3.1.2 tcp, the pod":    {spec.Handler{TCP: &spec.TCPAction{Port: ref}}, "127.0.0.2"},
		"3.1.2 tcp, a host":     {spec.Handler{TCP: &spec.TCPAction{Port: ref, Host: "127.0.0.1"}}, "127.0.0.1"},
		"3.1.2 http, the pod":   {spec.Handler{HTTP: &spec.HTTPAction{Scheme: "HTTP", Path: "/", Port: ref}}, "127.0.0.2"},
		"3.1.2 http, a host":    {spec.Handler{HTTP: &spec.HTTPAction{Scheme: "HTTP", Path: "/", Port: ref, Host: "127.0.0.1"}}, "127.0.0.1"},
		"3.1.2 grpc, the pod":   {spec.Handler{GRPC: &spec.GRPCAction{Port: port}}, "127.0.0.2"},
		"3.1.2 http, by a name": {spec.Handler{HTTP: &spec.HTTPAction{Scheme: "HTTP", Path: "/", Port: ref, Host: "localhost"}}, "127.0.0.1"},
	} {
		New(nil).Attempt(t.Context(), &Request{Address: "127.0.0.2", Probe: &spec.Probe{Handler: tc.handler, Timeout: enough}})
		if got := <-asked; got != tc.want {
			t.Errorf("%s: probed %s, want %s", name, got, tc.want)
		}
		for len(asked) > 0 { // one attempt may connect twice; discard the extra connection
			<-asked
		}
	}
}

// Rule 3.1.4 of docs/reference/probes.md. Probes must close gracefully, because some servers crash
// on a connection reset.
func TestServerReadsEOFOnProbeConnection(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	port := int32(l.Addr().(*net.TCPAddr).Port)
	tcp := &Request{
		Address: "127.0.0.1", Probe: &spec.Probe{Timeout: enough, Handler: spec.Handler{TCP: &spec.TCPAction{Port: spec.PortRef{Number: port}}}},
	}
	for name, tc := range map[string]struct {
		question *Request
		standard bool
		// halfClose makes the server shut down its write side after the response and keep reading.
		halfClose bool
	}{
		"http, half closed": {get(port, nil), false, true},
		"tcp, fast path":    {tcp, false, false},
		"tcp, net":          {tcp, true, false},
		"http, fast path":   {get(port, nil), false, false},
		"http, net/http":    {get(port, nil), true, false},
	} {
		a, result := New(nil), make(chan Result, 1)
		a.noFastPath = tc.standard
		go func() { result <- a.Attempt(t.Context(), tc.question) }()
		c, err := l.Accept()
		if err != nil {
			t.Fatal(err)
		}
		_ = c.SetDeadline(time.Now().Add(enough))
		if tc.question.Probe.HTTP != nil {
			if _, err := http.ReadRequest(bufio.NewReader(c)); err != nil {
				t.Errorf("%s: %v", name, err)
			}
			if tc.halfClose { // send the response and FIN in one packet
				raw, _ := c.(*net.TCPConn).SyscallConn()
				_ = raw.Control(func(fd uintptr) { _ = syscall.SetsockoptInt(int(fd), syscall.IPPROTO_TCP, syscall.TCP_CORK, 1) })
			}
			_, _ = io.WriteString(c, "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")
			if tc.halfClose {
				_ = c.(*net.TCPConn).CloseWrite()
			}
		}
		if got := <-result; got.Outcome != spec.OutcomeSuccess {
			t.Errorf("%s: %+v", name, got)
		}
		if _, err := c.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
			t.Errorf("%s: the server read %v, want EOF", name, err)
		}
		c.Close()
	}
}

// Rule 3.3.5 of docs/reference/probes.md.
func TestProbesIgnoreProxySettings(t *testing.T) {
	proxy := serve(t, func(c net.Conn, _ string) { _, _ = io.WriteString(c, "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nno") })
	for _, name := range []string{"HTTP_PROXY", "http_proxy", "HTTPS_PROXY", "ALL_PROXY"} {
		t.Setenv(name, fmt.Sprintf("http://127.0.0.1:%d", proxy))
	}
	// The target is unreachable, so a success would mean that the proxy was used. The target must
	// not be a loopback address, because Go never uses a proxy for loopback.
	for name, standard := range map[string]bool{"3.3.5 fast path": false, "3.3.5 net/http": true} {
		a := New(nil)
		a.noFastPath = standard
		q := get(closedPort(t), func(a *spec.HTTPAction) { a.Host = "0.0.0.0" })
		if got := a.Attempt(t.Context(), q); got.Outcome != spec.OutcomeFailure {
			t.Errorf("%s: %v %q", name, got.Outcome, got.Output)
		}
	}
}
