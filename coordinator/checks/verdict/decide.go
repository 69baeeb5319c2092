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
	if denied := g.count((*vote).denied); denied > 0 {
		return min(g.check.size(), len(g.votes)-denied)
	}
	return g.check.size()
}

// quorum returns the number of failing votes that make a target Down.
func (g *target) quorum() int {
	size := g.size()
	wanted := cmp.Or(int(g.check.Spec.From.Quorum), size/2+1)
	return max(1, min(wanted, size))
}

// suffices reports whether the selected votes are a quorum. The default quorum must span two zones if another zone could disagree.
func (g *target) suffices(selected func(*vote) bool) bool {
	if g.count(selected) < g.quorum() {
		return false
	}
	if g.check.Spec.From.Quorum != 0 || g.size() < 2 {
		return true
	}
	first := g.find(selected)
	since := first.since
	for _, v := range g.votes {
		if !selected(v) {
			continue
		}
		if v.node.zone != first.node.zone {
			return true
		}
		since = earlier(since, v.since)
	}
	return !g.otherZoneCounts(first.node.zone, since)
}

// otherZoneCounts reports whether a failure that one zone has seen since a time needs the vote of another zone. A node that can't probe
// the target does not count, or it would hide every outage. A lost node counts only if it was lost together with the target, because
// that is what a broken uplink of the one zone looks like.
func (g *target) otherZoneCounts(zone string, since time.Time) bool {
	for other, lost := range g.check.pool.lost {
		lostTogether := since.Sub(lost) < g.check.voteLifetime()
		if other != zone && lostTogether && g.current().Verdict != spec.CheckDown {
			return true
		}
	}
	return g.has(func(v *vote) bool { return v.node.zone != zone && v.node.available && !g.unsound(v.node) })
}

func (g *target) count(selected func(*vote) bool) (total int) {
	for _, v := range g.votes {
		if selected(v) {
			total++
		}
	}
	return total
}

// find returns the first selected vote, or nil.
func (g *target) find(selected func(*vote) bool) *vote {
	if i := slices.IndexFunc(g.votes, selected); i >= 0 {
		return g.votes[i]
	}
	return nil
}

func (g *target) has(selected func(*vote) bool) bool { return g.find(selected) != nil }

func (v *vote) passes() bool { return v.counts == spec.VotePass || v.warns() }
func (v *vote) warns() bool  { return v.counts == spec.VoteWarn }
func (v *vote) fails() bool  { return v.counts == spec.VoteFail }

func (v *vote) errored() bool { return v.last != nil && v.last.Outcome == spec.OutcomeErrored }
func (v *vote) denied() bool  { return v.errored() && v.last.Reason == spec.CheckDenied }

// failedOffline reports whether the vote fails, but only by attempts that began before the node connected.
func (v *vote) failedOffline() bool {
	return v.vote == spec.VoteFail && v.cause != nil && v.cause.Time.Before(v.node.Connected)
}

// needsRetry reports whether the node has failed offline, and has made no attempt since.
func (v *vote) needsRetry() bool { return v.failedOffline() && v.last.Time.Before(v.node.Connected) }

// voteLifetime returns how long a vote counts after the node's latest result.
func (c *check) voteLifetime() time.Duration { return 2*c.Spec.Probe.Period + c.Spec.Probe.Timeout }

// missing returns why a vote does not count, or "" if it does. A vote that counts always has a cause.
func (v *vote) missing(c *check, now time.Time) string {
	switch {
	case !v.node.Ready:
		return "the node is not Ready"
	case v.node.suspect():
		return "the node is suspect: it fails many targets that other nodes reach"
	case v.failedOffline():
		return "the node has failed only while it was disconnected"
	case v.cause != nil && now.Sub(v.counted.Time) <= c.voteLifetime():
		return ""
	case v.last != v.counted:
		return cmp.Or(v.last.Message, "the attempt is errored")
	case v.cause == nil:
		return "no result yet"
	}
	return "no recent attempt"
}

// conclusion is a verdict with its explanation.
type conclusion struct {
	verdict spec.CheckVerdict
	reason  spec.CheckReason
	message string
}

