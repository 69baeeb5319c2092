package netmode

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/musterhq/muster/coordinator/network/podnet"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// pause is the time between two attempts. It is also long enough for a connected agent to apply
	// a new State.
	pause = time.Second
	// pausePerTest lengthens the pause after a failed round. A change may wait for days, and must
	// cost little in a large fleet.
	pausePerTest = 20 * time.Millisecond
	// maxTunnelStandby limits how long the tunnel stays for a disconnected node, after a change to
	// direct routes.
	maxTunnelStandby = time.Minute
	// parallelTests limits the tests that run at once.
	parallelTests = 32
	// maxFailures is the number of failed tests after which a round starts no more tests.
	maxFailures = 16
	// testTimeout limits a request for a test. The test itself takes at most 3 s.
	testTimeout = 6 * time.Second
)

// Run returns when the settings are in effect, or when ctx ends. It always returns nil, because a
// change must never stop a coordinator.
func (c *Controller) Run(ctx context.Context) error {
	was := c.State().Mode
	// Store Restricted first, because the change of the mode may wait for long.
	c.retry(ctx, func() error { return c.save(ctx, was) })
	switch c.cfg.Mode {
	case was:
	case spec.PodNetworkVXLAN:
		c.changeToVXLAN(ctx)
	case spec.PodNetworkDirect:
		c.changeToDirect(ctx)
	}
	return nil
}

// retry repeats an attempt until it succeeds or ctx ends, and reports whether it has succeeded.
func (c *Controller) retry(ctx context.Context, attempt func() error) bool {
	for ctx.Err() == nil {
		err := attempt()
		if err == nil {
			return true
		}
		c.explain(err.Error())
		wake.Sleep(ctx, pause)
	}
	return false
}

func (c *Controller) explain(why string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.waiting = why
}

// save stores the Record with this mode, unless the store already has it.
func (c *Controller) save(ctx context.Context, mode spec.PodNetworkMode) error {
	next := Record{Mode: mode, Restricted: c.State().Restricted}
	stored, revision, err := Read(c.deps.Cache.View())
	if err != nil || stored == next {
		return err
	}
	revision, err = c.deps.Store.Commit(ctx, store.Swap(key, revision, store.EncodeJSON(next)))
	if err != nil {
		return fmt.Errorf("write %s: %w", key, err)
	}
	c.deps.Log.Info("the pod network has changed", "mode", next.Mode, "restricted", next.Restricted)
	return c.deps.Cache.Wait(ctx, revision)
}

func (c *Controller) changeToVXLAN(ctx context.Context) {
	stored := c.retry(ctx, func() error {
		// A write may take effect although it has returned an error.
		if Mode(c.deps.Cache.View()) == spec.PodNetworkVXLAN {
			return nil
		}
		if err := c.verifyTunnel(ctx); err != nil {
			return err
		}
		return c.save(ctx, spec.PodNetworkVXLAN)
	})
	if stored {
		c.setMode(spec.PodNetworkVXLAN, false)
	}
}

// changeToDirect needs no test, because it is the way out of a broken tunnel. A node sends through
// the tunnel until it hears of the change, so the others keep their tunnels for a while.
func (c *Controller) changeToDirect(ctx context.Context) {
	if !c.retry(ctx, func() error { return c.save(ctx, spec.PodNetworkDirect) }) {
		return
	}
	c.setMode(spec.PodNetworkDirect, true)
	limited, cancel := context.WithTimeout(ctx, maxTunnelStandby)
	defer cancel()
	for limited.Err() == nil && len(c.servers().Disconnected()) > 0 {
		wake.Sleep(limited, pause)
	}
	if wake.Sleep(ctx, pause) {
		c.setMode(spec.PodNetworkDirect, false)
	}
}

func (c *Controller) setMode(mode spec.PodNetworkMode, standby bool) {
	c.update(func(s *State) {
		s.Mode = mode
		s.TunnelStandby = standby
	})
}

// verifyTunnel returns nil if the cluster can change to VXLAN now. All tests must pass in one
// round, so no result is old.
func (c *Controller) verifyTunnel(ctx context.Context) error {
	before := c.servers()
	if err := before.CheckReady(); err != nil {
		return err
	}
	if !c.State().TunnelStandby {
		c.explain(fmt.Sprintf("the nodes are testing UDP port %d", spec.TunnelPort))
		c.setMode(spec.PodNetworkDirect, true)
		wake.Sleep(ctx, pause)
	}
	tests := before.Tests()
	if err := podnet.CheckResults(c.runTests(ctx, tests)); err != nil {
		c.explain(err.Error())
		wake.Sleep(ctx, time.Duration(len(tests))*pausePerTest)
		return err
	}
	after := c.servers()
	if !slices.Equal(after.Tests(), tests) {
		return errors.New("the nodes have changed during the tests")
	}
	return after.CheckReady()
}

func (c *Controller) runTests(ctx context.Context, tests []podnet.Test) []podnet.Result {
	results := make([]podnet.Result, len(tests))
	var failures atomic.Int32
	var g errgroup.Group
	g.SetLimit(parallelTests)
	started := 0
	for i, test := range tests {
		if failures.Load() >= maxFailures {
			break
		}
		started++
		g.Go(func() error {
			err := c.runTest(ctx, test)
			// Among thousands of tests, some fail because of lost packets. So only a second failure
			// counts.
			if err != nil {
				err = c.runTest(ctx, test)
			}
			if err != nil {
				failures.Add(1)
			}
			results[i] = podnet.Result{Test: test, Err: err}
			return nil
		})
	}
	_ = g.Wait() // the goroutines never fail
	return results[:started]
}

func (c *Controller) runTest(ctx context.Context, test podnet.Test) error {
	ctx, cancel := context.WithTimeout(ctx, testTimeout)
	defer cancel()
	return c.deps.TestTunnel(ctx, test.From.Name, test.To.CIDR)
}

func (c *Controller) servers() podnet.Servers {
	all := podnet.Servers{Coordinators: c.deps.Coordinators()}
	v := c.deps.Cache.View()
	for rec := range v.All(store.NodeInfo) {
		n, _ := fleet.LookupNode(v, rec.Key.Name)
		if n.Info == nil || n.Info.Outpost {
			continue
		}
		agent := podnet.Agent{Name: n.Name, Capability: n.Info.Capability, Connected: c.deps.Connected(n.Name)}
		if n.InNetwork() && n.Network != nil {
			agent.Address, _ = netip.ParseAddr(n.Info.Address)
			agent.CIDR = n.Network.PodCIDR
		}
		all.Agents = append(all.Agents, agent)
	}
	slices.SortFunc(all.Agents, func(a, b podnet.Agent) int { return strings.Compare(a.Name, b.Name) })
	return all
}
