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

// createBridge creates the bridge in a new network namespace.
func (n *Net) createBridge() (err error) {
	err = onThread(func() (err error) {
		if err = unix.Unshare(unix.CLONE_NEWNET); err == nil {
			n.bridgeNS, err = netns.Get()
		}
		return err
	})
	if err != nil {
		return err
	}
	bridge := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: "bridge"}}
	if n.links, err = netlink.NewHandleAt(n.bridgeNS); err == nil {
		if err = n.links.LinkAdd(bridge); err == nil {
			err = n.links.LinkSetUp(bridge)
		}
		if err != nil {
			n.links.Close()
		}
	}
	if err != nil {
		return errors.Join(err, n.bridgeNS.Close())
	}
	n.bridge = bridge.Index
	return nil
}

// plug connects a newly booted host to the bridge, with the same addresses and link state as before.
func (n *Net) plug(h *host) error {
	veth := &netlink.Veth{
		LinkAttrs: netlink.LinkAttrs{Name: h.port, MasterIndex: n.bridge},
		PeerName:  "eth0", PeerNamespace: netlink.NsFd(h.net),
		PeerHardwareAddr: h.mac,
	}
	if err := n.links.LinkAdd(veth); err != nil {
		return fmt.Errorf("add the veth pair: %w", err)
	}
	return h.inside(func(in *netlink.Handle, eth0 netlink.Link) error {
		lo, err := in.LinkByName("lo")
		if err != nil {
			return err
		}
		return errors.Join(in.LinkSetUp(lo), in.AddrAdd(eth0, inet(h.addr)), in.LinkSetUp(eth0), n.addNeighbours(h, in, eth0), n.syncPort(h))
	})
}

// addNeighbours adds an ARP entry to h for every other host.
func (n *Net) addNeighbours(h *host, in *netlink.Handle, eth0 netlink.Link) error {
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
	return &netlink.Addr{IPNet: &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), 32)}}
}

// SetAddress changes a host's IP address, like a new DHCP lease. The address must be an unused one in the bridge's subnet.
func (n *Net) SetAddress(name, to string) error {
	addr, err := netip.ParseAddr(to)
	if err != nil || !network.Contains(addr) {
		return fmt.Errorf("set the address of %s to %q: must be in %s", name, to, network)
	}
	return n.withEth0(name, "change the address of", func(in *netlink.Handle, eth0 netlink.Link) error {
		h := n.host(name)
		was := n.host(name).addr
		h.addr = netip.PrefixFrom(addr, was.Bits())
		if err := errors.Join(in.AddrDel(eth0, inet(was)), in.AddrAdd(eth0, inet(h.addr))); err != nil {
			return err
		}
		if err := n.addNeighbours(h, in, eth0); err != nil { // the kernel dropped the ARP entries together with the old address
			return err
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

// updateNeighbour updates the ARP table of h after another host has changed its address. The last argument is that host's
// previous address.
func (h *host) updateNeighbour(other *host, was netip.Addr) error {
	return h.inside(func(in *netlink.Handle, eth0 netlink.Link) error {
		old := neighbour(eth0, other)
		old.IP = was.AsSlice()
		return errors.Join(in.NeighDel(old), in.NeighSet(neighbour(eth0, other)))
	})
}

// neighbour returns a permanent ARP entry for another host. The kernel allows only about 1,000 dynamic entries across all
// namespaces. Each host needs an entry for every other host, so dynamic entries would support only about 30 hosts.
func neighbour(eth0 netlink.Link, other *host) *netlink.Neigh {
	return &netlink.Neigh{
		LinkIndex: eth0.Attrs().Index, Family: unix.AF_INET, State: unix.NUD_PERMANENT, IP: other.addr.Addr().AsSlice(), HardwareAddr: other.mac,
	}
}

// unplug deletes the host's veth pair.
func (n *Net) unplug(h *host) error {
	link, err := n.links.LinkByName(h.port)
	if err != nil {
		return err
	}
	return n.links.LinkDel(link)
}

// carrierTimeout limits the wait for a link to become operational.
const carrierTimeout = 5 * time.Second

// Cut disconnects a host from the bridge until Heal is called. Traffic inside the host still works.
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

// syncPort sets the host's bridge port up or down, according to h.cut.
func (n *Net) syncPort(h *host) error {
	if h.init == nil {
		return nil // the host is off; Net.plug sets its bridge port up or down at boot
	}
	link, err := n.links.LinkByName(h.port)
	if err != nil {
		return err
	}
	if h.cut {
		return n.links.LinkSetDown(link)
	}
	if err := n.links.LinkSetUp(link); err != nil {
		return err
	}
	return n.waitForCarrier(h)
}

// waitForCarrier waits until both ends of a host's link are operational. Packets sent before then would be lost. It returns
// immediately if either end is administratively down.
func (n *Net) waitForCarrier(h *host) error {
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
			return fmt.Errorf("after %v the link is %v in the host and %v at the bridge", carrierTimeout, a.OperState, b.OperState)
		}
		time.Sleep(time.Millisecond)
	}
}

// LinkDown sets eth0 down inside a host, so the kernel deletes all routes through it. LinkUp restores only the subnet route.
func (n *Net) LinkDown(name string) error {
	return n.withEth0(name, "take down", (*netlink.Handle).LinkSetDown)
}

// LinkUp undoes LinkDown.
func (n *Net) LinkUp(name string) error {
	return n.withEth0(name, "bring up", (*netlink.Handle).LinkSetUp)
}

// withEth0 applies an operation to a host's eth0 while holding n.mu. It then waits until the link is operational. The second
// argument describes the operation in error messages.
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

// inside calls the callback with a netlink handle in the host's network namespace and with the host's eth0.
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

// Drop randomly drops the given fraction (0 to 1) of the packets to and from a host. It replaces the fraction set by an earlier call.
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
	// paceBurst is the number of bytes that a paced link delivers at once. It has room for only one full packet.
	paceBurst = 1600
	// paceQueue limits the bytes that wait for a paced link. It is large, so that the link delays packets and does not drop them.
	paceQueue = 4 << 20
)

// Pace delivers the packets to a running host one by one, at the given rate, until the host is powered off. Without it, a host gets
// up to 64 KiB at once, which hides the cost of waking up for each packet. The link has no round-trip time, and the opposite
// direction has no limit.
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

// CutOneWay drops all IP packets from one host to another, regardless of their source address. The opposite direction and ARP
// keep working.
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

// syncRules atomically replaces the bridge's nftables rules.
func (n *Net) syncRules() error {
	conn, err := nftables.New(nftables.WithNetNSFd(int(n.bridgeNS)))
	if err != nil {
		return err
	}
	table := conn.AddTable(&nftables.Table{Family: nftables.TableFamilyBridge, Name: "hosts"})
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

func port(key expr.MetaKey, h *host) []expr.Any {
	name := make([]byte, unix.IFNAMSIZ)
	copy(name, h.port)
	return []expr.Any{&expr.Meta{Key: key, Register: 1}, &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: name}}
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
