package leader

import (
	"cmp"
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/backup/restore"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
)

var dbKey = store.Key{Family: store.StatefulSets, Namespace: "default", Name: "db"}

// beginRecovery is like restore, but also begins the safety wait.
func (w *world) beginRecovery() {
	state := store.EncodeJSON(restore.State{Generation: w.cache.View().Revision() + 1, Pending: true})
	w.put(restore.Key, state)
	time.Sleep(time.Second)
}

// expectWait checks each second that a pod has an explanation with the given text, for as long as
// the pod has no node.
func (w *world) expectWait(pod, text string, atLeast time.Duration) {
	w.t.Helper()
	start := time.Now()
	time.Sleep(time.Second)
	for {
		p := w.getPod(pod)
		why := cmp.Or(w.leader.Explain(p.Pod), w.leader.ExplainWait(p))
		// The explanation ends a moment before the leader binds the pod. So it counts only if the
		// pod still waits a second later.
		if w.nodeOf(pod) != "" {
			break
		}
		if !strings.Contains(why, text) {
			w.t.Fatalf("after %v, the explanation is %q, want %q", time.Since(start), why, text)
		}
		if time.Since(start) > time.Hour {
			w.t.Fatal("the pod gets no node")
		}
	}
	if waited := time.Since(start); waited < atLeast {
		w.t.Errorf("the pod has waited for %v, want %v", waited, atLeast)
	}
	if why := w.leader.ExplainWait(w.getPod(pod)); why != "" {
		w.t.Errorf("the pod has a node, but the explanation is %q", why)
	}
}

func TestAPodThatWaitsAfterARestoreHasAnExplanation(t *testing.T) {
	for want, create := range map[string]func(*world){
		"the safety wait after the restore ends in": func(w *world) { w.pod("db-0", spec.Fenced) },
		// The old node of the claim has joined after the snapshot, so the store has no record of
		// it.
		"begins without data in data-db-0: if a node that is off has that data, start the node now": func(w *world) {
			set := &spec.StatefulSet{Meta: spec.Meta{Name: "db", UID: "s"}, Spec: spec.StatefulSetSpec{Replicas: 1}}
			set.Spec.VolumeClaimTemplates = []spec.ClaimTemplate{{Name: "data"}}
			spec.DefaultStatefulSet(set)
			w.put(dbKey, set)
		},
	} {
		lead(t, 1, func(w *world) {
			w.beginRecovery()
			w.reportVolumes("n0", "id")
			create(w)
			w.expectWait("db-0", want, 2*time.Minute)
			if events := strings.Join(w.events(), "\n"); !strings.Contains(events, "WaitingAfterRestore") {
				t.Errorf("no event names the wait:\n%s", events)
			}
		})
	}
}

func TestARestoredPodAndItsWorkloadSayThatTheyWaitForTheNode(t *testing.T) {
	lead(t, 1, func(w *world) {
		set := &spec.StatefulSet{Meta: spec.Meta{Name: "db", UID: "s"}, Spec: spec.StatefulSetSpec{Replicas: 1}}
		spec.DefaultStatefulSet(set)
		w.put(dbKey, set)
		w.nodeOf("db-0")
		w.reportReady("db-0", false)
		w.put(store.StatusKey(w.getPod("db-0").Key()), restore.MarkUnreported(w.getPod("db-0").Reported, time.Now()))
		w.beginRecovery()
		if why := w.leader.ExplainWait(w.getPod("db-0")); !strings.Contains(why, "node n0 has not confirmed") {
			t.Errorf("the explanation is %q", why)
		}
		scaled := *set
		scaled.Spec.Replicas = 0
		w.put(dbKey, &scaled)
		time.Sleep(time.Second)
		key := store.Key{Family: store.StatefulSetState, Namespace: "default", Name: "db"}
		if status, _, _ := store.Get[*spec.StatefulSetStatus](w.cache.View(), key); !strings.Contains(status.Waiting, "after the restore") {
			t.Errorf("the StatefulSet waits for %q", status.Waiting)
		}
	})
}

func TestAMovedPodThatFitsOnlyOnItsOldNodeHasAnExplanation(t *testing.T) {
	lead(t, 1, func(w *world) {
		w.pod("web", spec.Fenced)
		if err := w.leader.Move(t.Context(), w.getPod("web").Key(), false); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		w.reportReady("web", true)
		w.expectWait("web", "it was moved off node n0, and returns there after 30s", 25*time.Second)
	})
}

// fullStore refuses all writes while full is set.
type fullStore struct {
	store.Store
	full atomic.Bool
}

func (s *fullStore) Commit(ctx context.Context, txn store.Txn) (int64, error) {
	if s.full.Load() {
		return 0, store.ErrFull
	}
	return s.Store.Commit(ctx, txn)
}

func TestAPodWhoseBindingCannotBeWrittenHasAnExplanation(t *testing.T) {
	lead(t, 1, func(w *world) {
		s := &fullStore{Store: w.store}
		s.full.Store(true)
		w.endTerm()
		w.leader.deps.Store = s
		w.nextTerm()
		w.pod("web", spec.Fast)
		time.AfterFunc(30*time.Second, func() { s.full.Store(false) })
		w.expectWait("web", store.ErrFull.Error(), 25*time.Second)
	})
}
