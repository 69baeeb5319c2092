package verdict

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/spec"
)

const (
	// Grace is how long a verdict stays unchanged while the evidence for another one is incomplete.
	Grace = time.Minute
	// partialAfter is how long a failing vote must be outvoted before the target is Warning.
	partialAfter = time.Minute
)

// size returns the number of nodes whose votes the target needs. A node that must not reach the target is not one of them.
func (g *target) size() int {
	if denied := g.count(func(v *vote) bool { return v.errored() && v.last.Reason == spec.CheckDenied }); denied > 0 {
		return min(g.check.size(), len(g.votes)-denied)
	}
	return g.check.size()
}

// quorum returns the number of failing votes that make a target Down.
func (g *target) quorum() int {
	return max(1, min(cmp.Or(int(g.check.Spec.From.Quorum), g.size()/2+1), g.size()))
}

// suffices reports whether the selected votes are a quorum. The default quorum must span two zones if another zone could disagree.
func (g *target) suffices(selected func(*vote) bool) bool {
	n, zone, since := 0, "", time.Time{}
	spans := g.check.Spec.From.Quorum != 0 || g.size() < 2
	for _, v := range g.votes {
		if selected(v) {
			spans = spans || n > 0 && v.node.zone != zone
			n, zone, since = n+1, v.node.zone, earlier(cmp.Or(since, v.since), v.since)
		}
	}
	return n >= g.quorum() && (spans || !g.otherZoneCounts(zone, since))
}

// otherZoneCounts reports whether a failure that one zone has seen since a time needs the vote of another zone. A node that can't probe
// the target does not count, or it would hide every outage. A lost node counts only if it was lost together with the target, because
// that is what a broken uplink of the one zone looks like.
func (g *target) otherZoneCounts(zone string, since time.Time) bool {
	p := &g.check.Spec.Probe
	for other, lost := range g.check.pool.lost {
		if other != zone && lost.After(since.Add(-2*p.Period-p.Timeout)) && g.current().Verdict != spec.CheckDown {
			return true
		}
	}
	return slices.ContainsFunc(g.votes, func(v *vote) bool { return v.node.zone != zone && v.node.available && !g.unsound(v.node) })
}

func (g *target) count(selected func(*vote) bool) (n int) {
	for _, v := range g.votes {
		if selected(v) {
			n++
		}
	}
	return n
}

func (v *vote) passes() bool { return v.counts == spec.VotePass || v.warns() }
func (v *vote) warns() bool  { return v.counts == spec.VoteWarn }
func (v *vote) fails() bool  { return v.counts == spec.VoteFail }

// failedOffline reports whether the vote fails, but only by attempts that began before the node connected.
func (v *vote) failedOffline() bool {
	return v.vote == spec.VoteFail && v.cause != nil && v.cause.Time.Before(v.node.Connected)
}

// needsRetry reports whether the node has failed offline, and has made no attempt since.
func (v *vote) needsRetry() bool { return v.failedOffline() && v.last.Time.Before(v.node.Connected) }

// missing returns why a vote does not count, or "" if it does. A vote that counts always has a cause.
func (v *vote) missing(probe *spec.CheckProbe, now time.Time) string {
	switch {
	case !v.node.Ready:
		return "the node is not Ready"
	case !v.node.suspectSince.IsZero():
		return "the node is suspect: it fails many targets that other nodes reach"
	case v.failedOffline():
		return "the node has failed only while it was disconnected"
	case v.cause != nil && now.Sub(v.counted.Time) <= 2*probe.Period+probe.Timeout:
		return ""
	case v.last != v.counted:
		return cmp.Or(v.last.Message, "the attempt is errored")
	case v.cause == nil:
		return "no result yet"
	}
	return "no recent attempt"
}

// conclusion is a verdict with its explanation. The zero value means that the verdict stays as it is.
type conclusion struct {
	verdict spec.CheckVerdict
	reason  spec.CheckReason
	message string
}

