package hostgw

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/sys/netdump"
)

// staleFlows matches the UDP conntrack entries that still forward a host port to its previous
// target. NAT rules apply only to the first packet of a flow, and later packets follow the
// conntrack entry. So a client that keeps its source port reaches the new pod only after that entry
// is deleted.
type staleFlows struct {
	own      netip.Prefix
	ports    []portMapping
	withheld []portMapping
	podIPs   []netip.Addr
	// local contains the node's addresses, except loopback.
	local map[netip.Addr]bool
}

// MatchConntrackFlow implements netlink.CustomConntrackFilter.
func (m *staleFlows) MatchConntrackFlow(f *netlink.ConntrackFlow) bool {
	to, _ := netip.AddrFromSlice(f.Forward.DstIP.To4())
	if f.Forward.Protocol != unix.IPPROTO_UDP || !m.local[to] {
		return false
	}
	target, _ := netip.AddrFromSlice(f.Reverse.SrcIP.To4())
	for _, p := range m.ports {
		if p.protocol == "udp" && p.host == f.Forward.DstPort {
			return p.to != netip.AddrPortFrom(target, f.Reverse.SrcPort)
		}
	}
	if slices.Contains(m.withheld, portMapping{"udp", f.Forward.DstPort, netip.AddrPortFrom(target, f.Reverse.SrcPort)}) {
		return true
	}
	// The destination port is either a removed host port or a Service's node port. Node ports must
	// keep working, so match the conntrack entry only if it leads to a pod that no longer exists on
	// this node.
	return target != to && m.own.Contains(target) && !slices.Contains(m.podIPs, target)
}

// deleteStaleFlows deletes the conntrack entries that send UDP traffic for a host port to an
// outdated destination.
func (k *kernel) deleteStaleFlows(w *desired) error {
	addresses, err := netdump.Complete(func() ([]netlink.Addr, error) { return k.handle.AddrList(nil, netlink.FAMILY_V4) })
	if err != nil {
		return fmt.Errorf("list addresses: %w", err)
	}
	m := &staleFlows{own: w.cluster.Own, ports: w.ports, withheld: w.withheld, podIPs: w.podIPs, local: map[netip.Addr]bool{}}
	for _, a := range addresses {
		if p, ok := prefixOf(a.IPNet); ok && !p.Addr().IsLoopback() {
			m.local[p.Addr()] = true
		}
	}
	_, err = k.handle.ConntrackDeleteFilters(netlink.ConntrackTable, unix.AF_INET, m)
	return err
}
