package attempt

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/musterhq/muster/internal/model/spec"
)

var testCertificates = sync.OnceValue(func() []tls.Certificate {
	// With httptest's RSA key, signatures would take most of the fuzzer's time.
	public, key, _ := ed25519.GenerateKey(nil)
	template := &x509.Certificate{}
	der, err := x509.CreateCertificate(rand.Reader, template, template, public, key)
	if err != nil {
		panic(err)
	}
	return []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}
})

// script writes frames, for a server to send.
type script struct {
	bytes.Buffer
	framer *http2.Framer
}

func newScript() *script {
	s := &script{}
	s.framer = http2.NewFramer(s, nil)
	return s
}

func (s *script) header(end bool, pairs ...string) *script {
	var block bytes.Buffer
	for _, field := range fields(pairs...) {
		field.Sensitive = true
		_ = hpack.NewEncoder(&block).WriteField(field)
	}
	_ = s.framer.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: block.Bytes(), EndHeaders: true, EndStream: end})
	return s
}

func (s *script) data(end bool, text string) *script {
	_ = s.framer.WriteData(1, end, []byte(text))
	return s
}

func (s *script) raw(kind http2.FrameType, stream uint32, payload string) *script {
	_ = s.framer.WriteRawFrame(kind, 0, stream, []byte(payload))
	return s
}

func (s *script) ack() *script {
	_ = s.framer.WriteSettingsAck()
	return s
}

func (s *script) goAway(lastStream uint32) *script {
	_ = s.framer.WriteGoAway(lastStream, http2.ErrCodeNo, nil)
	return s
}

func (s *script) grpc(pairs ...string) *script {
	return s.header(false, append([]string{":status", "200", "content-type", "application/grpc"}, pairs...)...)
}

func (s *script) serving() *script { return s.data(false, "\x00\x00\x00\x00\x02\x08\x01") }
func (s *script) ok() *script      { return s.header(true, "grpc-status", "0") }

// serveConns runs a handler for each connection, over TLS if protocol is not empty. It ends each
// connection without a reset.
func serveConns(t testing.TB, protocol string, handle func(net.Conn)) int32 {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	if protocol != "" {
		l = tls.NewListener(l, &tls.Config{Certificates: testCertificates(), NextProtos: []string{protocol},
			CurvePreferences: []tls.CurveID{tls.X25519}, SessionTicketsDisabled: true}) // for speed
	}
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			go func() {
				defer c.Close()
				handle(c)
				_ = c.(interface{ CloseWrite() error }).CloseWrite()
				_, _ = io.Copy(io.Discard, c)
			}()
		}
	}()
	return int32(l.Addr().(*net.TCPAddr).Port)
}

// serveFrames starts an HTTP/2 server that answers each request with the same bytes. Like a strict
// server, it first waits until the client has acknowledged its settings.
func serveFrames(t testing.TB, protocol string, response []byte) int32 {
	return serveFramesFunc(t, protocol, func() []byte { return response })
}

func serveFramesFunc(t testing.TB, protocol string, response func() []byte) int32 {
	return serveConns(t, protocol, func(c net.Conn) {
		framer := http2.NewFramer(c, c)
		if _, err := io.CopyN(io.Discard, c, int64(len(http2.ClientPreface))); err != nil || framer.WriteSettings() != nil {
			return
		}
		for acknowledged, ended := false, false; !acknowledged || !ended; {
			frame, err := framer.ReadFrame()
			if err != nil {
				return
			}
			flagged := frame.Header().Flags.Has(1) // ACK or END_STREAM
			acknowledged, ended = acknowledged || flagged && frame.Header().StreamID == 0, ended || flagged && frame.Header().StreamID == 1
		}
		_, _ = c.Write(response())
	})
}

func getHTTPS(port int32) *Request {
	q := get(port, func(a *spec.HTTPAction) { a.Scheme = "HTTPS" })
	q.Probe.Timeout = enough
	return q
}

// attemptWithAndWithoutLibrary returns the result of a first attempt, and that of grpc-go or
// http.Transport.
func attemptWithAndWithoutLibrary(q *Request) (got, want Result) {
	byLibrary := q.Clone()
	byLibrary.unusual = true
	return reusing.Attempt(context.Background(), q), reusing.Attempt(context.Background(), byLibrary)
}

type scripted struct {
	*script
	outcome spec.Outcome
	unusual bool
}

const (
	passes = spec.OutcomeSuccess
	fails  = spec.OutcomeFailure
)