// evaluate updates the votes that count and the verdict of a target.
func (t *Table) evaluate(g *target, now time.Time) {
	for _, v := range g.votes {
		counts := v.vote
		if v.missing(&g.check.Spec.Probe, now) != "" {
			counts = spec.VoteMissing
		}
		if counts != v.counts {
			v.counts, v.changed = counts, now
			t.changed(g, false)
		}
	}
	t.trigger(g, (*vote).needsRetry)
	was, paused := g.current(), now.Before(g.check.pausedUntil)
	next := cmp.Or(t.decide(g, was.Verdict, now), conclusion{was.Verdict, g.reason, g.message})
	if next.reason != g.reason {
		t.changed(g, false)
	}
	g.reason, g.message = next.reason, next.message
	if next.verdict != was.Verdict || paused != was.Paused {
		t.transition(g, next.verdict, paused, now)
	}
}

// decide applies the table in docs/checks.md. The first row that matches gives the verdict.
func (t *Table) decide(g *target, was spec.CheckVerdict, now time.Time) conclusion {
	if g.suffices((*vote).fails) {
		return t.blame(g, was, now)
	}
	g.dependencyPassed = time.Time{}
	passing, failing := g.count((*vote).passes), g.count((*vote).fails)
	missing := g.size() - passing - failing
	if missing <= 0 || failing+missing < g.quorum() && passing > 0 {
		g.waiting = time.Time{}
	} else if t.wait(g, now) && (passing > 0 || was != spec.CheckUnknown) {
		return conclusion{}
	}
	if passing == 0 {
		return g.unknown(now)
	}
	if partial := g.longOutvoted(now); partial != nil {
		return conclusion{spec.CheckWarning, spec.CheckPartial, partial.node.Name + " fails: " + partial.cause.Message}
	}
	if 2*g.count((*vote).warns) > passing {
		return g.commonest(spec.CheckWarning, (*vote).warns)
	}
	expected := func(v *vote) bool { return v.vote == spec.VoteMissing && now.Sub(v.assigned) < Grace || v.needsRetry() }
	if was == spec.CheckWarning && g.count(expected) > 0 { // after a restart, the cause of the warning may still arrive
		return conclusion{}
	}
	return conclusion{verdict: spec.CheckUp}
}

// wait reports whether the target may still wait for evidence. At the start of a wait, it triggers the nodes without a vote.
func (t *Table) wait(g *target, now time.Time) bool {
	if g.waiting.IsZero() {
		g.waiting = now
		t.trigger(g, func(v *vote) bool { return v.counts == spec.VoteMissing })
	}
	return now.Sub(g.waiting) < Grace
}

// blame decides about a target whose failing votes suffice. With a dependency, the order of the evidence matters: the target failed,
// then the dependency passed, and then the target failed again. Otherwise a short outage of the uplink would count against the target.
func (t *Table) blame(g *target, was spec.CheckVerdict, now time.Time) conclusion {
	dependency := t.checks[spec.ObjectName{Namespace: g.check.Namespace, Name: g.check.Spec.DependsOn}]
	switch {
	case dependency != nil && dependency.down():
		g.waiting, g.dependencyPassed = time.Time{}, time.Time{}
		return conclusion{spec.CheckUnknown, spec.CheckDependency, "the check " + dependency.Name + " is Down"}
	case dependency != nil && was != spec.CheckDown && t.wait(g, now) && !t.confirm(g, dependency, now):
		return conclusion{}
	}
	g.waiting, g.dependencyPassed = time.Time{}, time.Time{}
	return g.commonest(spec.CheckDown, (*vote).fails)
}

