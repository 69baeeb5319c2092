package leader

import (
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/placement"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/internal/model/spec"
)

// The reasons in a stop request.
const (
	stopMove  = "move"
	stopTaint = "taint"
	stopDrain = "drain"
	// stopShutdown is the reason for moving a pod whose node shuts down.
	stopShutdown = "shutdown"
	// stopPartitioned is the reason for moving a pod whose node the others can't reach.
	stopPartitioned = string(spec.VerdictPartitioned)
	// stopStuck is the reason for stopping a pod that cannot start on its node.
	stopStuck = "cannot-start"
)

// The leader puts these texts into the status when it marks a pod with restartPolicy Never as
// Failed.
const (
	reasonNodeLost = "NodeLost"
	neverAgain     = "; with restartPolicy Never the pod does not run again"
)

// cleanupTxn returns a transaction that finishes deleting a pod, or unbinds a stopped pod. It
// returns nil if there is nothing to do. A binding is removed only after the agent has reported the
// pod as Stopped. For pods on lost nodes, see mayLeave.
func cleanupTxn(p *fleet.Pod) *store.Txn {
	name := p.Key()
	switch {
	case p.Deleting() && (p.Binding == nil || p.Stopped()):
		return new(removeTxn(p))
	case p.Binding != nil && p.Stopped() && finished(p): // keep the binding, or the finished pod would run again elsewhere
		if p.Stop == nil {
			return nil
		}
		return &store.Txn{If: []store.Cond{{Key: store.BindingKey(name), Revision: p.Epoch}}, Then: []store.Write{{Key: store.StopKey(name)}}}
	case p.Stopped() && p.RunsOnce() && p.Started(): // the pod must not run again, whatever phase its agent has reported
		return new(failTxn(p, "Evicted", "The pod had to leave its node"))
	case p.Binding != nil && p.Stopped():
		// Keep the status, so that the pod keeps its restart counts on the next node.
		return &store.Txn{
			If: []store.Cond{
				{Key: store.BindingKey(name), Revision: p.Epoch},
				{Key: store.StatusKey(name), Revision: p.ReportedRevision},
			},
			Then: []store.Write{{Key: store.BindingKey(name)}, {Key: store.StopKey(name)}},
		}
	}
	return nil
}

// stopTxn returns a transaction that asks the pod's agent to stop it.
func stopTxn(p *fleet.Pod, reason string) store.Txn {
	name := p.Key()
	return store.Txn{
		If:   []store.Cond{{Key: store.BindingKey(name), Revision: p.Epoch}},
		Then: []store.Write{{Key: store.StopKey(name), Value: &spec.Stop{Epoch: p.Epoch, Reason: reason}}},
	}
}

// failTxn returns a transaction that marks a pod as Failed. Normally, only the agent sets this
// phase. The pod's processes must have exited.
// The pod keeps its binding, as all finished pods do. It is also marked as Stopped, so the
// coordinator no longer sends it to the agent.
func failTxn(p *fleet.Pod, reason, cause string) store.Txn {
	name := p.Key()
	last := p.LastStatus()
	status := &spec.ReportedStatus{UID: p.UID, Epoch: p.Epoch, Stopped: true,
		Status: fleet.FailedStatus(last, time.Now(), reason, cause+neverAgain)}
	return store.Txn{
		If:   []store.Cond{{Key: store.BindingKey(name), Revision: p.Epoch}, {Key: store.StatusKey(name), Revision: p.ReportedRevision}},
		Then: []store.Write{{Key: store.StatusKey(name), Value: status}, {Key: store.StopKey(name)}},
	}
}

// keepOldBinding returns a write that saves a copy of the pod's binding. The copy records that the
// pod's processes may still be running on its old node.
func keepOldBinding(p *fleet.Pod) []store.Write {
	return []store.Write{{Key: store.OldBindingKey(p.Key(), p.Epoch), Value: p.Binding}}
}

// removeTxn returns a transaction that deletes all records of a pod.
func removeTxn(p *fleet.Pod) store.Txn {
	name := p.Key()
	t := store.Txn{
		If:   []store.Cond{{Key: store.PodKey(name), Revision: p.PodRevision}, {Key: store.BindingKey(name), Revision: p.Epoch}},
		Then: []store.Write{{Key: store.PodKey(name)}, {Key: store.StopKey(name)}, {Key: store.StatusKey(name)}, {Key: store.ProbesKey(name)}},
	}
	if p.Binding != nil {
		t.Then = append(t.Then, store.Write{Key: store.BindingKey(name)})
	}
	return t
}

// stopThoseThatFit asks the agents to stop the pods in the list waiting, but only those that fit on
// another node. It first reserves room for the pods that need a node anyway. These are the pods in
// the list leaving, the pods without a node, and the pods on lost nodes.
func (t *loop) stopThoseThatFit(leaving, waiting []*fleet.Pod, reason string) {
	if len(waiting) == 0 {
		return
	}
	for _, p := range t.index.PodsToReconcile(t.plan.Evacuate) {
		failsOver := t.plan.Evacuate[p.Node()] != "" && !finished(p) && p.ConsentReason() == ""
		needsNode := p.Binding == nil || failsOver
		if needsNode && !p.Deleting() {
			leaving = append(leaving, p)
		}
	}
	var names []spec.ObjectName
	var request []placement.Pod
	for _, p := range slices.Concat(leaving, waiting) {
		set, _ := t.claimsOf(&t.index, p.Pod, func(*fleet.Pod) bool { return true })
		names = append(names, p.Key())
		request = append(request, requestWith(p.Pod, set))
	}
	var txns []store.Txn
	for i, r := range placement.Place(t.nodeCache.nodes(&t.index, names), request)[len(leaving):] {
		if r.Node != "" {
			txns = append(txns, stopTxn(waiting[i], reason))
		}
	}
	for _, w := range t.commitAll(txns) {
		t.writeFailed(w.err, "stop a pod that must move ("+reason+")")
	}
}
