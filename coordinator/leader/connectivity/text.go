package connectivity

import (
	"fmt"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"

	"github.com/musterhq/muster/internal/model/spec"
)

// maxNames limits the nodes that a text names in one list.
const maxNames = 5

// Ports has the port numbers that the message about a blocked path names.
type Ports struct {
	Guard, Gossip string
	// CoordinatorGossip is the leader's gossip port.
	CoordinatorGossip string
	// PodNetwork decides whether the pod network has a port.
	PodNetwork spec.PodNetworkMode
}

// finding is one part of the message about blocked paths. It has the paths that fail in the same
// way for the same testers.
type finding struct {
	outcome  spec.NodePathOutcome
	testers  string
	subjects []string
	// rules describes the traffic that a firewall must allow, so that these paths work.
	rules []string
}

// describeBlocked returns the message of the condition NetworkBlocked.
func describeBlocked(all []spec.BlockedNodePath, ports Ports) string {
	var findings []*finding
	add := func(outcome spec.NodePathOutcome, testers, subject, rule string) {
		i := slices.IndexFunc(findings, func(f *finding) bool { return f.outcome == outcome && f.testers == testers })
		if i < 0 {
			i = len(findings)
			findings = append(findings, &finding{outcome: outcome, testers: testers})
		}
		findings[i].subjects = append(findings[i].subjects, subject)
		if !slices.Contains(findings[i].rules, rule) {
			findings[i].rules = append(findings[i].rules, rule)
		}
	}
	for _, path := range spec.AllNodePaths {
		entries := slices.DeleteFunc(slices.Clone(all), func(b spec.BlockedNodePath) bool {
			return b.Path != path || b.Direction == spec.ToCoordinator
		})
		if len(entries) > 0 {
			subject, rule := describePath(&entries[0], ports)
			add(entries[0].Outcome, describeTesters(entries), subject, rule)
		}
	}
	for _, blocked := range all {
		if blocked.Direction == spec.ToCoordinator {
			port := "TCP port " + ports.CoordinatorGossip
			add(blocked.Outcome, "the node", "the coordinator's "+port+" (gossip)", port+" on the coordinators")
		}
	}
	var parts []string
	for _, f := range findings {
		parts = append(parts, f.String())
	}
	return strings.Join(parts, "; ")
}

// describePath returns the name of a path to a node, and what a firewall must allow for it.
func describePath(blocked *spec.BlockedNodePath, ports Ports) (subject, rule string) {
	fromAll := "this traffic from all machines"
	// Only some nodes fail, so the blocking rule may be in their firewalls.
	if blocked.Direction == spec.FromSomeNodes {
		fromAll = "this traffic, also in the firewall of " + listNames(blocked.Witnesses)
	}
	switch blocked.Path {
	case spec.PathGuard:
		return "TCP port " + ports.Guard + " (guard)", fromAll
	case spec.PathGossipTCP:
		return "TCP port " + ports.Gossip + " (gossip)", fromAll
	case spec.PathPodNetwork:
		return "the pod network", podNetworkRule(ports.PodNetwork)
	}
	subject = "UDP port " + ports.Gossip + " (gossip)"
	// The UDP answers go to the coordinator's own port, so that port may be the blocked one. Name
	// both.
	if blocked.Direction == spec.FromCoordinator {
		return subject, fmt.Sprintf("UDP to port %s of the coordinators and port %s of the nodes", ports.CoordinatorGossip, ports.Gossip)
	}
	return subject, fromAll
}

// podNetworkRule returns what a firewall must allow for the pod network.
func podNetworkRule(mode spec.PodNetworkMode) string {
	if mode == spec.PodNetworkVXLAN {
		return fmt.Sprintf("UDP port %d between the nodes", spec.TunnelPort)
	}
	return `all packets between pods, or set "pod-network: vxlan" on a coordinator`
}

func describeTesters(entries []spec.BlockedNodePath) string {
	var testers []string
	for _, blocked := range entries {
		switch blocked.Direction {
		case spec.FromCoordinator:
			testers = append(testers, "the coordinator")
		case spec.FromNodes:
			testers = append(testers, "other nodes")
		default:
			testers = append(testers, "some nodes, such as "+listNames(blocked.Witnesses))
		}
	}
	return english.WordSeries(testers, "and")
}

func (f *finding) String() string {
	verb := func(singular, plural string) string { return english.PluralWord(len(f.subjects), singular, plural) }
	problem := verb("does", "do") + " not answer"
	remedy := "allow " + strings.Join(f.rules, ", and ")
	switch f.outcome {
	case spec.PathRefused:
		problem = verb("refuses", "refuse") + " connections from"
	case spec.PathSmallOnly:
		problem = verb("answers", "answer") + " only small packets from"
		remedy = "correct the MTU"
	case spec.PathOtherMachine:
		problem = "leads to another machine for"
		remedy = "set --advertise to the node's own address"
	}
	return fmt.Sprintf("%s %s %s: %s", english.WordSeries(f.subjects, "and"), problem, f.testers, remedy)
}

// listNames returns a text such as "a, b and c". It sorts the names, and shortens a long list.
func listNames(names []string) string {
	names = slices.Sorted(slices.Values(names))
	if len(names) > maxNames {
		names = append(names[:maxNames-1], fmt.Sprint(len(names)-maxNames+1, " more"))
	}
	return english.WordSeries(names, "and")
}
