package simhost_test

import (
	"errors"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/test/bench/simhost"
	"github.com/musterhq/muster/test/bench/simhost/simhosttest"
)

// newPair makes the test parallel, and boots the hosts a and b.
func newPair(t *testing.T, fabric simhost.Fabric) *network {
	t.Helper()
	short(t)
	t.Parallel()
	return &network{simhosttest.NewOn(t, fabric, "a", "b"), t}
}

func (n *network) sh(name, script string) string {
	n.t.Helper()
	out, err := n.Run(name, "sh", "-ec", script)
	n.check(err, "run a script")
	return out
}

// listenUDP opens a socket on a host. An empty address stands for all addresses.
func (n *network) listenUDP(name, address string) (conn *net.UDPConn) {
	n.t.Helper()
	n.check(n.Do(name, func() (err error) {
		conn, err = net.ListenUDP("udp", &net.UDPAddr{IP: net.ParseIP(address)})
		return err
	}), "listen on %s", name)
	n.t.Cleanup(func() { conn.Close() })
	return conn
}

// datagram goes from the host a to the host b. Without a source, the routes of a choose it.
type datagram struct {
	source, destination string
	size                int
}

// send repeats a datagram until it arrives, and returns the source that b sees. It returns "" after
// the timeout.
func (n *network) send(d datagram, timeout time.Duration) string {
	n.t.Helper()
	out, in := n.listenUDP("a", d.source), n.listenUDP("b", "")
	to := &net.UDPAddr{IP: net.ParseIP(d.destination), Port: in.LocalAddr().(*net.UDPAddr).Port}
	for start := time.Now(); time.Since(start) < timeout; {
		_, err := out.WriteToUDP(make([]byte, d.size), to)
		n.check(err, "send %+v", d)
		_ = in.SetReadDeadline(time.Now().Add(50 * time.Millisecond)) // cannot fail on an open socket
		if _, from, err := in.ReadFromUDP(make([]byte, 1)); err == nil {
			return from.IP.String()
		}
	}
	return ""
}

const patience = 30 * time.Second

func (n *network) expectArrival(want bool, d datagram) {
	n.t.Helper()
	timeout := 100 * time.Millisecond
	if want {
		timeout = patience
	}
	if got := n.send(d, timeout) != ""; got != want {
		n.t.Errorf("the datagram %+v arrives: %v, want %v", d, got, want)
	}
}

func TestFaultsWorkOnEachFabric(t *testing.T) {
	t.Parallel()
	fabrics := map[string]simhost.Fabric{
		"filtered with delays": {Shape: simhost.Filtered, Delays: true},
		"routed with delays":   {Shape: simhost.Routed, Delays: true},
	}
	for _, shape := range simhost.Shapes() {
		fabrics[string(shape)] = simhost.Fabric{Shape: shape, StrictReversePath: true}
	}
	for name, fabric := range fabrics {
		t.Run(name, func(t *testing.T) {
			n := newPair(t, fabric)
			d := datagram{destination: n.Address("b")}
			if got := n.send(d, patience); got != n.Address("a") {
				t.Fatalf("b sees the source %q, want %s", got, n.Address("a"))
			}
			for _, fault := range []struct{ begin, end func() }{
				{func() { n.Cut("b") }, func() { n.Heal("b") }},
				{func() { n.CutOneWay("a", "b") }, func() { n.Heal("b") }},
				{func() { n.SetFirewall(simhost.Rule{To: "b", Protocol: simhost.UDP}) }, func() { n.SetFirewall() }},
				{func() { n.LinkDown("b") }, func() { n.LinkUp("b") }},
			} {
				fault.begin()
				n.expectArrival(false, d)
				fault.end()
				n.expectArrival(true, d)
			}

			n.Kill("a")
			err := n.Do("b", func() error {
				_, err := net.DialTimeout("tcp", net.JoinHostPort(n.Address("a"), "80"), wait)
				return err
			})
			if failure, ok := errors.AsType[*net.OpError](err); !ok || !failure.Timeout() {
				t.Errorf("a connection to a host without power: got %v, want a timeout", err)
			}
			n.Boot("a")
			n.expectArrival(true, d)
		})
	}
}

