package rules

// Drains has the nodes whose drain has not ended, and the address of each. A drain announces
// planned work on a machine.
type Drains map[string]string

// Retiring takes the place of the address for an ephemeral node that shuts down without a drain. It
// is as quiet as a drained node. But no user has accepted an outage, so it covers neither a
// coordinator nor a workload without a ready pod.
const Retiring = "(retiring)"

func (d Drains) hasNode(name string) bool {
	_, drained := d[name]
	return drained
}

// hasCoordinator reports whether a coordinator runs on a drained machine.
func (d Drains) hasCoordinator(coordinator Coordinator) bool {
	for _, address := range d {
		if coordinator.runsAt(address) {
			return true
		}
	}
	return false
}

// onlyDrainedNodesAreAway reports whether some nodes are not Ready, and all of them are drained.
func (c *Cluster) onlyDrainedNodesAreAway() bool {
	for name := range c.facts.Nodes {
		if !c.facts.Drains.hasNode(name) {
			return false
		}
	}
	return len(c.facts.Nodes) > 0
}

// drainedNodes returns the value for Evaluation.Drained.
func (c *Cluster) drainedNodes() map[string]bool {
	nodes := map[string]bool{}
	for name := range c.facts.Drains {
		nodes[name] = true
	}
	for key, w := range c.waits {
		if w.Drained && !c.reportsNode(key.Subject) {
			nodes[key.Subject] = true
		}
	}
	return nodes
}
