package leader

import (
	"slices"

	"github.com/musterhq/muster/coordinator/fleet"
	"github.com/musterhq/muster/coordinator/leader/placement"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/spec"
)

// evictShutDown moves the pods that a node has stopped for its shutdown. It asks the agent to make each stop final, so that even a fenced
// pod need not wait for the lease. A pod that must stay or fits nowhere keeps its binding, and with it its data.
func (t *loop) evictShutDown(nodes []*fleet.Node, perNode map[string][]*fleet.Pod) {
	var leaving, waiting []*fleet.Pod
	for _, n := range nodes {
		if n.Info == nil || !n.Info.ShuttingDown || n.Verdict() != spec.VerdictReady || t.restoring {
			continue
		}
		for _, p := range perNode[n.Name] {
			switch {
			case p.Deleting() || finished(p):
			case p.Stop != nil:
				leaving = append(leaving, p)
			case p.WithoutSandbox() && p.FailoverClass() != spec.Stay && !p.Pinned() && t.index.WaitReason(p.Pod) == "":
				waiting = append(waiting, p)
			}
		}
	}
	if len(waiting) == 0 {
		return
	}
	for _, p := range t.index.PodsToReconcile(t.plan.Evacuate) {
		if p.Binding == nil && !p.Deleting() {
			leaving = append(leaving, p)
		}
	}
	var names []spec.ObjectName
	var request []placement.Pod
	for _, p := range slices.Concat(leaving, waiting) { // pods that are already leaving or have no node get their room first
		set, _ := t.claimsOf(&t.index, p.Pod, func(*fleet.Pod) bool { return true })
		names = append(names, p.Key())
		request = append(request, requestWith(p.Pod, set))
	}
	var txns []store.Txn
	for i, r := range placement.Place(t.nodeCache.nodes(&t.index, names), request)[len(leaving):] {
		if r.Node != "" {
			txns = append(txns, stopTxn(waiting[i], stopShutdown))
		}
	}
	for _, w := range t.commitAll(txns) {
		t.writeFailed(w.err, "move a pod off a node that shuts down")
	}
}
