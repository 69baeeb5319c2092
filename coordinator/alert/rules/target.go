package rules

import (
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// reconnectTime is how long a new leader waits for the nodes to reconnect before it reports a target without votes.
	reconnectTime = 30 * time.Second
	// dependencyWait limits how long the alert about a target is delayed while the check that it depends on (dependsOn) is failing. In that
	// time, an alert about the dependency may begin, and then no alert about the target is needed.
	dependencyWait = 2 * time.Minute
	// knownTime is how long an Unknown target must have another verdict before the alert ChecksUnknown ends. When a lost node returns, both
	// ChecksUnknown and NodeLost end. The value is chosen so that both ends arrive in the same chat message.
	knownTime = 25 * time.Second
	// gapWait is the delay before an alert about a push check whose ping may have been lost (verdict Unknown, reason Gap). In this time,
	// other coordinators can deliver the pings that they have queued. The usual delay, verdict.Grace, is too long here, because the check
	// may leave this state before the delay ends.
	gapWait = 10 * time.Second
)

// targetRule describes one of the alerts about targets.
type targetRule struct {
	name, severity string
	// title is the first part of the alert's title. adjective describes the targets in the alert's text.
	title, adjective string
	// begins reports whether a state of a target counts toward the start of the alert. continues reports whether a state keeps the alert
	// firing.
	begins, continues func(check.Transition) bool
	// replacedBy has the names of the more severe alerts. If one of them fires for a target, this alert ends for that target.
	replacedBy []string
	// grouped is true if targets share one alert when their alerts would begin at about the same time.
	grouped bool
}

func isDown(s check.Transition) bool    { return s.Verdict == check.Down }
func isWarning(s check.Transition) bool { return s.Verdict == check.Warning }
func isNotUp(s check.Transition) bool   { return s.Verdict != check.Up }
func isFailing(s check.Transition) bool { return isDown(s) || verdict.MayBeDown(s.Reason) }

// isNotPassing reports whether the verdict is Down or Unknown. Unknown is included, because it does not show that the target has recovered.
func isNotPassing(s check.Transition) bool { return isNotUp(s) && !isWarning(s) }

// isFlaky reports whether a target has the reason Flaky, or had it right before it went Down.
func isFlaky(target *verdict.Facts) bool {
	for _, state := range slices.Backward(target.Transitions) {
		if !isDown(state) {
			return state.Reason == check.ReasonFlaky || target.State.Reason == check.ReasonFlaky
		}
	}
	return false
}

// targetRules has a rule for every state other than Up. A target gets the first rule whose function "begins" accepts its state.
var targetRules = []*targetRule{
	{CheckDown, Critical, "Down", "Down", isDown, isNotPassing, nil, false},
	{ChecksUnconfirmed, Critical, "Unconfirmed outage", "failing, but unconfirmed", isFailing, isNotPassing, []string{CheckDown}, true},
	{CheckWarning, Warning, "Warning", "Warning", isWarning, isNotUp, []string{CheckDown, ChecksUnconfirmed}, false},
	unknownRule,
}

var unknownRule = &targetRule{ChecksUnknown, Warning, "Unknown", "Unknown", verdict.Unjudged, verdict.Unjudged, nil, true}

// decision says whether an alert about a target begins now, and if not, why. docs/alerts.md promises an alert for every
// bad target. Only the decisions muted, alreadyNamed and covered are exceptions to that promise. Each "awaits" decision
// only delays the alert for a limited time.
type decision string

const (
	muted        decision = "the check is paused, or its alerts are off"
	alreadyNamed decision = "this alert or a worse one names the target"
	covered      decision = "the same receivers have an alert about its dependency"

	awaitsEvidence   decision = "no current vote supports the verdict"
	awaitsTime       decision = "it has not been bad for long enough"
	awaitsDependency decision = "an alert about its dependency may still begin"
	awaitsGroup      decision = "it is due, and other targets with the same cause may follow"

	begins decision = "it is due"
)

func isMuted(check *check.Check, now time.Time) bool {
	return now.Before(check.PausedUntil()) || check.Spec.NoAlert || check.Annotations[spec.AnnotationAlert] == "false"
}

