package rules

import (
	"cmp"
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/uptime"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// relapseTime is the longest break after which a second spell still counts as a relapse.
	relapseTime = 3 * time.Minute
	// knownTime is how long an Unknown target must have another verdict before the alert
	// ChecksUnknown ends. When a lost node returns, both ChecksUnknown and NodeLost end. The value
	// is chosen so that both ends arrive in the same chat message.
	knownTime = 25 * time.Second
	// gapWait is the delay before an alert about a push check whose ping may have been lost
	// (verdict Unknown, reason Gap). In this time, other coordinators can deliver the pings that
	// they have queued. The usual delay, verdict.Grace, is too long here, because the check may
	// leave this state before the delay ends.
	gapWait = 10 * time.Second
	// tickSkew is how much sooner than computed the wait for an alert can end.
	// verdict.Facts.Undecided counts toward it, and advances only with the ticks of the table.
	tickSkew = 2 * time.Second
)

// targetRule describes one of the alerts about targets.
type targetRule struct {
	name, severity string
	// cause tells apart the rules that have the name CheckWarning. It is the value of their label
	// "cause".
	cause string
	// title is the first part of the alert's title. adjective describes the targets in the alert's
	// text.
	title, adjective string
	// begins reports whether a state of a target counts toward the start of the alert. continues
	// reports whether a state keeps the alert firing.
	begins, continues func(check.Transition) bool
	// replacedBy has the names of the more severe alerts. If one of them fires for a target, this
	// alert ends for that target.
	replacedBy []string
	// grouped is true if targets share one alert when their alerts would begin at about the same
	// time.
	grouped bool
}

// isOutage reports whether the rule is about failing targets.
func (r *targetRule) isOutage() bool { return r.name == CheckDown || r.name == ChecksUnconfirmed }

// severityOf returns the severity of the rule's alert about a check.
func (r *targetRule) severityOf(of *check.Check) string {
	if !r.isOutage() {
		return r.severity
	}
	return cmp.Or(of.Labels["severity"], r.severity)
}

func isWarning(s check.Transition) bool { return s.Verdict == check.Warning }
func isNotUp(s check.Transition) bool   { return s.Verdict != check.Up }
func isFailing(s check.Transition) bool { return uptime.IsDown(s) || verdict.MayBeDown(s.Reason) }

// isFailingOrWarning reports whether a state shows trouble of the target itself. A time in which no
// node could probe it does not, and may have been planned by a drain.
func isFailingOrWarning(s check.Transition) bool { return isFailing(s) || isWarning(s) }

// isNotPassing reports whether the verdict is Down or Unknown. Unknown is included, because it does
// not show that the target has recovered.
func isNotPassing(s check.Transition) bool { return isNotUp(s) && !isWarning(s) }

// isFlaky reports whether a target has the reason Flaky, or had it right before it went Down.
func isFlaky(target *verdict.Facts) bool {
	for _, state := range target.Backward() {
		if !uptime.IsDown(state) {
			return state.Reason == check.ReasonFlaky || target.State.Reason == check.ReasonFlaky
		}
	}
	return false
}

// targetRules has a rule for every state other than Up. A target gets the first rule whose function
// "begins" accepts its state.
var targetRules = []*targetRule{
	downRule,
	{
		name: ChecksUnconfirmed, severity: Critical, title: "Unconfirmed outage", adjective: "failing, but unconfirmed",
		begins: isFailing, continues: isNotPassing, replacedBy: []string{CheckDown}, grouped: true,
	},
	failuresRule,
	certificateRule,
	warningRule("latency", verdict.CauseLatency),
	warningRule("tls", verdict.CauseLegacyTLS),
	warningRule("exit", verdict.CauseExitStatus),
	unknownRule,
}

var (
	downRule = &targetRule{
		name: CheckDown, severity: Critical, title: "Down", adjective: "Down", begins: uptime.IsDown, continues: isNotPassing,
	}
	failuresRule    = warningRule("failures", verdict.CauseFailures)
	certificateRule = warningRule("certificate", verdict.CauseCertificate)
	unknownRule     = &targetRule{
		name: ChecksUnknown, severity: Warning, title: "Unknown", adjective: "Unknown",
		begins: verdict.Unjudged, continues: verdict.Unjudged, grouped: true,
	}
)

