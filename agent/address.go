package agent

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/sys/datadir"
	"github.com/musterhq/muster/internal/sys/localaddr"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// addressSettleTime is the pause between a change of the machine's addresses and the check of
	// the node's address. It gives a program that deletes the address time to add it again, and
	// limits the rate of checks.
	addressSettleTime = 500 * time.Millisecond
	// addressRecheckInterval is the longest time between two checks of the node's address. It
	// covers a check that has failed.
	addressRecheckInterval = time.Minute
	// addressPollInterval is the time between two checks if the kernel does not report changes.
	addressPollInterval = time.Second
	// addressLookupTimeout limits how long the lookup of a name in --join may delay the first
	// session.
	addressLookupTimeout = time.Second
)

// address is the IP address at which other machines reach this node. It can change, unless it was
// set with --advertise. If the IP disappears from the machine, the agent reconnects to a
// coordinator. The source IP of that connection becomes the new address.
type address struct {
	fixed bool
	log   *slog.Logger
	// lost is notified when the machine loses the address.
	lost chan struct{}
	// choose repeats the choice of the initial address. It is nil after the first connection, and
	// only update uses it.
	choose func() netip.Addr

	mu sync.Mutex
	ip netip.Addr
}

// IP returns the current address.
func (a *address) IP() netip.Addr {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.ip
}

func (a *address) String() string { return a.IP().String() }

// withPortOf joins the node's address with the port of a listen address.
func (a *address) withPortOf(listening string) string {
	_, port, err := net.SplitHostPort(listening)
	if err != nil {
		return listening
	}
	return net.JoinHostPort(a.String(), port)
}

// update is called with the local address of each new coordinator connection. If the node's address
// is gone, update replaces it with that local address. It reports whether the node's address
// changed.
func (a *address) update(local netip.Addr) bool {
	// Drop any old notification of a lost address. Otherwise that notification would end the new
	// session.
	wake.Clear(a.lost)
	// At boot, a private link or a VPN may come up after the agent. The initial address then
	// belongs to the default route.
	choseTooEarly := a.choose != nil && !a.fixed && local != a.IP() && local == a.choose()
	a.choose = nil
	a.mu.Lock()
	defer a.mu.Unlock()
	if _, connected := localaddr.State(a.ip); a.fixed || !shouldFollow(a.ip, local, connected && !choseTooEarly) {
		return false
	}
	a.log.Warn("the node's address has changed", "address", local, "was", a.ip)
	a.ip = local
	return true
}

// shouldFollow reports whether the local address of a connection should replace the node's address.
//
// The node keeps its address while the network interface with that address is connected. A
// different local address alone is no reason to switch, because a machine may reach each
// coordinator from a different address. The node never switches to a loopback address, which other
// nodes cannot reach. It also never switches between IPv4 and IPv6.
func shouldFollow(current, local netip.Addr, connected bool) bool {
	return !connected && local.IsValid() && !local.IsLoopback() && local.Is4() == current.Is4()
}

// Run notifies the channel a.lost when the node's address disappears from the machine. Without
// that, the session would need several seconds to notice the loss. Run returns when ctx ends, or at
// once if the address is fixed.
func (a *address) Run(ctx context.Context) error {
	if a.fixed {
		return nil
	}
	changed := make(chan struct{}, 1)
	var watching sync.WaitGroup
	defer watching.Wait()
	watching.Go(func() { a.watch(ctx, changed) })
	var reported netip.Addr // the address whose loss was reported, while it is still missing
	for {
		wake.WaitAtMost(ctx, changed, addressRecheckInterval)
		if !wake.Sleep(ctx, addressSettleTime) {
			return nil
		}
		ip := a.IP()
		if present, _ := localaddr.State(ip); present {
			reported = netip.Addr{}
		} else if ip != reported {
			reported = ip
			wake.Notify(a.lost)
		}
	}
}

// watch notifies the channel whenever the machine's addresses may have changed, until ctx ends.
func (a *address) watch(ctx context.Context, changed chan<- struct{}) {
	err := localaddr.Watch(ctx, func() { wake.Notify(changed) })
	if err == nil {
		return
	}
	a.log.Warn("cannot watch the machine's addresses: polling them", "err", err)
	for {
		if !wake.Sleep(ctx, addressPollInterval) {
			return
		}
		wake.Notify(changed)
	}
}

// initialAddress resolves --advertise. Without that setting it returns the source address of the
// route to the cluster.
func (a *Agent) initialAddress(ctx context.Context) (netip.Addr, error) {
	if a.cfg.Advertise != "" {
		a.names.Refresh(ctx, a.cfg.Advertise)
		ips, err := net.DefaultResolver.LookupNetIP(ctx, "ip", a.cfg.Advertise)
		if err != nil || len(ips) == 0 {
			return netip.Addr{}, fmt.Errorf("advertise %s: %w", a.cfg.Advertise, err)
		}
		return ips[0].Unmap(), nil
	}
	ip, err := localaddr.Choose(ctx, a.cfg.Join)
	if err != nil {
		return netip.Addr{}, fmt.Errorf("cannot determine the node's address (set it with --advertise): %w", err)
	}
	if ip.IsLoopback() {
		a.log.Warn("other machines can't reach this node, because --join is a loopback address: pass --advertise", "address", ip.String())
	}
	return ip, nil
}

// addHairpin implements Config.BehindNAT. It precedes the join, because the coordinator may have
// the same address.
func (a *Agent) addHairpin(ctx context.Context) error {
	if !a.cfg.BehindNAT || a.cfg.Outpost {
		return nil
	}
	ip, err := a.initialAddress(ctx)
	if err != nil {
		return err
	}
	if assigned, _ := localaddr.State(ip); assigned {
		ip = netip.Addr{}
	}
	return localaddr.SetHairpin(ip)
}

// followAddress is called with the local address of each new session. If the node switches to this
// address, followAddress updates the agent's components.
func (a *Agent) followAddress(ip netip.Addr) {
	if !a.address.update(ip) {
		return
	}
	if a.podNet != nil {
		a.podNet.SetAddress(ip)
	}
	a.runner.SetHostIP(ip.String())
	wake.Notify(a.gossip.moved)
	if err := a.dir.WriteAddresses(a.advertised()); err != nil {
		a.log.Warn("cannot write addresses.json", "err", err)
	}
	for flag, at := range map[string]string{
		"--http-listen": a.listener.Addr().String(), "--gossip-listen": a.gossip.bound, "--guard-listen": a.guard.Info().Addr,
	} {
		if bound, err := netip.ParseAddrPort(at); err == nil && !bound.Addr().IsUnspecified() && bound.Addr().Unmap() != ip {
			a.log.Error("a setting contains the node's old address: change it and restart the agent",
				"setting", flag, "listens", at)
		}
	}
}

// advertised returns the addresses at which other machines reach the node's listeners.
func (a *Agent) advertised() datadir.Addresses {
	at := a.address.withPortOf
	return datadir.Addresses{HTTP: at(a.listener.Addr().String()), Gossip: at(a.gossip.bound), Guard: at(a.guard.Info().Addr)}
}