var grpcScripts = map[string]scripted{
	"serving":     {newScript().grpc().serving().ok(), passes, false},
	"not serving": {newScript().grpc().data(false, "\x00\x00\x00\x00\x02\x08\x02").ok(), fails, false},
	"no status":   {newScript().grpc().data(false, "\x00\x00\x00\x00\x00").ok(), fails, false},
	"in pieces":   {newScript().grpc().data(false, "\x00\x00\x00").data(false, "\x00\x02\x08\x01").ok(), passes, false},
	"a new field": {newScript().grpc().data(false, "\x00\x00\x00\x00\x04\x08\x01\x10\x07").ok(), passes, false},
	"metadata":    {newScript().grpc("trace-bin", "YQ", "grpc-encoding", "identity").serving().ok(), passes, false},
	"a ping and an extension": {
		newScript().raw(http2.FramePing, 0, "12345678").raw(0x20, 0, "x").grpc().serving().ok(), passes, false,
	},
	"the last request": {newScript().goAway(math.MaxInt32).goAway(1).grpc().serving().ok(), passes, false},
	"an error": {
		newScript().header(true, ":status", "200", "content-type", "application/grpc", "grpc-status", "5", "grpc-message", "no%20db"),
		fails, false,
	},
	"an error in the trailer": {newScript().grpc().header(true, "grpc-status", "14"), fails, false},
	"no response":             {newScript(), fails, false},
	// Python's grpcio 1.83 sends this if a handler sets a code and returns a message.
	"an error after a message": {newScript().grpc().data(false, "\x00\x00\x00\x00\x00").header(true, "grpc-status", "5"), fails, false},
	"no trailer":               {newScript().grpc().serving(), fails, false},
	"two messages":             {newScript().grpc().serving().serving().ok(), fails, true},
	"no message":               {newScript().grpc().ok(), fails, true},
	"compressed":               {newScript().grpc().data(false, "\x01\x00\x00\x00\x02\x08\x01").ok(), fails, true},
	"bad metadata":             {newScript().grpc("trace-bin", "*").serving().ok(), fails, true},
	"a proxy's error":          {newScript().header(true, ":status", "502"), fails, true},
	"another content type":     {newScript().header(false, ":status", "200", "content-type", "text/plain").serving().ok(), fails, true},
	"an interim gRPC header": {
		newScript().header(false, ":status", "100", "content-type", "application/grpc").grpc().serving().ok(), fails, true,
	},
	"a reset stream": {newScript().grpc().serving().raw(http2.FrameRSTStream, 1, "\x00\x00\x00\x02").ok(), fails, true},
}

var httpsScripts = map[string]scripted{
	"a body":         {newScript().header(false, ":status", "200", "content-length", "2").data(true, "ok"), passes, false},
	"no body":        {newScript().header(true, ":status", "204"), passes, false},
	"early hints":    {newScript().header(false, ":status", "103").header(true, ":status", "200"), passes, false},
	"a trailer":      {newScript().header(false, ":status", "200").data(false, "ok").header(true, "sum", "1"), passes, false},
	"a long body":    {newScript().header(false, ":status", "200").data(false, strings.Repeat("x", MaxOutput+1)), passes, false},
	"an error":       {newScript().header(true, ":status", "503"), fails, false},
	"another host":   {newScript().header(true, ":status", "302", "location", "https://other.invalid/"), spec.OutcomeWarning, false},
	"broken off":     {newScript().header(false, ":status", "200").data(false, "o"), fails, false},
	"no response":    {newScript(), fails, false},
	"a short body":   {newScript().header(false, ":status", "200", "content-length", "3").data(true, "ok"), fails, true},
	"a reset stream": {newScript().header(false, ":status", "200").raw(http2.FrameRSTStream, 1, "\x00\x00\x00\x02"), fails, true},
	"no status":      {newScript().header(true, "server", "x"), fails, true},

	"a second acknowledgement": {newScript().ack().ack().header(true, ":status", "200"), fails, true},
}

func TestFramesGiveTheResultsOfTheLibraries(t *testing.T) {
	run := func(name string, s scripted, request func(*testing.T) *Request) {
		t.Run(name, func(t *testing.T) {
			q := request(t)
			got, want := attemptWithAndWithoutLibrary(q)
			if got != want || got.Outcome != s.outcome || q.unusual != s.unusual {
				t.Errorf("got %v %.200q, unusual %t\nwant %v %.200q, unusual %t",
					got.Outcome, got.Output, q.unusual, s.outcome, want.Output, s.unusual)
			}
		})
	}
	for name, s := range grpcScripts {
		run("gRPC: "+name, s, func(t *testing.T) *Request { return check("127.0.0.1", serveFrames(t, "", s.Bytes()), "", enough) })
	}
	for name, s := range httpsScripts {
		run("HTTPS: "+name, s, func(t *testing.T) *Request { return getHTTPS(serveFrames(t, "h2", s.Bytes())) })
	}
}

