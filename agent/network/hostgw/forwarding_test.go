package hostgw

import (
	"slices"
	"testing"

	"github.com/vishvananda/netlink"
)

// plug connects a new machine at NETWORK.2 to a new link of the host. The machine's gateway is
// NETWORK.1, and it serves port 80.
func (h *host) plug(link, network string) *namespace {
	h.t.Helper()
	machine := newNamespace(h.t)
	attrs := netlink.NewLinkAttrs()
	attrs.Name = link
	if err := h.handle.LinkAdd(&netlink.Veth{LinkAttrs: attrs, PeerName: "eth0", PeerNamespace: netlink.NsFd(machine.ns)}); err != nil {
		h.t.Fatal(err)
	}
	h.up(link)
	machine.up("eth0")
	machine.address("eth0", network+".2/24")
	machine.route("0.0.0.0/0", network+".1")
	machine.serveTCP(":80")
	return machine
}

// betweenTwoNetworks starts a host with the given value of ip_forward and two cards. Both neighbors
// use it as their gateway.
func betweenTwoNetworks(t *testing.T, forwarding string) (h *host, private, public *namespace) {
	t.Helper()
	hosts, private := segment(t, 1)
	h = hosts[0]
	must(t, func() error { return h.do(func() error { return writeSysctl(forwardingFile, forwarding) }) })
	private.route("0.0.0.0/0", h.address)
	private.serveTCP(":80")
	public = h.plug("pub0", "203.0.113")
	h.namespace.address("pub0", "203.0.113.1/24")
	configure(t, hosts)
	return h, private, public
}

func TestTurningForwardingOnDoesNotMakeARouter(t *testing.T) {
	t.Parallel()
	h, private, public := betweenTwoNetworks(t, "0")
	h.pod("a").mustReach("192.0.2.99:80", "203.0.113.2:80")
	public.mustNotReach("192.0.2.99:80")
	private.mustNotReach("203.0.113.2:80")

	// The next agent finds forwarding on, and no table.
	h.stop()
	h.run("nft", "flush ruleset")
	public.mustReach("192.0.2.99:80")
	h.start()
	must(t, h.settled)
	public.mustNotReach("192.0.2.99:80")

	container := h.plug("veth1", "172.17.0")
	h.runIP("link add docker0 up type bridge")
	h.runIP("link set veth1 master docker0")
	h.namespace.address("docker0", "172.17.0.1/24")
	h.hook("ports", "nat hook prerouting priority -100; tcp dport 81 dnat to 172.17.0.2:80; tcp dport 82 dnat to 192.0.2.99:80")
	routedContainer := h.plug("ve-db", "172.18.0")
	h.namespace.address("ve-db", "172.18.0.1/24")
	behindNewCard := h.plug("eth2", "198.51.100")
	h.namespace.address("eth2", "198.51.100.1/24")
	must(t, h.settled)
	behindNewCard.mustNotReach("192.0.2.99:80")
	routedContainer.mustReach("192.0.2.99:80")
	container.mustReach("192.0.2.99:80", "203.0.113.2:80")
	public.mustReach("203.0.113.1:81", "203.0.113.1:82")

	h.stop()
	must(t, h.clean)
	container.mustReach("192.0.2.99:80")
}

func TestRemovalOfThePodNetworkLeavesNoRouter(t *testing.T) {
	t.Parallel()
	h, _, public := betweenTwoNetworks(t, "0")
	h.net.Leave()
	public.mustNotReach("192.0.2.99:80")
	configure(t, []*host{h})
	h.stop()
	must(t, h.clean)
	public.mustNotReach("192.0.2.99:80")
}

func TestMachineThatWasARouterStaysOne(t *testing.T) {
	t.Parallel()
	h, _, public := betweenTwoNetworks(t, "1")
	public.mustReach("192.0.2.99:80")
	h.stop()
	must(t, h.clean)
	public.mustReach("192.0.2.99:80")
}

func TestLinksOfVPNsAndContainersAreNoCards(t *testing.T) {
	s := &observed{links: []link{
		{name: "lo", kind: "device"},
		{name: "eno1", kind: "device"},
		{name: "eno1.4000", kind: "vlan"},
		{name: "eno2", kind: "device", master: "br0"},
		{name: "br0", kind: "bridge"},
		{name: "docker0", kind: "bridge"},
		{name: "veth1", kind: "veth", master: "docker0"},
		{name: "ve-db", kind: "veth"},
		{name: "wg0", kind: "wireguard"},
		{name: "tailscale0", kind: "tuntap"},
	}}
	if got, want := s.cards([]string{"ve-db"}), []string{"br0", "eno1", "eno1.4000"}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
