package rules

// This file decides when an alert about a cause takes the place of the alert about a target. It
// decides for each receiver: the alert about the cause must be as severe, and must go to that
// receiver. An alert that a silence withholds covers nothing.

import (
	"iter"
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/uptime"
	"github.com/musterhq/muster/internal/model/check"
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

// receiversFor returns the receivers that need a rule's alert about a target now. waiting counts
// the further ones for which only a possible cause covers it.
func (c *Checks) receiversFor(rule *targetRule, target *verdict.Facts) (receivers []string, waiting int) {
	own := rule.reachOf(target.Check)
	known, possible := c.causesOf(rule, target)
	receivers = c.uncovered(own, slices.Concat(known, possible))
	return receivers, len(c.uncovered(own, known)) - len(receivers)
}

// causesOf returns the alerts that may cover a rule's alert about a target. The known ones fire
// about its cause. The possible ones count only for a limited time: they may still begin, or their
// subject may not be the cause.
func (c *Checks) causesOf(rule *targetRule, target *verdict.Facts) (known, possible []reach) {
	switch {
	case rule == unknownRule && c.allNodesLost(target) && c.coversNode(target.ID.Node):
		return []reach{nodeReach}, nil
	case rule.isOutage() && isFailing(target.State) && target.Check.Spec.DependsOn != "":
		return c.dependencyAlerts(rule, target)
	}
	return nil, nil
}

// dependencies is like verdict.Table.Dependencies, and watches each check that it looks up.
func (c *Checks) dependencies(target *verdict.Facts) iter.Seq[verdict.Dependency] {
	return func(yield func(verdict.Dependency) bool) {
		c.watchDependency(target.ID, target.Check)
		for dependency := range c.table.Dependencies(target.ID) {
			if !yield(dependency) {
				return
			}
			c.watchDependency(target.ID, dependency.Check)
		}
	}
}

// dependencyAlerts is causesOf for a failing target. It follows the chain of dependencies up to the
// first one that works.
func (c *Checks) dependencyAlerts(rule *targetRule, target *verdict.Facts) (known, possible []reach) {
	catchUp := min(*target.Check.Spec.AlertAfter, maxCatchUp)
	for dependency := range c.dependencies(target) {
		if dependency.Down {
			catchUp = chainCatchUp
		} else if c.failsWithout(dependency, target, catchUp) {
			break
		}
		alerts, allWithheld := c.index.outagesIn(scope{dependency.Check.Key(), dependency.Node})
		if allWithheld || c.isMuted(target.ID, dependency.Check) {
			continue
		}
		if dependency.Down {
			known = append(known, alerts...)
		} else {
			possible = append(possible, alerts...)
		}
		isCatchingUp := !dependency.Recovered.IsZero()
		if isCatchingUp || !c.lasted(rule, target, dependencyWait, c.Now) {
			possible = append(possible, rule.reachOf(dependency.Check))
		}
	}
	return known, possible
}

// failsWithout reports whether a dependency that is not down is ruled out as the cause of a
// target's failure. The two checks see an outage and its end at different times. So failsWithout
// requests new attempts, and waits for them for up to verdict.Grace.
func (c *Checks) failsWithout(dependency verdict.Dependency, target *verdict.Facts, catchUp time.Duration) bool {
	since := target.State.Time
	if !dependency.Recovered.IsZero() {
		since = dependency.Recovered.Add(catchUp)
	} else if !uptime.IsDown(target.State) {
		return true
	}
	switch {
	case c.waitsUntil(target.ID, since):
		return false
	case c.Now.Sub(since) >= verdict.Grace:
		return true
	case !target.Confirmed.IsZero() && target.Confirmed.Before(since):
		c.table.Confirm(target.ID)
	case c.table.ConfirmPass(dependency, since):
		return true
	}
	c.poll(target.ID)
	return false
}

// rootCauseIsDown reports whether the check that has given a target the reason Dependency is still
// down. After its recovery, the targets behind it keep that reason until they have new votes.
func (c *Checks) rootCauseIsDown(target *verdict.Facts) (down bool) {
	for dependency := range c.dependencies(target) {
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
func (c *Checks) currentReceivers(rule *targetRule, alert *Alert, targets []*verdict.Facts) []string {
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
func (c *Checks) lateReceivers(rule *targetRule, target *verdict.Facts) []string {
	current := c.ruleFor(target)
	standsForCurrent := rule == current || (rule.name == CheckDown && current.isOutage())
	if rule.grouped || !standsForCurrent || c.isMuted(target.ID, target.Check) {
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
func (c *Checks) decideSecondGroup(rule *targetRule, target *verdict.Facts) (decision, []string) {
	informed := c.index.groupReceivers(target.ID, rule)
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
