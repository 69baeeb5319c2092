package handler

import (
	"net/netip"
	"sync"
	"time"

	"github.com/hashicorp/golang-lru/v2/simplelru"

	"github.com/musterhq/muster/internal/model/check"
)

const (
	// maxGrants limits the tokens of one login. A login has more than one only if its fields use
	// extracted variables.
	maxGrants = 64
	// shareFailureFor limits how long a failed login also counts for the other targets of a check.
	shareFailureFor = 10 * time.Second
)

// oauthLogin is the login with client credentials. All attempts of a check on a node share its
// tokens, and only one of them at a time requests a token. The agent compiles a check again when a
// Secret changes, which drops the tokens.
type oauthLogin struct {
	*check.OAuth2
	// server has the settings for the connections to the token server.
	server *Probe

	mu sync.Mutex
	// grants has the latest token request for each set of expanded fields.
	grants *simplelru.LRU[tokenRequest, *grant]
	// replacements has the latest replacement of each check, by its UID, unless that has helped.
	replacements map[string]replacement
}

// grant is one token request with its result. oauthLogin.mu guards its fields. Only those from
// failedFor on change after done is closed.
type grant struct {
	login   *oauthLogin
	request tokenRequest
	// done is closed when the request has ended. ended is zero until then.
	done  chan struct{}
	ended time.Time
	// The request has either a token or a fault. If its attempt has abandoned it, it has neither.
	token string
	fault *problem
	// usableUntil is when the next attempt must make a new request.
	usableUntil time.Time
	// failedFor has the targets for which the request has failed. The next attempt at such a target
	// makes a new request, so that one failure never counts twice toward failureThreshold.
	failedFor map[destination]bool
	// answers has each target's usual answer to the token: the latest that has accepted it, or else
	// the first.
	answers map[destination]answer
	// replacement is the latest request to replace the token, or nil.
	replacement *grant
	// postponedFor is a target whose attempt had no time left to replace the token. Its next
	// attempt does that first.
	postponedFor destination
}

func (l *oauthLogin) newGrant(request tokenRequest) *grant {
	return &grant{
		login: l, request: request, done: make(chan struct{}),
		failedFor: map[destination]bool{}, answers: map[destination]answer{},
	}
}

// destination identifies a target, or one of its addresses if the check probes all of them.
type destination struct {
	url    string
	pinned netip.Addr
}

func (a *attempt) destination() destination { return destination{a.target.URL.String(), a.pinned} }

func (p *Probe) compileOAuth(settings *check.OAuth2) (login, error) {
	grants, err := simplelru.NewLRU[tokenRequest, *grant](maxGrants, nil)
	if err != nil {
		return nil, err
	}
	return &oauthLogin{OAuth2: settings, server: p.forTokenServer(), grants: grants, replacements: map[string]replacement{}}, nil
}

func (l *oauthLogin) authorize(a *attempt, variables map[string]string) (credential, *problem) {
	request, fault := a.expandTokenRequest(l.OAuth2, variables)
	if fault != nil {
		return credential{}, fault
	}
	defer a.countAsLogin(time.Now())
	for {
		g, isNew := l.join(request, a.destination())
		if isNew {
			l.fetch(a, g)
		}
		hasEnded := a.await(g)
		switch {
		case hasEnded && g.token != "":
			g = g.replaceIfPostponed(a)
			return credential{header: "Bearer " + g.token, grant: g}, nil
		case hasEnded && g.fault != nil:
			l.noteFailure(g, a.destination())
			return credential{}, g.fault
		case a.isOver():
			return credential{}, failure(check.ReasonLogin, "the token server sent no token within %v", a.spec.Timeout)
		}
		// Another attempt has abandoned the request, and this one still has time.
	}
}

// join returns the grant for an attempt at a destination. If isNew is true, the caller must call
// fetch.
func (l *oauthLogin) join(request tokenRequest, to destination) (g *grant, isNew bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if latest, exists := l.grants.Get(request); exists {
		isRunning := latest.ended.IsZero()
		isUsable := time.Now().Before(latest.usableUntil) && !latest.failedFor[to]
		if isRunning || isUsable {
			return latest, false
		}
	}
	g = l.newGrant(request)
	l.grants.Add(request, g)
	return g, true
}

// fetch makes the request of a grant within the time of the attempt a. Only a request that gets a
// token replaces an earlier token.
func (l *oauthLogin) fetch(a *attempt, g *grant) {
	var (
		token       string
		usableUntil time.Time
		fault       *problem
	)
	// The waiting attempts must continue even after a panic.
	defer func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		g.token = token
		g.fault = fault
		g.usableUntil = usableUntil
		g.ended = time.Now()
		if token != "" {
			l.grants.Add(g.request, g)
		}
		close(g.done)
	}()
	startsLate := time.Since(a.result.Time) > a.spec.Timeout/2
	token, usableUntil, fault = g.request.send(l.server, a)
	ranOutOfTime := startsLate && a.isOver()
	switch {
	case fault == nil:
	case a.parent.Err() != nil, ranOutOfTime:
		// The cause is this attempt, and not the token server. Abandon the request, so that other
		// attempts don't fail with it.
		fault = nil
	default:
		usableUntil = time.Now().Add(shareFailureFor)
	}
}

// isOver reports whether the attempt was canceled or has reached its deadline. A socket can notice
// the deadline before the context does.
func (a *attempt) isOver() bool {
	return a.ctx.Err() != nil || time.Since(a.result.Time) >= a.spec.Timeout
}

// await waits for the request of a grant, and reports whether it has ended.
func (a *attempt) await(g *grant) bool {
	select {
	case <-g.done:
		return true
	case <-a.ctx.Done():
	}
	// The request probably times out now too. Its result can take closeWait longer, and shows
	// whether the node's proxy is at fault.
	a.stopClock()
	select {
	case <-g.done:
		return true
	case <-a.parent.Done():
	case <-time.After(closeWait):
	}
	return false
}

func (l *oauthLogin) noteFailure(g *grant, to destination) {
	l.mu.Lock()
	defer l.mu.Unlock()
	g.failedFor[to] = true
}
