package facts

import (
	"time"

	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/internal/model/spec"
)

// drainsAt returns the drains that have not ended at the given time. It
// includes the nodes whose alerts are turned off, because their drains still cover their
// coordinators.
func drainsAt(view *store.View, now time.Time) rules.Drains {
	drains := rules.Drains{}
	for record := range view.All(store.Nodes) {
		if node := record.Value.(*spec.Node); !node.Unschedulable || !now.Before(node.DrainEndTime) {
			continue
		}
		name := record.Key.Name
		if info, ok := view.NodeInfo(name); ok {
			drains[name] = info.Address
		}
	}
	return drains
}

// retiringNodes returns the value for rules.ClusterFacts.Retiring.
func retiringNodes(view *store.View) map[string]bool {
	retiring := map[string]bool{}
	for record := range view.All(store.NodeInfo) {
		if node := (fleet.Node{Info: record.Value.(*spec.NodeInfo)}); node.Retiring() {
			retiring[record.Key.Name] = true
		}
	}
	return retiring
}
