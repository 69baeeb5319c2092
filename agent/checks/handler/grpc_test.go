package handler

import (
	"crypto/tls"
	"fmt"
	"net"
	"testing"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/model/check"
)

// serveGRPC returns the address of a healthy server whose service "db" is not. It uses TLS unless
// cfg is nil.
func serveGRPC(t *testing.T, l net.Listener, cfg *tls.Config) string {
	var options []grpc.ServerOption
	if cfg != nil {
		options = append(options, grpc.Creds(credentials.NewTLS(cfg)))
	}
	s, h := grpc.NewServer(options...), health.NewServer()
	h.SetServingStatus("db", healthpb.HealthCheckResponse_NOT_SERVING)
	healthpb.RegisterHealthServer(s, h)
	go s.Serve(l)
	t.Cleanup(s.Stop)
	return l.Addr().String()
}

func TestGRPCReportsHealth(t *testing.T) {
	t.Parallel()
	for scheme, cfg := range map[string]*tls.Config{"grpc://": nil, "grpcs://": siteTLS} {
		target := scheme + serveGRPC(t, listen(t, "127.0.0.1"), cfg)
		for service, want := range map[string]string{
			"": "ok: SERVING", "db": "Status: got NOT_SERVING, want SERVING", "other": "Status: got the error NotFound: unknown service",
		} {
			r := testCheck{target: target, Probe: check.Probe{GRPC: &check.GRPC{Service: service}}}.want(t, want)
			if r.TLS != (cfg != nil) || r.CertificateExpiry.IsZero() != (cfg == nil) || r.Address != "127.0.0.1" {
				t.Errorf("%s: got %+v", target, r)
			}
		}
	}
}

func TestGRPCExplainsErrors(t *testing.T) {
	t.Parallel()
	server := func(handle grpc.StreamHandler) testCheck {
		s, l := grpc.NewServer(grpc.UnknownServiceHandler(handle)), listen(t, "127.0.0.1")
		go s.Serve(l)
		t.Cleanup(s.Stop)
		return testCheck{target: "grpc://" + l.Addr().String()}
	}
	for code, want := range map[codes.Code]string{
		codes.Unimplemented:     "Status: the server does not have the service grpc.health.v1.Health",
		codes.ResourceExhausted: "Status: got the error ResourceExhausted: text",
		codes.Unauthenticated:   "Status: got the error Unauthenticated: text",
		codes.DeadlineExceeded:  "Status: got the error DeadlineExceeded: text", // a deadline of the server
	} {
		server(func(any, grpc.ServerStream) error { return status.Error(code, "text") }).want(t, want)
	}
	server(func(_ any, s grpc.ServerStream) error {
		return s.SendMsg(&healthpb.HealthCheckRequest{Service: fmt.Sprintf("%*s", maxGRPCMessage, "")})
	}).want(t, "errored: the response is too large for muster: …")
	server(func(_ any, s grpc.ServerStream) error {
		<-s.Context().Done()
		return s.Context().Err()
	}).wantAtTimeout(t, "Timeout: response: timed out after …")
	testCheck{target: "grpc://" + serve(t, says("SSH-2.0-Example\r\n"))}.want(t, "Status: got the error Unavailable: …")
	testCheck{target: "grpcs://" + serveGRPC(t, listen(t, "127.0.0.1"), nil)}.want(t, "TLS: handshake: the target does not speak TLS")
}

// Proxies route by the scheme and the authority of a request.
func TestGRPCSendsSchemeAndServerName(t *testing.T) {
	t.Parallel()
	seen := make(chan string, 1)
	address := serve(t, overTLS(siteTLS, func(c net.Conn) {
		defer close(seen)
		c.Read(make([]byte, len(http2.ClientPreface)))
		frames := http2.NewFramer(c, c)
		frames.ReadMetaHeaders = hpack.NewDecoder(4096, nil)
		frames.WriteSettings()
		for f, err := frames.ReadFrame(); err == nil; f, err = frames.ReadFrame() {
			if h, ok := f.(*http2.MetaHeadersFrame); ok {
				seen <- h.PseudoValue("scheme") + "://" + h.PseudoValue("authority") + h.PseudoValue("path")
				return
			}
		}
	}))
	testCheck{target: "grpcs://" + address}.withTLS(check.TLS{ServerName: "site.test"}).run()
	if got, want := <-seen, "https://"+named("site.test", address)+"/grpc.health.v1.Health/Check"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestGRPCRefusalOfAClientCertificateHasTheReasonLogin(t *testing.T) {
	t.Parallel()
	cfg := siteCert.config()
	cfg.ClientAuth = tls.RequireAnyClientCert
	refuse := func(any, grpc.ServerStream) error { return status.Error(codes.PermissionDenied, "text") }
	s := grpc.NewServer(grpc.Creds(credentials.NewTLS(cfg)), grpc.UnknownServiceHandler(refuse))
	l := listen(t, "127.0.0.1")
	go s.Serve(l)
	t.Cleanup(s.Stop)
	client := testCA.issue("client", 90*day, "client.test")
	testCheck{target: "grpcs://" + l.Addr().String()}.withTLS(check.TLS{}, "tls.crt", client.certPEM(), "tls.key", client.keyPEM()).
		want(t, "Login: got the error PermissionDenied")
}