func TestOnlyOpenSwitchesPassForeignAddresses(t *testing.T) {
	t.Parallel()
	for _, shape := range simhost.Shapes() {
		t.Run(string(shape), func(t *testing.T) {
			n := newPair(t, simhost.Fabric{Shape: shape, DefaultRoute: true})
			podOfA, podOfB := "10.77.1.2", "10.77.2.2"
			if shape == simhost.IPv6 {
				podOfA, podOfB = "fd77:1::2", "fd77:2::2"
			}
			n.sh("a", "ip address add "+podOfA+" dev lo nodad")
			n.sh("b", "ip address add "+podOfB+" dev lo nodad; echo 0 | tee /proc/sys/net/ipv4/conf/*/rp_filter")
			expect := func(addressOfB string, open bool) {
				t.Helper()
				// Behind a router, b is no neighbour. The kernel then refuses the route, and the
				// default route applies.
				n.sh("a", "ip route replace "+podOfB+" via "+addressOfB+" || true")
				n.expectArrival(true, datagram{destination: addressOfB})
				n.expectArrival(open, datagram{source: podOfA, destination: addressOfB})
				n.expectArrival(open, datagram{destination: podOfB})
			}
			hasTwoCards := slices.Contains([]simhost.Shape{simhost.TwoNICs, simhost.TwoNICsOpen}, shape)
			expect(n.Address("b"), shape == simhost.Flat || hasTwoCards)
			if hasTwoCards {
				expect(n.PublicAddress("b"), shape == simhost.TwoNICsOpen)
				n.Cut("b")
				n.expectArrival(false, datagram{destination: n.PublicAddress("b")})
			}
		})
	}
}

func TestHostsHaveRoutesOfTheirShape(t *testing.T) {
	t.Parallel()
	for shape, route := range map[simhost.Shape]string{
		simhost.Filtered:  "10.80.0.2 dev eth0 src 10.80.0.1",
		simhost.Routed:    "10.80.0.2 via 10.80.0.254 dev eth0 src 10.80.0.1",
		simhost.Zones:     "10.80.2.1 via 10.80.1.254 dev eth0 src 10.80.1.1",
		simhost.TwoNICs:   "192.0.2.1 via 203.0.113.254 dev pub0 src 203.0.113.1",
		simhost.NAT:       "203.0.113.1 via 10.80.1.254 dev eth0 src 10.80.1.1",
		simhost.WireGuard: "10.100.0.2 dev wg0 src 10.100.0.1",
		simhost.Tailscale: "100.64.0.2 dev wg0 table 52 src 100.64.0.1",
	} {
		t.Run(string(shape), func(t *testing.T) {
			n := newPair(t, simhost.Fabric{Shape: shape})
			if got := n.sh("a", "ip route get "+strings.Fields(route)[0]); !strings.HasPrefix(got, route) {
				t.Errorf("got the route %q, want %q", got, route)
			}
		})
	}
}

func TestNATHidesLocalAddresses(t *testing.T) {
	n := newPair(t, simhost.Fabric{Shape: simhost.NAT})
	n.expectArrival(true, datagram{destination: n.PublicAddress("b")})
	n.expectArrival(false, datagram{destination: n.LocalAddress("b")})
}

func TestFilterFollowsChangedAddress(t *testing.T) {
	t.Parallel()
	for _, shape := range []simhost.Shape{simhost.Filtered, simhost.Routed} {
		t.Run(string(shape), func(t *testing.T) {
			n := newPair(t, simhost.Fabric{Shape: shape})
			n.SetAddress("a", "10.80.0.33")
			n.SetAddress("b", "10.80.0.1")
			if !n.reaches("a", n.echo("b")) {
				t.Error("a has no answer from b")
			}
		})
	}
}

func TestRouterReportsSmallerMTU(t *testing.T) {
	n := newPair(t, simhost.Fabric{Shape: simhost.Routed, MTU: 1450, HostMTU: map[string]int{"b": 1280}})
	n.expectArrival(true, datagram{destination: n.Address("b"), size: 1400})
	got := n.sh("a", "ip link show eth0; ip route get "+n.Address("b"))
	if !strings.Contains(got, "mtu 1450") || !strings.Contains(got, "mtu 1280") {
		t.Errorf("want an MTU of 1450 for the link, and of 1280 for the path:\n%s", got)
	}
}

func TestDelayChangesAtRunTime(t *testing.T) {
	n := newPair(t, simhost.Fabric{Shape: simhost.Routed, Delays: true})
	conn, err := n.dial("a", n.echo("b"), patience)
	n.check(err, "connect")
	defer conn.Close()
	measure := func() time.Duration {
		start := time.Now()
		if !roundTrip(conn, patience) {
			t.Fatal("a has no answer")
		}
		return time.Since(start)
	}
	n.SetDelay("a", simhost.Delay{Time: 110 * time.Millisecond, Jitter: 10 * time.Millisecond})
	n.SetDelay("b", simhost.Delay{Time: 50 * time.Millisecond})
	if got := measure(); got < 150*time.Millisecond {
		t.Errorf("the round trip takes %v, want at least 150ms", got)
	}
	n.SetDelay("a", simhost.Delay{})
	eventually(t, patience, "the round trip is short again", func() bool { return measure() < 100*time.Millisecond })
}

func TestCableLosesConfiguredShare(t *testing.T) {
	n := newPair(t, simhost.Fabric{Shape: simhost.Routed, Delays: true})
	n.SetDelay("a", simhost.Delay{Loss: 0.5})
	// All datagrams fit in the socket's buffer. The bounds are seven standard deviations from the
	// mean.
	if got := n.datagrams("a", "b", 200); got < 50 || got > 150 {
		t.Errorf("%d of 200 datagrams arrive, want about 100", got)
	}
}
