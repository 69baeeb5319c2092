package verdict

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/checks/push"
	"github.com/musterhq/muster/coordinator/checks/voters"
	"github.com/musterhq/muster/coordinator/uptime"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// outputs returns all that agents, watchers, the store and the alert rules get from a table.
func outputs(t *Table, now time.Time) map[string]any {
	changes := t.Take()
	for _, handles := range changes.Triggers {
		slices.Sort(handles)
	}
	all := map[string]any{"changes": changes, "verdicts": t.Verdicts(), "suspects": t.Suspects()}
	all["traces"] = t.TakeTraceRequests()
	for _, target := range t.handles {
		id := target.id()
		facts := *t.Facts(id)
		// The rest of the past follows from the earlier steps, and its comparison is slow.
		facts.Timeline = uptime.Timeline{}
		all[id.Name()] = []any{facts, target.nodeVotes(now), target.ready, target.storedWaits, target.storedJob}
	}
	return all
}

// twins gives the same random inputs to a table, and to a reference whose targets are always awake.
type twins struct {
	*rand.Rand
	table, reference *Table
	now              time.Time
	// faults has the outcomes by node and URL. An empty text stands for all.
	faults map[[2]string]spec.Outcome
	// traces has the requests without a response.
	traces []TraceRequest
	// returning is the result of the argument of Table.Await.
	returning bool
}

const twinNodes, twinTargets = 5, 8

// These faults are no real outcomes. silent prevents reports.
const badQuery, silent spec.Outcome = 99, 100

// twinChecks may depend on each other. "disk" has eachNode, and "job" is a push check.
var twinChecks = []string{"web", "uplink", "disk", "job"}

func twinHost(name string, i int) string {
	return fmt.Sprintf("10.0.%d.%d", slices.Index(twinChecks, name), i+1)
}

func (w *twins) both(change func(*Table)) {
	for _, table := range []*Table{w.table, w.reference} {
		change(table)
		table.Reassign(w.now)
		table.UpdateGroups()
	}
}

func (w *twins) setNode(i int, ready bool) {
	node := voters.Node{
		Name: fmt.Sprint("n", i), Labels: map[string]string{voters.ZoneLabel: fmt.Sprint(i % 2)},
		Version: check.Version, Handlers: []spec.CheckHandler{check.HandlerHTTP},
		Outpost: i == 0, Ready: ready, Lost: !ready && w.IntN(3) == 0, Connected: w.now, Trace: i != 1,
	}
	w.both(func(t *Table) { t.SetNode(node, w.now) })
}

func (w *twins) setCheck(name string) {
	c := &check.Check{Meta: spec.Meta{Name: name, UID: name}}
	c.Spec.Targets = []string{"http://" + twinHost(name, 0)}
	c.Spec.Probe.Period = time.Duration(10+50*w.IntN(2)) * time.Second
	switch name {
	case "web":
		for i := range twinTargets - 1 - w.IntN(3) {
			c.Spec.Targets = append(c.Spec.Targets, "http://"+twinHost(name, i+1))
		}
		c.Spec.From.Nodes = 1 + w.Int32N(twinNodes)
	case "disk":
		c.Spec.From.EachNode = true
	case "job":
		c.Spec.Targets = []string{"push://job"}
		c.Spec.Probe.Push = &check.Push{SecretName: "job", Grace: new(90 * time.Second)}
	}
	if other := twinChecks[w.IntN(len(twinChecks))]; other != name {
		c.Spec.DependsOn = other
	}
	c.Annotations = map[string]string{spec.AnnotationPauseUntil: w.now.Add(w.upTo(time.Minute)).Format(time.RFC3339)}
	check.Default(c)
	w.both(func(t *Table) { t.SetCheck(c, "token", func(TargetID) *check.TargetRecord { return nil }, w.now) })
}

func (w *twins) upTo(limit time.Duration) time.Duration {
	return time.Duration(w.Int64N(int64(limit))).Truncate(time.Second)
}

func (w *twins) disturb() {
	i, check := w.IntN(twinNodes), twinChecks[w.IntN(len(twinChecks))]
	node := fmt.Sprint("n", i)
	fault := []spec.Outcome{spec.OutcomeFailure, spec.OutcomeFailure, spec.OutcomeWarning, spec.OutcomeErrored, badQuery, silent}[w.IntN(6)]
	switch w.IntN(22) {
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
	case 7:
		step := w.upTo(4*time.Minute) - 2*time.Minute
		w.now = w.now.Add(step)
		w.both(func(t *Table) { t.SetClock(t.ClockOffset()+step, push.ClockStep{}) })
	case 8:
		w.faults[[2]string{node, ""}] = fault
	case 9:
		w.faults[[2]string{"", twinHost("web", i)}] = fault
	case 10, 11: // the node's other targets decide whether it becomes suspect
		for target := range suspectHosts + 1 {
			w.faults[[2]string{node, twinHost("web", target)}] = fault
		}
	case 12, 13:
		w.faults[[2]string{"", twinHost(check, 0)}] = fault
	case 14:
		w.faults[[2]string{}] = fault
	case 15: // the leader was frozen
		gap := push.Gap{From: w.now, To: w.now.Add(w.upTo(10 * time.Minute))}
		w.now = gap.To
		w.both(func(t *Table) { t.NotePingGap(gap) })
	case 16:
		w.setNode(i, true)
	case 17:
		w.returning = !w.returning
	case 18:
		clear(w.faults)
	default:
		clear(w.faults)
		for i := range twinNodes {
			w.setNode(i, true)
		}
	}
}

