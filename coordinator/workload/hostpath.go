package workload

import (
	"fmt"
	"maps"
	"strings"

	"github.com/musterhq/muster/internal/model/spec"
)

// hostData returns the host paths in which a pod keeps data on its node, separated by commas, or
// "". It considers only pods of the failover class Stay, which never move automatically. A user who
// lets a pod move has declared that its data is shared or unimportant.
func (p Pod) hostData() string {
	if p.Node == "" || p.FailoverClass() != spec.Stay {
		return ""
	}
	return strings.Join(p.Spec.WritableHostPaths(), ", ")
}

// followData returns the new Status.DataNodes, which maps each pod to the node that has its
// hostPath data. If a pod is now bound to a different node than before, followData records a
// warning that the data was left behind.
func (c *statefulSet) followData() map[string]string {
	nodes := map[string]string{}
	maps.Copy(nodes, c.Status.DataNodes)
	for _, p := range c.Pods {
		paths := p.hostData()
		if paths == "" {
			continue
		}
		if last := nodes[p.Name]; last != "" && last != p.Node {
			c.leaveData(p, fmt.Sprintf("The pod starts on node %s, but its data in the hostPath %s stays on node %s. "+
				"Copy the data, or cordon the other nodes and delete the pod", p.Node, paths, last))
		}
		nodes[p.Name] = p.Node
	}
	if len(nodes) == 0 {
		// An empty map is nil after it has been stored. Return nil too, so that the status compares
		// as unchanged.
		return nil
	}
	return nodes
}

// forgetData records a warning for each pod of a deleted StatefulSet that leaves data on its node.
// The warning names the node, because Status.DataNodes is deleted together with the StatefulSet.
func (c *statefulSet) forgetData() {
	for _, p := range c.Pods {
		if paths := p.hostData(); paths != "" && !p.Deleting() {
			c.leaveData(p, fmt.Sprintf("The data in the hostPath %s stays on node %s. A new StatefulSet may choose another node", paths, p.Node))
		}
	}
}

func (c *statefulSet) leaveData(p Pod, message string) {
	pod := p.Reference("Pod")
	warning := spec.Event{Involved: pod, Type: spec.EventWarning, Reason: spec.ReasonDataLeftBehind, Message: message}
	c.out.Events = append(c.out.Events, warning)
}
