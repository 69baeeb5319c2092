package verdict

import "github.com/musterhq/muster/coordinator/checks/push"

// Failures returns the failed and overdue runs of a push check that its alert counts, or that wait
// for an alert. It returns the zero value for any other target.
func (t *Table) Failures(id TargetID) push.Failures {
	if target := t.target(id); target != nil && target.push != nil {
		return target.push.job.PendingFailures()
	}
	return push.Failures{}
}

// CloseFailures clears the pending failures of a push check, because the alert that counted them
// has ended. The change is stored at once, or the next leader would begin that alert again.
func (t *Table) CloseFailures(id TargetID) {
	target := t.target(id)
	target.push.job.ClearFailures()
	target.push.alertHasEnded = true
	t.storeJob(target)
}

// TakeAlertEnd reports whether CloseFailures was called for a push check since the last call of
// TakeAlertEnd.
func (t *Table) TakeAlertEnd(id TargetID) bool {
	job := t.target(id).push
	hasEnded := job.alertHasEnded
	job.alertHasEnded = false
	return hasEnded
}

// IgnoreFailures clears the pending failures of a push check, because they need no alert. That can
// happen with each ping, so the change is stored only within the job's budget of writes.
func (t *Table) IgnoreFailures(id TargetID) {
	target := t.target(id)
	target.push.job.ClearFailures()
	t.wake(target)
}