// report renews some of the votes. A few attempts are old.
func (w *twins) report() {
	for _, handle := range slices.Sorted(maps.Keys(w.table.handles)) {
		target := w.table.handles[handle]
		for _, vote := range target.votes {
			node := vote.node.Name
			outcome := spec.OutcomeSuccess
			for _, route := range [][2]string{{}, {node, ""}, {"", target.host}, {node, target.host}} {
				outcome = max(outcome, w.faults[route])
			}
			if outcome == silent || w.upTo(target.check.Spec.Probe.Period) > 3*time.Second {
				continue
			}
			attempt := &check.Attempt{Time: w.now, Outcome: outcome, Address: target.host}
			if outcome == spec.OutcomeFailure {
				attempt.Reason, attempt.FailedPhase = check.ReasonTimeout, check.PhaseConnect
			}
			if outcome == badQuery {
				outcome = spec.OutcomeFailure
				attempt.Outcome, attempt.QueryError = outcome, true
			}
			if w.IntN(100) == 0 {
				attempt.Time = w.now.Add(-w.upTo(time.Minute))
			}
			report := check.VoteReport{Handle: handle, Vote: vote.reported, Since: vote.since, Attempt: attempt}
			if outcome != spec.OutcomeErrored && check.VoteOf(outcome) != vote.reported {
				report.Vote, report.Since = check.VoteOf(outcome), attempt.Time
			}
			w.table.Observe(node, report, w.now)
			w.reference.Observe(node, report, w.now)
		}
	}
}

// respond sometimes sends a ping, and sometimes the response to a trace.
func (w *twins) respond() {
	if id, found := w.table.PushTarget("token"); found && w.IntN(25) == 0 {
		ping := push.Ping{Time: w.now, Start: w.IntN(3) == 0, RunID: []string{"", "a"}[w.IntN(2)]}
		ping.Failed = !ping.Start && w.IntN(4) == 0
		w.both(func(t *Table) { t.ObservePing(id, ping, w.now) })
	}
	if len(w.traces) > 0 && w.IntN(8) == 0 {
		request := w.traces[0]
		w.traces = w.traces[1:]
		path := check.Path{Time: w.now, Address: request.Address, Reached: w.IntN(2) == 0}
		w.both(func(t *Table) { t.ObservePath(request.Node, request.Target.Handle, path) })
	}
}

// wantCountersLikeAScan fails unless the counters agree with the targets.
func wantCountersLikeAScan(t *testing.T, table *Table) {
	t.Helper()
	verdicts := map[string]int32{}
	scores := map[*nodeState][3]int{}
	for _, target := range table.handles {
		verdicts[string(target.current().Verdict)]++
		for _, vote := range target.votes {
			counts := scores[vote.node]
			counts[vote.score]++
			scores[vote.node] = counts
		}
	}
	if !maps.Equal(verdicts, table.Verdicts()) {
		t.Fatalf("the verdicts are %v, want %v", table.Verdicts(), verdicts)
	}
	for _, node := range table.nodes {
		if want := scores[node]; node.agreed != want[agrees] || node.outvoted != want[isOutvoted] {
			t.Fatalf("%s has %+v, want the scores %v", node.Name, node.suspicion, want)
		}
	}
	works := func(target *targetState) bool {
		return target.current().Verdict != check.Down && !target.blamesDependency()
	}
	for id, s := range table.scopes {
		if s.size != len(s.targets()) || s.down() == slices.ContainsFunc(s.targets(), works) {
			t.Fatalf("the scope %v is %+v", id, s)
		}
	}
}

func TestLazyEvaluationEqualsAnEvaluationOfAllTargets(t *testing.T) {
	histories := 5
	if testing.Short() {
		histories = 1
	}
	if n, err := strconv.Atoi(os.Getenv("MUSTER_MODEL_HISTORIES")); err == nil {
		histories = n / 1000
	}
	for seed := range uint64(histories) {
		w := &twins{
			Rand: rand.New(rand.NewPCG(seed, 0)), table: New(), reference: New(), now: newWorld(t).now, faults: map[[2]string]spec.Outcome{},
		}
		for i := range twinNodes {
			w.setNode(i, true)
		}
		for _, name := range twinChecks {
			w.setCheck(name)
		}
		for step := range 300 {
			w.now = w.now.Add(time.Second + w.upTo(5*time.Second))
			w.reference.WakeAll()
			w.report()
			w.respond()
			if w.IntN(10) == 0 {
				w.disturb()
			}
			for _, table := range []*Table{w.table, w.reference} {
				table.Await(func(string) bool { return w.returning }, w.now)
				table.Tick(w.now)
			}
			wantCountersLikeAScan(t, w.table)
			w.traces = append(w.traces, w.table.traceRequests...)
			got, want := outputs(w.table, w.now), outputs(w.reference, w.now)
			for _, name := range slices.AppendSeq(slices.Collect(maps.Keys(got)), maps.Keys(want)) {
				if !reflect.DeepEqual(got[name], want[name]) {
					t.Fatalf("seed %d, step %d: %s:\n got %+v\nwant %+v", seed, step, name, got[name], want[name])
				}
				delete(got, name)
				delete(want, name)
			}
		}
	}
}

