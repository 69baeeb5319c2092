package restore

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/coordinator/store/memory"
	"github.com/musterhq/muster/internal/model/spec"
)

var quiet = slog.New(slog.DiscardHandler)

func TestRestoredRevisionExceedsAllRevisionsOfLostStore(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		revision := rapid.Int64Range(1, 1<<40).Draw(t, "revision")
		taken := time.Unix(1_700_000_000, 0)
		first := rapid.Int64Range(0, 1<<31).Draw(t, "seconds to the first restore")
		again := rapid.Int64Range(0, 1<<31).Draw(t, "seconds from there to the second")
		writes := min(100_000, rapid.Int64Range(0, 100_000).Draw(t, "writes a second"))
		// Restore the same snapshot twice.
		one := BaseRevision(revision, taken, taken.Add(time.Duration(first)*time.Second))
		two := BaseRevision(revision, taken, taken.Add(time.Duration(first)*time.Second).Add(time.Duration(again)*time.Second))
		if one <= revision+writes*first || two < one+writes*again {
			t.Fatalf("restores at %d and %d, from %d", one, two, revision)
		}
		if BaseRevision(revision, taken, taken.Add(-time.Hour)) <= revision {
			t.Fatal("the revision does not increase if the clock was set back")
		}
	})
}

// restoredStore returns a restored in-memory store with one pod bound to n1, together with its
// cache and the pod's epoch.
func restoredStore(t *testing.T, status *spec.ReportedStatus) (*store.Cache, *memory.Store, int64) {
	t.Helper()
	db := memory.New()
	cache := store.NewCache(db, quiet)
	put := func(k store.Key, v store.Value) int64 {
		rev, err := db.Commit(t.Context(), store.Txn{Then: []store.Write{{Key: k, Value: v}}})
		if err != nil {
			t.Fatal(err)
		}
		return rev
	}
	name := spec.ObjectName{Namespace: "default", Name: "web"}
	put(store.PodKey(name), &spec.Pod{Meta: spec.Meta{Namespace: "default", Name: "web", UID: "u"}, Spec: &spec.PodSpec{}})
	epoch := put(store.BindingKey(name), &spec.Binding{UID: "u", Node: "n1", Class: spec.Fenced})
	if status != nil {
		status.UID, status.Epoch = "u", epoch
		put(store.StatusKey(name), status)
	}
	value := store.EncodeJSON(State{Generation: 10, Longest: 2 * time.Minute, Pending: true})
	put(Key, value)
	return cache, db, epoch
}

func inWindow(t *testing.T, status *spec.ReportedStatus, test func(w *Recovery, cache *store.Cache, db *memory.Store, epoch int64)) {
	synctest.Test(t, func(t *testing.T) {
		cache, db, epoch := restoredStore(t, status)
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error)
		go func() { done <- cache.Run(ctx) }()
		<-cache.Ready()
		start := time.Now()
		w, err := New(cache.View(), 10*time.Second, func() time.Duration { return time.Since(start) + time.Second })
		if err != nil {
			t.Fatal(err)
		}
		test(w, cache, db, epoch)
		cancel()
		<-done
	})
}

func TestBindingIsConfirmedOnlyBySameNodeAndEpoch(t *testing.T) {
	for name, c := range map[string]struct {
		node  string
		holds spec.LocalPod
		later int64 // the epoch that the agent reports, minus the binding's epoch
		may   bool
	}{
		"live":                 {"n1", spec.LocalPod{Live: true}, 0, true},
		"finished":             {"n1", spec.LocalPod{Final: true}, 0, true},
		"its lease has ended":  {"n1", spec.LocalPod{}, 0, false},
		"another node":         {"n2", spec.LocalPod{Live: true}, 0, false},
		"a later epoch":        {"n1", spec.LocalPod{Live: true}, 5, false},
		"an earlier epoch":     {"n1", spec.LocalPod{Live: true}, -1, false},
		"a pod of another uid": {"n1", spec.LocalPod{UID: "v", Live: true}, 0, false},
	} {
		inWindow(t, nil, func(w *Recovery, cache *store.Cache, _ *memory.Store, epoch int64) {
			p := pods(cache.View())[0]
			if w.MayAssign(cache.View(), p) {
				t.Errorf("%s: assignable before any agent has reported", name)
			}
			if c.holds.UID == "" {
				c.holds.UID = "u"
			}
			c.holds.Epoch = epoch + c.later
			w.ReportLocalPods(cache.View(), c.node, []spec.LocalPod{c.holds})
			if got := w.MayAssign(cache.View(), p); got != c.may {
				t.Errorf("%s: MayAssign = %v, want %v", name, got, c.may)
			}
			time.Sleep(144 * time.Second)
			if got := len(w.Rewrites(cache.View(), pods(cache.View()))) == 0; got != c.may {
				t.Errorf("%s: binding kept = %v, want %v", name, got, c.may)
			}
		})
	}
}

