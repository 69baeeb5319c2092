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
			ids = append(ids, TargetID{name, g.url})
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

func (t *Table) target(id TargetID) *target {
	if c := t.checks[id.Check]; c != nil {
		if i, found := slices.BinarySearchFunc(c.targets, id.URL, func(g *target, url string) int { return cmp.Compare(g.url, url) }); found {
			return c.targets[i]
		}
	}
	return nil
}

// Target returns the current state of a target, or nil if it does not exist. The attempts in it must not be modified.
func (t *Table) Target(id TargetID, now time.Time) *spec.CheckTarget {
	g := t.target(id)
	if g == nil {
		return nil
	}
	state, all := g.current(), g.record.Transitions
	out := &spec.CheckTarget{
		Check: id.Check, CheckUID: g.check.UID, Target: g.url, Verdict: state.Verdict, Reason: g.reason, Message: g.message, Since: state.Time,
		Paused: state.Paused, Votes: g.nodeVotes(now), Uptime: t.uptime(g, now), Flapping: Flapping(&g.record, now),
	}
	for i := len(all) - 1; i >= 0 && all[i].Verdict == state.Verdict; i-- { // a pause does not change the verdict
		out.Since = all[i].Time
	}
	for _, v := range g.votes {
		agrees := up(state.Verdict) && v.passes() || state.Verdict == spec.CheckDown && v.fails()
		if agrees && (out.Last == nil || v.cause.Time.After(out.Last.Time)) {
			out.Last = v.cause
		}
	}
	return out
}

func (g *target) nodeVotes(now time.Time) []spec.NodeVote {
	votes := make([]spec.NodeVote, len(g.votes))
	for i, v := range g.votes {
		votes[i] = spec.NodeVote{Node: v.node.Name, Zone: v.node.zone, Vote: v.vote, Since: v.since, Cause: v.cause}
		if why := v.missing(&g.check.Spec.Probe, now); why != "" {
			votes[i].Vote, votes[i].Cause, votes[i].Missing = spec.VoteMissing, v.last, why
		}
	}
	slices.SortFunc(votes, func(a, b spec.NodeVote) int { return strings.Compare(a.Node, b.Node) })
	return votes
}

// Targets returns the current state of a check's targets, sorted by URL.
func (t *Table) Targets(name spec.ObjectName, now time.Time) (targets []*spec.CheckTarget) {
	if c := t.checks[name]; c != nil {
		for _, g := range c.targets {
			targets = append(targets, t.Target(TargetID{name, g.url}, now))
		}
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
	r := t.Record(id)
	if r != nil {
		r.Days = t.countDays(r.Days, t.target(id).current(), now, 1)
	}
	return r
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
		t.changed(g, true)
	}
}

// Results returns the last attempts of a check's current nodes, oldest first. An empty URL selects all targets.
func (t *Table) Results(id TargetID, limit int) (results []spec.CheckResult) {
	c := t.checks[id.Check]
	if c == nil {
		return nil
	}
	var oldest int64 // of the newest limit attempts so far
	trim := func() {
		slices.SortStableFunc(results, func(a, b spec.CheckResult) int { return a.Attempt.Time.Compare(b.Attempt.Time) })
		if len(results) > limit {
			results = results[len(results)-limit:]
			oldest = results[0].Attempt.Time.UnixNano()
		}
	}
	for _, g := range c.targets {
		if len(results) > 2*limit {
			trim()
		}
		if id.URL != "" && id.URL != g.url {
			continue
		}
		for _, v := range g.votes {
			for _, r := range v.recent {
				if r.unixNano < oldest {
					continue
				}
				a := withoutTimes(*r.rest)
				a.Time, a.Duration = time.Unix(0, r.unixNano), r.duration
				results = append(results, spec.CheckResult{Target: g.url, Node: v.node.Name, Attempt: &a})
			}
		}
	}
	trim()
	return results
}

// Summarize returns the status of a check with these targets.
func Summarize(targets []*spec.CheckTarget) (s spec.CheckStatus) {
	order := []spec.CheckVerdict{spec.CheckUp, spec.CheckUnknown, spec.CheckWarning, spec.CheckDown}
	counts := []*int32{&s.Up, &s.Unknown, &s.Warning, &s.Down}
	var oldest time.Time
	var uptime, measured float64
	for _, g := range targets {
		rank := slices.Index(order, g.Verdict)
		*counts[rank]++
		if rank > slices.Index(order, s.Verdict) {
			s.Verdict, s.Since, oldest = g.Verdict, g.Since, g.Since
		}
		if g.Verdict == s.Verdict {
			if s.Since = later(s.Since, g.Since); !g.Since.After(oldest) {
				s.Reason, s.Message, s.Target, oldest = g.Reason, g.Message, g.Target, g.Since
			}
		}
		if g.Uptime != nil {
			uptime, measured = uptime+*g.Uptime, measured+1
			s.Uptime = new(uptime / measured)
		}
		addVotes(&s, g.Votes)
	}
	s.Duration /= time.Duration(max(1, s.PassingVotes))
	return s
}

func addVotes(s *spec.CheckStatus, votes []spec.NodeVote) {
	for _, v := range votes {
		if s.Votes++; v.Vote == spec.VoteMissing {
			continue
		}
		if v.Vote != spec.VoteFail {
			s.PassingVotes, s.Duration = s.PassingVotes+1, s.Duration+v.Cause.Duration
		}
		if expiry := v.Cause.CertificateExpiry; !expiry.IsZero() {
			s.CertificateExpiry = earlier(cmp.Or(s.CertificateExpiry, expiry), expiry)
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
