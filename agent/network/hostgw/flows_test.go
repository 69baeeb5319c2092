package hostgw

import (
	"net/netip"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

func TestStaleFlowsMatchesOnlyOutdatedUDPFlows(t *testing.T) {
	m := &staleFlows{
		own: cidr("10.77.1.0/24"), local: map[netip.Addr]bool{ip("192.0.2.1"): true, ip("10.77.1.1"): true},
		podIPs: []netip.Addr{ip("10.77.1.2")},
		ports:  []portMapping{{"tcp", 80, netip.MustParseAddrPort("10.77.1.2:80")}, {"udp", 53, netip.MustParseAddrPort("10.77.1.2:5353")}},
	}
	for name, tc := range map[string]struct {
		to, answers string
		tcp         bool
		forgotten   bool
	}{
		"to the pod":                          {to: "192.0.2.1:53", answers: "10.77.1.2:5353"},
		"to the previous pod":                 {to: "192.0.2.1:53", answers: "10.77.1.3:5353", forgotten: true},
		"to another port of the pod":          {to: "192.0.2.1:53", answers: "10.77.1.2:53", forgotten: true},
		"to the node, older than the pod":     {to: "192.0.2.1:53", answers: "192.0.2.1:53", forgotten: true},
		"to a pod whose port was unpublished": {to: "192.0.2.1:54", answers: "10.77.1.3:54", forgotten: true},
		"to a pod through a node port":        {to: "192.0.2.1:30053", answers: "10.77.1.2:53"},
		"to the node":                         {to: "192.0.2.1:7702", answers: "192.0.2.1:7702"},
		"to the node's gateway address":       {to: "10.77.1.1:54", answers: "10.77.1.1:54"},
		"to another agent's pod":              {to: "192.0.2.1:54", answers: "10.77.9.3:54"},
		"to the same port on another host":    {to: "198.51.100.1:53", answers: "198.51.100.1:53"},
		"TCP":                                 {to: "192.0.2.1:80", answers: "10.77.1.3:80", tcp: true},
	} {
		to, answers := netip.MustParseAddrPort(tc.to), netip.MustParseAddrPort(tc.answers)
		f := &netlink.ConntrackFlow{
			Forward: netlink.IPTuple{Protocol: unix.IPPROTO_UDP, DstIP: to.Addr().AsSlice(), DstPort: to.Port()},
			Reverse: netlink.IPTuple{SrcIP: answers.Addr().AsSlice(), SrcPort: answers.Port()},
		}
		if tc.tcp {
			f.Forward.Protocol = unix.IPPROTO_TCP
		}
		if got := m.MatchConntrackFlow(f); got != tc.forgotten {
			t.Errorf("%s: deleted %v, want %v", name, got, tc.forgotten)
		}
	}
}
