package attempt

import (
	"bytes"
	"compress/gzip"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httptrace"
	"strings"
	"testing"
	"time"
	"unicode"
	"unicode/utf8"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/internal/model/spec"
)

// httpClients has a probe's settings for each way in which it can read a response.
var httpClients = map[string]struct {
	action spec.HTTPAction
	http2  bool
}{
	"fast path":      {action: spec.HTTPAction{Scheme: "HTTP"}},
	"net/http":       {action: spec.HTTPAction{Scheme: "HTTP", Headers: []spec.Header{{Name: "Connection", Value: "close"}}}},
	"h2c":            {action: spec.HTTPAction{Scheme: "HTTP", Protocol: spec.ProtocolHTTP2}},
	"TLS":            {action: spec.HTTPAction{Scheme: "HTTPS"}},
	"h2":             {action: spec.HTTPAction{Scheme: "HTTPS"}, http2: true},
	"h2 of net/http": {action: spec.HTTPAction{Scheme: "HTTPS", Headers: []spec.Header{{Name: "Cookie", Value: "a=b"}}}, http2: true},
}

// probeOfServer starts a server for one of httpClients, and returns its probe and its URL.
func probeOfServer(t *testing.T, client string, h http.HandlerFunc) (*Request, string) {
	t.Helper()
	action := httpClients[client].action
	s := httptest.NewUnstartedServer(h)
	t.Cleanup(s.Close)
	if action.Scheme == "HTTPS" {
		s.EnableHTTP2 = httpClients[client].http2
		s.StartTLS()
	} else {
		s.Config.Protocols = &http.Protocols{}
		s.Config.Protocols.SetHTTP1(true)
		s.Config.Protocols.SetUnencryptedHTTP2(true)
		s.Start()
	}
	action.Path = "/"
	action.Port.Number = int32(s.Listener.Addr().(*net.TCPAddr).Port)
	q := get(0, func(a *spec.HTTPAction) { *a = action })
	q.PodPorts = AllPorts
	return q, s.URL
}

// unavailable responds with status 503, and sends each part of the body after a pause. If length is
// empty, the body is chunked.
func unavailable(length string, parts ...string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		if length != "" {
			w.Header().Set("Content-Length", length)
		}
		w.WriteHeader(http.StatusServiceUnavailable)
		w.(http.Flusher).Flush()
		for _, part := range parts {
			time.Sleep(5 * time.Millisecond)
			fmt.Fprint(w, part)
			w.(http.Flusher).Flush()
		}
	}
}

func TestFailedProbeKeepsItsAnswerAndItsResult(t *testing.T) {
	var compressed bytes.Buffer
	zip := gzip.NewWriter(&compressed)
	fmt.Fprint(zip, strings.Repeat("x", 1<<20))
	zip.Close()
	endless := func(w http.ResponseWriter, r *http.Request) {
		w.WriteHeader(http.StatusServiceUnavailable)
		for r.Context().Err() == nil {
			fmt.Fprint(w, strings.Repeat("x", 4096))
		}
	}
	cut := strings.Repeat("x", 253) + "…"
	for name, c := range map[string]struct {
		handler http.HandlerFunc
		want    string
	}{
		"in one packet":    {func(w http.ResponseWriter, _ *http.Request) { http.Error(w, "no db", http.StatusServiceUnavailable) }, "no db"},
		"in later packets": {unavailable("5", "no ", "db"), "no db"},
		"chunked":          {unavailable("", "{\n    \"db\": 0", "\n}\n"), `{ "db": 0 }`},
		"empty":            {unavailable("0"), ""},
		"binary":           {unavailable("", "\x00\xff\xfe\x1b[2J"), "\uFFFD [2J"},
		"compressed":       {unavailable("", compressed.String()), cut},
		"endless":          {endless, cut},
	} {
		for client := range httpClients {
			t.Run(name+", "+client, func(t *testing.T) {
				q, _ := probeOfServer(t, client, c.handler)
				want := failedWithStatus(http.StatusServiceUnavailable)
				want.Answer = c.want
				if got := reusing.Attempt(t.Context(), q); got != want {
					t.Errorf("got %+v, want %+v", got, want)
				}
			})
		}
	}
}

func TestAnswerOfAnUnfinishedBodyIsWhatHasArrived(t *testing.T) {
	for client := range httpClients {
		t.Run(client, func(t *testing.T) {
			t.Parallel()
			q, _ := probeOfServer(t, client, func(w http.ResponseWriter, r *http.Request) {
				unavailable("100", "no db")(w, r)
				<-r.Context().Done()
			})
			var got Result
			for _, timeout := range []time.Duration{200 * time.Millisecond, enough} { // the second is for a busy machine
				q.Probe.Timeout = timeout
				got = reusing.Attempt(t.Context(), q)
				if got.Outcome == spec.OutcomeFailure && got.Answer == "no db" {
					return
				}
			}
			t.Errorf("got %+v, want a failure with an answer", got)
		})
	}
}

// dialTo returns a DialFunc that connects to the requested port on loopback.
func dialTo(inPod bool) DialFunc {
	return func(_ context.Context, address string) (net.Conn, bool, error) {
		conn, err := net.Dial("tcp", address)
		return conn, inPod, err
	}
}

