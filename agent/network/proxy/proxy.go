// Package proxy forwards the cluster IPs and node ports of Services to their endpoints with
// nftables, like kube-proxy.
//
// The rules are fixed (rules.go), and Services are elements of hash maps (model.go). The cost of a
// connection or an update therefore does not depend on the number of Services. The nftables table
// outlives the agent. A restarted agent leaves it unchanged until it has received all Services, and
// then writes only the difference.
//
// A cluster has one table per machine, so the agents of "muster dev" share it. The table stores a
// checksum of its elements, and every transaction updates that checksum. The fastest agent applies
// an update. The others see the new checksum and skip the update. No agent depends on another being
// alive.
package proxy

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/network/nft"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// auditInterval is how often the proxy checks its nftables rules, and repairs them if another
	// program has changed them.
	auditInterval = 2 * time.Second
	// retryAfter is the pause after a failed write to nftables. Agents on one machine share a
	// table, and another agent may have written a newer Service update to it. The pause gives this
	// agent time to receive that update too.
	retryAfter = 100 * time.Millisecond
	// maxFailures is how many times in a row Proxy.audit may fail before it replaces the whole
	// nftables table. If the replacement also fails, the error is reported.
	maxFailures = 3
)

// Config describes the node.
type Config struct {
	// Cluster identifies the cluster.
	Cluster string
	// Node is the node's name.
	Node string
	// Address returns the node's address.
	Address func() netip.Addr
	// IsPod reports whether an address is in the pod network. It is nil if the node has no pod
	// network.
	IsPod func(netip.Addr) bool
	// Exempt lets the proxy ignore the nftables changes that the agent makes for the pod network.
	// Without it, the proxy would check all its rules each time a pod starts. It may be nil.
	Exempt *nft.Exempt
	// NetNS is the path of the network namespace; empty means the process's own.
	NetNS string
	// Report is called with an error message when the nftables rules can't be written, and with ""
	// after recovery.
	Report func(status string)
	// Conflict is called when the proxy does not open a Service's node port because that port is
	// reserved. The argument why describes the reservation. Conflict must be set if Proxy.Reserve
	// is used.
	Conflict func(service spec.ObjectName, why string)
}

func (c *Config) loopback() bool { return c.Address().IsLoopback() }

// Proxy maintains a node's nftables rules for Services. It needs root with CAP_NET_ADMIN.
//
// Run is in one of these states:
//   - Not synced: the complete list of Services has not arrived. The proxy only closes reserved
//     node ports.
//   - Clean: the last update has been written. The next one is written as a small transaction
//     (applyPending).
//   - Dirty: an update could not be written in that way. The next audit compares the whole table
//     with the desired state.
//   - Failing: failures counts the audits that have failed in a row. After maxFailures, an audit
//     replaces the whole table.
//
// Once the proxy is synced, the field sum is always the checksum of the field frontends. The
// nftables table should have the same checksum.
type Proxy struct {
	cfg  Config
	log  *slog.Logger
	wake chan struct{}

	reserved atomic.Pointer[spec.ReservedPorts]

	mu      sync.Mutex
	pending spec.ServiceUpdate // the updates that Run has not applied yet, merged into one

	// Only Run uses the remaining fields.
	// applied is the value of the field reserved that was used to compute the field frontends.
	applied *spec.ReservedPorts
	synced  bool // the complete list of Services has arrived
	kernel  *kernel
	// presence is a socket that shows other clusters on this machine that this cluster is running.
	// It is nil if another agent of this cluster has bound the socket.
	presence  *net.UnixConn
	cidr      netip.Prefix
	services  map[spec.ObjectName]*spec.ServiceRoute
	frontends map[frontend]backend
	sum       checksum
	dirty     bool // an update has not been written to nftables yet
	// unswept is the set of frontends that have changed. The kernel may still have outdated
	// conntrack or session affinity entries for them, which the method sweep deletes.
	unswept  map[frontend]bool
	failures int
	status   string
}

// New returns a proxy. The proxy does not change the kernel until Run is called and Update has
// delivered the complete list of Services.
func New(cfg Config, log *slog.Logger) *Proxy {
	return &Proxy{
		cfg: cfg, log: log, wake: make(chan struct{}, 1), applied: &spec.ReservedPorts{},
		services: map[spec.ObjectName]*spec.ServiceRoute{}, frontends: map[frontend]backend{}, unswept: map[frontend]bool{},
	}
}

