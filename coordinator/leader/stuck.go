package leader

import (
	"github.com/musterhq/muster/coordinator/failover"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/internal/model/spec"
)

// evictStuck stops pods that cannot start because their node is out of disk space. The stopped pods
// are then placed on other nodes.
func (t *loop) evictStuck(nodes []*fleet.Node, perNode map[string][]*fleet.Pod) {
	var stuck []*fleet.Pod
	var reasons []string
	var txns []store.Txn
	for _, n := range nodes {
		if n.Info == nil || n.Verdict() == spec.VerdictLost { // failover handles the pods of lost nodes
			continue
		}
		if n.Info.CannotStart == "" && len(n.Info.NoSpaceFor) == 0 {
			continue
		}
		for _, p := range perNode[n.Name] {
			if why := failover.StuckReason(n.Info, p.Pod, p.Current()); why != "" && p.Stop == nil {
				stuck = append(stuck, p)
				reasons = append(reasons, why)
				txns = append(txns, stopTxn(p, stopStuck))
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
