package verdict

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"reflect"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/checks/voters"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// tickAll is the reference for Tick. It evaluates and tallies every target.
func tickAll(t *Table, now time.Time) {
	t.Reassign(now)
	for _, target := range t.handles {
		t.evaluate(target, now)
		target.scoreNodes()
	}
	for _, node := range t.nodes {
		node.idleVotes = 0
	}
	t.judgeNodes(now)
	t.Reassign(now)
}

// outputs returns all that agents, watchers, the store and the alert rules get from a table.
func outputs(t *Table, now time.Time) map[string]any {
	changes := t.Take()
	for _, handles := range changes.Triggers {
		slices.Sort(handles)
	}
	all := map[string]any{"changes": changes, "verdicts": t.Verdicts(), "suspects": t.Suspects()}
	for facts := range t.Unwell() {
		all["unwell "+facts.ID.URL] = true
	}
	for _, target := range t.handles {
		all[target.url] = []any{*t.Target(target.id(), now), *t.History(target.id(), now), *t.Facts(target.id())}
	}
	return all
}

// twins gives the same random inputs to a table that skips idle targets, and to a reference that
// never does. The checks have no dependencies, because their waits depend on the order of
// evaluations, which is random.
type twins struct {
	*rand.Rand
	table, reference *Table
	now              time.Time
	// faults has the outcomes by node and URL. An empty text stands for all.
	faults map[[2]string]spec.Outcome
}

const twinNodes, twinTargets = 5, 8

// silent is a fault that prevents reports.
const silent spec.Outcome = 100

func (w *twins) both(change func(*Table)) {
	for _, table := range []*Table{w.table, w.reference} {
		change(table)
		table.Reassign(w.now)
	}
}

func (w *twins) setNode(i int, ready bool) {
	node := voters.Node{
		Name: fmt.Sprint("n", i), Labels: map[string]string{voters.ZoneLabel: fmt.Sprint(i % 2)},
		Version: check.Version, Handlers: []spec.CheckHandler{check.HandlerHTTP},
		Outpost: i == 0, Ready: ready, Lost: !ready && w.IntN(3) == 0, Connected: w.now,
	}
	w.both(func(t *Table) { t.SetNode(node, w.now) })
}

func (w *twins) setCheck(name string) {
	c := &check.Check{Meta: spec.Meta{Name: name, UID: name}}
	for i := range twinTargets - w.IntN(3) {
		c.Spec.Targets = append(c.Spec.Targets, urlOf(name, i))
	}
	c.Spec.Probe.Period = time.Duration(10+20*w.IntN(2)) * time.Second
	c.Spec.From.Nodes = 1 + w.Int32N(twinNodes)
	c.Annotations = map[string]string{spec.AnnotationPauseUntil: w.now.Add(w.upTo(time.Minute)).Format(time.RFC3339)}
	check.Default(c)
	w.both(func(t *Table) { t.SetCheck(c, "", func(TargetID) *check.TargetRecord { return nil }, w.now) })
}

func (w *twins) upTo(limit time.Duration) time.Duration {
	return time.Duration(w.Int64N(int64(limit))).Truncate(time.Second)
}

func (w *twins) disturb() {
	i, check := w.IntN(twinNodes), []string{"web", "shop"}[w.IntN(2)]
	node := fmt.Sprint("n", i)
	fault := []spec.Outcome{spec.OutcomeFailure, spec.OutcomeFailure, spec.OutcomeWarning, spec.OutcomeErrored, silent}[w.IntN(5)]
	switch w.IntN(16) {
	case 0:
		w.setNode(i, false)
	case 1:
		w.both(func(t *Table) { t.RemoveNode(node) })
	case 2:
		w.both(func(t *Table) { t.InheritSuspect(node, 0, w.now) })
	case 3:
		w.both(func(t *Table) { t.RemoveCheck(idOf(check, 0).Check, w.now) })
	case 4, 5, 6:
		w.setCheck(check)
	case 7: // the clock jumps in either direction
		w.now = w.now.Add(w.upTo(4*time.Minute) - 2*time.Minute)
	case 8:
		w.faults[[2]string{node, ""}] = fault
	case 9:
		w.faults[[2]string{"", urlOf(check, i)}] = fault
	case 10, 11: // the node's other targets decide whether it becomes suspect
		for target := range suspectHosts + 1 {
			w.faults[[2]string{node, urlOf(check, target)}] = fault
		}
	default:
		clear(w.faults)
		for i := range twinNodes {
			w.setNode(i, true)
		}
	}
}

