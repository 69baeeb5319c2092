package simnode

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"log/slog"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/membership"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

const clusterID = "test"

var key = []byte("0123456789abcdef")

func name(i int) string { return fmt.Sprintf("node-%d", i) }

// background runs f until the test ends.
func background(t *testing.T, f func(context.Context)) {
	var running sync.WaitGroup
	running.Go(func() { f(t.Context()) })
	t.Cleanup(running.Wait)
}

// startNodes starts nodes that have joined the member at seed.
func startNodes(t *testing.T, count int, seed string) *Nodes {
	t.Helper()
	var names []string
	for i := range count {
		names = append(names, name(i))
	}
	nodes, err := Listen(t.Context(), names)
	if err != nil {
		t.Fatal(err)
	}
	background(t, nodes.Run)
	if err := nodes.Join(t.Context(), Cluster{ID: clusterID, Key: key, Seed: seed}); err != nil {
		t.Fatal(err)
	}
	return nodes
}

// startCoordinator starts a real member, with muster's settings.
func startCoordinator(t *testing.T, name string, seeds ...string) *membership.Membership {
	t.Helper()
	sockets, err := membership.Bind("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	m, err := membership.New(membership.Config{
		Name: name, Cluster: clusterID, Key: key, Sockets: sockets, Meta: membership.Meta{Role: membership.Coordinator},
		Seeds: func() []string { return seeds },
	}, membership.Deps{Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	background(t, func(ctx context.Context) { _ = m.Run(ctx) })
	// memberlist 0.7 accepts a join before it has added itself to its list. Nodes that join so
	// early don't learn of this member.
	await(t, "the member is in its own list", func() bool { return m.State(name) == membership.Alive })
	return m
}

func await(t *testing.T, what string, done func() bool) {
	t.Helper()
	tick := time.Tick(10 * time.Millisecond)
	timeout := time.After(time.Minute)
	for !done() {
		select {
		case <-tick:
		case <-timeout:
			t.Fatalf("timed out waiting until %s", what)
		}
	}
}

func TestCoordinatorThatJoinsThroughANodeLearnsAllMembers(t *testing.T) {
	testenv.Slow(t, "waits for real members")
	t.Parallel()
	const count = 1500 // their list is too large for one exchange with a new member
	first := startCoordinator(t, "first")
	nodes := startNodes(t, count, first.Address())
	second := startCoordinator(t, "second", nodes.Ports().GossipAddress(7))
	for _, m := range []*membership.Membership{first, second} {
		await(t, "each coordinator knows all nodes", func() bool { return len(m.Members()) > count })
	}
	await(t, "the second coordinator knows the first", func() bool { return second.State("first") == membership.Alive })
	got, _ := second.Member(name(300))
	if got.State != membership.Alive || got.Meta.Role != membership.Agent || got.Address != nodes.Ports().GossipAddress(300) {
		t.Errorf("got %+v, want a living agent at %s", got, nodes.Ports().GossipAddress(300))
	}
}

func TestLivingNodeAnswersAndKilledNodeIsSilent(t *testing.T) {
	t.Parallel()
	m := startCoordinator(t, "coordinator")
	nodes := startNodes(t, 5, m.Address())
	await(t, "the witness is a member", func() bool { return m.State(name(0)) == membership.Alive })
	nodes.Kill([]string{name(2)})
	request := func(i int) membership.Request {
		return membership.Request{Node: name(i), Gossip: nodes.Ports().GossipAddress(i), Guard: nodes.Ports().GuardAddress(i)}
	}
	for how, check := range map[string]func(membership.Request) membership.Reachability{
		"directly": func(r membership.Request) membership.Reachability { return m.Check(t.Context(), r) },
		"through a witness": func(r membership.Request) membership.Reachability {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			result, _ := m.Ask(ctx, name(0), r) // after an error, the result matches nothing
			return result
		},
	} {
		await(t, "the living node answers "+how, func() bool {
			got := check(request(1))
			return got.Agent && got.Guard.State == membership.GuardAnswered && got.Guard.Answer.BootID == BootID(1)
		})
		if got := check(request(2)); got.Agent || got.Guard.State != membership.GuardSilent {
			t.Errorf("the killed node %s: got %+v, want silence", how, got)
		}
	}
}

func TestLivingNodePassesTheTestsOfItsPaths(t *testing.T) {
	t.Parallel()
	m := startCoordinator(t, "coordinator")
	nodes := startNodes(t, 2, m.Address())
	test := &spec.NodePathTest{
		Mode: spec.TestEach, Paths: []spec.NodePath{spec.PathGuard, spec.PathGossipUDP, spec.PathGossipTCP}, Target: name(1), BootID: BootID(1),
		GuardAddress: nodes.Ports().GuardAddress(1), GossipAddress: nodes.Ports().GossipAddress(1),
	}
	await(t, "all paths work with packets of full size", func() bool {
		got := m.TestPaths(t.Context(), test)
		return got.Guard == spec.PathAnswered && got.GossipUDP == spec.PathAnswered && got.GossipTCP == spec.PathAnswered
	})
}

func TestKilledNodeLeavesConnectionsOpenAndSilent(t *testing.T) {
	t.Parallel()
	nodes := startNodes(t, 1, startCoordinator(t, "coordinator").Address())
	nodes.Kill([]string{name(0)})
	for _, address := range []string{nodes.Ports().GuardAddress(0), nodes.Ports().GossipAddress(0)} {
		conn, err := net.Dial("tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		memberlist.AddLabelHeaderToStream(conn, nodes.label)
		nodes.wire.Write(conn, encode(pingMsg, ping{SeqNo: 1, Node: name(0)}))
		conn.SetDeadline(time.Now().Add(200 * time.Millisecond))
		if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("read from %s: got %v, want a timeout", address, err)
		}
	}
}

// faultyTransport loses the datagrams to some addresses.
type faultyTransport struct {
	*memberlist.NetTransport
	drops func(address string) bool
}

func (f faultyTransport) WriteToAddress(b []byte, to memberlist.Address) (time.Time, error) {
	if f.drops(to.Addr) {
		return time.Now(), nil
	}
	return f.NetTransport.WriteToAddress(b, to)
}

// startMemberlist starts a real member that sends no probes, unless the callback changes that.
func startMemberlist(t *testing.T, drops func(address string) bool, configure func(*memberlist.Config)) *memberlist.Memberlist {
	t.Helper()
	c := memberlist.DefaultLANConfig()
	c.Logger = log.New(io.Discard, "", 0)
	transport, err := memberlist.NewNetTransport(&memberlist.NetTransportConfig{BindAddrs: []string{"127.0.0.1"}, Logger: c.Logger})
	if err != nil {
		t.Fatal(err)
	}
	c.Transport = faultyTransport{NetTransport: transport, drops: drops}
	c.Name = "real"
	c.Label = "muster/" + clusterID
	c.SecretKey = key
	c.EnableCompression = false
	c.ProbeInterval = 0
	c.GossipInterval = 10 * time.Millisecond
	configure(c)
	list, err := memberlist.Create(c)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { list.Shutdown() })
	return list
}

