package handler

import (
	"crypto/rand"
	"fmt"
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestOnlyCredentialsStayBehindAtRedirect(t *testing.T) {
	t.Parallel()
	other := named("other.test", serveHTTP(t, nil, func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, r.Host, slices.Sorted(maps.Keys(r.Header)), r.Header["User-Agent"], r.Header["X-Tenant"])
	}))
	h := requiring("^" + regexp.QuoteMeta(other+"[Accept Accept-Language Connection User-Agent X-Tenant] [mine] [mine]") + "$")
	for name := range strings.FieldsSeq(`user-agent Accept-Language X-Tenant
		host authorization Cookie Proxy-Authorization X-Api-Key apikey PRIVATE-TOKEN CF-Access-Client-Secret X-Password X-Session-Id X-CSRF
		X-Pwd X-PSK X-Hmac X-Sig X-OTP X-SID X-Access-Code`) {
		h.Headers = append(h.Headers, check.Header{Name: name, Value: "mine"})
	}
	for _, name := range []string{"X-Tenant", "X-Harmless"} {
		h.Headers = append(h.Headers, check.Header{Name: name, Secret: &check.SecretKeyRef{Name: "api", Key: "value"}})
	}
	c := withHTTP("http://"+serveHTTP(t, nil, redirectTo("http://"+other)), h)
	c.secrets = map[string][]byte{"api/value": []byte("private")}
	c.want(t, "ok: …")
}

func TestHeadersOfBodyAreDroppedWithIt(t *testing.T) {
	t.Parallel()
	end := "http://" + serveHTTP(t, nil, func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.Header["Content-Type"]) })
	second := "http://" + serveHTTP(t, nil, redirectTo(end))
	for _, tc := range []struct {
		method, body string
		code         int
		next, want   string
	}{
		{"POST", "x", 307, end, "text/plain"},
		{"POST", "x", 303, end, ""},
		{"POST", "x", 301, second, ""},
		{"GET", "x", 302, end, ""},
		{"GET", "", 302, end, "text/plain"},
	} {
		h := requiring(`^\[` + tc.want + `\]$`)
		h.Method, h.Body, h.Headers = tc.method, tc.body, []check.Header{{Name: "content-type", Value: "text/plain"}}
		withHTTP("http://"+serveHTTP(t, nil, http.RedirectHandler(tc.next, tc.code).ServeHTTP), h).want(t, "ok: …")
	}
}

func TestVersionJudgesOnlyTheLastResponse(t *testing.T) {
	t.Parallel()
	modern := "https://" + serveHTTP(t, offering("h2"), page(""))
	old := "https://" + serveHTTP(t, offering("http/1.1"), page(""))
	for _, protocols := range [][]string{nil, {"http/1.1"}, {"h2"}} {
		via := func(end string) testCheck {
			return withHTTP("https://"+serveHTTP(t, offering(protocols...), redirectTo(end)), check.HTTP{Version: "2"})
		}
		via(modern).want(t, "ok: status 200 (after a redirect to "+modern+")")
		via(old).want(t, "TLS: …the server does not choose HTTP/2 (after a redirect to "+old+")")
	}
}

func TestEveryOutcomeNamesTheLastURL(t *testing.T) {
	t.Parallel()
	end := "http://" + named("other.test", serveHTTP(t, nil, page("Sign in"))) + "/login"
	target := "http://" + serveHTTP(t, nil, redirectTo(end))
	slow := testCheck{target: target, Probe: check.Probe{WarnAfter: time.Nanosecond}}
	for want, c := range map[string]testCheck{
		"ok: status 200": {target: target}, "warning Slow: …": slow, "Content: …": withHTTP(target, requiring("Shop")),
	} {
		if r := c.want(t, want+" (after a redirect to "+end+")"); r.LastURL != end {
			t.Errorf("%s: got the last URL %q, want %q", want, r.LastURL, end)
		}
	}
	if r := (testCheck{target: end}).want(t, "ok: status 200"); r.LastURL != "" {
		t.Errorf("got the last URL %q without a redirect", r.LastURL)
	}
}

// The exact message also proves that a new token in each attempt does not change the result.
func TestLastURLHasNoTokens(t *testing.T) {
	t.Parallel()
	address := named("other.test", serveHTTP(t, nil, page("")))
	for path, want := range map[string]string{
		"/auth?state=TOKEN#TOKEN":          "/auth",
		"/login;jsessionid=TOKEN/form":     "/login/form",
		"/interaction/TOKEN/login":         "/interaction/*/login",
		"/(S(TOKEN))/login.aspx":           "/(S(*))/login.aspx",
		"/" + strings.Repeat("aB", 16):     "/*",
		"/s/opensesame":                    "/s/*",
		"/realms/shop/openid-connect/auth": "/realms/shop/openid-connect/auth",
		strings.Repeat("/a", 1000):         "/a/a/a…",
	} {
		location := strings.ReplaceAll("http://user:TOKEN@"+address+path, "TOKEN", rand.Text()+"7")
		c := testCheck{target: serveRedirect(t, location, "id=opensesame", nil)}
		if r := c.want(t, "ok: status 200 (after a redirect to http://"+address+want+")"); len(r.LastURL) > check.MaxLastURL {
			t.Errorf("the last URL has %d bytes", len(r.LastURL))
		}
	}
}