// ruleFor returns the rule for a target that is not Up, or has no passing vote.
func (c *checkEvaluation) ruleFor(target *verdict.Facts) *targetRule {
	for _, rule := range targetRules {
		if rule.begins(target.State) && !c.allNodesLost(target) {
			return rule
		}
	}
	return unknownRule
}

func (c *checkEvaluation) allNodesLost(target *verdict.Facts) bool {
	unreported := func(node string) bool { return !c.reportsNode(node) }
	return target.Nodes > 0 && len(target.Unready) == target.Nodes && !slices.ContainsFunc(target.Unready, unreported)
}

// decideStart decides whether a rule's alert about a target begins now.
func (c *checkEvaluation) decideStart(rule *targetRule, target *verdict.Facts) decision {
	// An alert about a dependency can replace the alert about this target. That is only allowed if it goes to the same receivers.
	// Otherwise the people who are responsible for this target might get no message.
	mayCover := slices.DeleteFunc(slices.Clone(target.Dependencies), func(dependency *check.Check) bool {
		return isMuted(dependency, c.Now) || !c.reachesReceivers(dependency, target.Check)
	})
	switch {
	case isMuted(target.Check, c.Now):
		return muted
	case c.names(target, rule.name) || c.names(target, rule.replacedBy...):
		return alreadyNamed
	case slices.ContainsFunc(mayCover, func(dependency *check.Check) bool { return c.failingChecks[dependency.Key()] }):
		return covered
	case !c.hasEvidence(rule, target):
		return awaitsEvidence
	// All nodes that probe this target are lost, and the alert NodeLost already fires for them. Begin this alert at once, so that one message
	// can report both the nodes and the target.
	case c.allNodesLost(target):
		return begins
	case !c.lasted(rule, target, 0):
		return awaitsTime
	case len(mayCover) > 0 && !c.lasted(rule, target, dependencyWait):
		return awaitsDependency
	case !c.lasted(rule, target, rule.groupWait(target)):
		return awaitsGroup
	}
	return begins
}

// reachesReceivers reports whether the alerts of a dependency go to all receivers of a check.
func (c *checkEvaluation) reachesReceivers(dependency, check *check.Check) bool {
	reached := c.Route(dependency.Spec.Receivers)
	return !slices.ContainsFunc(c.Route(check.Spec.Receivers), func(name string) bool { return !slices.Contains(reached, name) })
}

// hasEvidence reports whether the current votes (the results of the probing nodes) support the target's verdict. Votes can be missing, for
// example after a change of the leader. The target then keeps its old verdict without evidence, for at most verdict.Grace.
func (c *checkEvaluation) hasEvidence(rule *targetRule, target *verdict.Facts) bool {
	switch {
	case rule == unknownRule:
		return c.Now.Sub(c.TermStart) >= reconnectTime || target.State.Reason == check.ReasonGap
	case rule.name == CheckWarning:
		return target.Warning+target.Failing > 0
	case target.State.Reason == check.ReasonDependency:
		return len(target.Dependencies) > 0 && (target.Failing > 0 || target.Errored)
	}
	return target.Failing > 0
}

