package attempt

import (
	"bufio"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

func tcpProbe(port int32) *Request {
	return &Request{
		Address: "127.0.0.1", Probe: &spec.Probe{Timeout: enough, Handler: spec.Handler{TCP: &spec.TCPAction{Port: spec.PortRef{Number: port}}}},
	}
}

func listen(t *testing.T) (net.Listener, int32) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	return l, int32(l.Addr().(*net.TCPAddr).Port)
}

// Rule 3.3.3 of docs/reference/probes.md. A resumed TLS handshake uses neither the certificate nor
// the key (RFC 8446, section 2.2).
func TestBrokenKeyFailsTheNextTLSProbe(t *testing.T) {
	example := httptest.NewTLSServer(nil)
	example.Close()
	good, broken := example.TLS.Certificates[0], example.TLS.Certificates[0]
	var err error
	if broken.PrivateKey, err = ecdsa.GenerateKey(elliptic.P256(), rand.Reader); err != nil {
		t.Fatal(err)
	}
	for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
		for _, handler := range []string{"HTTPS", "hook", "gRPC"} {
			t.Run(handler+" with "+tls.VersionName(version), func(t *testing.T) {
				var current atomic.Pointer[tls.Certificate]
				cfg := &tls.Config{
					MaxVersion:     version,
					GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return current.Load(), nil },
				}
				var q *Request
				if handler == "gRPC" {
					port := serveGRPC(t, "127.0.0.1", answering(healthpb.HealthCheckResponse_SERVING), grpc.Creds(credentials.NewTLS(cfg)))
					q = check("127.0.0.1", port, "", enough)
					q.Probe.GRPC.Mode = spec.ModeTLS
				} else {
					l, port := listen(t)
					go func() {
						_ = http.Serve(tls.NewListener(l, cfg), http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
					}()
					q = get(port, func(a *spec.HTTPAction) { a.Scheme = "HTTPS" })
				}
				a := New(nil)
				for i, cert := range []*tls.Certificate{&good, &good, &broken, &good} {
					current.Store(cert)
					var passed bool
					if handler == "hook" {
						passed = a.HTTPHook(t.Context(), q.Probe.HTTP, q.Address, nil, nil) == nil
					} else {
						passed = a.Attempt(t.Context(), q).Outcome == spec.OutcomeSuccess
					}
					if want := cert == &good; passed != want {
						t.Errorf("attempt %d passed: %v, want %v", i, passed, want)
					}
				}
			})
		}
	}
}

// Rule 3.1.4 of docs/reference/probes.md. In each case the server writes again after it has read
// the probe's FIN.
func TestServerCanFinishWritingAfterTheProbe(t *testing.T) {
	body := strings.Repeat("x", 3*MaxOutput)
	for name, tc := range map[string]struct {
		probe    func(port int32) *Request
		response string
		hook     bool
	}{
		"TCP":              {probe: tcpProbe},
		"a long body":      {response: "HTTP/1.1 200 OK\r\nContent-Length: 99999\r\n\r\n" + body},
		"a long error":     {response: "HTTP/1.1 500 No\r\nContent-Length: 99999\r\n\r\n" + body},
		"a chunked body":   {response: "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nfffff\r\n" + body},
		"another protocol": {response: "220 ready\r\n\r\n"},
		"a hook":           {response: "HTTP/1.1 200 OK\r\n\r\n" + body, hook: true},
		"a timeout":        {probe: func(port int32) *Request { return impatient(get(port, nil)) }},
		"HTTPS": {probe: func(port int32) *Request {
			return impatient(get(port, func(a *spec.HTTPAction) { a.Scheme = "HTTPS" }))
		}, response: "220 ready\r\n"},
		"HTTP/2": {probe: func(port int32) *Request {
			return impatient(get(port, func(a *spec.HTTPAction) { a.Protocol = spec.ProtocolHTTP2 }))
		}, response: "220 ready\r\n"},
		"gRPC": {probe: func(port int32) *Request { return impatient(check("127.0.0.1", port, "", 0)) }},
	} {
		for _, standard := range []bool{false, true} {
			t.Run(fmt.Sprint(name, ", standard path ", standard), func(t *testing.T) {
				t.Parallel()
				l, port := listen(t)
				a, q := New(nil), get(port, nil)
				a.noFastPath = standard
				if tc.probe != nil {
					q = tc.probe(port)
				}
				var probing sync.WaitGroup
				probing.Go(func() {
					if tc.hook {
						_ = a.HTTPHook(t.Context(), q.Probe.HTTP, q.Address, nil, nil)
					} else {
						a.Attempt(t.Context(), q)
					}
				})
				c, err := l.Accept()
				if err != nil {
					t.Fatal(err)
				}
				defer c.Close()
				_ = c.SetDeadline(time.Now().Add(enough))
				if tc.response != "" {
					_, _ = c.Read(make([]byte, 1))
					_, _ = io.WriteString(c, tc.response)
				}
				if _, err := io.Copy(io.Discard, c); err != nil {
					t.Fatalf("read until FIN: %v", err)
				}
				probing.Wait()
				for range 3 { // a reset fails the write after the one that has caused it
					if _, err := io.WriteString(c, "more"); err != nil {
						t.Fatalf("write after FIN: %v", err)
					}
					time.Sleep(10 * time.Millisecond)
				}
				c.Close()
				waitForLingering(t, a, 0)
			})
		}
	}
}

func impatient(q *Request) *Request {
	q.Probe.Timeout = time.Second
	return q
}

func lingering(a *Attempter) int {
	a.sockets.mu.Lock()
	defer a.sockets.mu.Unlock()
	return len(a.sockets.lingering)
}

