package handler

import (
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/tools/testenv"
)

const (
	status200     = "ok: status 200"
	redirected200 = "ok: status 200 (after a redirect…)"
	chunkedHeader = okHeader + "Transfer-Encoding: chunked\r\n"
)

func requiring(patterns ...string) check.HTTP {
	return check.HTTP{FailIfBodyNotMatchesRegexp: patterns}
}
func forbidding(patterns ...string) check.HTTP {
	return check.HTTP{FailIfBodyMatchesRegexp: patterns}
}

// answered returns a check whose target sends a response and closes.
func answered(t *testing.T, response string, h check.HTTP) testCheck {
	return withHTTP("http://"+serve(t, says(response)), h)
}

func chunk(data string) string { return fmt.Sprintf("%x\r\n%s\r\n", len(data), data) }

func offering(protocols ...string) *tls.Config {
	cfg := siteCert.config()
	cfg.NextProtos = protocols
	return cfg
}

// http.ReadResponse of Go 1.26 refuses or misreads most of these. curl 7.88 accepts all but the
// line without a colon.
func TestHTTPAcceptsWhatOrdinaryClientsAccept(t *testing.T) {
	t.Parallel()
	for _, response := range []string{
		"HTTP/1.1 200OK\r\n\r\nfine",
		"http/1.1  200 ok\r\n\r\nfine",
		"HTTP/2 200\r\n\r\nfine",
		okHeader + "Set-Cookie: c=ab\x01cd\r\n\r\nfine",
		okHeader + "A: \x7f\r\nB(é): a\rb\r\n: c\r\nD : e\r\n\r\nfine",
		okHeader + "no colon\r\n\r\nfine",
		okHeader + "A: b\r\n Content-Length: 1\r\n\r\nfine",
		okHeader + "Content-Length: 4, 4\r\ncontent-length: 4\r\n\r\nfine and more",
		okHeader + "Content-Length: +4\r\n\r\nfine",
		okHeader + "Transfer-Encoding: identity\r\n\r\nfine",
		okHeader + "Transfer-Encoding: gzip, Chunked\r\n\r\n" + chunk(gzipped("fine")) + chunk(""),
		chunkedHeader + "Transfer-Encoding: chunked\r\nContent-Length: 1\r\n\r\n" + chunk("fine") + chunk(""),
		chunkedHeader + "Trailer: Content-Length\n\n2;a=b\nfi\n2 \nne\n0\nA: \x01\n\n",
		"HTTP/1.0 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n" + chunk("fine") + chunk(""),
	} {
		t.Run(response, func(t *testing.T) {
			answered(t, response, requiring("^fine$")).want(t, status200)
			answered(t, response, check.HTTP{}).want(t, status200)
		})
	}
	withMessages("ws://"+serve(t, answersUpgrade(switching+"Set-Cookie: c=ab\x01cd\r\n\r\n", drain))).want(t, upgraded)
	withoutCloseNotify := func(c net.Conn) { io.WriteString(tls.Server(c, siteTLS), okHeader+"\r\nfine") }
	withHTTP("https://"+serve(t, withoutCloseNotify), requiring("^fine$")).want(t, status200)
}

func TestHTTPSendsOnlyConnectionHeaderOfCheck(t *testing.T) {
	t.Parallel()
	address := serveHTTP(t, nil, func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Connection") == "Upgrade" {
			echoMessages(w, r)
		} else {
			fmt.Fprint(w, r.Header["Connection"])
		}
	})
	withHTTP("http://"+address, check.HTTP{ValidStatusCodes: []int32{101}, Headers: []check.Header{
		{Name: "connection", Value: "Upgrade"}, {Name: "Upgrade", Value: "websocket"},
		{Name: "Sec-WebSocket-Version", Value: "13"}, {Name: "Sec-WebSocket-Key", Value: "c2l4dGVlbiBieXRlcyBvaw=="},
	}}).want(t, "ok: status 101")
	h := requiring(`^\[keep-alive\]$`)
	h.Headers = []check.Header{{Name: "Connection", Value: "keep-alive"}}
	withHTTP("http://"+address, h).want(t, status200)
}

func TestHTTP2IsJudgedLikeHTTP1(t *testing.T) {
	t.Parallel()
	plain := serveHTTP(t, nil, page("plain"))
	origin := "https://" + serveHTTP(t, offering("h2", "http/1.1"), func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/":
			fmt.Fprintf(w, "%s %t %s %s", r.Proto, r.TLS != nil, must(io.ReadAll(r.Body)), r.Header.Get("Cookie"))
		case "/moved":
			w.Header().Set("Set-Cookie", "a=b")
			http.Redirect(w, r, "/", http.StatusTemporaryRedirect)
		case "/plain":
			redirectTo("http://"+plain)(w, r)
		case "/busy":
			http.Error(w, "try later", http.StatusServiceUnavailable)
		case "/short":
			w.Header().Set("Content-Length", "9")
			io.WriteString(w, "start")
		case "/large":
			io.WriteString(w, strings.Repeat("x", 3*maxBody))
		case "/silent":
			<-r.Context().Done()
		default:
			w.Header().Set("Content-Type", "text"+r.URL.Path)
			io.WriteString(w, "start")
			w.(http.Flusher).Flush()
			if r.URL.Path == "/reset" {
				panic(http.ErrAbortHandler)
			}
			<-r.Context().Done()
		}
	})
	post := check.HTTP{Version: "2", Method: "POST", Body: "hello", FailIfBodyNotMatchesRegexp: []string{"^HTTP/2.0 true hello a=b$"}}
	if r := withHTTP(origin+"/moved", post).want(t, redirected200); r.HTTPVersion != 2 || r.CertificateExpiry.IsZero() {
		t.Errorf("got %+v, want the version 2 and an expiry", r)
	}
	withHTTP(origin, requiring("^HTTP/1.1")).want(t, status200)
	withHTTP(origin+"/short", check.HTTP{Version: "2", Method: "HEAD"}).want(t, status200)
	for path, want := range map[string]string{
		"/plain":        "TLS: the last response came without TLS (after a redirect…",
		"/busy":         "Status: got 503, want 2xx: try later",
		"/short":        "Refused: body: the connection was closed too early",
		"/reset":        "Content: …INTERNAL_ERROR…",
		"/large":        status200,
		"/event-stream": status200,
		"/html":         "Timeout: body: timed out after …",
		"/silent":       "Timeout: response: timed out after …",
	} {
		withHTTP(origin+path, check.HTTP{Version: "2"}).wantAtTimeout(t, want)
	}
}

