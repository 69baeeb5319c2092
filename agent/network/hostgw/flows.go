package hostgw

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// misled are flows of UDP that do not go where the node's ports lead now. The kernel asks the rules about a flow's first packet
// only, and a client that keeps its own port and goes on sending has the same flow for ever.
type misled struct {
	own    netip.Prefix
	ports  []published
	podIPs []netip.Addr
	// here are the node's addresses, without loopback.
	here map[netip.Addr]bool
}

// MatchConntrackFlow implements netlink.CustomConntrackFilter.
func (m *misled) MatchConntrackFlow(f *netlink.ConntrackFlow) bool {
	to, _ := netip.AddrFromSlice(f.Forward.DstIP.To4())
	if f.Forward.Protocol != unix.IPPROTO_UDP || !m.here[to] {
		return false
	}
	answers, _ := netip.AddrFromSlice(f.Reverse.SrcIP.To4())
	for _, p := range m.ports {
		if p.protocol == "udp" && p.host == f.Forward.DstPort {
			return p.to != netip.AddrPortFrom(answers, f.Reverse.SrcPort)
		}
	}
	// Host ports end with their pod. A flow to a pod that still exists belongs to a Service's node port.
	return answers != to && m.own.Contains(answers) && !slices.Contains(m.podIPs, answers)
}

// forget has the kernel ask the rules anew about flows that are misled.
func (k *kernel) forget(w *wanted) error {
	addresses, err := k.handle.AddrList(nil, netlink.FAMILY_V4)
	if err != nil {
		return fmt.Errorf("list addresses: %w", err)
	}
	m := &misled{own: w.cluster.Own, ports: w.ports, podIPs: w.podIPs, here: map[netip.Addr]bool{}}
	for _, a := range addresses {
		if p, ok := prefixOf(a.IPNet); ok && !p.Addr().IsLoopback() {
			m.here[p.Addr()] = true
		}
	}
	_, err = k.handle.ConntrackDeleteFilters(netlink.ConntrackTable, unix.AF_INET, m)
	return err
}
