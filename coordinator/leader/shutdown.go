package leader

import (
	"github.com/musterhq/muster/coordinator/fleet"
	"github.com/musterhq/muster/internal/model/spec"
)

// evictShutDown moves the pods that a node has stopped for its shutdown. It asks the agent to make each stop final, so that even a fenced
// pod need not wait for the lease. A pod that must stay or fits nowhere keeps its binding, and with it its data.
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