// Update queues a change to the Services. It is safe for concurrent use. In the first call, u.Full
// must be true. If u.Full is true and u.CIDR is unset, the proxy removes all of its rules.
func (p *Proxy) Update(u spec.ServiceUpdate) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if u.Full || p.pending.Services == nil {
		p.pending = spec.ServiceUpdate{Full: u.Full, CIDR: u.CIDR, Services: map[spec.ObjectName]*spec.ServiceRoute{}}
	}
	maps.Copy(p.pending.Services, u.Services)
	wake.Notify(p.wake)
}

// Run applies updates and repairs the rules until ctx is done. It leaves the rules in place.
func (p *Proxy) Run(ctx context.Context) error {
	var due <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			p.kernel.close()
			if p.presence != nil {
				return p.presence.Close()
			}
			return nil
		case <-p.wake:
			wasDirty := p.dirty
			p.dirty = !p.applyPending()
			if !p.dirty || wasDirty {
				continue
			}
			if p.cfg.loopback() && len(p.frontends) > 0 && p.kernel != nil {
				// The agents on this machine share the nftables table, and another agent may have
				// written a newer update. Wait before overwriting the table.
				due = time.After(retryAfter)
				continue
			}
		case <-due:
		}
		due = time.After(p.finish(p.audit()))
		if p.idle() && !p.dirty && p.failures == 0 {
			due = nil // there is no table to repair, and an update that needs one sets p.dirty
		}
	}
}

// idle reports whether the proxy's nftables table is unnecessary. That is the case if no Service
// CIDR is known, or if the node has neither a pod network nor a Service to proxy.
func (p *Proxy) idle() bool {
	nothingToProxy := p.cfg.IsPod == nil && len(p.frontends) == 0
	return !p.cidr.IsValid() || nothingToProxy
}

// merge applies an update to the desired state and returns the changes that the table needs. It
// also reports whether conntrack entries or session affinity records may now be stale.
func (p *Proxy) merge(u spec.ServiceUpdate) (d delta, sweep bool) {
	if u.Full {
		p.cidr = u.CIDR
		for name := range p.services {
			if _, ok := u.Services[name]; !ok {
				u.Services[name] = nil
			}
		}
	}
	d = delta{}
	count := func(f frontend, n int) {
		if b, ok := p.frontends[f]; ok {
			d.count(f, b, n)
			addsUnreachable := b.unreachable && n > 0
			if f.protocol == unix.IPPROTO_UDP || b.affinity > 0 || addsUnreachable {
				p.unswept[f] = true
				sweep = true
			}
		}
	}
	for name := range u.Services { // remove old frontends first, because an address can move to another Service
		for f := range p.cfg.frontendsOf(p.services[name]) {
			count(f, -1)
			delete(p.frontends, f)
		}
		delete(p.services, name)
	}
	for name, s := range u.Services {
		for f, b := range p.cfg.frontendsOf(s) {
			if why := p.conflict(f.protocol, f.port); why != "" && f.addr != s.ClusterIP {
				p.cfg.Conflict(name, why)
				continue
			}
			count(f, -1)
			p.services[name] = s
			p.frontends[f] = b
			count(f, +1)
		}
	}
	before := p.sum
	p.sum += d.checksum()
	d[before.element()]--
	d[p.sum.element()]++
	return d, sweep
}

// applyPending writes the queued updates as one small transaction. It reports whether the nftables
// table is now up to date.
func (p *Proxy) applyPending() bool {
	p.mu.Lock()
	u := p.pending
	p.pending = spec.ServiceUpdate{}
	p.mu.Unlock()
	if r := p.reserved.Load(); r != nil && r != p.applied {
		p.applied = r
		// The reserved ports have changed. Merge all Services again, to open or close their node
		// ports.
		if !u.Full {
			changed := u.Services
			u.Services = maps.Clone(p.services)
			maps.Copy(u.Services, changed)
		}
	}
	p.synced = p.synced || u.Full
	if !p.synced {
		if err := p.closeReserved(); err != nil {
			p.log.Warn("cannot close reserved node ports", "err", err)
		}
		return true
	}
	before, wasIdle := p.sum, p.idle()
	d, sweep := p.merge(u)
	if u.Full || p.kernel == nil || wasIdle != p.idle() || p.failures > 0 {
		return false
	}
	if p.idle() {
		return !p.dirty
	}
	// A failed nftables commit takes milliseconds, so check the table's checksum first when a
	// failure is likely. That is the case if other agents share the table, or if an earlier update
	// has not been written yet.
	commitMayFail := p.cfg.loopback() || p.dirty
	tableDiffers := commitMayFail && !p.hasChecksum(before)
	if tableDiffers || p.kernel.commit(d) != nil {
		return p.hasChecksum(p.sum)
	}
	return !sweep || p.sweep() == nil
}

