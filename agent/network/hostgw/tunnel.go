package hostgw

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"syscall"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/network"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/sys/netdump"
)

// The tunnel is one VXLAN device. For each other node, the kernel has three entries:
//   - a route from the node's pod CIDR to a next hop, which is the first address of that CIDR
//   - a neighbor entry from the next hop to the MAC address of the node's device
//   - an entry in the forwarding database (FDB) from that MAC address to the node's address and its
//     VXLAN network identifier (VNI)
//
// The MAC address and the VNI follow from the pod CIDR. The device learns nothing, and needs no
// process.

const (
	// tunnelHeaders is the size of the outer IPv4, UDP and VXLAN headers and the inner Ethernet
	// header, in bytes.
	tunnelHeaders = 50
	// ethernetMTU limits the outer packets. A card may allow larger ones, but a router between two
	// nodes rarely does.
	ethernetMTU = 1500
	// The kernel chooses the outer source port by the inner connection, and each port costs an
	// entry in conntrack and in a cloud's firewall. A small range limits those entries, and still
	// spreads the traffic over the queues of a card.
	firstSourcePort, sourcePorts = 61000, 256
	// tunnelTestPort is the TCP port to which TestTunnel connects. A rule of the other node answers
	// with a reset.
	tunnelTestPort = 9
	// tunnelTestTimeout allows for the loss of one packet.
	tunnelTestTimeout = 3 * time.Second
)

// vxlan has the settings of a VXLAN device. If one differs, the device is replaced.
type vxlan struct {
	mac       [6]byte
	vni, port int
	// source is the outer source address. If it is the zero Addr, the route to each node chooses
	// one.
	source netip.Addr
}

// neighbor is an entry of the tunnel in the neighbor table or in the FDB.
type neighbor struct {
	inFDB bool
	ip    netip.Addr
	mac   [6]byte
	// vni is 0 in the neighbor table.
	vni int
}

func tunnelMAC(pods netip.Prefix) [6]byte {
	return [6]byte(append([]byte{0x0a, 0x79}, pods.Addr().AsSlice()...))
}

// vniOf returns the VNI with which a node receives. Each node has its own, so that two agents on
// one machine can share the UDP port.
func vniOf(pods netip.Prefix) int {
	return int(binary.BigEndian.Uint32(pods.Addr().AsSlice()) >> 8)
}

// tunnelTestAddress returns the only address of a pod CIDR that is reached through a tunnel in
// standby. No pod gets it.
func tunnelTestAddress(pods netip.Prefix) netip.Addr { return selfTestAddress(pods, 1).Next() }

func tunnelMTU(carrierMTU int) int {
	if carrierMTU == 0 {
		carrierMTU = ethernetMTU
	}
	return min(carrierMTU, ethernetMTU) - tunnelHeaders
}

// vxlan returns the settings that the tunnel's device should have.
func (w *desired) vxlan(s *observed) vxlan {
	want := vxlan{mac: tunnelMAC(w.cluster.Own), vni: vniOf(w.cluster.Own), port: spec.TunnelPort}
	// The other nodes accept only this node's address, but a route would choose the first address
	// of a card. So the device is bound to the address, unless the machine lacks it, as behind NAT.
	// A bound device stays bound, because the address of a VPN comes and goes.
	device, _ := s.link(w.tunnel)
	if s.local(w.self) || device.vxlan.source == w.self {
		want.source = w.self
	}
	return want
}

// planTunnel maintains the tunnel's device and its entries for the peers. It reports whether routes
// can use the device.
func planTunnel(w *desired, s *observed, peers []Node) (steps []step, usable bool) {
	device, exists := s.link(w.tunnel)
	wanted := w.cluster.Tunnel != TunnelOff
	if !exists {
		// The device accepts packets from any sender, so it is created only after the kernel has
		// the filter.
		if wanted && s.hasRules(w) {
			steps = append(steps, step{do: addTunnel, link: w.tunnel, vxlan: w.vxlan(s)})
		}
		return steps, false
	}
	if !wanted || !device.up || device.vxlan != w.vxlan(s) {
		return []step{{do: deleteLink, link: w.tunnel}}, false
	}
	if mtu := tunnelMTU(w.carrierMTU); device.mtu != mtu {
		steps = append(steps, step{do: setMTU, link: w.tunnel, mtu: mtu})
	}
	// The device's address is the source of what the node itself sends through the tunnel.
	at := gatewayOf(w.cluster.Own)
	if w.cluster.Tunnel == TunnelStandby {
		at = tunnelTestAddress(w.cluster.Own)
	}
	steps = append(steps, planAddress(s, w.tunnel, singleIP(at))...)
	return append(steps, planNeighbors(w, s, peers)...), true
}

func planNeighbors(w *desired, s *observed, peers []Node) (steps []step) {
	var want []neighbor
	for _, n := range peers {
		want = append(want,
			neighbor{ip: n.Pods.Addr(), mac: tunnelMAC(n.Pods)},
			neighbor{inFDB: true, ip: n.Address, mac: tunnelMAC(n.Pods), vni: vniOf(n.Pods)})
	}
	for _, entry := range without(s.neighbors, want) {
		steps = append(steps, step{do: deleteNeighbor, link: w.tunnel, neighbor: entry})
	}
	for _, entry := range without(want, s.neighbors) {
		steps = append(steps, step{do: setNeighbor, link: w.tunnel, neighbor: entry})
	}
	return steps
}

