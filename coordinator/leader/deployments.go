package leader

import (
	"maps"
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/backup/restore"
	"github.com/musterhq/muster/coordinator/fleet"
	"github.com/musterhq/muster/coordinator/leader/workload"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/spec"
)

// deploymentMemo lets the leader skip a Deployment that has not changed since it was last reconciled. It is valid until the
// Deployment or its pods change, or until the next check is due.
type deploymentMemo struct {
	seen deploymentInputs
	due  time.Duration
}

// deploymentInputs contains a Deployment's store revisions and the state of its restart limiter. The leader compares these values
// to detect changes. They do not cover the Deployment's pods.
type deploymentInputs struct {
	deployment, status, history int64
	deferred                    string
	deferredKnown               bool
}

// reconcileDeployments creates and deletes the pods of all Deployments. It returns the time at which it should be called again.
func (t *loop) reconcileDeployments(now time.Duration, v *store.View) time.Duration {
	recheck := now + resyncInterval
	wall := time.Now()
	history := map[string][]*spec.DeploymentRevision{}
	// To detect changes to a Deployment's rollout history, compute a checksum: the sum of the etcd revisions of its entries.
	revisions := map[string]int64{}
	for rec := range v.All(store.DeployRevisions) {
		r := rec.Value.(*spec.DeploymentRevision)
		history[r.Deployment] = append(history[r.Deployment], r)
		revisions[r.Deployment] += rec.Revision
	}
	known := map[string]bool{}
	for rec := range v.All(store.Deployments) {
		d := *rec.Value.(*spec.Deployment)
		known[d.UID] = true
		stateKey := store.Key{Family: store.DeployState, Namespace: d.Namespace, Name: d.Name}
		st, stRevision, ok := store.Get[*spec.DeploymentStatus](v, stateKey)
		if ok {
			d.Status = *st
		}
		in := workload.Input{Deployment: &d, History: history[d.UID], Suffix: t.deps.Suffix, Now: wall}
		seen := deploymentInputs{deployment: rec.Revision, status: stRevision, history: revisions[d.UID], deferredKnown: true}
		if t.deps.RestartsDeferred != nil {
			seen.deferred, seen.deferredKnown = t.deps.RestartsDeferred(d.UID)
			in.RestartsDeferred, in.DeferralUnknown = seen.deferred, !seen.deferredKnown
		}
		if was, ok := t.deployments[d.UID]; ok && was.seen == seen && now < was.due && !t.index.DirtyOwners[d.UID] {
			recheck = min(recheck, was.due)
			continue
		}
		failed := t.failed
		t.failed = false
		due := t.reconcileDeployment(now, v, rec, &d, st, stRevision, in)
		if t.failed { // retry in the next reconciliation
			delete(t.deployments, d.UID)
		} else {
			t.deployments[d.UID] = deploymentMemo{seen, due}
			delete(t.index.DirtyOwners, d.UID)
		}
		t.failed = t.failed || failed
		recheck = min(recheck, due)
	}
	// Remove the history of deleted Deployments.
	for rec := range v.All(store.DeployRevisions) {
		if !known[rec.Value.(*spec.DeploymentRevision).Deployment] {
			_, err := t.commit(t.ctx, store.Swap(rec.Key, rec.Revision, nil))
			t.writeFailed(err, "forget revision "+rec.Key.String())
		}
	}
	maps.DeleteFunc(t.deployments, func(uid string, _ deploymentMemo) bool { return !known[uid] })
	maps.DeleteFunc(t.index.DirtyOwners, func(uid string, _ bool) bool { return !known[uid] })
	return recheck
}