func TestHTTPExplainsVersionThatTargetLacks(t *testing.T) {
	t.Parallel()
	const settingsFrame = "\x00\x00\x00\x04\x00\x00\x00\x00\x00"
	for _, tc := range []struct {
		version string
		server  func(net.Conn)
		want    string
	}{
		{"2", overTLS(siteTLS, says(okHeader+"\r\n")), "TLS: …the server does not choose HTTP/2"},
		{"2", overTLS(offering("http/1.1"), says(okHeader+"\r\n")), "TLS: …the server does not choose HTTP/2"},
		{"2", overTLS(offering("other"), drain), `TLS: …"no application protocol"`},
		{"", overTLS(offering("h2"), says("")), "Refused: …(muster offered only http/1.1: see http.version)"},
		{"", overTLS(offering("h2"), says(settingsFrame)), "Content: …http.version…"},
		{"", overTLS(offering("other"), drain), "TLS: …http.version)"},
		{"", overTLS(offering("http/1.1"), says("")), "Refused: response: the connection was closed too early"},
	} {
		withHTTP("https://"+serve(t, tc.server), check.HTTP{Version: tc.version}).want(t, tc.want)
	}
}

func TestHTTPAppliesHeaderAssertions(t *testing.T) {
	t.Parallel()
	response := chunkedHeader + "Connection: close\r\nPragma: no-cache\r\nVia: one\r\nvia: two\r\nEmpty:\r\n" +
		"Set-Cookie: a=b; Secure\r\n\r\n" + chunk("")
	for _, tc := range []struct {
		header, pattern     string
		allowMissing        bool
		required, forbidden string
	}{
		{"VIA", "^two$", false, status200, "Content: the header VIA matches `^two$`: two"},
		{"Via", "three", true, "Content: the header Via does not match `three`: one, two", status200},
		{"Age", "1", false, "Content: the header Age is missing…", "Content: the header Age is missing…"},
		{"Cache-Control", "", true, status200, status200},
		{"Empty", "^$", false, status200, "Content: the header Empty matches `^$`"},
		{"Connection", "close", false, status200, "Content: …: close"},
		{"Transfer-Encoding", "chunked", false, status200, "Content: …: chunked"},
		{"set-cookie", "Secure", false, status200, "Content: the header set-cookie matches `Secure`"},
		{"Set-Cookie", "HttpOnly", false, "Content: the header Set-Cookie does not match `HttpOnly`", status200},
	} {
		matches := []check.HeaderMatch{{Header: tc.header, Regexp: tc.pattern, AllowMissing: tc.allowMissing}}
		answered(t, response, check.HTTP{FailIfHeaderNotMatches: matches}).want(t, tc.required)
		answered(t, response, check.HTTP{FailIfHeaderMatches: matches}).want(t, tc.forbidden)
	}
}

func TestFailIfNotSSLJudgesLastResponse(t *testing.T) {
	t.Parallel()
	h := check.HTTP{FailIfNotSSL: true}
	plain := "http://" + serveHTTP(t, nil, page(""))
	secure := "https://" + serveHTTP(t, siteTLS, page(""))
	withHTTP(plain, h).want(t, "TLS: the last response came without TLS")
	withHTTP("http://"+serveHTTP(t, nil, redirectTo(secure)), h).want(t, redirected200)
	withHTTP("https://"+serveHTTP(t, siteTLS, redirectTo(plain)), h).want(t, "TLS: the last response came without TLS (after…")
}

func TestHTTP2WorksWithNginx(t *testing.T) {
	testenv.Slow(t, "starts real servers")
	if !inNamespace(t) {
		return
	}
	address := serveNginx(t, "ssl http2", `listen 127.0.0.1:8081 ssl; listen 127.0.0.1:8082 http2; keepalive_timeout 0;
		return 200 "$scheme $server_protocol";`)
	h := check.HTTP{Version: "2", FailIfBodyNotMatchesRegexp: []string{"^https HTTP/2.0$"}}
	if r := withHTTP("https://"+address, h).want(t, status200); r.HTTPVersion != 2 {
		t.Errorf("got the version %v, want 2", r.HTTPVersion)
	}
	withHTTP("https://127.0.0.1:8081", h).want(t, "TLS: …does not choose HTTP/2")
	testCheck{target: "http://127.0.0.1:8082"}.want(t, "Content: …http.version…")
}

// The HTTP/2 client of Go 1.26 gives such a response a body that fails with io.ErrUnexpectedEOF
// (missingBody in h2_bundle.go).
func TestHTTP2StatusWithoutBodyMayHaveLength(t *testing.T) {
	t.Parallel()
	target := "https://" + serveHTTP(t, offering("h2"), func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", "9")
		w.WriteHeader(http.StatusNotModified)
	})
	withHTTP(target, check.HTTP{Version: "2", ValidStatusCodes: []int32{304}}).want(t, "ok: status 304")
}