func TestProbeSucceedsOverTCPOrThroughAnotherNode(t *testing.T) {
	t.Parallel()
	for how, overTCP := range map[string]bool{"over TCP": true, "through another node": false} {
		t.Run(how, func(t *testing.T) {
			t.Parallel()
			var cutOff atomic.Value
			var probes atomic.Int32
			list := startMemberlist(t, func(address string) bool { return address == cutOff.Load() }, func(c *memberlist.Config) {
				c.ProbeInterval = 200 * time.Millisecond
				c.ProbeTimeout = 20 * time.Millisecond
				if overTCP {
					c.IndirectChecks = 0
				}
				c.DisableTcpPingsForNode = func(string) bool { // memberlist calls it for each probe whose datagram is lost
					probes.Add(1)
					return !overTCP
				}
			})
			nodes := startNodes(t, 2, list.LocalNode().Address())
			cutOff.Store(nodes.Ports().GossipAddress(0))
			// The node refutes the suspicion after a failed probe, which raises its incarnation. A
			// busy machine can fail some probes.
			await(t, "two probes in a row have succeeded", func() bool {
				before := nodes.state(0).Incarnation
				target := probes.Load() + 3
				await(t, "the member has probed the node again", func() bool { return probes.Load() >= target })
				return nodes.state(0).Incarnation == before
			})
			if list.NumMembers() != 3 {
				t.Errorf("%d members, want 3", list.NumMembers())
			}
		})
	}
}

func (n *Nodes) state(i int) memberState {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.members[name(i)]
}

func TestLivingNodeRefutesItsDeath(t *testing.T) {
	t.Parallel()
	m := startCoordinator(t, "coordinator")
	nodes := startNodes(t, 5, m.Address())
	await(t, "the node is a member", func() bool { return m.State(name(1)) == membership.Alive })
	before, _ := m.Member(name(1))
	nodes.broadcast(nodes.all[0], encode(deadMsg, accusation{Incarnation: 1, Node: name(1), From: name(0)}))
	await(t, "the node is alive again", func() bool {
		now, _ := m.Member(name(1))
		return now.State == membership.Alive && now.Since.After(before.Since)
	})
}

func TestRealMemberLearnsOfADeathWithoutItsOwnProbes(t *testing.T) {
	t.Parallel()
	// Without probes, the timeout of a suspicion is zero.
	list := startMemberlist(t, func(string) bool { return false }, func(*memberlist.Config) {})
	nodes := startNodes(t, 10, list.LocalNode().Address())
	await(t, "all nodes are members", func() bool { return list.NumMembers() == 11 })
	nodes.Kill([]string{name(0), name(9)})
	await(t, "two members are dead", func() bool { return list.NumMembers() == 9 })
}

func TestPaddedPingGetsAResponseFromTheNodesAddress(t *testing.T) {
	t.Parallel()
	nodes := startNodes(t, 2, startCoordinator(t, "coordinator").Address())
	conn, err := net.Dial("udp", nodes.Ports().GossipAddress(1))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	packet, _ := nodes.wire.EncodeDatagram(append(encode(pingMsg, ping{SeqNo: 7, Node: name(1)}), make([]byte, 1400)...))
	conn.Write(packet)
	conn.SetDeadline(time.Now().Add(time.Minute))
	size, err := conn.Read(packet)
	if err != nil {
		t.Fatal(err)
	}
	plain, _ := nodes.wire.DecodeDatagram(packet[:size])
	got := unpack(plain)
	if want := encode(ackMsg, ack{SeqNo: 7}); len(got) != 1 || string(got[0]) != string(want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestPortsAreOpenOnlyOnLoopback(t *testing.T) {
	t.Parallel()
	nodes := startNodes(t, 1, startCoordinator(t, "coordinator").Address())
	for _, socket := range []any{nodes.guards, nodes.streams, nodes.packets.PacketConn} {
		raw, err := socket.(syscall.Conn).SyscallConn()
		if err != nil {
			t.Fatal(err)
		}
		raw.Control(func(fd uintptr) {
			if device, err := unix.GetsockoptString(int(fd), unix.SOL_SOCKET, unix.SO_BINDTODEVICE); device != "lo" {
				t.Errorf("%T is bound to the device %q (%v), want lo", socket, device, err)
			}
		})
	}
}
