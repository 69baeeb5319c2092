package hostgw

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"
	"sync/atomic"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/network"
	"github.com/musterhq/muster/internal/sys/localaddr"
	"github.com/musterhq/muster/internal/sys/netdump"
)

const forwardingFile = "/proc/sys/net/ipv4/ip_forward"

// kernel reads and changes the configuration of one network namespace. It is not safe for
// concurrent use.
type kernel struct {
	ns     netns.NsHandle
	handle *netlink.Handle
	socket *socket
	rules  *tableClient
	// tunnelIndex is the interface index that the tunnel had when observe last saw it. Any
	// goroutine may read it.
	tunnelIndex atomic.Int32
}

// openKernel opens netlink sockets in the network namespace at path, or in the process's namespace
// if path is empty.
func openKernel(path string) (*kernel, error) {
	path = cmp.Or(path, "/proc/self/ns/net")
	ns, err := netns.GetFromPath(path)
	if err != nil {
		return nil, fmt.Errorf("open network namespace %s: %w", path, err)
	}
	handle, err := netlink.NewHandleAt(ns, unix.NETLINK_ROUTE, unix.NETLINK_NETFILTER)
	if err != nil {
		_ = ns.Close()
		return nil, fmt.Errorf("open netlink handle: %w", err)
	}
	k := &kernel{ns: ns, handle: handle, rules: &tableClient{ns: ns}}
	err = network.InNamespace(ns, func() (err error) {
		k.socket, err = openSocket()
		return err
	})
	if err != nil {
		handle.Close()
		_ = ns.Close()
		return nil, fmt.Errorf("open netlink socket: %w", err)
	}
	return k, nil
}

func (k *kernel) close() {
	k.rules.close()
	k.socket.close()
	k.handle.Close()
	_ = k.ns.Close()
}

// forwarding reports whether IP forwarding is enabled.
func (k *kernel) forwarding() (is bool, err error) {
	err = network.InNamespace(k.ns, func() error {
		data, err := os.ReadFile(forwardingFile)
		is = strings.TrimSpace(string(data)) == "1"
		return err
	})
	return is, err
}

// observe reads the current links, addresses, routes and nftables table.
func (k *kernel) observe(n names) (*observed, error) {
	s := &observed{}
	var err error
	if s.forwarding, err = k.forwarding(); err != nil {
		return nil, err
	}
	links, err := netdump.Complete(func() ([]netlink.Link, error) { return k.handle.LinkList() })
	if err != nil {
		return nil, fmt.Errorf("list links: %w", err)
	}
	byIndex := map[int]string{}
	for _, l := range links {
		byIndex[l.Attrs().Index] = l.Attrs().Name
	}
	for _, l := range links {
		a := l.Attrs()
		s.links = append(s.links, link{
			name: a.Name, kind: l.Type(), alias: a.Alias, master: byIndex[a.MasterIndex],
			up: a.Flags&net.FlagUp != 0, mtu: a.MTU, vxlan: vxlanOf(l),
		})
		if a.Name == n.tunnel {
			k.tunnelIndex.Store(int32(a.Index))
			if s.neighbors, err = k.neighbors(a.Index); err != nil {
				return nil, fmt.Errorf("list neighbors: %w", err)
			}
		}
	}
	addresses, err := netdump.Complete(func() ([]netlink.Addr, error) { return k.handle.AddrList(nil, netlink.FAMILY_V4) })
	if err != nil {
		return nil, fmt.Errorf("list addresses: %w", err)
	}
	for _, a := range addresses {
		if p, ok := prefixOf(a.IPNet); ok {
			s.addresses = append(s.addresses, address{byIndex[a.LinkIndex], p})
		}
	}
	routes, err := netdump.Complete(func() ([]netlink.Route, error) {
		return k.handle.RouteListFiltered(netlink.FAMILY_V4, &netlink.Route{Table: unix.RT_TABLE_MAIN}, netlink.RT_FILTER_TABLE)
	})
	if err != nil {
		return nil, fmt.Errorf("list routes: %w", err)
	}
	for _, r := range routes {
		p, ok := prefixOf(r.Dst)
		if r.Dst == nil {
			p = netip.PrefixFrom(netip.IPv4Unspecified(), 0)
			ok = true
		}
		if !ok || r.Type != unix.RTN_UNICAST {
			continue
		}
		via, _ := netip.AddrFromSlice(r.Gw.To4())
		out := r.LinkIndex
		if len(r.MultiPath) > 0 {
			via, _ = netip.AddrFromSlice(r.MultiPath[0].Gw.To4())
			out = r.MultiPath[0].LinkIndex
		}
		s.routes = append(s.routes, route{
			net: p, via: via, link: byIndex[out], ours: r.Protocol == localaddr.PodRouteProtocol && r.Priority == n.metric, mtu: r.MTU,
		})
	}
	if s.table, err = k.rules.read(n.table); err != nil {
		return nil, fmt.Errorf("read table %s: %w", n.table, err)
	}
	return s, nil
}