// warningRule returns the rule for one cause of warnings. Each cause needs another remedy, and so
// has an alert of its own.
func warningRule(label string, cause verdict.WarningCause) *targetRule {
	return &targetRule{
		name: CheckWarning, severity: Warning, cause: label, title: "Warning", adjective: "Warning",
		begins: func(s check.Transition) bool { return isWarning(s) && verdict.CauseOf(s.Reason) == cause },
		continues: func(s check.Transition) bool {
			// Another cause may hide this one. But if the target shows a cause that this one would
			// hide, this one is gone.
			isGone := isWarning(s) && verdict.CauseOf(s.Reason) > cause
			return isNotUp(s) && !isGone
		},
		replacedBy: []string{CheckDown, ChecksUnconfirmed},
	}
}

// ruleOf returns the rule that has begun an alert, or nil if the alert is not about targets.
func ruleOf(key Key) *targetRule {
	for _, rule := range targetRules {
		if rule.name != key.Name {
			continue
		}
		if rule.name != CheckWarning || rule.cause == key.Subject {
			return rule
		}
	}
	return nil
}

// decision says whether an alert about a target begins now, and if not, why.
// docs/reference/alerts.md promises an alert for every bad target. Only the decisions muted,
// alreadyNamed, covered and drained are exceptions to that promise. Each "awaits"
// decision only delays the alert for a limited time.
type decision string

const (
	muted        decision = "the check is paused, or its alerts are off"
	alreadyNamed decision = "this alert or a worse one names the target"
	covered      decision = "each of its receivers has an alert about its cause"
	drained      decision = "it is only about drained machines"

	awaitsNode       decision = "the target belongs to a node that has just left or returned"
	awaitsEvidence   decision = "no current vote supports the verdict"
	awaitsTime       decision = "it has not been bad for long enough"
	awaitsAttempt    decision = "it is due, if a new attempt shows that it is still bad"
	awaitsDependency decision = "its dependency may be the cause"
	awaitsGroup      decision = "it is due, and other targets with the same cause may follow"

	begins decision = "it is due"
)

func (d decision) isDue() bool { return d == begins || d == awaitsGroup }

// isMuted reports whether a check is paused, or has its alerts off. It is the check of the target,
// or a dependency.
func (c *Checks) isMuted(id verdict.TargetID, check *check.Check) bool {
	return alertsAreOff(check) || c.waitsUntil(id, check.PausedUntil())
}

func alertsAreOff(check *check.Check) bool {
	return check.Spec.NoAlert || check.Annotations[spec.AnnotationAlert] == "false"
}

// inRecurringWindow reports whether a check is muted only by a maintenance with a schedule. Its
// alerts go on then, because they would otherwise end and begin again with each window.
func inRecurringWindow(check *check.Check, now time.Time) bool {
	return now.Before(check.PausedUntil()) && check.PauseRecurs() && !alertsAreOff(check)
}

// ruleFor returns the rule for a target that is not Up, or has no passing vote.
func (c *Checks) ruleFor(target *verdict.Facts) *targetRule {
	for _, rule := range targetRules {
		if rule.begins(target.State) && !c.allNodesLost(target) {
			return rule
		}
	}
	return unknownRule
}

func (c *Checks) allNodesLost(target *verdict.Facts) bool {
	if target.Nodes == 0 || len(target.Unready) < target.Nodes {
		return false
	}
	c.agenda.watch(target.ID, nodesInput)
	unreported := func(node string) bool { return !c.reportsNode(node) }
	return !slices.ContainsFunc(target.Unready, unreported)
}

// awaitsOwnNode reports whether the node of a pair is away without an alert so far, or has just
// returned. After its return, the node gets as much time for its first vote as a node that has just
// joined.
func (c *Checks) awaitsOwnNode(target *verdict.Facts) bool {
	return !c.allNodesLost(target) && c.waitsUntil(target.ID, target.NodeAway.Add(verdict.Grace+unknownRule.groupWait(target)))
}

