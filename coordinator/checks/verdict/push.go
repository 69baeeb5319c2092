package verdict

import (
	"cmp"
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/checks/push"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// maxLatency is about the longest duration that the latency history (package series) can store. If
// a job's run takes longer, it is not added to that history.
const maxLatency = time.Minute

// pushTarget is the additional state of a push check's target. Such a target has no nodes. Package
// push has its rules.
type pushTarget struct {
	job *push.Job
	// token is check.HashToken of the check's token. It is empty if the check has no valid token.
	token  string
	recent recentAttempts
	// alertHasEnded is true from the end of an alert about the job's runs until Table.TakeAlertEnd.
	alertHasEnded bool
}

// PushChecks returns the number of push checks.
func (t *Table) PushChecks() int { return t.pushChecks }

// addPush registers the target of a new or edited check, if that is a push check. previous is the
// state before the edit, or nil.
func (t *Table) addPush(target *targetState, previous *pushTarget, now time.Time) {
	probe := &target.check.Spec.Probe
	stored := target.storedJob
	switch {
	case probe.Push == nil:
		target.storedJob = nil
		return
	case previous != nil:
		target.push = previous
		if previous.job.Edit(probe, now) {
			t.storeJob(target)
		}
	case stored != nil:
		target.push = &pushTarget{job: push.Restore(probe, *stored, t.lastPingGap, t.recentStep)}
	default:
		target.push = &pushTarget{job: push.New(probe, now)}
	}
	target.push.job.AllowFor(t.recentStep)
	token := target.check.secrets
	target.push.token = token
	t.pushChecks++
	t.setTokenUsers(token, append(t.tokenUsers[token], target))
}

// removePush undoes addPush.
func (t *Table) removePush(target *targetState) {
	if target.push == nil {
		return
	}
	token := target.push.token
	target.push = nil
	t.pushChecks--
	t.setTokenUsers(token, slices.DeleteFunc(t.tokenUsers[token], func(other *targetState) bool { return other == target }))
}

func (t *Table) setTokenUsers(token string, targets []*targetState) {
	if token == "" || len(targets) == 0 {
		delete(t.tokenUsers, token)
		return
	}
	slices.SortFunc(targets, func(a, b *targetState) int {
		return cmp.Or(a.past.CreateTime().Compare(b.past.CreateTime()), a.check.Key().Compare(b.check.Key()))
	})
	t.tokenUsers[token] = targets
	// If several checks have the same token, only the oldest gets the pings. That may have just
	// changed.
	t.wake(targets...)
}

// PushTarget returns the target that gets the pings for a token. The argument is the result of
// check.HashToken.
func (t *Table) PushTarget(token string) (id TargetID, found bool) {
	if targets := t.tokenUsers[token]; targets != nil {
		return targets[0].id(), true
	}
	return id, false
}

// NotePingGap tells all push checks about an interval in which pings may have been lost. A new
// leader must call it for the time in which the cluster had no leader, and must do so before it
// adds the checks.
func (t *Table) NotePingGap(gap push.Gap) {
	t.lastPingGap = gap
	for _, targets := range t.tokenUsers {
		targets[0].push.job.NoteGap(gap)
		t.wake(targets[0])
	}
}

// ObservePing applies a ping to a target that PushTarget has returned. If the ping ends a run, it
// returns that run as an attempt.
// It returns nil for a start, and for a ping that is older than the end of the last run.
//
// The ping may have waited in a queue. So the verdict changes at the time of the ping, and the wait
// costs the job no uptime.
func (t *Table) ObservePing(id TargetID, ping push.Ping, now time.Time) *check.Attempt {
	target := t.target(id)
	job := target.push.job
	// Since the last Tick, the clock may have been set back, a deadline may have passed, or a pause
	// may have ended.
	job.Rewind(now)
	t.judgeJobAt(target, ping.Time, now)
	ping.Paused = target.past.PausedAt(ping.Time)
	receipt := job.Receive(ping, t.lastPingGap, *target.storedJob, now)
	for _, refuted := range receipt.Refuted {
		target.past.TakeBack(t.calendar, refuted.From, refuted.To, now)
		t.publishRecord(target)
	}
	if attempt := receipt.Attempt; attempt != nil {
		target.push.recent.add(attempt, 1)
		fitsSeries := attempt.Duration > 0 && attempt.Duration <= maxLatency
		if fitsSeries && t.Series.Add(&target.position, attempt, now) {
			t.publishRecord(target)
		}
	}
	if receipt.Store {
		t.storeJob(target)
	}
	t.judgeJobAt(target, ping.Time, now)
	if overdue := job.Deadline().Add(time.Nanosecond); overdue.Before(now) {
		t.judgeJobAt(target, overdue, now)
	}
	t.publish(target)
	t.evaluate(now, target)
	return receipt.Attempt
}

// NoteRefusedPing tells a target that PushTarget has returned about a ping that did not count. It
// changes only the target's message.
func (t *Table) NoteRefusedPing(id TargetID, reason string, arrived, now time.Time) {
	target := t.target(id)
	target.push.job.NoteRefusal(reason, arrived)
	t.evaluate(now, target)
}

// judgeJobAt brings the verdict of a push check up to a time in the past. It does not go back
// behind the last transition.
func (t *Table) judgeJobAt(target *targetState, when, now time.Time) {
	when = spec.Earlier(spec.Later(when, target.current().Time), now)
	t.applyConclusion(target, t.decideJob(target, when), when)
}

// decidePush is like decide, for the target of a push check.
func (t *Table) decidePush(target *targetState, now time.Time) conclusion {
	target.push.job.Rewind(now)
	return t.decideJob(target, now)
}

// decideJob returns the verdict of a push check. It also updates the stored record of the job when
// that is needed.
func (t *Table) decideJob(target *targetState, now time.Time) conclusion {
	result := t.concludePush(target, now)
	stored := target.storedJob
	verdictChanged := result.verdict != target.current().Verdict || result.reason != target.current().Reason
	if stored == nil || verdictChanged || target.push.job.MustStore(*stored, now) {
		t.storeJob(target)
	}
	return result
}

// concludePush returns the verdict of a push check, by the table in docs/reference/push.md. The
// first two rows of that table, about the token and the dependency, are decided here. The job's
// state decides the other rows.
func (t *Table) concludePush(target *targetState, now time.Time) conclusion {
	job := target.push.job
	switch users := t.tokenUsers[target.push.token]; {
	case users == nil:
		return conclusion{check.Unknown, check.ReasonErrored, target.check.Spec.Probe.Push.WhyNoToken()}
	case users[0] != target:
		return conclusion{check.Unknown, check.ReasonErrored, "the older check " + users[0].check.Key().String() + " has the same token"}
	case target.reason == check.ReasonErrored:
		// The token has just been repaired. No ping could arrive before, so the deadline counts
		// from now.
		job.CountFrom(now)
	}
	if paused := now.Before(target.pausedUntil()); !paused {
		if target.current().Paused {
			job.NotePause(target.past.PauseStart(), now)
		}
		job.CheckDeadline(now)
	}
	verdict, reason, message := job.Verdict(now)
	dependency := t.dependencyOf(target.check, noNode)
	if reason == check.ReasonLate && dependency != nil && dependency.down() {
		return dependency.excuse()
	}
	return conclusion{verdict, reason, message}
}

// storeJob copies the job's state to the target's record.
func (t *Table) storeJob(target *targetState) {
	target.storedJob = new(target.push.job.Record())
	t.publishRecord(target)
}
