package trouble

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/coordinator/uptime"
	"github.com/musterhq/muster/internal/model/spec"
)

var (
	lost        = spec.NodeStatus{Verdict: spec.VerdictLost, PodsNotReady: true}
	unreachable = spec.NodeStatus{Verdict: spec.VerdictUnreachable, PodsNotReady: true}
)

// stories has a way to make each trouble. A story calls hold once, and leaves the recovery to its
// caller.
var stories = map[Reason]func(w *world, hold func()){
	Unready: func(w *world, hold func()) {
		for i := range w.Pods {
			w.refuse(&w.Pods[i])
		}
		hold()
	},
	Liveness: func(w *world, hold func()) {
		w.setVerdict(&w.Pods[0], spec.Liveness, spec.ResultFailure, spec.ReasonThreshold, spec.Attempt{Duration: time.Second})
		w.exit(&w.Pods[0], "Error")
		hold()
	},
	OOMKilled: func(w *world, hold func()) {
		w.exit(&w.Pods[0], "OOMKilled")
		hold()
	},
	Crashed: func(w *world, hold func()) {
		w.exit(&w.Pods[0], "Error")
		hold()
	},
	Rollout: func(w *world, hold func()) {
		good := w.Template
		w.Template = w.unique("bad")
		w.exit(w.create(), "Error")
		hold()
		w.Template = good
		w.wait(0)
		w.deleteOutdated()
	},
	NodeLost: func(w *world, hold func()) {
		w.setNode(&w.Pods[0], unreachable)
		hold()
		w.setNode(&w.Pods[0], lost)
		w.bind(&w.Pods[0])
	},
	Partitioned: func(w *world, hold func()) {
		w.setNode(&w.Pods[0], spec.NodeStatus{Verdict: spec.VerdictPartitioned, Partition: "no path", PodsNotReady: true})
		hold()
		w.Pods[0].Stop = &spec.Stop{Reason: "Partitioned"}
		w.exit(&w.Pods[0], "Error")
		w.wait(0)
		w.bind(&w.Pods[0])
	},
	Drain: func(w *world, hold func()) {
		w.nodes[w.Pods[0].Node] = Node{Status: spec.NodeStatus{Verdict: spec.VerdictReady}, Cordoned: true}
		w.Pods = w.Pods[1:]
		hold()
	},
}

// routines has the events that are no troubles.
var routines = []func(w *world){
	(*world).takeOver,
	func(w *world) { w.wait(48 * time.Hour) },
	func(w *world) { // an agent restarts
		for _, verdict := range []spec.Verdict{spec.VerdictUnreachable, spec.VerdictAgentDown, spec.VerdictReady} {
			w.setNode(&w.Pods[0], spec.NodeStatus{Verdict: verdict})
			w.wait(time.Minute)
		}
	},
	func(w *world) { // a scale to zero, and a slow start
		w.Stopped, w.Pods = true, nil
		w.wait(time.Minute)
		w.Stopped = false
		w.fill(time.Minute)
	},
	func(w *world) { // a slow rollout replaces all pods
		w.Template = w.unique("good")
		for range w.Desired {
			w.create()
		}
		w.fill(time.Minute)
		w.deleteOutdated()
		w.wait(probation)
	},
	func(w *world) { // a surplus pod is deleted from a cordoned node
		w.Desired++
		w.fill(time.Second)
		w.nodes[w.Pods[0].Node] = Node{Status: spec.NodeStatus{Verdict: spec.VerdictReady}, Cordoned: true}
		w.wait(time.Second)
		w.Desired--
		w.Pods = w.Pods[1:]
	},
}

