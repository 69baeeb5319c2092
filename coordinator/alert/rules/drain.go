package rules

import (
	"maps"
	"slices"
)

// Drains has the nodes whose drain has not ended, and the address of each. A drain announces
// planned work on a machine.
type Drains map[string]string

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

// expectsAbsence reports whether a node is drained or retiring.
func (c *Cluster) expectsAbsence(node string) bool {
	return c.facts.Drains.hasNode(node) || c.facts.Retiring[node]
}

// drainsCoordinator reports whether the coordinator with this name runs on a drained machine.
func (c *Cluster) drainsCoordinator(name string) bool {
	return slices.ContainsFunc(c.facts.Coordinators, func(coordinator Coordinator) bool {
		return coordinator.Name == name && c.facts.Drains.hasCoordinator(coordinator)
	})
}

// onlyDrainedNodesAreAway reports whether some nodes are not Ready, and all of them are drained.
func (c *Cluster) onlyDrainedNodesAreAway() bool {
	for name := range c.facts.Nodes {
		if !c.expectsAbsence(name) {
			return false
		}
	}
	return len(c.facts.Nodes) > 0
}

// drainedNodes returns the value for Evaluation.Drained.
func (c *Cluster) drainedNodes() map[string]bool {
	nodes := map[string]bool{}
	maps.Copy(nodes, c.facts.Retiring)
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
