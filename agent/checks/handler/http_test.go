package handler

import (
	"bytes"
	"compress/gzip"
	"compress/zlib"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/check"
)

func TestHTTPJudgesStatus(t *testing.T) {
	t.Parallel()
	address := serveHTTP(t, nil, func(w http.ResponseWriter, r *http.Request) { w.WriteHeader(must(strconv.Atoi(r.URL.Path[1:]))) })
	for _, tc := range []struct {
		code  int32
		valid []int32
		want  string
	}{
		{200, nil, "ok: status 200"},
		{204, nil, "ok: status 204"},
		{302, nil, "Status: got 302, want 2xx"}, // without a Location
		{407, nil, "Status: got 407, want 2xx"},
		{503, nil, "Status: got 503, want 2xx"},
		{429, []int32{200, 429}, "ok: status 429"},
		{204, []int32{200, 429}, "Status: got 204, want 200 or 429"},
		{500, []int32{200, 201, 202, 203, 204, 205, 206, 207, 208}, "Status: got 500, want one of validStatusCodes"},
	} {
		r := withHTTP(fmt.Sprint("http://", address, "/", tc.code), check.HTTP{ValidStatusCodes: tc.valid}).want(t, tc.want)
		if r.StatusCode != tc.code || r.HTTPVersion != 1.1 || r.Address != "127.0.0.1" || r.TLS || !r.CertificateExpiry.IsZero() {
			t.Errorf("status %d: got %+v", tc.code, r)
		}
	}
}

func TestHTTPSendsConfiguredRequest(t *testing.T) {
	t.Parallel()
	seen := make(chan string, 1)
	address := serveHTTP(t, siteTLS, func(_ http.ResponseWriter, r *http.Request) {
		seen <- fmt.Sprintf("%s %s %s, host %s, SNI %q, %v, %q", r.Method, r.RequestURI, r.Proto, r.Host, r.TLS.ServerName, r.Header,
			must(io.ReadAll(r.Body)))
	})
	full := withHTTP("https://"+address+"/a%2Fb?q=1#part", check.HTTP{Method: "PUT", Body: "hello", Headers: []check.Header{
		{Name: "host", Value: "site.test"}, {Name: "user-agent", Value: "mine"}, {Name: "X-Two", Value: "1"}, {Name: "X-Two", Value: "2"},
		{Name: "Authorization", Secret: &check.SecretKeyRef{Name: "api", Key: "header"}},
	}})
	full.secrets = map[string][]byte{"api/header": []byte("Bearer abc\n")} // a file usually ends with a newline
	for want, c := range map[string]testCheck{
		`GET / HTTP/1.1, host ` + address + `, SNI "", map[Accept:[*/*] Connection:[close] User-Agent:[` + userAgent + `]], ""`: {
			target: "https://" + address,
		},
		`PUT /a%2Fb?q=1 HTTP/1.1, host site.test, SNI "site.test", map[Accept:[*/*] Authorization:[Bearer abc] Connection:[close] ` +
			`Content-Length:[5] User-Agent:[mine] X-Two:[1 2]], "hello"`: full,
	} {
		c.want(t, "ok: status 200")
		if t.Failed() {
			return
		}
		if got := <-seen; got != want {
			t.Errorf("\n got %s\nwant %s", got, want)
		}
	}
}

func TestHTTPUnderstandsUnusualResponses(t *testing.T) {
	t.Parallel()
	const ok = "HTTP/1.1 200 OK\r\n"
	for response, want := range map[string]string{
		"HTTP/1.0 200 OK\r\n\r\nfine":                                            "ok: status 200",
		"HTTP/1.1 200\nServer: tiny\n\nfine":                                     "ok: status 200",
		"HTTP/1.1 103 Early Hints\r\n\r\n" + ok + "\r\nfine":                     "ok: status 200",
		ok + "Transfer-Encoding: chunked\r\n\r\n2\r\nfi\r\n2\r\nne\r\n0\r\n\r\n": "ok: status 200",
		"HTTP/1.1 101 Switching Protocols\r\n\r\n":                               "Status: got 101, want 2xx",
		"":                                    "Refused: response: the connection was closed too early",
		ok + "Server: cut":                    "Refused: response: the connection was closed too early",
		ok + "Content-Length: 10\r\n\r\nfine": "Refused: body: the connection was closed too early",
		"SSH-2.0-Example\r\n":                 `Content: response: invalid status line: SSH-2.0-Example`,
		ok + "Content-Length: many\r\n\r\n":   `Content: response: invalid data: the Content-Length is many`,
		ok + "Transfer-Encoding: chunked\r\n\r\nfine\r\n":         "Content: body: invalid data: …",
		ok + "Content-Encoding: gzip\r\n\r\nfine, but not packed": "Content: body: invalid data: gzip: invalid header",
		ok + "Content-Encoding: br\r\n\r\nfine":                   "errored: muster can't decode the body…: it is br",
	} {
		withHTTP("http://"+serve(t, says(response)), check.HTTP{FailIfBodyNotMatchesRegexp: []string{"^fine$"}}).want(t, want)
	}
}

