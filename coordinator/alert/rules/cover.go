package rules

// This file decides when an alert about a cause takes the place of the alert about a target. It
// decides for each receiver: the alert about the cause must be as severe, and must go to that
// receiver. An alert that a silence withholds covers nothing.

import (
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/uptime"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// dependencyWait limits how long the alert about a target waits for an alert about its failing
	// dependency, which would cover it.
	dependencyWait = 2 * time.Minute
	// maxCatchUp limits the time that a target gets to recover after its dependency. Up to this
	// limit, it gets the wait of its check.
	maxCatchUp = time.Minute
	// chainCatchUp replaces that time while a nearer dependency is still down. It is longer, so
	// that the alert about that dependency comes first.
	chainCatchUp = maxCatchUp + 30*time.Second
)

// reach is the severity of an alert, and its Alert.Receivers.
type reach struct {
	severity  string
	receivers []string
}

// nodeReach is the reach of NodeLost and NodePartitioned.
var nodeReach = reach{severity: Critical}

func (r reach) equal(other reach) bool {
	return r.severity == other.severity && slices.Equal(r.receivers, other.receivers)
}

// uncovered returns the receivers of an alert's reach for which none of the causes covers it.
func (e *Evaluation) uncovered(own reach, causes []reach) []string {
	return slices.DeleteFunc(slices.Clone(orDefault(own.receivers)), func(name string) bool {
		return slices.ContainsFunc(causes, func(cause reach) bool {
			isAsSevere := severityRank(cause.severity) >= severityRank(own.severity)
			return isAsSevere && containsAll(e.Route(cause.receivers), e.Route([]string{name}))
		})
	})
}

// orDefault returns the names that a list of receivers stands for.
func orDefault(receivers []string) []string {
	if len(receivers) == 0 {
		return []string{DefaultReceiver}
	}
	return receivers
}

func containsAll(names, wanted []string) bool {
	return !slices.ContainsFunc(wanted, func(name string) bool { return !slices.Contains(names, name) })
}

// scope is what a target can depend on: a check's pairs on one node, or all targets of a check.
type scope struct {
	check spec.ObjectName
	node  string
}

// indexOutage records that CheckDown or ChecksUnconfirmed names a target.
func (c *checkEvaluation) indexOutage(id verdict.TargetID, alert *Alert, withheld bool) {
	own := reach{alert.Labels["severity"], alert.Receivers}
	for _, s := range []scope{{id.Check, id.Node}, {check: id.Check}} {
		if withheld {
			c.withheldOutages[s] = true
		} else if !slices.ContainsFunc(c.outages[s], own.equal) {
			c.outages[s] = append(c.outages[s], own)
		}
	}
}

// causesOf returns the alerts that may cover a rule's alert about a target. The known ones fire
// about its cause. The possible ones count only for a limited time: they may still begin, or their
// subject may not be the cause.
func (c *checkEvaluation) causesOf(rule *targetRule, target *verdict.Facts) (known, possible []reach) {
	switch {
	case rule == unknownRule && c.allNodesLost(target) && c.coversNode(target.ID.Node):
		return []reach{nodeReach}, nil
	case rule.isOutage() && isFailing(target.State) && target.Check.Spec.DependsOn != "":
		return c.dependencyAlerts(rule, target)
	}
	return nil, nil
}

// dependencyAlerts is causesOf for a failing target. It follows the chain of dependencies up to the
// first one that works.
func (c *checkEvaluation) dependencyAlerts(rule *targetRule, target *verdict.Facts) (known, possible []reach) {
	catchUp := min(*target.Check.Spec.AlertAfter, maxCatchUp)
	for dependency := range c.table.Dependencies(target.ID) {
		if dependency.Down {
			catchUp = chainCatchUp
		} else if c.failsWithout(dependency, target, catchUp) {
			break
		}
		s := scope{dependency.Check.Key(), dependency.Node}
		isWithheld := c.withheldOutages[s] && len(c.outages[s]) == 0
		if isWithheld || isMuted(dependency.Check, c.Now) {
			continue
		}
		if dependency.Down {
			known = append(known, c.outages[s]...)
		} else {
			possible = append(possible, c.outages[s]...)
		}
		if !dependency.Recovered.IsZero() || !c.lasted(rule, target, dependencyWait, c.Now) {
			possible = append(possible, rule.reachOf(dependency.Check))
		}
	}
	return known, possible
}

