package facts

import (
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/coordinator/workload"
	"github.com/musterhq/muster/internal/model/spec"
)

// daemonIndex knows on which nodes each DaemonSet has a ready pod. It is updated pod by pod, so
// that a collection need not read the healthy pods. The zero value is an empty index.
type daemonIndex struct {
	// nodes has the nodes on which the pods of DaemonSets must be ready, sorted by name.
	nodes []workload.Node
	// places has the pods that serve their node, and serving counts them for each place.
	places  map[spec.ObjectName]daemonPlace
	serving map[daemonPlace]int
}

// daemonPlace is one node of the DaemonSet with the UID owner.
type daemonPlace struct{ owner, node string }

func (x *daemonIndex) setNodes(view *store.View) {
	x.nodes = nil
	for _, n := range fleet.Nodes(view) {
		runsPods := n.Info != nil && n.Info.MaxPods > 0 && !n.Info.ShuttingDown
		if !runsPods || n.Verdict() != spec.VerdictReady || n.Label(loadTestLabel) != "" {
			continue
		}
		node := workload.Node{Name: n.Name, Labels: n.Meta().Labels}
		if n.User != nil {
			node.Taints = n.User.Taints
		}
		x.nodes = append(x.nodes, node)
	}
}

// addPod adds a pod if it belongs to a DaemonSet and is ready. A pod whose alerts are turned off
// counts as ready.
func (x *daemonIndex) addPod(view *store.View, p *fleet.Pod) {
	if !p.OwnerRules().PerNode {
		return
	}
	if p.State(view) != fleet.Ready && !isObjectMuted(p.Pod) {
		return
	}
	if x.places == nil {
		x.places = map[spec.ObjectName]daemonPlace{}
		x.serving = map[daemonPlace]int{}
	}
	place := daemonPlace{owner: p.Owner.UID, node: p.Spec.NodeName}
	x.places[p.Key()] = place
	x.serving[place]++
}

func (x *daemonIndex) removePod(name spec.ObjectName) {
	place, ok := x.places[name]
	if !ok {
		return
	}
	delete(x.places, name)
	x.serving[place]--
	if x.serving[place] == 0 {
		delete(x.serving, place)
	}
}

// unservedNodes returns the sorted names of the Ready nodes that should have a ready pod of the
// DaemonSet, and have none.
func (x *daemonIndex) unservedNodes(d *spec.DaemonSet) (names []string) {
	for i := range x.nodes {
		node := &x.nodes[i]
		if x.serving[daemonPlace{owner: d.UID, node: node.Name}] == 0 && workload.ShouldRun(d, node) {
			names = append(names, node.Name)
		}
	}
	return names
}

// collectUnservedNodes sets rules.Workload.UnservedNodes.
func (o *objects) collectUnservedNodes() {
	for record := range o.view.All(store.DaemonSetState) {
		status := record.Value.(*spec.DaemonSetStatus)
		if status.NumberReady >= status.DesiredNumberScheduled {
			continue
		}
		if d, ok := o.lookup(spec.KindDaemonSet, record.Key.ObjectName()).(*spec.DaemonSet); ok {
			w := o.workload(spec.KindDaemonSet, d)
			w.UnservedNodes = o.daemons.unservedNodes(d)
			w.Waiting = status.Waiting
		}
	}
}
