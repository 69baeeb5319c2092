package hostgw

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/tools/testenv"
)

func tunnelOn(c *Cluster)      { c.Tunnel = TunnelOn }
func tunnelStandby(c *Cluster) { c.Tunnel = TunnelStandby }

func needTools(t *testing.T) {
	t.Helper()
	testenv.Slow(t, "needs a kernel with VXLAN, and the programs ip and nft")
}

// configure gives each host the cluster with the changes, and waits until the kernel matches.
func configure(t *testing.T, hosts []*host, changes ...func(*Cluster)) {
	t.Helper()
	needTools(t)
	for i, h := range hosts {
		c := cluster(hosts, i)
		for _, change := range changes {
			change(&c)
		}
		if err := h.net.Set(c); err != nil {
			t.Fatal(err)
		}
	}
	for _, h := range hosts {
		eventually(t, time.Minute, h.settled)
	}
}

func (s *namespace) runIP(command string) {
	s.t.Helper()
	s.run("ip", strings.Fields(command)...)
}

// hook adds a chain of another program, such as "filter hook input priority 0; drop". It returns a
// function that removes the chain.
func (s *namespace) hook(name, content string) (remove func()) {
	s.t.Helper()
	s.run("nft", fmt.Sprintf("table ip %s { chain c { type %s; }; }", name, content))
	return func() { s.run("nft", "delete table ip "+name) }
}

// filteredSegment is like segment, but the addresses of pods don't pass it, and the hosts filter by
// the reverse path.
func filteredSegment(t *testing.T, n int) (hosts []*host, outsider *namespace) {
	t.Helper()
	needTools(t)
	hosts, outsider = segment(t, n)
	for _, h := range hosts {
		h.hook("fabric", "filter hook prerouting priority -500; iif eth0 ip saddr 10.77.0.0/16 drop; iif eth0 ip daddr 10.77.0.0/16 drop")
		must(t, func() error {
			return h.do(func() error { return writeSysctl("/proc/sys/net/ipv4/conf/all/rp_filter", "1") })
		})
	}
	return hosts, outsider
}

// twoServers starts a pod on each of the first two hosts. The returned function checks that each
// sees the other's own address.
func twoServers(hosts []*host) (a, b *pod, connected func() error) {
	a = hosts[0].pod("a")
	b = hosts[1].pod("b")
	a.serveTCP(":8080")
	b.serveTCP(":8080")
	return a, b, func() error {
		return errors.Join(reaches(a.namespace, b.ip+":8080", a.ip)(), reaches(b.namespace, a.ip+":8080", b.ip)())
	}
}

func TestTunnelCarriesEachKindOfTrafficWithoutAnAgent(t *testing.T) {
	t.Parallel()
	hosts, outsider := filteredSegment(t, 2)
	configure(t, hosts, tunnelOn)
	a, b, connected := twoServers(hosts)
	hosts[1].serveTCP(":9090")
	hosts[0].hook("service", "nat hook prerouting priority -101; tcp dport 30080 dnat to "+b.ip+":8080")
	for _, h := range hosts {
		h.stop()
	}
	must(t, connected)
	must(t, reaches(a.namespace, "192.0.2.2:9090", "192.0.2.1"))
	must(t, reaches(hosts[0].namespace, b.ip+":8080", "10.77.1.1"))
	must(t, reaches(outsider, "192.0.2.1:30080", "10.77.1.1"))
	if got := a.link(podLink).Attrs().MTU; got != 1350 {
		t.Errorf("the pod's MTU is %d, want the card's 1400 less 50", got)
	}
	if err := hosts[0].clean(); err != nil {
		t.Fatal(err)
	}
	if listing := hosts[0].listing(); strings.Contains(listing, "muster") {
		t.Errorf("after Clean: %s", listing)
	}
}

