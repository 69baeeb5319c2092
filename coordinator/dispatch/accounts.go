package dispatch

import (
	"cmp"
	"context"
	"net"
	"slices"
	"time"

	"golang.org/x/time/rate"
	"google.golang.org/grpc/credentials"

	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/wake"
)

// The budget of one outpost at one coordinator, for all its connections together.
const (
	// maxOutpostConns leaves room for a search under two addresses and a renewal. A further connection closes the oldest.
	maxOutpostConns = 4
	// outpostRate is in bytes per second, for both directions together. It is enough for about 10,000 reports.
	outpostRate = 2 << 20
	// callCost is charged for each call, and ioCost for each read or write, so that empty ones have a rate too.
	callCost, ioCost = outpostRate / 16, 512
)

// sweepPause is the time between two searches for connections with a revoked certificate.
const sweepPause = 3 * time.Second

// account has the connections of one identity, oldest first. Only outposts use the budget.
type account struct {
	conns  []*peerConn
	budget *rate.Limiter
}

// track adds a connection to its account.
func (h *Handshakes) track(conn *peerConn) {
	h.mu.Lock()
	defer h.mu.Unlock()
	name := conn.principal.String()
	owner := cmp.Or(h.accounts[name], &account{budget: rate.NewLimiter(outpostRate, outpostRate)})
	h.accounts[name] = owner
	owner.conns = append(slices.DeleteFunc(owner.conns, (*peerConn).closed), conn)
	if conn.principal.Role == identity.RoleOutpost {
		conn.budget = owner.budget
		if len(owner.conns) > maxOutpostConns {
			owner.conns[0].abort()
		}
	}
}

// ChargeCall counts a call of a connected outpost. It does not block: the next read waits for the budget.
func (h *Handshakes) ChargeCall(outpost identity.Principal) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if owner := h.accounts[outpost.String()]; owner != nil {
		owner.budget.ReserveN(time.Now(), callCost)
	}
}

// Sweep closes the connections whose certificate has been revoked, and forgets unused accounts, until ctx ends.
func (h *Handshakes) Sweep(ctx context.Context) {
	for wake.Sleep(ctx, sweepPause) {
		for _, conn := range h.openConns() {
			if h.checkRevoked(conn.principal) != nil {
				time.AfterFunc(time.Second, conn.abort) // its streams first end with the reason
			}
		}
	}
}

// openConns returns the connections of all accounts, and deletes the accounts without any.
func (h *Handshakes) openConns() (open []*peerConn) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for name, owner := range h.accounts {
		owner.conns = slices.DeleteFunc(owner.conns, (*peerConn).closed)
		if len(owner.conns) == 0 {
			delete(h.accounts, name)
		}
		open = append(open, owner.conns...)
	}
	return open
}

// peerConn is a connection that has completed the TLS handshake. It is closed when ctx ends.
type peerConn struct {
	net.Conn
	info      credentials.TLSInfo
	principal identity.Principal
	ctx       context.Context
	abort     context.CancelFunc
	// budget is nil unless the peer is an outpost.
	budget *rate.Limiter
}

func (c *peerConn) Read(p []byte) (int, error)  { return c.pay(c.Conn.Read(p)) }
func (c *peerConn) Write(p []byte) (int, error) { return c.pay(c.Conn.Write(p)) }

// pay waits until the budget covers a read or write, and returns its result.
func (c *peerConn) pay(n int, err error) (int, error) {
	if c.budget == nil {
		return n, err
	}
	return n, cmp.Or(err, c.budget.WaitN(c.ctx, n+ioCost))
}

func (c *peerConn) Close() error {
	defer c.abort()
	return c.Conn.Close()
}

func (c *peerConn) closed() bool { return c.ctx.Err() != nil }

// Diverted is the credentials of a gRPC server for the connections that its Handshakes have diverted.
type Diverted struct{ *Handshakes }

// ServerHandshake returns the result of the completed handshake.
func (Diverted) ServerHandshake(conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	return conn, conn.(*peerConn).info, nil
}
