package facts

import (
	"cmp"
	"slices"

	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
)

// notForwarded is the cause for nodes whose own test shows that they drop the packets of pods. It
// has the form of spec.NodePaths.Cause.
const notForwarded = string(spec.PathPodNetwork) + "/not-forwarded"

// nodesChanged reports whether two views differ in a record that collectBlocked reads.
func nodesChanged(view, earlier *store.View) bool {
	for _, family := range []store.Family{store.Nodes, store.NodeInfo, store.NodeStatus} {
		for range view.Since(earlier, family) {
			return true
		}
	}
	return false
}

// collectBlocked groups the nodes with the condition NetworkBlocked by their cause. One firewall
// rule can affect all nodes, and should cause only one alert.
func (o *objects) collectBlocked() {
	before := o.blocked
	o.blocked = map[string][]rules.BlockedNode{}
	o.unblocked = map[string]string{}
	for record := range o.view.All(store.NodeStatus) {
		name := record.Key.Name
		paths := record.Value.(*spec.NodeStatus).Paths
		if cause := paths.Cause(); cause != "" && o.getsAlerts(name) {
			o.blocked[cause] = append(o.blocked[cause], rules.BlockedNode{Name: name, Message: paths.Message})
		}
	}
	for record := range o.view.All(store.NodeInfo) {
		name := record.Key.Name
		if info := record.Value.(*spec.NodeInfo); info.ForwardingFails && o.getsAlerts(name) {
			o.blocked[notForwarded] = append(o.blocked[notForwarded], rules.BlockedNode{Name: name, Message: info.NetworkUnavailable})
		}
	}
	for cause, nodes := range before {
		if !slices.ContainsFunc(nodes, func(n rules.BlockedNode) bool { return o.getsAlerts(n.Name) }) {
			o.unblocked[cause] = o.nodeResolution(nodes[0].Name)
		}
	}
	for cause, nodes := range o.blocked {
		delete(o.unblocked, cause)
		slices.SortFunc(nodes, func(a, b rules.BlockedNode) int { return cmp.Compare(a.Name, b.Name) })
	}
}

// getsAlerts reports whether a node exists, has its alerts turned on, and is not part of a load
// test.
func (o *objects) getsAlerts(node string) bool { return o.nodeResolution(node) == "" }