func prefixOf(n *net.IPNet) (netip.Prefix, bool) {
	if n == nil {
		return netip.Prefix{}, false
	}
	ip, ok := netip.AddrFromSlice(n.IP.To4())
	bits, _ := n.Mask.Size()
	return netip.PrefixFrom(ip, bits), ok
}

func ipNet(p netip.Prefix) *net.IPNet {
	return &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), 32)}
}

// apply performs one step of a plan.
func (k *kernel) apply(w *desired, st step) error {
	switch st.do {
	case forward:
		return network.InNamespace(k.ns, func() error { return os.WriteFile(forwardingFile, []byte("1\n"), 0) })
	case setRules:
		return k.rules.set(w)
	case deleteFlows:
		return k.deleteStaleFlows(w)
	case addTunnel:
		return k.addTunnel(st.link, st.vxlan)
	case addBridge:
		attrs := netlink.NewLinkAttrs()
		attrs.Name = st.link
		attrs.HardwareAddr = w.mac[:]
		if err := k.handle.LinkAdd(&netlink.Bridge{LinkAttrs: attrs}); err != nil && !errors.Is(err, unix.EEXIST) {
			return err
		}
		return nil
	}
	l, err := k.handle.LinkByName(st.link)
	if err != nil {
		_, missing := errors.AsType[netlink.LinkNotFoundError](err)
		if missing && (st.do == cleanOldAgent || st.do == deleteLink || st.do == deleteRoute) {
			return nil
		}
		return fmt.Errorf("link %s: %w", st.link, err)
	}
	switch st.do {
	case cleanOldAgent:
		of, _ := parseBridgeAlias(l.Attrs().Alias)
		return k.clean(namesOf(of.id))
	case setAlias:
		return k.handle.LinkSetAlias(l, w.bridgeAlias.String())
	case setMTU:
		return k.handle.LinkSetMTU(l, st.mtu)
	case setUp:
		return k.handle.LinkSetUp(l)
	case addAddress:
		return k.handle.AddrReplace(l, &netlink.Addr{IPNet: ipNet(st.net)})
	case removeAddress:
		return k.handle.AddrDel(l, &netlink.Addr{IPNet: ipNet(st.net)})
	case enslave:
		bridge, err := k.socket.index(w.bridge)
		if err != nil {
			return err
		}
		return k.addBridgePort(l, int(bridge))
	case deleteLink:
		return k.handle.LinkDel(l)
	case setNeighbor:
		return k.handle.NeighSet(st.neighbor.on(l))
	case deleteNeighbor:
		return k.handle.NeighDel(st.neighbor.on(l))
	case setRoute, deleteRoute:
		r := &netlink.Route{
			Dst: ipNet(st.net), Gw: st.via.AsSlice(), LinkIndex: l.Attrs().Index, Table: unix.RT_TABLE_MAIN,
			Protocol: localaddr.PodRouteProtocol, Priority: w.metric, MTU: st.mtu,
		}
		if st.link == w.tunnel {
			r.Flags = unix.RTNH_F_ONLINK // the next hop is in no network of the device
		}
		if st.do == setRoute {
			return k.handle.RouteReplace(r)
		}
		if err := k.handle.RouteDel(r); !errors.Is(err, unix.ESRCH) {
			return err
		}
		return nil
	}
	return fmt.Errorf("step %q is unknown", st.do)
}

// addBridgePort attaches a link to the bridge in hairpin mode, which lets a packet leave through
// the bridge port on which it arrived. With br_netfilter, a pod needs this mode to reach its own
// host port, because that traffic is bridged instead of routed.
func (k *kernel) addBridgePort(l netlink.Link, bridge int) error {
	if err := k.handle.LinkSetMasterByIndex(l, bridge); err != nil {
		return err
	}
	return k.handle.LinkSetHairpin(l, true)
}