func TestLatestTroubleHasItsOwnCauseAndTimesWhateverCameBeforeOrAfter(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := newWorld(t, rapid.IntRange(1, 3).Draw(t, "replicas"))
		var previous Reason
		var downtime time.Duration
		for _, reason := range rapid.SliceOf(rapid.SampledFrom(slices.Sorted(maps.Keys(stories)))).Draw(t, "troubles") {
			if reason == previous {
				w.wait(relapseWindow)
			}
			previous = reason
			start := w.now
			stories[reason](w, func() {
				w.wait(time.Duration(rapid.IntRange(1, 200).Draw(t, "seconds")) * time.Second)
				if rapid.Bool().Draw(t, "takeover") {
					w.takeOver()
				}
			})
			w.fill(time.Second)
			end := w.now
			w.wait(time.Second)
			for _, i := range rapid.SliceOfN(rapid.IntRange(0, len(routines)-1), 0, 3).Draw(t, "routines") {
				routines[i](w)
				w.wait(time.Second)
			}

			ready, reasons := w.Desired-1, []Reason{reason}
			switch reason {
			case Unready:
				ready = 0
			case Rollout:
				ready, reasons = w.Desired, []Reason{Rollout, Crashed}
				end = end.Add(-time.Second)
			}
			last := w.tracker.Record.latest()
			got := fmt.Sprintln(reasonsOf(last), last.Start, last.End, last.Ready, last.ReadyDuration(w.now), last.Causes[0].Undone)
			if want := fmt.Sprintln(reasons, start, end, ready, end.Sub(start), reason == Rollout); got != want {
				t.Fatalf("got  %swant %s", got, want)
			}
			if ready == 0 {
				downtime += end.Sub(start)
			}
		}
		for _, outage := range w.tracker.Record.Outages(w.now) {
			downtime -= outage.Duration
		}
		if downtime != 0 {
			t.Fatalf("the outages lack %v: %s", downtime, encode(w.tracker.Record))
		}
	})
}

func TestRecordStaysOrderedAndBoundedWhenTroublesOverlap(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := newWorld(t, rapid.IntRange(1, 3).Draw(t, "replicas"))
		events := []func(p *Pod){
			w.refuse, w.bind, w.run,
			func(p *Pod) { w.exit(p, "Error") },
			func(p *Pod) { w.exit(p, "LeaseExpired") },
			func(p *Pod) { w.setNode(p, lost) },
			func(p *Pod) { w.setNode(p, unreachable) },
			func(p *Pod) { w.setNode(p, spec.NodeStatus{Verdict: spec.VerdictReady}) },
			func(*Pod) { w.fill(time.Second) },
			func(*Pod) { w.takeOver() },
			func(*Pod) { w.Template = rapid.SampledFrom([]string{"first", "second"}).Draw(t, "template") },
			func(*Pod) {
				w.Pods = w.Pods[1:]
				w.create()
			},
		}
		for _, event := range rapid.SliceOfN(rapid.IntRange(0, len(events)-1), 20, 40).Draw(t, "events") {
			events[event](&w.Pods[rapid.IntRange(0, len(w.Pods)-1).Draw(t, "pod")])
			w.wait(time.Duration(rapid.IntRange(1, 90).Draw(t, "seconds")) * time.Second)
			w.checkRecord()
		}
		snapshot := w.tracker.Record
		before := encode(snapshot)
		w.refuse(&w.Pods[0])
		w.wait(0)
		if encode(snapshot) != before {
			t.Fatal("a copy of the record has changed")
		}
	})
}

func (w *world) checkRecord() {
	r := &w.tracker.Record
	require := func(holds bool, what string) {
		if !holds {
			w.t.Fatalf("want %s: %s", what, encode(*r))
		}
	}
	require(len(r.Troubles) <= maxTroubles+1 && len(r.Ended) <= uptime.MaxOutages, "bounded lists")
	var end time.Time
	follows := func(from, to time.Time, part time.Duration) {
		if to.IsZero() {
			to = w.now
		}
		require(!from.IsZero() && !from.Before(end) && part >= 0 && part <= to.Sub(from), "ordered times")
		end = to
	}
	for _, t := range r.Troubles {
		follows(t.Start, t.End, t.ReadyDuration(w.now))
		require(len(t.Causes) > 0 && len(t.Causes) <= maxCauses, "a few causes")
	}
	end = time.Time{}
	for _, o := range r.Outages(w.now) {
		follows(o.StartTime, o.EndTime, o.Duration)
		require(o.Message != "" && !strings.Contains(o.Message, secret), "a cause without the answer")
	}
	serves := func(p Pod) bool { return p.Status.Ready() && !w.nodes[p.Node].Status.PodsNotReady }
	mayServe := func(p Pod) bool { return p.Status.Ready() && w.nodes[p.Node].Status.Verdict != spec.VerdictLost }
	require(!r.isDown() || !slices.ContainsFunc(w.Pods, serves), "no outage with a ready pod")
	require(r.isDown() || slices.ContainsFunc(w.Pods, mayServe), "an outage without a ready pod")
}