// The outputs may differ, because the libraries' messages depend on which of their goroutines first
// sees the end of a connection.
func FuzzBothPathsOfAnHTTP2AttemptAgree(f *testing.F) {
	for _, s := range grpcScripts {
		f.Add(s.Bytes(), false)
	}
	for _, s := range httpsScripts {
		f.Add(s.Bytes(), true)
	}
	f.Fuzz(func(t *testing.T, response []byte, https bool) {
		// Only the first request of an attempt gets the response. net/http would retry a refused
		// stream until the timeout.
		var answered atomic.Bool
		once := func() []byte {
			if answered.Swap(true) {
				return nil
			}
			return response
		}
		var q *Request
		switch {
		case https && bytes.Contains(response, []byte{0, 0, 4, byte(http2.FrameWindowUpdate)}):
			return // muster ignores window updates, whereas net/http validates them
		case https:
			q = getHTTPS(serveFramesFunc(t, "h2", once))
		default:
			q = check("127.0.0.1", serveFramesFunc(t, "", once), "", enough)
		}
		got := reusing.Attempt(t.Context(), q)
		if q.unusual {
			return // the result is a library's
		}
		q.unusual = true
		answered.Store(false)
		if want := reusing.Attempt(t.Context(), q); got.Outcome != want.Outcome {
			t.Errorf("by frames: %v %q\nby the library: %v %q", got.Outcome, got.Output, want.Outcome, want.Output)
		}
	})
}

func TestHTTP1OverTLSGivesTheResultsOfTheTransport(t *testing.T) {
	for i, response := range responses {
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			q := getHTTPS(serveConns(t, "http/1.1", func(c net.Conn) {
				if _, err := c.Read(make([]byte, 4096)); err == nil {
					_, _ = io.WriteString(c, response)
				}
			}))
			if got, want := attemptWithAndWithoutLibrary(q); got != want {
				t.Errorf("got %v %.200q\nwant %v %.200q", got.Outcome, got.Output, want.Outcome, want.Output)
			}
		})
	}
}

func TestAnHTTPSProbeSendsTheRequestOfTheTransportOnce(t *testing.T) {
	for _, useHTTP2 := range []bool{false, true} {
		requests := make(chan string, 10)
		srv := httptest.NewUnstartedServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			text, _ := httputil.DumpRequest(r, true)
			requests <- string(text)
		}))
		srv.EnableHTTP2 = useHTTP2
		srv.StartTLS()
		defer srv.Close()
		for _, headers := range [][]spec.Header{
			nil,
			{{Name: "Host", Value: "web.example"}, {Name: "x-a", Value: "1"}, {Name: "X-A", Value: "2"}},
			{{Name: "User-Agent"}, {Name: "Accept"}},
			{{Name: "Connection", Value: "keep-alive"}, {Name: "Cookie", Value: "a=1; b=2"}},
		} {
			q := getHTTPS(int32(srv.Listener.Addr().(*net.TCPAddr).Port))
			q.Probe.HTTP.Path, q.Probe.HTTP.Headers = "/a b?c=d", headers
			if got, _ := attemptWithAndWithoutLibrary(q); got.Outcome != passes || len(requests) != 2 {
				t.Fatalf("%v: %v %q, and %d requests for two attempts", headers, got.Outcome, got.Output, len(requests))
			}
			if got, want := <-requests, <-requests; got != want {
				t.Errorf("%v: sent\n%s\nwant\n%s", headers, got, want)
			}
		}
	}
}

func TestAServerThatNeedsTheHybridKeyExchangeRefusesOnlyOneHandshake(t *testing.T) {
	var handshakes atomic.Int32
	cfg := &tls.Config{
		Certificates: testCertificates(), CurvePreferences: []tls.CurveID{tls.X25519MLKEM768},
		GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
			handshakes.Add(1)
			return nil, nil
		}, //nolint:nilnil // keeps cfg
	}
	srv := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	srv.TLS = cfg
	srv.StartTLS()
	defer srv.Close()
	call := check("127.0.0.1", serveGRPC(t, "127.0.0.1", answering(healthpb.HealthCheckResponse_SERVING), grpc.Creds(credentials.NewTLS(cfg))),
		"", enough)
	call.Probe.GRPC.Mode = spec.ModeTLS
	for _, q := range []*Request{getHTTPS(int32(srv.Listener.Addr().(*net.TCPAddr).Port)), call} {
		for range 3 {
			if got := reusing.Attempt(t.Context(), q); got.Outcome != passes {
				t.Errorf("got %v %q", got.Outcome, got.Output)
			}
		}
		if n := handshakes.Swap(0); n != 4 {
			t.Errorf("%d handshakes for three attempts, want 4", n)
		}
	}
}

