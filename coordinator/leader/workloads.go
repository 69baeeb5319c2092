package leader

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/coordinator/backup/restore"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/coordinator/workload"
	"github.com/musterhq/muster/internal/model/spec"
)

// workloadMemo lets the leader skip a workload that has not changed since it was last reconciled.
// It is valid until the workload or its pods change, or until the next decision is due.
type workloadMemo struct {
	seen workloadInputs
	due  time.Duration
	// nodes is the fleet.Index.NodesRevision that the decision has used, or 0 if it does not depend
	// on the nodes.
	nodes int64
	// held lists the pods that the last decision keeps on their failed nodes. See
	// workload.Decision.Hold.
	held []*spec.Pod
}

// workloadInputs contains a workload's store revisions and the state of its restart limiter. The
// leader compares these values to detect changes. They do not cover the workload's pods.
type workloadInputs struct {
	// object is the revision of the workload.
	// status is the revision of its status.
	// dependents is the sum of the revisions of its history records and of the workloads that it
	// owns.
	object, status, dependents int64
	deferred                   string
	deferralUnknown            bool
	// unrecorded is the result of workload.Unrecorded for the Job of a CronJob.
	unrecorded bool
}

// storedWorkload is a workload with its records.
type storedWorkload struct {
	spec.Workload
	workloadInputs
	kind      fleet.WorkloadKind
	key       store.Key
	revisions []*spec.ControllerRevision
	owned     []spec.Workload
	// nodes is set to fleet.Index.NodesRevision when the decision reads the nodes.
	nodes int64
	held  []*spec.Pod
}

func (w *storedWorkload) String() string {
	return strings.ToLower(w.kind.Name) + " " + w.key.ObjectName().String()
}

func (w *storedWorkload) ref() spec.ObjectRef {
	return w.ObjectMeta().Reference(w.kind.Name)
}

// unchanged returns a condition for a transaction, which holds if the user has not changed the
// workload.
func (w *storedWorkload) unchanged() store.Cond { return store.Cond{Key: w.key, Revision: w.object} }

// revisionKey returns the key of the template with the given hash in the workload's history.
func (w *storedWorkload) revisionKey(hash string) store.Key {
	return w.kind.RevisionKey(w.key.ObjectName(), hash)
}

// reconcileWorkloads creates and deletes the pods of all workloads. It returns the time at which it
// should be called again.
func (t *loop) reconcileWorkloads(now time.Duration, v *store.View) time.Duration {
	recheck := now + resyncInterval
	all := t.loadWorkloads(v)
	// The pods of a newly lost node may move in this pass, before the index shows that the node is
	// Lost. Mark the node as changed, so that the workloads of these pods are reconciled first. A
	// workload may decide to keep a pod on the node.
	for node := range t.plan.Status {
		if t.plan.Evacuate[node] != "" {
			t.index.MarkNodeDirty(node)
		}
	}
	for uid, w := range all {
		was, ok := t.workloads[uid]
		sameNodes := was.nodes == 0 || was.nodes == t.index.NodesRevision
		if ok && was.seen == w.workloadInputs && sameNodes && now < was.due && !t.index.DirtyOwners[uid] {
			recheck = min(recheck, was.due)
			continue
		}
		failed := t.failed
		t.failed = false
		due := t.reconcileWorkload(now, v, w)
		if t.failed { // retry in the next reconciliation
			t.workloads[uid] = workloadMemo{held: w.held}
		} else {
			t.workloads[uid] = workloadMemo{w.workloadInputs, due, w.nodes, w.held}
			delete(t.index.DirtyOwners, uid)
		}
		t.failed = t.failed || failed
		recheck = min(recheck, due)
	}
	maps.DeleteFunc(t.workloads, func(uid string, _ workloadMemo) bool { return all[uid] == nil })
	maps.DeleteFunc(t.index.DirtyOwners, func(uid string, _ bool) bool { return all[uid] == nil })
	return recheck
}

// heldByRollout reports whether a pod must stay on its failed node, because the pod's new template
// may have caused the failure. The pod's workload decides that. The result is false once a user has
// run "muster move" for the pod.
func (t *loop) heldByRollout(p *fleet.Pod) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	moved := t.riskAccepted[p.Epoch] || t.avoid[p.Key()].uid == p.UID
	return !moved && p.Owner != nil && slices.Contains(t.workloads[p.Owner.UID].held, p.Pod)
}

