package handler

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/check"
)

// loginSecret has the characters that the styles of a token request treat differently. Only secret
// values contain "MARK".
const loginSecret = `MARK+/= &"%:é`

// withPassword gives the check the variable PASSWORD, from a Secret.
func (c testCheck) withPassword(value string) testCheck {
	c.Env = []check.EnvVar{{Name: "PASSWORD", Secret: &check.SecretKeyRef{Name: "login", Key: "password"}}}
	if c.secrets == nil {
		c.secrets = map[string][]byte{}
	}
	c.secrets["login/password"] = []byte(value)
	return c
}

func withBasicAuth(target, username, password string) testCheck {
	return withHTTP(target, check.HTTP{BasicAuth: &check.BasicAuth{Username: username, Password: "$(PASSWORD)"}}).withPassword(password)
}

func withOAuth(target, tokenURL string) testCheck {
	login := &check.OAuth2{TokenURL: tokenURL, ClientID: "muster", ClientSecret: "$(PASSWORD)"}
	return withHTTP(target, check.HTTP{OAuth2: login}).withPassword(loginSecret)
}

func respondsWith(status int, body string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(status)
		io.WriteString(w, body)
	}
}

// tokenIssuer is a token server with an API. The API accepts the tokens that were issued after the
// last call of revoke.
type tokenIssuer struct {
	// fields is added to the JSON of each token.
	fields string
	// before is called first for each token request, unless it is nil. It returns false if it has
	// responded itself.
	before func(w http.ResponseWriter, r *http.Request, number int64) bool
	// refuse responds to a token that the API does not accept. The default is a 401.
	refuse http.HandlerFunc

	requests, revoked, calls atomic.Int64
}

func (s *tokenIssuer) revoke() { s.revoked.Store(s.requests.Load()) }

func (s *tokenIssuer) token(w http.ResponseWriter, r *http.Request) {
	number := s.requests.Add(1)
	r.ParseForm()
	if s.before == nil || s.before(w, r, number) {
		fmt.Fprintf(w, `{"access_token": "MARK%d"%s}`, number, s.fields)
	}
}

func (s *tokenIssuer) api(w http.ResponseWriter, r *http.Request) {
	s.calls.Add(1)
	var number int64
	fmt.Sscanf(r.Header.Get("Authorization"), "Bearer MARK%d", &number)
	switch {
	case r.URL.Path == "/signin":
	case r.URL.Path == "/moved":
		http.Redirect(w, r, "/", http.StatusFound)
	case number > s.revoked.Load() && !strings.HasPrefix(r.URL.Path, "/closed"):
		w.Header().Set("X-User", "ada")
	case s.refuse != nil:
		s.refuse(w, r)
	default:
		http.Error(w, r.Header.Get("Authorization"), http.StatusUnauthorized)
	}
}

func (s *tokenIssuer) check(t *testing.T) testCheck {
	return withOAuth("http://"+serveHTTP(t, nil, s.api), "http://"+serveHTTP(t, nil, s.token))
}

func (s *tokenIssuer) wantRequests(t *testing.T, want int64) {
	t.Helper()
	if got := s.requests.Load(); got != want {
		t.Errorf("got %d token requests, want %d", got, want)
	}
}

// compileForPaths returns a function that probes a path of the target. All calls share one Probe,
// as the targets of a check do.
func (c testCheck) compileForPaths(timeout time.Duration) func(ctx context.Context, path string) *check.Attempt {
	c.Timeout = timeout
	p := newNode(Config{}).Compile(check.HandlerHTTP, &c.Probe, c.secrets)
	return func(ctx context.Context, path string) *check.Attempt {
		return p.Attempt(ctx, new(must(check.ParseTarget(c.target+path))))
	}
}

