package leader

import (
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/internal/model/spec"
)

// evictPartitioned moves the pods off nodes that the other nodes have been unable to reach for long
// enough (verdict Partitioned). The leader still reaches their agents, so it asks them to stop the
// pods, as for "muster move". It does not have to wait for a lease to expire. A pod that fits on no
// Ready node keeps running.
func (t *loop) evictPartitioned(nodes []*fleet.Node, perNode map[string][]*fleet.Pod) {
	if t.restoring || t.plan.Frozen != "" {
		return
	}
	var leaving, waiting []*fleet.Pod
	for i, n := range nodes {
		if !t.network.nodes[i].MustEvacuate() || n.Verdict() != spec.VerdictPartitioned {
			continue
		}
		for _, p := range perNode[n.Name] {
			switch {
			case p.Deleting() || finished(p):
			case p.Stop != nil:
				leaving = append(leaving, p)
			case p.PartitionStayReason(n.Status) != "", t.index.WaitReason(p.Pod) != "":
			case t.heldByRollout(p):
				t.recordHold(p)
			default:
				waiting = append(waiting, p)
			}
		}
	}
	t.stopThoseThatFit(leaving, waiting, stopPartitioned)
}
