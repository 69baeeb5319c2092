package workload

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// jobStops has the ways to stop the only pod of a Job.
var jobStops = map[string]func(*jobWorld){
	"deletion":    func(w *jobWorld) { w.pods[0].DeleteTime = w.now },
	"suspension":  func(w *jobWorld) { w.j.Spec.Suspend = true },
	"parallelism": func(w *jobWorld) { *w.j.Spec.Parallelism = 0 },
	"deadline":    func(w *jobWorld) { w.now = w.now.Add(time.Hour) },
}

// stoppingJob returns a Job without retries whose pod is in its grace period. The Job's spec asks
// for one pod again.
func stoppingJob(t *testing.T, stop string, indexed bool) *jobWorld {
	t.Helper()
	w := newJobWorld(spec.JobSpec{BackoffLimit: new(int32(0)), ActiveDeadline: new(time.Hour), Indexed: indexed})
	w.settle(0)
	jobStops[stop](w)
	for _, keepStatus := range []bool{false, true, false} {
		w.decide(keepStatus)
	}
	w.j.Spec.Suspend, *w.j.Spec.Parallelism = false, 1
	w.decide(true)
	if len(w.pods) != 1 || !w.pods[0].Deleting() || w.j.Status.Terminating != 1 {
		t.Fatalf("%s: %d pods, and the status %+v", stop, len(w.pods), w.j.Status)
	}
	return w
}

func (w *jobWorld) mustRecord(t *testing.T, reason, text string, want int) {
	t.Helper()
	got := 0
	for _, e := range w.events {
		if e.Reason == reason && strings.Contains(e.Message, text) {
			got++
		}
	}
	if got != want {
		t.Errorf("%d events %s with %q, want %d: %+v", got, reason, text, want, w.events)
	}
}

func TestAJobCountsAStoppedPodByItsFinalPhase(t *testing.T) {
	const (
		complete = "0 running, 1 succeeded, 0 failed: CompletionsReached"
		replaced = "1 running, 0 succeeded, 0 failed"
		tooLate  = "0 running, 0 succeeded, 1 failed: DeadlineExceeded"
	)
	for stop, want := range map[string][2]string{
		"deletion":    {complete, "0 running, 0 succeeded, 1 failed: BackoffLimitExceeded"},
		"suspension":  {complete, replaced},
		"parallelism": {complete, replaced},
		"deadline":    {tooLate, tooLate},
	} {
		for i, phase := range []spec.Phase{spec.PhaseSucceeded, spec.PhaseFailed} {
			for _, indexed := range []bool{false, true} {
				t.Run(fmt.Sprintf("%s/%s/indexed=%t", stop, phase, indexed), func(t *testing.T) {
					w := stoppingJob(t, stop, indexed)
					w.pods[0].Phase = phase
					w.decide(true)
					w.settle(0)
					w.must(t, want[i])
					w.mustRecord(t, ReasonResultUnknown, "", 0)
				})
			}
		}
	}
}

func TestAJobNamesADeletionAsTheCauseOfItsFailure(t *testing.T) {
	for _, phase := range []spec.Phase{spec.PhaseFailed, spec.PhasePending} {
		w := stoppingJob(t, "deletion", false)
		w.pods[0].Phase = phase
		if !phase.Final() {
			w.pods[0].Node = ""
		}
		w.settle(0)
		w.mustRecord(t, "BackoffLimitExceeded", "was deleted or drained", 1)
		w.mustRecord(t, ReasonResultUnknown, "", 0)
	}
}

func TestAJobWarnsOnceAboutAPodWithoutAResult(t *testing.T) {
	for stop, want := range map[string]string{
		"deletion":   "0 running, 0 succeeded, 1 failed: BackoffLimitExceeded",
		"suspension": "1 running, 0 succeeded, 0 failed",
	} {
		w := stoppingJob(t, stop, false)
		w.pods = nil
		w.settle(0)
		w.must(t, want)
		w.mustRecord(t, ReasonResultUnknown, "may have succeeded", 1)
	}
	w := newJobWorld(spec.JobSpec{})
	w.settle(0)
	w.pods[0].Phase, w.pods[0].LostWith = spec.PhaseFailed, "n1"
	w.settle(0)
	w.mustRecord(t, ReasonResultUnknown, "node n1", 1)
}

func TestOnlyAnUnfinishedJobWarnsAfterARestore(t *testing.T) {
	for phase, want := range map[spec.Phase]int{spec.PhaseRunning: 1, spec.PhaseSucceeded: 0} {
		w := newJobWorld(spec.JobSpec{})
		w.settle(0)
		w.pods[0].Phase = phase
		w.settle(0)
		w.events = Decide(w.j, Input{Pods: w.pods, Now: w.now, Restoring: true}).Events
		w.mustRecord(t, ReasonResultUnknown, "muster delete job work -n default", want)
	}
}

func TestAJobThatWaitsRecordsTheCauseOnceAndNamesACommand(t *testing.T) {
	for reason, block := range map[string]func(*jobWorld){
		"Suspended":     jobStops["suspension"],
		"NoParallelism": jobStops["parallelism"],
		"BackOff":       func(w *jobWorld) { w.pods[0].Phase = spec.PhaseFailed },
	} {
		w := newJobWorld(spec.JobSpec{})
		w.settle(0)
		block(w)
		w.settle(0)
		w.settle(time.Second)
		w.mustRecord(t, reason, `"muster `, 1)
		w.j.Spec.Suspend, *w.j.Spec.Parallelism = false, 1
		w.settle(time.Minute)
		if waiting := w.j.Status.Waiting; waiting != "" {
			t.Errorf("%s: the running Job waits: %s", reason, waiting)
		}
	}
}

func TestAJobNamesItsStuckPodInEveryState(t *testing.T) {
	for state, enter := range map[string]func(*jobWorld){
		"active":    func(*jobWorld) {},
		"suspended": jobStops["suspension"],
		"failing":   jobStops["deadline"],
		"deleted":   func(w *jobWorld) { w.j.DeleteTime = w.now },
	} {
		w := newJobWorld(spec.JobSpec{ActiveDeadline: new(time.Hour)})
		w.settle(0)
		enter(w)
		w.pods[0].Stuck = "the node is lost"
		w.decide(true)
		w.decide(true)
		if waiting := w.j.Status.Waiting; waiting != w.pods[0].Stuck || len(w.events) != 1 {
			t.Errorf("%s: it waits for %q, with the events %+v", state, waiting, w.events)
		}
	}
}