func TestBasicAuthSendsThePasswordUnchangedOrIsErrored(t *testing.T) {
	target := "http://" + serveHTTP(t, nil, func(w http.ResponseWriter, r *http.Request) {
		name, password, _ := r.BasicAuth()
		switch {
		case name == "guest":
			http.Error(w, password, http.StatusForbidden)
		case name != "ada" || password != loginSecret:
			http.Error(w, password, http.StatusUnauthorized)
		}
	})
	withBasicAuth(target, "ada", loginSecret).want(t, "ok: status 200")
	withBasicAuth(target, "ada", "MARK").want(t, "Login: got 401, want 2xx")
	withBasicAuth(target, "guest", loginSecret).want(t, "Login: got 403, want 2xx")
	withBasicAuth(target, "ada", "MARK\n").
		want(t, "errored: basicAuth.password: $(PASSWORD) must not contain control characters, such as a newline at its end")
	withBasicAuth(target, "$(PASSWORD)", "a:b").want(t, "errored: basicAuth.username: $(PASSWORD) must not contain a colon")

	expectsRefusal := withBasicAuth(target, "ada", "MARK")
	expectsRefusal.HTTP.ValidStatusCodes = []int32{401}
	expectsRefusal.want(t, "ok: status 401")
}

func TestLoginFollowsARedirectOnlyWithinItsOrigin(t *testing.T) {
	site := func(w http.ResponseWriter, r *http.Request) {
		if to := r.URL.Query().Get("to"); to != "" {
			http.Redirect(w, r, to, http.StatusTemporaryRedirect)
		} else if r.Header.Get("Authorization") == "" {
			w.WriteHeader(http.StatusUnauthorized)
		}
	}
	own := serveHTTP(t, nil, site)
	issuer := new(tokenIssuer)
	tokenURL := "http://" + serveHTTP(t, nil, issuer.token)
	const withheld = "Status: got 401, want 2xx; the login goes only to the scheme, host and port of its own URL (after a redirect…"
	for to, want := range map[string]string{
		"/page":                                  "ok: …",
		"http://" + named("other.test", own):     withheld,
		"http://" + serveHTTP(t, nil, site):      withheld,
		"https://" + serveHTTP(t, siteTLS, site): withheld,
	} {
		target := "http://" + own + "/?to=" + url.QueryEscape(to)
		withBasicAuth(target, "ada", loginSecret).want(t, want)
		withOAuth(target, tokenURL).want(t, want)
	}
	issuer.wantRequests(t, 4)
}

func TestTokenRequestCarriesEachFieldInItsStyle(t *testing.T) {
	escaped := url.QueryEscape(loginSecret)
	for style, want := range map[check.AuthStyle][4]string{
		"":                  {"muster", escaped, "", ""},
		check.AuthHeader:    {"muster", escaped, "", ""},
		check.AuthRawHeader: {"muster", loginSecret, "", ""},
		check.AuthBody:      {"", "", "muster", loginSecret},
	} {
		issuer := &tokenIssuer{before: func(_ http.ResponseWriter, r *http.Request, _ int64) bool {
			name, password, _ := r.BasicAuth()
			form := r.PostForm
			if got := [4]string{name, password, form.Get("client_id"), form.Get("client_secret")}; got != want {
				t.Errorf("style %q: got the credentials %q, want %q", style, got, want)
			}
			got := [...]string{form.Get("grant_type"), form.Get("scope"), form.Get("audience"), r.URL.EscapedPath(), r.URL.Query().Get("key")}
			path := "/" + strings.ReplaceAll(url.QueryEscape(loginSecret), "+", "%20")
			if got != [...]string{"client_credentials", "read " + loginSecret, loginSecret, path, loginSecret} {
				t.Errorf("style %q: got the fields %q", style, got)
			}
			return true
		}}
		c := issuer.check(t)
		login := c.HTTP.OAuth2
		login.AuthStyle = style
		login.TokenURL += "/$(PASSWORD)?key=$(PASSWORD)"
		login.Scopes = []string{"read", "$(PASSWORD)"}
		login.EndpointParams = map[string]string{"audience": "$(PASSWORD)"}
		c.want(t, "ok: status 200")
	}
}

// x/oauth2 0.37.0 refuses a response with "expires_in": 3600.0, and never reuses a token that lives
// for 10 s or less. It also reads JSON as a form if its type is text/plain, as it is here. Source:
// internal/token.go and token.go of that module.
func TestTokenIsReusedWhateverTheFormOfItsExpiry(t *testing.T) {
	for _, expiry := range []string{"", "0", "-1", "null", "9", "3600", "3600.0", `"3600"`, "99999999999"} {
		issuer := new(tokenIssuer)
		if expiry != "" {
			issuer.fields = `, "expires_in": ` + expiry
		}
		attempt := issuer.check(t).compile()
		for range 3 {
			wantResult(t, attempt(t.Context()), "ok: status 200")
		}
		if got := issuer.requests.Load(); got != 1 {
			t.Errorf("expires_in %s: got %d token requests, want 1", expiry, got)
		}
	}
}

