package hostgw

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/network"
	"github.com/musterhq/muster/internal/sys/netdump"
)

// podLink is the name of the interface inside a pod.
const podLink = "eth0"

// podSysctls are set in each pod's network namespace. They disable ICMP redirects, so that the node
// stays the only gateway.
var podSysctls = map[string]string{
	"/proc/sys/net/ipv4/conf/all/accept_redirects":             "0",
	"/proc/sys/net/ipv4/conf/" + podLink + "/accept_redirects": "0",
}

// bridge identifies the bridge to which pods' links are attached, and has the MTU of a new link.
type bridge struct{ index, mtu int32 }

func (k *kernel) bridge(name string) (b bridge, err error) {
	if b.index, err = k.socket.index(name); err == nil {
		b.mtu, err = k.socket.mtu(name)
	}
	return b, err
}

// attach creates a pod's veth pair, unless a correctly configured pair already exists.
func (k *kernel) attach(a alias, name, netNS string, own netip.Prefix, to bridge) error {
	pod, err := netns.GetFromPath(netNS)
	if err != nil {
		return fmt.Errorf("open network namespace %s: %w", netNS, err)
	}
	defer pod.Close()
	if pod.Equal(k.ns) {
		return fmt.Errorf("network namespace %s is the node's own", netNS)
	}
	err = k.connect(a, name, pod, own, to)
	if !errors.Is(err, unix.EEXIST) {
		return err
	}
	if done, err := k.reuse(a, name, pod, own, to); done || err != nil {
		return err
	}
	return k.connect(a, name, pod, own, to)
}

// reuse keeps an existing veth pair if it is correctly configured, and reports whether it did.
// Otherwise it deletes the pair.
func (k *kernel) reuse(a alias, name string, pod netns.NsHandle, own netip.Prefix, to bridge) (done bool, err error) {
	in, err := netlink.NewHandleAt(pod, unix.NETLINK_ROUTE)
	if err != nil {
		return false, fmt.Errorf("open netlink socket in the pod's namespace: %w", err)
	}
	defer in.Close()
	outer, err := k.handle.LinkByName(name)
	if missing := (netlink.LinkNotFoundError{}); err != nil && !errors.As(err, &missing) {
		return false, fmt.Errorf("link %s: %w", name, err)
	}
	switch {
	case err != nil:
	case outer.Type() == "veth" && outer.Attrs().Alias == a.String() && attached(in, a.ip, own):
		if outer.Attrs().MasterIndex != int(to.index) {
			if err := k.addBridgePort(outer, int(to.index)); err != nil {
				return false, fmt.Errorf("add link %s to the bridge: %w", name, err)
			}
		}
		if err := k.handle.LinkSetUp(outer); err != nil {
			return false, fmt.Errorf("set link %s up: %w", name, err)
		}
		return true, nil
	default: // the veth pair is only partly configured, or the pod's address has changed
		if err := k.handle.LinkDel(outer); err != nil {
			return false, fmt.Errorf("delete link %s: %w", name, err)
		}
	}
	// The pod may still have an interface from another veth pair.
	if left, err := in.LinkByName(podLink); err == nil && left.Type() == "veth" {
		if err := in.LinkDel(left); err != nil {
			return false, fmt.Errorf("delete the pod's old %s: %w", podLink, err)
		}
	}
	return false, nil
}

// attached reports whether the pod's interface is up and has its address and default route.
func attached(in *netlink.Handle, ip netip.Addr, own netip.Prefix) bool {
	eth, err := in.LinkByName(podLink)
	if err != nil || eth.Attrs().Flags&net.FlagUp == 0 {
		return false
	}
	routes, err := netdump.Complete(func() ([]netlink.Route, error) {
		return in.RouteListFiltered(netlink.FAMILY_V4, &netlink.Route{Table: unix.RT_TABLE_MAIN}, netlink.RT_FILTER_TABLE)
	})
	if err != nil {
		return false
	}
	addresses, err := netdump.Complete(func() ([]netlink.Addr, error) { return in.AddrList(eth, netlink.FAMILY_V4) })
	if err != nil {
		return false
	}
	has, hasRoute := false, false
	for _, at := range addresses {
		p, _ := prefixOf(at.IPNet)
		has = has || p == netip.PrefixFrom(ip, own.Bits())
	}
	for _, r := range routes {
		ones := -1
		if r.Dst != nil {
			ones, _ = r.Dst.Mask.Size()
		}
		if ones <= 0 && r.Gw.Equal(gatewayOf(own).AsSlice()) {
			hasRoute = true
		}
	}
	return has && hasRoute
}

