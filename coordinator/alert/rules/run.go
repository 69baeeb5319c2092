package rules

import (
	"maps"
	"strconv"
	"time"

	"github.com/musterhq/muster/coordinator/checks/push"
	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/uptime"
	"github.com/musterhq/muster/internal/model/check"
)

// This file has the rule for the runs of jobs. A server that recovers needs no message, but a
// backup that has failed is still missing after the next success. So each failed or overdue run of
// a push check is an event, which stays pending until a CheckDown has counted it.

// These annotations of CheckDown count the runs of a job; see Alert.Annotations.
const (
	FailedRuns  = "failed_runs"
	LastFailure = "last_failure"
)

const (
	// transitWait delays the alert about an overdue run. A ping that has reached another
	// coordinator in time may still be on its way.
	transitWait = 5 * time.Second
	// flappingJobHold is how long a flapping job must have no failure before its alert ends.
	// Otherwise a job that fails and succeeds in turn would cause two messages and several writes
	// for each failure.
	flappingJobHold = 3 * time.Minute
)

// followsRuns reports whether the runs of a job decide about a target's CheckDown. A push check
// with a wait is judged like a server.
func followsRuns(target *verdict.Facts) bool {
	return target.Check.Spec.Probe.Push != nil && *target.Check.Spec.AlertAfter == 0
}

// leftToRuns reports whether only beginRunAlerts may begin a rule's alert about a target.
func (c *Checks) leftToRuns(rule *targetRule, target *verdict.Facts) bool {
	return rule.name == CheckDown && followsRuns(target) && c.hasFailedRuns(target.ID)
}

// hasFailedRuns reports whether a target is a job with pending failures.
func (c *Checks) hasFailedRuns(id verdict.TargetID) bool { return c.table.Failures(id).Count > 0 }

// beginRunAlerts begins a CheckDown for each job with pending failures, or clears the failures that
// need no alert.
func (c *Checks) beginRunAlerts(due work) {
	for _, target := range due.targets {
		if !c.hasFailedRuns(target.ID) {
			continue
		}
		first := c.table.Failures(target.ID).First
		inTransit := first.Reason == check.ReasonLate && c.Now.Sub(first.Time).Abs() < transitWait
		switch {
		case c.index.names(target.ID, downRule):
		case c.needsNoRunAlert(target):
			c.table.IgnoreFailures(target.ID)
		case !followsRuns(target) || target.State.Reason == check.ReasonDependency:
			// The general rule decides.
		case c.isMuted(target.ID, target.Check):
			// The run has failed before this pause, so its alert follows the pause.
		case inTransit:
			c.poll(target.ID)
		case c.unsent(target):
			// A chat still collects the end of the previous alert, and should get that first.
			c.poll(target.ID)
		default:
			c.beginRunAlert(target, first)
		}
	}
}

// beginRunAlert begins the CheckDown for a job's first pending failure.
func (c *Checks) beginRunAlert(target *verdict.Facts, first check.RunFailure) {
	failed := *target
	failed.State = check.Transition{Time: first.Time, Verdict: check.Down, Reason: first.Reason, Message: first.Message}
	rule := c.ruleFor(&failed)
	receivers, waiting := c.receiversFor(rule, target)
	// The next success ends the alert, so a receiver that still waits for a dependency could miss
	// it.
	if len(receivers) == 0 || waiting > 0 {
		return
	}
	c.begin(rule, receivers, &failed)
	// A receiver may still lack the job's previous alert, and Alertmanager may still hold it. With
	// the same labels, this alert would replace that one, and a failed run would be named nowhere.
	c.Firing[Key{Name: CheckDown, Target: target.ID}].Labels["failed_at"] = first.Time.UTC().Format(time.RFC3339)
}

// needsNoRunAlert reports whether the pending failures of a job without a CheckDown will never get
// one.
func (c *Checks) needsNoRunAlert(target *verdict.Facts) bool {
	switch {
	case alertsAreOff(target.Check):
		return true
	case isFailing(target.State):
		decided, _ := c.decideStart(c.ruleFor(target), target)
		return decided == covered || decided == alreadyNamed
	}
	return !followsRuns(target)
}

// unsent reports whether a working receiver still waits for the latest state of a target's
// CheckDown.
func (c *Checks) unsent(target *verdict.Facts) bool {
	return c.Unsent != nil && c.Unsent(Key{Name: CheckDown, Target: target.ID})
}

// decideRunEnd is decideEnd for the CheckDown of a target for which followsRuns is true.
func (c *Checks) decideRunEnd(target *verdict.Facts) ending {
	// A job waits for its first ping again if an edit has taken back its deadline.
	recovered := target.State.Verdict == check.Up || target.State.Reason == check.ReasonNoPing
	if !recovered {
		return ending{}
	}
	end := ending{resolution: resolutionFor(target.State.Verdict), since: target.State.Time}
	fromSnapshot := c.Restored && c.Firing[Key{Name: CheckDown, Target: target.ID}].StartsAt.Before(c.TermStart)
	if fromSnapshot {
		return end
	}
	past := measure(target, uptime.IsDown, c.Now)
	mayRelapse := past.flapping() && past.spells[0].End < flappingJobHold
	// A receiver gets only the latest state of an alert. So the alert must not end while a chat
	// still collects its beginning.
	if c.unsent(target) || mayRelapse {
		c.poll(target.ID)
		return ending{}
	}
	return end
}

// countRuns writes the failures of each job into its CheckDown. It must run after the alerts have
// begun and ended. The failures stay pending until the alert ends, so a new leader finds them even
// if the alert was not stored.
func (c *Checks) countRuns(due work) {
	for _, target := range due.targets {
		if !c.hasFailedRuns(target.ID) {
			continue
		}
		key := Key{Name: CheckDown, Target: target.ID}
		failures := c.table.Failures(target.ID)
		if alert := c.Firing[key]; alert != nil {
			if alert.Annotations[FailedRuns] != strconv.Itoa(failures.Count) {
				c.Fire(key, withFailures(alert, failures))
			}
		} else if ended := c.Changed[key]; ended != nil {
			c.Changed[key] = withFailures(ended, failures)
			c.table.CloseFailures(target.ID)
		}
	}
}

// withFailures returns a copy of an alert with the annotations that count runs.
func withFailures(alert *Alert, failures push.Failures) *Alert {
	counted := *alert
	counted.Annotations = maps.Clone(alert.Annotations)
	counted.Annotations[FailedRuns] = strconv.Itoa(failures.Count)
	delete(counted.Annotations, LastFailure)
	if failures.Count > 1 || failures.Last.Time.After(alert.StartsAt) {
		counted.Annotations[LastFailure] = failures.Last.Message
	}
	return &counted
}