func TestExpiredTokenIsReplacedWithoutARefusal(t *testing.T) {
	t.Parallel()
	issuer := &tokenIssuer{fields: `, "expires_in": 1`}
	attempt := issuer.check(t).compile()
	wantResult(t, attempt(t.Context()), "ok: status 200")
	time.Sleep(time.Second)
	wantResult(t, attempt(t.Context()), "ok: status 200")
	issuer.wantRequests(t, 2)
}

func TestRevokedTokenCausesNoFailure(t *testing.T) {
	issuer := new(tokenIssuer)
	attempt := issuer.check(t).compileForPaths(patience)
	for round := range int64(3) {
		var running sync.WaitGroup
		for i := range 20 {
			running.Go(func() { wantResult(t, attempt(t.Context(), fmt.Sprint("/", i)), "ok: status 200") })
		}
		running.Wait()
		issuer.wantRequests(t, round+1)
		issuer.revoke()
	}
}

func TestTokenBelongsToItsCredentials(t *testing.T) {
	issuer := new(tokenIssuer)
	c := issuer.check(t)
	c.Timeout = patience
	p := newNode(Config{}).Compile(check.HandlerHTTP, &c.Probe, c.secrets)
	login := must(p.compileLogin(c.HTTP))
	var headers []string
	p.run = func(a *attempt) error {
		for _, password := range []string{"first", "second", "first"} {
			sent, _ := login.authorize(a, map[string]string{"PASSWORD": password})
			headers = append(headers, sent.header)
		}
		return nil
	}
	p.Attempt(t.Context(), new(must(check.ParseTarget(c.target))))
	if got := strings.Join(headers, ", "); got != "Bearer MARK1, Bearer MARK2, Bearer MARK1" {
		t.Errorf("got %s", got)
	}
}

func TestFailedTokenRequestCountsOnceForEachTarget(t *testing.T) {
	issuer := &tokenIssuer{before: func(w http.ResponseWriter, _ *http.Request, number int64) bool {
		if number == 1 {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
		return number > 1
	}}
	attempt := issuer.check(t).compileForPaths(patience)
	for i := range 1000 {
		wantResult(t, attempt(t.Context(), fmt.Sprint("/", i)), "Login: the token server responds with 503")
	}
	issuer.wantRequests(t, 1)
	wantResult(t, attempt(t.Context(), "/7"), "ok: status 200")
	wantResult(t, attempt(t.Context(), "/8"), "ok: status 200")
	issuer.wantRequests(t, 2)
}

// This test is not parallel. Under the race detector, its burst of attempts would starve the
// others, and they would starve it.
func TestHangingTokenServerGetsOneRequestForAllTargets(t *testing.T) {
	issuer := &tokenIssuer{before: func(http.ResponseWriter, *http.Request, int64) bool {
		<-t.Context().Done()
		return false
	}}
	attempt := issuer.check(t).compileForPaths(time.Second)
	var running sync.WaitGroup
	for i := range 100 {
		running.Go(func() { wantResult(t, attempt(t.Context(), fmt.Sprint("/", i)), "Login: … 1s") })
	}
	running.Wait()
	issuer.wantRequests(t, 1)
}

func TestCanceledAttemptDoesNotFailTheOthers(t *testing.T) {
	issuer := &tokenIssuer{before: func(_ http.ResponseWriter, r *http.Request, number int64) bool {
		if number == 1 {
			<-r.Context().Done()
		}
		return true
	}}
	attempt := issuer.check(t).compileForPaths(patience)
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { attempt(ctx, "/canceled") })
	waitFor(t, "the first token request", func() bool { return issuer.requests.Load() == 1 })
	for i := range 10 {
		running.Go(func() { wantResult(t, attempt(t.Context(), fmt.Sprint("/", i)), "ok: status 200") })
	}
	time.AfterFunc(20*time.Millisecond, cancel)
	running.Wait()
	issuer.wantRequests(t, 2)
}

