package handler

import (
	"context"
	"fmt"
	"net/http"
	"sync/atomic"
	"testing"

	"github.com/musterhq/muster/internal/model/check"
)

func TestForgottenTokenIsReplacedWhateverTheAnswer(t *testing.T) {
	t.Parallel()
	redirects := func(to string) http.HandlerFunc { return http.RedirectHandler(to, http.StatusFound).ServeHTTP }
	needsUser := []check.HeaderMatch{{Header: "X-User", Regexp: "ada"}}
	for name, tc := range map[string]struct {
		refuse     http.HandlerFunc
		assertions []check.HeaderMatch
	}{
		"400":                  {refuse: respondsWith(400, "")},
		"403":                  {refuse: respondsWith(403, "")},
		"a valid 410":          {refuse: respondsWith(410, "")},
		"404":                  {refuse: respondsWith(404, "")},
		"content for guests":   {page(""), needsUser},
		"own login page":       {refuse: redirects("/signin")},
		"login page elsewhere": {refuse: redirects("http://" + serveHTTP(t, nil, page("")))},
		"dead login page":      {refuse: redirects("http://" + closedPort(t))},
		"denied login page":    {refuse: redirects("http://169.254.169.254")},
	} {
		for _, steps := range [][]check.Step{nil, {{Name: "a", URL: "/a"}}} {
			t.Run(fmt.Sprint(name, "/", len(steps)), func(t *testing.T) {
				issuer := &tokenIssuer{refuse: tc.refuse}
				c := issuer.check(t)
				c.HTTP.FailIfHeaderNotMatches = tc.assertions
				c.HTTP.ValidStatusCodes = []int32{200, 410}
				c.HTTPSteps = steps
				attempt := c.compile()
				for round := range int64(3) {
					wantResult(t, attempt(t.Context()), "ok: status 200")
					issuer.wantRequests(t, round+1)
					issuer.revoke()
				}
			})
		}
	}
}

func TestUsualRedirectNeedsNoNewToken(t *testing.T) {
	issuer := new(tokenIssuer)
	attempt := issuer.check(t).compileForPaths(patience)
	for _, path := range []string{"/", "/moved", "/moved"} {
		wantResult(t, attempt(t.Context(), path), "ok: …")
	}
	issuer.wantRequests(t, 1)
}

func TestTokenThatDoesNotHelpIsRequestedOnceAMinute(t *testing.T) {
	t.Parallel()
	for _, statuses := range [][]int{{401}, {503}, {403, 404}, {200, 503}, {403, 503}, {503, 429, 404}, {200, 404}} {
		t.Run(fmt.Sprint(statuses), func(t *testing.T) {
			var status atomic.Int64
			issuer := &tokenIssuer{refuse: func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(int(status.Load())) }}
			c := issuer.check(t)
			c.Timeout = patience
			p := newNode(Config{}).Compile(check.HandlerHTTP, &c.Probe, c.secrets)
			request := must(p.compileRequest(c.HTTP, p.env))
			p.run = request.run
			probeForAMinute := func() {
				for i := range 15 {
					status.Store(int64(statuses[i%len(statuses)]))
					p.Attempt(t.Context(), new(must(check.ParseTarget(fmt.Sprint(c.target, "/closed", i%5)))))
				}
				replacements := request.login.(*oauthLogin).replacements
				for uid, r := range replacements {
					r.began = r.began.Add(-replaceEvery)
					replacements[uid] = r
				}
			}
			probeForAMinute()
			first := issuer.requests.Load()
			if first > 3 {
				t.Errorf("got %d token requests, want at most the first, one after a 5xx, and one after a refusal", first)
			}
			for minute := range int64(3) {
				probeForAMinute()
				issuer.wantRequests(t, first+minute+1)
			}
		})
	}
}

func TestBrokenCheckDoesNotKeepAnotherFromANewToken(t *testing.T) {
	issuer := new(tokenIssuer)
	attempt := issuer.check(t).compileForPaths(patience)
	for range 5 {
		wantResult(t, attempt(WithCheck(t.Context(), "healthy"), "/"), "ok: status 200")
		wantResult(t, attempt(WithCheck(t.Context(), "broken"), "/closed"), "Login: …")
		issuer.revoke()
	}
	issuer.wantRequests(t, 6)
}