// evaluate updates the votes that count and the verdict of a target.
func (t *Table) evaluate(g *target, now time.Time) {
	for _, v := range g.votes {
		effective := v.vote
		if v.missing(g.check, now) != "" {
			effective = spec.VoteMissing
		}
		if effective != v.counts {
			v.counts, v.changed = effective, now
			t.publish(g)
		}
	}
	t.trigger(g, (*vote).needsRetry)

	next := t.decide(g, now)
	if next.reason != g.reason {
		t.publish(g)
	}
	g.reason, g.message = next.reason, next.message
	paused := now.Before(g.check.pausedUntil)
	if was := g.current(); next.verdict != was.Verdict || paused != was.Paused {
		t.transition(g, next.verdict, paused, now)
	}
}

// decide applies the table in docs/checks.md. The first row that matches gives the verdict.
func (t *Table) decide(g *target, now time.Time) conclusion {
	unchanged := conclusion{g.current().Verdict, g.reason, g.message}
	failuresSuffice := g.suffices((*vote).fails)
	passing := g.count((*vote).passes)
	dependency := t.dependencyOf(g.check)

	// Row 1: the failing votes suffice, but all targets of the dependency are Down.
	if failuresSuffice && dependency != nil && dependency.down() {
		g.endWait()
		return conclusion{spec.CheckUnknown, spec.CheckDependency, "the check " + dependency.Name + " is Down"}
	}

	// Row 2: the failing votes suffice. A new outage first waits for evidence about the dependency.
	if failuresSuffice {
		if t.awaitDependency(g, dependency, now) {
			return unchanged
		}
		g.endWait()
		return g.commonest(spec.CheckDown, (*vote).fails)
	}

	// Row 3: the failing and the missing votes together are a quorum, for less than Grace.
	if t.awaitMissingVotes(g, now) {
		return unchanged
	}

	// Row 4: no vote passes.
	if passing == 0 {
		return g.unknown(now)
	}

	// Row 5: a failing vote has been outvoted for partialAfter, or most passing votes have a warning.
	if outvoted := g.longOutvoted(now); outvoted != nil {
		return conclusion{spec.CheckWarning, spec.CheckPartial, outvoted.node.Name + " fails: " + outvoted.cause.Message}
	}
	if 2*g.count((*vote).warns) > passing {
		return g.commonest(spec.CheckWarning, (*vote).warns)
	}

	// Row 6: the target is Warning, and the vote that caused this may still arrive, for example after a takeover.
	if unchanged.verdict == spec.CheckWarning && g.expectsVote(now) {
		return unchanged
	}

	// Row 7: otherwise.
	return conclusion{verdict: spec.CheckUp}
}

// awaitMissingVotes starts, continues or ends the wait for votes that could complete a quorum. It reports whether the verdict is held.
func (t *Table) awaitMissingVotes(g *target, now time.Time) bool {
	g.dependencyPassed = time.Time{} // the next quorum needs new evidence
	passing, failing := g.count((*vote).passes), g.count((*vote).fails)
	missing := g.size() - passing - failing
	if missing <= 0 || failing+missing < g.quorum() {
		g.endWait()
		return false
	}
	staysUnknown := passing == 0 && g.current().Verdict == spec.CheckUnknown // its explanation must not wait
	return t.wait(g, now) && !staysUnknown
}

// expectsVote reports whether a node is new to the target or has just reconnected, and has not voted yet.
func (g *target) expectsVote(now time.Time) bool {
	return g.has(func(v *vote) bool {
		isNew := v.vote == spec.VoteMissing && now.Sub(v.assigned) < Grace
		return isNew || v.needsRetry()
	})
}

// wait reports whether the target may still wait for evidence. At the start of a wait, it triggers the nodes without a vote.
func (t *Table) wait(g *target, now time.Time) bool {
	if g.waiting.IsZero() {
		g.waiting = now
		t.trigger(g, func(v *vote) bool { return v.counts == spec.VoteMissing })
	}
	return now.Sub(g.waiting) < Grace
}

// endWait gives the next wait its full time.
func (g *target) endWait() { g.waiting, g.dependencyPassed = time.Time{}, time.Time{} }