func TestTokenServerDecidesTheOutcomeAndShowsNoText(t *testing.T) {
	const responds = "Login: the token server responds with "
	const broken = "Login: token server: "
	server := func(status int, body string) string { return "http://" + serveHTTP(t, nil, respondsWith(status, body)) }
	untrusted := (*identity)(nil).issue("MARK", day, "127.0.0.1").config()
	for _, c := range []struct{ tokenURL, want string }{
		{server(500, "MARK"), responds + "500"},
		{server(503, `{"error": "invalid_client"}`), responds + "503 (invalid_client)…"},
		{server(400, `{"error": "temporarily_unavailable"}`), responds + "400 (temporarily_unavailable)"},
		{server(429, ""), responds + "429"},
		{server(404, "MARK"), responds + "404"},
		{server(200, "<p>MARK</p>"), responds + "200, and without a token"},
		{server(200, `{"access_token": ""}`), responds + "200, and without a token"},
		{server(200, `{"access_token": "MARK\r\nX: y"}`), "Login: the token server sent a token with control characters"},
		{server(401, `{"error": "invalid_client", "error_description": "MARK"}`), responds + "401 (invalid_client): check clientID, …"},
		{server(400, `{"error": "invalid_scope"}`), responds + "400 (invalid_scope)"},
		{server(403, `{"error": "MARK"}`), responds + "403"},
		{server(200, `{"error": "MARK"}`), responds + "200, and without a token"},
		{"http://" + serve(t, repeats("HTTP/1.1 200 OK\r\n\r\n", "MARK")), broken + "body: larger than 64 KiB"},
		{"http://" + serve(t, hangs(t, "HTTP/1.1 401 No\r\n\r\nMARK")), responds + "401"},
		{"http://" + serve(t, says("MARK\r\n")), broken + "response: invalid status line"},
		{"http://" + closedPort(t), broken + "connect: connection refused"},
		{"http://missing.test", broken + "resolve: no such host"},
		{"https://" + serveHTTP(t, untrusted, page("")), broken + "the issuer is unknown; …"},
		{"http://169.254.169.254", "denied: token server: 169.254.169.254 is denied…"},
	} {
		r := withOAuth("http://"+closedPort(t), c.tokenURL).want(t, c.want)
		onlyVerdict := check.Attempt{Time: r.Time, Duration: r.Duration, Outcome: r.Outcome, Reason: r.Reason, Message: r.Message}
		if *r != onlyVerdict || strings.Contains(r.Message, "MARK") {
			t.Errorf("the result describes the token server: %+v", r)
		}
	}
}

func TestTokenRequestIsRepeatedOnlyAtItsOwnOrigin(t *testing.T) {
	issuer := new(tokenIssuer)
	c := issuer.check(t)
	elsewhere := c.HTTP.OAuth2.TokenURL
	own := "http://" + serveHTTP(t, nil, func(w http.ResponseWriter, r *http.Request) {
		to := map[string]string{"/moved": "/token", "/away": elsewhere, "/loop": "/loop"}[r.URL.Path]
		if to != "" {
			http.Redirect(w, r, to, http.StatusTemporaryRedirect)
		} else if r.PostFormValue("client_secret") == loginSecret {
			issuer.token(w, r)
		}
	})
	const stops = "Login: the token server redirects with 307: tokenURL must be the final URL"
	c.HTTP.OAuth2.AuthStyle = check.AuthBody
	for path, want := range map[string]string{"/moved": "ok: status 200", "/away": stops, "/loop": stops} {
		c.HTTP.OAuth2.TokenURL = own + path
		c.want(t, want)
	}
	issuer.wantRequests(t, 1)
}

