package verdict

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/spec"
)

// IDs returns the targets of the checks whose names match, sorted by namespace, check and URL.
func (t *Table) IDs(match func(spec.ObjectName) bool) (ids []TargetID) {
	names := slices.DeleteFunc(slices.Collect(maps.Keys(t.checks)), func(name spec.ObjectName) bool { return !match(name) })
	slices.SortFunc(names, func(a, b spec.ObjectName) int {
		return cmp.Or(cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Name, b.Name))
	})
	for _, name := range names {
		for _, g := range t.checks[name].targets {
			ids = append(ids, g.id())
		}
	}
	return ids
}

// Check returns a check, or nil.
func (t *Table) Check(name spec.ObjectName) *spec.Check {
	if c := t.checks[name]; c != nil {
		return c.Check
	}
	return nil
}

// targetsOf returns the targets of a check, or nil if it does not exist.
func (t *Table) targetsOf(name spec.ObjectName) []*target {
	if c := t.checks[name]; c != nil {
		return c.targets
	}
	return nil
}

func (t *Table) target(id TargetID) *target {
	targets := t.targetsOf(id.Check)
	i, found := slices.BinarySearchFunc(targets, id.URL, func(g *target, url string) int { return cmp.Compare(g.url, url) })
	if !found {
		return nil
	}
	return targets[i]
}

// Target returns the current state of a target, or nil if it does not exist. The attempts in it must not be modified.
func (t *Table) Target(id TargetID, now time.Time) *spec.CheckTarget {
	g := t.target(id)
	if g == nil {
		return nil
	}
	state := g.current()
	return &spec.CheckTarget{
		Check: id.Check, CheckUID: g.check.UID, Target: g.url,
		Verdict: state.Verdict, Reason: g.reason, Message: g.message, Since: g.verdictSince(), Paused: state.Paused,
		Votes: g.nodeVotes(now), Last: g.latestEvidence(state.Verdict),
		Uptime: t.uptime(g, now), Flapping: Flapping(&g.record, now),
	}
}

// verdictSince returns when the current verdict began. A pause does not change it.
func (g *target) verdictSince() time.Time {
	first := g.current()
	for _, transition := range slices.Backward(g.record.Transitions) {
		if transition.Verdict != first.Verdict {
			break
		}
		first = transition
	}
	return first.Time
}

// latestEvidence returns the newest attempt that agrees with a verdict, or nil.
func (g *target) latestEvidence(verdict spec.CheckVerdict) (latest *spec.CheckAttempt) {
	for _, v := range g.votes {
		provesUp := up(verdict) && v.passes()
		provesDown := verdict == spec.CheckDown && v.fails()
		if !provesUp && !provesDown {
			continue
		}
		if latest == nil || v.cause.Time.After(latest.Time) {
			latest = v.cause
		}
	}
	return latest
}

func (g *target) nodeVotes(now time.Time) []spec.NodeVote {
	votes := make([]spec.NodeVote, len(g.votes))
	for i, v := range g.votes {
		votes[i] = spec.NodeVote{Node: v.node.Name, Zone: v.node.zone, Vote: v.vote, Since: v.since, Cause: v.cause}
		if why := v.missing(g.check, now); why != "" {
			votes[i].Vote, votes[i].Missing = spec.VoteMissing, why
			votes[i].Cause = v.last
		}
	}
	slices.SortFunc(votes, func(a, b spec.NodeVote) int { return strings.Compare(a.Node, b.Node) })
	return votes
}

// Targets returns the current state of a check's targets, sorted by URL.
func (t *Table) Targets(name spec.ObjectName, now time.Time) (targets []*spec.CheckTarget) {
	for _, g := range t.targetsOf(name) {
		targets = append(targets, t.Target(g.id(), now))
	}
	return targets
}

// Record returns what must be stored about a target, or nil if it does not exist. Its slices must not be modified.
func (t *Table) Record(id TargetID) *spec.TargetRecord {
	if g := t.target(id); g != nil {
		return new(g.record)
	}
	return nil
}