func TestRolloutWhosePodsNeverBecomeReadyIsATroubleOnceUndone(t *testing.T) {
	for _, length := range []time.Duration{3 * time.Second, time.Hour} {
		w := newWorld(t, 3)
		w.Template = "bad"
		w.create()
		w.wait(length + 900*time.Millisecond)
		w.Template = "first"
		w.deleteOutdated()
		w.wait(time.Hour)
		last := w.tracker.Record.latest()
		got := last.Summary(w.now) + ": " + last.textSince(last.Start)
		want := fmt.Sprintf("3 of 3 pods stayed ready during %v of trouble: the rollout of revision 2 made a pod that failed; "+
			"the rollout was undone; container app failed its readiness probe: connection refused", length)
		if got != want {
			t.Errorf("got  %s\nwant %s", got, want)
		}
	}
}

func TestUnseenPodHasAnOutageOnlyIfItWasStopped(t *testing.T) {
	frozen := spec.NodeStatus{Verdict: spec.VerdictLost, PodsNotReady: true, Frozen: true}
	for _, status := range []spec.NodeStatus{unreachable, frozen, lost} {
		w := newWorld(t, 1)
		w.setNode(&w.Pods[0], status)
		w.wait(58 * time.Second)
		w.setNode(&w.Pods[0], spec.NodeStatus{Verdict: spec.VerdictReady})
		w.wait(time.Second)
		if got := w.tracker.Record.Outages(w.now); (status.Frozen || status.Verdict != spec.VerdictLost) && len(got) > 0 {
			t.Errorf("%+v: got the outages %+v", status, got)
		}
		w.exit(&w.Pods[0], "LeaseExpired")
		w.fill(time.Second)
		w.wait(time.Hour)
		if r := w.tracker.Record; len(r.Troubles) != 1 || len(r.Ended) != 1 || r.Ended[0].Duration != time.Minute {
			t.Errorf("%+v: want one trouble and one outage of a minute: %s", status, encode(r))
		}
	}
}

func TestOutageThatEndedUnderAnOlderLeaderGetsThePodsTime(t *testing.T) {
	w := newWorld(t, 1)
	w.refuse(&w.Pods[0])
	w.fill(time.Minute)
	w.now = w.now.Add(time.Hour)
	w.takeOver()
	if got := w.tracker.Record.Ended; len(got) != 1 || got[0].Duration != time.Minute {
		t.Errorf("got %+v, want one outage of a minute", got)
	}
}

func TestOldestOutagesAreDropped(t *testing.T) {
	w := newWorld(t, 1)
	for range uptime.MaxOutages + 1 {
		w.refuse(&w.Pods[0])
		w.fill(time.Second)
		w.wait(time.Hour)
	}
	w.checkRecord()
	if w.tracker.Record.CompleteSince.IsZero() || w.writes != 2*(uptime.MaxOutages+1) {
		t.Errorf("after %d changes, the list is complete since %v", w.writes, w.tracker.Record.CompleteSince)
	}
}

func TestFirstStartIsNoOutageIfTheVerdictIsStoredBeforeTheStatus(t *testing.T) {
	w := newWorld(t, 0)
	w.Desired = 1
	p := w.create()
	p.Changes = append(p.Changes, spec.VerdictChange{Container: "app", Kind: spec.Readiness, Verdict: spec.ResultSuccess})
	w.wait(time.Second)
	w.takeOver()
	if w.writes > 0 {
		t.Errorf("got %s", encode(w.stored))
	}
}

func TestNextLeaderFindsAnOutageThatWasNotStored(t *testing.T) {
	w := newWorld(t, 1)
	w.refuse(&w.Pods[0])
	w.takeOver()
	if !w.stored.isDown() || w.stored.latest().Causes[0].Answer != secret {
		t.Errorf("got %s", encode(w.stored))
	}
}

func TestFirstStartThatCrashesAtOnceIsNoOutage(t *testing.T) {
	for _, c := range []struct {
		firstRun            time.Duration
		hasProbe, hasOutage bool
	}{{time.Second, false, false}, {time.Second, true, true}, {time.Minute, false, true}} {
		w := newWorld(t, 0)
		w.Desired = 1
		p := w.create()
		if !c.hasProbe {
			p.Spec.Containers[0].Readiness = nil
		}
		for _, run := range []time.Duration{c.firstRun, time.Second, time.Second} {
			w.fill(time.Second)
			w.wait(run)
			w.exit(p, "Error")
			w.wait(10 * time.Second)
			if !w.stored.isTroubled() || w.stored.isDown() != c.hasOutage {
				t.Fatalf("%+v: got %s", c, encode(w.stored))
			}
		}
	}
}

