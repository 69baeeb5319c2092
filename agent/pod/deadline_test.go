package pod_test

import (
	"testing"
	"time"

	"github.com/musterhq/muster/agent/pod"
	"github.com/musterhq/muster/internal/model/spec"
)

func withDeadline(p *spec.Pod, _ *spec.Container) { p.Spec.ActiveDeadline = time.Minute }

func TestPodFailsAtItsDeadline(t *testing.T) {
	for name, reach := range map[string]func(*world){
		"running": func(*world) {},
		"agent has restarted": func(w *world) {
			w.after(time.Second)
			w.restart()
			w.step()
		},
		"in back-off": func(w *world) {
			w.fail[pod.StartContainer] = pod.Result{Failure: pod.Misconfigured}
			w.exit("web", 1)
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t, onePod(withDeadline))
			end := w.step().Status.StartTime.Add(time.Minute)
			reach(w)
			if plan := w.after(end.Sub(w.now) - time.Millisecond); plan.Status.Phase.Final() || !plan.Recheck.Equal(end) {
				t.Fatalf("before the deadline: phase %s, recheck at %v, want %v", plan.Status.Phase, plan.Recheck, end)
			}
			starts := len(w.starts)
			w.after(time.Millisecond)
			wantEvent(t, w, "Normal DeadlineExceeded  Pod was active on the node longer than the specified deadline")
			for range 2 {
				s := w.after(time.Hour).Status
				if s.Phase != spec.PhaseFailed || s.Reason != "DeadlineExceeded" || s.Containers[0].State.Terminated == nil || len(w.starts) != starts {
					t.Fatalf("%+v after %v", s, w.actions)
				}
				w.restart()
			}
		})
	}
}

func TestDeadlineGivesTheGracePeriodAndStopsSidecarsLast(t *testing.T) {
	p := onePod(withDeadline, withInit("a"))
	p.Spec.InitContainers[0].RestartPolicy, p.Spec.TerminationGrace = spec.RestartAlways, 20*time.Second
	w := newWorld(t, p)
	w.step()
	w.now = w.now.Add(time.Minute)
	plan := w.m.Decide(w.now, w.w, w.s)
	if a := plan.Actions; len(a) != 1 || a[0].Container != "web" || a[0].Grace != 20*time.Second || plan.Status.Phase != spec.PhaseRunning {
		t.Fatalf("phase %s, actions %+v", plan.Status.Phase, a)
	}
	w.finish(plan.Actions[0])
	if s := w.after(time.Minute).Status; s.Phase != spec.PhaseFailed || s.InitContainers[0].State.Terminated == nil {
		t.Errorf("%+v", s)
	}
}

func TestMoveDoesNotExtendTheDeadline(t *testing.T) {
	w := newWorld(t, onePod(withDeadline))
	w.m.AssumeStartTime(w.now.Add(-time.Minute))
	if s := w.step().Status; s.Phase != spec.PhaseFailed || s.Reason != "DeadlineExceeded" || len(w.starts) > 0 {
		t.Errorf("%+v after %v", s, w.actions)
	}
}

func TestCompletedPodIgnoresItsDeadline(t *testing.T) {
	w := newWorld(t, onePod(withDeadline, withPolicy(spec.RestartOnFailure)))
	w.step()
	w.exit("web", 0)
	w.now = w.now.Add(time.Hour) // the agent was away
	if s := w.step().Status; s.Phase != spec.PhaseSucceeded || w.hasEvent("DeadlineExceeded") {
		t.Errorf("%+v", s)
	}
}