// report renews about half of the votes. A few attempts are old.
func (w *twins) report() {
	for _, handle := range slices.Sorted(maps.Keys(w.table.handles)) {
		target := w.table.handles[handle]
		for _, vote := range target.votes {
			node := vote.node.Name
			outcome := spec.OutcomeSuccess
			for _, route := range [][2]string{{node, ""}, {"", target.url}, {node, target.url}} {
				outcome = max(outcome, w.faults[route])
			}
			if outcome == silent || w.IntN(2) == 0 {
				continue
			}
			attempt := &check.Attempt{Time: w.now, Outcome: outcome}
			if w.IntN(100) == 0 {
				attempt.Time = w.now.Add(-w.upTo(time.Minute))
			}
			report := check.VoteReport{Handle: handle, Vote: vote.reported, Since: vote.since, Attempt: attempt}
			if outcome != spec.OutcomeErrored && check.VoteOf(outcome) != vote.reported {
				report.Vote, report.Since = check.VoteOf(outcome), attempt.Time
			}
			w.table.Observe(node, report, w.now)
			w.reference.active[w.reference.handles[handle]] = true
			w.reference.Observe(node, report, w.now)
		}
	}
}

func TestSkippingIdleTargetsChangesNoOutput(t *testing.T) {
	histories := 10
	if testing.Short() {
		histories = 1
	}
	if n, err := strconv.Atoi(os.Getenv("MUSTER_MODEL_HISTORIES")); err == nil {
		histories = n / 1000
	}
	idle, total := 0, 0
	for seed := range uint64(histories) {
		w := &twins{rand.New(rand.NewPCG(seed, 0)), New(), New(), newWorld(t).now, map[[2]string]spec.Outcome{}}
		w.setCheck("web")
		w.setCheck("shop")
		for step := range 300 {
			w.now = w.now.Add(time.Second + w.upTo(5*time.Second))
			w.report()
			if w.IntN(6) == 0 {
				w.disturb()
			}
			w.table.Tick(w.now)
			tickAll(w.reference, w.now)
			clear(w.reference.active)
			for _, target := range w.reference.handles {
				w.reference.active[target] = true
			}
			got, want := outputs(w.table, w.now), outputs(w.reference, w.now)
			for _, name := range slices.AppendSeq(slices.Collect(maps.Keys(got)), maps.Keys(want)) {
				if !reflect.DeepEqual(got[name], want[name]) {
					t.Fatalf("seed %d, step %d: %s:\n got %+v\nwant %+v", seed, step, name, got[name], want[name])
				}
				delete(got, name)
				delete(want, name)
			}
			idle += w.table.Len() - len(w.table.active)
			total += w.table.Len()
		}
	}
	if idle < total/4 {
		t.Errorf("only %d of %d targets were idle", idle, total)
	}
}

// idleFleet returns a table with 30,000 idle targets in checks of ten.
func idleFleet(b *testing.B, nodes int) *world {
	w := newWorld(b, make([]string, nodes)...)
	for i := range 3000 {
		w.apply(fmt.Sprint("web", i), 10)
	}
	for handle, target := range w.table.handles {
		for _, vote := range target.votes {
			attempt := &check.Attempt{Time: w.now, Outcome: spec.OutcomeSuccess}
			w.table.Observe(vote.node.Name, check.VoteReport{Handle: handle, Vote: check.VotePass, Since: w.now, Attempt: attempt}, w.now)
		}
	}
	w.table.Tick(w.now)
	w.table.Take()
	return w
}

func BenchmarkSecondWithIdleTargets(b *testing.B) {
	w := idleFleet(b, 100)
	for b.Loop() {
		w.table.Tick(w.now)
		w.table.Verdicts()
		for range w.table.Unwell() {
		}
	}
}

func BenchmarkNodesLeaveAndReturn(b *testing.B) {
	w := idleFleet(b, 5000)
	for _, batch := range []int{1, 100} {
		b.Run(fmt.Sprint(batch, " together"), func(b *testing.B) {
			agents := w.sortedAgents()[:batch]
			for b.Loop() {
				for _, ready := range []bool{false, true} {
					for _, a := range agents {
						a.Ready, a.Lost = ready, !ready
						w.table.SetNode(a.Node, w.now)
					}
					w.table.Reassign(w.now)
				}
			}
		})
	}
}
