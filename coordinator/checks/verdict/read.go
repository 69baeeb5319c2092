package verdict

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/uptime"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// CheckNames returns the names of all checks, in any order.
func (t *Table) CheckNames() []spec.ObjectName { return slices.Collect(maps.Keys(t.checks)) }

// Find returns id if a target has exactly that ID. Otherwise it returns the targets that id
// selects; see TargetID.Selects.
func (t *Table) Find(id TargetID) (ids []TargetID) {
	if t.target(id) != nil {
		return []TargetID{id}
	}
	for _, target := range t.targetsOf(id.Check) {
		if id.Selects(target.id()) {
			ids = append(ids, target.id())
		}
	}
	return ids
}

// Check returns a check, or nil.
func (t *Table) Check(name spec.ObjectName) *check.Check {
	if check := t.checks[name]; check != nil {
		return check.Check
	}
	return nil
}

// targetsOf returns the targets of a check, or nil if it does not exist.
func (t *Table) targetsOf(name spec.ObjectName) []*targetState {
	if check := t.checks[name]; check != nil {
		return check.targets
	}
	return nil
}

func (t *Table) target(id TargetID) *targetState { return t.targets[id] }

// Target returns the current state of a target, or nil if it does not exist. The attempts in it
// must not be modified.
func (t *Table) Target(id TargetID, now time.Time) *check.TargetStatus {
	target := t.target(id)
	if target == nil {
		return nil
	}
	return new(t.statusOf(target, now))
}

func (t *Table) statusOf(target *targetState, now time.Time) check.TargetStatus {
	state := target.current()
	recent := target.past.Recent(t.calendar, now)
	result := check.TargetStatus{
		Check: target.check.Key(), CheckUID: target.check.UID, Target: target.url, Node: target.node,
		Verdict: state.Verdict, Reason: target.reason, Message: target.message, Since: target.past.ShownSince(), Paused: state.Paused,
		Votes: target.nodeVotes(now), Last: target.latestEvidence(state.Verdict),
		Uptime: recent.Uptime(), UptimeStart: recent.Start, Measured: recent.Measured,
		Flapping: target.past.IsFlapping(t.calendar, now), LastHop: target.lastHop(),
	}
	// Each node counts its own failures. Users see the share next to the message, so both come from
	// the same node.
	if median := target.medianFlaky(); median != nil && state.Verdict != check.Up {
		result.FailureRatio = median.FailureRatio
		if target.reason == check.ReasonFlaky {
			result.Message = median.Message
		}
	}
	if target.push != nil {
		job := target.push.job
		result.Last = job.Record().Attempt
		if !job.Down() && !state.Paused && target.reason != check.ReasonErrored {
			result.PingDeadline = job.Deadline()
		}
	}
	if state.Paused {
		result.PausedUntil, result.PausedBy = target.pausedUntil(), target.check.PausedBy()
	}
	return result
}

// medianFlaky returns the attempt with the median share of failures, among the nodes that find the
// target flaky. It returns nil without such nodes.
func (t *targetState) medianFlaky() *check.Attempt {
	var causes []*check.Attempt
	for _, vote := range t.votes {
		if vote.flaky() {
			causes = append(causes, vote.cause)
		}
	}
	if len(causes) == 0 {
		return nil
	}
	slices.SortStableFunc(causes, func(a, b *check.Attempt) int { return cmp.Compare(a.FailureRatio, b.FailureRatio) })
	return causes[len(causes)/2]
}

// latestEvidence returns the newest attempt that agrees with a verdict, or nil.
func (t *targetState) latestEvidence(verdict check.Verdict) (latest *check.Attempt) {
	for _, vote := range t.votes {
		provesUp := uptime.IsUp(verdict) && vote.passes()
		provesDown := verdict == check.Down && vote.fails()
		if !provesUp && !provesDown {
			continue
		}
		if latest == nil || vote.cause.Time.After(latest.Time) {
			latest = vote.cause
		}
	}
	return latest
}

// Record returns what must be stored about a target, in steady time, or nil if it does not exist.
// Its slices must not be modified.
func (t *Table) Record(id TargetID) *check.TargetRecord {
	target := t.target(id)
	if target == nil {
		return nil
	}
	record := target.complete(target.past.Record(t.calendar))
	record.LastPing = movedJob(target.storedJob, -t.calendar.Offset)
	record.Waits = target.storedWaits
	if target.endpoint.IsValid() {
		record.Ready = new(target.ready)
	}
	return record
}

// complete adds the target's identity and position to a record of its past.
func (t *targetState) complete(record check.TargetRecord) *check.TargetRecord {
	record.CheckUID, record.Target, record.Node = t.check.UID, t.url, t.node
	record.Slot, record.SlotTime = t.position.Slot, t.position.SlotTime
	return &record
}

// History is like Record, but for users; see uptime.Past.History.
func (t *Table) History(id TargetID, now time.Time) *check.TargetRecord {
	target := t.target(id)
	if target == nil {
		return nil
	}
	record := target.past.History(t.calendar, now)
	record.LastPing = target.storedJob
	return target.complete(record)
}

// Points returns a target's latency history; see series.Recorder.Points. The result kept is false
// if no history is kept for the target, because the limit of targets is reached.
func (t *Table) Points(id TargetID, from, now time.Time, step time.Duration) (points []check.Point, kept bool) {
	target := t.target(id)
	if target == nil {
		return nil, true
	}
	return t.Series.Points(&target.position, from, now, step), !t.Series.Lacks(&target.position)
}

// SetNotified records when the first notification about a target's current verdict was delivered.
// It does nothing if the given verdict is not the current one.
func (t *Table) SetNotified(id TargetID, verdict check.Verdict, now time.Time) {
	target := t.target(id)
	if target == nil || target.past.IsEmpty() {
		return
	}
	if state := target.current(); state.Verdict == verdict && state.NotifyTime.IsZero() {
		target.past.Annotate(state.Votes, now)
		t.publishRecord(target)
	}
}

// Results returns the last attempts of a check's current nodes, oldest first. Find says which
// targets the ID selects.
func (t *Table) Results(id TargetID, limit int) (results []check.Result) {
	// oldest is the time of the oldest result that the function trim has kept, in Unix nanoseconds.
	// Earlier attempts are skipped, because enough newer ones have been found.
	var oldest int64
	trim := func() {
		slices.SortStableFunc(results, func(a, b check.Result) int { return a.Attempt.Time.Compare(b.Attempt.Time) })
		if len(results) > limit {
			results = results[len(results)-limit:]
			oldest = results[0].Attempt.Time.UnixNano()
		}
	}
	collect := func(url, node string, attempts recentAttempts) {
		for i, recent := range attempts {
			if recent.unixNano >= oldest {
				results = append(results, check.Result{Target: url, Node: node, Attempt: attempts.at(i)})
			}
		}
	}
	for _, found := range t.Find(id) {
		if len(results) > 2*limit {
			trim()
		}
		target := t.target(found)
		if target.push != nil {
			collect(target.url, "", target.push.recent)
		}
		for _, vote := range target.votes {
			collect(target.url, vote.node.Name, vote.recent)
		}
	}
	trim()
	return results
}

// Verdicts returns the number of targets with each verdict.
func (t *Table) Verdicts() map[string]int32 {
	counts := map[string]int32{}
	for verdict, count := range t.verdicts {
		counts[string(verdict)] = int32(count)
	}
	return counts
}

// Len returns the number of targets.
func (t *Table) Len() int { return len(t.handles) }