func TestCheckWithSecretShowsOnlyAHostThatTheTargetCannotChoose(t *testing.T) {
	t.Parallel()
	const secret = "opensesame"
	plain := serveHTTP(t, nil, page(""))
	secure := serveHTTP(t, testCA.issue("login", 90*day, "other.test", "*.other.test").config(), page(""))
	for origin, isShown := range map[string]bool{
		"http://" + named("www.site.test", plain):        true,
		"https://" + named("other.test", secure):         true,
		"http://" + named(secret+".test", plain):         false,
		"https://" + named(secret+".other.test", secure): false,
	} {
		want := "ok: status 200 (after a redirect)"
		if isShown {
			want = "ok: status 200 (after a redirect to " + origin + ")"
		}
		target := "http://" + named("site.test", serveHTTP(t, nil, redirectTo(origin+"/"+secret)))
		if r := withSecretHeader(target, secret, check.HTTP{}).want(t, want); strings.Contains(r.LastURL, secret) {
			t.Errorf("got the last URL %s", r.LastURL)
		}
	}
}

func TestPassIsFromElsewhereIfOnlyTheStatusOfAnotherHostIsJudged(t *testing.T) {
	t.Parallel()
	end := serveHTTP(t, nil, page("Shop"))
	for name, tc := range map[string]struct {
		from, to string
		settings check.HTTP
		want     bool
	}{
		"other host":       {"site.test", "other.test", check.HTTP{}, true},
		"subdomain":        {"site.test", "login.site.test", check.HTTP{}, true},
		"similar prefix":   {"site.test", "wwwsite.test", check.HTTP{}, true},
		"only a status":    {"site.test", "other.test", check.HTTP{ValidStatusCodes: []int32{200}}, true},
		"other port":       {"site.test", "site.test", check.HTTP{}, false},
		"to www":           {"site.test", "WWW.Site.test.", check.HTTP{}, false},
		"from www":         {"www.site.test", "site.test", check.HTTP{}, false},
		"Host header":      {"127.0.0.1", "site.test", check.HTTP{Headers: []check.Header{{Name: "Host", Value: "site.test:80"}}}, false},
		"body assertion":   {"site.test", "other.test", requiring("Shop"), false},
		"header assertion": {"site.test", "other.test", check.HTTP{FailIfHeaderNotMatches: []check.HeaderMatch{{Header: "Date"}}}, false},
		"forbidden text":   {"site.test", "other.test", check.HTTP{FailIfBodyMatchesRegexp: []string{"Fatal"}}, true},
		"failure":          {"site.test", "other.test", check.HTTP{ValidStatusCodes: []int32{204}}, false},
		"no redirects":     {"site.test", "other.test", check.HTTP{NoRedirects: true, ValidStatusCodes: []int32{302}}, false},
	} {
		target := "http://" + named(tc.from, serveHTTP(t, nil, redirectTo("http://"+named(tc.to, end))))
		r := withHTTP(target, tc.settings).run()
		if r.PassedElsewhere != tc.want || r.StatusCode == 0 {
			t.Errorf("%s: got %+v, want PassedElsewhere=%t", name, r, tc.want)
		}
	}
}

func TestRefusalAfterRedirectSaysThatCredentialsStayedBehind(t *testing.T) {
	t.Parallel()
	refuses := "http://" + serveHTTP(t, nil, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusUnauthorized) })
	redirects := "http://" + serveHTTP(t, nil, redirectTo(refuses))
	withHeader := func(name string) check.HTTP { return check.HTTP{Headers: []check.Header{{Name: name, Value: "mine"}}} }
	withHTTP(redirects, withHeader("X-Api-Key")).want(t, "Status: got 401, want 2xx; the check's credentials go only to its own host (after …")
	withHTTP(redirects, withHeader("X-Tenant")).want(t, "Status: got 401, want 2xx (after …")
	withHTTP(refuses, withHeader("X-Api-Key")).want(t, "Login: got 401, want 2xx")
}

func TestInvalidLocationIsShownWithoutItsTokens(t *testing.T) {
	t.Parallel()
	for _, location := range []string{"app://me:TOKEN@back#token=TOKEN", "http://me:TOKEN@b.test:99999/a;id=TOKEN", "app://back?a@b=TOKEN"} {
		r := testCheck{target: "http://" + serveHTTP(t, nil, redirectTo(location))}.run()
		if r.Outcome != spec.OutcomeFailure || strings.Contains(r.Message, "TOKEN") {
			t.Errorf("%s: got %+v", location, r)
		}
	}
}