func TestTunnelIsRepairedBeforeTheNextResync(t *testing.T) {
	t.Parallel()
	hosts, _ := filteredSegment(t, 2)
	configure(t, hosts, tunnelOn)
	_, _, connected := twoServers(hosts)
	for _, harm := range []string{
		"ip link delete TUNNEL",
		"ip link set TUNNEL down",
		"ip link set TUNNEL address 02:00:00:00:00:01",
		"ip link set TUNNEL mtu 1000",
		"ip address flush dev TUNNEL",
		"ip route delete 10.77.2.0/24",
		"ip neigh delete 10.77.2.0 dev TUNNEL",
		"ip neigh replace 10.77.2.0 dev TUNNEL lladdr 02:00:00:00:00:01",
		"bridge fdb delete 0a:79:0a:4d:02:00 dev TUNNEL",
		"bridge fdb replace 0a:79:0a:4d:02:00 dev TUNNEL dst 192.0.2.99",
	} {
		t.Log(harm)
		words := strings.Fields(strings.ReplaceAll(harm, "TUNNEL", hosts[0].net.names.tunnel))
		hosts[0].run(words[0], words[1:]...)
		eventually(t, resyncInterval/2, hosts[0].settled)
		must(t, connected)
	}
}

func TestTunnelFollowsANodeToTheSecondAddressOfItsCard(t *testing.T) {
	t.Parallel()
	hosts, _ := filteredSegment(t, 2)
	configure(t, hosts, tunnelOn)
	_, _, connected := twoServers(hosts)
	hosts[0].moveTo("192.0.2.11")
	configure(t, hosts, tunnelOn)
	must(t, connected)
}

// moveTo adds an address to the host's card, and makes it the node's address.
func (h *host) moveTo(address string) {
	h.namespace.address("eth0", address+"/24")
	h.address = address
	h.net.SetAddress(ip(address))
}

func TestTwoAgentsOfAMachineShareTheTunnelsPort(t *testing.T) {
	t.Parallel()
	hosts, _ := segment(t, 2)
	second := &host{namespace: hosts[0].namespace, name: "n1b", address: "192.0.2.3", log: &bytes.Buffer{}, dir: t.TempDir()}
	second.namespace.address("eth0", "192.0.2.3/24")
	second.start()
	configure(t, append(hosts, second), tunnelOn)
	_, far, connected := twoServers(hosts)
	must(t, connected)
	client := second.pod("client")
	must(t, reaches(client.namespace, far.ip+":8080", client.ip))
}

func TestTunnelInStandbyIsTestedInBothDirections(t *testing.T) {
	t.Parallel()
	hosts, _ := segment(t, 2)
	test := func() error { return hosts[0].net.TestTunnel(t.Context(), cidr("10.77.2.0/24")) }
	configure(t, hosts)
	_, _, connected := twoServers(hosts)
	if test() == nil {
		t.Error("the test passes without a tunnel")
	}
	configure(t, hosts, tunnelStandby)
	for _, h := range hosts {
		remove := h.hook("firewall", "filter hook input priority 0; udp dport 7708 reject")
		if err := test(); err == nil || !strings.Contains(err.Error(), "7708") {
			t.Errorf("%s blocks the port: got %v", h.name, err)
		}
		must(t, connected)
		remove()
	}
	for _, h := range hosts {
		h.hook("firewall", "filter hook input priority 0; ct state established,related accept; udp dport 7708 accept; drop")
	}
	must(t, test)
	must(t, func() error { return hosts[0].net.TestTunnel(t.Context(), cidr("10.77.1.0/24")) })
}

// echoStream opens a connection between two pods. Each call of the result sends 200 kB there and
// back.
func echoStream(t *testing.T, from, to *pod) func() error {
	t.Helper()
	var listener net.Listener
	var client net.Conn
	must(t, func() error {
		return to.do(func() (err error) {
			listener, err = net.Listen("tcp4", to.ip+":0")
			return err
		})
	})
	defer listener.Close()
	must(t, func() error {
		return from.do(func() (err error) {
			client, err = net.DialTimeout("tcp4", listener.Addr().String(), 5*time.Second)
			return err
		})
	})
	server, err := listener.Accept()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		client.Close()
		server.Close()
	})
	go func() { _, _ = io.Copy(server, server) }()
	return func() error {
		const size = 200_000
		_ = client.SetDeadline(time.Now().Add(10 * time.Second))
		go func() { _, _ = client.Write(make([]byte, size)) }()
		_, err := io.CopyN(io.Discard, client, size)
		return err
	}
}

