package simhost

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

// The names of the bridges for eth0 and for pub0.
const privateBridge, publicBridge = "private", "public"

// createFabric creates the bridges or the router in a new network namespace.
func (n *Net) createFabric() (err error) {
	err = onThread(func() (err error) {
		if err = unix.Unshare(unix.CLONE_NEWNET); err == nil {
			n.fabricNS, err = netns.Get()
		}
		return err
	})
	if err != nil {
		return err
	}
	if n.links, err = netlink.NewHandleAt(n.fabricNS); err != nil {
		return errors.Join(err, n.fabricNS.Close())
	}
	switch {
	case n.fabric.Shape.hasPublicCard():
		err = errors.Join(n.addBridge(privateBridge), n.addBridge(publicBridge))
	case n.fabric.Shape.isSwitched():
		err = n.addBridge(privateBridge)
	default:
		err = n.createRouter()
	}
	if err == nil && n.fabric.Shape != Flat {
		err = n.syncRules()
	}
	if err != nil {
		return errors.Join(err, n.Close())
	}
	return nil
}

func (n *Net) addBridge(name string) error {
	return n.links.LinkAdd(&netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: name, HardwareAddr: gatewayMAC, Flags: net.FlagUp}})
}

// plug connects a newly booted host to the fabric, with the same addresses and link state as
// before.
func (n *Net) plug(h *host) error {
	if err := n.addLink(h); err != nil {
		return fmt.Errorf("add eth0: %w", err)
	}
	if n.fabric.Shape.hasPublicCard() {
		if err := n.addPublicCard(h); err != nil {
			return fmt.Errorf("add pub0: %w", err)
		}
	}
	if n.fabric.StrictReversePath {
		// The kernel uses the larger of the values for all devices and for one, and a device may
		// have inherited the value 2.
		for _, device := range []string{"all", "default", "eth0"} {
			if err := enableSysctl(h.net, "ipv4/conf/"+device+"/rp_filter"); err != nil {
				return err
			}
		}
	}
	return h.inside(func(in *netlink.Handle, eth0 netlink.Link) error {
		lo, err := in.LinkByName("lo")
		if err != nil {
			return err
		}
		return errors.Join(
			in.LinkSetUp(lo),
			in.LinkSetHardwareAddr(eth0, h.mac),
			in.LinkSetMTU(eth0, n.fabric.mtu(h)),
			in.AddrAdd(eth0, inet(h.addr)),
			in.LinkSetUp(eth0),
			n.addNeighbours(h, in, eth0),
			n.syncPort(h),
			n.addDefaultRoute(h))
	})
}

// addLink creates a host's eth0 and its port. Both are down.
func (n *Net) addLink(h *host) (err error) {
	if n.fabric.Delays {
		h.cable, err = n.newCable(h)
	} else {
		err = n.links.LinkAdd(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: h.port}, PeerName: "eth0", PeerNamespace: netlink.NsFd(h.net)})
	}
	if err != nil {
		return err
	}
	port, err := n.links.LinkByName(h.port)
	if err != nil {
		return err
	}
	if err := n.links.LinkSetMTU(port, n.fabric.mtu(h)); err != nil {
		return err
	}
	if !n.fabric.Shape.isSwitched() {
		return n.links.LinkSetHardwareAddr(port, gatewayMAC)
	}
	bridge, err := n.links.LinkByName(privateBridge)
	if err != nil {
		return err
	}
	return n.links.LinkSetMaster(port, bridge)
}

// publicPort returns the name of the fabric's end of pub0.
func (h *host) publicPort() string { return h.port + "-public" }

// forEachPort applies an operation to the fabric's end of each link of a host.
func (n *Net) forEachPort(h *host, do func(netlink.Link) error) error {
	names := []string{h.port}
	if n.fabric.Shape.hasPublicCard() {
		names = append(names, h.publicPort())
	}
	for _, name := range names {
		link, err := n.links.LinkByName(name)
		if err != nil {
			return err
		}
		if err := do(link); err != nil {
			return err
		}
	}
	return nil
}

// addNeighbours adds an ARP entry to h for every other host on its switch.
func (n *Net) addNeighbours(h *host, in *netlink.Handle, eth0 netlink.Link) error {
	if !n.fabric.Shape.isSwitched() {
		return nil
	}
	for _, other := range n.hosts {
		if other == h {
			continue
		}
		if err := in.NeighSet(neighbour(eth0, other)); err != nil {
			return fmt.Errorf("add an ARP entry for %s: %w", other.name, err)
		}
	}
	return nil
}

