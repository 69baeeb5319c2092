package agent

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/datadir"
	"github.com/musterhq/muster/internal/localaddr"
	"github.com/musterhq/muster/internal/wake"
)

// addressCheckInterval is how often the agent checks that the machine still has the node's address. A session notices it only after some seconds.
const addressCheckInterval = time.Second

// address is the one that others reach this node at. Unless it is given by --advertise it follows the machine's: when the machine has lost it, the
// session ends, and the local end of the next one's connection is the new address.
type address struct {
	fixed bool
	log   *slog.Logger
	// lost is signalled when the machine has lost the address.
	lost chan struct{}

	mu sync.Mutex
	ip netip.Addr
}

// IP is the address as it is now.
func (a *address) IP() netip.Addr {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.ip
}

func (a *address) String() string { return a.IP().String() }

// withPortOf is where others reach what listens at HOST:PORT here.
func (a *address) withPortOf(listening string) string {
	_, port, err := net.SplitHostPort(listening)
	if err != nil {
		return listening
	}
	return net.JoinHostPort(a.String(), port)
}

// update adopts the local address of a new coordinator connection if the node's address is gone. It reports whether it did.
func (a *address) update(local netip.Addr) bool {
	wake.Clear(a.lost) // an earlier loss must not end the new session
	a.mu.Lock()
	defer a.mu.Unlock()
	if _, connected := localaddr.Find(a.ip); a.fixed || !shouldFollow(a.ip, local, connected) {
		return false
	}
	a.log.Warn("the node's address has changed", "address", local, "was", a.ip)
	a.ip = local
	return true
}

// shouldFollow reports whether the local end of a connection takes the place of the node's address. An address that the machine still has on a connected
// link stays: a machine with several may reach one coordinator from this and the next from that. A coordinator on this machine may be reached
// over loopback, where no other node reaches anything. What is set up for one family of addresses takes none of the other.
func shouldFollow(now, local netip.Addr, connected bool) bool {
	return !connected && local.IsValid() && !local.IsLoopback() && local.Is4() == now.Is4()
}

// Run notices that the machine has lost the address, until ctx ends.
func (a *address) Run(ctx context.Context) error {
	was := true
	for wake.Sleep(ctx, addressCheckInterval) {
		there, _ := localaddr.Find(a.IP())
		if was && !there && !a.fixed {
			wake.Notify(a.lost)
		}
		was = there
	}
	return nil
}

// address is where others reach this node: the local end of a connection to a coordinator, unless it was given.
func (a *Agent) initialAddress(ctx context.Context) (netip.Addr, error) {
	if a.cfg.Advertise != "" {
		ips, err := net.DefaultResolver.LookupNetIP(ctx, "ip", a.cfg.Advertise)
		if err != nil || len(ips) == 0 {
			return netip.Addr{}, fmt.Errorf("advertise %s: %w", a.cfg.Advertise, err)
		}
		return ips[0].Unmap(), nil
	}
	// No packet is sent: the kernel only says which address it would send from.
	conn, err := (&net.Dialer{}).DialContext(ctx, "udp", a.cfg.Join[0])
	if err != nil {
		return netip.Addr{}, fmt.Errorf("find the address that others reach this node at (or give --advertise): %w", err)
	}
	defer conn.Close()
	ip := conn.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap()
	if ip.IsLoopback() {
		a.log.Warn("other machines can't reach this node, since --join names this machine by loopback: pass --advertise", "address", ip.String())
	}
	return ip, nil
}

// followAddress receives the local address of each coordinator connection. If the node's address changes, it updates all affected parts.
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
			a.log.Error("a setting names an address that the node no longer has: change it and restart the agent",
				"setting", flag, "listens", at)
		}
	}
}

// advertised returns the addresses at which other machines reach the node's listeners.
func (a *Agent) advertised() datadir.Addresses {
	at := a.address.withPortOf
	return datadir.Addresses{HTTP: at(a.listener.Addr().String()), Gossip: at(a.gossip.bound), Guard: at(a.guard.Info().Addr)}
}