// reconcileDeployment calls workload.Decide for one Deployment and writes the result to the store. It returns the time at which
// the next call is due. The stored status st may be nil.
func (t *loop) reconcileDeployment(
	now time.Duration, v *store.View, rec *store.Record, d *spec.Deployment, st *spec.DeploymentStatus, stRevision int64, in workload.Input,
) time.Duration {
	revisions := map[string]int64{}
	for _, p := range t.index.ByOwner[d.UID] {
		revisions[p.UID] = p.PodRevision
		shown := fleet.PodStatus(v, p)
		w := workload.Pod{Pod: p.Pod, Ready: shown.Ready(), Bound: p.Binding != nil, Phase: shown.Phase, Evicted: shown.Reason == "Evicted"}
		if c := shown.Condition(spec.ConditionReady); c != nil {
			w.ReadySince = c.TransitionTime
		}
		in.Pods = append(in.Pods, w)
	}
	out := workload.Decide(in)
	if t.restoring && slices.ContainsFunc(t.index.ByOwner[d.UID], func(p *fleet.Pod) bool {
		return restore.Unreported(p) && !onLostNode(v, p)
	}) {
		// The store was restored from a snapshot, and the health of some pods is still unknown. Update only the status, and do
		// not create or delete pods.
		out = workload.Decision{Status: out.Status}
	}
	due := now + resyncInterval
	if !out.Recheck.IsZero() {
		due = min(due, now+max(0, out.Recheck.Sub(in.Now)))
	}
	stateKey := store.Key{Family: store.DeployState, Namespace: d.Namespace, Name: d.Name}
	what := "deployment " + d.Key().String()
	unchanged := []store.Cond{{Key: rec.Key, Revision: rec.Revision}}
	if out.Remove {
		_, err := t.commit(t.ctx, store.Txn{If: unchanged, Then: []store.Write{{Key: rec.Key}, {Key: stateKey}}})
		t.writeFailed(err, "remove "+what)
		return due
	}
	if !t.writeHistory(v, d, unchanged, out) {
		return due // do not create pods until their template is stored in the rollout history
	}
	var txns []store.Txn
	for _, p := range out.Create {
		p.UID, p.CreateTime = fleet.NewUID(), time.Now()
		txns = append(txns, store.Swap(store.PodKey(p.Key()), 0, p, unchanged...))
	}
	for _, p := range out.Delete {
		del := p.Clone()
		del.DeleteTime, del.DeleteGrace = time.Now(), p.Spec.TerminationGrace
		txns = append(txns, store.Swap(store.PodKey(p.Key()), revisions[p.UID], del))
	}
	for i, w := range t.commitAll(txns) {
		t.writeFailed(w.err, "create or delete pod "+txns[i].Then[0].Key.String())
	}
	if st == nil || !workload.SameStatus(st, &out.Status) {
		_, err := t.commit(t.ctx, store.Swap(stateKey, stRevision, &out.Status, unchanged...))
		t.writeFailed(err, "status of "+what)
	}
	return due
}

// revisionKey returns the store key of the template with the given hash in the Deployment's rollout history.
func revisionKey(d *spec.Deployment, hash string) store.Key {
	return store.Key{Family: store.DeployRevisions, Namespace: d.Namespace, Name: d.Name + "@" + hash}
}

// writeHistory adds a new template to a Deployment's rollout history, and removes old ones. It returns false if the new template
// could not be written.
func (t *loop) writeHistory(v *store.View, d *spec.Deployment, unchanged []store.Cond, out workload.Decision) bool {
	if rec := out.Record; rec != nil {
		key := revisionKey(d, rec.Hash)
		_, revision, _ := store.Get[*spec.DeploymentRevision](v, key)
		_, err := t.commit(t.ctx, store.Swap(key, revision, rec, unchanged...))
		if t.writeFailed(err, "revision of deployment "+d.Key().String()) {
			return false
		}
		t.deps.Log.Info("rollout", "deployment", d.Key().String(), "revision", rec.Revision, "template", rec.Hash)
	}
	for _, old := range out.Forget {
		key := revisionKey(d, old.Hash)
		_, revision, _ := store.Get[*spec.DeploymentRevision](v, key)
		_, err := t.commit(t.ctx, store.Swap(key, revision, nil))
		t.writeFailed(err, "forget revision "+key.String())
	}
	return true
}
