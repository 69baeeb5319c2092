package leader

import (
	"fmt"
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/failover"
	"github.com/musterhq/muster/coordinator/leader/claims"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/coordinator/workload"
	"github.com/musterhq/muster/internal/model/spec"
)

func podRef(p *spec.Pod) spec.ObjectRef {
	return p.Reference("Pod")
}

// candidate is a pod that needs a node. The conditions and writes in extraTxn are added to the
// transaction that binds the pod.
type candidate struct {
	pod      *fleet.Pod
	extraTxn store.Txn
	cause    string
	from     string
	claims   claims.Set
}

// reconcilePods completes the deletion of pods, removes the bindings of stopped pods, and binds the
// pods that need a node. It returns the time at which it must run again.
func (t *loop) reconcilePods(now time.Duration, v *store.View) time.Duration {
	var candidates []candidate
	var ending []*fleet.Pod
	var ends []store.Txn
	for _, p := range t.index.PodsToReconcile(t.plan.Evacuate) {
		if t.restoring && p.Stopped() && p.Stop == nil && !p.Deleting() && !p.RunsOnce() {
			// The cluster is recovering from a snapshot, and the agent has stopped the pod only
			// because its restored binding is not confirmed yet.
			// Keep the binding, so that the pod stays on the node that has its data. The recovery
			// writes the binding again, with a new epoch.
			continue
		}
		if p.Deleting() && p.Owner != nil && t.index.DirtyOwners[p.Owner.UID] {
			// Do not remove the pod yet. Its owner must first record the pod's last status, or a
			// Job could lose a result.
			continue
		}
		if txn := cleanupTxn(p); txn != nil {
			if fleet.Orphaned(v, p) {
				txn.Then = append(txn.Then, keepOldBinding(p)...)
			}
			ending = append(ending, p)
			ends = append(ends, *txn)
			continue
		}
		extraTxn, ok := t.mayLeave(now, p)
		switch {
		case p.Deleting() && finished(p) && onLostNode(v, p):
			// The node is lost, so its agent can't report the pod as Stopped. Remove the pod
			// anyway, because a finished pod has no processes.
			ending = append(ending, p)
			ends = append(ends, removeTxn(p))
		case p.Deleting() && p.EndsWithNode() && !nodeExists(v, p):
			ending = append(ending, p)
			ends = append(ends, removeTxn(p))
		case !ok:
		case p.Deleting():
			ending = append(ending, p)
			ends = append(ends, mergeTxns(removeTxn(p), extraTxn))
		case t.heldByRollout(p):
			t.recordHold(p)
		case p.RunsOnce() && p.Binding != nil:
			// The pod's node is lost. Mark the pod as Failed instead of moving it, because
			// restartPolicy Never forbids a second run. Even a Pending pod may have started since
			// its agent last reported.
			if !t.restoring {
				t.failLost(p, mergeTxns(extraTxn, t.departureTxn(p)))
			}
		default:
			if t.restoring && waitsForRecovery(p) {
				t.deps.Events.Record(podRef(p.Pod), spec.EventNormal, "WaitingAfterRestore",
					`The pod gets a node when the safety wait after the restore ends: "muster why" shows the remaining time`)
				continue
			}
			set, leaving := t.claimsOf(&t.index, p.Pod, func(user *fleet.Pod) bool {
				_, fenced := t.mayLeave(now, user)
				return fenced
			})
			// The pod is about to take a shared claim to another node. The claim's other users on
			// the lost node move in later passes. Store a stop request for each of them first, so
			// that they do not start again if their node returns before they have moved.
			if i := slices.IndexFunc(leaving, func(user *fleet.Pod) bool { return user.Stop == nil }); i >= 0 {
				_, err := t.commit(t.ctx, stopTxn(leaving[i], stopMove))
				t.writeFailed(err, "stop pod "+leaving[i].Key().String())
				continue
			}
			why := t.index.WaitReason(p.Pod)
			if why == "" {
				why = set.WaitReason()
			}
			if why != "" {
				t.deps.Events.Record(podRef(p.Pod), spec.EventWarning, "FailedScheduling", why)
				continue
			}
			t.warnOfRepeatedWork(p)
			candidates = append(candidates, candidate{pod: p, extraTxn: extraTxn, cause: t.plan.Evacuate[p.Node()], from: p.Node(), claims: set})
		}
	}
	for i, p := range ending {
		ends[i] = mergeTxns(ends[i], t.departureTxn(p))
	}
	for i, w := range t.commitAll(ends) {
		if !t.writeFailed(w.err, "end the binding of pod "+ending[i].Key().String()) {
			t.beginVoluntaryMove(now, ending[i])
		}
	}
	return t.bind(now, v, candidates)
}

