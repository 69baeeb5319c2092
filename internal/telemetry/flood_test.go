package telemetry

import (
	"bufio"
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/identity"
)

// endless is a server whose /metrics/checks never ends for a request with a query.
type endless struct {
	t       *testing.T
	address string
	client  *tls.Config
	// entered gets a value for each endless response. running counts them.
	entered chan struct{}
	running atomic.Int32
}

func serveEndless(t *testing.T, cfg HTTPSConfig) *endless {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	metrics, err := NewMetrics("agent", "n1", "1", quiet)
	if err != nil {
		t.Fatal(err)
	}
	a := newAuthority(t)
	e := &endless{t: t, address: l.Addr().String(), client: identity.ClientTLS(nil, a.cert), entered: make(chan struct{}, 1)}
	cfg.Listener = l
	cfg.TLS = identity.ServerTLS(a.issue(identity.Principal{Kind: identity.KindCoordinator, Name: "c"}), a.cert)
	t.Cleanup(run(t, cfg, HTTPSDeps{Metrics: metrics, Health: &Health{}, Checks: e, Log: quiet}))
	return e
}

func (e *endless) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.URL.RawQuery == "" {
		return
	}
	if n := e.running.Add(1); n > maxScrapes {
		e.t.Errorf("%d scrapes run at a time", n)
	}
	defer e.running.Add(-1)
	e.entered <- struct{}{}
	if r.URL.RawQuery == "wait" {
		<-r.Context().Done()
		return
	}
	for {
		if _, err := w.Write(make([]byte, 64<<10)); err != nil {
			return
		}
	}
}

func (e *endless) dial(from string) net.Conn {
	e.t.Helper()
	conn, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}).Dial("tcp", e.address)
	if err != nil {
		e.t.Fatal(err)
	}
	e.t.Cleanup(func() { conn.Close() })
	_ = conn.SetDeadline(time.Now().Add(30 * time.Second))
	return conn
}

func TestStalledScrapesOfOneAddressBlockNoOtherScrape(t *testing.T) {
	for _, state := range []string{"write", "wait"} {
		e := serveEndless(t, HTTPSConfig{Open: true})
		request := "GET /metrics/checks?" + state + " HTTP/1.1\r\nHost: a\r\n\r\n"
		for i := range 3 * maxScrapes {
			conn := tls.Client(e.dial("127.0.0.2"), e.client)
			// After a second request, net/http no longer watches the connection.
			_, _ = io.WriteString(conn, request)
			_, _ = io.WriteString(conn, request)
			select {
			case <-e.entered:
			case <-time.After(30 * time.Second):
				t.Fatalf("%s: scrape %d does not start", state, i)
			}
		}
		if status, _, err := get(t, e.address, e.client, "/metrics/checks", ""); status != http.StatusOK {
			t.Errorf("%s: got %d, %v", state, status, err)
		}
	}
}

// askOn sends a request on an open connection.
func askOn(t *testing.T, conn net.Conn, path, token string) *http.Response {
	t.Helper()
	_, _ = io.WriteString(conn, "GET "+path+" HTTP/1.1\r\nHost: a\r\nAuthorization: "+token+"\r\n\r\n")
	response, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		t.Fatalf("%s: %v", path, err)
	}
	response.Body.Close()
	return response
}

func TestOnlyAuthenticatedConnectionsStayOpen(t *testing.T) {
	e := serveEndless(t, HTTPSConfig{OpenHealth: true, Bearer: func(context.Context, string) error { return nil }})
	known := tls.Client(e.dial("127.0.0.1"), e.client)
	askOn(t, known, "/metrics/checks", "Bearer good")
	for range 2 * maxConns {
		e.dial("127.0.0.1")
	}
	for path, want := range map[string]int{
		"/healthz": 200, "/readyz": 200, "/metrics": 401, "/metrics/checks": 401, "/healthz/../metrics": 401,
	} {
		if got := askOn(t, tls.Client(e.dial("127.0.0.1"), e.client), path, ""); got.StatusCode != want || !got.Close {
			t.Errorf("%s without credentials: got %s, closed: %v", path, got.Status, got.Close)
		}
	}
	if got := askOn(t, known, "/metrics/checks", "Bearer good"); got.StatusCode != http.StatusOK || got.Close {
		t.Errorf("after a flood from the same address: got %s, closed: %v", got.Status, got.Close)
	}
}
