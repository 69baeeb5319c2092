package coordinator

import (
	"net/netip"

	"github.com/musterhq/muster/coordinator/fleet"
	"github.com/musterhq/muster/coordinator/network/netmode"
	"github.com/musterhq/muster/coordinator/store"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/model/spec"
)

// maxReportedPeers limits the other nodes in a report, so that its cost does not grow with the cluster.
const maxReportedPeers = 16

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
	if why := node.Info.NetworkUnavailable; why != "" {
		report.Failures = append(report.Failures, "the pod network is unavailable: "+why)
	}
	for record := range view.All(store.NodeInfo) {
		if peer, _ := fleet.LookupNode(view, record.Key.Name); peer.Name != name && peer.InNetwork() {
			report.Peers = append(report.Peers, peer.Info.Address)
		}
		if len(report.GetPeers()) == maxReportedPeers {
			break
		}
	}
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
