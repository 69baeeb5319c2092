package handler

import (
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/tools/testenv"
)

func withSteps(target string, h check.HTTP, steps ...check.Step) testCheck {
	c := withHTTP(target, h)
	c.HTTPSteps = steps
	return c
}

func sending(namesAndValues ...string) (h check.HTTP) {
	for pair := range slices.Chunk(namesAndValues, 2) {
		h.Headers = append(h.Headers, check.Header{Name: pair[0], Value: pair[1]})
	}
	return h
}

func posting(contentType, body string) check.HTTP {
	h := sending("Content-Type", contentType)
	h.Method = http.MethodPost
	h.Body = body
	return h
}

// requestLog records what a server has received.
type requestLog struct {
	mu    sync.Mutex
	lines []string
}

// record returns a handler that adds a line with the path, the named headers and the body, and then
// calls next.
func (l *requestLog) record(next http.HandlerFunc, headers ...string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		words := []string{r.RequestURI}
		r.Header.Set("Host", r.Host)
		for _, name := range headers {
			words = append(words, r.Header.Get(name))
		}
		words = append(words, string(must(io.ReadAll(r.Body))))
		l.mu.Lock()
		l.lines = append(l.lines, strings.Join(strings.Fields(strings.Join(words, " ")), " "))
		l.mu.Unlock()
		next(w, r)
	}
}

func (l *requestLog) want(t *testing.T, lines ...string) {
	t.Helper()
	l.mu.Lock()
	defer l.mu.Unlock()
	if !slices.Equal(l.lines, lines) {
		t.Errorf("the server got\n %q, want\n %q", l.lines, lines)
	}
	l.lines = nil
}

func TestStepsLogInWithAFormAndAToken(t *testing.T) {
	t.Parallel()
	const password, token = "a\"b&c=d\n+é%", `t/1?"x"&y`
	mux := http.NewServeMux()
	require := func(w http.ResponseWriter, holds ...bool) {
		if slices.Contains(holds, false) {
			w.WriteHeader(http.StatusForbidden)
		}
	}
	mux.HandleFunc("GET /app/login", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Set-Cookie", "session=anonymous; Path=/; Secure")
		io.WriteString(w, `<p>Hello</p><input name="csrf" value="c+1=">`)
	})
	mux.HandleFunc("POST /app/login", func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Set-Cookie", "session=ann; Path=/; Secure")
		w.Header().Set("Location", "/home")
		require(w, r.FormValue("password") == password, r.FormValue("csrf") == "c+1=", r.Header.Get("Cookie") == "session=anonymous")
		w.WriteHeader(http.StatusSeeOther)
	})
	mux.HandleFunc("GET /home", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("X-Cart", "7")
		json.NewEncoder(w).Encode(map[string]any{"tokens": []any{nil, token}})
	})
	mux.HandleFunc("PUT /tokens/{token}", func(w http.ResponseWriter, r *http.Request) {
		var body struct {
			Password string
			Cart     int
		}
		json.NewDecoder(r.Body).Decode(&body)
		require(w, r.PathValue("token") == token, r.FormValue("again") == token, body.Password == password, body.Cart == 7)
	})
	mux.HandleFunc("GET /app/orders", func(w http.ResponseWriter, r *http.Request) {
		require(w, r.Header.Get("Cookie") == "session=ann", r.Header.Get("Authorization") == "Bearer "+token)
	})
	cfg := siteCert.config()
	cfg.NextProtos = []string{"h2", "http/1.1"}
	target := "https://" + named("site.test", serveHTTP(t, cfg, mux.ServeHTTP)) + "/app/orders"

	for _, version := range []string{"1.1", "2"} {
		put := posting("application/json", `{"password": "$(PASSWORD)", "cart": $(CART)}`)
		put.Method = http.MethodPut
		put.Version = version
		attempt := withSteps(target, sending("Authorization", "Bearer $(TOKEN)"),
			check.Step{Name: "form", URL: "login", Extract: []check.Extraction{{Name: "CSRF", Regexp: `name="csrf" value="([^"]+)`}}},
			check.Step{
				Name: "login", URL: "login", HTTP: posting("application/x-www-form-urlencoded", "csrf=$(CSRF)&password=$(PASSWORD)"),
				Extract: []check.Extraction{{Name: "TOKEN", JSON: ".tokens[*]"}, {Name: "CART", Header: "x-cart"}},
			},
			check.Step{Name: "put", URL: "/tokens/$(TOKEN)?again=$(TOKEN)", HTTP: put},
		).withPassword(password).compile()
		// The second attempt must begin without the cookies of the first.
		for range 2 {
			r := wantResult(t, attempt(t.Context()), "ok: status 200")
			var sum time.Duration
			for _, step := range *r.Steps {
				sum += step.Duration
				if step.Duration <= 0 || step.StatusCode != http.StatusOK {
					t.Errorf("got the step %+v", step)
				}
			}
			if len(*r.Steps) != 3 || sum >= r.Duration || r.Redirected {
				t.Errorf("got %+v with the steps %+v", r, *r.Steps)
			}
		}
	}
}

