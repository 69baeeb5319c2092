package workload

import (
	"fmt"
	"maps"
	"strings"

	"github.com/musterhq/muster/internal/model/spec"
)

// hostData lists the directories in which a pod keeps data on its node, or returns "". A user who chooses another class than Stay declares
// that the data is shared or unimportant.
func (p Pod) hostData() string {
	if p.Node == "" || p.FailoverClass() != spec.Stay {
		return ""
	}
	return strings.Join(p.Spec.WritableHostPaths(), ", ")
}

// followData returns the new Status.DataNodes. It warns about each pod that has got another node than the one with its data.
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
		return nil // as in a stored status
	}
	return nodes
}

// forgetData names the data of a deleted StatefulSet's pods, because Status.DataNodes ends with the StatefulSet.
func (c *statefulSet) forgetData() {
	for _, p := range c.Pods {
		if paths := p.hostData(); paths != "" && !p.Deleting() {
			c.leaveData(p, fmt.Sprintf("The data in the hostPath %s stays on node %s. A new StatefulSet may choose another node", paths, p.Node))
		}
	}
}

func (c *statefulSet) leaveData(p Pod, message string) {
	pod := spec.ObjectRef{Kind: "Pod", Namespace: p.Namespace, Name: p.Name, UID: p.UID}
	warning := spec.Event{Involved: pod, Type: spec.EventWarning, Reason: spec.ReasonDataLeftBehind, Message: message}
	c.out.Events = append(c.out.Events, warning)
}
