package telemetry

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"math/big"
	"net"
	"net/http"
	"net/url"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/telemetry/collectortest"
)

var quiet = slog.New(slog.DiscardHandler)

func TestLoggerHonorsFormatAndLevel(t *testing.T) {
	var b strings.Builder
	log, err := NewLogger(&b, LogConfig{Format: "json", Level: "warn"})
	if err != nil {
		t.Fatal(err)
	}
	log.Info("hidden")
	log.Warn("shown", "node", "n1")
	var record map[string]any
	if err := json.Unmarshal([]byte(b.String()), &record); err != nil || record["msg"] != "shown" || record["node"] != "n1" {
		t.Errorf("log %q: %v", b.String(), err)
	}
	b.Reset()
	if log, err = NewLogger(&b, LogConfig{Format: "text", Level: "debug"}); err != nil {
		t.Fatal(err)
	}
	log.Debug("shown")
	if !strings.Contains(b.String(), "msg=shown") {
		t.Errorf("log %q", b.String())
	}
	for want, c := range map[string]LogConfig{"--log-format": {"xml", "info"}, "--log-level": {"text", "INFO+2"}} {
		if _, err := NewLogger(&b, c); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: error %v", c, err)
		}
	}
}

func TestGloballyRegisteredMetricsAreNotServed(t *testing.T) {
	m, err := NewMetrics("agent", "n1", "1.2.3", quiet)
	if err != nil {
		t.Fatal(err)
	}
	count, err := m.Meter("github.com/musterhq/muster/agent/probing/prober").Int64Counter("prober_probe")
	if err != nil {
		t.Fatal(err)
	}
	count.Add(t.Context(), 3)
	request, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, "/metrics", nil)
	w := &response{header: http.Header{}}
	m.Handler().ServeHTTP(w, request)
	out := w.body.String()
	for _, want := range []string{"prober_probe_total 3", `service_instance_id="n1"`, "go_goroutines", "process_resident_memory_bytes"} {
		if !strings.Contains(out, want) {
			t.Errorf("no %q in:\n%s", want, out)
		}
	}
	if strings.Contains(out, "promhttp_") {
		t.Errorf("something from the default registry:\n%s", out)
	}
	for range 2 {
		if err := m.Shutdown(t.Context()); err != nil {
			t.Error(err)
		}
	}
}

// client_golang 1.25.0 has the gauge go_memstats_alloc_bytes, and a counter of the same family.
func TestOpenMetricsParsesWithTheStrictDecoder(t *testing.T) {
	m, err := NewMetrics("agent", "n1", "1.2.3", quiet)
	if err != nil {
		t.Fatal(err)
	}
	request, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, "/metrics", nil)
	request.Header.Set("Accept", collectortest.OpenMetrics)
	w := &response{header: http.Header{}}
	m.Handler().ServeHTTP(w, request)
	if err := collectortest.Decode(w.header, strings.NewReader(w.body.String())); err != nil {
		t.Error(err)
	}
}

type response struct {
	header http.Header
	body   strings.Builder
	status int
}

func (r *response) Header() http.Header         { return r.header }
func (r *response) Write(b []byte) (int, error) { return r.body.Write(b) }
func (r *response) WriteHeader(status int)      { r.status = status }

func TestReadinessNamesEveryCheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := &Health{}
		if ok, lines := h.Ready(t.Context()); !ok || len(lines) != 0 {
			t.Errorf("without checks: %v %v", ok, lines)
		}
		h.Check("store", func(context.Context) error { return errors.New("read\nonly") })
		h.Check("gossip", func(context.Context) error { return nil })
		ok, lines := h.Ready(t.Context())
		if got := strings.Join(lines, "; "); ok || got != "[-]store: read only; [+]gossip ok" {
			t.Errorf("%v %q", ok, got)
		}
		h.Check("store", func(context.Context) error { return nil })
		if ok, _ := h.Ready(t.Context()); !ok {
			t.Error("not ready although the check that replaced the failing one holds")
		}
		h.Check("gossip", func(ctx context.Context) error {
			<-ctx.Done()
			time.Sleep(time.Minute)
			return nil
		})
		start := time.Now()
		ok, lines = h.Ready(t.Context())
		if took := time.Since(start); ok || took != checkTimeout || !strings.Contains(lines[1], "no answer") {
			t.Errorf("a check that hangs: %v %v after %v", ok, lines, took)
		}
		time.Sleep(2 * time.Minute)
	})
}