// loadWorkloads returns all workloads by UID. It deletes the history of those that no longer exist.
func (t *loop) loadWorkloads(v *store.View) map[string]*storedWorkload {
	all := map[string]*storedWorkload{}
	for _, kind := range fleet.Workloads {
		for rec := range v.All(kind.Objects) {
			w := &storedWorkload{kind: kind, key: rec.Key, workloadInputs: workloadInputs{object: rec.Revision}}
			w.Workload, w.status = kind.WithStatus(v, rec.Value.(spec.Workload))
			all[w.ObjectMeta().UID] = w
			if t.deps.RestartsDeferred != nil {
				why, known := t.deps.RestartsDeferred(w.ObjectMeta().UID)
				w.deferred, w.deferralUnknown = why, !known
			}
		}
		for rec := range v.All(kind.History) {
			r := rec.Value.(*spec.ControllerRevision)
			if w := all[r.Owner]; w != nil {
				w.revisions = append(w.revisions, r)
				w.dependents += rec.Revision
				continue
			}
			_, err := t.commit(t.ctx, store.Swap(rec.Key, rec.Revision, nil))
			t.writeFailed(err, "forget revision "+rec.Key.String())
		}
	}
	for _, w := range all {
		if ref := w.ObjectMeta().Owner; ref != nil && all[ref.UID] != nil {
			owner := all[ref.UID]
			owner.owned = append(owner.owned, w.Workload)
			owner.dependents = owner.dependents + w.object + w.status
			w.unrecorded = workload.Unrecorded(owner.Workload, w.Workload)
		}
	}
	return all
}

// workloadInput collects what the decision for a workload may depend on.
func (t *loop) workloadInput(v *store.View, w *storedWorkload) workload.Input {
	in := workload.Input{
		History: w.revisions, Owned: w.owned, RestartsDeferred: w.deferred, DeferralUnknown: w.deferralUnknown,
		Exists: func(o spec.Object) bool { return v.Lookup(store.KeyOf(o)) != nil }, Suffix: t.deps.Suffix, Now: time.Now(),
		Restoring: t.restoring,
	}
	// Ignore the error. It means that the record of the last restore is damaged, and a leader does
	// not start in that case.
	restored, _, _, _ := restore.Load(v)
	in.RestoreTime = restored.RestoreTime
	for _, job := range w.owned {
		in.JobRuns = in.JobRuns || slices.ContainsFunc(t.index.ByOwner[job.ObjectMeta().UID], t.runsOnReadyNode)
	}
	in.Nodes = func() (nodes []workload.Node) {
		w.nodes = max(1, t.index.NodesRevision)
		for _, n := range t.index.Nodes {
			if n.Info == nil || n.Info.MaxPods == 0 {
				continue
			}
			one := workload.Node{Name: n.Name, Labels: n.Meta().Labels, Ready: n.Verdict() == spec.VerdictReady && !n.Info.ShuttingDown}
			one.Retiring = n.Retiring()
			if n.Status != nil {
				one.Since = n.Status.Since
			}
			if n.User != nil {
				one.Taints = n.User.Taints
			}
			nodes = append(nodes, one)
		}
		return nodes
	}
	pods := t.index.ByOwner[w.ObjectMeta().UID]
	in.Pods = make([]workload.Pod, 0, len(pods))
	for _, p := range pods {
		shown := fleet.PodStatus(v, p)
		one := workload.Pod{Pod: p.Pod, Ready: shown.Ready(), Node: p.Node(), Phase: shown.Phase, Evicted: shown.Reason == "Evicted"}
		if c := shown.Condition(spec.ConditionReady); c != nil {
			one.ReadySince = c.TransitionTime
		}
		if why := fleet.Stuck(v, p); why != "" {
			one.Stuck = fmt.Sprintf("pod %s waits on node %s: %s", p.Name, p.Node(), why)
		}
		if n, exists := fleet.LookupNode(v, p.Node()); exists && (n.Verdict() != spec.VerdictReady || t.plan.Evacuate[n.Name] != "") {
			one.MayHaveKilledNode = !provenOn(n.Status, p.LastStatus())
		}
		if shown.Reason == reasonNodeLost {
			one.LostWith = p.Node()
		}
		for _, list := range [][]spec.ContainerStatus{shown.InitContainers, shown.Containers} {
			for i := range list {
				c := &list[i]
				end := c.State.Terminated
				if end == nil {
					end = c.Last.Terminated
				}
				if end != nil && end.ExitCode != 0 {
					one.Failure = fmt.Sprintf("container %s exited with %d (%s)", c.Name, end.ExitCode, end.Reason)
				}
				one.Restarts += c.Restarts
			}
		}
		if shown.Message != "" {
			one.Failure = shown.Message
		}
		in.Pods = append(in.Pods, one)
	}
	return in
}

// provenOn reports whether a pod had been ready for more than an hour when its node failed. Such a
// pod is unlikely to have caused the failure, even if its template is new. An example is the canary
// of a paused rollout.
func provenOn(node *spec.NodeStatus, pod spec.PodStatus) bool {
	return node != nil && pod.Ready() && node.Since.Sub(pod.Condition(spec.ConditionReady).TransitionTime) > time.Hour
}

func (t *loop) runsOnReadyNode(p *fleet.Pod) bool {
	node, _ := fleet.LookupNode(t.index.View, p.Node())
	initializes := slices.ContainsFunc(p.LastStatus().InitContainers, func(c spec.ContainerStatus) bool { return c.State.Running != nil })
	return (initializes || p.Phase() == spec.PhaseRunning) && node.Verdict().Renews()
}

