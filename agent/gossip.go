package agent

import (
	"context"
	"log/slog"
	"strings"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/agent/session"
	"github.com/musterhq/muster/agent/supervisor"
	"github.com/musterhq/muster/internal/datadir"
	"github.com/musterhq/muster/internal/membership"
	"github.com/musterhq/muster/internal/wake"
)

// gossip takes part once a session has told the key.
type gossip struct {
	cfg     Config
	address *address
	// advertised says where this node is reached.
	advertised func() datadir.Addresses
	log        *slog.Logger
	// bound is what the sockets are bound to.
	bound   string
	sockets *membership.Sockets
	moved   chan struct{} // holds one

	welcome     atomic.Pointer[session.Welcome] // of the latest session
	keyReceived chan struct{}
}

// welcomed takes the key of the first session; seeds may change with each.
func (g *gossip) welcomed(w session.Welcome) {
	if g.welcome.Swap(&w) == nil {
		close(g.keyReceived)
	}
}

// rebindInterval is how often the gossip tries to get its port back.
const rebindInterval = 10 * time.Second

// Run waits for the key, then takes part until ctx ends.
func (g *gossip) Run(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return nil
	case <-g.keyReceived:
	}
	for {
		if err := g.runMember(ctx); err != nil || ctx.Err() != nil {
			return err
		}
		for {
			var err error
			if g.sockets, err = membership.Bind(g.bound); err == nil {
				break
			}
			g.log.Error("the gossip does not listen", "err", err)
			if !wake.Sleep(ctx, rebindInterval) {
				return nil
			}
		}
	}
}

// runMember is one member's life, which ends with ctx or when the node's address changes.
func (g *gossip) runMember(ctx context.Context) error {
	wake.Clear(g.moved) // the new member already uses the current address
	welcome := g.welcome.Load()
	m, err := membership.New(membership.Config{
		Name: g.cfg.Node, Cluster: welcome.ClusterID, Key: welcome.GossipKey, Sockets: g.sockets, Advertise: g.address.String(),
		Meta: membership.Meta{
			Role: membership.Agent, BootID: strings.ReplaceAll(supervisor.BootID(), "-", ""),
			Zone: g.cfg.Labels["topology.kubernetes.io/zone"], Guard: g.advertised().Guard, HTTP: g.advertised().HTTP,
		},
		Seeds: func() []string { return g.welcome.Load().GossipSeeds },
	}, membership.Deps{Log: g.log})
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		wake.Wait(ctx, g.moved)
		cancel()
	}()
	return m.Run(ctx)
}