// isDrained reports whether an alert about a target would only be about drained machines.
func (c *Checks) isDrained(target *verdict.Facts) bool {
	if len(c.Drained) == 0 || !c.table.ConcernsOnly(target.ID, c.Drained) {
		return false
	}
	// The start of a drain changes no alert, so only its end needs a watch.
	c.agenda.watch(target.ID, nodesInput)
	return true
}

// decideStart decides whether a rule's alert about a target begins now. If the alert is due, it
// also returns the receivers that need it.
func (c *Checks) decideStart(rule *targetRule, target *verdict.Facts) (decision, []string) {
	switch {
	case c.isMuted(target.ID, target.Check):
		return muted, nil
	case c.index.covers(target.ID, rule.replacedBy...):
		return alreadyNamed, nil
	case c.index.names(target.ID, rule):
		return c.decideSecondGroup(rule, target)
	}
	return c.decideDue(rule, target)
}

// decideDue is like decideStart, but ignores pauses and the alerts that name the target. It
// requests the attempts that it waits for.
func (c *Checks) decideDue(rule *targetRule, target *verdict.Facts) (decision, []string) {
	switch {
	case c.isDrained(target):
		return drained, nil
	case rule == unknownRule && c.awaitsOwnNode(target):
		return awaitsNode, nil
	case !c.hasEvidence(rule, target):
		return awaitsEvidence, nil
	}
	receivers, waiting := c.receiversFor(rule, target)
	switch {
	case len(receivers) == 0 && waiting == 0:
		return covered, nil
	case len(receivers) == 0:
		return awaitsDependency, nil
	// All nodes that probe this target are lost, and the alert NodeLost already fires for them.
	// Begin this alert at once, so that one message can report both the nodes and the target.
	case c.allNodesLost(target):
		return begins, receivers
	case !c.lasted(rule, target, 0, c.Now):
		return awaitsTime, nil
	// A vote stays until the node's next attempt, so the target may have recovered unnoticed. A
	// spell that is shorter than the wait must give no message. So only the time up to the latest
	// bad attempt counts.
	case !target.Confirmed.IsZero() && !c.lasted(rule, target, 0, target.Confirmed):
		c.table.Confirm(target.ID)
		return awaitsAttempt, nil
	case !c.lasted(rule, target, rule.groupWait(target), c.Now):
		// Another target may complete the group at any time.
		c.poll(target.ID)
		return awaitsGroup, receivers
	}
	return begins, receivers
}

// hasEvidence reports whether the current votes (the results of the probing nodes) support the
// target's verdict. Votes can be missing, for example after a change of the leader. The target then
// keeps its old verdict without evidence, for at most verdict.Grace.
func (c *Checks) hasEvidence(rule *targetRule, target *verdict.Facts) bool {
	switch {
	case rule == unknownRule:
		// After a restore, the nodes take longer to come back.
		votesWereDue := c.nodesHaveReconnected(target) && !c.Restored
		return votesWereDue || target.State.Reason == check.ReasonGap
	case rule.name == CheckWarning:
		return target.Warning+target.Failing > 0
	case target.State.Reason == check.ReasonDependency:
		return c.rootCauseIsDown(target) && (target.Failing > 0 || target.Errored)
	}
	return target.Failing > 0
}

// nodesHaveReconnected reports whether the nodes have had the time to send their votes to this
// leader.
func (c *Checks) nodesHaveReconnected(target *verdict.Facts) bool {
	return !c.waitsUntil(target.ID, c.TermStart.Add(verdict.ReconnectTime))
}

// lasted reports whether a target's bad time up to the parameter until is enough for an alert. The
// parameter extra delays the result.
func (c *Checks) lasted(rule *targetRule, target *verdict.Facts, extra time.Duration, until time.Time) bool {
	if !rule.begins(target.State) {
		return false
	}
	left := c.timeLeft(rule, target, extra, until)
	if left > 0 {
		c.waitFor(target.ID, left-tickSkew)
	}
	return left <= 0
}

