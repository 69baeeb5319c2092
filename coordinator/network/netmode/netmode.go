// Package netmode puts the settings pod-network and pod-access-from into effect. The settings say
// what the user wants, and the [Record] says what is in effect. A change of a setting begins a new
// term, and so each [Controller] has one fixed goal.
//
// Each change of the mode passes through standby, in which the nodes have a tunnel but use direct
// routes (change.go):
//
//	direct ── all servers can do it ──► standby ── one round of tests passes ──► vxlan
//	direct ◄── all nodes have heard ─── standby ◄────────── at once ──────────── vxlan
//
// TunnelStandby and the results of tests are not stored. A new leader begins the change again.
package netmode

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/musterhq/muster/coordinator/network/podnet"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// maxAccessFrom limits the networks of pod-access-from, because each node gets them all.
	maxAccessFrom = 256
	// resolveInterval is how often the addresses of the coordinators' host names are read from the
	// DNS cache.
	resolveInterval = 5 * time.Second
)

// Config has the cluster's settings.
type Config struct {
	// Mode is the setting pod-network. If it is empty, the mode stays as it is.
	Mode spec.PodNetworkMode
	// AccessFrom is the setting pod-access-from. It has at most 256 IPv4 networks.
	AccessFrom []netip.Prefix
	// Restrict is true if pod-access-from is set, even to no networks.
	Restrict bool
}

// Check returns an error that names the flag with an invalid value.
func (c Config) Check() error {
	if c.Mode != "" && !known(c.Mode) {
		return fmt.Errorf("--pod-network %.40q: want vxlan or direct", c.Mode)
	}
	if len(c.AccessFrom) > maxAccessFrom {
		return fmt.Errorf("--pod-access-from: %d networks, at most %d", len(c.AccessFrom), maxAccessFrom)
	}
	for _, p := range c.AccessFrom {
		if !p.Addr().Is4() {
			return fmt.Errorf("--pod-access-from %s: want an IPv4 network, because pods have only IPv4 addresses", p)
		}
	}
	return nil
}

// Deps contains the dependencies of a Controller.
type Deps struct {
	Store store.Store
	Cache *store.Cache
	// Coordinators describes all coordinators.
	Coordinators func() []podnet.Coordinator
	// Addresses returns HOST:PORT of all coordinators, and a channel that is closed when they may
	// have changed.
	Addresses func() ([]string, <-chan struct{})
	// Resolve returns the IP addresses of a coordinator's host name. It must not block.
	Resolve func(host string) []string
	// Connected reports whether a node has a session.
	Connected func(node string) bool
	// TestTunnel asks a node to test the tunnel to the node with a pod CIDR. The error is a text
	// for users.
	TestTunnel func(ctx context.Context, node string, pods netip.Prefix) error
	// Changed is called when the result of Controller.State has changed.
	Changed func()
	Log     *slog.Logger
}

// State is what the nodes must apply.
type State struct {
	Record
	// TunnelStandby is true if the nodes need a tunnel although the mode is direct.
	TunnelStandby bool
	// AccessFrom has the networks of pod-access-from, and the addresses of the coordinators.
	AccessFrom []netip.Prefix
}

// Admits reports whether an agent or a coordinator with this capability may join the cluster. It
// does not apply to outposts.
func (s *State) Admits(c spec.Capability) bool {
	return s.Mode != spec.PodNetworkVXLAN || c >= spec.CapabilityTunnel
}

// Refusal is the message for a server that State.Admits refuses.
const Refusal = "this version of muster is too old for the cluster's pod network, which uses VXLAN: " +
	"upgrade it, or restart a coordinator with --pod-network direct"

// Controller runs on the leader for one term. It is safe for concurrent use.
type Controller struct {
	cfg  Config
	deps Deps

	mu    sync.Mutex
	state *State
	// waiting is why the mode has not changed yet.
	waiting string
}

// New returns a Controller whose State is valid at once. It fails if Read does.
func New(cfg Config, deps Deps) (*Controller, error) {
	record, _, err := Read(deps.Cache.View())
	if err != nil {
		return nil, err
	}
	cfg.Mode = cmp.Or(cfg.Mode, record.Mode)
	record.Restricted = record.Restricted || cfg.Restrict
	c := &Controller{cfg: cfg, deps: deps, waiting: "it has just begun"}
	addresses, _ := deps.Addresses()
	c.state = &State{Record: record, AccessFrom: c.accessFrom(addresses)}
	return c, nil
}

// State returns the current state. It returns the same pointer until the state changes. Do not
// modify the result.
func (c *Controller) State() *State {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.state
}

func (c *Controller) update(change func(*State)) {
	c.mu.Lock()
	next := *c.state
	change(&next)
	c.state = &next
	c.mu.Unlock()
	c.deps.Changed()
}

// FollowCoordinators keeps the coordinators' addresses in the State current, until ctx ends. It
// always returns nil.
func (c *Controller) FollowCoordinators(ctx context.Context) error {
	for {
		addresses, changed := c.deps.Addresses()
		if now := c.accessFrom(addresses); !slices.Equal(now, c.State().AccessFrom) {
			c.update(func(s *State) { s.AccessFrom = now })
		}
		wake.WaitAtMost(ctx, changed, resolveInterval)
		if ctx.Err() != nil {
			return nil //nolint:nilerr // the term has ended
		}
	}
}

func (c *Controller) accessFrom(coordinators []string) (all []netip.Prefix) {
	for _, p := range c.cfg.AccessFrom {
		all = append(all, p.Masked())
	}
	for _, address := range coordinators {
		host, _, _ := net.SplitHostPort(address)
		for _, text := range append(c.deps.Resolve(host), host) {
			if p, ok := podnet.HostPrefix(text); ok {
				all = append(all, p)
			}
		}
	}
	slices.SortFunc(all, netip.Prefix.Compare)
	return slices.Compact(all)
}

// Status describes the pod network for "muster status".
func (c *Controller) Status() podnet.Status {
	c.mu.Lock()
	record := c.state.Record
	waiting := c.waiting
	c.mu.Unlock()
	status := c.servers().Status(record.Mode, record.Restricted)
	if record.Mode != c.cfg.Mode {
		status.Problems = append(status.Problems, fmt.Sprintf("the change to pod-network %s waits: %s", c.cfg.Mode, waiting))
	}
	return status
}