func TestTickEvaluatesNoTargetInALastingState(t *testing.T) {
	for name, begin := range map[string]func(*world){
		"Down or Dependency": (*world).failAll,
		"Partial":            func(w *world) { w.failFrom("n1") },
		"Errored":            func(w *world) { w.outcome = func(string, string) spec.Outcome { return spec.OutcomeErrored } },
		"Unconfirmed": func(w *world) {
			w.setReady("n1", false)
			w.setReady("n2", false)
			w.failAll()
		},
	} {
		w := newWorld(t, "a", "b", "c")
		w.apply("uplink", 1)
		w.apply("web", 2, func(c *check.Check) { c.Spec.DependsOn = "uplink" })
		w.run(time.Minute)
		begin(w)
		w.run(5 * time.Minute)
		w.eachStep = func() {
			if due := w.table.takeDue(w.now.Add(time.Second)); len(due) > 0 {
				t.Fatalf("%s: %d targets are due", name, len(due))
			}
		}
		w.run(2 * time.Minute)
	}
}

func TestTickWithManyDueTargetsLetsOtherCallsIn(t *testing.T) {
	w := newWorld(t, "a")
	w.apply("web", BatchSize)
	w.apply("deleted", 5)
	w.apply("shop", 5)
	for _, target := range w.table.handles {
		w.vote(target, spec.OutcomeSuccess)
	}
	w.setReady("n1", false)
	w.table.Tick(w.now)
	w.now = w.now.Add(Grace)
	w.table.BeginTick(w.now)
	if more := w.table.ContinueTick(w.now); !more || w.table.Verdicts()["Unknown"] != BatchSize {
		t.Fatalf("after one batch: %v, more: %t", w.table.Verdicts(), more)
	}
	w.table.RemoveCheck(idOf("deleted", 0).Check, w.now)
	if more := w.table.ContinueTick(w.now); more || w.table.Verdicts()["Unknown"] != BatchSize+5 {
		t.Fatalf("after two batches: %v, more: %t", w.table.Verdicts(), more)
	}
}

func TestDependentsShareTheSearchForARecovery(t *testing.T) {
	w := newWorld(t, "a")
	w.apply("uplink", 2)
	w.apply("web", 2, func(c *check.Check) { c.Spec.DependsOn = "uplink" })
	recovered := func(i int) time.Time { return slices.Collect(w.table.Dependencies(idOf("web", i)))[0].Recovered }
	w.run(time.Minute)
	for range 2 {
		w.fail(func(_, url string) bool { return strings.Contains(url, "uplink") })
		w.run(2 * time.Minute)
		repaired := w.now
		w.failFrom()
		w.run(2 * time.Minute)
		if got := recovered(0); got.Before(repaired) {
			t.Fatalf("the uplink has recovered at %v, before its repair at %v", got, repaired)
		}
	}
	want := recovered(0)
	// Another search would find nothing now.
	w.table.checks[idOf("uplink", 0).Check].targets = nil
	if got := recovered(1); !got.Equal(want) {
		t.Errorf("the second dependent gets %v, want %v", got, want)
	}
}

// idleFleet returns a table with 30,000 idle targets in checks of ten.
func idleFleet(b *testing.B, nodes int) *world {
	w := newWorld(b, make([]string, nodes)...)
	for i := range 3000 {
		w.apply(fmt.Sprint("web", i), 10)
	}
	for _, target := range w.table.handles {
		w.vote(target, spec.OutcomeSuccess)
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
	}
}

func BenchmarkAllTargetsFailAndRecover(b *testing.B) {
	w := idleFleet(b, 3)
	for b.Loop() {
		for _, outcome := range []spec.Outcome{spec.OutcomeFailure, spec.OutcomeSuccess} {
			w.now = w.now.Add(time.Second)
			for _, target := range w.table.handles {
				w.vote(target, outcome)
			}
			w.table.Tick(w.now)
			w.table.Take()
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

func TestConfirmAsksANodeAgainOnlyAfterItsNextReport(t *testing.T) {
	w := newWorld(t, "a", "b", "c")
	w.apply("web", 1)
	w.failAll()
	w.run(2 * time.Minute)
	id := idOf("web", 0)
	for range 2 {
		w.vote(w.table.target(id), spec.OutcomeFailure)
		w.table.Take()
		for _, want := range []int{3, 0} {
			w.table.Confirm(id)
			if asked := w.table.Take().Triggers; len(asked) != want {
				t.Fatalf("asked %v, want %d nodes", asked, want)
			}
		}
	}
}