// History is like Record, but the days include the time since the last transition.
func (t *Table) History(id TargetID, now time.Time) *spec.TargetRecord {
	record := t.Record(id)
	if record != nil {
		record.Days = t.countDays(record.Days, t.target(id).current(), now, 1)
	}
	return record
}

// SetNotified records the first delivery of a notification about a target's current verdict. It ignores other verdicts.
func (t *Table) SetNotified(id TargetID, verdict spec.CheckVerdict, now time.Time) {
	g := t.target(id)
	if g == nil || len(g.record.Transitions) == 0 {
		return
	}
	if state := g.current(); state.Verdict == verdict && state.NotifyTime.IsZero() {
		g.record.Transitions = slices.Clone(g.record.Transitions)
		g.record.Transitions[len(g.record.Transitions)-1].NotifyTime = now
		t.publishRecord(g)
	}
}

// Results returns the last attempts of a check's current nodes, oldest first. An empty URL selects all targets.
func (t *Table) Results(id TargetID, limit int) (results []spec.CheckResult) {
	var oldest int64 // of the newest limit attempts so far
	trim := func() {
		slices.SortStableFunc(results, func(a, b spec.CheckResult) int { return a.Attempt.Time.Compare(b.Attempt.Time) })
		if len(results) > limit {
			results = results[len(results)-limit:]
			oldest = results[0].Attempt.Time.UnixNano()
		}
	}
	for _, g := range t.targetsOf(id.Check) {
		if len(results) > 2*limit {
			trim()
		}
		if id.URL != "" && id.URL != g.url {
			continue
		}
		for _, v := range g.votes {
			for _, recent := range v.recent {
				if recent.unixNano < oldest {
					continue
				}
				attempt := withoutTimes(*recent.rest)
				attempt.Time, attempt.Duration = time.Unix(0, recent.unixNano), recent.duration
				results = append(results, spec.CheckResult{Target: g.url, Node: v.node.Name, Attempt: &attempt})
			}
		}
	}
	trim()
	return results
}

// Summarize returns the status of a check with these targets.
func Summarize(targets []*spec.CheckTarget) (status spec.CheckStatus) {
	bestToWorst := []spec.CheckVerdict{spec.CheckUp, spec.CheckUnknown, spec.CheckWarning, spec.CheckDown}
	counts := []*int32{&status.Up, &status.Unknown, &status.Warning, &status.Down}
	var oldest time.Time
	var uptimeSum, measured float64
	for _, g := range targets {
		rank := slices.Index(bestToWorst, g.Verdict)
		*counts[rank]++
		if rank > slices.Index(bestToWorst, status.Verdict) {
			status.Verdict, status.Since = g.Verdict, g.Since
			oldest = g.Since
		}
		if g.Verdict == status.Verdict {
			status.Since = later(status.Since, g.Since)
			if !g.Since.After(oldest) {
				status.Reason, status.Message, status.Target = g.Reason, g.Message, g.Target
				oldest = g.Since
			}
		}
		if g.Uptime != nil {
			uptimeSum += *g.Uptime
			measured++
			status.Uptime = new(uptimeSum / measured)
		}
		addVotes(&status, g.Votes)
	}
	status.Duration /= time.Duration(max(1, status.PassingVotes))
	return status
}

func addVotes(status *spec.CheckStatus, votes []spec.NodeVote) {
	for _, v := range votes {
		status.Votes++
		if v.Vote == spec.VoteMissing {
			continue
		}
		if v.Vote != spec.VoteFail {
			status.PassingVotes++
			status.Duration += v.Cause.Duration
		}
		if expiry := v.Cause.CertificateExpiry; !expiry.IsZero() {
			status.CertificateExpiry = earlier(cmp.Or(status.CertificateExpiry, expiry), expiry)
		}
	}
}

// Verdicts returns the number of targets with each verdict.
func (t *Table) Verdicts() map[string]int32 {
	counts := map[string]int32{}
	for _, g := range t.handles {
		counts[string(g.current().Verdict)]++
	}
	return counts
}

// Len returns the number of targets.
func (t *Table) Len() int { return len(t.handles) }
