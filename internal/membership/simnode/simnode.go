// Package simnode simulates thousands of nodes for load tests. For each node, it simulates the
// gossip member and the guard, which is the small process that answers even if the agent is dead.
//
// Each node has its own loopback address. All nodes share three sockets and one member list, so a
// node costs nothing until a packet arrives for it. A living node answers the real members as a
// real node does. A dead node stays silent: it sends no response, and it does not refuse
// connections.
//
// The nodes send nothing to each other. gossip.go simulates the effects of that traffic on the real
// members, and wire.go has memberlist's wire format.
package simnode

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/net/ipv4"
	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/membership/envelope"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// MaxNodes is the number of addresses in 127.1.0.0/16.
	MaxNodes = 1 << 16
	// receiveBuffer is the requested size of the UDP socket's buffer, which all nodes share.
	receiveBuffer = 4 << 20
	// maxConnectionAge limits how long a connection stays open. It is longer than the timeouts of
	// all callers.
	maxConnectionAge = 10 * time.Second
	// listenRetry is the delay after a failed read or accept.
	listenRetry = 100 * time.Millisecond
)

// Address returns the IP address of the node with index i, which must be less than MaxNodes.
func Address(i int) netip.Addr {
	return netip.AddrFrom4([4]byte{127, 1, byte(i >> 8), byte(i)}) //nolint:gosec // the two bytes of i
}

// BootID returns the kernel boot ID of the simulated node with index i.
func BootID(i int) string { return fmt.Sprintf("%032x", i) }

// Ports are the ports that all nodes share.
type Ports struct {
	Guard, Gossip uint16
}

// GuardAddress returns HOST:PORT of the guard of the node with index i.
func (p Ports) GuardAddress(i int) string { return netip.AddrPortFrom(Address(i), p.Guard).String() }

// GossipAddress returns HOST:PORT of the gossip member of the node with index i.
func (p Ports) GossipAddress(i int) string { return netip.AddrPortFrom(Address(i), p.Gossip).String() }

// node is one simulated machine.
type node struct {
	index int
	name  string
	dead  atomic.Bool
}

// Nodes is a set of simulated nodes. It is safe for concurrent use.
type Nodes struct {
	all       []*node
	byName    map[string]*node
	byAddress map[netip.Addr]*node
	ports     Ports

	guards, streams net.Listener
	packets         *ipv4.PacketConn

	// label is the cluster's label in gossip messages, and wire encrypts these messages. Join sets
	// both fields, and then closes the channel joined. Do not read them before that.
	label  string
	wire   *envelope.Codec
	joined chan struct{}
	// deaths passes killed nodes to reportDeaths. It has room for all nodes.
	deaths chan death
	// running tracks all goroutines that Run waits for.
	running sync.WaitGroup

	mu sync.Mutex
	// members is the member list that the nodes share, by name. It also has the real members that
	// are alive.
	members map[string]memberState
	// realMembers has the gossip address of each real member that is alive, by name.
	realMembers map[string]netip.AddrPort
}

// Listen binds free ports on the loopback interface for nodes with the given names. A node's index
// is its position in names.
// Listen fails with more than MaxNodes names. Before Linux 5.7, it needs CAP_NET_RAW. The caller
// must call Run, which frees the ports.
func Listen(ctx context.Context, names []string) (*Nodes, error) {
	if len(names) > MaxNodes {
		return nil, fmt.Errorf("simulate %d nodes: the limit is %d", len(names), MaxNodes)
	}
	n := &Nodes{
		byName: map[string]*node{}, byAddress: map[netip.Addr]*node{}, joined: make(chan struct{}), deaths: make(chan death, len(names)),
		members: map[string]memberState{}, realMembers: map[string]netip.AddrPort{},
	}
	if err := n.bind(ctx); err != nil {
		return nil, fmt.Errorf("listen for the simulated nodes: %w", err)
	}
	for i, name := range names {
		added := &node{index: i, name: name}
		n.all = append(n.all, added)
		n.byName[name] = added
		n.byAddress[Address(i)] = added
		n.members[name] = n.initialState(added)
	}
	return n, nil
}