// warnOfRepeatedWork records a warning for a Job whose pod is about to leave a lost node. The node
// has not reported the pod's result, so the work may be done twice.
func (t *loop) warnOfRepeatedWork(p *fleet.Pod) {
	if p.InJob() && p.Binding != nil {
		job := spec.ObjectRef{Kind: spec.KindJob, Namespace: p.Namespace, Name: p.Owner.Name, UID: p.Owner.UID}
		t.deps.Events.Record(job, spec.EventWarning, workload.ReasonResultUnknown, "A pod was lost with node "+p.Node()+workload.MayRunAgain)
	}
}

// failLost marks a pod on a lost node as Failed. extraTxn must come from mayLeave, and is committed
// in the same transaction.
func (t *loop) failLost(p *fleet.Pod, extraTxn store.Txn) {
	cause := "Node " + p.Node() + " was lost"
	if _, err := t.commit(t.ctx, mergeTxns(failTxn(p, reasonNodeLost, cause), extraTxn)); t.writeFailed(err, "fail pod "+p.Key().String()) {
		return
	}
	t.mu.Lock()
	delete(t.riskAccepted, p.Epoch)
	t.mu.Unlock()
	t.deps.Events.Record(podRef(p.Pod), spec.EventWarning, reasonNodeLost, cause+neverAgain)
}

// onLostNode reports whether a pod is bound to a lost or deleted node.
func onLostNode(v *store.View, p *fleet.Pod) bool {
	n, exists := fleet.LookupNode(v, p.Node())
	deleted := p.Binding != nil && !exists
	return deleted || n.Verdict() == spec.VerdictLost
}

func nodeExists(v *store.View, p *fleet.Pod) bool {
	_, exists := fleet.LookupNode(v, p.Node())
	return exists
}

func mergeTxns(a, b store.Txn) store.Txn {
	return store.Txn{If: append(a.If, b.If...), Then: append(a.Then, b.Then...)}
}

// mayLeave reports whether the leader may bind or remove a pod now, without waiting for an agent to
// report it as stopped. The caller must merge the returned transaction into its write.
// A bound pod may leave only a lost node, and failover.Stranded decides when.
func (t *loop) mayLeave(now time.Duration, p *fleet.Pod) (extraTxn store.Txn, ok bool) {
	if p.Binding == nil {
		return extraTxn, true
	}
	if t.plan.Evacuate[p.Node()] == "" || finished(p) {
		return extraTxn, false
	}
	t.mu.Lock()
	accepted := t.riskAccepted[p.Epoch]
	t.mu.Unlock()
	stays := p.ConsentReason() != ""
	stranded := failover.Stranded{Class: p.Binding.Class, WantsToStay: stays, Deleting: p.Deleting(), RiskAccepted: accepted}
	if p.EndsWithNode() && stranded.Class == spec.Stay {
		// This pod's replacement can run only on the same node. Treat the pod as if it had the
		// failover class "fast", so that its deletion does not wait for the lost node.
		stranded.Class = spec.Fast
	}
	switch stranded.Departure() {
	case failover.AfterFence:
		revision, ok := t.sealers[p.Node()].Expired(now)
		if ok && p.Binding.LateWrites && !accepted {
			ok = t.storageFenced(now, p, revision)
		}
		return store.Txn{If: []store.Cond{{Key: store.Key{Family: store.NodeLeases, Name: p.Node()}, Revision: revision}}}, ok
	case failover.Overlapping:
		return store.Txn{Then: keepOldBinding(p)}, true
	case failover.Released:
		return extraTxn, true
	case failover.Stays:
		if p.Deleting() || !p.OwnerRules().PerNode {
			t.recordWait(p)
		}
	}
	return extraTxn, false
}

// recordHold records an event that explains why a pod stays on its failed node. Call it if
// heldByRollout is true.
func (t *loop) recordHold(p *fleet.Pod) {
	t.deps.Events.Record(podRef(p.Pod), spec.EventWarning, "FailoverWaits", fmt.Sprintf(
		`The pod stays, because its new template may have killed the node: "muster move %s -n %s" tries another`, p.Name, p.Namespace))
}

func (t *loop) recordWait(p *fleet.Pod) {
	// fleet.Stuck returns "" until the node's verdict Lost is in the store. In that case, a later
	// pass of the loop records the event.
	if why := fleet.Stuck(t.index.View, p); why != "" {
		t.deps.Events.Record(podRef(p.Pod), spec.EventWarning, "FailoverWaits", "The pod stays on its lost node: "+why)
	}
}

// beginVoluntaryMove starts to record a pod's move to another node. It is called once the pod has
// stopped at the leader's request.
func (t *loop) beginVoluntaryMove(now time.Duration, p *fleet.Pod) {
	cannotRunAgain := p.RunsOnce() && p.Started()
	if p.Deleting() || p.Stop == nil || finished(p) || cannotRunAgain {
		return
	}
	t.leaving[p.Key()] = &failover.Move{
		Cause: p.Stop.Reason, Class: p.Binding.Class, Pod: p.Key(), UID: p.UID, From: p.Node(), Wall: time.Now(), Judged: now, Fenced: now,
	}
}