func TestFailureNamesItsStepAndShowsNoValue(t *testing.T) {
	t.Parallel()
	site := "http://" + serveHTTP(t, nil, func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/MARK", "/broken":
			http.Error(w, "MARK", http.StatusInternalServerError)
		case "/moved":
			http.Redirect(w, r, "/MARK/page", http.StatusFound)
		case "/long":
			io.WriteString(w, "token="+strings.Repeat("MARK", maxBody/2))
		case "/html":
			io.WriteString(w, "<p>MARK</p>")
		default:
			io.WriteString(w, `{"mark": "MARK", "lines": "MARK\nX: 1", "dots": "..", "empty": "", "null": null}`)
		}
	})
	first := check.Step{Name: "first", URL: "/", Extract: []check.Extraction{
		{Name: "M", JSON: ".mark"}, {Name: "LINES", JSON: ".lines"}, {Name: "DOTS", JSON: ".dots"},
	}}
	extract := func(url string, e check.Extraction) check.Step {
		e.Name = "V"
		return check.Step{URL: url, Extract: []check.Extraction{e}}
	}
	for _, c := range []struct {
		step check.Step
		want string
	}{
		{check.Step{URL: "/$(M)"}, `Status: step "x": got 500, want 2xx`},
		{check.Step{URL: "/moved", HTTP: check.HTTP{NoRedirects: true}}, `Status: step "x": got 302, want 2xx`},
		{check.Step{URL: "/", HTTP: requiring("ok")}, "Content: step \"x\": the body does not match `ok`"},
		{check.Step{URL: "/a/$(DOTS)/b"}, `Content: step "x": the URL: a variable makes a segment…`},
		{check.Step{URL: "/", HTTP: sending("X", "$(LINES)")}, `Content: step "x": the header X: $(LINES) has a newline…`},
		{check.Step{URL: "/", HTTP: sending("X", "$(M) $(PASSWORD)")}, `errored: step "x": the header X: $(PASSWORD) has a newline…`},
		{check.Step{URL: "http://missing.test/$(M)"}, `DNS: step "x": resolve: no such host`},
		{check.Step{URL: "http://169.254.169.254/$(M)"}, `denied: step "x" at 169.254.169.254: …`},
		{extract("/", check.Extraction{JSON: ".token"}), `Content: step "x": extract V: found no value for .token in the JSON body`},
		{extract("/", check.Extraction{JSON: ".null"}), `Content: step "x": extract V: found no value…`},
		{extract("/", check.Extraction{JSON: ".empty"}), `Content: step "x": extract V: found no value…`},
		{extract("/html", check.Extraction{JSON: ".token"}), `Content: step "x": extract V: the body is not JSON`},
		{extract("/html", check.Extraction{Regexp: "/p(x)?"}), `Content: step "x": extract V: found no value…`},
		{extract("/", check.Extraction{Header: "X"}), `Content: step "x": extract V: found no value for the header X`},
		{extract("/moved", check.Extraction{Header: "Location", Regexp: "z"}), `Content: step "x": extract V: …in the header Location…`},
		{extract("/", check.Extraction{Cookie: "c"}), `Content: step "x": extract V: found no value for the cookie c`},
		{extract("/long", check.Extraction{Regexp: "^token=(?:.{1000})"}), `Status: the target's request: got 500, want 2xx`},
		{extract("/long", check.Extraction{JSON: ".token"}), `errored: step "x": extract V is undecided…`},
	} {
		c.step.Name = "x"
		r := withSteps(site+"/broken", check.HTTP{}, first, c.step).withPassword("MARK\nMARK").want(t, c.want)
		if text := fmt.Sprintf("%+v", r); strings.Contains(text, "MARK") {
			t.Errorf("the result shows a value: %s", text)
		}
	}
}

