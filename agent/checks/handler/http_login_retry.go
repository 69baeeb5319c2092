package handler

import (
	"net/http"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// This file keeps an old token, which is one from an earlier attempt, from deciding a verdict. A
// server that has forgotten a token may respond with any status, with a login page, or with the
// content for guests. In a flow, only a later step may show that. So the whole attempt is repeated.

const (
	// replaceEvery limits the requests for new tokens while they don't help.
	replaceEvery = time.Minute
	// maxAnswers limits the answers that a grant keeps. Targets come and go, and a token may live
	// for months.
	maxAnswers = 1 << 14
)

// answer is the summary of an attempt that shows whether a target treats a token as before.
type answer struct {
	passed bool
	// status is that of the last response. Each 5xx counts as 500.
	status int32
	// redirectEnds is the field of the same name in attempt.
	redirectEnds string
}

func (a *attempt) answer() answer {
	r := a.result
	return answer{
		passed:       r.Outcome == spec.OutcomeSuccess || r.Outcome == spec.OutcomeWarning,
		status:       min(r.StatusCode, http.StatusInternalServerError),
		redirectEnds: a.redirectEnds,
	}
}

// probeWithTokens is like probeOnce. If the target has answered and has not plainly accepted an old
// token, it probes once more with a new one.
func (a *attempt) probeWithTokens() {
	start := a.lapStart
	retry := *a
	retry.result = new(*a.result)
	a.probeOnce()
	first := a.answer()

	var replacements []*grant
	for _, g := range a.grants {
		isAccepted := g.noteAnswer(a.destination(), first)
		isOld := g.ended.Before(a.result.Time)
		if isAccepted || !isOld {
			continue
		}
		next, fault := g.replace(&retry, first)
		switch {
		case next != nil && first.status == http.StatusInternalServerError:
			// The server may have acted on the request, so only the next attempt uses the new
			// token.
			next.noteAnswer(a.destination(), first)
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
		if second.passed && !first.passed {
			g.exemptFromLimit()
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
	next, isNew := g.joinReplacement(a.destination(), got)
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
func (g *grant) joinReplacement(to destination, got answer) (next *grant, isNew bool) {
	l := g.login
	l.mu.Lock()
	defer l.mu.Unlock()
	if latest, exists := l.grants.Get(g.request); exists && latest != g {
		return latest, false
	}
	l.replacements = slices.DeleteFunc(l.replacements, func(r *grant) bool { return time.Since(r.began) >= replaceEvery })
	limit := 1
	// A changed answer is a new case: a server has restarted after its 503, or has forgotten the
	// token while another target is broken. The earlier case must not use up its request.
	if got != g.answers[to] && g.replacement == nil {
		limit = 2
	}
	isRunning := g.replacement != nil && g.replacement.ended.IsZero()
	if isRunning || len(l.replacements) >= limit {
		return g.replacement, false
	}
	g.replacement = l.newGrant(g.request)
	l.replacements = append(l.replacements, g.replacement)
	return g.replacement, true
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
func (g *grant) exemptFromLimit() {
	l := g.login
	l.mu.Lock()
	defer l.mu.Unlock()
	l.replacements = slices.DeleteFunc(l.replacements, func(r *grant) bool { return r == g })
}
