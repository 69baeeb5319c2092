package fleet

import (
	"context"
	"errors"
	"net"
	"sync"
	"sync/atomic"

	"golang.org/x/net/proxy"
)

// errLost is the error of a dead node's connections.
var errLost = errors.New("the node is lost")

// rack is the group of simulated nodes that the test kills at the same moment, as in a power cut.
// This type blocks the traffic between their agents and the coordinator. The parent process stops
// their other responses, such as gossip. A rack is safe for concurrent use. The zero value has no
// nodes.
type rack struct {
	// nodes has the names of the rack's nodes. It does not change after the first agent has
	// started.
	nodes map[string]bool
	dead  atomic.Bool

	mu sync.Mutex
	// sockets has all connections that the nodes have opened.
	sockets []net.Conn
}

// alive reports whether the simulated node with this name is alive.
func (r *rack) alive(node string) bool { return !r.nodes[node] || !r.dead.Load() }

// closeSockets closes the connections that the dead nodes have left open.
func (r *rack) closeSockets() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, socket := range r.sockets {
		socket.Close()
	}
	r.sockets = nil
}

// rackDialer opens the connections of a node in the rack.
type rackDialer struct {
	dialer proxy.ContextDialer
	rack   *rack
	node   string
}

// DialContext fails with errLost after the rack has died.
func (d rackDialer) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	if !d.rack.alive(d.node) {
		return nil, errLost
	}
	socket, err := d.dialer.DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	d.rack.mu.Lock()
	defer d.rack.mu.Unlock()
	d.rack.sockets = append(d.rack.sockets, socket)
	return rackConn{Conn: socket, rack: d.rack, node: d.node}, nil
}

// rackConn is a connection that stops sending and receiving when the rack dies. It then ignores
// Close, because a machine that loses power does not close its connections.
type rackConn struct {
	net.Conn
	rack *rack
	node string
}

func (c rackConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if !c.rack.alive(c.node) {
		return 0, errLost
	}
	return n, err
}

func (c rackConn) Write(p []byte) (int, error) {
	if !c.rack.alive(c.node) {
		return 0, errLost
	}
	return c.Conn.Write(p)
}

func (c rackConn) Close() error {
	if !c.rack.alive(c.node) {
		return nil
	}
	return c.Conn.Close()
}