func TestHTTPTimesEachPhase(t *testing.T) {
	t.Parallel()
	const delay = 20 * time.Millisecond
	address := serveHTTP(t, siteTLS, func(w http.ResponseWriter, _ *http.Request) {
		time.Sleep(delay)
		io.WriteString(w, "fine")
	})
	c := withHTTP("https://"+named("site.test", address), check.HTTP{FailIfBodyNotMatchesRegexp: []string{"fine"}})
	c.WarnAfter = delay / 2
	r := c.want(t, "warning Slow: took …, more than 10ms")
	p := r.Phases
	if min(p.Resolve, p.Connect, p.TLS, p.Transfer) <= 0 || p.Processing < delay/2 ||
		p.Resolve+p.Connect+p.TLS+p.Processing+p.Transfer > r.Duration {
		t.Errorf("got the phases %+v in %v", p, r.Duration)
	}
}

func TestHTTPFollowsTwentyRedirects(t *testing.T) {
	t.Parallel()
	address := serveHTTP(t, nil, func(w http.ResponseWriter, r *http.Request) {
		if n := must(strconv.Atoi(r.URL.Path[1:])); n > 0 {
			w.Header().Set("Location", fmt.Sprint(n-1, "?from=a b"))
			w.WriteHeader([]int{301, 302, 303, 307, 308}[n%5])
		}
	})
	testCheck{target: "http://" + address + "/20"}.want(t, redirected200)
	testCheck{target: "http://" + address + "/21"}.want(t, "Status: more than 20 redirects (after a redirect to …)")
	withHTTP("http://"+address+"/1", check.HTTP{NoRedirects: true}).want(t, "Status: got 302, want 2xx: it redirects to http://"+address+"/0")
	withHTTP("http://"+address+"/1", check.HTTP{NoRedirects: true, ValidStatusCodes: []int32{302}}).want(t, "ok: status 302")
}

func TestHTTPNamesTheHostThatFailsAfterRedirect(t *testing.T) {
	t.Parallel()
	closed := closedPort(t)
	for location, want := range map[string]string{
		"http://" + closed + "/path": "Refused: connect: connection refused (after a redirect to http://" + closed + "/path)",
		"https://missing.test/":      "DNS: resolve: no such host (after a redirect to https://missing.test/)",
		"file:///etc/hostname":       "Content: the redirect has no valid URL: file:///etc/hostname",
		"app://start?token=abc":      "Content: the redirect has no valid URL: app://start",
		"tcp://" + closed:            "Content: the redirect has no valid URL: …",
		"http://site.test:0/":        "Content: the redirect has no valid host: …",
	} {
		testCheck{target: "http://" + serveHTTP(t, nil, redirectTo(location))}.want(t, want)
	}
}

func TestHTTPKeepsMethodAndBodyOnlyFor307And308(t *testing.T) {
	t.Parallel()
	address := serveHTTP(t, nil, func(w http.ResponseWriter, r *http.Request) {
		if code, err := strconv.Atoi(r.URL.Path[1:]); err == nil {
			http.Redirect(w, r, "/end", code)
		} else {
			fmt.Fprintf(w, "%s %s", r.Method, must(io.ReadAll(r.Body)))
		}
	})
	for code, want := range map[string]string{"301": "^GET $", "302": "^GET $", "303": "^GET $", "307": "^POST x$", "308": "^POST x$"} {
		withHTTP("http://"+address+"/"+code, check.HTTP{Method: "POST", Body: "x", FailIfBodyNotMatchesRegexp: []string{want}}).
			want(t, redirected200)
	}
}

