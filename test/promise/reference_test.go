package promise

import (
	"maps"
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/coordinator/checks/verdict"
)

// compareEvery selects the random histories with world.compared. The comparison adds about 60% to
// the CPU time of a history.
const compareEvery = 7

// evaluateAndCompare runs the rules about targets. They and the table skip the targets without a
// new input or a due deadline. The test fails if an evaluation of everything has another result.
//
// The reference works on the same table. A second cluster would soon differ by chance, because the
// order of events at one instant varies.
func (c *cluster) evaluateAndCompare(checkRules *rules.Checks, e *rules.Evaluation, table *verdict.Table, now time.Time) {
	changed := changesOf(checkRules, e, table)
	if !c.compared || c.t.Failed() {
		return
	}
	// A changed alert is an input of the next second, so the reference would be one step ahead.
	if changed == 0 {
		c.compareAlerts(checkRules, e, table)
	}
	// This comes last, because it advances verdict.Facts.Undecided.
	if missed := table.Missed(now); len(missed) > 0 {
		c.t.Errorf("%v: an evaluation of all verdicts changes %v", c.now(), missed)
	}
}

func (c *cluster) compareAlerts(checkRules *rules.Checks, e *rules.Evaluation, table *verdict.Table) {
	reference := *e
	reference.Firing = maps.Clone(e.Firing)
	reference.Changed = map[rules.Key]*rules.Alert{}
	if changesOf(rules.NewChecks(), &reference, table) == 0 {
		return
	}
	// Silences and deliveries change outside of the table's lock, perhaps just now.
	if e.Silences == nil || changesOf(checkRules, e, table) == 0 {
		c.t.Errorf("%v: an evaluation of all alerts changes %v", c.now(), slices.Collect(maps.Keys(reference.Changed)))
	}
}

// changesOf runs the rules, and returns how many alerts they have changed.
func changesOf(checkRules *rules.Checks, e *rules.Evaluation, table *verdict.Table) int {
	before := len(e.Changed)
	checkRules.Evaluate(e, table)
	return len(e.Changed) - before
}
