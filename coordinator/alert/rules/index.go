package rules

import (
	"slices"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/internal/model/spec"
)

// alertIndex finds the firing alerts of [Checks] by their subjects.
type alertIndex struct {
	// alerts has the indexed state of each alert about targets.
	alerts  map[Key]*Alert
	namings map[verdict.TargetID][]naming
	// outages sums up the namings of CheckDown and ChecksUnconfirmed.
	outages map[scope][]outage
	// suspects has the keys of the alerts CheckNodeSuspect.
	suspects map[Key]bool
}

// naming is a firing alert, as it concerns one of its targets.
type naming struct {
	key   Key
	rule  *targetRule
	reach reach
	// withheld means that the alert covers no other; see [Silences.Withholds].
	withheld bool
}

// scope is what a target can depend on: a check's pairs on one node, or all targets of a check.
type scope struct {
	check spec.ObjectName
	node  string
}

// outage counts the namings in a scope that cover the same alerts.
type outage struct {
	reach    reach
	withheld bool
	count    int
}

func newAlertIndex() *alertIndex {
	return &alertIndex{
		alerts: map[Key]*Alert{}, namings: map[verdict.TargetID][]naming{}, outages: map[scope][]outage{}, suspects: map[Key]bool{},
	}
}

// set replaces the state of an alert, and returns the targets of both states. The alert is nil if
// it has ended, and silences may be nil. set ignores the alerts of other rules.
func (x *alertIndex) set(key Key, alert *Alert, silences Silences) []verdict.TargetID {
	removed := x.remove(key)
	if alert == nil {
		return removed
	}
	if key.Name == CheckNodeSuspect {
		x.suspects[key] = true
	}
	rule := ruleOf(key)
	if rule == nil {
		return nil
	}
	x.alerts[key] = alert
	added := TargetsOf(key, alert)
	for _, id := range added {
		n := naming{key: key, rule: rule, reach: reach{alert.Labels["severity"], alert.Receivers}}
		n.withheld = silences != nil && silences.Withholds(key, alert, id)
		x.namings[id] = append(x.namings[id], n)
		x.countOutage(id, n, 1)
	}
	return slices.Concat(removed, added)
}

// remove forgets an alert, and returns its targets.
func (x *alertIndex) remove(key Key) []verdict.TargetID {
	delete(x.suspects, key)
	alert := x.alerts[key]
	if alert == nil {
		return nil
	}
	delete(x.alerts, key)
	targets := TargetsOf(key, alert)
	for _, id := range targets {
		i := slices.IndexFunc(x.namings[id], func(n naming) bool { return n.key == key })
		x.countOutage(id, x.namings[id][i], -1)
		deleteElement(x.namings, id, i)
	}
	return targets
}

func (x *alertIndex) countOutage(id verdict.TargetID, n naming, delta int) {
	if !n.rule.isOutage() {
		return
	}
	for _, s := range slices.Compact([]scope{{id.Check, id.Node}, {check: id.Check}}) {
		i := slices.IndexFunc(x.outages[s], func(o outage) bool { return o.withheld == n.withheld && o.reach.equal(n.reach) })
		switch {
		case i < 0:
			x.outages[s] = append(x.outages[s], outage{n.reach, n.withheld, delta})
		case x.outages[s][i].count+delta == 0:
			deleteElement(x.outages, s, i)
		default:
			x.outages[s][i].count += delta
		}
	}
}

// deleteElement deletes one element of a list in a map, and the list if it becomes empty.
func deleteElement[K comparable, V any](lists map[K][]V, key K, i int) {
	lists[key] = slices.Delete(lists[key], i, i+1)
	if len(lists[key]) == 0 {
		delete(lists, key)
	}
}

// outagesIn returns the reaches of the alerts about failing targets in a scope, without the
// withheld ones. allWithheld is true if the scope has only withheld alerts.
func (x *alertIndex) outagesIn(s scope) (reaches []reach, allWithheld bool) {
	for _, o := range x.outages[s] {
		if !o.withheld {
			reaches = append(reaches, o.reach)
		}
	}
	return reaches, len(reaches) == 0 && len(x.outages[s]) > 0
}

// names reports whether an alert of the rule fires for a target.
func (x *alertIndex) names(id verdict.TargetID, rule *targetRule) bool {
	return slices.ContainsFunc(x.namings[id], func(n naming) bool { return n.rule == rule })
}

// covers reports whether an alert with one of these names fires for a target. It skips a rule if a
// silence withholds one of its alerts about the target.
func (x *alertIndex) covers(id verdict.TargetID, names ...string) bool {
	namings := x.namings[id]
	return slices.ContainsFunc(namings, func(n naming) bool {
		isWithheld := func(other naming) bool { return other.rule == n.rule && other.withheld }
		return slices.Contains(names, n.rule.name) && !slices.ContainsFunc(namings, isWithheld)
	})
}

// groupReceivers returns the receivers of the rule's alerts about groups that include a target.
func (x *alertIndex) groupReceivers(id verdict.TargetID, rule *targetRule) (names []string) {
	for _, n := range x.namings[id] {
		if n.rule == rule && rule.grouped {
			names = append(names, orDefault(n.reach.receivers)...)
		}
	}
	return names
}