func TestHTTPReturnsLimitedCookiesDuringOneAttempt(t *testing.T) {
	t.Parallel()
	var first atomic.Int32
	address := serveHTTP(t, nil, func(w http.ResponseWriter, r *http.Request) {
		if n := len(r.Cookies()); n > 0 {
			fmt.Fprint(w, n)
			return
		}
		first.Add(1)
		for i := range 2 * maxCookies {
			http.SetCookie(w, &http.Cookie{Name: fmt.Sprint("c", i), Value: "v"})
		}
		http.Redirect(w, r, "/", http.StatusFound)
	})
	attempt := withHTTP("http://"+address, check.HTTP{FailIfBodyNotMatchesRegexp: []string{fmt.Sprint("^", maxCookies, "$")}}).compile()
	for range 2 {
		wantResult(t, attempt(t.Context()), redirected200)
	}
	if first.Load() != 2 {
		t.Errorf("%d of 2 attempts began without cookies", first.Load())
	}
}

func TestHTTPSendsCredentialsOnlyToOwnHost(t *testing.T) {
	t.Parallel()
	handle := func(w http.ResponseWriter, r *http.Request) {
		if to := r.FormValue("to"); to != "" {
			http.Redirect(w, r, to, http.StatusFound)
		} else {
			fmt.Fprintf(w, "[%s%s]", r.Header.Get("X-Key"), r.Header.Get("Authorization"))
		}
	}
	plain, otherPort, secure := serveHTTP(t, nil, handle), serveHTTP(t, nil, handle), serveHTTP(t, siteTLS, handle)
	own, ownTLS := "http://"+named("site.test", plain), "https://"+named("site.test", secure)
	for _, tc := range []struct{ name, from, to, want string }{
		{"same host", own, "/end", "key"},
		{"upper case", own, "http://" + named("SITE.test", plain), "key"},
		{"upgrade to HTTPS", own, ownTLS, "key"},
		{"other host", own, "http://" + named("other.test", plain), ""},
		{"other host with HTTPS", own, "https://" + named("other.test", secure), ""},
		{"subdomain", own, "http://" + named("www.site.test", plain), ""},
		{"other port", own, "http://" + named("site.test", otherPort), ""},
		{"downgrade to HTTP", ownTLS, own, ""},
		{"password in the redirect", own, "http://user:word@" + named("other.test", plain), ""},
	} {
		t.Run(tc.name, func(t *testing.T) {
			withHTTP(tc.from+"/?to="+tc.to, check.HTTP{
				Headers: []check.Header{{Name: "X-Key", Value: "key"}}, FailIfBodyNotMatchesRegexp: []string{`\[` + tc.want + `\]`},
			}).want(t, redirected200)
		})
	}
}

// A redirect keeps the credentials only within the target's origin, or for the step from HTTP to
// HTTPS on its host.
func TestRedirectIsOwnOnlyForSameOriginOrUpgrade(t *testing.T) {
	t.Parallel()
	var origins []check.Target
	for _, scheme := range []string{"http://", "https://"} {
		for _, address := range []string{"a.test:80", "a.test:443", "b.test:80", "b.test:443"} {
			origins = append(origins, must(check.ParseTarget(scheme+address)))
		}
	}
	for _, target := range origins {
		for _, via := range origins {
			for _, to := range origins {
				a := &attempt{target: &target}
				resp := &http.Response{StatusCode: http.StatusFound, Header: http.Header{"Location": {to.URL.String()}}}
				isUpgrade := to.Host == target.Host && to.TLS && !target.TLS
				if got, want := must(a.redirect(&hop{Target: via}, resp)).own, to == target || isUpgrade; got != want {
					t.Errorf("from %s through %s to %s: got own=%t, want %t", target.URL, via.URL, to.URL, got, want)
				}
			}
		}
	}
}

