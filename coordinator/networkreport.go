package coordinator

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/musterhq/muster/coordinator/network/netmode"
	"github.com/musterhq/muster/coordinator/network/podnet"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/model/spec"
)

// maxReportedPeers limits the other nodes in a report, so that its cost does not grow with the
// cluster.
const maxReportedPeers = 16

// startupStates has the values of NodeInfo.NetworkUnavailable that every agent reports before its
// first test of the pod network.
var startupStates = []string{spec.NetworkLacksCIDR, spec.NetworkUntested}

// networkReport returns what "muster join" and "muster doctor" need to know about a node's network.
func (t *term) networkReport(name string) *agentv1.GetNetworkReportResponse {
	view := t.cache.View()
	mode := netmode.Mode(view)
	node, _ := fleet.LookupNode(view, name) // a node without a session may have no records yet
	paths := t.leader.PathResult(&node)
	report := &agentv1.GetNetworkReportResponse{
		PodNetwork: string(mode), PodCidr: t.settings.PodCIDR.String(), ServiceCidr: t.settings.ServiceCIDR.String(),
		Tested: paths.Settled, PodsTested: paths.PodsTested && node.InNetwork(),
	}
	if paths.Message != "" {
		report.Failures = append(report.Failures, paths.Message)
	}
	if !node.InNetwork() {
		return report
	}
	hasWitness := false
	for record := range view.All(store.NodeInfo) {
		if peer, _ := fleet.LookupNode(view, record.Key.Name); peer.Name != name && peer.InNetwork() {
			report.Peers = append(report.Peers, peer.Info.Address)
			hasWitness = hasWitness || t.canTestPods(&peer)
		}
		if len(report.GetPeers()) == maxReportedPeers {
			break
		}
	}
	unavailable := node.Info.NetworkUnavailable
	if node.Network == nil {
		unavailable = cmp.Or(podCIDRShortage(view, t.settings.PodCIDR, name), unavailable)
	}
	addPodNetworkState(report, unavailable, hasWitness)
	var addresses []netip.Addr
	for _, address := range append([]string{node.Info.Address}, report.GetPeers()...) {
		if ip, err := netip.ParseAddr(address); err == nil {
			addresses = append(addresses, ip)
		}
	}
	if warning := spec.PublicTunnelWarning(addresses); warning != "" && mode == spec.PodNetworkVXLAN {
		report.Warnings = append(report.Warnings, warning)
	}
	return report
}

// addPodNetworkState adds the result of a node's own test to its report. The report counts as
// untested while a result is still to come.
func addPodNetworkState(report *agentv1.GetNetworkReportResponse, unavailable string, hasWitness bool) {
	switch {
	case slices.Contains(startupStates, unavailable):
		report.Tested = false
		report.Warnings = append(report.Warnings, "the node is still starting: "+unavailable)
	case unavailable != "":
		report.Failures = append(report.Failures, "the pod network is unavailable: "+unavailable)
	case hasWitness && !report.GetPodsTested():
		report.Tested = false
	}
}

// canTestPods reports whether a node of the pod network can test the pods of another node, now or
// after its start.
func (t *term) canTestPods(n *fleet.Node) bool {
	why := n.Info.NetworkUnavailable
	isHealthy := why == "" || slices.Contains(startupStates, why)
	return isHealthy && n.Network != nil && t.sessions.Connected(n.Name)
}

// podCIDRShortage returns a message if the pool has no pod CIDR left for a node, and "" otherwise.
func podCIDRShortage(view *store.View, pool netip.Prefix, name string) string {
	var nodes []podnet.Node
	for record := range view.All(store.NodeInfo) {
		n, _ := fleet.LookupNode(view, record.Key.Name)
		node := podnet.Node{Name: n.Name, NeedsCIDR: n.Name == name}
		if n.Info != nil {
			node.Address, _ = netip.ParseAddr(n.Info.Address)
		}
		if n.Network != nil {
			node.CIDR = n.Network.PodCIDR
		}
		nodes = append(nodes, node)
	}
	_, shortage := podnet.Decide(pool, nodes, podnet.Freed{})
	return shortage
}