func TestFlowIsNotRepeatedAfterAServerErrorOrWithoutAResponse(t *testing.T) {
	t.Parallel()
	for want, refuse := range map[string]http.HandlerFunc{
		"Status: …":  respondsWith(502, ""),
		"Refused: …": func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) },
	} {
		issuer := &tokenIssuer{refuse: refuse}
		c := issuer.check(t)
		c.HTTPSteps = []check.Step{{Name: "passes", URL: "/"}, {Name: "fails", URL: "/closed"}}
		attempt := c.compile()
		for range 3 {
			wantResult(t, attempt(t.Context()), want)
		}
		if got := issuer.calls.Load(); got != 6 {
			t.Errorf("%s: got %d requests at the target, want two for each attempt", want, got)
		}
	}
}

func TestServerErrorIsNotSentAgainButReplacesTheToken(t *testing.T) {
	issuer := &tokenIssuer{refuse: respondsWith(500, "")}
	attempt := issuer.check(t).compile()
	wantResult(t, attempt(t.Context()), "ok: status 200")
	issuer.revoke()
	wantResult(t, attempt(t.Context()), "Status: got 500, want 2xx")
	wantResult(t, attempt(t.Context()), "ok: status 200")
	if got := issuer.calls.Load(); got != 3 {
		t.Errorf("got %d requests at the target, want one for each attempt", got)
	}
}

func TestServerThatRestartsWithoutItsTokensPassesAtOnce(t *testing.T) {
	var status atomic.Int64
	status.Store(503)
	issuer := &tokenIssuer{refuse: func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(int(status.Load())) }}
	attempt := issuer.check(t).compile()
	wantResult(t, attempt(t.Context()), "ok: status 200")
	for range 5 {
		issuer.revoke()
		wantResult(t, attempt(t.Context()), "Status: got 503, want 2xx")
	}
	issuer.wantRequests(t, 2)
	status.Store(403)
	wantResult(t, attempt(t.Context()), "ok: status 200")
}

func TestServerThatRestartsWithItsTokenServerPassesAtOnce(t *testing.T) {
	var restarts atomic.Bool
	isServing := func(w http.ResponseWriter, _ *http.Request, _ int64) bool {
		if restarts.Load() {
			w.WriteHeader(http.StatusBadGateway)
			return false
		}
		return true
	}
	issuer := &tokenIssuer{before: isServing, refuse: func(w http.ResponseWriter, r *http.Request) {
		if isServing(w, r, 0) {
			w.WriteHeader(http.StatusUnauthorized)
		}
	}}
	attempt := issuer.check(t).compile()
	for range 3 {
		restarts.Store(false)
		wantResult(t, attempt(t.Context()), "ok: status 200")
		restarts.Store(true)
		issuer.revoke()
		wantResult(t, attempt(t.Context()), "Status: got 502, …")
	}
}

func TestOldTokenStaysUntilANewOneHasCome(t *testing.T) {
	issuer := &tokenIssuer{refuse: respondsWith(404, ""), before: func(w http.ResponseWriter, _ *http.Request, number int64) bool {
		if number > 1 {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
		return number == 1
	}}
	attempt := issuer.check(t).compileForPaths(patience)
	for range 3 {
		wantResult(t, attempt(t.Context(), "/"), "ok: status 200")
		wantResult(t, attempt(t.Context(), "/closed"), "Status: got 404, want 2xx; no new token: the token server responds with 503")
	}
	issuer.wantRequests(t, 2)
}

func TestAttemptWithoutTimeLeavesTheNewTokenToTheNextOne(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	loginPage := "http://" + serveHTTP(t, nil, func(_ http.ResponseWriter, r *http.Request) {
		cancel()
		<-r.Context().Done()
	})
	issuer := &tokenIssuer{refuse: http.RedirectHandler(loginPage, http.StatusFound).ServeHTTP}
	attempt := issuer.check(t).compile()
	wantResult(t, attempt(t.Context()), "ok: status 200")
	issuer.revoke()
	attempt(ctx)
	wantResult(t, attempt(t.Context()), "ok: status 200")
}