func TestTimeWithoutALeaderDoesNotProlongAnOutage(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := newWorld(t, 2)
		start := w.now
		stories[Unready](w, func() { w.wait(time.Second) })
		crashes := rapid.Bool().Draw(t, "crashes")
		recovered := slices.Clone(w.Pods)
		for i := range recovered {
			p := &recovered[i]
			p.Status.Containers = slices.Clone(p.Status.Containers)
			w.now = start.Add(time.Duration(i+1) * time.Minute)
			if crashes {
				w.exit(p, "Error")
				w.run(p)
			}
			w.setVerdict(p, spec.Readiness, spec.ResultSuccess, spec.ReasonThreshold, spec.Attempt{})
		}
		end := w.now
		w.now = w.now.Add(time.Hour)
		copy(w.Pods, recovered[:rapid.IntRange(0, 2).Draw(t, "stored by an older leader")])
		w.takeOver()
		for i := range recovered {
			w.Pods[i] = recovered[i]
			w.wait(time.Second)
		}
		w.checkRecord()
		last := w.stored.latest()
		if w.stored.Ended[0].Duration != time.Minute || last.ReadyDuration(w.now) != time.Minute || !last.End.Equal(end) {
			t.Fatalf("want an outage of one minute, and a trouble of two: %s", encode(w.stored))
		}
	})
}

func TestOutageWithAnUnknownEndDoesNotCoverTheTermOfAnOlderLeader(t *testing.T) {
	pass := func(w *world, p *Pod) {
		w.setVerdict(p, spec.Readiness, spec.ResultSuccess, spec.ReasonThreshold, spec.Attempt{})
	}
	for name, nextDay := range map[string]func(w *world){
		"scaled to zero": func(w *world) { w.Stopped, w.Pods = true, nil },
		"replaced": func(w *world) {
			w.Pods = nil
			pass(w, w.create())
		},
		"unready again": func(w *world) {
			w.refuse(&w.Pods[0])
			pass(w, &w.Pods[0])
		},
	} {
		w := newWorld(t, 1)
		stories[Unready](w, func() { w.wait(time.Minute) })
		pass(w, &w.Pods[0])
		w.now = w.now.Add(24 * time.Hour)
		nextDay(w)
		w.now = w.now.Add(time.Hour)
		w.takeOver()
		got := w.stored.Ended[0]
		if got.Duration > time.Minute || !strings.Contains(got.Message, "not recorded") || !w.stored.latest().End.Equal(got.End) {
			t.Errorf("%s: got %s", name, encode(w.stored))
		}
	}
}

func TestCrashKeepsTheEndOfItsTerminationMessageOnlyAsTheAnswer(t *testing.T) {
	for _, earlier := range []string{"", strings.Repeat("é", 1000)} {
		w := newWorld(t, 1)
		w.exit(&w.Pods[0], "Error")
		w.Pods[0].Status.Containers[0].Last.Terminated.Message = earlier + "\n" + secret + "\n"
		w.wait(time.Second)
		w.checkRecord()
		if got := w.stored.latest().Causes[0].Answer; !strings.HasSuffix(got, secret) || len(got) > spec.MaxAnswer {
			t.Errorf("got the answer %q", got)
		}
	}
}

func TestOutageOfFencedPodsBeginsWhenTheirLeasesExpired(t *testing.T) {
	for _, replicas := range []int{1, 3} {
		w := newWorld(t, replicas)
		expiry := w.now
		w.now = w.now.Add(time.Hour)
		w.takeOver()
		for i := range w.Pods {
			w.exit(&w.Pods[i], "LeaseExpired")
			w.Pods[i].Status.Containers[0].Last.Terminated.FinishedAt = expiry
			w.wait(time.Second)
		}
		w.fill(time.Second)
		w.wait(0)
		w.checkRecord()
		if want := w.now.Sub(expiry); w.stored.Ended[0].Duration != want || w.stored.latest().ReadyDuration(w.now) != want {
			t.Errorf("want %v without a ready pod: %s", want, encode(w.stored))
		}
	}
}
