package verdict

import (
	"cmp"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// writePause is how long pings with an unchanged result stay in memory. A new leader adds it to the first deadline.
	writePause = time.Minute
	// maxExcuses limits the gaps that may move one deadline, so that a coordinator's restarts can't hide a dead job.
	maxExcuses = 5
	// minGapState is how long the reason Gap lasts without a ping. It is enough for its alert.
	minGapState = 20 * time.Second
	// maxLatency is about the longest duration that a series can store.
	maxLatency = time.Minute
)

// Ping is the start or the end of a job's run.
type Ping struct {
	// Time is when the ping reached a coordinator.
	Time          time.Time
	Start, Failed bool
	Message       string
}

// Pushes is the part of a Table that judges push checks. Their targets have no nodes: pings and the clock give the verdict.
type Pushes struct {
	table *Table
	// byToken has the targets with each hash of a token, oldest first. Only the oldest gets the pings.
	byToken map[string][]*targetState
	count   int
	// lastGap is for the targets and the pings that arrive after NoteGap.
	lastGap Gap
}

type pushState struct {
	// PingRecord may be newer than the one in the target's record.
	check.PingRecord
	token string
	probe *check.Probe
	next  func(time.Time) time.Time
	// slack is writePause as long as the previous leader may have known a later ping.
	slack time.Duration
	// written is the time of the last ping that was stored in this term.
	written time.Time
	// history has only the recent attempts.
	history voteState
}

// Len returns the number of push checks.
func (p *Pushes) Len() int { return p.count }

// add registers the target of a new or edited check. previous is the state before the edit, or nil.
func (p *Pushes) add(target *targetState, previous *pushState, now time.Time) {
	probe := &target.check.Spec.Probe
	if probe.Push == nil {
		target.record.LastPing = nil
		return
	}
	push := cmp.Or(previous, &pushState{PingRecord: check.PingRecord{Since: now.Round(0)}, history: voteState{node: &nodeState{}}})
	if previous != nil && (probe.Push.Schedule != push.probe.Push.Schedule || probe.Push.TimeZone != push.probe.Push.TimeZone) {
		push.Since = now.Round(0) // the new schedule applies only to later times
		p.store(target, push)
	}
	push.token, push.probe, push.next = target.check.secrets, probe, probe.Timetable()
	if stored := target.record.LastPing; previous == nil && stored != nil {
		push.PingRecord, push.slack = *stored, writePause
		push.excuse(p.lastGap)
	}
	target.push = push
	p.count++
	p.setTargets(push.token, append(p.byToken[push.token], target))
}

// remove ignores a target of another kind of check.
func (p *Pushes) remove(target *targetState) {
	if push := target.push; push != nil {
		target.push = nil
		p.count--
		p.setTargets(push.token, slices.DeleteFunc(p.byToken[push.token], func(other *targetState) bool { return other == target }))
	}
}

func (p *Pushes) setTargets(token string, targets []*targetState) {
	if token == "" || len(targets) == 0 {
		delete(p.byToken, token)
		return
	}
	slices.SortFunc(targets, func(a, b *targetState) int {
		return cmp.Or(a.record.CreateTime.Compare(b.record.CreateTime), a.check.Key().Compare(b.check.Key()))
	})
	p.byToken[token] = targets
	for _, target := range targets[:min(2, len(targets))] { // one of them may have lost the token
		target.check.idleUntil = time.Time{}
	}
}

// NoteGap reports an interval in which pings may have been lost. Its start may be zero. Call it for the time before the term first.
func (p *Pushes) NoteGap(gap Gap) {
	p.lastGap = gap
	for _, targets := range p.byToken {
		targets[0].push.excuse(gap)
		targets[0].check.idleUntil = time.Time{}
	}
}

// Target returns the target that has a hash of a token.
func (p *Pushes) Target(token string) (id TargetID, found bool) {
	if targets := p.byToken[token]; targets != nil {
		return targets[0].id(), true
	}
	return id, false
}