// connect creates and configures a veth pair between the bridge and the pod. It fails with EEXIST
// if either end exists.
func (k *kernel) connect(a alias, name string, pod netns.NsHandle, own netip.Prefix, to bridge) error {
	mtu := uint32Attr(unix.IFLA_MTU, uint32(to.mtu))
	// Request only one queue per direction. By default, each end of a veth pair gets one queue per
	// possible CPU. The extra queues are not used, but cost time and memory.
	transmit, receive := uint32Attr(unix.IFLA_NUM_TX_QUEUES, 1), uint32Attr(unix.IFLA_NUM_RX_QUEUES, 1)
	// Derive the MAC address from the IP address. If another pod later gets this IP address, it
	// gets the same MAC address, so existing ARP cache entries stay valid.
	mac := append([]byte{0x0a, 0x78}, a.ip.AsSlice()...)
	peer := nested(nl.VETH_INFO_PEER, nl.NewIfInfomsg(unix.AF_UNSPEC), stringAttr(unix.IFLA_IFNAME, podLink), mtu, transmit, receive,
		nl.NewRtAttr(unix.IFLA_ADDRESS, mac), uint32Attr(unix.IFLA_NET_NS_FD, uint32(pod)))
	nameAttr := stringAttr(unix.IFLA_IFNAME, name)
	err := k.socket.do(
		newRequest("add link "+name, unix.RTM_NEWLINK, unix.NLM_F_CREATE|unix.NLM_F_EXCL, nl.NewIfInfomsg(unix.AF_UNSPEC), nameAttr,
			mtu, transmit, receive, uint32Attr(unix.IFLA_MASTER, uint32(to.index)),
			nested(unix.IFLA_LINKINFO, stringAttr(nl.IFLA_INFO_KIND, "veth"), nested(nl.IFLA_INFO_DATA, peer))),
		// Disabling IPv6 addresses is only an optimization. It fails harmlessly if the kernel has
		// no IPv6.
		newRequest("disable IPv6 addresses on link "+name, unix.RTM_SETLINK, 0, nl.NewIfInfomsg(unix.AF_UNSPEC), nameAttr,
			nested(unix.IFLA_AF_SPEC, nested(unix.AF_INET6, nl.NewRtAttr(unix.IFLA_INET6_ADDR_GEN_MODE, []byte{ip6None})))).bestEffort(),
		newRequest("enable hairpin mode on link "+name, unix.RTM_NEWLINK, 0, nl.NewIfInfomsg(unix.AF_UNSPEC), nameAttr,
			nested(unix.IFLA_LINKINFO, stringAttr(nl.IFLA_INFO_SLAVE_KIND, "bridge"),
				nested(nl.IFLA_INFO_SLAVE_DATA, nl.NewRtAttr(nl.IFLA_BRPORT_MODE, []byte{1})))),
	)
	if errors.Is(err, unix.EEXIST) {
		return err
	}
	if err == nil {
		err = network.InNamespace(pod, func() error { return configurePodNetNS(netip.PrefixFrom(a.ip, own.Bits()), gatewayOf(own)) })
	}
	if err == nil {
		// Set the link's alias (a text label that the kernel stores with the link) last, because
		// the alias tells k.reuse that the setup is complete.
		err = k.socket.do(newRequest("set link "+name+" up", unix.RTM_SETLINK, 0, up(0), nameAttr, stringAttr(unix.IFLA_IFALIAS, a.String())))
	}
	if err != nil {
		// Delete the partly configured link, so that the next attempt can create a new one.
		_ = k.remove(name)
	}
	return err
}

