package disconnect

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/sys/netdump"
)

// closeTimeout is how long a conntrack entry stays after its reset, in case the reset is lost. It
// is the kernel's default too.
const closeTimeout = 10 * time.Second

// connection is a TCP connection as its client sees it.
type connection struct{ client, dialed netip.AddrPort }

// flow is a TCP connection with its conntrack entry.
type flow struct {
	connection
	// endpoint is the destination after NAT.
	endpoint netip.AddrPort
	// opening is true until the endpoint has answered.
	opening bool
	entry   *netlink.ConntrackFlow
}

func addrPort(ip net.IP, port uint16) netip.AddrPort {
	addr, _ := netip.AddrFromSlice(ip)
	return netip.AddrPortFrom(addr.Unmap(), port)
}

// listFlows returns the TCP connections through this node that have not ended.
func listFlows() (flows []flow, err error) {
	entries, err := netdump.Complete(func() ([]*netlink.ConntrackFlow, error) {
		return netlink.ConntrackTableList(netlink.ConntrackTable, unix.AF_INET)
	})
	for _, e := range entries {
		tcp, ok := e.ProtoInfo.(*netlink.ProtoInfoTCP)
		if !ok || tcp.State == nl.TCP_CONNTRACK_TIME_WAIT || tcp.State == nl.TCP_CONNTRACK_CLOSE || e.Mark == resetMark {
			continue
		}
		flows = append(flows, flow{
			connection: connection{addrPort(e.Forward.SrcIP, e.Forward.SrcPort), addrPort(e.Forward.DstIP, e.Forward.DstPort)},
			endpoint:   addrPort(e.Reverse.SrcIP, e.Reverse.SrcPort),
			opening:    tcp.State == nl.TCP_CONNTRACK_SYN_SENT,
			entry:      e,
		})
	}
	return flows, err
}

// choose returns the flows that must end, and the flows that may lead to the old or to a new pod.
// isPod may be nil.
//
// A prompt resolves the doubt, because only a dead connection gets a reset from the endpoint's
// node. It is harmless to Linux, but other systems may treat it differently. So only pods get one
// for a connection that may be alive.
func choose(flows []flow, endpoints spec.DeadEndpoints, isPod func(netip.Addr) bool) (dead, doubtful []flow) {
	isDead := matcher(endpoints.Dead)
	isReusable := matcher(endpoints.Reusable)
	for _, f := range flows {
		switch {
		case isDead(f.endpoint):
			dead = append(dead, f)
		case isReusable(f.endpoint) && !f.opening && isPod != nil && isPod(f.client.Addr()):
			doubtful = append(doubtful, f)
		}
	}
	return dead, doubtful
}

// matcher returns a function that reports whether an address is in the list. In the list, the port
// 0 stands for all ports.
func matcher(list []netip.AddrPort) func(netip.AddrPort) bool {
	set := map[netip.AddrPort]bool{}
	for _, a := range list {
		set[a] = true
	}
	return func(a netip.AddrPort) bool { return set[a] || set[netip.AddrPortFrom(a.Addr(), 0)] }
}

// endFlows marks the conntrack entries of the connections that need a reset, and returns those. It
// lets the other entries expire: a closed socket sends nothing more, and a repeated SYN must choose
// its endpoint again.
func endFlows(flows []flow, closed map[connection]bool) (marked []flow, failed error) {
	conntrack, err := netlink.NewHandle(unix.NETLINK_NETFILTER)
	if err != nil {
		return nil, fmt.Errorf("open conntrack: %w", err)
	}
	defer conntrack.Close()
	for _, f := range flows {
		entry := *f.entry
		entry.ProtoInfo = nil // keep the TCP state
		if f.opening || closed[f.connection] {
			entry.TimeOut = 0
		} else {
			entry.Mark = deadMark
			marked = append(marked, f)
		}
		err := conntrack.ConntrackUpdate(netlink.ConntrackTable, unix.AF_INET, &entry)
		if err != nil && !errors.Is(err, unix.ENOENT) {
			failed = fmt.Errorf("update the conntrack entry of %s: %w", f.client, err)
		}
	}
	return marked, failed
}

// forgetResetFlows deletes the conntrack entries of the connections that have got their reset.
// Older kernels keep such an entry for days, and a new connection from the same port would inherit
// its mark.
func forgetResetFlows() error {
	_, err := netlink.ConntrackDeleteFilters(netlink.ConntrackTable, unix.AF_INET, resetFilter{})
	return err
}

type resetFilter struct{}

// MatchConntrackFlow implements netlink.CustomConntrackFilter.
func (resetFilter) MatchConntrackFlow(f *netlink.ConntrackFlow) bool { return f.Mark == resetMark }
