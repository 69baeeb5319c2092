package simhost

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"

	"github.com/vishvananda/netns"
)

// Shape is a model of one kind of network. In the addresses below, N is the number of a host,
// from 1.
type Shape string

const (
	// Flat is a switch that passes every packet, as in an office. A host has 10.80.0.N/24.
	Flat Shape = "flat"
	// Filtered is like Flat, but a host sends and receives IPv4 packets only with its own address,
	// as at AWS or in OpenStack.
	Filtered Shape = "filtered"
	// Routed gives a host 10.80.0.N/32 behind a router that filters in the same way, as at GCP or
	// Hetzner.
	Routed Shape = "routed"
	// Zones is like Routed, but each host has a subnet of its own, and the address 10.80.N.1/24.
	Zones Shape = "zones"
	// TwoNICs is like Flat, with a second card on a filtered public segment. That card, pub0, has
	// 203.0.113.N/24 and the default route.
	TwoNICs Shape = "two_nics"
	// TwoNICsOpen is like TwoNICs, but the public segment passes every packet.
	TwoNICsOpen Shape = "two_nics_open"
	// NAT is like Zones, but other hosts see and reach a host only as 203.0.113.N. The router
	// translates this address.
	NAT Shape = "nat"
	// WireGuard adds a mesh to Zones. Its device, wg0, has 10.100.0.N/24 and an MTU of 1420.
	WireGuard Shape = "wireguard"
	// Tailscale is like WireGuard, with the settings of Tailscale: 100.64.0.N/32, an MTU of 1280,
	// and routes in the table 52.
	Tailscale Shape = "tailscale"
	// IPv6 is like Zones without IPv4. A host has fd80:N::1/64.
	IPv6 Shape = "ipv6"
)

// Shapes returns all shapes.
func Shapes() []Shape {
	return []Shape{Flat, Filtered, Routed, Zones, TwoNICs, TwoNICsOpen, NAT, WireGuard, Tailscale, IPv6}
}

func (s Shape) hasPublicCard() bool { return s == TwoNICs || s == TwoNICsOpen }

func (s Shape) hasMesh() bool { return s == WireGuard || s == Tailscale }

// isSwitched reports whether a bridge connects the hosts. Otherwise a router does.
func (s Shape) isSwitched() bool { return s == Flat || s == Filtered || s.hasPublicCard() }

// filtersEth0 reports whether eth0 can use only its own address.
func (s Shape) filtersEth0() bool { return s != Flat && !s.hasPublicCard() }

// addresses returns the address of eth0 and the gateway for the host with the given number.
func (s Shape) addresses(number byte) (eth0 netip.Prefix, gateway netip.Addr) {
	switch {
	case s.isSwitched():
		return netip.PrefixFrom(ipv4(10, 80, 0, number), 24), ipv4(10, 80, 0, 254)
	case s == Routed:
		return netip.PrefixFrom(ipv4(10, 80, 0, number), 32), ipv4(10, 80, 0, 254)
	case s == IPv6:
		return netip.MustParsePrefix(fmt.Sprintf("fd80:%d::1/64", number)), netip.MustParseAddr(fmt.Sprintf("fd80:%d::fe", number))
	default:
		return netip.PrefixFrom(ipv4(10, 80, number, 1), 24), ipv4(10, 80, number, 254)
	}
}

func ipv4(a, b, c, d byte) netip.Addr { return netip.AddrFrom4([4]byte{a, b, c, d}) }

func (h *host) publicAddress() netip.Addr { return ipv4(203, 0, 113, h.number) }

// gatewayMAC is the address of the router on all its links.
var gatewayMAC = net.HardwareAddr{2, 0, 0, 0, 0, 254}

// Fabric describes the network between the hosts. It has no way out: packets for other addresses
// vanish.
type Fabric struct {
	Shape Shape
	// MTU is the MTU of each host's link in bytes, by default 1500. HostMTU overrides it for the
	// named hosts. A router answers a packet that is too large for the receiver with ICMP. A switch
	// does not.
	MTU     int
	HostMTU map[string]int
	// Delays allows Net.SetDelay. All frames of eth0 then pass through this process, which costs
	// CPU time.
	Delays bool
	// StrictReversePath sets rp_filter to 1 on the hosts.
	StrictReversePath bool
	// DefaultRoute gives the hosts of Flat and Filtered a default route. Those of other shapes
	// always have one.
	DefaultRoute bool
}

func (f Fabric) mtu(h *host) int { return cmp.Or(f.HostMTU[h.name], f.MTU, 1500) }

func (f Fabric) hasDefaultRoute() bool {
	isOptional := f.Shape == Flat || f.Shape == Filtered
	return f.DefaultRoute || !isOptional
}

