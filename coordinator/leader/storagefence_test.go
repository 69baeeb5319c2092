package leader

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
)

// share gives node i the shared directory ids[i], and creates the shared claim "data".
func (w *world) share(mode spec.AccessMode, lateWrites bool, ids ...string) {
	for i, id := range ids {
		node := "n" + string(rune('0'+i))
		w.put(infoKey(node), &spec.NodeInfo{GuardAddress: node, MaxPods: 10, Shared: spec.SharedStorage{ID: id, LateWrites: lateWrites}})
	}
	c := &spec.PersistentVolumeClaim{Meta: spec.Meta{Namespace: "default", Name: "data", UID: "data"}}
	c.Spec = spec.PersistentVolumeClaimSpec{AccessModes: []spec.AccessMode{mode}, StorageClassName: spec.StorageShared}
	w.put(store.KeyOf(c), c)
}

// lose kills a node, and waits until its fence has expired.
func (w *world) lose(node string) {
	w.kill(node)
	time.Sleep(3 * time.Second)
	w.completeSeal(node)
	time.Sleep(10 * time.Second)
}

func TestPodsWithASharedClaimMoveTogetherToANodeWithTheSameDirectory(t *testing.T) {
	lead(t, 5, func(w *world) {
		w.share(spec.ReadWriteOnce, false, "x", "", "other", "x", "x")
		for _, pod := range []string{"a", "b", "c"} {
			w.putClaimUser(pod, "data")
		}
		mustBeOn := func(nodes ...string) {
			t.Helper()
			a, b, c := w.nodeOf("a"), w.nodeOf("b"), w.nodeOf("c")
			if a != b || a != c || a != nodes[0] && a != nodes[1] || w.getPod("a").Binding.Class != spec.Fenced {
				t.Fatalf("the pods are on %q, %q and %q, want all fenced on one of %v", a, b, c, nodes)
			}
		}
		mustBeOn("n0", "n0")
		w.lose("n0")
		mustBeOn("n3", "n4")
	})
}

func TestOnlyReadWriteManyLetsPodsOnSeveralNodesUseAClaim(t *testing.T) {
	for mode, want := range map[spec.AccessMode]string{spec.ReadWriteMany: "n1", spec.ReadWriteOnce: "n0", spec.ReadWriteOncePod: ""} {
		lead(t, 2, func(w *world) {
			w.share(mode, false, "x", "x")
			w.putClaimUser("a", "data")
			w.putClaimUser("b", "data")
			if a, b := w.nodeOf("a"), w.nodeOf("b"); a != "n0" || b != want {
				t.Errorf("%s: the pods are on %q and %q, want n0 and %q", mode, a, b, want)
			}
		})
	}
}

func TestWithLateWritesAPodAndItsSuccessorWaitForAUser(t *testing.T) {
	for _, deleted := range []bool{false, true} {
		lead(t, 2, func(w *world) {
			w.share(spec.ReadWriteOnce, true, "x", "x")
			w.putClaimUser("a", "data")
			w.nodeOf("a")
			if deleted {
				w.delete("a")
			}
			w.lose("n0")
			w.putClaimUser("b", "data")
			err := w.leader.Move(t.Context(), w.getPod("a").Key(), false)
			if !errors.Is(err, ErrSecondInstanceRisk) || w.nodeOf("a") != "n0" || w.nodeOf("b") != "" {
				t.Fatalf("Move: %v; the pods are on %q and %q", err, w.nodeOf("a"), w.nodeOf("b"))
			}
			w.mustHaveEvent("FailoverWaits", "cached writes")
			w.acceptRisk(w.getPod("a"))
			if w.nodeOf("b") != "n1" {
				t.Errorf("after --accept-risk, the second pod is on %q", w.nodeOf("b"))
			}
		})
	}
}

func TestWithLateWritesAPodMovesOnlyAfterTheCommandHasSucceeded(t *testing.T) {
	lead(t, 2, func(w *world) {
		var calls atomic.Int32
		var works atomic.Bool
		w.endTerm()
		w.leader.deps.FenceStorage = func(_ context.Context, node, _ string) error {
			calls.Add(1)
			if !works.Load() || node != "n0" {
				return errors.New("no answer")
			}
			return nil
		}
		w.nextTerm()
		w.share(spec.ReadWriteOnce, true, "x", "x")
		w.putClaimUser("a", "data")
		time.Sleep(5 * time.Second)
		w.kill("n0")
		time.Sleep(10 * time.Second)
		if calls.Load() > 0 {
			t.Fatal("the command ran before the fence had expired")
		}
		w.completeSeal("n0")
		time.Sleep(time.Minute)
		if w.nodeOf("a") != "n0" || calls.Load() < 2 || calls.Load() > 7 {
			t.Fatalf("the pod is on %q after %d failed calls", w.nodeOf("a"), calls.Load())
		}
		w.mustHaveEvent("StorageFenceFailed", "no answer")
		works.Store(true)
		time.Sleep(15 * time.Second)
		if w.nodeOf("a") != "n1" {
			t.Errorf("the pod is on %q", w.nodeOf("a"))
		}
	})
}