// A general client fails too, and the server would log its attempt.
func TestOtherFailedHandshakesAreNotRepeated(t *testing.T) {
	for name, handle := range map[string]func(net.Conn){
		"plain HTTP": func(c net.Conn) { _, _ = io.WriteString(c, "HTTP/1.1 400 Bad Request\r\n\r\n") },
		"a client certificate is required": func(c net.Conn) {
			cfg := &tls.Config{Certificates: testCertificates(), MaxVersion: tls.VersionTLS12, ClientAuth: tls.RequireAnyClientCert}
			_ = tls.Server(c, cfg).Handshake()
		},
	} {
		port := serveConns(t, "", handle)
		call := check("127.0.0.1", port, "", enough)
		call.Probe.GRPC.Mode = spec.ModeTLS
		requests := []*Request{getHTTPS(port), call}
		if name == "plain HTTP" {
			requests = append(requests, check("127.0.0.1", port, "", enough))
		}
		for _, q := range requests {
			if got, want := attemptWithAndWithoutLibrary(q); got != want || got.Outcome != fails || q.unusual {
				t.Errorf("%s: got %v %q, unusual %t\nwant %v %q", name, got.Outcome, got.Output, q.unusual, want.Outcome, want.Output)
			}
		}
	}
}

// With HTTP/2's default windows of 64 KiB, HAProxy 2.6 can't finish a longer response, and logs
// that the client has aborted ("CD--").
func TestAnHTTPSProbeGrantsTheWindowsOfTheTransport(t *testing.T) {
	windows := make(chan [2]uint32, 2)
	attemptWithAndWithoutLibrary(getHTTPS(serveConns(t, "h2", func(c net.Conn) {
		var granted [2]uint32
		_, _ = io.CopyN(io.Discard, c, int64(len(http2.ClientPreface)))
		for framer := http2.NewFramer(c, c); ; {
			switch frame, _ := framer.ReadFrame(); f := frame.(type) {
			case *http2.WindowUpdateFrame:
				granted[0] = f.Increment
			case *http2.SettingsFrame:
				granted[1], _ = f.Value(http2.SettingInitialWindowSize)
			default:
				windows <- granted
				return
			}
		}
	})))
	if got, want := <-windows, <-windows; got != want {
		t.Errorf("granted %d bytes for the connection and the stream, want %d", got, want)
	}
}

func TestTheResponsesOfGRPCGoNeedNoFallback(t *testing.T) {
	for _, mode := range []string{"", spec.ModeTLS} {
		var opts []grpc.ServerOption
		if mode != "" {
			opts = append(opts, grpc.Creds(credentials.NewTLS(&tls.Config{Certificates: testCertificates()})))
		}
		for _, server := range []healthpb.HealthServer{answering(1), answering(2), refusing(codes.NotFound, "50% gone"), nil} {
			q := check("127.0.0.1", serveGRPC(t, "127.0.0.1", server, opts...), "db", enough)
			q.Probe.GRPC.Mode = mode
			if got, want := attemptWithAndWithoutLibrary(q); got != want || q.unusual {
				t.Errorf("got %v %q, unusual %t\nwant %v %q", got.Outcome, got.Output, q.unusual, want.Outcome, want.Output)
			}
		}
	}
}

// nginx 1.22 answers "return 444" with RST_STREAM and PROTOCOL_ERROR. The HTTP/2 client in Go
// 1.26's net/http then repeats the request on new connections until the timeout
// (http2canRetryError). That of x/net 0.64 fails at once.
func TestAServerThatResetsEveryStreamFailsTheProbeAtOnce(t *testing.T) {
	reset := newScript().raw(http2.FrameRSTStream, 1, "\x00\x00\x00\x01").Bytes()
	plain := get(serveFrames(t, "", reset), func(a *spec.HTTPAction) { a.Protocol = spec.ProtocolHTTP2 })
	for _, q := range []*Request{plain, getHTTPS(serveFrames(t, "h2", reset))} {
		q.Probe.Timeout = enough
		if got := reusing.Attempt(t.Context(), q); got.Outcome != fails || !strings.Contains(got.Output, "PROTOCOL_ERROR") {
			t.Errorf("%s: got %v %q", q.Probe.HTTP.Scheme, got.Outcome, got.Output)
		}
	}
}
