package leader

import (
	"slices"

	"github.com/musterhq/muster/coordinator/fleet"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/spec"
)

// evictStuck stops pods that cannot start because their node is out of disk space. The stopped pods are then placed on other nodes.
func (t *termState) evictStuck(nodes []*fleet.Node, perNode map[string][]*fleet.Pod) {
	var stuck []*fleet.Pod
	var reasons []string
	var txns []store.Txn
	for _, n := range nodes {
		// Failover handles the pods of lost nodes.
		if n.Info == nil || n.Info.CannotStart == "" && len(n.Info.NoSpaceFor) == 0 || n.Verdict() == spec.VerdictLost {
			continue
		}
		for _, p := range perNode[n.Name] {
			if why := stuckReason(n.Info, p); why != "" {
				stuck, reasons, txns = append(stuck, p), append(reasons, why), append(txns, stopTxn(p, stopStuck))
			}
		}
	}
	for i, w := range t.commitAll(txns) {
		p := stuck[i]
		if t.writeFailed(w.err, "stop pod "+p.Key().String()+", which can't start") {
			continue
		}
		t.deps.Log.Info("pod has to leave a node where it can't start", "pod", p.Key().String(), "node", p.Node())
		t.deps.Events.Record(podRef(p.Pod), spec.EventWarning, "CannotStart", "Evicted from "+p.Node()+", which "+reasons[i])
	}
}

// stuckReason explains why a pod cannot start on its node and must leave it. The result describes the node, for example "can't
// start pods". It is "" if the pod does not need to leave.
func stuckReason(node *spec.NodeInfo, p *fleet.Pod) string {
	h := p.Current()
	switch {
	case p.Stop != nil || p.Deleting() || h == nil || h.Status.Phase.Final():
		return ""
	case len(p.LocalData()) > 0: // even a pod that has not started may find the data of an earlier pod on this node
		return ""
	case node.CannotStart != "" && neverStarted(p):
		return "can't start pods"
	case p.Spec.RestartPolicy != spec.RestartAlways && !neverStarted(p): // a move would rerun the containers that have started
		return ""
	}
	for _, c := range slices.Concat(h.Status.InitContainers, h.Status.Containers) {
		if sc := p.Spec.Container(c.Name); c.ID == "" && sc != nil && slices.Contains(node.NoSpaceFor, spec.NormalizeImage(sc.Image)) {
			return "has no space left for image " + sc.Image
		}
	}
	return ""
}

// neverStarted reports whether none of the pod's containers has started under the current binding. It returns false if the agent
// has not sent a status yet.
func neverStarted(p *fleet.Pod) bool { return p.Current() != nil && !finished(p) && !p.Started() }
