package leader

import (
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/internal/model/spec"
)

// evictShutDown moves the pods that a node has stopped because it shuts down. It sends a stop
// request for each pod, so that the agent reports the pod as Stopped. Even a pod that must never
// run twice can then move without waiting for the node's lease to expire. A pod that must stay, or
// that fits on no other node, keeps its binding and therefore its data.
func (t *loop) evictShutDown(nodes []*fleet.Node, perNode map[string][]*fleet.Pod) {
	var leaving, waiting []*fleet.Pod
	for _, n := range nodes {
		if n.Info == nil || !n.Info.ShuttingDown || !n.Verdict().Renews() || t.restoring {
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
	t.stopThoseThatFit(leaving, waiting, stopShutdown)
}