// waitForLingering does not sweep, so it also tests the timer.
func waitForLingering(t *testing.T, a *Attempter, want int) {
	t.Helper()
	for end := time.Now().Add(enough); lingering(a) != want; time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("%d sockets linger, want %d", lingering(a), want)
		}
	}
}

func TestLingeringIsLimitedInTimeAndNumber(t *testing.T) {
	l, port := listen(t)
	a := New(nil)
	start := time.Now()
	for range maxLingering + 10 {
		a.Attempt(t.Context(), tcpProbe(port))
		c, err := l.Accept()
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
	}
	if n := a.sockets.sweep(start); n > maxLingering || n < maxLingering && time.Since(start) < lingerTime {
		t.Errorf("%d sockets linger, want %d", n, maxLingering)
	}
	if n := a.sockets.sweep(time.Now().Add(lingerTime + 1)); n != 0 || len(a.sockets.spare) != 0 {
		t.Errorf("after %v, %d sockets linger and %d are spare, want none", lingerTime, n, len(a.sockets.spare))
	}
}

func TestLingeringIsLimitedInBytes(t *testing.T) {
	l, port := listen(t)
	a, start := New(nil), time.Now()
	a.Attempt(t.Context(), tcpProbe(port))
	c, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	for written := 0; a.sockets.sweep(start) > 0; written += 16 << 10 {
		if written > 8*lingerBytes {
			t.Fatalf("the socket still lingers after %d bytes", written)
		}
		_, _ = c.Write(make([]byte, 16<<10))
	}
}

func TestLingeringSocketIsReusedAfterServerCloses(t *testing.T) {
	l, port := listen(t)
	a := New(nil)
	for range 3 {
		if got := a.Attempt(t.Context(), tcpProbe(port)); got.Outcome != spec.OutcomeSuccess {
			t.Fatal(got)
		}
		c, err := l.Accept()
		if err != nil {
			t.Fatal(err)
		}
		_, _ = io.WriteString(c, "220 ready\r\n")
		c.Close()
		waitForLingering(t, a, 0)
		if n := len(a.sockets.spare); n != 1 {
			t.Fatalf("%d spare sockets, want 1", n)
		}
	}
	l.Close()
	if got := a.Attempt(t.Context(), tcpProbe(port)); !strings.Contains(got.Output, "connection refused") {
		t.Errorf("a reused socket reports %+v for a closed port", got)
	}
}

func TestWaitReturnsAfterServerClosesOrAtItsLimit(t *testing.T) {
	t.Parallel()
	l, port := listen(t)
	a := New(nil)
	a.Attempt(t.Context(), tcpProbe(port))
	c, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	start := time.Now()
	a.Wait()
	if time.Since(start) < waitLimit {
		t.Errorf("Wait returned after %v, although the connection is open", time.Since(start))
	}
	c.Close()
	a.Wait()
	if lingering(a) != 0 {
		t.Error("the socket lingers after Wait")
	}
}

// Node 20 ends the process if a socket without an error handler is reset
// (https://nodejs.org/api/events.html#error-events).
func TestNodeServerThatGreetsFirstSurvivesTCPProbes(t *testing.T) {
	testenv.Slow(t, "starts a real Node.js server")
	testenv.Program(t, "node")
	const probes = 1000
	node := exec.CommandContext(t.Context(), "node", "-e", `
		let closed = 0;
		const server = require("net").createServer(c => {
			c.on("close", () => { if (++closed == process.argv[1]) console.log("survived") });
			c.resume().write("220 ready\r\n");
		}).listen({host: "127.0.0.1", port: 0, backlog: 2000}, () => console.log(String(server.address().port)));
		setTimeout(process.exit, 60000);`, fmt.Sprint(probes))
	node.Stderr = t.Output()
	stdout, err := node.StdoutPipe()
	if err == nil {
		err = node.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = node.Wait() })
	out := bufio.NewReader(stdout)
	var port int32
	if _, err := fmt.Fscanln(out, &port); err != nil {
		t.Fatal(err)
	}
	var done atomic.Bool
	defer done.Store(true)
	for range min(runtime.NumCPU(), 4) { // on a busy machine, the greeting can arrive before the probe closes
		go func() {
			for !done.Load() {
				runtime.Gosched()
			}
		}()
	}
	a := New(nil)
	for i := range probes {
		if got := a.Attempt(t.Context(), tcpProbe(port)); got.Outcome != spec.OutcomeSuccess {
			t.Fatalf("probe %d: %s", i, got.Output)
		}
		time.Sleep(200 * time.Microsecond)
	}
	if line, err := out.ReadString('\n'); line != "survived\n" {
		t.Errorf("the server printed %q, %v", line, err)
	}
}

// lateBody ends normally, but only after the request's deadline.
type lateBody struct{ done <-chan struct{} }

func (b lateBody) Read([]byte) (int, error) {
	<-b.done
	return 0, io.EOF
}

func (lateBody) RoundTrip(req *http.Request) (*http.Response, error) {
	return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(lateBody{req.Context().Done()})}, nil
}

func TestABodyThatEndsBecauseOfTheTimeoutIsNoSuccess(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
	defer cancel()
	req, err := request(ctx, &spec.HTTPAction{Scheme: "HTTP"}, "127.0.0.1", 1)
	if err != nil {
		t.Fatal(err)
	}
	r := get(1, nil).do(&http.Client{Transport: lateBody{}}, req)
	if r.Outcome != spec.OutcomeFailure || !strings.Contains(r.Output, "stalled") {
		t.Errorf("%v: %s", r.Outcome, r.Output)
	}
}
