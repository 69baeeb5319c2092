package leader

import (
	"github.com/musterhq/muster/coordinator/fleet"
	"github.com/musterhq/muster/internal/model/spec"
)

// evictPartitioned moves the pods of nodes that have been Partitioned for long enough. Their agents still have a session, so the pods
// stop as for "muster move", and no lease is sealed. A pod that fits on no Ready node keeps running.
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
			case p.PartitionStayReason() != "", t.index.WaitReason(p.Pod) != "":
			case t.heldByRollout(p):
				t.recordHold(p)
			default:
				waiting = append(waiting, p)
			}
		}
	}
	t.stopThoseThatFit(leaving, waiting, stopPartitioned)
}