// confirm reports whether the target has failed after its dependency was seen to work. It triggers the attempts that are needed.
func (t *Table) confirm(g *target, dependency *check, now time.Time) bool {
	if !g.dependencyPassed.IsZero() {
		return g.suffices(func(v *vote) bool { return v.fails() && v.cause.Time.After(g.dependencyPassed) })
	}
	failed := g.lastFailure()
	unproven := func(v *vote) bool {
		return !v.passes() || v.counted.Outcome == spec.OutcomeFailure || v.counted.Time.Before(failed)
	}
	if slices.ContainsFunc(dependency.targets, func(d *target) bool { return d.count(unproven) < len(d.votes) && !d.suffices(unproven) }) {
		g.dependencyPassed = now
		t.trigger(g, (*vote).fails)
	} else if now.Sub(dependency.triggered) >= time.Second {
		dependency.triggered = now
		for _, d := range dependency.targets {
			t.trigger(d, unproven)
		}
	}
	return false
}

// lastFailure returns the start of the latest attempt behind a failing vote.
func (g *target) lastFailure() (last time.Time) {
	for _, v := range g.votes {
		if v.fails() && v.cause.Time.After(last) {
			last = v.cause.Time
		}
	}
	return last
}

// down reports whether all targets are Down, or fail together with their own dependency.
func (c *check) down() bool {
	return !slices.ContainsFunc(c.targets, func(g *target) bool {
		return g.current().Verdict != spec.CheckDown && g.reason != spec.CheckDependency
	})
}

// commonest returns a verdict with the most frequent reason among the selected votes.
func (g *target) commonest(verdict spec.CheckVerdict, selected func(*vote) bool) (best conclusion) {
	most := 0
	for _, v := range g.votes {
		if !selected(v) {
			continue
		}
		if n := g.count(func(other *vote) bool { return selected(other) && other.cause.Reason == v.cause.Reason }); n > most {
			most, best = n, conclusion{verdict, v.cause.Reason, v.cause.Message}
		}
	}
	return best
}

// unknown explains a target without a passing vote whose failing votes don't suffice.
func (g *target) unknown(now time.Time) conclusion {
	c := g.check
	if failing := g.count((*vote).fails); failing > 0 {
		need := fmt.Sprintf("%d are needed", g.quorum())
		if failing >= g.quorum() {
			need = "they are all in one zone, and another zone was lost with the target or has no vote yet"
		}
		cause := g.commonest(spec.CheckUnknown, (*vote).fails).message
		return conclusion{spec.CheckUnknown, spec.CheckUnconfirmed,
			fmt.Sprintf("%d of %d nodes fail, but %s: %s", failing, g.size(), need, cause)}
	}
	if len(g.votes) == 0 {
		message := "no node matches from.nodeSelector and has the handler " + string(c.Handler())
		message += map[spec.CheckHandler]string{
			spec.HandlerExec: ", which needs the agent's --check-plugins",
			spec.HandlerICMP: ", which needs CAP_NET_RAW or the sysctl net.ipv4.ping_group_range",
		}[c.Handler()]
		if !allowsOutposts(c.Check) {
			message += "; outposts get a check with a Secret only with from.secretsOnOutposts"
		}
		return conclusion{spec.CheckUnknown, spec.CheckNoNodes, message}
	}
	v, reason := g.votes[0], spec.CheckNoNodes
	if i := slices.IndexFunc(g.votes, (*vote).errored); i >= 0 {
		v, reason = g.votes[i], spec.CheckErrored
	}
	return conclusion{spec.CheckUnknown, reason, v.node.Name + ": " + v.missing(&c.Spec.Probe, now)}
}

// longOutvoted returns a failing vote that has been outvoted for partialAfter, or nil. A target that is already Partial stays so
// without a wait.
func (g *target) longOutvoted(now time.Time) (found *vote) {
	for _, v := range g.votes {
		if !v.fails() {
			v.outvoted = time.Time{}
			continue
		}
		if v.outvoted.IsZero() || !up(g.current().Verdict) {
			v.outvoted = now
		}
		if g.reason == spec.CheckPartial || now.Sub(v.outvoted) >= partialAfter {
			found = v
		}
	}
	return found
}

func up(v spec.CheckVerdict) bool { return v == spec.CheckUp || v == spec.CheckWarning }