// onLoopback makes sockets that receive only from the loopback interface, although they are bound
// to all addresses.
var onLoopback = net.ListenConfig{Control: func(_, _ string, socket syscall.RawConn) error {
	var bindErr error
	err := socket.Control(func(fd uintptr) { bindErr = unix.BindToDevice(int(fd), "lo") })
	return errors.Join(err, bindErr)
}}

func (n *Nodes) bind(ctx context.Context) (err error) {
	n.guards, err = onLoopback.Listen(ctx, "tcp4", ":0")
	if err != nil {
		return err
	}
	// Retry, because the port that the kernel picks for TCP may be in use for UDP.
	for range 10 {
		err = n.bindGossip(ctx)
		if !errors.Is(err, syscall.EADDRINUSE) {
			break
		}
	}
	if err != nil {
		return errors.Join(err, n.guards.Close())
	}
	n.ports.Guard = n.guards.Addr().(*net.TCPAddr).AddrPort().Port()
	n.ports.Gossip = n.streams.Addr().(*net.TCPAddr).AddrPort().Port()
	return nil
}

func (n *Nodes) bindGossip(ctx context.Context) (err error) {
	n.streams, err = onLoopback.Listen(ctx, "tcp4", ":0")
	if err != nil {
		return err
	}
	udp, err := onLoopback.ListenPacket(ctx, "udp4", n.streams.Addr().String())
	if err != nil {
		return errors.Join(err, n.streams.Close())
	}
	_ = udp.(*net.UDPConn).SetReadBuffer(receiveBuffer) // a smaller buffer also works
	n.packets = ipv4.NewPacketConn(udp)
	if err := n.packets.SetControlMessage(ipv4.FlagDst, true); err != nil {
		return errors.Join(err, n.streams.Close(), udp.Close())
	}
	return nil
}

// Ports returns the ports that Listen has bound.
func (n *Nodes) Ports() Ports { return n.ports }

// Run answers for the nodes until ctx ends, and then frees the ports. The guards answer at once.
// Gossip waits in the kernel's queues until Join is called, as it does on a real node. Call Run
// once.
func (n *Nodes) Run(ctx context.Context) {
	n.running.Go(func() { n.accept(ctx, n.guards, serveGuard) })
	if wake.Wait(ctx, n.joined) {
		n.running.Go(func() { n.accept(ctx, n.streams, n.serveStream) })
		n.running.Go(func() { n.receivePackets(ctx) })
		n.running.Go(func() { n.reportDeaths(ctx) })
	}
	<-ctx.Done()
	n.guards.Close()
	n.streams.Close()
	n.packets.Close()
	n.running.Wait()
}

// Kill makes the named nodes silent for ever. It ignores unknown names.
func (n *Nodes) Kill(names []string) {
	for _, name := range names {
		killed := n.byName[name]
		if killed != nil && !killed.dead.Swap(true) {
			n.deaths <- death{node: killed, at: time.Now()}
		}
	}
}

// alive reports whether the node exists and has not been killed.
func (n *node) alive() bool { return n != nil && !n.dead.Load() }

// accept calls serve for each connection to a living node, until ctx ends. The kernel also accepts
// connections for a dead node. Such a connection gets no data, and stays open until the peer closes
// it.
func (n *Nodes) accept(ctx context.Context, l net.Listener, serve func(*node, net.Conn)) {
	for ctx.Err() == nil {
		conn, err := l.Accept()
		if err != nil {
			wake.Sleep(ctx, listenRetry)
			continue
		}
		n.running.Go(func() {
			defer conn.Close()
			stop := context.AfterFunc(ctx, func() { conn.Close() })
			defer stop()
			_ = conn.SetDeadline(time.Now().Add(maxConnectionAge)) // it fails only for a closed connection
			to := n.byAddress[conn.LocalAddr().(*net.TCPAddr).AddrPort().Addr().Unmap()]
			if to.alive() {
				serve(to, conn)
			} else {
				_, _ = io.Copy(io.Discard, conn) // an error also means that the caller has given up
			}
		})
	}
}

func (n *node) guardStatus() fence.GuardStatus {
	return fence.GuardStatus{BootID: BootID(n.index), Agent: fence.AgentRunning, Supervisors: 1}
}

func serveGuard(to *node, conn net.Conn) {
	_, _ = io.WriteString(conn, to.guardStatus().String()+"\n") // the caller may have disconnected
}
