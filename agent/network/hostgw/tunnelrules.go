package hostgw

import (
	"encoding/binary"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/network/nft"
	"github.com/musterhq/muster/internal/model/spec"
)

// These are the offsets of the VXLAN header and of its VNI, from the start of the UDP header (RFC
// 7348, section 5).
const vxlanOffset, vniOffset = 8, 12

var (
	toTunnelPort = slices.Concat(isProtocol(unix.IPPROTO_UDP), toPort(spec.TunnelPort))
	// isVXLAN matches the first byte of the only header that the device accepts.
	isVXLAN = hasBytes(vxlanOffset, []byte{0x08})
)

// tunnelChains returns the chains that the tunnel needs, apart from NAT.
func (w *desired) tunnelChains() []*chain {
	if w.cluster.Tunnel == TunnelOff {
		return nil
	}
	leaving := filterChain("from_tunnel", nftables.ChainHookPrerouting, nftables.ChainPriorityMangle)
	leaving.add("test of the tunnel", fromLink(w.tunnel), toNet(singleIP(tunnelTestAddress(w.cluster.Own))), toPort(tunnelTestPort), reset)
	// A client of a node port does not know the tunnel's MTU, and neither does a pod that is older
	// than the tunnel. Without the clamp, their connections would depend on ICMP and on fragments,
	// which many firewalls drop.
	clamp := clampMSS(tunnelMTU(w.carrierMTU))
	leaving.add("segment size", fromLink(w.tunnel), clamp)
	entering := filterChain("to_tunnel", nftables.ChainHookPostrouting, nftables.ChainPriorityMangle)
	entering.add("segment size", toLink(w.tunnel), clamp)
	return append(w.tunnelPortChains(), leaving, entering)
}

// tunnelPortChains lets only nodes send to the tunnel's port. VXLAN has no authentication, so a
// sender can put any packet into the pod network.
func (w *desired) tunnelPortChains() []*chain {
	// The kernel drops packets with an unknown VNI. Those for another agent on this machine are
	// left to that agent's table.
	vni := binary.BigEndian.AppendUint32(nil, uint32(vniOf(w.cluster.Own)))[1:]
	toDevice := slices.Concat(toTunnelPort, hasBytes(vniOffset, vni))
	input := filterChain("tunnel_port_input", nftables.ChainHookInput, nftables.ChainPriorityFilter)
	input.add("not from a node", toDevice, not(fromSet(nodesSet)), drop)
	input.add("from a pod", toDevice, fromPodNetwork, drop)
	input.add("through a Service", toDevice, nft.Translated, drop)

	// NAT may give a relayed packet this node's address, which the other nodes trust. This node
	// does not know all their addresses, so it also drops each packet with a VXLAN header. Other
	// protocols can still use the port number outside the cluster.
	relayed := plainChain("tunnel_port_relayed")
	relayed.add("to a node", toSet(nodesSet), drop)
	relayed.add("to any tunnel", isVXLAN, drop)

	forwarded := filterChain("tunnel_port_forward", nftables.ChainHookForward, nftables.ChainPriorityFilter)
	forwarded.add("this machine routes between nodes", toTunnelPort, fromSet(nodesSet), not(fromPodNetwork), not(nft.Translated), accept)
	forwarded.add("from a pod or a stranger", toTunnelPort, jump(relayed))

	output := filterChain("tunnel_port_output", nftables.ChainHookOutput, nftables.ChainPriorityFilter)
	output.add("through a Service", toTunnelPort, nft.Translated, jump(relayed))
	return []*chain{input, relayed, forwarded, output}
}

// clampMSS lowers the maximum segment size in a TCP SYN, so that the segments fit the MTU. The
// kernel never raises the size.
func clampMSS(mtu int) []expr.Any {
	const optionMSS, headers = 2, 40
	return append(nft.TCPFlags(nft.FlagSYN, nft.FlagSYN),
		&expr.Immediate{Register: nft.Register, Data: binary.BigEndian.AppendUint16(nil, uint16(mtu-headers))},
		&expr.Exthdr{SourceRegister: nft.Register, Op: expr.ExthdrOpTcpopt, Type: optionMSS, Offset: 2, Len: 2})
}
