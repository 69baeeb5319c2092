package fleet

import (
	"strings"

	"github.com/musterhq/muster/internal/model/spec"
)

// ServesDespitePartition reports whether only the pod network of the pod's node is cut, and the pod
// does not use it. node may be nil.
func (p *Pod) ServesDespitePartition(node *spec.NodeStatus) bool {
	return node.ServesHostNetwork() && p.Spec.HostNetwork
}

// PartitionStayReason explains why a bound pod keeps running on a Partitioned node, which the other
// nodes can't reach. It returns "" if the pod may move.
func (p *Pod) PartitionStayReason(node *spec.NodeStatus) string {
	switch {
	case p.ServesDespitePartition(node):
		return "the pod has hostNetwork, and the other nodes still reach it"
	case p.OwnerRules().PerNode:
		return "the pod belongs to a " + p.Owner.Kind + ", and never moves"
	case p.InJob():
		return "the pod belongs to a Job, and a move would lose its work"
	case p.RunsOnce() && p.Started():
		return "the pod has restartPolicy Never, and can't start a second time"
	case p.HasLocalClaim():
		return "the pod has a local volume claim (" + strings.Join(p.Spec.Claims(), ", ") + "), and never moves"
	case p.Pinned():
		return "the pod has spec.nodeName, and never moves"
	case p.FailoverClass() == spec.Stay:
		return "the pod's failover class is stay"
	}
	return ""
}
