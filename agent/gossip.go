package agent

import (
	"context"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/agent/session"
	"github.com/musterhq/muster/internal/membership"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/sys/datadir"
	"github.com/musterhq/muster/internal/sys/proc"
	"github.com/musterhq/muster/internal/wake"
)

// gossip makes the node a member of the gossip cluster. It starts when the first session delivers
// the encryption key.
type gossip struct {
	cfg        Config
	address    *address
	advertised func() datadir.Addresses
	// pingPods is nil on a node without a pod network.
	pingPods membership.PodPinger
	log      *slog.Logger
	// bound is the listen address, including the port that was actually chosen. When gossip
	// restarts, it binds this address again.
	bound   string
	sockets *membership.Sockets
	moved   chan struct{} // notified when the node's address changes, and by pause

	welcome     atomic.Pointer[session.Welcome] // from the latest session
	keyReceived chan struct{}                   // notified by each session
	paused      atomic.Bool

	mu     sync.Mutex
	member *membership.Membership // nil while no member runs
}

// welcomed stores the gossip key and the addresses of the initial peers. The coordinator sends them
// at the start of each session.
func (g *gossip) welcomed(w session.Welcome) {
	g.welcome.Store(&w)
	g.paused.Store(false)
	wake.Notify(g.keyReceived)
	g.updateKeys()
}

// pause ends the node's membership until the next session opens.
func (g *gossip) pause() {
	g.paused.Store(true)
	wake.Notify(g.moved)
}

// updateKeys passes the gossip keys of the latest session to the running gossip member. It does
// nothing if no member is running yet.
func (g *gossip) updateKeys() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.member == nil {
		return
	}
	w := g.welcome.Load()
	if err := g.member.SetKeys(w.GossipKey, w.NextGossipKey); err != nil {
		g.log.Error("cannot use the coordinator's gossip keys", "err", err)
	}
}

func (g *gossip) setMember(m *membership.Membership) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.member = m
}

// current returns the running member, or nil.
func (g *gossip) current() *membership.Membership {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.member
}

// TestPaths implements session.Witness.
func (g *gossip) TestPaths(ctx context.Context, test *spec.NodePathTest) spec.NodePathReport {
	if member := g.current(); member != nil {
		return member.TestPaths(ctx, test)
	}
	return spec.NodePathReport{}
}

// TakeSuspect implements session.Witness.
func (g *gossip) TakeSuspect() string {
	if member := g.current(); member != nil {
		return member.TakeSuspect()
	}
	return ""
}

// runToConfirm returns the ID of the gossip member's current run while the member would accept an
// invitation from the leader to rejoin.
// Otherwise, or if there is no member yet, it returns "". See membership.Membership.RunToConfirm.
func (g *gossip) runToConfirm() string {
	if member := g.current(); member != nil {
		return member.RunToConfirm()
	}
	return ""
}

// invited is called when the leader invites this node to join the gossip cluster through the given
// address. It passes the invitation to the running member. See
// membership.Membership.AcceptInvitation.
func (g *gossip) invited(address string) {
	if member := g.current(); member != nil {
		member.AcceptInvitation(address)
	}
}

// rebindInterval is the pause between attempts to bind the gossip port again.
const rebindInterval = 10 * time.Second

// Run waits for the encryption key, and then runs gossip until ctx ends. A gossip member cannot
// change its address. Run therefore starts a new member whenever the node's address changes.
func (g *gossip) Run(ctx context.Context) error {
	for {
		if err := g.runMember(ctx); err != nil || ctx.Err() != nil {
			return err
		}
		for {
			var err error
			if g.sockets, err = membership.Bind(g.bound); err == nil {
				break
			}
			g.log.Error("cannot bind the gossip port", "err", err)
			if !wake.Sleep(ctx, rebindInterval) {
				return nil
			}
		}
	}
}

// runMember takes part in the gossip cluster until ctx ends, the node's address changes or
// pause is called.
func (g *gossip) runMember(ctx context.Context) error {
	// Discard any pending notification of an address change. The code below reads the node's
	// current address anyway.
	wake.Clear(g.moved)
	for g.welcome.Load() == nil || g.paused.Load() {
		if !wake.Wait(ctx, g.keyReceived) {
			g.sockets.Close()
			return nil
		}
		wake.Clear(g.moved)
	}
	welcome := g.welcome.Load()
	m, err := membership.New(membership.Config{
		Name: g.cfg.Node, Cluster: welcome.ClusterID, Key: welcome.GossipKey, Sockets: g.sockets, Advertise: g.address.String(),
		Meta: membership.Meta{
			Role: membership.Agent, BootID: strings.ReplaceAll(proc.BootID(), "-", ""),
			Zone: g.cfg.Labels["topology.kubernetes.io/zone"], Guard: g.advertised().Guard, HTTP: g.advertised().HTTP,
		},
		Seeds: func() []string { return g.welcome.Load().GossipSeeds },
	}, membership.Deps{PingPods: g.pingPods, Log: g.log})
	if err != nil {
		return err
	}
	g.setMember(m)
	defer g.setMember(nil)
	g.updateKeys()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		wake.Wait(ctx, g.moved)
		cancel()
	}()
	return m.Run(ctx)
}