// authority is a certificate authority for tests.
type authority struct {
	t    *testing.T
	cert *x509.Certificate
	ca   *identity.Credentials
}

func newAuthority(t *testing.T) *authority {
	t.Helper()
	key, err := identity.NewKey()
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "CA"}, IsCA: true, BasicConstraintsValid: true,
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour), KeyUsage: x509.KeyUsageCertSign,
	}
	der, err := x509.CreateCertificate(nil, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		t.Fatal(err)
	}
	return &authority{t: t, cert: cert, ca: &identity.Credentials{Key: key, Certificate: cert, CA: cert}}
}

func (a *authority) issue(p identity.Principal) *identity.Holder {
	a.t.Helper()
	key, err := identity.NewKey()
	if err != nil {
		a.t.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(2), NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour), URIs: []*url.URL{p.URI()},
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	der, err := x509.CreateCertificate(nil, template, a.cert, key.Public(), a.ca.Key)
	if err != nil {
		a.t.Fatal(err)
	}
	c, err := identity.NewCredentials(key, der, a.cert.Raw)
	if err != nil {
		a.t.Fatal(err)
	}
	h := &identity.Holder{}
	h.Set(c.TLS())
	return h
}

func TestHTTPSAuthentication(t *testing.T) {
	a, otherCA := newAuthority(t), newAuthority(t)
	ada := identity.Principal{Kind: identity.KindUser, Name: "ada", Role: identity.RoleViewer}
	bearer := func(_ context.Context, token string) error {
		if token != "good" {
			return errors.New("unknown")
		}
		return nil
	}
	for _, row := range []struct {
		name, auth, path string
		client           *identity.Holder
		header           string
		status           int
		body             string
	}{
		{"metrics without credentials", "required", "/metrics", nil, "", 401, "a client certificate"},
		{"health without credentials", "required", "/healthz", nil, "", 401, ""},
		{"readiness without credentials", "required", "/readyz", nil, "", 401, ""},
		{"metrics with a certificate", "required", "/metrics", a.issue(ada), "", 200, "go_goroutines"},
		{"metrics with a token", "required", "/metrics", nil, "Bearer good", 200, "go_goroutines"},
		{"a bad token", "required", "/metrics", nil, "Bearer bad", 401, "muster token create --api --role viewer"},
		{"a bad token with a certificate", "required", "/metrics", a.issue(ada), "Bearer bad", 401, ""},
		{"a password", "required", "/metrics", nil, "Basic YTpi", 401, "want a bearer token"},
		{"open metrics", "none", "/metrics", nil, "", 200, "go_goroutines"},
		{"open health", "none", "/healthz", nil, "", 200, "ok"},
		{"open readiness, not ready", "none", "/readyz", nil, "", 503, "[-]store: down"},
		{"unknown path", "none", "/debug", nil, "", 404, ""},
		{"discovery without credentials", "required", "/discovery/agents", nil, "", 401, ""},
		{"discovery with a certificate", "required", "/discovery/agents", a.issue(ada), "", 200, "[]"},
		{"only GET is allowed", "none", "POST /metrics", nil, "", 405, ""},
	} {
		t.Run(row.name, func(t *testing.T) {
			metrics, err := NewMetrics("agent", "n1", "1", quiet)
			if err != nil {
				t.Fatal(err)
			}
			health := &Health{}
			health.Check("store", func(context.Context) error { return errors.New("down") })
			client := identity.ClientTLS(row.client, a.cert)
			status, body := ask(t, a, HTTPSConfig{Open: row.auth == "none", Bearer: bearer}, metrics, health, client, row.path, row.header)
			if status != row.status || !strings.Contains(body, row.body) {
				t.Errorf("%d %q, want %d with %q", status, body, row.status, row.body)
			}
		})
	}
	t.Run("a certificate of another CA", func(t *testing.T) {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		stop := serve(t, l, a, HTTPSConfig{Open: true})
		defer stop()
		client := identity.ClientTLS(otherCA.issue(ada), a.cert)
		if _, _, err := get(t, l.Addr().String(), client, "/metrics", ""); err == nil {
			t.Error("served")
		}
	})
}

