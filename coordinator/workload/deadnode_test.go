package workload

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

func mustWaitFor(t *testing.T, waiting, want string) {
	t.Helper()
	if !strings.Contains(waiting, want) || want == "" && waiting != "" {
		t.Errorf("waiting for %q, want %q", waiting, want)
	}
}

// startDaemonUpdate returns a DaemonSet whose last pod is new, runs on node a, and waits for
// minReadySeconds.
func startDaemonUpdate(t *testing.T, surge int32) *daemonWorld {
	w := newDaemonWorld(t, spec.DaemonSetUpdateStrategy{MaxSurge: number(surge), MaxUnavailable: number(1 - surge)})
	w.d.Spec.MinReady = time.Minute
	for i := range w.pods {
		w.pods[i].ReadySince = now.Add(-time.Hour)
	}
	w.roll("2", []string{"-a, +a", "+a"}[surge])
	return w
}

func TestANodeThatFailsInAnUpdateStopsADaemonSet(t *testing.T) {
	for name, change := range map[string]func(*daemonWorld, *Pod){
		"the pod is not ready":    func(_ *daemonWorld, p *Pod) { p.Ready = false },
		"the pod seems available": func(_ *daemonWorld, p *Pod) { p.ReadySince = now.Add(-time.Hour) },
		"the pod is deleted":      func(_ *daemonWorld, p *Pod) { p.DeleteTime = now },
		"the pod is gone":         func(w *daemonWorld, _ *Pod) { w.pods = w.pods[:len(w.pods)-1] },
		"an old pod fails too":    func(w *daemonWorld, _ *Pod) { w.pods[1].Ready = false },
	} {
		t.Run(name, func(t *testing.T) {
			for surge := range int32(2) {
				w := startDaemonUpdate(t, surge)
				w.nodes[0].Ready = false
				w.roll("2", "")
				change(w, &w.pods[len(w.pods)-1])
				w.roll("2", "")
				mustWaitFor(t, w.d.Status.Waiting, `"muster delete node a"`)
			}
		})
	}
}

func TestAStoppedDaemonSetContinuesWithAnotherTemplateOrWithoutTheNode(t *testing.T) {
	w := startDaemonUpdate(t, 0)
	w.nodes[0].Ready = false
	w.roll("2", "")
	w.roll("3", "-b, +b")
	mustWaitFor(t, w.d.Status.Waiting, "node a is skipped")
	w.nodes[1].Ready = false
	w.roll("3", "")
	w.nodes = slices.Delete(w.nodes, 1, 2)
	w.roll("3", "-b -c, +c")
}

func TestANodeThatWasDownBeforeDoesNotBlockAnUndo(t *testing.T) {
	w := newDaemonWorld(t, spec.DaemonSetUpdateStrategy{})
	w.nodes[0].Ready = false
	w.roll("2", "-b, +b, -c, +c")
	w.roll("1", "-b, +b, -c, +c")
}

func TestANodeThatReturnsMustLastForMinReady(t *testing.T) {
	w := startDaemonUpdate(t, 0)
	w.pods[2].ReadySince = now.Add(-time.Hour)
	w.nodes[0].Since = now
	w.roll("2", "")
	w.nodes[0].Since = now.Add(-time.Minute)
	w.roll("2", "-b, +b")
}

func TestADaemonSetKeepsOldPodsThatWaitForMinReady(t *testing.T) {
	w := newDaemonWorld(t, spec.DaemonSetUpdateStrategy{})
	w.d.Spec.MinReady = time.Minute
	w.roll("2", "")
}

func TestADeploymentHoldsOnlyTheNewPodsThatItCanSpare(t *testing.T) {
	w := startRollout(3, spec.Strategy{})
	w.step()
	w.allReady()
	w.step()
	w.allReady()
	for i := range w.pods { // two old pods and two new ones
		w.pods[i].MayHaveKilledNode = true
	}
	for _, w.d.Spec.Paused = range []bool{false, true} {
		out := w.step()
		if len(out.Hold) != 1 || commandOf(Pod{Pod: out.Hold[0]}) != "b" || len(out.Create)+len(out.Delete) > 0 {
			t.Errorf("paused %v: got %+v, want only one held new pod", w.d.Spec.Paused, out.Decision)
		}
		mustWaitFor(t, out.Status.Waiting, `"muster rollout undo deployment/web -n default"`)
	}
}