func TestSupersededBindingIsRewrittenEvenIfConfirmed(t *testing.T) {
	inWindow(t, nil, func(w *Recovery, cache *store.Cache, _ *memory.Store, epoch int64) {
		w.ReportLocalPods(cache.View(), "n1", []spec.LocalPod{{UID: "u", Epoch: epoch, Live: true}})
		w.ReportLocalPods(cache.View(), "n2", []spec.LocalPod{{UID: "u", Epoch: epoch + 3, Live: true}})
		time.Sleep(144 * time.Second)
		if len(w.Rewrites(cache.View(), pods(cache.View()))) != 1 {
			t.Error("the superseded binding is not rewritten")
		}
	})
}

func TestConfirmationCountsOnlyBeforeTheRewriteIsDecided(t *testing.T) {
	for _, decided := range []bool{false, true} {
		inWindow(t, nil, func(w *Recovery, cache *store.Cache, _ *memory.Store, epoch int64) {
			time.Sleep(144 * time.Second)
			if decided {
				w.Rewrites(cache.View(), pods(cache.View()))
			}
			w.ReportLocalPods(cache.View(), "n1", []spec.LocalPod{{UID: "u", Epoch: epoch, Live: true}})
			assigned := w.MayAssign(cache.View(), pods(cache.View())[0])
			rewritten := len(w.Rewrites(cache.View(), pods(cache.View()))) == 1
			if assigned == decided || rewritten != decided {
				t.Errorf("rewrite decided %v: assigned %v, rewritten %v", decided, assigned, rewritten)
			}
		})
	}
}

func TestFinishedPodIsRewrittenOnlyIfItsNodeLacksIt(t *testing.T) {
	inWindow(t, &spec.ReportedStatus{Status: spec.PodStatus{Phase: spec.PhaseSucceeded}},
		func(w *Recovery, cache *store.Cache, _ *memory.Store, _ int64) {
			time.Sleep(144 * time.Second)
			if n := len(w.Rewrites(cache.View(), pods(cache.View()))); n != 0 {
				t.Errorf("%d rewrites before the node has reported, want 0", n)
			}
			w.ReportLocalPods(cache.View(), "n1", nil)
			if n := len(w.Rewrites(cache.View(), pods(cache.View()))); n != 1 {
				t.Errorf("%d rewrites after the node reported no such pod, want 1", n)
			}
		})
}

func TestWindowLastsLongestLeasePlusMarginInEachRun(t *testing.T) {
	inWindow(t, nil, func(w *Recovery, cache *store.Cache, db *memory.Store, _ int64) {
		if left, pending := w.Pending(cache.View()); !pending || left != 144*time.Second {
			t.Errorf("left %v, pending %v, want 2m24s", left, pending)
		}
		time.Sleep(145 * time.Second)
		if left, pending := w.Pending(cache.View()); !pending || left != 0 {
			t.Errorf("after the wait: left %v, pending %v; want pending until all rewrites are done", left, pending)
		}
		start := time.Now()
		again, err := New(cache.View(), 10*time.Minute, func() time.Duration { return time.Since(start) + time.Second })
		if err != nil {
			t.Fatal(err)
		}
		if left, _ := again.Pending(cache.View()); left != 12*time.Minute {
			t.Errorf("another run with a longer lease waits %v, want 12m", left)
		}
		end, err := w.End(cache.View())
		if err != nil {
			t.Fatal(err)
		}
		rev, err := db.Commit(context.Background(), end)
		if err != nil {
			t.Fatal(err)
		}
		if err := cache.Wait(context.Background(), rev); err != nil {
			t.Fatal(err)
		}
		p := pods(cache.View())[0]
		if _, pending := w.Pending(cache.View()); pending || !w.MayAssign(cache.View(), p) {
			t.Error("the window does not end")
		}
	})
}

func TestLaterLeadersResumeOnlyTheLeasesOfTheLeaderThatEndsTheRecovery(t *testing.T) {
	inWindow(t, nil, func(first *Recovery, cache *store.Cache, db *memory.Store, _ int64) {
		commit := func(txn store.Txn, err error) int64 {
			if err != nil {
				t.Fatal(err)
			}
			revision, err := db.Commit(context.Background(), txn)
			if err := errors.Join(err, cache.Wait(context.Background(), revision)); err != nil {
				t.Fatal(err)
			}
			return revision
		}
		openSession := func() int64 {
			write := store.Write{Key: store.Key{Family: store.NodeLeases, Name: "n1"}, Value: &spec.NodeLease{State: spec.LeaseOpen}}
			return commit(store.Txn{Then: []store.Write{write}}, nil)
		}
		nextLeader := func() *Recovery {
			w, err := New(cache.View(), time.Second, first.now)
			if err != nil {
				t.Fatal(err)
			}
			return w
		}

		ofFirst := openSession()
		second := nextLeader()
		ofSecond := openSession()
		commit(second.End(cache.View()))
		for name, w := range map[string]*Recovery{"second": second, "third": nextLeader()} {
			if got := w.TermStart(); got < ofFirst || got >= ofSecond {
				t.Errorf("the %s leader refuses the leases up to %d, want %d but not %d", name, got, ofFirst, ofSecond)
			}
		}

		commit(store.Txn{Then: []store.Write{{Key: Key}}}, nil)
		if got := nextLeader().TermStart(); got != 0 {
			t.Errorf("without a restore, the leases up to %d are refused", got)
		}
	})
}

