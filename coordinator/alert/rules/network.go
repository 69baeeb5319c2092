package rules

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

const (
	// partitionWait is how long a node must be Partitioned (the other nodes can't reach it) before
	// its alert begins. After 30 s the leader stops the pods that can move to other nodes. The wait
	// is a little longer, so that the alert can list the pods that stay.
	partitionWait = 35 * time.Second
	// maxNamedNodes limits the nodes in the text of NodeNetworkBlocked.
	maxNamedNodes = 10
)

// SplitKey identifies the alert NodePartitioned about a cluster that has split into groups. Its
// subject is not a valid node name, so the key never collides with the alert about a single node.
var SplitKey = keyOf(NodePartitioned, "/split")

// BlockedNode is a node with the condition NetworkBlocked.
type BlockedNode struct {
	Name string
	// Message is the message of the condition. It names the blocked ports, and what to do about
	// them.
	Message string
}

// isPartitioned reports whether a node has the verdict Partitioned, or NodePartitioned fires for
// it.
func (c *Cluster) isPartitioned(name string) bool {
	node := c.facts.Nodes[name]
	hasVerdict := node != nil && node.Partitioned
	return hasVerdict || c.fires(NodePartitioned, name)
}

// partitionCovers reports whether NodePartitioned takes the place of the other alerts about a
// node's network.
func (c *Cluster) partitionCovers(name string) bool {
	return c.isPartitioned(name) && !c.withholds(NodePartitioned, name)
}

// judgePartition is the rule for NodePartitioned. It is called for each node that is not Ready.
// Once the alert fires, it continues until the node is Ready again, even if the verdict changes in
// between.
func (c *Cluster) judgePartition(name string, node *Node) {
	key := keyOf(NodePartitioned, name)
	if c.isPartitioned(name) && c.due(problem{key: key, wait: partitionWait, covered: c.expectsAbsence(name)}) {
		c.beginPartition(key, name, node)
	}
	replacesLoss := c.Changed[key] != nil || c.fires(NodeLost, name)
	if replacesLoss && c.covers(NodePartitioned, name) {
		lost := keyOf(NodeLost, name)
		c.End(lost, "now partitioned", c.Now)
		delete(c.waits, lost)
	}
}

func (c *Cluster) beginPartition(key Key, name string, node *Node) {
	sentences, explained := c.explainPods(node.Staying, "stays")
	if !explained {
		return
	}
	summary := "The other nodes can't reach node " + name
	if len(node.Staying) > 0 {
		summary += fmt.Sprintf(" (pods: %d staying)", len(node.Staying))
	}
	sentences = append(sentences, node.Cause, "Check the network and the firewalls between the nodes")
	alert := c.begin(key, Critical, "Node partitioned: "+name, summary, strings.Join(sentences, ". "))
	alert.Page = "/node?name=" + name
	alert.Labels["node"] = name
}

func (c *Cluster) judgeSplit() {
	if c.facts.SplitGroups != "" && c.due(problem{key: SplitKey, wait: partitionWait}) {
		const summary = "Groups of nodes can't reach each other, and no pod moves"
		alert := c.begin(SplitKey, Critical, "Cluster partitioned", summary, c.facts.SplitGroups)
		alert.Page = "/nodes"
	}
}

// withoutPartitioned removes the nodes that the other nodes can't reach, and the nodes of a cluster
// that has split into groups.
// The alert NodePartitioned already reports the network problem of these nodes.
func (c *Cluster) withoutPartitioned(nodes []BlockedNode) []BlockedNode {
	// The alert about a split of the cluster into groups may fire while the groups are unknown,
	// because a new leader needs some seconds to find them again. Any node could then be part of
	// the split, so remove all nodes.
	if c.facts.SplitGroups == "" && c.covers(SplitKey.Name, SplitKey.Subject) {
		return nil
	}
	inSplit := map[string]bool{}
	splitCovers := !c.withholds(SplitKey.Name, SplitKey.Subject)
	for _, name := range c.facts.SplitNodes {
		inSplit[name] = splitCovers
	}
	return slices.DeleteFunc(slices.Clone(nodes), func(n BlockedNode) bool { return inSplit[n.Name] || c.partitionCovers(n.Name) })
}

// judgeBlocked is the rule for NodeNetworkBlocked. All given nodes are blocked for the same
// cause: the same network paths fail on them in the same way.
func (c *Cluster) judgeBlocked(cause string, nodes []BlockedNode) {
	key := keyOf(NodeNetworkBlocked, cause)
	nodes = c.withoutPartitioned(nodes)
	// If a node is not Ready, its condition NetworkBlocked may be out of date. So a new alert needs
	// at least one Ready node that is not drained. An alert that already fires continues without
	// one.
	anyReady := slices.ContainsFunc(nodes, func(n BlockedNode) bool { return c.facts.Nodes[n.Name] == nil && !c.expectsAbsence(n.Name) })
	due := c.due(problem{key: key, wait: effectWait, covered: !anyReady})
	if !anyReady {
		return
	}
	nodes = c.withoutSilenced(cause, nodes)
	summary, description, named := describeBlocked(nodes)
	if due {
		alert := c.begin(key, Warning, "Network blocked", summary, description)
		alert.Page = "/nodes"
		alert.Labels["paths"] = cause
		alert.Nodes = named
		return
	}
	alert := c.Firing[key]
	if alert == nil {
		return
	}
	if alert.Annotations["summary"] != summary || alert.Annotations["description"] != description || !slices.Equal(alert.Nodes, named) {
		next := *alert
		next.Nodes = named
		next.Annotations = maps.Clone(alert.Annotations)
		next.Annotations["summary"] = summary
		next.Annotations["description"] = description
		c.Fire(key, &next)
	}
}

// withoutSilenced returns the nodes that NodeNetworkBlocked names. If all nodes are silenced, it
// returns all: the alert is then silenced.
func (c *Cluster) withoutSilenced(cause string, nodes []BlockedNode) []BlockedNode {
	if c.Silences == nil {
		return nodes
	}
	others := slices.DeleteFunc(slices.Clone(nodes), func(n BlockedNode) bool {
		labels := map[string]string{"alertname": NodeNetworkBlocked, "severity": Warning, "paths": cause, "node": n.Name}
		return len(c.Silences.Matching(labels)) > 0
	})
	if len(others) == 0 {
		return nodes
	}
	return others
}

// describeBlocked returns the texts of NodeNetworkBlocked, and the nodes that they name. The
// description has the message of the first node. It also names that node, because the others may
// use different ports.
func describeBlocked(nodes []BlockedNode) (summary, description string, names []string) {
	for _, node := range nodes[:min(len(nodes), maxNamedNodes)] {
		names = append(names, node.Name)
	}
	first := nodes[0]
	if len(nodes) == 1 {
		return "The network is blocked for node " + first.Name, first.Message, names
	}
	summary = "The network is blocked for the nodes " + strings.Join(names, ", ")
	if more := len(nodes) - len(names); more > 0 {
		summary += fmt.Sprintf(" and %d more", more)
	}
	return summary, "On " + first.Name + ": " + first.Message, names
}
