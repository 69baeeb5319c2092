// Package disconnect ends the TCP connections that lead through this node to dead endpoints. The
// leader decides which endpoints are dead (coordinator/leader/departure).
//
// Conntrack knows the real endpoint of each connection, whichever address the client has dialed.
// For each list of dead endpoints, the package does this:
//
//  1. It refuses new connections to them for a short time (rules.go). So a client that reconnects
//     at once can't hang again, even if it has cached the address, or if the rules of its Service
//     are not updated yet.
//  2. It closes the sockets of this node's pods (sockets.go).
//  3. It marks the conntrack entries of all other connections, and a rule answers their next packet
//     with a reset. The mark belongs to one connection, so it never affects a new pod with the same
//     address.
//  4. It prompts those clients to send that packet now (prompt.go), and again later if they have
//     not answered.
//
// Each step is idempotent, so the package stores nothing. Until a pod has left a failed node, it
// has no rules and no timers.
package disconnect

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/vishvananda/netns"

	"github.com/musterhq/muster/agent/network"
	"github.com/musterhq/muster/agent/network/nft"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// validity is how long after its request a list of dead endpoints may be used. A node that
	// returns keeps the addresses of its old pods free for this time.
	validity = network.ReuseDelay
	// gatherTime is the pause before each request. It lets one pass handle many pods, and lets the
	// Service proxy write its rules first.
	gatherTime = 100 * time.Millisecond
	// minRetry and maxRetry limit the pause after a failure. The pause doubles each time.
	minRetry, maxRetry = 500 * time.Millisecond, time.Minute
	// maxFollowUp limits the pause before a follow-up. The pause doubles each time, so the last one
	// comes after more than an hour.
	maxFollowUp = time.Hour
)

var errOutdated = errors.New("the list of dead endpoints is outdated")

// Config describes the node.
type Config struct {
	// Cluster identifies the cluster.
	Cluster string
	// IsPod reports whether a connection from an address may belong to a pod. It is nil if the node
	// has no pod network.
	IsPod func(netip.Addr) bool
	// Pods is required.
	Pods Pods
	// Exempt hides this package's nftables transactions from the Service proxy. It may be nil.
	Exempt *nft.Exempt
}

// Pods yields the name and the network namespace of each pod of this node that has its own network.
type Pods = iter.Seq2[string, netns.NsHandle]

// List asks the leader for the dead endpoints after a revision. It must limit its own time. It
// returns context.Canceled once its session has ended.
type List = func(after int64) (spec.DeadEndpoints, error)

type announcement struct {
	revision int64
	list     List
}

// Closer ends the connections to dead endpoints. It needs root with CAP_NET_ADMIN and CAP_NET_RAW.
type Closer struct {
	cfg    Config
	log    *slog.Logger
	wake   chan struct{}
	latest atomic.Pointer[announcement]
	// left is true from Leave until the next announcement.
	left atomic.Bool

	// Only Run uses the remaining fields.
	// done is the revision up to which all dead endpoints are handled.
	done int64
	// refused has the time until which the node refuses new connections to each address.
	refused map[netip.AddrPort]time.Time
}

// New returns a Closer. It does not change the kernel.
func New(cfg Config, log *slog.Logger) *Closer {
	if cfg.Exempt == nil {
		cfg.Exempt = &nft.Exempt{}
	}
	return &Closer{cfg: cfg, log: log, wake: make(chan struct{}, 1), refused: map[netip.AddrPort]time.Time{}}
}

// Announce reports that the leader has dead endpoints up to a revision. It does not block, and is
// safe for concurrent use.
func (c *Closer) Announce(revision int64, list List) {
	c.left.Store(false)
	c.latest.Store(&announcement{revision, list})
	wake.Notify(c.wake)
}

// Leave removes the rules, after the node was deleted. It is safe for concurrent use.
func (c *Closer) Leave() {
	c.left.Store(true)
	if err := Clean(c.cfg.Cluster); err != nil {
		c.log.Warn("cannot remove the rules for dead endpoints", "err", err)
	}
}