// failsWithout reports whether a dependency that is not down is ruled out as the cause of a
// target's failure. The two checks see an outage and its end at different times. So failsWithout
// requests new attempts, and waits for them for up to verdict.Grace.
func (c *checkEvaluation) failsWithout(dependency verdict.Dependency, target *verdict.Facts, catchUp time.Duration) bool {
	since := target.State.Time
	if !dependency.Recovered.IsZero() {
		since = dependency.Recovered.Add(catchUp)
	} else if !uptime.IsDown(target.State) {
		return true
	}
	switch {
	case c.Now.Before(since):
		return false
	case c.Now.Sub(since) >= verdict.Grace:
		return true
	case !target.Confirmed.IsZero() && target.Confirmed.Before(since):
		c.table.Confirm(target.ID)
		return false
	}
	return c.table.ConfirmPass(dependency, since)
}

// rootCauseIsDown reports whether the check that has given a target the reason Dependency is still
// down. After its recovery, the targets behind it keep that reason until they have new votes.
func (c *checkEvaluation) rootCauseIsDown(target *verdict.Facts) (down bool) {
	for dependency := range c.table.Dependencies(target.ID) {
		down = dependency.Down
		if !dependency.BlamesNext {
			break
		}
	}
	return down
}

// currentReceivers returns Alert.Receivers for a firing alert about these targets. A receiver keeps
// the alert while a check lists it. It joins when the alert's only target is bad, and nothing
// covers it.
func (c *checkEvaluation) currentReceivers(rule *targetRule, alert *Alert, targets []*verdict.Facts) []string {
	informed := orDefault(alert.Receivers)
	var names []string
	for _, target := range targets {
		listed := orDefault(target.Check.Spec.Receivers)
		isNew := func(name string) bool { return !slices.Contains(informed, name) }
		if !slices.ContainsFunc(listed, isNew) {
			names = append(names, listed...)
		} else if kept := slices.DeleteFunc(slices.Clone(listed), isNew); len(kept) > 0 {
			names = append(names, kept...)
			names = append(names, c.lateReceivers(rule, target)...)
		} else { // an edit has replaced all receivers
			names = append(names, listed...)
		}
	}
	return asReceivers(names)
}

// lateReceivers returns the receivers that would get a firing alert about one target if it began
// now.
func (c *checkEvaluation) lateReceivers(rule *targetRule, target *verdict.Facts) []string {
	current := c.ruleFor(target)
	standsForCurrent := rule == current || (rule.name == CheckDown && current.isOutage())
	if rule.grouped || !standsForCurrent || isMuted(target.Check, c.Now) {
		return nil
	}
	if decided, receivers := c.decideDue(current, target); decided.isDue() {
		return receivers
	}
	return nil
}

// decideSecondGroup is decideStart for a target that the rule's alert already names. A receiver
// that lacks an alert about a group can't join it, because the other targets may be paused, covered
// or well by now. So it gets an alert of its own.
func (c *checkEvaluation) decideSecondGroup(rule *targetRule, target *verdict.Facts) (decision, []string) {
	informed := c.informed[naming{target.ID, rule}]
	isInformed := func(name string) bool { return slices.Contains(informed, name) }
	listed := target.Check.Spec.Receivers
	if !slices.ContainsFunc(listed, isInformed) || containsAll(informed, listed) {
		return alreadyNamed, nil
	}
	decided, receivers := c.decideDue(rule, target)
	receivers = slices.DeleteFunc(receivers, isInformed)
	if len(receivers) == 0 {
		return alreadyNamed, nil
	}
	return decided, receivers
}

// asReceivers returns Alert.Receivers for names that may repeat.
func asReceivers(names []string) []string {
	names = slices.Clone(names)
	slices.Sort(names)
	names = slices.Compact(names)
	if slices.Equal(names, []string{DefaultReceiver}) {
		return nil
	}
	return names
}

// reachOf returns the reach of a rule's alert about a check, if nothing covers it.
func (r *targetRule) reachOf(of *check.Check) reach {
	return reach{r.severityOf(of), of.Spec.Receivers}
}