// timeLeft returns how long a target must at least stay in its state before lasted is true.
//
// A target may alternate between bad states, such as Down and Unknown, so that no single state
// lasts long enough. So if no alert names the target yet, the times of all bad states are added up.
// If the target has often failed or had a warning, the alert is due. If it has mostly been bad, the
// state that this rule is about needs to last only one minute, or alertAfter if that is shorter.
func (c *Checks) timeLeft(rule *targetRule, target *verdict.Facts, extra time.Duration, until time.Time) time.Duration {
	wait := *target.Check.Spec.AlertAfter
	if rule == unknownRule {
		wait = max(wait, verdict.Grace)
	}
	if target.State.Reason == check.ReasonGap {
		return gapWait + extra - c.Now.Sub(target.State.Time)
	}
	// Before a target becomes Unconfirmed, it has already been failing while it waited for more
	// votes.
	// Subtract that time from the wait for the alert.
	if target.State.Reason == check.ReasonUnconfirmed {
		waited := target.Undecided - c.Now.Sub(target.State.Time)
		wait -= min(max(waited, 0), verdict.Grace, wait)
	}
	own := measure(target, rule.begins, until)
	// A flaky target fails some of its attempts, so it has short outages by chance. The alert
	// CheckWarning already reports that. So CheckDown begins only if the target is Down for at
	// least half of the time.
	if rule.name == CheckDown && isFlaky(target) && c.index.covers(target.ID, CheckWarning) {
		return own.untilMostlyBad(wait + extra)
	}
	left := min(own.untilMostlyBad(wait+extra), own.untilOftenBad(extra))
	if left <= 0 {
		return left
	}
	shortWait := own.untilMostlyBad(min(wait, time.Minute) + extra)
	if ageUnknown := c.Now.Sub(target.Rewound) < relapseTime; ageUnknown {
		left = min(left, shortWait)
	}
	if c.index.covers(target.ID, CheckDown, ChecksUnconfirmed, CheckWarning, ChecksUnknown) {
		return left
	}
	if rule != unknownRule {
		left = min(left, measure(target, isFailingOrWarning, until).untilOftenBad(extra))
	}
	longUnwell := measure(target, uptime.IsUnwell, until).untilMostlyBad(wait + extra)
	return min(left, max(longUnwell, shortWait))
}

// groupWait returns how long an alert for several targets is delayed after its first target is due,
// so that the other targets can join.
// Targets with the same problem become due at different times, because their attempts are spread
// over the check's period.
func (r *targetRule) groupWait(target *verdict.Facts) time.Duration {
	if !r.grouped {
		return 0
	}
	if target.Check.Spec.Probe.Push != nil {
		return 5 * time.Second
	}
	return min(target.Check.Spec.Probe.Period, 30*time.Second) + 5*time.Second
}

// ending says why and since when an alert no longer applies to a target. The zero value means that
// the alert still applies.
type ending struct {
	resolution string
	since      time.Time
	// awaitsGroup means that the update of the alert should wait, because its other targets may
	// recover soon.
	awaitsGroup bool
	// longOverdue means that the update must no longer wait for other targets that have recovered,
	// but may relapse.
	longOverdue bool
}

// NowUp is the resolution of an alert whose targets are Up again.
var NowUp = resolutionFor(check.Up)

// IsRecovery reports whether a resolution means that the problem is gone. An alert also ends if its
// subject is paused or deleted, or gets another problem.
func IsRecovery(resolution string) bool { return resolution == "resolved" || resolution == NowUp }

// jointResolution returns the resolution of an alert whose targets have ended with a and b.
func jointResolution(a, b string) string {
	switch {
	case a == b:
		return a
	case IsRecovery(a) && IsRecovery(b):
		return "resolved"
	}
	return "ended"
}

// resolutionFor returns the resolution of an alert that ends because its target has got another
// verdict.
func resolutionFor(current check.Verdict) string { return "now " + string(current) }