// configurePodNetNS sets the address, default route and sysctls of a pod. The calling thread must
// be in the pod's network namespace.
func configurePodNetNS(ip netip.Prefix, gateway netip.Addr) error {
	s, err := openSocket()
	if err != nil {
		return err
	}
	defer s.close()
	eth, err := s.index(podLink)
	if err != nil {
		return err
	}
	route := nl.NewRtMsg()
	route.Family = unix.AF_INET
	if err := s.do(
		newRequest("add address "+ip.String(), unix.RTM_NEWADDR, unix.NLM_F_CREATE|unix.NLM_F_EXCL, address4(eth, ip)...),
		newRequest("set the pod's lo up", unix.RTM_SETLINK, 0, up(loopbackIndex)),
		newRequest("set the pod's "+podLink+" up", unix.RTM_SETLINK, 0, up(eth)),
		newRequest("add the pod's default route", unix.RTM_NEWROUTE, unix.NLM_F_CREATE|unix.NLM_F_REPLACE, route,
			uint32Attr(unix.RTA_OIF, uint32(eth)), nl.NewRtAttr(unix.RTA_GATEWAY, gateway.AsSlice())),
	); err != nil {
		return err
	}
	for path, value := range podSysctls {
		if err := writeSysctl(path, value); err != nil {
			return err
		}
	}
	return routeViaNode(s, eth, ip.Masked())
}

// writeSysctl writes a file in /proc/sys. It is faster than os.WriteFile, which registers the file
// with Go's network poller.
func writeSysctl(path, value string) error {
	fd, err := unix.Open(path, unix.O_WRONLY|unix.O_CLOEXEC, 0)
	if err == nil {
		_, err = unix.Write(fd, []byte(value))
		err = errors.Join(err, unix.Close(fd))
	}
	if err != nil {
		return fmt.Errorf("write %q to %s: %w", value, path, err)
	}
	return nil
}

// The loopback interface has this name and index in every network namespace.
const loopbackName, loopbackIndex = "lo", 1

// ip6None is IN6_ADDR_GEN_MODE_NONE, which disables automatic IPv6 addresses on a link.
const ip6None = 1

// remove deletes a link if it exists.
func (k *kernel) remove(name string) error {
	l, err := k.handle.LinkByName(name)
	if err == nil {
		err = k.handle.LinkDel(l)
	}
	if missing := (netlink.LinkNotFoundError{}); err == nil || errors.As(err, &missing) || errors.Is(err, unix.ENODEV) {
		return nil
	}
	return fmt.Errorf("delete link %s: %w", name, err)
}

// clean removes an agent's nftables table, iptables rules, routes and links.
func (k *kernel) clean(n names) error {
	s, err := k.observe(n)
	if err != nil {
		return err
	}
	// The tunnel must not outlive its filter.
	if err := k.remove(n.tunnel); err != nil {
		return err
	}
	w := &desired{names: n}
	failed := errors.Join(k.rules.remove(n.table), k.syncForwardRules(n.bridge, netip.Prefix{}))
	for _, r := range s.routes {
		if r.ours {
			failed = errors.Join(failed, k.apply(w, step{do: deleteRoute, net: r.net, via: r.via, link: r.link}))
		}
	}
	if failed != nil {
		// Keep the bridge, so that the cleanup can be retried. A retry reads the agent's ID from
		// the bridge's interface alias.
		return failed
	}
	for _, l := range s.links {
		_, hasPodAlias := parseAlias(l.alias)
		isBridge := l.name == n.bridge && l.kind == "bridge"
		isPodLink := hasPodAlias && strings.HasPrefix(l.name, n.podLinkPrefix)
		if isBridge || isPodLink {
			failed = errors.Join(failed, k.remove(l.name))
		}
	}
	return failed
}