// lasted reports whether a target has been bad for its check's alertAfter plus the extra time.
//
// A target may alternate between bad states, such as Down and Unknown, so that no single state lasts long enough. So if no alert names the
// target yet, the times of all bad states are added up. When that sum is long enough, the state that this rule is about needs to last only
// one minute, or alertAfter if that is shorter.
func (c *checkEvaluation) lasted(rule *targetRule, target *verdict.Facts, extra time.Duration) bool {
	if !rule.begins(target.State) {
		return false
	}
	wait := *target.Check.Spec.AlertAfter
	if rule == unknownRule {
		wait = max(wait, verdict.Grace)
	}
	if target.State.Reason == check.ReasonGap {
		return c.Now.Sub(target.State.Time) >= gapWait+extra
	}
	// Before a target becomes Unconfirmed, it has already been failing while it waited for more votes.
	// Subtract that time from the wait for the alert.
	if target.State.Reason == check.ReasonUnconfirmed {
		waited := target.Undecided - c.Now.Sub(target.State.Time)
		wait -= min(max(waited, 0), verdict.Grace, wait)
	}
	own := historyOf(target, rule.begins, c.Now)
	// A flaky target fails some of its attempts, so it has short outages by chance. The alert CheckWarning already reports that. So CheckDown
	// begins only if the target is Down for at least half of the time.
	if rule.name == CheckDown && isFlaky(target) && c.names(target, CheckWarning) {
		return own.mostlyBad(wait+extra, c.Now)
	}
	if own.lasted(wait, extra, c.Now) {
		return true
	}
	longUnwell := len(c.named[target.ID]) == 0 && historyOf(target, isNotUp, c.Now).lasted(wait, extra, c.Now)
	ageUnknown := c.Now.Sub(target.Rewound) < verdict.SteadyAfter
	waitIsOver := longUnwell || ageUnknown
	return waitIsOver && own.lasted(min(wait, time.Minute), extra, c.Now)
}

// groupWait returns how long an alert for several targets is delayed after its first target is due, so that the other targets can join.
// Targets with the same problem become due at different times, because their attempts are spread over the check's period.
func (r *targetRule) groupWait(target *verdict.Facts) time.Duration {
	if !r.grouped {
		return 0
	}
	if target.Check.Spec.Probe.Push != nil {
		return 5 * time.Second
	}
	return min(target.Check.Spec.Probe.Period, 30*time.Second) + 5*time.Second
}

// ending says why and since when an alert no longer applies to a target. The zero value means that the alert still applies.
type ending struct {
	resolution string
	since      time.Time
	// awaitsGroup means that the update of the alert should wait, because its other targets may recover soon.
	awaitsGroup bool
}

// NowUp is the resolution of an alert whose targets are Up again.
var NowUp = resolutionFor(check.Up)

// resolutionFor returns the resolution of an alert that ends because its target has got another verdict.
func resolutionFor(current check.Verdict) string { return "now " + string(current) }

// decideEnd decides whether a rule's alert still applies to a target. The target is nil if it was removed.
func (c *checkEvaluation) decideEnd(rule *targetRule, target *verdict.Facts) ending {
	switch {
	case target == nil:
		return ending{resolution: "no longer checked", since: c.Now}
	case isMuted(target.Check, c.Now):
		return ending{resolution: "paused", since: c.Now}
	case c.names(target, rule.replacedBy...):
		return ending{resolution: resolutionFor(target.State.Verdict), since: c.Now}
	case rule.continues(target.State) || target.Passing+target.Failing == 0:
		return ending{}
	}
	past := historyOf(target, rule.continues, c.Now)
	recovered := target.State.Time
	if len(past.intervals) > 0 {
		recovered = past.intervals[0].to
	}
	watched := min(c.Now.Sub(recovered), c.Now.Sub(c.TermStart))
	overdue := watched - rule.keepFiringFor(target, past)
	if overdue < 0 && !c.Restored {
		return ending{}
	}
	return ending{resolutionFor(target.State.Verdict), recovered, overdue < rule.groupWait(target)}
}

// keepFiringFor returns how long a target must stay recovered before its alert ends. The name is from Prometheus' alerting rules.
func (r *targetRule) keepFiringFor(target *verdict.Facts, past history) time.Duration {
	wait := *target.Check.Spec.AlertAfter
	keep := min(2*wait, time.Minute)
	if r == unknownRule {
		keep = knownTime
	}
	limit := max(verdict.SteadyAfter, wait)
	recent := past.series(limit)
	// A push check may get its next ping only a day later, so waiting would bring no more evidence.
	if target.Check.Spec.Probe.Push != nil && recent.count < flapIntervals {
		return 0
	}
	if recent.count > 1 {
		keep = min(keep+3*recent.longestBreak+2*target.Check.Spec.Probe.Period, limit)
	}
	if r.name == CheckDown && isFlaky(target) {
		keep = max(keep, past.chanceBreak(target.Check.Spec.Probe.Period))
	}
	if target.AttemptFailed && r != unknownRule {
		keep += verdict.Grace
	}
	return keep
}