func TestHTTPAppliesPatterns(t *testing.T) {
	t.Parallel()
	const body = "<title>Shop</title>\nv1.2 in read-only mode, größer"
	target := "http://" + serveHTTP(t, nil, page(body))
	for _, tc := range []struct {
		required, forbidden []string
		want                string
	}{
		{[]string{"Shop", `^<title>.+</title>`, `(?m)^v\d\.\d`, `(?i)GRÖßER$`, ""}, []string{"error", "^Shop", "^<title>$"}, "ok: status 200"},
		{[]string{"Shop", `v2\.0`}, nil, "Content: the body does not match `v2\\.0`: <title>Shop</title> v1.2 in read-only mode, größer"},
		{nil, []string{"error", "read-only mode"}, "Content: the body matches `read-only mode`: read-only mode, größer"},
		{[]string{"("}, nil, "errored: error parsing regexp…"},
	} {
		withHTTP(target, check.HTTP{FailIfBodyNotMatchesRegexp: tc.required, FailIfBodyMatchesRegexp: tc.forbidden}).want(t, tc.want)
	}
}

func TestHTTPAppliesJSONPaths(t *testing.T) {
	t.Parallel()
	target := "http://" + serveHTTP(t, nil, page("\ufeff"+`{"status": "UP", "zoom": 14, "ratio": 2.50, "ok": true, "none": null, "a.b": 1,
		"id": 9007199254740993, "list": [1, null], "empty": [],
		"parts": [{"up": true}, {"name": "db", "up": true}, {"name": "mq", "up": false}]}`))
	const exists, ok = "", "ok: status 200"
	for _, tc := range []struct{ path, equals, want string }{
		{".status", "UP", ok},
		{"status", "UP", ok},
		{"$.status", exists, ok},
		{".status", "up", `Content: .status is not "up": it is UP`},
		{".Status", exists, "Content: the JSON body has no .Status: found only …"},
		{".status.more", exists, "Content: the JSON body has no .status.more: found only …"},
		{".zoom", "14", ok},
		{".zoom", "14.0", ok},
		{".zoom", "15", `Content: .zoom is not "15": it is 14`},
		{".ratio", "2.5", ok},
		{".id", "9007199254740993", ok},
		{".id", "9007199254740992", "Content: …it is 9007199254740993"},
		{".ok", "true", ok},
		{".none", "null", ok},
		{".none", exists, ok},
		{`.a\.b`, "1", ok},
		{".list[1]", "null", ok},
		{".list[2]", exists, "Content: the JSON body has no .list[2]: found only …"},
		{".list", "1", `Content: .list is not "1": it is [1,null]`},
		{".empty[*]", exists, "Content: the JSON body has no .empty[*]: found only …"},
		{".parts[-1].name", "mq", ok},
		{`.parts[?(@.name=="db")].up`, "true", ok},
		{".parts[*].up", "true", `Content: .parts[*].up is not "true": it is false`},
		{".parts[", exists, "errored: spec.http.json[1].path: …"},
	} {
		a := check.JSONAssertion{Path: tc.path}
		if tc.equals != exists {
			a.Equals = &tc.equals
		}
		withHTTP(target, check.HTTP{JSON: []check.JSONAssertion{{Path: ".ok"}, a, {Path: ".ok"}}}).want(t, tc.want)
	}
	for body, want := range map[string]string{
		"<html>": "Content: the body is not JSON: <html>", "": "Content: the body is not JSON",
		"null": "Content: the JSON body has no .status: found only null",
		`{"pad": "` + strings.Repeat("x", 2*smallBody) + `", "status": 1}`: ok,
	} {
		withHTTP("http://"+serveHTTP(t, nil, page(body)), check.HTTP{JSON: []check.JSONAssertion{{Path: ".status"}}}).want(t, want)
	}
}

func TestHTTPDecodesAtMostOneMiB(t *testing.T) {
	t.Parallel()
	for encoding, pack := range map[string]func(io.Writer) io.WriteCloser{
		"GZIP":    func(w io.Writer) io.WriteCloser { return must(gzip.NewWriterLevel(w, gzip.BestSpeed)) },
		"deflate": func(w io.Writer) io.WriteCloser { return must(zlib.NewWriterLevel(w, zlib.BestSpeed)) },
	} {
		var packed bytes.Buffer
		w := pack(&packed)
		io.WriteString(w, strings.Repeat(" ", maxBody-len("inside"))+"inside outside")
		w.Close()
		target := "http://" + serve(t, says("HTTP/1.1 200 OK\r\nContent-Encoding: "+encoding+"\r\n\r\n"+packed.String()))
		withHTTP(target, check.HTTP{FailIfBodyNotMatchesRegexp: []string{"inside", "outside"}}).
			want(t, "errored: `outside` is undecided…")
	}
}