func TestADeploymentThatDeletesItsHeldPodHoldsAnother(t *testing.T) {
	w := startRollout(2, spec.Strategy{MaxSurge: &spec.IntOrPercent{Value: 2}, MaxUnavailable: &spec.IntOrPercent{}})
	w.step()
	for i := range w.pods {
		w.pods[i].MayHaveKilledNode = true
	}
	// The first new pod is held. With equal ages, it is also the first to be deleted.
	w.pods[3].CreateTime = w.pods[2].CreateTime
	w.d.Spec.Strategy.MaxSurge.Value = 1
	if out := w.step(); len(out.Hold) != 1 || len(out.Delete) != 1 || out.Hold[0] == out.Delete[0] {
		t.Errorf("got %+v, want one new pod deleted and the other held", out.Decision)
	}
}

func TestAStatefulSetStopsAtAFailedNodeWhosePodSeemsReady(t *testing.T) {
	for _, policy := range []spec.PodManagementPolicy{spec.OrderedReady, spec.Parallel} {
		w := newSetWorld(t, 3, policy, "a")
		w.settle()
		w.use("b")
		for range 2 {
			w.step()
			w.act()
		}
		w.pod("db-2").MayHaveKilledNode = true
		if got := w.step(); got != "" {
			t.Errorf("%s: the update continues with %q", policy, got)
		}
		mustWaitFor(t, w.s.Status.Waiting, "node a failed")
	}
}

func TestAStatefulSetReportsWhatItWaitsFor(t *testing.T) {
	for want, change := range map[string]func(*setWorld){
		"":                       func(*setWorld) {},
		"stops before pod db-1":  func(w *setWorld) { w.s.Spec.UpdateStrategy.Partition = 2 },
		"muster delete pod/db-2": func(w *setWorld) { w.s.Spec.UpdateStrategy.Type = spec.OnDelete },
		"pod db-2 is not ready":  func(w *setWorld) { w.use("broken") },
	} {
		w := newSetWorld(t, 3, spec.OrderedReady, "a")
		w.settle()
		w.use("b")
		change(w)
		w.settle()
		mustWaitFor(t, w.s.Status.Waiting, want)
	}
}

func TestADeploymentReportsEachWaitOnce(t *testing.T) {
	w := startRollout(1, spec.Strategy{Type: spec.Recreate})
	w.step()
	mustWaitFor(t, w.step().Status.Waiting, "")
	mustWaitFor(t, w.decide(now.Add(slowPod)).Status.Waiting, "has not stopped")
	w.pods[0].Stuck = "its node is lost"
	if events := slices.Concat(w.step().Events, w.step().Events); len(events) != 1 || events[0].Message != w.pods[0].Stuck {
		t.Errorf("events %+v, want one about the stuck pod", events)
	}
	w.d.Spec.Paused = true
	mustWaitFor(t, w.step().Status.Waiting, "muster rollout resume deployment/web")
}

func TestADaemonSetWithoutReadyPodsTriesANewTemplateOnOneNodeFirst(t *testing.T) {
	for name, tt := range map[string]struct {
		change func(*daemonWorld, *Pod)
		want   string
	}{
		"the node dies":       {func(w *daemonWorld, _ *Pod) { w.nodes[0].Ready = false }, ""},
		"the pod works":       {func(_ *daemonWorld, p *Pod) { p.ReadySince = now.Add(-time.Minute) }, "-b -c, +b +c"},
		"only the node works": {func(_ *daemonWorld, p *Pod) { p.Ready, p.CreateTime = false, now.Add(-2*time.Minute) }, "-b -c, +b +c"},
	} {
		t.Run(name, func(t *testing.T) {
			w := newDaemonWorld(t, spec.DaemonSetUpdateStrategy{})
			w.d.Spec.MinReady = time.Minute
			for i := range w.pods {
				w.pods[i].Ready = false
			}
			w.roll("2", "-a, +a")
			tt.change(w, &w.pods[2])
			w.roll("2", tt.want)
		})
	}
}

func TestADeletedWorkloadNamesThePodThatItWaitsFor(t *testing.T) {
	const stuck = "its node is lost"
	set := newSetWorld(t, 1, spec.OrderedReady, "a")
	set.settle()
	set.s.DeleteTime, set.pods[0].Stuck = now, stuck
	set.step()
	mustWaitFor(t, set.s.Status.Waiting, stuck)

	daemons := newDaemonWorld(t, spec.DaemonSetUpdateStrategy{})
	daemons.d.DeleteTime, daemons.pods[0].DeleteTime, daemons.pods[0].Stuck = now, now, stuck
	daemons.roll("1", "-b -c")
	mustWaitFor(t, daemons.d.Status.Waiting, stuck)
}
