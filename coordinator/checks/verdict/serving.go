package verdict

import (
	"net/netip"
	"time"

	"github.com/musterhq/muster/coordinator/uptime"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// This file decides which targets are ready in a Service that follows their check. That is not the
// verdict: pods run on the inner nodes, and use their own credentials and queries. Dependencies
// and pauses have no effect here.

// Serving returns the IPv4 addresses among a check's targets. The value is true if the address may
// get traffic, because each target at it is ready. A check with eachNode has no addresses, because
// its verdicts are about nodes.
func (t *Table) Serving(name spec.ObjectName) map[netip.Addr]bool {
	serving := map[netip.Addr]bool{}
	for _, target := range t.targetsOf(name) {
		if !target.endpoint.IsValid() {
			continue
		}
		if othersServe, seen := serving[target.endpoint]; othersServe || !seen {
			serving[target.endpoint] = target.ready
		}
	}
	return serving
}

// loadEndpoint sets the address and the readiness of a new target. stored may be nil.
func (t *targetState) loadEndpoint(stored *check.TargetRecord) {
	ip, _ := netip.ParseAddr(t.host)
	if !ip.Is4() || t.isPair() {
		return
	}
	t.endpoint = ip
	t.ready = uptime.IsUp(t.past.LastKnown())
	if t.hasRecord && stored.Ready != nil {
		t.ready = *stored.Ready
	}
}

func (t *Table) setReady(target *targetState, ready bool) {
	if target.ready != ready {
		target.ready = ready
		t.publishRecord(target)
	}
}

// updateReady applies the votes to a target's readiness. If they prove nothing, it stays as it is.
func (t *Table) updateReady(target *targetState) {
	switch {
	case !target.endpoint.IsValid():
	case !target.failsInside(loginFailure):
		if target.passesInside() {
			t.setReady(target, true)
		}
	case target.failsInside(targetFailure):
		t.setReady(target, false)
	case target.ready:
		// A node whose vote already fails makes no quick retries, so a worse failure needs
		// triggers.
		t.trigger(target, func(vote *voteState) bool {
			return vote.fails() && failureOf(vote.last) > target.confirmedFailure(vote)
		})
	}
}

// failure says how much a failed attempt proves about its target. A higher value proves more.
type failure int

const (
	noFailure failure = iota
	// loginFailure never changes a Service.
	loginFailure
	// queryFailure takes an endpoint only if another one serves; see dropQueryFailures.
	queryFailure
	targetFailure
)

func failureOf(attempt *check.Attempt) failure {
	switch {
	case attempt.Outcome != spec.OutcomeFailure:
		return noFailure
	case attempt.Reason == check.ReasonLogin:
		return loginFailure
	case attempt.QueryError:
		return queryFailure
	}
	return targetFailure
}

// confirmedFailure applies the failure threshold to the kind of a vote's failure. Otherwise one
// timeout among refused logins would take an endpoint until the password is corrected.
func (t *targetState) confirmedFailure(vote *voteState) failure {
	if !vote.fails() {
		return noFailure
	}
	confirmed := failureOf(vote.cause)
	first := max(0, len(vote.recent)-int(t.check.Spec.Probe.FailureThreshold))
	for i := first; i < len(vote.recent); i++ {
		if earlier := failureOf(vote.recent.similarTo(i)); earlier != noFailure {
			confirmed = min(confirmed, earlier)
		}
	}
	return confirmed
}

// speaksForPods reports whether a vote counts for a Service. That of an outpost counts only if no
// inner node may probe the target.
func (t *targetState) speaksForPods(vote *voteState) bool {
	return !vote.node.Outpost || !t.has(func(other *voteState) bool { return !other.node.Outpost && !other.denied() })
}

// overrulesOutposts reports whether outposts share the target with inner nodes, and all working
// inner nodes have a selected vote. These need no quorum then, because they may be too few for one.
func (t *targetState) overrulesOutposts(selected func(*voteState) bool) bool {
	inner := t.count(t.speaksForPods)
	if inner == len(t.votes) {
		return false
	}
	works := func(vote *voteState) bool {
		return t.speaksForPods(vote) && vote.node.Available && !t.unsound(vote.node.Candidate)
	}
	return t.has(works) && !t.has(func(vote *voteState) bool { return works(vote) && !selected(vote) })
}

// failsInside reports whether the inner nodes agree on a failure of at least the given kind.
func (t *targetState) failsInside(least failure) bool {
	fails := func(vote *voteState) bool { return t.confirmedFailure(vote) >= least && t.speaksForPods(vote) }
	return t.suffices(fails) || t.overrulesOutposts(fails)
}

// passesInside reports whether a target that does not fail inside has enough passes to be ready.
func (t *targetState) passesInside() bool {
	if t.lastPassInside().IsZero() {
		return false
	}
	return uptime.IsUp(t.current().Verdict) || t.overrulesOutposts((*voteState).passes)
}

// lastPassInside returns when the latest attempt of a passing inner node began, or zero.
func (t *targetState) lastPassInside() (last time.Time) {
	for _, vote := range t.votes {
		if vote.passes() && t.speaksForPods(vote) {
			last = spec.Later(last, vote.cause.Time)
		}
	}
	return last
}

// dropQueryFailures takes the endpoints that answer the user's query with an error, after another
// endpoint has passed later than that. So a query that fails everywhere takes no endpoint, although
// its targets are probed one after another. It visits only the checks that have both kinds of
// endpoints, after an evaluation of one of their targets.
func (t *Table) dropQueryFailures() {
	for c := range t.mixedQueries {
		served := c.lastServed()
		var awaited time.Time
		for _, target := range c.targets {
			if !target.share.failsQuery {
				continue
			}
			since := target.find(func(vote *voteState) bool { return vote.fails() && target.speaksForPods(vote) }).since
			if served.After(since) {
				t.setReady(target, false)
			} else {
				awaited = spec.Later(awaited, since)
			}
		}
		for _, other := range c.targets {
			t.trigger(other, func(vote *voteState) bool { return other.ready && vote.passes() && !vote.last.Time.After(awaited) })
		}
	}
	clear(t.mixedQueries)
}

// lastServed returns the latest time since which all targets of one ready address have passed.
func (c *checkState) lastServed() (last time.Time) {
	served := map[netip.Addr]time.Time{}
	for _, target := range c.targets {
		var passed time.Time
		if target.ready && !target.failsInside(loginFailure) {
			passed = target.lastPassInside()
		}
		if others, seen := served[target.endpoint]; !seen || passed.Before(others) {
			served[target.endpoint] = passed
		}
	}
	for _, passed := range served {
		last = spec.Later(last, passed)
	}
	return last
}