// Rule 3.3.12 of docs/reference/probes.md.
func TestAnswerComesOnlyFromThePod(t *testing.T) {
	const loopback, elsewhere = "127.0.0.1", "127.0.0.9"
	for name, c := range map[string]struct {
		ports         PodPorts
		address, host string
		dial          DialFunc
		// redirected is for a redirect to a port that the manifest does not name.
		direct, redirected bool
	}{
		"own network":                  {ports: AllPorts, address: loopback, direct: true, redirected: true},
		"own network, own loopback":    {ports: AllPorts, address: elsewhere, host: loopback, dial: dialTo(true), direct: true, redirected: true},
		"own network, node's loopback": {ports: AllPorts, address: elsewhere, host: loopback, dial: dialTo(false)},
		"own network, other host":      {ports: AllPorts, address: elsewhere, host: loopback},
		"node's network":               {ports: NoPorts, address: loopback},
		"dev":                          {ports: DeclaredPorts, address: loopback, direct: true},
		"dev, other host":              {ports: DeclaredPorts, address: elsewhere, host: loopback},
	} {
		for client := range httpClients {
			t.Run(name+", "+client, func(t *testing.T) {
				direct, url := probeOfServer(t, client, unavailable("6", "secret"))
				redirected, _ := probeOfServer(t, client, http.RedirectHandler(url, http.StatusFound).ServeHTTP)
				for q, keeps := range map[*Request]bool{direct: c.direct, redirected: c.redirected} {
					q.PodPorts = c.ports
					q.Address = c.address
					q.Probe.HTTP.Host = c.host
					q.Dial = c.dial
					want := failedWithStatus(http.StatusServiceUnavailable)
					if keeps {
						want.Answer = "secret"
					}
					if got := reusing.Attempt(t.Context(), q); got != want {
						t.Errorf("redirected %v: got %+v, want %+v", q == redirected, got, want)
					}
				}
			})
		}
	}
}

// The HTTP/2 client of golang.org/x/net v0.65.0 pools new connections by HOST:PORT, even with
// DisableKeepAlives (client_conn_pool.go, addConnIfNeeded). But each pod has its own localhost.
func TestPodsThatProbeTheSameLocalhostPortGetTheirOwnAnswers(t *testing.T) {
	probeOf := func(pod string, beforeDial func()) *Request {
		q, url := probeOfServer(t, "h2 of net/http", unavailable("", pod))
		q.Probe.HTTP.Host = "localhost"
		q.Probe.HTTP.Port.Number = 8443
		q.Dial = func(ctx context.Context, _ string) (net.Conn, bool, error) {
			beforeDial()
			return dialTo(true)(ctx, strings.TrimPrefix(url, "https://"))
		}
		return q
	}
	// The first pod's attempt ends during its dial, and leaves an unused connection.
	connected := make(chan struct{})
	trace := &httptrace.ClientTrace{TLSHandshakeDone: func(tls.ConnectionState, error) { close(connected) }}
	ctx, cancel := context.WithCancel(httptrace.WithClientTrace(t.Context(), trace))
	a := New(nil)
	a.Attempt(ctx, probeOf("first", cancel))
	<-connected
	time.Sleep(50 * time.Millisecond) // for the connection to reach the pool
	if got := a.Attempt(t.Context(), probeOf("second", func() {})); got.Answer != "second" {
		t.Errorf("the second pod got %+v", got)
	}
}

func TestEachAnswerIsOneShortPrintableLine(t *testing.T) {
	q := get(1, nil)
	q.PodPorts = AllPorts
	rapid.Check(t, func(t *rapid.T) {
		body := bytes.Repeat(rapid.SliceOf(rapid.Byte()).Draw(t, "part"), rapid.IntRange(1, 300).Draw(t, "parts"))
		got := q.answer(1, body)
		if len(got) > spec.MaxAnswer || !utf8.ValidString(got) || strings.ContainsFunc(got, unicode.IsControl) {
			t.Errorf("%d bytes: %q", len(got), got)
		}
	})
}

// Go 1.26 logs a response that comes before its request, as from "nc -l" (net/http/transport.go,
// readLoopPeekFailLocked).
func TestEarlyAnswerStaysOutOfTheLog(t *testing.T) {
	var logged strings.Builder
	previous := log.Writer()
	log.SetOutput(LogFilter{&logged})
	l, port := listen(t)
	closed := make(chan struct{})
	go func() {
		defer close(closed)
		if conn, err := l.Accept(); err == nil {
			fmt.Fprint(conn, "HTTP/1.1 503 No\r\n\r\nsecret")
			_, _ = io.Copy(io.Discard, conn)
			conn.Close()
		}
	}()
	a := New(nil)
	a.noFastPath = true
	delayRequest := &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { <-closed }}
	a.Attempt(httptrace.WithClientTrace(t.Context(), delayRequest), get(port, nil))
	log.SetOutput(previous)
	if text := logged.String(); text == "" || strings.Contains(text, "secret") {
		t.Errorf("the log has %q, want an entry without the body", text)
	}
}