func TestUnconfirmedFastPodsStartImmediatelyAndOthersAreSpared(t *testing.T) {
	ready := &spec.ReportedStatus{
		Status: spec.PodStatus{Phase: spec.PhaseRunning, Conditions: []spec.Condition{{Type: spec.ConditionReady, Status: spec.ConditionTrue}}},
	}
	inWindow(t, MarkUnreported(ready, time.Now()), func(w *Recovery, cache *store.Cache, db *memory.Store, _ int64) {
		write := func(txn store.Txn) int64 {
			t.Helper()
			rev, err := db.Commit(context.Background(), txn)
			if err != nil {
				t.Fatal(err)
			}
			if err := cache.Wait(context.Background(), rev); err != nil {
				t.Fatal(err)
			}
			return rev
		}
		name := pods(cache.View())[0].Key()
		epoch := write(store.Txn{
			Then: []store.Write{{Key: store.BindingKey(name), Value: &spec.Binding{UID: "u", Node: "n1", Class: spec.Fast}}},
		})
		pod := pods(cache.View())[0].Pod.Clone()
		pod.Annotations = map[string]string{"muster.dev/failover": "fast"}
		write(store.Txn{Then: []store.Write{{Key: store.PodKey(name), Value: pod}}})
		value := store.EncodeJSON(State{Generation: epoch, Pending: true})
		write(store.Txn{Then: []store.Write{{Key: Key, Value: value}}})
		if n := len(w.Rewrites(cache.View(), pods(cache.View()))); n != 0 {
			t.Fatalf("%d rewrites before the node has reported, want 0", n)
		}
		w.ReportLocalPods(cache.View(), "n1", nil)
		// Change the failover class to fenced. The pod may have moved after the snapshot was taken,
		// and may still run on another node. It therefore must not get a new binding yet.
		fenced := pod.Clone()
		fenced.Annotations = nil
		write(store.Txn{Then: []store.Write{{Key: store.PodKey(name), Value: fenced}}})
		if n := len(w.Rewrites(cache.View(), pods(cache.View()))); n != 0 {
			t.Errorf("%d rewrites during the wait for a pod that was changed to fenced, want 0", n)
		}
		write(store.Txn{Then: []store.Write{{Key: store.PodKey(name), Value: pod}}})
		txns := w.Rewrites(cache.View(), pods(cache.View()))
		if len(txns) != 1 {
			t.Fatalf("%d rewrites after the node reported no such pod, want 1", len(txns))
		}
		epoch = write(txns[0])
		if p := pods(cache.View())[0]; !w.MayAssign(cache.View(), p) || len(w.Rewrites(cache.View(), pods(cache.View()))) != 0 {
			t.Error("it does not start under its new epoch")
		}
		if _, ok := w.MarkReplaced(cache.View(), pods(cache.View())); ok || !w.SpareOthers(cache.View()) {
			t.Error("pods that are not in the snapshot may stop before the restored pod is ready")
		}
		ready.UID, ready.Epoch = "u", epoch
		write(store.Txn{Then: []store.Write{{Key: store.StatusKey(name), Value: ready}}})
		txn, ok := w.MarkReplaced(cache.View(), pods(cache.View()))
		if !ok {
			t.Fatal("pods that are not in the snapshot are spared although the restored pod is ready")
		}
		write(txn)
		if w.SpareOthers(cache.View()) {
			t.Error("others are still spared")
		}
	})
}

func TestRestoredPodIsNotReadyUntilReported(t *testing.T) {
	was := &spec.ReportedStatus{Status: spec.PodStatus{
		Phase: spec.PhaseRunning, Conditions: []spec.Condition{{Type: spec.ConditionReady, Status: spec.ConditionTrue}},
		Containers: []spec.ContainerStatus{{Name: "c", Ready: true}},
	}}
	got := MarkUnreported(was, time.Now())
	if got.Status.Ready() || got.Status.Containers[0].Ready || !Unreported(&fleet.Pod{
		Pod: &spec.Pod{Spec: &spec.PodSpec{}}, Binding: &spec.Binding{}, Reported: got,
	}) {
		t.Errorf("got %+v", got.Status)
	}
	if !was.Status.Ready() || !was.Status.Containers[0].Ready {
		t.Error("the snapshot's record was changed")
	}
	was.Status.Phase = spec.PhaseSucceeded
	if MarkUnreported(was, time.Now()) != was {
		t.Error("a finished pod was marked as unreported")
	}
}

func pods(v *store.View) []*fleet.Pod {
	var s fleet.Index
	s.Update(v)
	return s.Pods
}
