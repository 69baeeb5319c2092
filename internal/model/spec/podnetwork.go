package spec

import (
	"fmt"
	"net/netip"
	"slices"
)

// PodNetworkMode is the cluster's setting pod-network. It selects how the packets of pods travel
// between nodes.
type PodNetworkMode string

const (
	// PodNetworkVXLAN wraps the packets in UDP (RFC 7348), so that the network between the nodes
	// sees only the nodes' addresses.
	PodNetworkVXLAN PodNetworkMode = "vxlan"
	// PodNetworkDirect sends the packets unchanged. All nodes must be on one segment, which must
	// pass the addresses of pods.
	PodNetworkDirect PodNetworkMode = "direct"
)

// TunnelPort is the UDP port at which each node receives the packets of PodNetworkVXLAN. It is not
// VXLAN's usual port 4789, which a hypervisor or another program on the node may use for its own
// tunnel.
const TunnelPort = 7708

// unroutedRanges are not private by RFC 1918, but the internet does not route them either (RFC
// 6890). Tailscale uses the first.
var unroutedRanges = []netip.Prefix{
	netip.MustParsePrefix("100.64.0.0/10"), netip.MustParsePrefix("192.0.0.0/24"), netip.MustParsePrefix("198.18.0.0/15"),
	netip.MustParsePrefix("240.0.0.0/4"),
}

// IsPublic reports whether the internet may route an address.
func IsPublic(ip netip.Addr) bool {
	unrouted := slices.ContainsFunc(unroutedRanges, func(p netip.Prefix) bool { return p.Contains(ip) })
	return ip.IsGlobalUnicast() && !ip.IsPrivate() && !unrouted
}

// PublicTunnelWarning returns a warning if a tunnel between nodes with these addresses has a public
// end. Otherwise it returns "".
// A single machine gets no warning, because it sends nothing through the tunnel.
func PublicTunnelWarning(nodes []netip.Addr) string {
	public := slices.IndexFunc(nodes, IsPublic)
	several := slices.ContainsFunc(nodes, func(ip netip.Addr) bool { return ip != nodes[0] })
	if public < 0 || !several {
		return ""
	}
	return fmt.Sprintf("the pod network's VXLAN tunnel runs between public addresses, such as %s, and is not encrypted: "+
		"give --advertise the address of a private network, or of WireGuard or Tailscale", nodes[public])
}