func TestConnectionOfPodsSurvivesTheChangeToTheTunnelAndBack(t *testing.T) {
	t.Parallel()
	hosts, _ := segment(t, 2)
	configure(t, hosts)
	a, b, connected := twoServers(hosts)
	transfer := echoStream(t, a, b)
	for _, state := range []TunnelState{TunnelStandby, TunnelOn, TunnelOff} {
		configure(t, hosts, func(c *Cluster) { c.Tunnel = state })
		must(t, connected)
		if err := transfer(); err != nil {
			t.Fatalf("tunnel %q: %v", state, err)
		}
	}
}

func TestPodsThatAreOlderThanTheTunnelNeedNoICMP(t *testing.T) {
	t.Parallel()
	hosts, _ := segment(t, 2)
	configure(t, hosts)
	a, b, _ := twoServers(hosts)
	sibling := hosts[0].pod("sibling")
	configure(t, hosts, tunnelOn)
	for _, h := range hosts {
		h.hook("firewall", "filter hook output priority 0; ip protocol icmp drop")
	}
	if err := errors.Join(echoStream(t, a, b)(), echoStream(t, a, sibling)()); err != nil {
		t.Fatal(err)
	}
}

func TestLargeDatagramsReachPodsOfEachAgeAfterChangesOfTheMode(t *testing.T) {
	t.Parallel()
	hosts, _ := segment(t, 2)
	var pods []*pod
	for i, mode := range []struct {
		state TunnelState
		mtu   int
	}{{TunnelOn, 1350}, {TunnelOff, 1400}, {TunnelOn, 1350}} {
		configure(t, hosts, func(c *Cluster) { c.Tunnel = mode.state })
		for _, h := range hosts {
			p := h.pod(fmt.Sprint("pod-", i))
			p.echo(":7")
			pods = append(pods, p)
			if got := p.link(podLink).Attrs().MTU; got != mode.mtu {
				t.Errorf("tunnel %q: a new pod has the MTU %d, want %d", mode.state, got, mode.mtu)
			}
		}
		for _, from := range pods {
			for _, to := range pods {
				must(t, func() error {
					_, err := from.sendUDP(to.ip+":7", 1370)
					return err
				})
			}
		}
	}
}

func TestTunnelIsCreatedOnlyAfterItsFilter(t *testing.T) {
	w := node1()
	s := settled(w)
	w.cluster.Tunnel = TunnelOn
	createsTunnel := func() bool {
		steps, _ := plan(w, s)
		return slices.ContainsFunc(steps, func(st step) bool { return st.do == addTunnel })
	}
	if createsTunnel() {
		t.Error("the tunnel is created with the rules of direct routes")
	}
	s.table = w.content()
	if !createsTunnel() {
		t.Error("the tunnel is not created")
	}
}

// To a kernel without VXLAN, "vxlan" is an unknown type of device. So another unknown type gets the
// same error from this kernel.
func TestErrorOfAKernelWithoutVXLANNamesTheSetting(t *testing.T) {
	needTools(t)
	t.Parallel()
	hosts, _ := segment(t, 1)
	device := &netlink.GenericLink{LinkAttrs: netlink.NewLinkAttrs(), LinkType: "no-vxlan"}
	device.Name = "tunnel"
	err := explainTunnelError(hosts[0].do(func() error { return netlink.LinkAdd(device) }))
	for _, want := range []string{"the kernel has no VXLAN", "pod-network: direct"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q in it", err, want)
		}
	}
}

func TestTunnelThatCannotBeCreatedMattersOnlyOnceItIsOn(t *testing.T) {
	needTools(t)
	t.Parallel()
	hosts, _ := segment(t, 1)
	h := hosts[0]
	h.echo(":7708")
	c := cluster(hosts, 0)
	c.Tunnel = TunnelStandby
	must(t, func() error { return h.net.Set(c) })
	h.selfTest()
	h.awaitResult()
	if err := h.net.TestTunnel(t.Context(), cidr("10.77.2.0/24")); err == nil || !strings.Contains(err.Error(), "another program") {
		t.Errorf("the test of the tunnel: %v", err)
	}
	c.Tunnel = TunnelOn
	must(t, func() error { return h.net.Set(c) })
	h.awaitResult("UDP port 7708", "pod-network")
}

