package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"path/filepath"
	"slices"
	"sync/atomic"

	"github.com/musterhq/muster/agent/dns"
	"github.com/musterhq/muster/agent/dns/daemon"
	"github.com/musterhq/muster/agent/lease"
	"github.com/musterhq/muster/agent/network/disconnect"
	"github.com/musterhq/muster/agent/network/hostgw"
	"github.com/musterhq/muster/agent/network/proxy"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/sys/datadir"
	"github.com/musterhq/muster/internal/sys/localaddr"
	"github.com/musterhq/muster/internal/wake"
)

// services passes the cluster's Services to DNS and to the proxy.
type services struct {
	names    *dns.Names
	proxy    *proxy.Proxy // nil if the node cannot run the proxy
	loopback bool
	status   atomic.Pointer[string] // reported as NodeInfo.ServiceProxyUnavailable
}

// newServices fills in the remaining fields of cfg and builds the Service proxy. The channel
// changed is notified whenever the proxy's status changes.
func newServices(cfg proxy.Config, podNet *hostgw.Network, names *dns.Names, changed chan struct{}, log *slog.Logger) *services {
	s := &services{names: names, loopback: cfg.Address().IsLoopback()}
	set := func(status string) {
		s.status.Store(&status)
		names.SetVirtual(status == "")
	}
	cfg.Report = func(status string) {
		log.Warn("the status of the Service proxy changed", "status", cmp.Or(status, "ready"))
		set(status)
		wake.Notify(changed)
	}
	if podNet != nil {
		cfg.IsPod = podNet.Has
		cfg.Exempt = podNet.Transactions()
	}
	switch {
	case !hostgw.Permitted():
		set("the agent needs root with CAP_NET_ADMIN to write nftables rules")
	case !cfg.Address().Is4():
		set("the node has no IPv4 address")
	default:
		set("")
		s.proxy = proxy.New(cfg, log)
	}
	return s
}

// obeysReservedPorts reports whether the node has a proxy that closes reserved node ports. Agents
// with loopback addresses on one machine share one nftables table, so they must all write the same
// rules. Each of them has different reserved ports, so their proxies get none.
func (s *services) obeysReservedPorts() bool { return s.proxy != nil && !s.loopback }

func (s *services) run(ctx context.Context) error {
	if s.proxy == nil {
		return nil
	}
	return s.proxy.Run(ctx)
}

func (s *services) update(u spec.ServiceUpdate) {
	if s.proxy != nil {
		s.proxy.Update(u)
	}
	u.Services = maps.Clone(u.Services)
	for name, route := range u.Services {
		// A node with a loopback address can't forward Service traffic to other machines. If the
		// Service has endpoints on other machines, hide its cluster IP from DNS, so that clients
		// dial the endpoints directly.
		if s.loopback && route != nil && slices.ContainsFunc(slices.Concat(route.Endpoints, route.Terminating), onOtherMachine) {
			direct := *route
			direct.ClusterIP = netip.Addr{}
			u.Services[name] = &direct
		}
	}
	s.names.Update(u)
}

func onOtherMachine(e spec.Endpoint) bool {
	ip, err := netip.ParseAddr(e.IP)
	if err != nil || ip.IsLoopback() {
		return false
	}
	local, _ := localaddr.State(ip)
	return !local
}

// leave removes the proxy rules after the node was deleted. If the node has a loopback address, the
// rules stay, because other agents on this machine share them.
func (s *services) leave() {
	if s.proxy != nil && !s.loopback {
		s.proxy.Update(spec.ServiceUpdate{Full: true})
	}
}

// ErrNoIdentity means that a data directory contains no readable agent identity, for example
// because its agent never joined a cluster.
var ErrNoIdentity = errors.New("the data directory contains no agent identity")

// CleanNetwork removes the links, routes, nftables rules and DNS server that a stopped agent has
// left behind. dataDir is that agent's data directory. It fails if the agent is still running.
func CleanNetwork(dataDir string) error {
	creds, err := identity.Load(filepath.Join(dataDir, identityFile))
	if err != nil {
		return fmt.Errorf("%w: %w", ErrNoIdentity, err)
	}
	id, err := lease.DataDirID(dataDir)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrNoIdentity, err)
	}
	if pid, _ := datadir.Holder(dataDir); pid != 0 {
		return fmt.Errorf("the agent of %s is running as process %d: stop it first", dataDir, pid)
	}
	if err := daemon.Stop(dataDir); err != nil || !hostgw.Permitted() {
		// If the agent lacks the privileges for a pod network, it has created no links, routes or
		// rules. So nothing is left to remove.
		return err
	}
	podNet := hostgw.Config{ID: id, Path: filepath.Join(dataDir, "network")}
	cluster := identity.ClusterHash(creds.CA)
	return errors.Join(proxy.Clean(cluster, ""), disconnect.Clean(cluster), hostgw.Clean(podNet))
}
