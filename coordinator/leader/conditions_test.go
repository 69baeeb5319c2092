package leader

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/internal/model/spec"
)

// intercepted is a store that shows each transaction to a callback, which may refuse it.
type intercepted struct {
	store.Store
	before func(store.Txn) error
}

func (s intercepted) Commit(ctx context.Context, txn store.Txn) (int64, error) {
	if err := s.before(txn); err != nil {
		return 0, err
	}
	return s.Store.Commit(ctx, txn)
}

// intercept starts a new term, whose transactions pass the callback.
func (w *world) intercept(before func(store.Txn) error) {
	w.endTerm()
	w.leader.deps.Store = intercepted{w.store, before}
	w.nextTerm()
	time.Sleep(3 * time.Second)
}

// refuseWrites makes the leader's writes to a family fail, until the result is called.
func (w *world) refuseWrites(f store.Family) (allow func()) {
	var allowed atomic.Bool
	w.intercept(func(txn store.Txn) error {
		if txn.Then[0].Key.Family == f && !allowed.Load() {
			return store.ErrFull
		}
		return nil
	})
	return func() { allowed.Store(true) }
}

// inputsOf returns the records that the leader reads to decide on a write. It knows the workloads
// with the name "web", and the claim "data". It returns nil for the other parts of the leader.
func inputsOf(write store.Write) []store.Key {
	for _, kind := range fleet.Workloads {
		object := keyOf(kind.Objects, "web")
		switch write.Key.Family {
		case kind.Status:
			return []store.Key{write.Key, keyOf(kind.Objects, write.Key.Name)}
		case kind.History:
			if write.Value == nil {
				return []store.Key{write.Key}
			}
			return []store.Key{write.Key, object}
		}
	}
	switch write.Key.Family {
	case store.Bindings:
		if write.Value != nil && write.Key.Name == "user" {
			return []store.Key{write.Key, keyOf(store.Pods, "user"), keyOf(store.Claims, "data"), infoKey("n0")}
		}
	case store.Pods, store.Jobs, store.Deployments, store.CronJobs, store.Claims, store.Volumes:
		o, ok := write.Value.(spec.Object)
		if !ok || o.ObjectMeta().Deleting() {
			return []store.Key{write.Key}
		}
		owner := o.ObjectMeta().Owner
		kind := fleet.WorkloadKindOf(owner.Kind)
		return []store.Key{write.Key, keyOf(kind.Objects, owner.Name), keyOf(kind.Status, owner.Name)}
	}
	return nil
}

func TestWritesForWorkloadsAndClaimsAreConditionalOnTheirInputs(t *testing.T) {
	lead(t, 1, func(w *world) {
		w.intercept(func(txn store.Txn) error {
			for _, input := range inputsOf(txn.Then[0]) {
				if !slices.ContainsFunc(txn.If, func(c store.Cond) bool { return c.Key == input }) {
					t.Errorf("a write of %s succeeds after a change of %s", txn.Then[0].Key, input)
				}
			}
			return nil
		})
		w.putClaim("data", spec.ReadWriteOnce, time.Time{})
		w.putClaimUser("user", "data")
		cron := *w.putCronJob()
		for _, command := range []string{"a", "b"} {
			d := w.deployment(1, command)
			d.Spec.RevisionHistoryLimit = new(int32(0))
			w.put(keyOf(store.Deployments, "web"), d)
			w.simulateAgents(30)
		}
		w.mustCount(store.Bindings, 3)
		w.mustCount(store.DeployRevisions, 1)

		d := w.deployment(1, "b")
		d.DeleteTime, cron.DeleteTime = time.Now(), time.Now()
		w.put(keyOf(store.Deployments, "web"), d)
		w.put(keyOf(store.CronJobs, "web"), &cron)
		w.delete("user")
		w.putClaim("data", spec.ReadWriteOnce, time.Now())
		w.simulateAgents(3)
		for _, kind := range fleet.Workloads {
			for _, family := range []store.Family{kind.Objects, kind.Status, kind.History, store.Pods, store.Claims, store.Volumes} {
				w.mustCount(family, 0)
			}
		}
	})
}