func inet(p netip.Prefix) *netlink.Addr {
	addr := &netlink.Addr{IPNet: &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}}
	if p.Addr().Is6() {
		addr.Flags = unix.IFA_F_NODAD // the address is usable at once
	}
	return addr
}

// SetAddress changes a host's IP address, like a new DHCP lease. The address must be an unused one
// in 10.80.0.0/24. It fails on the shapes that give each host a subnet of its own.
func (n *Net) SetAddress(name, to string) error {
	addr, err := netip.ParseAddr(to)
	if err != nil || !network.Contains(addr) {
		return fmt.Errorf("set the address of %s to %q: must be in %s", name, to, network)
	}
	return n.withEth0(name, "change the address of", func(in *netlink.Handle, eth0 netlink.Link) error {
		h := n.host(name)
		was := h.addr
		if !network.Contains(was.Addr()) {
			return fmt.Errorf("the shape %s has fixed addresses", n.fabric.Shape)
		}
		h.addr = netip.PrefixFrom(addr, was.Bits())
		if err := errors.Join(in.AddrDel(eth0, inet(was)), in.AddrAdd(eth0, inet(h.addr))); err != nil {
			return err
		}
		// The kernel has dropped the ARP entries and the routes together with the old address.
		if err := errors.Join(n.addNeighbours(h, in, eth0), n.addDefaultRoute(h), n.syncRules()); err != nil {
			return err
		}
		if !n.fabric.Shape.isSwitched() {
			return n.syncPort(h)
		}
		for _, other := range n.hosts {
			if other == h || other.init == nil {
				continue
			}
			if err := other.updateNeighbour(h, was.Addr()); err != nil {
				return fmt.Errorf("update the ARP table of %s: %w", other.name, err)
			}
		}
		return nil
	})
}

// updateNeighbour updates the ARP table of h after another host has changed its address. The last
// argument is that host's previous address.
func (h *host) updateNeighbour(other *host, was netip.Addr) error {
	return h.inside(func(in *netlink.Handle, eth0 netlink.Link) error {
		old := neighbour(eth0, other)
		old.IP = was.AsSlice()
		return errors.Join(in.NeighDel(old), in.NeighSet(neighbour(eth0, other)))
	})
}

// neighbour returns a permanent ARP entry for another host. The kernel allows only about 1,000
// dynamic entries across all namespaces. Each host needs an entry for every other host, so dynamic
// entries would support only about 30 hosts.
func neighbour(eth0 netlink.Link, other *host) *netlink.Neigh {
	return &netlink.Neigh{
		LinkIndex: eth0.Attrs().Index, Family: unix.AF_INET, State: unix.NUD_PERMANENT, IP: other.addr.Addr().AsSlice(), HardwareAddr: other.mac,
	}
}

// carrierTimeout limits the wait for a link to become operational.
const carrierTimeout = 5 * time.Second

// Cut disconnects a host from the fabric until Heal is called. Traffic inside the host still works.
func (n *Net) Cut(name string) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	h := n.host(name)
	h.cut = true
	if err := n.syncPort(h); err != nil {
		return fmt.Errorf("cut %s off: %w", name, err)
	}
	return nil
}

// Heal undoes every Cut, Drop and CutOneWay that the host is part of.
func (n *Net) Heal(name string) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	h := n.host(name)
	h.cut, h.drop = false, 0
	maps.DeleteFunc(n.oneWay, func(way [2]string, _ bool) bool { return way[0] == name || way[1] == name })
	if err := errors.Join(n.syncPort(h), n.syncRules()); err != nil {
		return fmt.Errorf("heal %s: %w", name, err)
	}
	return nil
}

// syncPort sets the host's ports up or down, according to h.cut.
func (n *Net) syncPort(h *host) error {
	if h.init == nil {
		return nil // the host is off; Net.plug sets its ports up or down at boot
	}
	if h.cut {
		return n.forEachPort(h, n.links.LinkSetDown)
	}
	if err := n.forEachPort(h, n.links.LinkSetUp); err != nil {
		return err
	}
	return errors.Join(n.waitForCarrier(h), n.routeToHost(h))
}

