package agentapi

import (
	"context"
	"net"
	"slices"
	"time"

	"golang.org/x/time/rate"
	"google.golang.org/grpc/credentials"

	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/wake"
)

// An outpost is an agent that only probes the targets of checks. These limits apply to one outpost
// at one coordinator. All connections of the outpost share them.
const (
	// maxOutpostConns limits the open connections. An outpost may search for the leader under two
	// addresses of this coordinator, and renew its certificate at the same time. A connection above
	// the limit closes the oldest one.
	maxOutpostConns = 4
	// outpostRate limits an outpost's traffic, in bytes per second for both directions together. It
	// is enough for about 10,000 reports.
	outpostRate = 2 << 20
	// callCost is the number of bytes that each gRPC call takes from the rate limit. ioCost is the
	// number of extra bytes that each read or write takes. Without these costs, an outpost could
	// send any number of empty calls or messages.
	callCost, ioCost = outpostRate / 16, 512
)

// sweepPause is the time between two searches for connections with a revoked certificate.
const sweepPause = 3 * time.Second

// account contains the open connections of one identity, oldest first. budget is their common rate
// limit, in bytes. It is applied only to outposts.
type account struct {
	conns  []*peerConn
	budget *rate.Limiter
}

// track adds a connection to its account.
func (h *Handshakes) track(conn *peerConn) {
	h.mu.Lock()
	defer h.mu.Unlock()
	name := conn.principal.String()
	owner := h.accounts[name]
	if owner == nil {
		owner = &account{budget: rate.NewLimiter(outpostRate, outpostRate)}
		h.accounts[name] = owner
	}
	owner.conns = append(slices.DeleteFunc(owner.conns, (*peerConn).closed), conn)
	if conn.principal.Role == identity.RoleOutpost {
		conn.budget = owner.budget
		if len(owner.conns) > maxOutpostConns {
			owner.conns[0].abort()
		}
	}
}

// ChargeCall takes the cost of one call from the rate limit of a connected outpost. It does not
// block. If the limit is exceeded, the next read from the outpost waits.
func (h *Handshakes) ChargeCall(outpost identity.Principal) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if owner := h.accounts[outpost.String()]; owner != nil {
		owner.budget.ReserveN(time.Now(), callCost)
	}
}

// Sweep closes the connections whose certificate has been revoked or whose API tokens have all
// ended, and forgets unused accounts, until ctx ends.
func (h *Handshakes) Sweep(ctx context.Context) {
	for {
		if !wake.Sleep(ctx, sweepPause) {
			return
		}
		h.trusted.sweep(h.checkRevoked)
		for _, conn := range h.openConns() {
			if h.checkRevoked(conn.principal) != nil {
				// Wait a second, so that the connection's streams can first end with an error that
				// explains the reason.
				time.AfterFunc(time.Second, conn.abort)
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
	// budget limits the traffic, in bytes per second. It is nil unless the peer is an outpost.
	budget *rate.Limiter
}

func (c *peerConn) Read(p []byte) (int, error)  { return c.pay(c.Conn.Read(p)) }
func (c *peerConn) Write(p []byte) (int, error) { return c.pay(c.Conn.Write(p)) }

// pay applies the rate limit to a read or write that has transferred n bytes and returned err. It
// waits until the limit allows these bytes, and then returns the result of the read or write.
func (c *peerConn) pay(n int, err error) (int, error) {
	if c.budget == nil {
		return n, err
	}
	waitErr := c.budget.WaitN(c.ctx, n+ioCost)
	if err != nil {
		return n, err
	}
	return n, waitErr
}

func (c *peerConn) Close() error {
	defer c.abort()
	return c.Conn.Close()
}

func (c *peerConn) closed() bool { return c.ctx.Err() != nil }

// Diverted returns the credentials for a gRPC server that accepts connections from Unauthenticated,
// Revoked or Outposts.
func (h *Handshakes) Diverted() credentials.TransportCredentials {
	return diverted{h.TransportCredentials}
}

// diverted implements credentials for connections that have already completed their TLS handshake.
type diverted struct {
	credentials.TransportCredentials
}

// ServerHandshake returns the result of the completed handshake.
func (diverted) ServerHandshake(conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	if g, ok := conn.(*guest); ok {
		return conn, guestInfo{g.info, g}, nil
	}
	return conn, conn.(*peerConn).info, nil
}