// dependencyOf returns the check that dependsOn names, or nil.
func (t *Table) dependencyOf(c *check) *check {
	return t.checks[spec.ObjectName{Namespace: c.Namespace, Name: c.Spec.DependsOn}]
}

// awaitDependency reports whether a target whose failing votes suffice must wait before it is Down. The order of the evidence matters:
// the target failed, then the dependency passed, and then the target failed again. Otherwise a short outage of the uplink would count
// against the target.
func (t *Table) awaitDependency(g *target, dependency *check, now time.Time) bool {
	if dependency == nil || g.current().Verdict == spec.CheckDown {
		return false
	}
	if !t.wait(g, now) {
		return false
	}
	if g.dependencyPassed.IsZero() {
		t.probeDependency(g, dependency, now)
		return true
	}
	failedAgain := func(v *vote) bool { return v.fails() && v.cause.Time.After(g.dependencyPassed) }
	return !g.suffices(failedAgain)
}

// probeDependency triggers the dependency until one of its targets has passed after this target failed. Then it triggers this target.
func (t *Table) probeDependency(g *target, dependency *check, now time.Time) {
	failed := g.lastFailure()
	unproven := func(v *vote) bool {
		return !v.passes() || v.counted.Outcome == spec.OutcomeFailure || v.counted.Time.Before(failed)
	}
	works := func(other *target) bool { return other.count(unproven) < len(other.votes) && !other.suffices(unproven) }
	switch {
	case slices.ContainsFunc(dependency.targets, works):
		g.dependencyPassed = now
		t.trigger(g, (*vote).fails)
	case now.Sub(dependency.triggered) >= time.Second:
		dependency.triggered = now
		for _, other := range dependency.targets {
			t.trigger(other, unproven)
		}
	}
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
		alike := g.count(func(other *vote) bool { return selected(other) && other.cause.Reason == v.cause.Reason })
		if alike > most {
			most = alike
			best = conclusion{verdict, v.cause.Reason, v.cause.Message}
		}
	}
	return best
}

// unknown explains a target without a passing vote whose failing votes don't suffice.
func (g *target) unknown(now time.Time) conclusion {
	explain := func(v *vote) string { return v.node.Name + ": " + v.missing(g.check, now) }
	switch errored := g.find((*vote).errored); {
	case g.has((*vote).fails):
		return conclusion{spec.CheckUnknown, spec.CheckUnconfirmed, g.whyUnconfirmed()}
	case errored != nil:
		return conclusion{spec.CheckUnknown, spec.CheckErrored, explain(errored)}
	case len(g.votes) > 0:
		return conclusion{spec.CheckUnknown, spec.CheckNoNodes, explain(g.votes[0])}
	}
	return conclusion{spec.CheckUnknown, spec.CheckNoNodes, g.check.whyNoNodes()}
}

func (g *target) whyUnconfirmed() string {
	failing := g.count((*vote).fails)
	obstacle := fmt.Sprintf("%d are needed", g.quorum())
	if failing >= g.quorum() {
		obstacle = "they are all in one zone, and another zone was lost with the target or has no vote yet"
	}
	cause := g.commonest(spec.CheckUnknown, (*vote).fails).message
	return fmt.Sprintf("%d of %d nodes fail, but %s: %s", failing, g.size(), obstacle, cause)
}

func (c *check) whyNoNodes() string {
	message := "no node matches from.nodeSelector and has the handler " + string(c.Handler())
	message += map[spec.CheckHandler]string{
		spec.HandlerExec: ", which needs the agent's --check-plugins",
		spec.HandlerICMP: ", which needs CAP_NET_RAW or the sysctl net.ipv4.ping_group_range",
	}[c.Handler()]
	if !allowsOutposts(c.Check) {
		message += "; outposts get a check with a Secret only with from.secretsOnOutposts"
	}
	return message
}

// longOutvoted notes since when each failing vote is outvoted. It returns one that has been so for partialAfter, or nil. A target that is
// already Partial stays so without a wait.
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

func up(verdict spec.CheckVerdict) bool {
	return verdict == spec.CheckUp || verdict == spec.CheckWarning
}
