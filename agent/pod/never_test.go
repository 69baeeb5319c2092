package pod_test

import (
	"testing"
	"time"

	"github.com/musterhq/muster/agent/pod"
	"github.com/musterhq/muster/internal/model/spec"
)

// interruptions maps a status reason to the external failure that causes it.
var interruptions = map[string]func(*world){
	pod.ReasonLeaseExpired:   func(w *world) { w.s.Dead, w.s.DeadReason = true, pod.ReasonLeaseExpired },
	pod.ReasonSupervisorDied: func(w *world) { w.s.Dead, w.s.DeadReason = true, pod.ReasonSupervisorDied },
	pod.ReasonUnknown:        func(w *world) { w.s = pod.Observed{Known: true} },
	pod.ReasonEvicted:        func(w *world) { w.w.Stop, w.term = true, 0 },
}

func TestInterruptedNeverPodFailsAndStartsNothing(t *testing.T) {
	for stage, reach := range map[string]func(*world){
		"start in flight": func(w *world) {
			w.hold[pod.StartContainer] = true
			w.step()
			clear(w.hold)
		},
		"start timed out": func(w *world) {
			w.fail[pod.StartContainer] = pod.Result{Failure: pod.Other}
			w.step()
		},
		"init running": func(w *world) { w.step() },
		"init completed": func(w *world) {
			w.step()
			w.exit("a", 0)
		},
		"running": func(w *world) {
			w.step()
			w.exit("a", 0)
			w.step()
		},
	} {
		for reason, interrupt := range interruptions {
			t.Run(stage+"/"+reason, func(t *testing.T) {
				w := newWorld(t, onePod(withInit("a"), withPolicy(spec.RestartNever)))
				reach(w)
				starts := len(w.starts)
				interrupt(w)
				for range 2 {
					w.restart()
					w.step()
					w.m.Reassigned()
					if s := w.after(time.Hour).Status; len(w.starts) != starts || s.Phase != spec.PhaseFailed || s.Reason != reason {
						t.Fatalf("phase %s, reason %q after %v", s.Phase, s.Reason, w.actions)
					}
				}
			})
		}
	}
}

func TestInterruptionFailsNeitherCompletedNorUnstartedNeverPods(t *testing.T) {
	for reason, interrupt := range interruptions {
		w := newWorld(t, onePod(withPolicy(spec.RestartNever)))
		w.fail[pod.StartContainer] = pod.Result{Failure: pod.Misconfigured}
		w.step()
		interrupt(w)
		if phase := w.step().Status.Phase; phase.Final() {
			t.Errorf("%s before the start: phase %s", reason, phase)
		}
		w = newWorld(t, onePod(withPolicy(spec.RestartNever)))
		w.step()
		w.exit("web", 0)
		interrupt(w)
		if w.s.Exists && w.step().Status.Phase != spec.PhaseSucceeded {
			t.Errorf("%s after exit 0: phase %s", reason, w.plan.Status.Phase)
		}
	}
}

func TestNeverPodFailsOnlyAfterItsContainersHaveEnded(t *testing.T) {
	w := newWorld(t, onePod(withPolicy(spec.RestartNever)))
	w.step()
	w.restart()
	w.hold[pod.StopContainer] = true
	for _, w.w.Stop = range []bool{false, true, false} { // a drain starts and is then canceled
		if phase := w.step().Status.Phase; phase != spec.PhaseRunning {
			t.Fatalf("phase %s while the container runs", phase)
		}
	}
	w.finish(w.pending[0])
	if phase := w.after(time.Hour).Status.Phase; phase != spec.PhaseFailed || len(w.starts) != 1 {
		t.Errorf("phase %s after %d starts", phase, len(w.starts))
	}
}

func TestOrderlyEndCausesNoWarning(t *testing.T) {
	for _, policy := range []spec.RestartPolicy{spec.RestartAlways, spec.RestartNever} {
		for _, drain := range []bool{false, true} {
			w := newWorld(t, onePod(withPolicy(policy), withProbes(spec.Readiness)))
			w.step()
			w.hold[pod.StopContainer], w.hold[pod.RemoveSandbox] = true, true
			w.w.Stop = drain
			if !drain {
				w.w.Pod.DeleteTime = w.now
			}
			w.step()
			w.verdict("web", spec.Readiness, spec.ResultFailure)
			w.finish(w.pending[0])
			w.step()
			w.s.Dead, w.s.DeadReason = true, pod.ReasonSupervisorDied // the runtime also reports this during normal pod removal
			w.step()
			w.finish(w.pending[1])
			if !w.step().Stopped || w.hasEvent("Warning") {
				t.Errorf("%s, drain %v: stopped %v, events %q", policy, drain, w.plan.Stopped, w.events)
			}
		}
	}
}