func TestTokenServerGetsTheRootsAndTheClientCertificateButNotTheTargetsName(t *testing.T) {
	privateCA := (*identity)(nil).issue("Private CA", 1000*day)
	client := privateCA.issue("client", 90*day, "client.test")
	for _, ca := range []*identity{privateCA, testCA} {
		issuer := new(tokenIssuer)
		// This certificate would cause a warning at a target.
		cfg := ca.issue("login", day, "login.test").config()
		cfg.ClientAuth = tls.RequireAnyClientCert
		target := "https://" + serveHTTP(t, privateCA.issue("api", 90*day, "api.test").config(), issuer.api)
		c := withOAuth(target, "https://"+named("login.test", serveHTTP(t, cfg, issuer.token))).
			withTLS(check.TLS{ServerName: "api.test"}, "ca.crt", privateCA.certPEM(), "tls.crt", client.certPEM(), "tls.key", client.keyPEM()).
			withPassword(loginSecret)
		c.want(t, "ok: status 200")
	}
}

func TestTargetsChoiceOfAddressesDoesNotApplyToTheTokenServer(t *testing.T) {
	issuer := new(tokenIssuer)
	c := withOAuth("http://"+serveHTTPOn(t, listen(t, "::1"), nil, issuer.api), "http://"+serveHTTP(t, nil, issuer.token))
	c.IPFamily = check.IPv6
	c.Addresses = check.AllAddresses
	c.want(t, "ok: status 200…")
}

func TestTokenRequestUsesTheProxy(t *testing.T) {
	issuer := new(tokenIssuer)
	proxy := serveHTTP(t, nil, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Host == "login.test" {
			issuer.token(w, r)
		} else {
			issuer.api(w, r)
		}
	})
	c := withOAuth("http://api.test", "http://login.test/token")
	c.from(newNode(Config{Proxy: "http://" + proxy})).want(t, "ok: status 200")
	c.from(newNode(Config{Proxy: "http://" + closedPort(t)})).want(t, "errored: token server: the proxy of --check-proxy: …")
}

// This test is not parallel, because it bounds the time of an attempt.
func TestSlowTokenServerIsNotTheTargetsFault(t *testing.T) {
	const delay = 600 * time.Millisecond
	issuer := &tokenIssuer{before: func(http.ResponseWriter, *http.Request, int64) bool {
		time.Sleep(delay)
		return true
	}}
	c := issuer.check(t)
	c.WarnAfter = delay
	r := c.want(t, "ok: status 200")
	if sum := r.Phases.Resolve + r.Phases.Connect + r.Phases.Processing; r.Duration >= delay || sum >= delay {
		t.Errorf("the result includes the token request: %+v", r)
	}
	c.target = "http://" + serve(t, hangs(t, ""))
	c.Timeout = time.Second
	c.want(t, "Login: … 1s")
}

func TestRefusalHasTheReasonLoginOnlyWithCredentials(t *testing.T) {
	t.Parallel()
	for status, reason := range map[int]string{401: "Login", 403: "Login", 404: "Status", 503: "Status"} {
		address := serveHTTP(t, nil, func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path != "/signin" {
				w.WriteHeader(status)
			}
		})
		site := "http://" + address
		bearer := sending("Authorization", "Bearer a")
		form := posting("application/x-www-form-urlencoded", "password=a")
		for _, c := range []testCheck{
			withBasicAuth(site, "ada", "a"),
			withOAuth(site, "http://"+serveHTTP(t, nil, new(tokenIssuer).token)),
			withHTTP(site, bearer),
			withSteps(site, check.HTTP{}, check.Step{Name: "refused", URL: "/", HTTP: form}),
			withSteps(site, check.HTTP{}, check.Step{Name: "gives no session", URL: "/signin", HTTP: form}),
			{target: "ws://" + address, Probe: check.Probe{WebSocket: &check.WebSocket{Headers: bearer.Headers}}},
		} {
			c.want(t, fmt.Sprintf("%s: …got %d, …", reason, status))
		}
		withSteps(site, sending("X-Tenant", "a"), check.Step{Name: "x", URL: "/signin"}).want(t, "Status: …")
		testCheck{target: "ws://" + address}.want(t, "Status: …")
	}
}

func TestUnusableNameFromAServerFailsTheAttempt(t *testing.T) {
	step := check.Step{Name: "x", URL: "/", Extract: []check.Extraction{{Name: "NAME", Regexp: ".+"}}}
	withSteps("http://"+serveHTTP(t, nil, page("a:b")), check.HTTP{BasicAuth: &check.BasicAuth{Username: "$(NAME)"}}, step).
		want(t, "Content: the target's request: basicAuth.username: $(NAME) must not contain a colon")
}
