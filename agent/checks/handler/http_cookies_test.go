package handler

import (
	"io"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// serveRedirect returns a URL that redirects with a cookie. next serves the location.
func serveRedirect(t *testing.T, location, cookie string, next http.HandlerFunc) string {
	return "http://" + serveHTTP(t, nil, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/" {
			next(w, r)
			return
		}
		w.Header().Set("Location", location)
		w.Header().Set("Set-Cookie", cookie)
		w.WriteHeader(http.StatusFound)
	})
}

// In Go 1.26, Response.Cookies drops a value with a quote, a backslash or UTF-8, and AddCookie
// quotes one with a space or a comma.
func TestHTTPReturnsCookiesUnchanged(t *testing.T) {
	t.Parallel()
	echo := func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, r.Header.Get("Cookie")) }
	for set, want := range map[string]string{
		`a={"b":"c\d"}; Path=/`: `own=1; a={"b":"c\d"}`,
		"a[b] = c, d":           "own=1; a[b]=c, d",
		`a="größe"`:             `own=1; a="größe"`,
		"a=b; Domain=site.test": "own=1; a=b",
		"a=b; Domain=else.test": "own=1",
		"a=b; Path=/other":      "own=1",
		"a=b; Max-Age=0":        "own=1",
		"a=b\x01c":              "own=1",
	} {
		h := requiring("^" + regexp.QuoteMeta(want) + "$")
		h.Headers = []check.Header{{Name: "Cookie", Value: "own=1"}, {Name: "Host", Value: "www.site.test"}}
		withHTTP(serveRedirect(t, "/next", set, echo), h).want(t, redirected200)
	}
}

func TestHTTPFollowsLocationsWithoutEscapes(t *testing.T) {
	t.Parallel()
	echo := func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, r.RequestURI) }
	for location, want := range map[string]string{
		"/100%": "/100%25", "/a%zz%41": "/a%25zz%41", "/a%2Fb c": "/a%2Fb%20c", "/é?q=é+\xe9": "/%C3%A9?q=%C3%A9+%E9", "../a#50%": "/a",
	} {
		withHTTP(serveRedirect(t, location, "", echo), requiring("^"+regexp.QuoteMeta(want)+"$")).want(t, redirected200)
	}
}

func TestMessagesShowNoCookies(t *testing.T) {
	t.Parallel()
	const cookie = "session=opensesame/4711"
	own := []check.Header{{Name: "Cookie", Value: cookie}}
	var checks []testCheck
	for _, body := range []string{"you sent " + cookie, "session%3Dopensesame%2F4711", strings.Repeat(".", 250) + "opensesame"} {
		refuse := func(w http.ResponseWriter, _ *http.Request) { http.Error(w, body, http.StatusForbidden) }
		socket := withMessages("ws://" + serveHTTP(t, nil, refuse))
		socket.WebSocket.Headers = own
		checks = append(checks, socket, testCheck{target: serveRedirect(t, "/next", cookie, refuse)},
			withHTTP("http://"+serveHTTP(t, nil, refuse), check.HTTP{Headers: own}),
			answered(t, okHeader+"Set-Cookie: "+cookie+"\r\n\r\n"+body, forbidding("o.e")))
	}
	checks = append(checks, answered(t, "Set-Cookie: "+cookie+"\r\n", requiring("x")),
		answered(t, okHeader+"\r\nSet-Cookie: "+cookie, requiring("x")),
		withHTTP(serveRedirect(t, "/next", cookie, page(`{"a": "opensesame"}`)),
			check.HTTP{JSON: []check.JSONAssertion{{Path: ".a", Equals: new("b")}}}))
	for _, c := range checks {
		if r := c.run(); r.Outcome != spec.OutcomeFailure || strings.Contains(r.Message, "open") {
			t.Errorf("got %s", summary(r))
		}
	}
	answered(t, "HTTP/1.1 403 No\r\nSet-Cookie: "+cookie+"\r\nSet-Cookie: n=42\r\n\r\nthe session opensesame with n=42 is over",
		check.HTTP{}).want(t, "Status: got 403, want 2xx: the session * with n* is over")
}

func TestCookieWithURLDoesNotHideHost(t *testing.T) {
	t.Parallel()
	end := "https://" + named("www.site.test", closedPort(t))
	testCheck{target: "http://" + named("site.test", serveRedirect(t, end, "back="+strings.TrimRight(end, "0123456789"), nil))}.
		want(t, "Refused: … (after a redirect to "+end+")")
}

func TestEvidenceAndHostOfRedirectShareOneLimit(t *testing.T) {
	t.Parallel()
	host := strings.Repeat("q", 60) + ".test"
	end := "http://" + named(host, serveHTTP(t, nil, page(strings.Repeat("q", 1000))))
	r := withHTTP(serveRedirect(t, end, "", nil), requiring("x")).want(t, "Content: …qqq (after a redirect to "+end+")")
	if n := strings.Count(r.Message, "q"); n > 256 {
		t.Errorf("got %d bytes from the target", n)
	}
}

func TestHiddenCookiesDoNotLengthenEvidence(t *testing.T) {
	t.Parallel()
	r := answered(t, "HTTP/1.1 403 No\r\n\r\n"+strings.Repeat("cookie:\n", 50), check.HTTP{}).run()
	if _, evidence, _ := strings.Cut(r.Message, ": "); len(evidence) > 256 {
		t.Errorf("got %d bytes of evidence", len(evidence))
	}
}
