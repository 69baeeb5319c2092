package setup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	podnetwork "github.com/musterhq/muster/agent/network"
	"github.com/musterhq/muster/agent/network/nft"
	"github.com/musterhq/muster/coordinator/network/servicenet"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/sys/localaddr"
	"github.com/musterhq/muster/internal/sys/netdump"
)

// directRemedy is the alternative to a tunnel.
const directRemedy = `set "pod-network: direct" in the coordinator's settings, if one switch connects all nodes`

// plannedNetwork returns the network that "muster init" would create with this machine's settings.
func (m *machine) plannedNetwork() *agentv1.GetNetworkReportResponse {
	settings := m.settings[coordinator]
	services := settings["service-cidr"]
	if _, err := netip.ParsePrefix(services); err != nil {
		services = servicenet.Default
	}
	return &agentv1.GetNetworkReportResponse{
		PodNetwork: cmp.Or(settings["pod-network"], string(spec.PodNetworkVXLAN)), PodCidr: settings["pod-cidr"], ServiceCidr: services,
	}
}

// networkChecks returns the checks of what pods and Services need from this machine's network. They
// depend on the cluster's settings.
func (m *machine) networkChecks(ctx context.Context, cluster *agentv1.GetNetworkReportResponse) []check {
	ip, _ := m.findAddress(ctx) // checkAddress reports the error
	wanted := m.runsPods() && m.settings[agent]["network"] != spec.NetworkNone
	applies := wanted && !ip.Is6() && !ip.IsLoopback()
	tunnel := applies && cluster.GetPodNetwork() == string(spec.PodNetworkVXLAN)
	direct := applies && cluster.GetPodNetwork() == string(spec.PodNetworkDirect)
	return []check{
		{"pod network", wanted, func(context.Context) *problem { return checkIPv4(ip) }},
		{"pod-cidr", applies, func(context.Context) *problem { return checkCIDR("pod-cidr", cluster.GetPodCidr(), cluster.GetPeers()) }},
		{"service-cidr", applies, func(context.Context) *problem {
			return checkCIDR("service-cidr", cluster.GetServiceCidr(), cluster.GetPeers())
		}},
		{"tunnel", tunnel, checkVXLAN},
		{"tunnel port", tunnel, checkTunnelPort},
		{"firewall", tunnel, func(ctx context.Context) *problem {
			if m.checkFirewall(ctx) != nil {
				return nil // the checks of the machine report that
			}
			return m.checkRules(ctx, []port{{"udp", spec.TunnelPort}})
		}},
		{"direct routes", direct, func(context.Context) *problem { return checkDirect(ip, cluster.GetPeers()) }},
	}
}

func checkIPv4(ip netip.Addr) *problem {
	if !ip.Is6() {
		return nil
	}
	return warns("give the machines IPv4 addresses, for example with WireGuard, and pass them with --advertise",
		"this machine has the IPv6 address %s, but the pod network needs IPv4: pods share the node's ports, so a second replica on "+
			"one node can't listen, and cluster IPs and node ports don't work", ip)
}

// network is the destination of one of the machine's IPv4 routes.
type network struct {
	prefix netip.Prefix
	// attached is true if the machine has an address in the network.
	attached bool
}

// readNetworks returns the machine's addresses and routes, without muster's own. It reads all
// tables, because VPNs use their own.
func readNetworks() (all []network, err error) {
	links, err := netdump.Complete(netlink.LinkList)
	if err != nil {
		return nil, err
	}
	own := map[int]bool{}
	for _, link := range links {
		own[link.Attrs().Index] = strings.HasPrefix(link.Attrs().Name, nft.BridgePrefix)
	}
	routes, err := netdump.Complete(func() ([]netlink.Route, error) {
		return netlink.RouteListFiltered(netlink.FAMILY_V4, &netlink.Route{Table: unix.RT_TABLE_UNSPEC}, netlink.RT_FILTER_TABLE)
	})
	for _, r := range routes {
		prefix, _ := netip.ParsePrefix(r.Dst.String())
		isOwn := own[r.LinkIndex] || r.Protocol == localaddr.PodRouteProtocol || r.Protocol == localaddr.ServiceRouteProtocol
		if prefix.IsValid() && !isOwn && !prefix.Addr().IsLoopback() {
			all = append(all, network{prefix, r.Protocol == unix.RTPROT_KERNEL})
		}
	}
	return all, err
}