// Run handles announcements until ctx is done. It leaves its rules in place.
func (c *Closer) Run(ctx context.Context) error {
	var retry, followUp <-chan time.Time
	var followUpPause time.Duration
	pause := minRetry
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-followUp:
			finished, err := c.followUp()
			if err != nil {
				c.log.Warn("cannot end the remaining connections to dead endpoints", "err", err)
			}
			followUpPause *= 2
			if !finished && followUpPause <= maxFollowUp {
				followUp = time.After(followUpPause)
			}
			continue
		case <-c.wake:
		case <-retry:
		}
		if c.latest.Load().revision <= c.done {
			continue
		}
		wake.Sleep(ctx, gatherTime)
		err := c.pass(c.latest.Load().list)
		followUpPause = closeTimeout
		followUp = time.After(followUpPause)
		if err == nil || errors.Is(err, context.Canceled) { // the next session announces the revision again
			pause = minRetry
			continue
		}
		c.log.Warn("cannot end the connections to dead endpoints", "err", err)
		retry = time.After(pause)
		pause = min(2*pause, maxRetry)
	}
}

// followUp forgets the connections that have got their reset, and reports whether no marked
// connection is left. A prompt can be lost, and a firewall's reload can remove the rules. So
// followUp repeats both for the remaining connections.
func (c *Closer) followUp() (finished bool, err error) {
	if err := forgetResetFlows(); err != nil {
		return false, fmt.Errorf("delete conntrack entries: %w", err)
	}
	flows, err := listFlows()
	if err != nil {
		return false, fmt.Errorf("list conntrack entries: %w", err)
	}
	waiting := slices.DeleteFunc(flows, func(f flow) bool { return f.entry.Mark != deadMark })
	if len(waiting) == 0 || c.left.Load() {
		return true, nil
	}
	if err := writeRules(c.cfg.Cluster, c.cfg.Exempt, c.refused); err != nil {
		return false, fmt.Errorf("write nftables: %w", err)
	}
	return false, prompt(waiting)
}

// pass requests and handles one page of dead endpoints.
func (c *Closer) pass(list List) error {
	deadline := time.Now().Add(validity)
	endpoints, err := list(c.done)
	if err != nil {
		return fmt.Errorf("list dead endpoints: %w", err)
	}
	if err := c.apply(endpoints, deadline); err != nil {
		return err
	}
	c.done = endpoints.Revision
	if endpoints.More {
		wake.Notify(c.wake)
	}
	return nil
}

// apply ends the connections to the endpoints. It affects no connection that begins after the
// deadline.
func (c *Closer) apply(endpoints spec.DeadEndpoints, deadline time.Time) error {
	for _, address := range endpoints.Reusable {
		delete(c.refused, address)
	}
	for _, address := range endpoints.Dead {
		c.refused[address] = deadline
	}
	maps.DeleteFunc(c.refused, func(_ netip.AddrPort, until time.Time) bool { return time.Now().After(until) })
	if err := writeRules(c.cfg.Cluster, c.cfg.Exempt, c.refused); err != nil {
		return fmt.Errorf("write nftables: %w", err)
	}
	flows, err := listFlows()
	if err != nil {
		return fmt.Errorf("list conntrack entries: %w", err)
	}
	// If the agent was paused, the flows may include connections to a new pod.
	if time.Now().After(deadline) {
		return errOutdated
	}
	dead, doubtful := choose(flows, endpoints, c.cfg.IsPod)
	closed := c.closeSockets(dead, endpoints.Dead, deadline)
	marked, err := endFlows(dead, closed)
	if err := prompt(append(marked, doubtful...)); err != nil {
		c.log.Warn("cannot prompt all clients of dead endpoints: they get a reset at their next packet", "err", err)
	}
	if err := closeUnroutable(marked); err != nil {
		c.log.Warn("cannot close the node's sockets that have lost their route", "err", err)
	}
	if len(dead)+len(closed) > 0 && err == nil {
		c.log.Info("connections to dead endpoints ended", "closed_sockets", len(closed), "resets", len(marked))
	}
	return err
}