// Observe applies a ping for a result of Target. It returns the attempt that the ping ends, or nil. It ignores a ping that is older than
// the last end of a run.
func (p *Pushes) Observe(id TargetID, ping Ping, now time.Time) (attempt *check.Attempt) {
	target := p.table.target(id)
	push := target.push
	ping.Time = ping.Time.Round(0)
	switch {
	case push.Attempt != nil && ping.Time.Before(push.Attempt.Time) && !now.Before(push.Attempt.Time):
		return nil
	case ping.Start:
		push.StartTime = spec.Later(push.StartTime, ping.Time)
	default:
		attempt = push.finish(ping)
		if attempt.Duration > 0 && attempt.Duration <= maxLatency && p.table.Series.Add(&target.record, attempt, now) {
			p.table.publishRecord(target)
		}
	}
	if ping.Time.Before(p.lastGap.To) && !now.Before(p.lastGap.To) { // it has waited in a queue, and a later ping may be lost
		push.excuse(p.lastGap)
	}
	// The slack of a new leader can't stand in for a ping that meets a time of the schedule.
	metSchedule := push.probe.Period == 0 && !push.next(target.record.LastPing.Since).After(push.Since)
	last := push.written
	if ping.Start && push.Attempt != nil { // a busy job stores only ends, because the end of a stored start needs a write too
		last = spec.Later(last, push.Attempt.Time)
	}
	if metSchedule || ping.Time.Sub(last).Abs() >= writePause {
		push.written = ping.Time
		p.store(target, push)
	}
	p.table.publish(target)
	p.table.evaluate(target, now)
	return attempt
}

// finish applies the end of a run.
func (s *pushState) finish(ping Ping) *check.Attempt {
	attempt := &check.Attempt{Time: ping.Time, Outcome: spec.OutcomeSuccess, Message: ping.Message}
	if ping.Failed {
		attempt.Outcome, attempt.Reason = spec.OutcomeFailure, check.ReasonExit
	}
	if !s.StartTime.IsZero() && !s.StartTime.After(ping.Time) {
		attempt.Duration = ping.Time.Sub(s.StartTime)
		s.StartTime = time.Time{}
	}
	s.PingRecord = check.PingRecord{Since: ping.Time, Attempt: attempt, StartTime: s.StartTime}
	s.slack = 0
	s.history.remember(attempt, 1)
	return attempt
}

// rewind replaces the times of a clock that was ahead. They would delay the deadline. After a small step it keeps Since,
// or a time of the schedule that was just met would be due again.
func (s *pushState) rewind(now time.Time) {
	now = now.Round(0)
	if s.Since.Sub(now) > time.Minute {
		s.Since = now
		s.GapTime = time.Time{}
	}
	s.StartTime = spec.Earlier(s.StartTime, now)
}

// down reports whether only a successful run can change the verdict.
func (s *pushState) down() bool { return s.Missed || s.failed() }

func (s *pushState) failed() bool {
	return s.Attempt != nil && s.Attempt.Outcome == spec.OutcomeFailure
}

// window returns the interval in which the next end of a run is expected. A job may also be a little early.
func (s *pushState) window() (from, deadline time.Time) {
	due, grace := s.next(s.Since), *s.probe.Push.Grace
	from = due.Add(-max(check.EarlyPing, min(grace, s.probe.Period/4)))
	if !s.StartTime.Before(s.Since) {
		from, due = spec.Earlier(from, s.StartTime), spec.Earlier(due, s.StartTime)
	}
	return from, spec.Later(due.Add(grace+s.slack), s.GapTime.Add(minGapState))
}