// waitForCarrier waits until both ends of a host's link are operational. Packets sent before then
// would be lost. It returns immediately if either end is administratively down.
func (n *Net) waitForCarrier(h *host) error {
	if h.cable != nil {
		return nil // an open tap device always has a carrier
	}
	in, err := netlink.NewHandleAt(h.net)
	if err != nil {
		return err
	}
	defer in.Close()
	deadline := time.Now().Add(carrierTimeout)
	for {
		eth0, err := in.LinkByName("eth0")
		if err != nil {
			return err
		}
		port, err := n.links.LinkByName(h.port)
		if err != nil {
			return err
		}
		a, b := eth0.Attrs(), port.Attrs()
		switch {
		case a.Flags&b.Flags&net.FlagUp == 0, a.OperState == netlink.OperUp && b.OperState == netlink.OperUp:
			return nil
		case time.Now().After(deadline):
			return fmt.Errorf("after %v the link is %v in the host and %v at the fabric", carrierTimeout, a.OperState, b.OperState)
		}
		time.Sleep(time.Millisecond)
	}
}

// LinkDown sets eth0 down inside a host, so the kernel deletes all routes through it. LinkUp
// restores only those of the fabric.
func (n *Net) LinkDown(name string) error {
	return n.withEth0(name, "take down", (*netlink.Handle).LinkSetDown)
}

// LinkUp undoes LinkDown.
func (n *Net) LinkUp(name string) error {
	return n.withEth0(name, "bring up", func(in *netlink.Handle, eth0 netlink.Link) error {
		h := n.host(name)
		// A link that goes down loses its IPv6 addresses.
		return errors.Join(in.LinkSetUp(eth0), in.AddrReplace(eth0, inet(h.addr)), n.addDefaultRoute(h))
	})
}

// withEth0 applies an operation to a host's eth0 while holding n.mu. It then waits until the link
// is operational. The second argument describes the operation in error messages.
func (n *Net) withEth0(name, what string, do func(*netlink.Handle, netlink.Link) error) error {
	h := n.host(name)
	n.mu.Lock()
	defer n.mu.Unlock()
	err := h.inside(func(in *netlink.Handle, eth0 netlink.Link) error {
		return errors.Join(do(in, eth0), n.waitForCarrier(h))
	})
	if err != nil {
		return fmt.Errorf("%s eth0 of %s: %w", what, name, err)
	}
	return nil
}

// inside calls the callback with a netlink handle in the host's network namespace and with the
// host's eth0.
func (h *host) inside(do func(*netlink.Handle, netlink.Link) error) error {
	if h.init == nil {
		return errors.New("the host is powered off")
	}
	in, err := netlink.NewHandleAt(h.net)
	if err != nil {
		return err
	}
	defer in.Close()
	eth0, err := in.LinkByName("eth0")
	if err != nil {
		return err
	}
	return do(in, eth0)
}

// Drop randomly drops the given fraction (0 to 1) of the packets to and from a host. It replaces
// the fraction set by an earlier call.
func (n *Net) Drop(name string, share float64) error {
	if share < 0 || share > 1 {
		return fmt.Errorf("drop %v of the packets of %s: want 0 to 1", share, name)
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.host(name).drop = share
	if err := n.syncRules(); err != nil {
		return fmt.Errorf("drop packets of %s: %w", name, err)
	}
	return nil
}

const (
	// paceBurst is the number of bytes that a paced link delivers at once. It has room for only one
	// full packet.
	paceBurst = 1600
	// paceQueue limits the bytes that wait for a paced link. It is large, so that the link delays
	// packets and does not drop them.
	paceQueue = 4 << 20
)

// Pace delivers the packets to a running host one by one, at the given rate, until the host is
// powered off. Without it, a host gets up to 64 KiB at once, which hides the cost of waking up for
// each packet. The link has no round-trip time, and the opposite direction has no limit.
func (n *Net) Pace(name string, bitsPerSecond uint64) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	link, err := n.links.LinkByName(n.host(name).port)
	if err == nil {
		rate := bitsPerSecond / 8
		err = n.links.QdiscReplace(&netlink.Tbf{
			QdiscAttrs: netlink.QdiscAttrs{LinkIndex: link.Attrs().Index, Parent: netlink.HANDLE_ROOT},
			Rate:       rate, Limit: paceQueue, Buffer: netlink.Xmittime(rate, paceBurst),
		})
	}
	if err != nil {
		return fmt.Errorf("pace the link of %s: %w", name, err)
	}
	return nil
}