func TestExtractedValuesAreCompleteAndLimited(t *testing.T) {
	t.Parallel()
	for body, want := range map[string]string{
		strings.Repeat(" ", maxBody-20) + "token=" + strings.Repeat("a", 40): `errored: step "x": extract V is undecided…`,
		"token=" + strings.Repeat("a", maxExtracted+1):                       `errored: step "x": extract V: …limit of 128 KiB`,
	} {
		step := check.Step{Name: "x", URL: "/", Extract: []check.Extraction{{Name: "V", Regexp: `token=(\w+)`}}}
		withSteps("http://"+serveHTTP(t, nil, page(body)), check.HTTP{}, step).want(t, want)
	}
}

func TestStepCanReadARedirectAndKeepsItsCookie(t *testing.T) {
	t.Parallel()
	var got requestLog
	site := serveRedirect(t, "/next", "a=1", got.record(page(""), "Cookie", "X-Next"))
	step := check.Step{
		Name: "x", URL: "/", HTTP: check.HTTP{NoRedirects: true, ValidStatusCodes: []int32{302}},
		Extract: []check.Extraction{{Name: "NEXT", Header: "Location"}},
	}
	withSteps(site+"/target", sending("X-Next", "$(NEXT)"), step).want(t, "ok: status 200")
	got.want(t, "/target a=1 /next")
}

func TestRedirectShowsOnlyThePathOfAStep(t *testing.T) {
	t.Parallel()
	for location, shown := range map[string]string{"/signin?next=hunter2": "/signin", "/signin/hunter2": ""} {
		site := "http://" + serveHTTP(t, nil, func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("X-Token", "hunter2")
			if r.URL.Path == "/orders" {
				http.Redirect(w, r, location, http.StatusFound)
			}
		})
		form := check.Step{Name: "form", URL: "/signin", Extract: []check.Extraction{{Name: "A", Header: "X-Token"}}}
		withSteps(site+"/orders", sending("X-A", "$(A)"), form).want(t, "ok: status 200 (after a redirect to "+site+shown+")")
	}
}

func TestStepsShareOneTimeout(t *testing.T) {
	testenv.Slow(t, "waits for timeouts")
	t.Parallel()
	site := "http://" + serveHTTP(t, nil, func(w http.ResponseWriter, r *http.Request) {
		for r.URL.Path == "/endless" && r.Context().Err() == nil {
			io.WriteString(w, ".")
			w.(http.Flusher).Flush()
			time.Sleep(10 * time.Millisecond)
		}
		time.Sleep(1200 * time.Millisecond)
	})
	c := withSteps(site, check.HTTP{}, check.Step{Name: "a", URL: "/"}, check.Step{Name: "b", URL: "/"})
	c.Timeout = 2 * time.Second
	c.want(t, `Timeout: step "b": response: timed out after 2s`)
	withSteps(site, check.HTTP{}, check.Step{Name: "a", URL: "/endless"}).wantAtTimeout(t, `Timeout: step "a": body: timed out…`)
}

func TestSlowExtractionIsErroredAndNotATimeout(t *testing.T) {
	testenv.Slow(t, "uses a second of CPU time")
	t.Parallel()
	step := check.Step{Name: "x", URL: "/", Extract: []check.Extraction{{Name: "V", Regexp: `(.{1000}.{1000})b`}}}
	c := withSteps("http://"+serveHTTP(t, nil, page(strings.Repeat("a", maxBody))), check.HTTP{}, step)
	c.wantAtTimeout(t, `errored: step "x": the assertions took too long…`)
}

func TestVariablesDoNotFollowARedirectToAnotherOrigin(t *testing.T) {
	t.Parallel()
	var got requestLog
	other := "http://" + serveHTTP(t, nil, got.record(page(""), "X-Plain", "X-Fixed"))
	for _, code := range []int{302, 307, 308} {
		site := "http://" + serveHTTP(t, nil, func(w http.ResponseWriter, r *http.Request) {
			switch r.URL.Path {
			case "/here":
				http.Redirect(w, r, "/done", code)
			case "/away":
				http.Redirect(w, r, other, code)
			default:
				got.record(page(""), "X-Plain")(w, r)
			}
		})
		h := sending("X-Plain", "$(PASSWORD)", "X-Fixed", "fixed")
		h.Body = "$(PASSWORD)"
		asStep := withSteps(other+"/target", check.HTTP{}, check.Step{Name: "x", URL: site + "/away", HTTP: h}).withPassword("MARK")
		asTarget := withHTTP(site+"/away", h).withPassword("MARK")
		if code == http.StatusFound {
			asTarget.want(t, redirected200)
			asStep.want(t, "ok: status 200")
			got.want(t, "/ fixed", "/ fixed", "/target")
			continue
		}
		asTarget.want(t, "Status: got 30… to another origin, but a body with a variable goes only to its own")
		asStep.want(t, `Status: step "x" at 127.0.0.1: got 30… to another origin…`)
		withHTTP(site+"/here", h).withPassword("MARK").want(t, redirected200)
		got.want(t, "/done MARK MARK")
	}
}

