package handler

import (
	"context"
	"maps"
	"net/http"
	"time"

	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// This file keeps an old token, which is one from an earlier attempt, from deciding a verdict. A
// server that has forgotten a token may respond with any status, with a login page, or with the
// content for guests. In a flow, only a later step may show that. So the whole attempt is repeated.

const (
	// replaceEvery limits a check's requests for new tokens while they don't help.
	replaceEvery = time.Minute
	// maxAnswers limits the answers that a grant keeps. Targets come and go, and a token may live
	// for months.
	maxAnswers = 1 << 14
)

type checkKey struct{}

// WithCheck returns a context for Probe.Attempt that names the attempt's check. Checks that share a
// Probe also share its tokens, but each has its own limit for replacing them.
func WithCheck(ctx context.Context, uid string) context.Context {
	return context.WithValue(ctx, checkKey{}, uid)
}

func (a *attempt) checkUID() string {
	uid, _ := a.parent.Value(checkKey{}).(string)
	return uid
}

// answer is the summary of an attempt that shows whether a target treats a token as before.
type answer struct {
	passed bool
	// status is that of the last request, or 0 if it got no response.
	status int32
	// redirectEnds is the field of the same name in attempt.
	redirectEnds string
}

func (a *attempt) answer() answer {
	r := a.result
	return answer{
		passed:       r.Outcome == spec.OutcomeSuccess || r.Outcome == spec.OutcomeWarning,
		status:       r.StatusCode,
		redirectEnds: a.redirectEnds,
	}
}

func (a answer) isServerError() bool { return a.status >= http.StatusInternalServerError }

// improvesOn reports whether the answer to a new token shows that the token has helped.
func (a answer) improvesOn(old answer) bool {
	if !a.passed {
		return false
	}
	isPlain := a.status/100 == 2 && a.redirectEnds == ""
	return isPlain || !old.passed
}

// probeWithTokens is like probeOnce. If the target has answered and has not plainly accepted an old
// token, it probes once more with a new one.
func (a *attempt) probeWithTokens() {
	start := a.lapStart
	retry := *a
	retry.result = new(*a.result)
	a.probeOnce()
	first := a.answer()
	// A token can't explain a missing response, unless it has caused a redirect to a dead page.
	if first.status == 0 && first.redirectEnds == "" {
		return
	}

	var replacements []*grant
	for _, g := range a.grants {
		isAccepted := g.noteAnswer(a.destination(), first)
		isOld := g.ended.Before(a.result.Time)
		if isAccepted || !isOld {
			continue
		}
		next, fault := g.replace(&retry, first)
		switch {
		case next != nil && first.isServerError():
			// The server may have acted on the request, so only the next attempt uses the new
			// token.
		case next != nil:
			replacements = append(replacements, next)
		case fault != nil && !first.passed:
			a.result.Message = excerpt.Head(a.result.Message+"; no new token: "+excerpt.OneLine(fault.message), check.MaxMessage)
		}
	}
	if len(replacements) == 0 {
		return
	}

	// The first try was only a part of the login, so it does not count as the target's time.
	retry.result.Duration = 0
	retry.countAsLogin(start)
	retry.probeOnce()
	second := retry.answer()
	// The retry had only the rest of the time. The next attempt has all of it, and the new token.
	if !second.passed && retry.isOver() {
		return
	}
	*a.result = *retry.result
	for _, g := range replacements {
		g.noteAnswer(a.destination(), second)
		if second.improvesOn(first) {
			g.exemptFromLimit(a.checkUID())
		}
	}
}

// noteAnswer records a target's answer, and reports whether it plainly accepts the token. A pass
// does so, unless it has new redirects, which may lead to a login page, or a new status outside of
// 2xx.
func (g *grant) noteAnswer(to destination, got answer) bool {
	g.login.mu.Lock()
	defer g.login.mu.Unlock()
	if len(g.answers) >= maxAnswers {
		clear(g.answers)
	}
	usual, isKnown := g.answers[to]
	hasNewRedirects := isKnown && got.redirectEnds != "" && got.redirectEnds != usual.redirectEnds
	hasNewStatus := isKnown && got.status/100 != 2 && got.status != usual.status
	isAccepted := got.passed && !hasNewRedirects && !hasNewStatus
	if isAccepted || !isKnown {
		g.answers[to] = got
	}
	return isAccepted
}

// replace returns a grant with a newer token, or the fault of the latest request for one. Both are
// nil if the limit or the attempt's time allows no request. got is the answer to the old token.
func (g *grant) replace(a *attempt, got answer) (*grant, *problem) {
	next, isNew := g.joinReplacement(a.checkUID(), got)
	if isNew {
		g.login.fetch(a, next)
	} else if next == nil || !a.await(next) {
		return nil, nil
	}
	switch {
	case next.token != "":
		return next, nil
	case isNew && next.fault == nil:
		g.login.mu.Lock()
		defer g.login.mu.Unlock()
		g.postponedFor = a.destination()
	}
	return nil, next.fault
}

// joinReplacement returns the request that replaces the token, or nil. If isNew is true, the caller
// must call fetch.
func (g *grant) joinReplacement(checkUID string, got answer) (next *grant, isNew bool) {
	l := g.login
	l.mu.Lock()
	defer l.mu.Unlock()
	if latest, exists := l.grants.Get(g.request); exists && latest != g {
		return latest, false
	}
	isRunning := g.replacement != nil && g.replacement.ended.IsZero()
	previous, isLimited := l.replacements[checkUID]
	isTooEarly := isLimited && time.Since(previous.began) < previous.pauseBefore(got)
	if isRunning || isTooEarly {
		return g.replacement, false
	}
	maps.DeleteFunc(l.replacements, func(_ string, r replacement) bool { return time.Since(r.began) >= 2*replaceEvery })
	g.replacement = l.newGrant(g.request)
	l.replacements[checkUID] = replacement{grant: g.replacement, began: time.Now(), cause: got}
	return g.replacement, true
}

// replacement is a check's request for a token in place of an old one.
type replacement struct {
	grant *grant
	began time.Time
	// cause is the answer to the old token.
	cause answer
}

// pauseBefore returns how long the check's next request must wait, if it has the given cause.
//
// A server that restarts gives a 5xx, and may then refuse all earlier tokens. No attempt was
// repeated after the 5xx, so the refusal gets its try at once. The opposite order waits twice as
// long, so that a target with alternating answers causes no more requests than another.
func (r replacement) pauseBefore(cause answer) time.Duration {
	switch {
	case r.cause.isServerError() == cause.isServerError():
		return replaceEvery
	case cause.isServerError():
		return 2 * replaceEvery
	}
	return 0
}

// replaceIfPostponed makes the request for which the previous attempt at the target had no time. It
// returns the grant with the newest token.
func (g *grant) replaceIfPostponed(a *attempt) *grant {
	l := g.login
	l.mu.Lock()
	isPostponed := g.postponedFor == a.destination()
	if isPostponed {
		g.postponedFor = destination{}
	}
	l.mu.Unlock()
	if !isPostponed {
		return g
	}
	next := l.newGrant(g.request)
	l.fetch(a, next)
	if next.token == "" {
		// The failed request has stopped the attempt's clock.
		a.result.Duration = 0
		return g
	}
	return next
}

// exemptFromLimit is called for a replacement that has helped.
func (g *grant) exemptFromLimit(checkUID string) {
	l := g.login
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.replacements[checkUID].grant == g {
		delete(l.replacements, checkUID)
	}
}
