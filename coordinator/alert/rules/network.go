package rules

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

const (
	// partitionWait is a little longer than the 30 s after which the leader stops the pods that can leave a Partitioned node.
	partitionWait = 35 * time.Second
	// maxNamedNodes limits the nodes in the text of NodeNetworkBlocked.
	maxNamedNodes = 10
)

// SplitKey identifies the NodePartitioned about groups of nodes. No node can have its subject as a name.
var SplitKey = keyOf(NodePartitioned, "/split")

// BlockedNode is a node with the condition NetworkBlocked.
type BlockedNode struct {
	Name string
	// Message is that of the condition. It has the ports and the remedy.
	Message string
}

// isPartitioned reports whether a node has the verdict Partitioned, or its alert.
func (c *Cluster) isPartitioned(name string) bool {
	node := c.facts.Nodes[name]
	hasVerdict := node != nil && node.Partitioned
	return hasVerdict || c.fires(NodePartitioned, name)
}

// judgePartition handles a node that is not Ready. Once NodePartitioned fires, it lasts through all verdicts except Ready.
func (c *Cluster) judgePartition(name string, node *Node) {
	key := keyOf(NodePartitioned, name)
	if !c.isPartitioned(name) || !c.due(problem{key: key, wait: partitionWait, covered: node.drained()}) {
		return
	}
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

	lost := keyOf(NodeLost, name)
	c.End(lost, "now partitioned", c.Now)
	delete(c.waits, lost)
}

func (c *Cluster) judgeSplit() {
	if c.facts.SplitGroups != "" && c.due(problem{key: SplitKey, wait: partitionWait}) {
		const summary = "Groups of nodes can't reach each other, and no pod moves"
		alert := c.begin(SplitKey, Critical, "Cluster partitioned", summary, c.facts.SplitGroups)
		alert.Page = "/nodes"
	}
}

// withoutPartitioned returns the nodes whose blocked paths no NodePartitioned covers.
func (c *Cluster) withoutPartitioned(nodes []BlockedNode) []BlockedNode {
	if c.facts.SplitGroups == "" && c.Firing[SplitKey] != nil { // a new leader needs some seconds to find the groups again
		return nil
	}
	inSplit := map[string]bool{}
	for _, name := range c.facts.SplitNodes {
		inSplit[name] = true
	}
	return slices.DeleteFunc(slices.Clone(nodes), func(n BlockedNode) bool { return inSplit[n.Name] || c.isPartitioned(n.Name) })
}

// judgeBlocked handles the nodes on which the same paths fail in the same way.
func (c *Cluster) judgeBlocked(cause string, nodes []BlockedNode) {
	key := keyOf(NodeNetworkBlocked, cause)
	nodes = c.withoutPartitioned(nodes)
	// The condition of a node that is not Ready may be out of date. It keeps an alert firing, but begins none.
	anyReady := slices.ContainsFunc(nodes, func(n BlockedNode) bool { return c.facts.Nodes[n.Name] == nil })
	due := c.due(problem{key: key, wait: effectWait, covered: !anyReady})
	if !anyReady {
		return
	}
	summary, description := describeBlocked(nodes)
	if due {
		alert := c.begin(key, Warning, "Network blocked", summary, description)
		alert.Page = "/nodes"
		alert.Labels["paths"] = cause
		return
	}
	alert := c.Firing[key]
	if alert == nil {
		return
	}
	if alert.Annotations["summary"] != summary || alert.Annotations["description"] != description {
		next := *alert
		next.Annotations = maps.Clone(alert.Annotations)
		next.Annotations["summary"] = summary
		next.Annotations["description"] = description
		c.Fire(key, &next)
	}
}

// describeBlocked returns the texts of NodeNetworkBlocked. The nodes may use different ports, so the description names its example.
func describeBlocked(nodes []BlockedNode) (summary, description string) {
	first := nodes[0]
	if len(nodes) == 1 {
		return "The network is blocked for node " + first.Name, first.Message
	}
	var names []string
	for _, node := range nodes[:min(len(nodes), maxNamedNodes)] {
		names = append(names, node.Name)
	}
	summary = "The network is blocked for the nodes " + strings.Join(names, ", ")
	if more := len(nodes) - len(names); more > 0 {
		summary += fmt.Sprintf(" and %d more", more)
	}
	return summary, "On " + first.Name + ": " + first.Message
}