// without returns the elements of all that are not in others, in linear time.
func without[T comparable](all, others []T) []T {
	isOther := make(map[T]bool, len(others))
	for _, element := range others {
		isOther[element] = true
	}
	return slices.DeleteFunc(slices.Clone(all), func(element T) bool { return isOther[element] })
}

func tunnelRoutes(w *desired, peers []Node) (routes []route) {
	for _, n := range peers {
		to := n.Pods
		if w.cluster.Tunnel == TunnelStandby {
			to = singleIP(tunnelTestAddress(n.Pods))
		}
		routes = append(routes, route{net: to, via: n.Pods.Addr(), link: w.tunnel, ours: true})
	}
	return routes
}

// addTunnel creates the device. It is bound to no link, so it follows policy routes, and survives
// the restart of a VPN.
func (k *kernel) addTunnel(name string, want vxlan) error {
	attrs := netlink.NewLinkAttrs()
	attrs.Name = name
	attrs.Flags = net.FlagUp
	// systemd replaces a MAC address that the kernel has chosen, so the device must have its
	// address from the start.
	attrs.HardwareAddr = want.mac[:]
	return explainTunnelError(k.handle.LinkAdd(&netlink.Vxlan{
		LinkAttrs: attrs, VxlanId: want.vni, Port: want.port, SrcAddr: want.source.AsSlice(), UDPCSum: true,
		PortLow: firstSourcePort, PortHigh: firstSourcePort + sourcePorts,
	}))
}

func explainTunnelError(err error) error {
	const alternative = `or give the coordinator the setting "pod-network: direct"`
	switch {
	case err == nil:
		return nil
	case errors.Is(err, unix.EOPNOTSUPP):
		return fmt.Errorf("the kernel has no VXLAN: install its module vxlan, %s", alternative)
	case errors.Is(err, unix.EADDRINUSE):
		return fmt.Errorf("another program uses the tunnel's UDP port %d: stop it, %s", spec.TunnelPort, alternative)
	}
	return fmt.Errorf("the VXLAN device can't be created (%w): repair that, %s", err, alternative)
}

func vxlanOf(l netlink.Link) (v vxlan) {
	if device, ok := l.(*netlink.Vxlan); ok {
		copy(v.mac[:], device.HardwareAddr)
		v.vni = device.VxlanId
		v.port = device.Port
		v.source, _ = netip.AddrFromSlice(device.SrcAddr.To4())
	}
	return v
}

// neighbors returns the permanent entries of a link in the neighbor table and the FDB.
func (k *kernel) neighbors(index int) (out []neighbor, err error) {
	for _, family := range []int{unix.AF_INET, unix.AF_BRIDGE} {
		entries, err := netdump.Complete(func() ([]netlink.Neigh, error) { return k.handle.NeighList(index, family) })
		if err != nil {
			return nil, err
		}
		for _, e := range entries {
			if e.State&netlink.NUD_PERMANENT == 0 {
				continue
			}
			entry := neighbor{inFDB: family == unix.AF_BRIDGE, vni: e.VNI}
			entry.ip, _ = netip.AddrFromSlice(e.IP.To4())
			copy(entry.mac[:], e.HardwareAddr)
			out = append(out, entry)
		}
	}
	return out, nil
}

func (n neighbor) on(l netlink.Link) *netlink.Neigh {
	entry := &netlink.Neigh{LinkIndex: l.Attrs().Index, State: netlink.NUD_PERMANENT, IP: n.ip.AsSlice(), HardwareAddr: n.mac[:], VNI: n.vni}
	if n.inFDB {
		entry.Family = unix.AF_BRIDGE
		entry.Flags = netlink.NTF_SELF
	}
	return entry
}

// TestTunnel sends a TCP packet through the tunnel to the node with the given pod CIDR, and waits
// up to 3 s for the answer to come the same way. Both nodes must be in TunnelStandby. The test does
// not need the direct routes to work. The error is a message for the user.
// For a node on this machine, such as the node itself, the test passes if the device exists.
func (n *Network) TestTunnel(ctx context.Context, pods netip.Prefix) error {
	if !pods.Addr().Is4() {
		return fmt.Errorf("pod cidr %s: must be an IPv4 network", pods)
	}
	n.kernelMu.Lock()
	setupErr := n.tunnelErr
	routes, _ := n.kernel.handle.RouteGet(tunnelTestAddress(pods).AsSlice())
	n.kernelMu.Unlock()
	onThisMachine := len(routes) > 0 && routes[0].Type == unix.RTN_LOCAL
	if setupErr != nil || onThisMachine {
		return setupErr
	}
	// Until the tunnel is set up, the packet would take a direct route, and could get a reset too.
	// So bind the socket to the device.
	dialer := net.Dialer{Timeout: tunnelTestTimeout, Control: func(_, _ string, socket syscall.RawConn) error {
		var bindErr error
		err := socket.Control(func(fd uintptr) { bindErr = unix.BindToDevice(int(fd), n.names.tunnel) })
		return errors.Join(err, bindErr)
	}}
	err := network.InNamespace(n.kernel.ns, func() error {
		conn, err := dialer.DialContext(ctx, "tcp4", netip.AddrPortFrom(tunnelTestAddress(pods), tunnelTestPort).String())
		if err != nil {
			return err
		}
		return conn.Close()
	})
	switch {
	case err == nil, errors.Is(err, unix.ECONNREFUSED):
		return nil
	case errors.Is(err, unix.ENODEV):
		return errors.New("the tunnel is not set up yet")
	}
	return fmt.Errorf("no answer at UDP port %d", spec.TunnelPort)
}