func serve(t *testing.T, l net.Listener, a *authority, cfg HTTPSConfig) (stop func()) {
	t.Helper()
	metrics, err := NewMetrics("agent", "n1", "1", quiet)
	if err != nil {
		t.Fatal(err)
	}
	cfg.Listener = l
	cfg.TLS = identity.ServerTLS(a.issue(identity.Principal{Kind: identity.KindCoordinator, Name: "c"}), a.cert)
	return run(t, cfg, HTTPSDeps{Metrics: metrics, Health: &Health{}, Log: quiet})
}

func run(t *testing.T, cfg HTTPSConfig, deps HTTPSDeps) (stop func()) {
	t.Helper()
	server, err := NewHTTPS(cfg, deps)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- server.Run(ctx) }()
	return func() {
		cancel()
		if err := <-done; err != nil {
			t.Errorf("Run: %v", err)
		}
	}
}

func ask(t *testing.T, a *authority, cfg HTTPSConfig,
	metrics *Metrics, health *Health, client *tls.Config, path, header string,
) (int, string) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	cfg.Listener = l
	cfg.TLS = identity.ServerTLS(a.issue(identity.Principal{Kind: identity.KindCoordinator, Name: "c"}), a.cert)
	defer run(t, cfg, HTTPSDeps{
		Metrics: metrics, Health: health, Log: quiet,
		Agents: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			_, _ = io.WriteString(w, "[]")
		}),
	})()
	status, body, err := get(t, l.Addr().String(), client, path, header)
	if err != nil {
		t.Fatal(err)
	}
	return status, body
}

func get(t *testing.T, address string, client *tls.Config, path, header string) (int, string, error) {
	t.Helper()
	method, path, ok := strings.Cut(path, " ")
	if !ok {
		method, path = http.MethodGet, method
	}
	r, err := http.NewRequestWithContext(t.Context(), method, "https://"+address+path, nil)
	if err != nil {
		t.Fatal(err)
	}
	if header != "" {
		r.Header.Set("Authorization", header)
	}
	transport := &http.Transport{TLSClientConfig: client}
	defer transport.CloseIdleConnections()
	resp, err := transport.RoundTrip(r)
	if err != nil {
		return 0, "", err
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	return resp.StatusCode, string(b), err
}

func TestIdleConnectionsAreLimited(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	a := newAuthority(t)
	defer serve(t, l, a, HTTPSConfig{Open: true})()
	before := runtime.NumGoroutine()
	for range 3 * maxConns {
		conn, err := net.Dial("tcp", l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
	}
	if status, _, err := get(t, l.Addr().String(), identity.ClientTLS(nil, a.cert), "/healthz", ""); status != http.StatusOK {
		t.Errorf("another client: status %d, %v", status, err)
	}
	for end := time.Now().Add(3 * time.Second); runtime.NumGoroutine() > before+maxConns+20; time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("%d goroutines for idle connections, want at most %d", runtime.NumGoroutine()-before, maxConns)
		}
	}
}

func TestHeadersAreLimitedAndHTTP2IsOff(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	a := newAuthority(t)
	defer serve(t, l, a, HTTPSConfig{Open: true})()
	client := identity.ClientTLS(nil, a.cert)
	status, _, err := get(t, l.Addr().String(), client, "/healthz", strings.Repeat("x", 16<<10))
	if status != http.StatusRequestHeaderFieldsTooLarge {
		t.Errorf("a header of 16 KiB: status %d, %v", status, err)
	}
	client.NextProtos = []string{"h2", "http/1.1"}
	conn, err := tls.Dial("tcp", l.Addr().String(), client)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if got := conn.ConnectionState().NegotiatedProtocol; got != "http/1.1" {
		t.Errorf("protocol %q, want http/1.1", got)
	}
}