// sendEmptyFrame sends a VXLAN packet for the second host. It has an Ethernet header and no
// content. from is the source address, or "".
func (s *namespace) sendEmptyFrame(from, to string) {
	s.t.Helper()
	pods := cidr("10.77.2.0/24")
	mac := tunnelMAC(pods)
	header := binary.BigEndian.AppendUint32([]byte{0x08, 0, 0, 0}, uint32(vniOf(pods))<<8)
	packet := slices.Concat(header, mac[:], []byte{2, 0, 0, 0, 0, 1}, make([]byte, 48))
	err := s.do(func() error {
		conn, err := net.DialUDP("udp4", &net.UDPAddr{IP: net.ParseIP(from)}, net.UDPAddrFromAddrPort(netip.MustParseAddrPort(to)))
		if err != nil {
			return err
		}
		defer conn.Close()
		_, err = conn.Write(packet)
		return err
	})
	if err != nil && !errors.Is(err, unix.EPERM) { // a rule on the output hook fails the write
		s.t.Fatal(err)
	}
}

func TestOnlyNodesSendToTheTunnelsPort(t *testing.T) {
	t.Parallel()
	hosts, outsider := segment(t, 2)
	configure(t, hosts, tunnelOn)
	neighbor, target := hosts[0], hosts[1]
	far := neighbor.pod("far")
	near := target.pod("near")
	near.address("lo", "192.0.2.1/32")
	target.namespace.address("eth0", "192.0.2.22/24")
	const service = "udp dport 30053 dnat to 192.0.2.2:7708"
	for _, h := range hosts {
		h.hook("node_port", "nat hook prerouting priority -101; fib daddr type local "+service)
		h.hook("source", "nat hook postrouting priority 101; ct status dnat masquerade")
		for _, link := range []string{"all", h.net.names.bridge} {
			must(t, func() error {
				return h.do(func() error { return writeSysctl("/proc/sys/net/ipv4/conf/"+link+"/rp_filter", "0") })
			})
		}
	}
	neighbor.hook("cluster_ip", "nat hook output priority -101; "+service)
	near.runIP("neigh replace 10.77.2.1 dev eth0 lladdr " + net.HardwareAddr(target.net.names.mac[:]).String())
	received := func() uint64 { return target.link(target.net.names.tunnel).Attrs().Statistics.RxPackets }

	for name, tc := range map[string]struct {
		sender   *namespace
		from, to string
	}{
		"a stranger":                              {outsider, "", "192.0.2.2:7708"},
		"a stranger at the neighbor's node port":  {outsider, "", "192.0.2.1:30053"},
		"a pod of the node":                       {near.namespace, "", "10.77.2.1:7708"},
		"a pod of the node with a node's address": {near.namespace, "192.0.2.1", "10.77.2.1:7708"},
		"a pod of the neighbor":                   {far.namespace, "", "192.0.2.2:7708"},
		"a pod of the neighbor, second address":   {far.namespace, "", "192.0.2.22:7708"},
		"a pod of the neighbor at a node port":    {far.namespace, "", "192.0.2.2:30053"},
		"a check on the neighbor at a cluster IP": {neighbor.namespace, "", "192.0.2.50:30053"},
		"a check on the node at a node port":      {target.namespace, "", "192.0.2.1:30053"},
	} {
		before := received()
		tc.sender.sendEmptyFrame(tc.from, tc.to)
		// A node's own packet follows. It shows that the packet is valid, and that the first one
		// has had its time.
		neighbor.sendEmptyFrame("", "192.0.2.2:7708")
		must(t, func() error {
			if got := received() - before; got != 1 {
				return fmt.Errorf("%s: the tunnel has received %d packets, want only the node's", name, got)
			}
			return nil
		})
	}
}

func TestPodUsesTheTunnelsPortNumberOnlyOnOtherMachinesThanNodes(t *testing.T) {
	t.Parallel()
	hosts, server := segment(t, 1)
	configure(t, hosts, tunnelOn)
	server.echo(":7708")
	client := hosts[0].pod("client")
	query := func() error {
		_, err := client.queryUDP("192.0.2.99:7708")
		return err
	}
	must(t, query)
	configure(t, hosts, tunnelOn, func(c *Cluster) { c.Nodes = []Node{{"server", ip("192.0.2.99"), cidr("10.77.9.0/24")}} })
	if query() == nil {
		t.Error("the pod has reached the port of a node")
	}
}