func TestBodyWithVariableDoesNotFollowRedirectToHTTPS(t *testing.T) {
	t.Parallel()
	var got requestLog
	secure := "https://" + named("site.test", serveHTTP(t, siteTLS, got.record(page(""))))
	site := "http://" + named("site.test", serveHTTP(t, nil, func(w http.ResponseWriter, r *http.Request) {
		http.Redirect(w, r, secure, http.StatusPermanentRedirect)
	}))
	h := posting("text/plain", "$(PASSWORD)")
	withHTTP(site, h).withPassword("MARK").want(t, "Status: got 308 to another origin…")
	asStep := withSteps(secure, check.HTTP{}, check.Step{Name: "x", URL: site, HTTP: h}).withPassword("MARK")
	asStep.want(t, `Status: step "x" at 127.0.0.1: got 308 to another origin…`)
	withHTTP(site, posting("text/plain", "fixed")).withPassword("MARK").want(t, redirected200)
	got.want(t, "/ fixed")
}

func TestCheckWithoutVariablesSendsReferencesUnchanged(t *testing.T) {
	t.Parallel()
	var got requestLog
	site := "http://" + serveHTTP(t, nil, got.record(page("")))
	h := posting("application/json", "$(A) $$(A)")
	withSteps(site, h, check.Step{Name: "x", URL: "/$(A)", HTTP: h}).want(t, "ok: status 200")
	got.want(t, "/$(A) $(A) $$(A)", "/ $(A) $$(A)")
}

func TestStepAtAnotherOriginGetsNothingOfTheTarget(t *testing.T) {
	t.Parallel()
	var got requestLog
	serveTLS := func(id *identity) string {
		cfg := id.config()
		cfg.ClientAuth = tls.RequestClientCert
		return serveHTTP(t, cfg, func(w http.ResponseWriter, r *http.Request) {
			r.Host, _, _ = strings.Cut(r.Host, ":")
			r.Header.Set("Handshake", fmt.Sprint(r.TLS.ServerName, "/", len(r.TLS.PeerCertificates)))
			w.Header().Set("Set-Cookie", "from="+r.Host)
			got.record(page(""), "Host", "Handshake", "Cookie", "X-Key")(w, r)
		})
	}
	privateCA := (*identity)(nil).issue("Private CA", 1000*day)
	client := privateCA.issue("client", 90*day, "client")
	target := "https://" + serveTLS(privateCA.issue("site", 90*day, "inner.test"))
	other := "https://" + named("other.test", serveTLS(testCA.issue("other", 5*day+time.Hour, "other.test")))
	withSteps(target, sending("Host", "site.test", "X-Key", "target"),
		check.Step{Name: "here", URL: "/here"},
		check.Step{Name: "there", URL: other + "/there", HTTP: sending("X-Key", "step")},
	).withTLS(check.TLS{ServerName: "inner.test"}, "ca.crt", privateCA.certPEM(), "tls.crt", client.certPEM(), "tls.key", client.keyPEM()).
		want(t, "warning CertificateExpires: the certificate of other.test expires in 5 days…")
	got.want(t, "/here site.test inner.test/1", "/there other.test other.test/0 step", "/ site.test inner.test/1 from=site.test target")
}

func TestAddressOfAResultIsNeverThatOfAStepElsewhere(t *testing.T) {
	t.Parallel()
	target := "http://" + closedPort(t)
	r := withSteps(target, check.HTTP{}, check.Step{Name: "x", URL: "http://" + closedPort(t)}).
		want(t, `Refused: step "x" at 127.0.0.1: connect: connection refused`)
	if r.Address != "" || r.FailedPhase != "" {
		t.Errorf("a trace would go to the target's port: %+v", r)
	}
	r = withSteps(target, check.HTTP{}, check.Step{Name: "x", URL: "/"}).want(t, `Refused: step "x": connect: connection refused`)
	if r.Address != "127.0.0.1" || r.FailedPhase != check.PhaseConnect {
		t.Errorf("no trace would begin: %+v", r)
	}
}

