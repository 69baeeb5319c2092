package hostgw

import (
	"errors"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/network/nft"
)

// attachedSet names the nftables set with the addresses of the pods on the bridge. The node refuses
// connections to the rest of its pod CIDR. A client that still uses a deleted pod's address
// therefore fails immediately instead of timing out.
const attachedSet = "attached"

// icmpHostUnreachable is the ICMP code for "host unreachable". icmpRedirect is the ICMP type for
// "redirect". Both are from RFC 792.
const icmpHostUnreachable, icmpRedirect = 1, 5

var (
	// reset refuses TCP packets with a TCP reset. Unlike ICMP errors, resets are not rate-limited
	// by the kernel.
	reset = append(isProtocol(unix.IPPROTO_TCP), &expr.Reject{Type: unix.NFT_REJECT_TCP_RST})
	// reject refuses any packet with an ICMP error.
	reject = []expr.Any{&expr.Reject{Type: unix.NFT_REJECT_ICMP_UNREACH, Code: icmpHostUnreachable}}
	// toUnicast matches packets for a unicast address that is not one of the machine's own.
	toUnicast = []expr.Any{
		&expr.Fib{Register: nft.Register, FlagDADDR: true, ResultADDRTYPE: true},
		&expr.Cmp{Register: nft.Register, Data: binaryutil.NativeEndian.PutUint32(unix.RTN_UNICAST)},
	}
)

// toUnattached matches packets for unused addresses in the node's pod CIDR. It matches only packets
// that leave through this agent's bridge.
// If the rule remains after this agent is gone, it therefore cannot affect a later agent that has
// the same CIDR.
func (w *desired) toUnattached() []expr.Any {
	return slices.Concat(toNet(w.cluster.Own), toLink(w.bridge), not(toSet(attachedSet)), toUnicast)
}

// dropRedirects returns the rule that drops ICMP redirects to this node's pods. The kernel sends
// such redirects when it routes a packet between two pods on the same bridge.
func dropRedirects(own netip.Prefix) []expr.Any {
	return slices.Concat(isProtocol(unix.IPPROTO_ICMP), toNet(own), hasBytes(0, []byte{icmpRedirect}), drop)
}

// routeViaNode makes a pod use its gateway to reach other pods on the same node. Packets that go
// directly over the bridge would bypass the node's nftables rules. The socket and the link eth must
// belong to the pod's network namespace.
func routeViaNode(s *socket, eth int32, own netip.Prefix) error {
	direct, routed := nl.NewRtMsg(), nl.NewRtMsg()
	direct.Family = unix.AF_INET
	direct.Dst_len = 32
	direct.Scope = unix.RT_SCOPE_LINK
	routed.Family = unix.AF_INET
	routed.Dst_len = uint8(own.Bits())
	link := uint32Attr(unix.RTA_OIF, uint32(eth))
	gateway := gatewayOf(own).AsSlice()
	const replace = unix.NLM_F_CREATE | unix.NLM_F_REPLACE
	return s.do(
		newRequest("add the pod's route to its gateway", unix.RTM_NEWROUTE, replace, direct, link, nl.NewRtAttr(unix.RTA_DST, gateway)),
		newRequest("add the pod's route to its neighbors", unix.RTM_NEWROUTE, replace, routed, link,
			nl.NewRtAttr(unix.RTA_DST, own.Addr().AsSlice()), nl.NewRtAttr(unix.RTA_GATEWAY, gateway)))
}

// attachedLocked returns the sorted IP addresses of the pods that have a network interface. The
// caller must hold kernelMu.
func (n *Network) attachedLocked() (ips []netip.Addr) {
	for _, a := range n.links {
		ips = append(ips, a.ip)
	}
	slices.SortFunc(ips, netip.Addr.Compare)
	return slices.Compact(ips)
}

// setAttached adds ip to the nftables set of this node's pod addresses, or removes it. A missing
// table is not an error, because the next reconciliation recreates the table.
func (r *tableClient) setAttached(table string, ip netip.Addr, attached bool) error {
	set := &nftables.Set{Table: &nftables.Table{Family: nftables.TableFamilyIPv4, Name: table}, Name: attachedSet}
	err := r.with(func(c *nft.Conn) error {
		change := c.SetDeleteElements
		if attached {
			change = c.SetAddElements
		}
		// The Flush call below requires a transaction that changes something. Adding ip changes
		// nothing if it is already in the set. So also update a chain, which the kernel always
		// counts as a change.
		c.AddChain(&nftables.Chain{Table: set.Table, Name: "forward"})
		return errors.Join(change(set, addressElements(ip)), r.transactions.Flush(c))
	})
	if errors.Is(err, unix.ENOENT) {
		return nil
	}
	return err
}

func addressElements(ips ...netip.Addr) (out []nftables.SetElement) {
	for _, ip := range ips {
		out = append(out, nftables.SetElement{Key: ip.AsSlice()})
	}
	return out
}