// decideEnd decides whether a rule's alert still applies to a target. The target is nil if it was
// removed.
func (c *Checks) decideEnd(rule *targetRule, target *verdict.Facts) ending {
	switch {
	case target == nil:
		return ending{resolution: "no longer checked", since: c.Now}
	case c.isMuted(target.ID, target.Check) && !inRecurringWindow(target.Check, c.Now):
		return ending{resolution: "paused", since: c.Now}
	case c.index.covers(target.ID, rule.replacedBy...):
		return ending{resolution: resolutionFor(target.State.Verdict), since: c.Now}
	case rule == certificateRule && isRenewedBehindFailures(target):
		return ending{resolution: "resolved", since: c.Now}
	case rule.name == CheckDown && followsRuns(target):
		return c.decideRunEnd(target)
	case rule.continues(target.State) || target.Passing+target.Failing == 0:
		return ending{}
	case !c.nodesHaveReconnected(target) && !c.Restored:
		return ending{}
	}
	past := measure(target, rule.continues, c.Now)
	recovered := recoveryOf(rule, target)
	good := c.Now.Sub(recovered)
	// Gaps and pauses are no good time. The exception is a target that recovers in a recurring
	// window, which may be open for hours.
	if len(past.spells) > 0 && !target.State.Paused {
		good = past.spells[0].End
	}
	overdue := good - rule.keepFiringFor(target, past)
	if overdue < 0 && !c.Restored {
		c.waitFor(target.ID, min(-overdue, past.untilSpellExpires()))
		// The next attempt may pass, which shortens the wait.
		if target.AttemptFailed {
			c.poll(target.ID)
		}
		return ending{}
	}
	resolution := resolutionFor(target.State.Verdict)
	// The cause of this warning is gone, and another one remains. "now Warning" would read like a
	// new problem.
	if rule.name == CheckWarning && isWarning(target.State) {
		resolution = "resolved"
	}
	return ending{resolution: resolution, since: recovered, awaitsGroup: overdue < rule.groupWait(target), longOverdue: overdue >= relapseTime}
}

// recoveryOf returns since when a target has had no state that keeps a rule's alert firing. The
// target must not have such a state now.
func recoveryOf(rule *targetRule, target *verdict.Facts) time.Time {
	since := target.State.Time
	for _, state := range target.Backward() {
		if rule.continues(state) {
			break
		}
		since = state.Time
	}
	return since
}

// hasFailuresWarning reports whether a target is Warning because some of its attempts fail. That
// reason hides all others.
func hasFailuresWarning(target *verdict.Facts) bool { return failuresRule.begins(target.State) }

// isRenewedBehindFailures reports whether a target's certificate no longer expires soon, although
// its reason can't show that.
func isRenewedBehindFailures(target *verdict.Facts) bool {
	return hasFailuresWarning(target) && 2*target.Passing > target.Nodes && target.ExpiringCertificate.IsZero()
}

// keepFiringFor returns how long a target must stay recovered before its alert ends. The name is
// from Prometheus' alerting rules.
func (r *targetRule) keepFiringFor(target *verdict.Facts, past badTime) time.Duration {
	wait := *target.Check.Spec.AlertAfter
	keep := min(2*wait, time.Minute)
	if r == unknownRule {
		keep = knownTime
	}
	// A push check may get its next ping only a day later, so waiting would bring no more evidence.
	if target.Check.Spec.Probe.Push != nil && !past.flapping() {
		return 0
	}
	// The target has relapsed. Its next break may be longer than the earlier ones, and must not
	// look like a recovery. The breaks of a target that is just bad enough for an alert last almost
	// half of its window.
	limit := max(relapseTime, wait)
	if past.flapping() {
		limit = past.window / 2
	}
	if spells, longestBreak := past.series(limit); spells > 1 {
		keep = min(keep+3*longestBreak+2*target.Check.Spec.Probe.Period, limit)
	}
	if r.name == CheckDown && isFlaky(target) {
		keep = max(keep, past.chanceBreak(target.Check.Spec.Probe.Period))
	}
	if target.AttemptFailed && r != unknownRule {
		keep += verdict.Grace
	}
	return keep
}