func TestWithLateWritesAPodWaitsForAUserAfterItsMachineWasReplaced(t *testing.T) {
	lead(t, 1, func(w *world) {
		w.share(spec.ReadWriteOnce, true, "x")
		w.putClaimUser("a", "data")
		w.nodeOf("a")
		w.put(infoKey("n0"), &spec.NodeInfo{GuardAddress: "n0", MaxPods: 10, DataDirID: "new", Shared: spec.SharedStorage{ID: "x"}})
		w.nodeOf("a")
		if !w.getPod("a").Withheld("new") {
			t.Fatal("the new machine gets the pod")
		}
		w.acceptRisk(w.getPod("a"))
		if w.nodeOf("a") != "n0" || w.getPod("a").Withheld("new") {
			t.Error("the pod still waits after --accept-risk")
		}
	})
}

// putOrphan binds the stay pod "a" with the given claims to n0, and then gives n0 a new data
// directory.
func (w *world) putOrphan(claims ...spec.ClaimVolume) {
	p := &spec.Pod{Meta: spec.Meta{Namespace: "default", Name: "a", UID: "a"}, Spec: &spec.PodSpec{}}
	p.Annotations = map[string]string{spec.AnnotationFailover: string(spec.Stay)}
	for _, c := range claims {
		p.Spec.Volumes = append(p.Spec.Volumes, spec.Volume{Name: c.ClaimName, Claim: &c})
	}
	w.put(store.KeyOf(p), p)
	if w.nodeOf("a") != "n0" {
		w.t.Fatal("the pod is not bound")
	}
	w.put(infoKey("n0"), &spec.NodeInfo{GuardAddress: "n0", MaxPods: 10, DataDirID: "new", Shared: spec.SharedStorage{ID: "x"}})
}

func TestAPodThatOutlivesItsAgentKeepsItsSharedClaimUntilAUserAcceptsTheRisk(t *testing.T) {
	move := func(w *world) { w.acceptRisk(w.getPod("a")) }
	forget := func(w *world) { _ = w.leader.Forget(w.t.Context(), w.getPod("a").Key()) }
	for name, tt := range map[string]struct {
		mode    spec.AccessMode
		claims  []spec.ClaimVolume
		endWait func(*world)
	}{
		"one pod":            {spec.ReadWriteOncePod, []spec.ClaimVolume{{ClaimName: "data"}}, move},
		"one node":           {spec.ReadWriteOnce, []spec.ClaimVolume{{ClaimName: "data"}}, move},
		"with a local claim": {spec.ReadWriteOnce, []spec.ClaimVolume{{ClaimName: "data"}, {ClaimName: "local"}}, forget},
	} {
		t.Run(name, func(t *testing.T) {
			lead(t, 1, func(w *world) {
				w.share(tt.mode, false, "x")
				w.putClaim("local", spec.ReadWriteOnce, time.Time{})
				w.putOrphan(tt.claims...)
				w.delete("a")
				w.putClaimUser("b", "data")
				if w.nodeOf("b") != "" || !w.getPod("a").MayStillWrite("new") {
					w.t.Fatalf("the second pod is on %q, or the new agent may report the first one as stopped", w.nodeOf("b"))
				}
				w.mustHaveEvent("FailedScheduling", "muster move a --accept-risk")
				tt.endWait(w)
				if w.nodeOf("b") != "n0" {
					w.t.Error("the second pod still waits")
				}
			})
		})
	}
}

func TestANewAgentGetsAPodThatOnlyReadsItsSharedClaim(t *testing.T) {
	lead(t, 1, func(w *world) {
		w.share(spec.ReadWriteMany, false, "x")
		w.putOrphan(spec.ClaimVolume{ClaimName: "data", ReadOnly: true})
		if w.getPod("a").Withheld("new") {
			t.Error("it is withheld")
		}
	})
}

func TestANewSharedClaimGoesToTheDirectoryThatMostNodesSee(t *testing.T) {
	lead(t, 3, func(w *world) {
		w.share(spec.ReadWriteOnce, false, "unmounted", "x", "x")
		w.putClaimUser("a", "data")
		if w.nodeOf("a") != "n1" {
			t.Errorf("the pod is on %q", w.nodeOf("a"))
		}
	})
}