// CutOneWay drops all IP packets from one host to another, regardless of their source address. The
// opposite direction and ARP keep working.
func (n *Net) CutOneWay(from, to string) error {
	n.host(from)
	n.host(to)
	n.mu.Lock()
	defer n.mu.Unlock()
	n.oneWay[[2]string{from, to}] = true
	if err := n.syncRules(); err != nil {
		return fmt.Errorf("block packets from %s to %s: %w", from, to, err)
	}
	return nil
}

// dropResolution is the range of the random number that decides whether a packet is dropped.
const dropResolution = 10000

// syncRules atomically replaces the fabric's nftables rules.
func (n *Net) syncRules() error {
	conn, err := nftables.New(nftables.WithNetNSFd(int(n.fabricNS)))
	if err != nil {
		return err
	}
	family := nftables.TableFamilyINet
	if n.fabric.Shape.isSwitched() {
		family = nftables.TableFamilyBridge
	}
	table := conn.AddTable(&nftables.Table{Family: family, Name: "hosts"})
	conn.FlushTable(table)
	chain := conn.AddChain(&nftables.Chain{
		Name: "forward", Table: table, Type: nftables.ChainTypeFilter,
		Hooknum: nftables.ChainHookForward, Priority: nftables.ChainPriorityFilter,
	})
	drop := func(match ...[]expr.Any) {
		exprs := append(slices.Concat(match...), &expr.Verdict{Kind: expr.VerdictDrop})
		conn.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: exprs})
	}
	from := func(h *host) []expr.Any { return port(expr.MetaKeyIIFNAME, h) }
	to := func(h *host) []expr.Any { return port(expr.MetaKeyOIFNAME, h) }
	for way := range n.oneWay {
		drop(from(n.hosts[way[0]]), to(n.hosts[way[1]]), notARP())
	}
	for _, h := range n.hosts {
		if n.fabric.Shape.filtersEth0() {
			drop(from(h), foreignSource(h.addr.Addr()))
			drop(to(h), foreignDestination(h.addr.Addr()))
		}
		if n.fabric.Shape == TwoNICs {
			drop(namePrefix(expr.MetaKeyIIFNAME, h.publicPort()), foreignSource(h.publicAddress()))
			drop(namePrefix(expr.MetaKeyOIFNAME, h.publicPort()), foreignDestination(h.publicAddress()))
		}
		if h.drop > 0 {
			drop(from(h), random(h.drop))
			drop(to(h), random(h.drop))
		}
	}
	for _, r := range n.firewall {
		conn.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: n.compile(r)})
	}
	return conn.Flush()
}

// port matches all ports of a host.
func port(key expr.MetaKey, h *host) []expr.Any { return namePrefix(key, h.port) }

// namePrefix matches the devices whose names begin with the prefix.
func namePrefix(key expr.MetaKey, prefix string) []expr.Any {
	return []expr.Any{&expr.Meta{Key: key, Register: 1}, &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte(prefix)}}
}

func foreignSource(own netip.Addr) []expr.Any { return foreignAddress(own, 12, 8) }

func foreignDestination(own netip.Addr) []expr.Any { return foreignAddress(own, 16, 24) }

// foreignAddress matches the packets of own's IP version that have another address at the given
// offset of their header.
func foreignAddress(own netip.Addr, offsetIPv4, offsetIPv6 uint32) []expr.Any {
	protocol, offset := uint16(unix.ETH_P_IP), offsetIPv4
	if own.Is6() {
		protocol, offset = unix.ETH_P_IPV6, offsetIPv6
	}
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyPROTOCOL, Register: 1},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: binaryutil.BigEndian.PutUint16(protocol)},
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: offset, Len: uint32(own.BitLen() / 8)},
		&expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: own.AsSlice()},
	}
}

func notARP() []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyPROTOCOL, Register: 1},
		&expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: binaryutil.BigEndian.PutUint16(unix.ETH_P_ARP)},
	}
}

// random returns nftables expressions that match each packet with the given probability.
func random(share float64) []expr.Any {
	return []expr.Any{
		&expr.Numgen{Register: 1, Modulus: dropResolution, Type: unix.NFT_NG_RANDOM},
		// nftables compares registers byte by byte, so convert the number to big-endian.
		&expr.Byteorder{SourceRegister: 1, DestRegister: 1, Op: expr.ByteorderHton, Len: 4, Size: 4},
		&expr.Cmp{Op: expr.CmpOpLt, Register: 1, Data: binary.BigEndian.AppendUint32(nil, uint32(share*dropResolution))},
	}
}
