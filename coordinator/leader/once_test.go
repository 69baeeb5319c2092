package leader

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/internal/model/spec"
)

// neverPod creates the pod "job" with restartPolicy Never, and waits until it is bound.
func (w *world) neverPod(class spec.FailoverClass) *fleet.Pod {
	w.pod("job", class)
	p := w.getPod("job").Pod.Clone()
	p.Spec.RestartPolicy = spec.RestartNever
	w.put(store.PodKey(p.Key()), p)
	time.Sleep(500 * time.Millisecond)
	return w.getPod("job")
}

func (w *world) wantFailed(was *fleet.Pod, want bool, when string) {
	w.t.Helper()
	time.Sleep(3 * time.Second)
	p := w.getPod(was.Name)
	if s := fleet.PodStatus(w.cache.View(), p); p.Epoch != was.Epoch || (s.Phase == spec.PhaseFailed && s.Reason != "") != want || s.Ready() {
		w.t.Errorf("%s: epoch %d, was %d; status %+v, want failed: %v", when, p.Epoch, was.Epoch, s, want)
	}
}

func (w *world) acceptRisk(p *fleet.Pod) {
	w.t.Helper()
	if err := w.leader.Move(w.t.Context(), p.Key(), false); !errors.Is(err, ErrSecondInstanceRisk) {
		w.t.Errorf("got %v, want ErrSecondInstanceRisk", err)
	}
	if err := w.leader.Move(w.t.Context(), p.Key(), true); err != nil {
		w.t.Error(err)
	}
}

func TestNeverPodOnALostNodeFailsOnceItIsCertainlyDead(t *testing.T) {
	for _, class := range []spec.FailoverClass{spec.Fenced, spec.Fast, spec.Stay} {
		for _, reported := range []bool{true, false} {
			t.Run(fmt.Sprint(class, " reported=", reported), func(t *testing.T) {
				lead(t, 2, func(w *world) {
					p := w.neverPod(class)
					if reported {
						w.reportReady("job", false)
					}
					w.kill(p.Node())
					time.Sleep(2 * time.Second)
					w.wantFailed(p, false, "before the lease has ended")
					w.completeSeal(p.Node())
					w.wantFailed(p, class == spec.Fenced, "after the lease")
					if class != spec.Fenced {
						w.acceptRisk(p)
						w.wantFailed(p, true, "after --accept-risk")
					}
					w.delete("job")
					if w.getPod("job").Pod != nil {
						t.Error("the failed pod can't be deleted")
					}
				})
			})
		}
	}
}

func TestStoppedNeverPodMovesOnlyIfItHasNotStarted(t *testing.T) {
	lead(t, 2, func(w *world) {
		first := w.neverPod(spec.Fenced)
		w.report("job", true, spec.PodStatus{Phase: spec.PhasePending})
		p := w.getPod("job")
		if p.Epoch <= first.Epoch {
			t.Error("a pod that has not started is not bound again")
		}
		running := spec.PodStatus{Phase: spec.PhaseRunning, Containers: []spec.ContainerStatus{{Name: "c", ID: "process://c"}}}
		w.report("job", false, running)
		if err := w.leader.Move(t.Context(), p.Key(), false); !errors.Is(err, ErrRunsOnce) {
			t.Errorf("move: got %v, want ErrRunsOnce", err)
		}
		w.report("job", true, running)
		w.wantFailed(p, true, "stopped")
	})
}

func TestOrphanedNeverPodFailsOnlyWithAcceptRisk(t *testing.T) {
	lead(t, 1, func(w *world) {
		info := store.Key{Family: store.NodeInfo, Name: "n0"}
		w.put(info, &spec.NodeInfo{MaxPods: 10, DataDirID: "old"})
		p := w.neverPod(spec.Stay)
		w.reportReady("job", false)
		w.put(info, &spec.NodeInfo{MaxPods: 10, DataDirID: "new"})
		w.wantFailed(p, false, "after the machine was replaced")
		w.acceptRisk(p)
		w.wantFailed(p, true, "after --accept-risk")
	})
}