func TestStepElsewhereDoesNotMakeADeniedAddressCount(t *testing.T) {
	t.Parallel()
	names.Store("half-denied.test", "127.0.0.1 127.0.0.2")
	target := "http://" + named("half-denied.test", serveHTTP(t, nil, page("")))
	c := withSteps(target, check.HTTP{}, check.Step{Name: "x", URL: "http://" + serveHTTP(t, nil, page(""))})
	c.Addresses = check.AllAddresses
	c.from(newNode(Config{Allow: []string{"127.0.0.1"}})).want(t, "ok: 127.0.0.1: status 200; probed 1 of 2 addresses")
}

func TestStepsAtTheTargetsOriginShareItsLogin(t *testing.T) {
	t.Parallel()
	var got requestLog
	other := "http://" + serveHTTP(t, nil, got.record(page(""), "Authorization"))
	site := "http://" + serveHTTP(t, nil, got.record(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("X-Code", "code")
		if r.URL.Path == "/away" {
			http.Redirect(w, r, other+"/landed", http.StatusFound)
		}
	}, "Authorization"))
	own := check.HTTP{BasicAuth: &check.BasicAuth{Username: "step", Password: "$(CODE)"}}
	withSteps(site+"/target", check.HTTP{BasicAuth: &check.BasicAuth{Username: "ann", Password: "$(CODE)"}},
		check.Step{Name: "before the variable", URL: "/code", Extract: []check.Extraction{{Name: "CODE", Header: "X-Code"}}},
		check.Step{Name: "shared", URL: "/away"},
		check.Step{Name: "own header", URL: "/header", HTTP: sending("authorization", "Token t")},
		check.Step{Name: "own login", URL: "/away", HTTP: own},
		check.Step{Name: "elsewhere", URL: other + "/other"},
		check.Step{Name: "own login elsewhere", URL: other + "/other", HTTP: own},
	).want(t, "ok: status 200")
	ann, step := basicHeader("ann", "code"), basicHeader("step", "code")
	got.want(t, "/code", "/away "+ann, "/landed", "/header Token t", "/away "+step, "/landed", "/other", "/other "+step, "/target "+ann)
}

func TestStepsShareTheTokenAndReplaceARevokedOne(t *testing.T) {
	t.Parallel()
	var issuer tokenIssuer
	c := issuer.check(t)
	c.HTTPSteps = []check.Step{{Name: "a", URL: "/a"}, {Name: "b", URL: "/b"}}
	attempt := c.compile()
	wantResult(t, attempt(t.Context()), "ok: status 200")
	issuer.wantRequests(t, 1)
	issuer.revoke()
	wantResult(t, attempt(t.Context()), "ok: status 200")
	issuer.wantRequests(t, 2)
}

func TestFailedLoginNamesItsStep(t *testing.T) {
	t.Parallel()
	site := "http://" + serveHTTP(t, nil, respondsWith(http.StatusUnauthorized, ""))
	for c, want := range map[*testCheck]string{
		new(withBasicAuth(site, "ann", "wrong")):      `Login: step "x": got 401…`,
		new(withOAuth(site, "http://"+closedPort(t))): `Login: step "x": token server: connect: connection refused`,
	} {
		c.HTTPSteps = []check.Step{{Name: "x", URL: "/"}}
		c.want(t, want)
	}
}

func TestFlowThatEndsOnItsLoginPageIsMarked(t *testing.T) {
	t.Parallel()
	site := "http://" + serveHTTP(t, nil, func(w http.ResponseWriter, r *http.Request) {
		if to := r.URL.Query().Get("to"); to != "" {
			http.Redirect(w, r, to, http.StatusFound)
		}
	})
	form := check.Step{Name: "form", URL: "/start?to=/signin"}
	login := check.Step{Name: "login", URL: "/session?to=/home", HTTP: posting("text/plain", "a")}
	for path, want := range map[string]bool{
		"/orders?to=/signin": true, "/orders?to=/session/?next=1": true, "/orders?to=/signin%3Bjsessionid=1": true,
		"/orders": false, "/orders?to=/home": false, "/start?to=/start/": false,
	} {
		if r := withSteps(site+path, check.HTTP{}, form, login).want(t, "ok: …"); r.PassedElsewhere != want {
			t.Errorf("%s: got %+v, want PassedElsewhere=%t", path, r, want)
		}
	}
}
