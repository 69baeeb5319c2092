package verdict

import (
	"net/netip"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/spec"
)

// Problem is a target for which an alert should fire.
type Problem struct {
	// Verdict is Down or Warning. It is the verdict of the alert, which the target may have left for Unknown.
	Verdict spec.CheckVerdict
	Since   time.Time
	Reason  spec.CheckReason
	Message string
	Check   *spec.Check
}

// Problems is what people should know about the targets.
type Problems struct {
	// Targets has the targets for which an alert should fire.
	Targets map[TargetID]Problem
	// These targets have been Unknown for too long. Those in UnknownByNodes have a node that is not Ready, and UnknownByChecks has the rest.
	UnknownByNodes, UnknownByChecks []TargetID
}

// Problems returns the problems of all checks that may alert. firing returns the verdict of a target's current alert, or "".
func (t *Table) Problems(firing func(TargetID) spec.CheckVerdict, now time.Time) Problems {
	problems := Problems{Targets: map[TargetID]Problem{}}
	for _, check := range t.checks {
		if check.Spec.NoAlert || now.Before(check.pausedUntil) {
			continue
		}
		for _, target := range check.targets {
			state := target.current()
			if state.Verdict == spec.CheckUp || state.Paused {
				continue
			}
			id := target.id()
			held := now.Sub(state.Time)
			if verdict := alertVerdict(state.Verdict, firing(id), held >= *check.Spec.AlertAfter); verdict != "" {
				problems.Targets[id] = Problem{verdict, state.Time, target.reason, target.message, check.Check}
			}
			longUnknown := state.Verdict == spec.CheckUnknown && held >= max(*check.Spec.AlertAfter, Grace)
			if !longUnknown || target.reason == spec.CheckDependency {
				continue
			}
			if target.has(func(vote *voteState) bool { return !vote.node.Ready }) {
				problems.UnknownByNodes = append(problems.UnknownByNodes, id)
			} else {
				problems.UnknownByChecks = append(problems.UnknownByChecks, id)
			}
		}
	}
	return problems
}

// alertVerdict returns the verdict of the alert that should fire for a target that is not Up, or "". due means that the current verdict
// has held for the check's AlertAfter.
func alertVerdict(current, firing spec.CheckVerdict, due bool) spec.CheckVerdict {
	switch {
	case current == spec.CheckUnknown: // there is no evidence that the target has recovered
		return firing
	case due:
		return current
	case firing == spec.CheckDown && current == spec.CheckWarning: // the target is better
		return ""
	}
	return firing
}

// lastKnown returns the target's latest verdict other than Unknown, or Unknown.
func (t *targetState) lastKnown() spec.CheckVerdict {
	for _, transition := range slices.Backward(t.record.Transitions) {
		if transition.Verdict != spec.CheckUnknown {
			return transition.Verdict
		}
	}
	return spec.CheckUnknown
}

// Serving returns the IPv4 addresses among a check's targets, and whether each may get traffic: all its targets are Up or Warning, or
// were so before they became Unknown.
func (t *Table) Serving(name spec.ObjectName) map[netip.Addr]bool {
	serving := map[netip.Addr]bool{}
	for _, target := range t.targetsOf(name) {
		if ip, _ := netip.ParseAddr(target.host); ip.Is4() {
			if othersServe, seen := serving[ip]; othersServe || !seen {
				serving[ip] = up(target.lastKnown())
			}
		}
	}
	return serving
}