// reconcileWorkload calls workload.Decide and writes the result to the store. It returns the time
// at which the next call is due.
func (t *loop) reconcileWorkload(now time.Duration, v *store.View, w *storedWorkload) time.Duration {
	in := t.workloadInput(v, w)
	pods := t.index.ByOwner[w.ObjectMeta().UID]
	in.Unreported = t.restoring && slices.ContainsFunc(pods, func(p *fleet.Pod) bool { return restore.Unreported(p) && !onLostNode(v, p) })
	out := workload.Decide(w.Workload, in)
	w.held = out.Hold
	if in.Unreported {
		// The store was restored from a snapshot, and the health of some pods is still unknown.
		// Update only the status, and do not create or delete pods.
		out = workload.Decision{Status: out.Status, Events: out.Events}
	}
	due := now + resyncInterval
	if !out.Recheck.IsZero() {
		due = min(due, now+max(0, out.Recheck.Sub(in.Now)))
	}
	statusKey := w.kind.StatusKey(w.key.ObjectName())
	if out.Remove && !w.unrecorded {
		_, err := t.commit(t.ctx, store.Txn{If: []store.Cond{w.unchanged()}, Then: []store.Write{{Key: w.key}, {Key: statusKey}}})
		t.writeFailed(err, "remove "+w.String())
		return due
	}
	if !t.writeHistory(v, w, out) {
		return due // do not create pods until their template is stored in the rollout history
	}
	t.writeObjects(v, w, out)
	if out.Status != nil {
		_, err := t.commit(t.ctx, store.Swap(statusKey, w.status, out.Status, w.unchanged()))
		if t.writeFailed(err, "status of "+w.String()) {
			return due
		}
	}
	for _, e := range out.Events {
		t.deps.Events.Record(cmp.Or(e.Involved, w.ref()), e.Type, e.Reason, e.Message)
	}
	return due
}

// writeObjects creates and deletes the objects of a decision.
func (t *loop) writeObjects(v *store.View, w *storedWorkload, out workload.Decision) {
	var txns []store.Txn
	for _, o := range out.Create {
		key := store.KeyOf(o)
		m := o.ObjectMeta()
		if v.Lookup(key) != nil {
			t.deps.Events.Record(w.ref(), spec.EventWarning, "FailedCreate", fmt.Sprintf("%s already exists, and has another owner or none", key))
			continue
		}
		m.UID = fleet.NewUID()
		m.CreateTime = time.Now()
		txns = append(txns, store.Swap(key, 0, o, w.unchanged(), store.Cond{Key: w.kind.StatusKey(w.key.ObjectName()), Revision: w.status}))
	}
	for _, p := range out.Delete {
		del := p.Clone()
		del.DeleteTime = time.Now()
		del.DeleteGrace = p.Spec.TerminationGrace
		txns = append(txns, store.Swap(store.PodKey(p.Key()), t.index.Pod(p.Key()).PodRevision, del))
	}
	for _, old := range out.DeleteWorkloads {
		rec := v.Lookup(store.KeyOf(old))
		del := rec.Value.(spec.Workload).WithStatus(nil)
		del.ObjectMeta().DeleteTime = time.Now()
		txns = append(txns, store.Swap(rec.Key, rec.Revision, del))
	}
	for i, r := range t.commitAll(txns) {
		write := txns[i].Then[0]
		if t.writeFailed(r.err, "create or delete "+write.Key.String()) || w.kind.Name != spec.KindDaemonSet {
			continue
		}
		reason, message := "SuccessfulCreate", "Created pod: "
		if write.Value.(*spec.Pod).Deleting() {
			reason, message = "SuccessfulDelete", "Deleted pod: "
		}
		t.deps.Events.Record(w.ref(), spec.EventNormal, reason, message+write.Key.Name)
	}
}

// writeHistory adds a new template to a workload's rollout history, and removes old ones. It
// returns false if the new template could not be written.
func (t *loop) writeHistory(v *store.View, w *storedWorkload, out workload.Decision) bool {
	if rec := out.Record; rec != nil {
		key := w.revisionKey(rec.Hash)
		_, revision, _ := store.Get[*spec.ControllerRevision](v, key)
		_, err := t.commit(t.ctx, store.Swap(key, revision, rec, w.unchanged()))
		if t.writeFailed(err, "revision of "+w.String()) {
			return false
		}
		t.deps.Log.Info("rollout", strings.ToLower(w.kind.Name), w.key.ObjectName().String(), "revision", rec.Revision, "template", rec.Hash)
	}
	for _, old := range out.Forget {
		key := w.revisionKey(old.Hash)
		_, revision, _ := store.Get[*spec.ControllerRevision](v, key)
		_, err := t.commit(t.ctx, store.Swap(key, revision, nil))
		t.writeFailed(err, "forget revision "+key.String())
	}
	return true
}