// excuse moves the deadline if the expected ping may have been lost in a gap. The ping then counts as if it had arrived at the gap's end,
// but the verdict is Unknown from its deadline on.
func (s *pushState) excuse(gap Gap) {
	from, deadline := s.window()
	overlaps := !gap.To.Before(from) && gap.From.Before(deadline) || gap.From.Before(s.GapTime)
	if !overlaps || s.down() || s.Gaps >= maxExcuses {
		return
	}
	if gap.To.Sub(gap.From) >= writePause { // the pings of the slack would have been lost too
		deadline = deadline.Add(-s.slack)
	}
	if gap.To.After(s.GapTime) { // the restarts of one upgrade concern the same ping
		s.Gaps++
	}
	s.GapTime = cmp.Or(s.GapTime, deadline)
	s.Since = spec.Later(s.Since, gap.To)
	s.slack = writePause
}

// decide is like Table.decide. It also stores what a new leader could not do without.
func (p *Pushes) decide(target *targetState, now time.Time) conclusion {
	push := target.push
	push.rewind(now)
	result := p.conclude(target, now)
	stored := target.record.LastPing
	changed := stored == nil || result.verdict != target.current().Verdict || result.reason != target.current().Reason ||
		push.Missed != stored.Missed || push.Gaps != stored.Gaps || push.Gaps > 0 && push.Since.After(stored.Since)
	// A run is stored after writePause. The end of a stored one is stored at once, because StartTime is then zero.
	if changed || !push.StartTime.Equal(stored.StartTime) && now.Sub(push.StartTime) >= writePause {
		p.store(target, push)
	}
	return result
}

func (p *Pushes) store(target *targetState, push *pushState) {
	target.record.LastPing = new(push.PingRecord)
	p.table.publishRecord(target)
}

// conclude applies the table in docs/push.md. The first row that matches gives the verdict.
func (p *Pushes) conclude(target *targetState, now time.Time) conclusion {
	push := target.push
	switch owners := p.byToken[push.token]; {
	case owners == nil:
		return conclusion{check.Unknown, check.ReasonErrored, push.probe.Push.WhyNoToken()}
	case owners[0] != target:
		return conclusion{check.Unknown, check.ReasonErrored, "the older check " + owners[0].check.Key().String() + " has the same token"}
	case target.reason == check.ReasonErrored: // no ping could arrive until now
		push.Since = now.Round(0)
	}
	_, deadline := push.window()
	push.Missed = push.Missed || !push.failed() && now.After(deadline)
	switch dependency := p.table.dependencyOf(target.check); {
	case push.down() && dependency != nil && dependency.down():
		return conclusion{check.Unknown, check.ReasonDependency, "the check " + dependency.Name + " is Down"}
	case push.failed():
		return conclusion{check.Down, check.ReasonExit, push.Attempt.Message}
	case push.Missed:
		return conclusion{check.Down, check.ReasonLate, push.silence()}
	case !push.GapTime.IsZero() && now.After(push.GapTime):
		return conclusion{check.Unknown, check.ReasonGap, "a ping may have been lost in a takeover or a restart: " + push.silence()}
	case push.Attempt == nil:
		return conclusion{check.Unknown, check.ReasonNoPing, push.silence()}
	}
	return conclusion{verdict: check.Up}
}

// silence says what was last heard of the job.
func (s *pushState) silence() string {
	const layout = time.DateTime + " MST"
	switch {
	case !s.StartTime.IsZero():
		return "no end of the run that began at " + s.StartTime.UTC().Format(layout)
	case s.Missed && s.probe.Period == 0: // this time shows a wrong schedule or zone
		return "no ping for the run that was due at " + s.next(s.Since).UTC().Format(layout)
	case s.Attempt != nil:
		return "no ping since " + s.Attempt.Time.UTC().Format(layout)
	}
	return "no ping has arrived yet"
}

// idleUntil returns when a target that is Up needs its next evaluation.
func (s *pushState) idleUntil(stored *check.PingRecord) time.Time {
	_, deadline := s.window()
	if !s.StartTime.Equal(stored.StartTime) {
		deadline = spec.Earlier(deadline, s.StartTime.Add(writePause))
	}
	return spec.Earlier(deadline, cmp.Or(s.GapTime, deadline))
}