// CheckPrograms returns an error if a program that the fabric needs is missing.
func (f Fabric) CheckPrograms() error {
	var programs []string
	if f.hasDefaultRoute() {
		programs = append(programs, "ip")
	}
	if f.Shape == NAT {
		programs = append(programs, "nft")
	}
	if f.Shape.hasMesh() {
		programs = append(programs, "wireguard-go", "wg")
	}
	for _, program := range programs {
		if _, err := exec.LookPath(program); err != nil {
			return fmt.Errorf("the shape %s: %w", f.Shape, err)
		}
	}
	return nil
}

func (f Fabric) validate(hosts []string) error {
	if !slices.Contains(Shapes(), f.Shape) {
		return fmt.Errorf("shape %q: must be one of %v", f.Shape, Shapes())
	}
	for name := range f.HostMTU {
		if !slices.Contains(hosts, name) {
			return fmt.Errorf("the MTU of %s: no such host", name)
		}
	}
	return nil
}

// createRouter makes the fabric's namespace a router.
func (n *Net) createRouter() error {
	family, forwarding := "0.0.0.0/0", "ipv4/ip_forward"
	if n.fabric.Shape == IPv6 {
		family, forwarding = "::/0", "ipv6/conf/all/forwarding"
	}
	// The route to a host disappears with its link. Without the black hole, the router would report
	// each power loss with ICMP.
	err := errors.Join(enableSysctl(n.fabricNS, forwarding), runIP(n.fabricNS, "link set lo up", "route add blackhole "+family))
	if err != nil || n.fabric.Shape != NAT {
		return err
	}
	rules := []string{
		"add table ip nat",
		"add chain ip nat in { type filter hook prerouting priority raw; }",
		"add chain ip nat out { type filter hook postrouting priority filter; }",
	}
	for _, h := range n.hosts {
		local, public := h.addr.Addr(), h.publicAddress()
		rules = append(rules,
			fmt.Sprintf("add rule ip nat in ip daddr %s drop", local),
			fmt.Sprintf("add rule ip nat in ip daddr %s ip daddr set %s accept", public, local),
			fmt.Sprintf("add rule ip nat out ip saddr %s ip saddr set %s", local, public))
	}
	return runScript(n.fabricNS, exec.Command("nft", "-f", "-"), rules)
}

// routeToHost configures the router's end of a host's link, which must be up.
func (n *Net) routeToHost(h *host) error {
	if n.fabric.Shape.isSwitched() {
		return nil
	}
	return runIP(n.fabricNS,
		fmt.Sprintf("address replace %s dev %s nodad", h.gateway, h.port),
		fmt.Sprintf("neighbour replace %s dev %s lladdr %s", h.addr.Addr(), h.port, h.mac),
		fmt.Sprintf("route replace %s dev %s", h.addr.Addr(), h.port))
}

// addDefaultRoute gives a host its default route, if the fabric has one.
func (n *Net) addDefaultRoute(h *host) error {
	if !n.fabric.hasDefaultRoute() {
		return nil
	}
	card, gateway := "eth0", h.gateway
	if n.fabric.Shape.hasPublicCard() {
		card, gateway = "pub0", ipv4(203, 0, 113, 254)
	}
	return runIP(h.net,
		fmt.Sprintf("neighbour replace %s dev %s lladdr %s", gateway, card, gatewayMAC),
		fmt.Sprintf("route replace %s dev %s", gateway, card),
		fmt.Sprintf("route replace default via %s", gateway))
}

// addPublicCard connects a host to the public segment.
func (n *Net) addPublicCard(h *host) error {
	err := runIP(n.fabricNS,
		fmt.Sprintf("link add %s master %s type veth peer name pub0 netns %d", h.publicPort(), publicBridge, h.init.Process.Pid))
	if err != nil {
		return err
	}
	return runIP(h.net,
		fmt.Sprintf("address add %s/24 dev pub0", h.publicAddress()),
		fmt.Sprintf("link set pub0 address 02:01:00:00:00:%02x up", h.number))
}

// runIP runs commands of the program ip in a network namespace.
func runIP(ns netns.NsHandle, commands ...string) error {
	return runScript(ns, exec.Command("ip", "-batch", "-"), commands)
}

// runScript runs cmd in a network namespace, with the lines as its input.
func runScript(ns netns.NsHandle, cmd *exec.Cmd, lines []string) error {
	cmd.Stdin = strings.NewReader(strings.Join(lines, "\n") + "\n")
	return inNamespace(ns, func() error {
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("%s with %q: %w: %s", cmd, lines, err, out)
		}
		return nil
	})
}

// enableSysctl sets a file below /proc/sys/net to 1 in a network namespace.
func enableSysctl(ns netns.NsHandle, name string) error {
	return inNamespace(ns, func() error { return os.WriteFile("/proc/sys/net/"+name, []byte("1"), 0) })
}

func inNamespace(ns netns.NsHandle, f func() error) error {
	return onThread(func() error {
		if err := netns.Set(ns); err != nil {
			return err
		}
		return f()
	})
}
