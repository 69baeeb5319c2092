package pod_test

import (
	"testing"
	"time"

	"github.com/musterhq/muster/agent/pod"
	"github.com/musterhq/muster/internal/model/spec"
)

// Rules 5.1.4 and 5.2.2 of docs/reference/probes.md: a container's probes are removed only if it
// will not restart.
func TestProbesEndWithTheLastInstanceOfTheirContainer(t *testing.T) {
	for name, tt := range map[string]struct {
		policy spec.RestartPolicy
		code   int32
		rows   int // the number of probes that remain after the container exits
	}{
		"never, 0":      {spec.RestartNever, 0, 0},
		"never, 1":      {spec.RestartNever, 1, 0},
		"on failure, 0": {spec.RestartOnFailure, 0, 0},
		"on failure, 1": {spec.RestartOnFailure, 1, 3},
		"always, 0":     {spec.RestartAlways, 0, 3},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t, onePod(withProbes(spec.Liveness, spec.Readiness, spec.Startup), withPolicy(tt.policy), withContainer("b")))
			w.step()
			if len(w.plan.Probes) != 3 {
				t.Fatalf("%d rows of a container that runs", len(w.plan.Probes))
			}
			w.hold[pod.StartContainer] = true
			w.exit("web", tt.code)
			w.step()
			if len(w.plan.Probes) != tt.rows {
				t.Errorf("%d rows, want %d", len(w.plan.Probes), tt.rows)
			}
			for _, row := range w.plan.Probes {
				if row.Running || row.Started {
					t.Errorf("row %+v of an instance that has ended", row)
				}
			}
		})
	}
}

// Rule 7.9 of docs/reference/probes.md.
func TestTheRestartCountRisesWithTheNewInstanceAndNotWithTheKill(t *testing.T) {
	w := newWorld(t, onePod(withProbes(spec.Liveness)))
	w.step()
	w.hold[pod.StartContainer], w.hold[pod.StopContainer] = true, true
	w.verdict("web", spec.Liveness, spec.ResultFailure)
	w.step()
	if w.status("web").Restarts != 0 {
		t.Error("the restart count rose at the kill")
	}
	w.finish(w.pending[0])
	w.step()
	if w.status("web").Restarts != 0 {
		t.Error("the restart count rose at the exit")
	}
	w.finish(w.pending[1])
	w.step()
	if w.status("web").Restarts != 1 {
		t.Errorf("%d restarts, want 1", w.status("web").Restarts)
	}
}

// Rule 10.3 of docs/reference/probes.md: unlike in the kubelet, deletion also ends the liveness and
// startup probes of sidecars.
func TestASidecarsProbesEndWithItsPodsDeletion(t *testing.T) {
	w := newWorld(t, onePod(withInit("side+"), sidecarProbe(0, spec.Liveness)))
	w.step()
	if len(w.plan.Probes) != 1 {
		t.Fatalf("rows %v", w.plan.Probes)
	}
	w.hold[pod.StopContainer] = true
	deleted := *w.w.Pod
	deleted.DeleteTime, deleted.DeleteGrace = w.now, time.Minute
	w.w.Pod = &deleted
	w.step()
	if len(w.plan.Probes) != 0 {
		t.Errorf("rows %v", w.plan.Probes)
	}
}

// Rule 7.8 of docs/reference/probes.md.
func TestFinalPhaseNeverChanges(t *testing.T) {
	w := newWorld(t, onePod())
	w.term = 0
	w.step()
	w.m.Evict("it takes too much")
	w.step()
	if w.plan.Status.Phase != spec.PhaseFailed {
		t.Fatalf("phase %s", w.plan.Status.Phase)
	}
	// Delete the evicted pod. Its phase must stay Failed, even though all containers exited with 0.
	deleted := *w.w.Pod
	deleted.DeleteTime = w.now
	w.w.Pod = &deleted
	w.after(time.Minute)
	if !w.plan.Stopped || w.plan.Status.Phase != spec.PhaseFailed {
		t.Errorf("stopped %v, phase %s", w.plan.Stopped, w.plan.Status.Phase)
	}
}

// Rule 8.2 of docs/reference/probes.md: unlike the kubelet, muster kills failing containers in
// parallel.
func TestContainersThatFailTogetherAreKilledTogether(t *testing.T) {
	both := func(p *spec.Pod, c *spec.Container) { p.Spec.Containers[1].Liveness = c.Liveness }
	w := newWorld(t, onePod(withContainer("b"), withProbes(spec.Liveness), both))
	w.step()
	w.hold[pod.StopContainer] = true
	w.verdict("web", spec.Liveness, spec.ResultFailure)
	w.verdict("b", spec.Liveness, spec.ResultFailure)
	w.step()
	if len(w.pending) != 2 {
		t.Errorf("%d are being stopped, want both", len(w.pending))
	}
}

// Rules 10.4 and 8.2 of docs/reference/probes.md: when a pod is deleted, a sidecar's preStop hook
// waits until the regular containers have stopped.
func TestASidecarsPreStopHookWaitsForItsTurn(t *testing.T) {
	w := newWorld(t, onePod(withInit("side+"), withPreStopOn("side")))
	w.step()
	w.hold[pod.StopContainer] = true
	deleted := *w.w.Pod
	deleted.DeleteTime, deleted.DeleteGrace = w.now, time.Minute
	w.w.Pod = &deleted
	w.step()
	if len(w.pending) != 1 || w.pending[0].Container != "web" {
		t.Fatalf("being stopped: %v", w.pending)
	}
	w.finish(w.pending[0])
	w.step()
	if len(w.pending) != 2 || w.pending[1].Container != "side" || !w.pending[1].PreStop {
		t.Errorf("being stopped: %+v", w.pending[1:])
	}
}
