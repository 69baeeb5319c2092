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

// Problems returns the targets for which an alert should fire, and those that have been Unknown for so long that people should
// know. The key of unknown is whether one of the target's nodes is not Ready. firing returns the verdict of a target's current
// alert, or "".
//
// An alert begins when its verdict has held for the check's AlertAfter. It ends when the target is better, paused or deleted. An Unknown
// target keeps its alert, because there is no evidence that it has recovered.
func (t *Table) Problems(
	firing func(TargetID) spec.CheckVerdict, now time.Time,
) (problems map[TargetID]Problem, unknown map[bool][]TargetID) {
	problems, unknown = map[TargetID]Problem{}, map[bool][]TargetID{}
	for name, c := range t.checks {
		if c.Spec.NoAlert || now.Before(c.pausedUntil) {
			continue
		}
		for _, g := range c.targets {
			state, id := g.current(), TargetID{name, g.url}
			if state.Verdict == spec.CheckUp || state.Paused {
				continue
			}
			p, held := Problem{state.Verdict, state.Time, g.reason, g.message, c.Check}, now.Sub(state.Time)
			if state.Verdict == spec.CheckUnknown && g.reason != spec.CheckDependency && held >= max(*c.Spec.AlertAfter, Grace) {
				unready := slices.ContainsFunc(g.votes, func(v *vote) bool { return !v.node.Ready })
				unknown[unready] = append(unknown[unready], id)
			}
			if state.Verdict == spec.CheckUnknown || held < *c.Spec.AlertAfter {
				if p.Verdict = firing(id); p.Verdict == "" || p.Verdict == spec.CheckDown && state.Verdict == spec.CheckWarning {
					continue
				}
			}
			problems[id] = p
		}
	}
	return problems, unknown
}

// lastKnown returns the target's latest verdict other than Unknown, or Unknown.
func (g *target) lastKnown() spec.CheckVerdict {
	for _, transition := range slices.Backward(g.record.Transitions) {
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
	if c := t.checks[name]; c != nil {
		for _, g := range c.targets {
			if ip, _ := netip.ParseAddr(g.host); ip.Is4() {
				others, seen := serving[ip]
				serving[ip] = (others || !seen) && up(g.lastKnown())
			}
		}
	}
	return serving
}
