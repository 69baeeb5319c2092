package verdict

import (
	"reflect"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

func (w *world) status(name string) check.Status {
	var sum Summary
	for _, section := range w.table.Sections(idOf(name, 0).Check) {
		sum.Add(w.table.SummaryOf(section, w.now))
	}
	return sum.Status()
}

// vote gives all votes of a target an outcome.
func (w *world) vote(target *targetState, outcome spec.Outcome) {
	for _, vote := range target.votes {
		attempt := &check.Attempt{Time: w.now, Outcome: outcome}
		report := check.VoteReport{Handle: target.handle, Vote: check.VoteOf(outcome), Since: w.now, Attempt: attempt}
		w.table.Observe(vote.node.Name, report, w.now)
	}
}

func TestStatusOfSectionsFollowsVotesEditsAndTime(t *testing.T) {
	w := newWorld(t, "a")
	for i, change := range []func(){
		func() { w.apply("web", 100) },
		func() { w.run(time.Minute) },
		func() { w.now = w.now.Add(maxSummaryAge) },
		func() { w.vote(w.table.target(idOf("web", 50)), spec.OutcomeWarning) },
		func() { w.vote(w.table.target(idOf("web", 10)), spec.OutcomeFailure) },
		func() { w.apply("web", 40) },
	} {
		change()
		if got, want := w.status("web"), Summarize(w.table.Targets(idOf("web", 0).Check, w.now)); !reflect.DeepEqual(got, want) {
			t.Fatalf("after change %d:\n got %+v\nwant %+v", i, got, want)
		}
	}
}

func TestStatusAfterOneChangeDoesNotVisitAllTargets(t *testing.T) {
	w := newWorld(t, "a")
	w.apply("web", check.MaxTargets)
	allocations := testing.AllocsPerRun(3, func() {
		w.vote(w.table.target(idOf("web", 0)), spec.OutcomeFailure)
		w.status("web")
	})
	if allocations > check.MaxTargets/2 {
		t.Errorf("%v allocations", allocations)
	}
}