// checkCIDR fails if the machine or another node uses addresses in the range that a setting gives
// to pods or Services.
func checkCIDR(setting, value string, peers []string) *problem {
	cidr, _ := netip.ParsePrefix(value) // an unknown range overlaps nothing
	remedy := "set another " + setting + " in the coordinator's settings, or renumber that network"
	networks, err := readNetworks()
	if err != nil {
		return warns(`compare "ip route" with `+value, "cannot read the routes: %v", err)
	}
	for _, n := range networks {
		// A wider route, such as the default route, does no harm, because muster's routes are more
		// specific.
		competes := n.attached || n.prefix.Bits() >= cidr.Bits()
		if competes && n.prefix.Overlaps(cidr) {
			return fails(remedy, "%s overlaps this machine's route to %s", cidr, n.prefix)
		}
	}
	for _, peer := range peers {
		if ip, _ := netip.ParseAddr(peer); cidr.Contains(ip) {
			return fails(remedy, "%s contains the node at %s", cidr, ip)
		}
	}
	return nil
}

// checkVXLAN creates a VXLAN device in a new network namespace, because only that loads the
// kernel's module.
func checkVXLAN(context.Context) *problem {
	own, err := netns.Get()
	if err != nil {
		return warns("mount /proc", "cannot test VXLAN: %v", err)
	}
	defer own.Close()
	return vxlanProblem(podnetwork.InNamespace(own, func() error {
		scratch, err := netns.New()
		if err != nil {
			return unix.EPERM // the agent can't create namespaces either
		}
		defer scratch.Close()
		attrs := netlink.LinkAttrs{Name: nft.BridgePrefix + "test"}
		return netlink.LinkAdd(&netlink.Vxlan{LinkAttrs: attrs, VxlanId: 1, Port: spec.TunnelPort})
	}))
}

// vxlanProblem explains the result of creating a VXLAN device.
func vxlanProblem(err error) *problem {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, unix.EPERM):
		return warns("give muster the capabilities NET_ADMIN and SYS_ADMIN", "muster may not create network devices, which the pod network needs")
	}
	p := fails("install the kernel's module vxlan, or "+directRemedy, "the kernel can't create a VXLAN device: %v", err)
	p.permanent = true
	return p
}

func checkTunnelPort(context.Context) *problem {
	socket, err := net.ListenUDP("udp4", &net.UDPAddr{Port: spec.TunnelPort})
	if err == nil {
		socket.Close()
		return nil
	}
	// A device has the port only while it is up. If the links can't be read, the port counts as
	// taken.
	links, _ := netdump.Complete(netlink.LinkList)
	if slices.ContainsFunc(links, func(l netlink.Link) bool {
		return l.Type() == "vxlan" && strings.HasPrefix(l.Attrs().Name, nft.BridgePrefix) && l.Attrs().Flags&net.FlagUp != 0
	}) {
		return nil
	}
	return fails(fmt.Sprintf(`stop the program that "ss -ulnp sport = %d" shows, or %s`, spec.TunnelPort, directRemedy), "%v", err)
}

// checkDirect looks for a router between this machine and the other nodes. A router does not know
// the addresses of pods.
func checkDirect(own netip.Addr, peers []string) *problem {
	const remedy = `set "pod-network: vxlan" in the coordinator's settings`
	for _, peer := range peers {
		routes, _ := netlink.RouteGet(net.ParseIP(peer)) // the tests of paths report a node without a route
		if len(routes) > 0 && routes[0].Gw != nil {
			return fails(remedy, "the node at %s is behind the router %s, so direct routes can't reach its pods", peer, routes[0].Gw)
		}
	}
	networks, _ := readNetworks() // checkCIDR reports the error
	hasNeighbours := slices.ContainsFunc(networks, func(n network) bool {
		return n.attached && n.prefix.Contains(own) && !n.prefix.IsSingleIP()
	})
	if len(peers) == 0 && own.IsValid() && !hasNeighbours {
		return warns(remedy, "%s shares no segment with other machines, so direct routes won't reach the pods of other nodes", own)
	}
	return nil
}