func (p *Proxy) hasChecksum(sum checksum) bool {
	has := delta{}
	return p.kernel.subtract(has, checksumSet) == nil && has[sum.element()] != 0
}

// audit makes the nftables table match the desired state. It does the same for the route to the
// service CIDR. It reads the whole table only if an update is pending, or if another process has
// changed nftables.
func (p *Proxy) audit() (err error) {
	if p.idle() && !p.dirty {
		return nil
	}
	if p.kernel == nil {
		if p.kernel, err = openKernel(p.cfg.NetNS, ownerOf(p.cfg.Cluster)); err != nil {
			return fmt.Errorf("open nftables: %w", err)
		}
	}
	k := p.kernel
	if p.presence == nil {
		p.presence, _ = net.ListenUnixgram("unixgram", k.owner.socket())
	}
	generation, err := p.cfg.Exempt.Generation(k.conn)
	switch {
	case err != nil:
		return fmt.Errorf("read nftables: %w", err)
	case p.idle():
		err = errors.Join(k.remove(k.owner), k.claim(p.cidr))
	case p.dirty || generation != k.generation:
		k.generation = generation
		err = p.repair()
	}
	if err == nil && !p.idle() {
		err = k.route(p.cidr, p.cfg.Address())
	}
	// Delete stale conntrack entries again. The first cleanup, in applyPending, can miss a
	// connection that was being opened during the update.
	if err == nil && len(p.unswept) > 0 && (p.idle() || p.hasChecksum(p.sum)) {
		err = p.sweep()
	}
	return err
}

// repair compares the whole nftables table with the desired state and writes the difference.
func (p *Proxy) repair() error {
	k := p.kernel
	chains := chainsOf(p.cidr, p.cfg.loopback())
	intact, err := k.hasRules(chains)
	if err != nil {
		return fmt.Errorf("read nftables: %w", err)
	}
	if intact && !p.dirty && p.cfg.loopback() && !p.hasChecksum(p.sum) {
		return nil // another agent on this machine has written a newer update
	}
	d := delta{p.sum.element(): 1}
	for f, b := range p.frontends {
		d.count(f, b, 1)
		if !intact && f.protocol == unix.IPPROTO_UDP {
			p.unswept[f] = true
		}
	}
	if intact && p.failures < maxFailures {
		if err := k.subtract(d, checksumSet, endpointsMap, largeSet, nodePortsSet, timeoutsMap); err != nil {
			return err
		}
		return k.commit(d)
	}
	if err := k.claim(p.cidr); err != nil {
		return err
	}
	if err := k.replace(chains, d); err != nil {
		return fmt.Errorf("write nftables: %w", err)
	}
	return nil
}

// finish records the result of Proxy.audit and returns the time until audit should run again.
func (p *Proxy) finish(err error) time.Duration {
	status := ""
	if err == nil {
		p.dirty = false
		p.failures = 0
		clear(p.unswept)
	} else {
		p.log.Debug("cannot write the rules for Services", "err", err)
		p.kernel.close()
		p.kernel = nil
		p.failures++
		if p.failures <= maxFailures {
			return retryAfter
		}
		status, _, _ = strings.Cut(err.Error(), "\n") // err may have a line for each netlink message, so keep only the first
	}
	if status != p.status {
		p.status = status
		p.cfg.Report(status)
	}
	return auditInterval
}

// Clean removes a cluster's rules and route from the network namespace at the path netNS, or from
// the current namespace if netNS is empty.
func Clean(cluster, netNS string) error {
	k, err := openKernel(netNS, ownerOf(cluster))
	if errors.Is(err, unix.EPROTONOSUPPORT) {
		return nil // the kernel has no netfilter
	}
	if err != nil {
		return err
	}
	defer k.close()
	return k.remove(k.owner)
}
