// Package hostgw sets up a node's part of the pod network, in which the host is the gateway of its
// pods. It creates a bridge, a veth pair for each pod, and a route to each other node's pod CIDR.
// The routes lead through a VXLAN tunnel (tunnel.go), or directly to the nodes. nftables rules
// (chains.go) forward host ports, and masquerade traffic that leaves the pod network. Traffic
// between pods is never translated. Further rules keep strangers away from the pods (access.go),
// and the machine's networks apart (forwarding.go).
//
// [Network.Run] is a reconcile loop. It reads all links, addresses, routes and nftables rules
// (kernel.go), computes the necessary steps with a pure function (plan.go), and applies them. Each
// step is idempotent. [Network.Attach] connects a pod (attach.go).
//
// The loop always reads the kernel's state instead of remembering it, because the kernel silently
// removes the routes of an interface that goes down. The loop runs after netlink events (watch.go),
// so routes are restored 0.3 s after their interface comes up. It also runs every 30 s. It does not
// run more often, because one pass over 110 pods costs 4 ms of CPU time. Some settings change
// without an event, so a smaller check reads only those every 3 s, which takes 0.1 ms.
//
// The loop replaces the whole nftables table instead of editing single rules. The replacement is
// one atomic transaction, and takes 0.1 s for 5,000 nodes and 1,000 ports.
//
// [Network.RunSelfTest] sends real packets to detect a firewall (selftest.go), and adds rules to
// iptables for Docker (iptables.go).
// [Network.PingPods] tests the path to another node's pods (ping.go).
//
// The names of all kernel objects are derived from the agent's ID, so the package never modifies
// the objects of other programs. Pod addresses come from agent/network. Pod CIDRs come from the
// coordinator.
package hostgw

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"net/netip"
	"os"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/network"
	"github.com/musterhq/muster/agent/network/nft"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/sys/atomicfile"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// checkInterval is how often Run looks for network changes that it must reconcile.
	checkInterval = 3 * time.Second
	// resyncInterval is how often Run reconciles even if nothing has changed.
	resyncInterval = 30 * time.Second
	// minPause is the minimum time between two calls of reconcile. The pause lets one call handle a
	// whole burst of changes.
	minPause = 200 * time.Millisecond
	// maxRounds limits how many times one call of reconcile plans and applies changes. Once may not
	// be enough, because some changes depend on earlier ones.
	maxRounds = 6

	maxFile = 8 << 20
	// maxPorts limits the host ports of one pod.
	maxPorts = 256
)

// ErrPortTaken means that another pod on this node uses the host port.
var ErrPortTaken = errors.New("host port is taken")

// Config configures a Network.
type Config struct {
	// ID is a stable identifier of the agent, such as its data directory's ID. All kernel object
	// names are derived from it.
	ID string
	// Node identifies the node, and is unique across clusters. If Config.ID changes between runs,
	// the agent uses Node to find and remove its old bridge, routes and rules.
	Node string
	// Path is the file in which the nodes' pod CIDRs and the pods' host ports persist across agent
	// restarts.
	Path string
	// Address is the node's initial IPv4 address. See SetAddress.
	Address netip.Addr
	// NetNS is the path of the network namespace to configure. If it is empty, the process's
	// namespace is used.
	NetNS string
	// Problem, if not nil, is called when pods become unreachable, and again when the cause
	// changes. The argument is a message for the user, or empty once the problem is solved. The
	// callback must not block.
	Problem func(text string)
	// Reserved, if not nil, reports whether a port is reserved for a program on the node. Such a
	// port is not forwarded, even if a pod has requested it as a host port. Run calls Reserved
	// every checkInterval. Reserved must not block.
	Reserved func(Port) bool
	// AllowCloudMetadata is true if pods may connect to the metadata services of cloud providers,
	// which spec.MetadataServices lists.
	AllowCloudMetadata bool
}

// Addresses is the part of network.Allocator that this package uses.
type Addresses interface {
	// Use sets the pod CIDR.
	Use(cidr netip.Prefix) error
	// Pods returns the address of each pod, by uid.
	Pods() map[string]netip.Addr
}

// Network manages one node's part of the pod network. It is safe for concurrent use.
type Network struct {
	cfg       Config
	names     names
	addresses Addresses
	log       *slog.Logger
	wake      chan struct{}
	newCIDR   chan struct{} // wakes RunSelfTest
	changes   *changeTracker
	now       func() time.Time

	mu       sync.Mutex // guards the fields of this block
	self     netip.Addr // the node's own address
	state    state
	unsaved  bool // state has changes that are not on disk yet
	problems string
	// unavailable is the result of the last test of the pod network (see RunSelfTest). It is "" if
	// the test passed, and otherwise the reason for the failure. Before the first test, its value
	// is spec.NetworkUntested.
	unavailable string
	forwarding  forwarding

	// pingMu guards pingNS. PingPods holds the lock while it enters that namespace, so that the
	// namespace is not closed at the same time.
	pingMu sync.RWMutex
	// pingNS is the network namespace from which PingPods sends its packets. RunSelfTest creates
	// it. It is nil unless RunSelfTest is running.
	pingNS *netns.NsHandle

	kernelMu sync.Mutex // guards the fields of this block, and serializes changes to the kernel
	kernel   *kernel
	links    map[string]alias // pods' links by name; nil before the first reconcile
	// unclaimed contains the links whose address no longer belongs to their pod. It maps the link
	// name to the time when this was noticed.
	unclaimed         map[string]time.Time
	ports             []portMapping // host ports at the last reconcile
	stale             bool          // true if outdated conntrack entries may exist, which is assumed when the agent starts
	podMTU            int           // the MTU of new pods at the last reconcile, or 0
	warnedNoConntrack bool
	planProblems      string // the problems that the last plan found
	testFailure       string // the message of the last self-test, or "" if it passed
	rulesErr          error  // the result of the last write of the nftables table
	tunnelErr         error  // the result of the last attempt to create the tunnel
}

// state is the content of the file at Config.Path. Do not modify its maps and slices in place. To
// change one, replace it with a new one.
type state struct {
	Cluster Cluster           `json:"cluster"`
	Ports   map[string][]Port `json:"ports"`
	// ForwardingBoot is the ID of the machine's last boot in which the agent has turned IP
	// forwarding on.
	ForwardingBoot string `json:"forwardingBoot,omitempty"`
	// FirstLinks names the links that had an address at that moment.
	FirstLinks []string `json:"firstLinks,omitempty"`
}

// Permitted reports whether this process may configure the network, which requires root with
// CAP_NET_ADMIN.
func Permitted() bool {
	if os.Geteuid() != 0 {
		return false
	}
	header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var data [2]unix.CapUserData
	return unix.Capget(&header, &data[0]) == nil && data[0].Effective&(1<<unix.CAP_NET_ADMIN) != 0
}

// New loads the saved state and opens netlink sockets, but does not change the kernel. The caller
// must call Close.
func New(cfg Config, addresses Addresses, log *slog.Logger) (*Network, error) {
	n, err := build(cfg, addresses, log)
	if err != nil {
		return nil, err
	}
	if n.kernel, err = openKernel(n.cfg.NetNS); err != nil {
		return nil, err
	}
	return n, nil
}

// build creates a Network without opening its netlink sockets.
func build(cfg Config, addresses Addresses, log *slog.Logger) (*Network, error) {
	if cfg.ID == "" || cfg.Path == "" || !cfg.Address.Is4() {
		return nil, fmt.Errorf("id, path and an IPv4 address of the node are required, not %q, %q and %s", cfg.ID, cfg.Path, cfg.Address)
	}
	n := &Network{
		cfg: cfg, names: namesOf(cfg.ID), addresses: addresses, log: log, wake: make(chan struct{}, 1), changes: newChangeTracker(),
		now: time.Now, self: cfg.Address, unclaimed: map[string]time.Time{}, stale: true, newCIDR: make(chan struct{}, 1),
		unavailable: spec.NetworkUntested,
	}
	var err error
	if n.state, err = load(cfg.Path); err != nil {
		log.Warn("ignoring corrupt pod network file", "path", cfg.Path, "err", err)
	}
	if own := n.state.Cluster.Own; own.IsValid() {
		if err := addresses.Use(own); err != nil {
			return nil, err
		}
	}
	return n, nil
}

// Close closes the netlink sockets. The network stays configured.
func (n *Network) Close() {
	n.kernelMu.Lock()
	defer n.kernelMu.Unlock()
	n.kernel.close()
}

func load(path string) (state, error) {
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return state{}, nil
	}
	if err == nil && len(data) > maxFile {
		err = errors.New("too large")
	}
	var s state
	if err == nil {
		err = json.Unmarshal(data, &s)
	}
	if err == nil {
		err = s.Cluster.check()
	}
	if err != nil {
		return state{}, err
	}
	return s, nil
}

// check validates a Cluster from the coordinator or the state file.
func (c *Cluster) check() error {
	ok := func(p netip.Prefix) bool { return p.Addr().Is4() && p == p.Masked() && p.Bits() >= 8 && p.Bits() <= 24 }
	if c.Own.IsValid() && !ok(c.Own) {
		return fmt.Errorf("pod cidr %s: must be an IPv4 network of /8 to /24", c.Own)
	}
	if c.All.IsValid() && !ok(c.All) {
		return fmt.Errorf("cluster cidr %s: must be an IPv4 network of /8 to /24", c.All)
	}
	if !slices.Contains([]TunnelState{TunnelOff, TunnelStandby, TunnelOn}, c.Tunnel) {
		return fmt.Errorf("tunnel %q: unknown state", c.Tunnel)
	}
	for _, node := range c.Nodes {
		overlapsOwn := c.Own.IsValid() && c.Own.Overlaps(node.Pods)
		if !ok(node.Pods) || !node.Address.Is4() || overlapsOwn {
			return fmt.Errorf("node %s: pod cidr %s, address %s: both must be IPv4, and the cidr must be /8 to /24 "+
				"and must not overlap this node's", node.Name, node.Pods, node.Address)
		}
	}
	return nil
}

// storeLocked saves s and, if that succeeds, makes it the current state.
func (n *Network) storeLocked(s state) error {
	data, err := json.Marshal(s)
	if err != nil {
		return err
	}
	if err := atomicfile.Write(n.cfg.Path, data, 0o600); err != nil {
		return fmt.Errorf("store the pod network: %w", err)
	}
	n.state = s
	n.unsaved = false
	wake.Notify(n.wake)
	return nil
}

// save writes the state if it has unsaved changes.
func (n *Network) save() error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if !n.unsaved {
		return nil
	}
	return n.storeLocked(n.state)
}

// Set updates the pod CIDRs and the list of nodes with the latest values from the coordinator.
func (n *Network) Set(c Cluster) error {
	if err := c.check(); err != nil {
		return err
	}
	c.Nodes = slices.Clone(c.Nodes)
	slices.SortFunc(c.Nodes, func(a, b Node) int { return strings.Compare(a.Name, b.Name) })
	if err := n.replace(c); err != nil || !c.Own.IsValid() {
		return err
	}
	return n.addresses.Use(c.Own)
}

// Cluster returns the last argument of Set, which may be from an earlier agent process. Do not
// modify its slices.
func (n *Network) Cluster() Cluster {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.state.Cluster
}

// SetAddress changes the node's IPv4 address.
func (n *Network) SetAddress(ip netip.Addr) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.self = ip
	wake.Notify(n.wake)
}

func (n *Network) replace(c Cluster) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	s := n.state
	s.Cluster = c
	switch {
	case c.Own != n.state.Cluster.Own:
		// The last self-test says nothing about the new pod CIDR.
		n.unavailable = spec.NetworkUntested
		n.forwarding = forwardingUntested
		wake.Notify(n.newCIDR)
		// Save the new pod CIDR immediately. It must be on disk before any pod gets an address from
		// it.
		return n.storeLocked(s)
	case !reflect.DeepEqual(n.state.Cluster, c):
		// Let Run save the state later. Saving here would write the file once per joining node, and
		// thousands of nodes may join together.
		n.state = s
		n.unsaved = true
		wake.Notify(n.wake)
	}
	return nil
}

// Gateway returns the node's address in its pod CIDR, or the zero Addr if it has no pod CIDR.
func (n *Network) Gateway() netip.Addr {
	n.mu.Lock()
	defer n.mu.Unlock()
	if own := n.state.Cluster.Own; own.IsValid() {
		return gatewayOf(own)
	}
	return netip.Addr{}
}

// Transactions returns the counter of this Network's nftables transactions. The Service proxy
// watches all nftables transactions to detect changes to its own table. It uses this counter to
// ignore the transactions of this Network, which never change that table.
func (n *Network) Transactions() *nft.Exempt { return &n.kernel.rules.transactions }

// Has reports whether ip is in one of the networks that Prefixes returns. Has does not call
// Prefixes, because it must be fast: the Service proxy calls it for each conntrack entry.
func (n *Network) Has(ip netip.Addr) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	c := &n.state.Cluster
	return c.Own.Contains(ip) || c.All.Contains(ip) || slices.ContainsFunc(c.Nodes, func(o Node) bool { return o.Pods.Contains(ip) })
}

// MayBePod reports whether a connection from ip may belong to a pod. With the tunnel, a pod reaches
// other nodes from its node's address.
func (n *Network) MayBePod(ip netip.Addr) bool {
	if n.Has(ip) {
		return true
	}
	c := n.Cluster()
	return c.Tunnel == TunnelOn && slices.ContainsFunc(c.Nodes, func(o Node) bool { return o.Address == ip })
}

// Prefixes returns the pod network of the cluster. It includes the old pod CIDRs that nodes keep
// after a change of the cluster CIDR.
func (n *Network) Prefixes() []netip.Prefix {
	n.mu.Lock()
	defer n.mu.Unlock()
	c := &n.state.Cluster
	all := []netip.Prefix{c.Own, c.All}
	for _, o := range c.Nodes {
		if !c.All.Contains(o.Pods.Addr()) || o.Pods.Bits() < c.All.Bits() {
			all = append(all, o.Pods)
		}
	}
	return all
}

// AllowsProbeHost reports whether ip is in a network that the coordinator's flag --allow-probe-host
// lists (see Cluster.ProbeHosts).
func (n *Network) AllowsProbeHost(ip netip.Addr) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.ContainsFunc(n.state.Cluster.ProbeHosts, func(p netip.Prefix) bool { return p.Contains(ip) })
}

// Publish replaces a pod's host ports. The ports are forwarded for as long as the pod has an
// address. If another pod already uses one of the ports, Publish fails with ErrPortTaken and
// changes nothing.
func (n *Network) Publish(uid string, ports []Port) error {
	if len(ports) > maxPorts {
		return fmt.Errorf("%d host ports for one pod, at most %d", len(ports), maxPorts)
	}
	for _, p := range ports {
		if _, ok := protocols[p.Protocol]; !ok || p.Host == 0 || p.Pod == 0 {
			return fmt.Errorf("port %d/%s to %d: must be 1 to 65535 and tcp or udp", p.Host, p.Protocol, p.Pod)
		}
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if slices.Equal(n.state.Ports[uid], ports) {
		return nil
	}
	next := maps.Clone(n.state.Ports)
	if next == nil {
		next = map[string][]Port{}
	}
	// List the pods while holding n.mu. Otherwise, a concurrent call could publish the ports of a
	// new pod that is missing from this list. The code below would then delete the ports of that
	// pod.
	podIPs := n.addresses.Pods()
	maps.DeleteFunc(next, func(other string, _ []Port) bool {
		_, ok := podIPs[other]
		return !ok
	})
	delete(next, uid)
	for other, theirs := range next {
		for _, p := range theirs {
			if slices.ContainsFunc(ports, func(q Port) bool { return q.Protocol == p.Protocol && q.Host == p.Host }) {
				return fmt.Errorf("port %d/%s: %w by pod %s", p.Host, p.Protocol, ErrPortTaken, other)
			}
		}
	}
	if len(ports) > 0 {
		next[uid] = slices.Clone(ports)
	}
	s := n.state
	s.Ports = next
	return n.storeLocked(s)
}

// desired returns the network configuration that the kernel should have now.
func (n *Network) desired() *desired {
	podIPs := n.addresses.Pods()
	n.mu.Lock()
	defer n.mu.Unlock()
	w := &desired{names: n.names, bridgeAlias: bridgeAliasOf(n.cfg.ID, n.cfg.Node), cluster: n.state.Cluster, self: n.self}
	w.podIPs = slices.Collect(maps.Values(podIPs))
	for uid, ports := range n.state.Ports {
		ip, ok := podIPs[uid]
		if !ok {
			continue
		}
		for _, p := range ports {
			list := &w.ports
			if n.cfg.Reserved != nil && n.cfg.Reserved(p) {
				list = &w.withheld
			}
			*list = append(*list, portMapping{p.Protocol, p.Host, netip.AddrPortFrom(ip, p.Pod)})
		}
	}
	for _, m := range spec.MetadataServices {
		if !n.cfg.AllowCloudMetadata && m.Addresses.Addr().Is4() { // pods have no IPv6 route, so IPv6 addresses need no rule
			w.blocked = append(w.blocked, m)
		}
	}
	slices.SortFunc(w.ports, comparePorts)
	return w
}

// Run reconciles the network until ctx is done. It leaves the network configured, because pods
// outlive the agent.
func (n *Network) Run(ctx context.Context) error {
	var watching sync.WaitGroup
	defer watching.Wait()
	watching.Go(func() { n.watch(ctx) })
	lastErr := ""
	lastSync := time.Time{}
	for ctx.Err() == nil {
		if n.due(lastSync) {
			lastSync = n.now()
			lastErr = n.logResult(errors.Join(n.save(), n.reconcile()), lastErr)
		}
		select {
		case <-ctx.Done():
		case <-time.After(checkInterval):
		case <-n.wake:
			n.changes.mark(false)
		case <-n.changes.urgent:
		}
		wake.Sleep(ctx, minPause-n.now().Sub(lastSync))
	}
	return n.save()
}

// due reports whether reconcile must run. Netlink events do not cover every change, so due also
// polls the IP forwarding setting and the desired host ports.
func (n *Network) due(lastSync time.Time) bool {
	if n.changes.take() || n.now().Sub(lastSync) >= resyncInterval {
		return true
	}
	n.kernelMu.Lock()
	defer n.kernelMu.Unlock()
	forwarding, err := n.kernel.forwarding()
	return err != nil || !forwarding || !slices.Equal(n.desired().ports, n.ports)
}

// logResult logs the result of a reconcile if it differs from lastErr, and returns the new error
// text.
func (n *Network) logResult(err error, lastErr string) string {
	text := ""
	if err != nil {
		text = err.Error()
		n.changes.mark(false) // make Run retry within checkInterval
	}
	switch {
	case text == lastErr:
	case err != nil:
		n.log.Warn("cannot configure the pod network", "err", err)
	default:
		n.log.Info("pod network recovered")
	}
	return text
}

// reconcile plans and applies steps until the kernel matches the desired state. It stops after
// maxRounds rounds.
func (n *Network) reconcile() error {
	n.kernelMu.Lock()
	defer n.kernelMu.Unlock()
	err := n.reconcileLocked()
	return errors.Join(err, n.tunnelErr)
}

// completeLocked adds to w what depends on the machine. The caller must hold kernelMu.
func (n *Network) completeLocked(w *desired, s *observed) {
	w.attached = n.attachedLocked()
	w.carrierMTU = s.carrierMTU(w.self)
	w.separated = n.cardsToSeparate(s)
}

func (n *Network) reconcileLocked() error {
	var failed error
	for range maxRounds {
		w := n.desired()
		s, err := n.kernel.observe(n.names)
		if errors.Is(err, netlink.ErrDumpInterrupted) {
			continue // the kernel's state changed during the listing
		}
		if err != nil {
			return fmt.Errorf("read the network configuration: %w", err)
		}
		n.trackUnclaimed(s)
		n.ports = w.ports
		n.completeLocked(w, s)
		n.podMTU = w.podMTU()
		s.hasStaleFlows = n.stale
		steps, problems := plan(w, s)
		n.stale = n.stale || slices.ContainsFunc(steps, func(st step) bool { return st.do == deleteFlows })
		n.reportProblems(strings.Join(problems, "; "))
		n.rulesErr = nil
		n.tunnelErr = nil
		if len(steps) == 0 {
			return nil
		}
		failed = nil
		for _, st := range steps {
			n.log.Debug("pod network", "step", st.String())
			err := n.kernel.apply(w, st)
			switch st.do {
			case deleteFlows:
				err = n.flowsDeleted(err)
			case setRules:
				n.rulesErr = err
			case addTunnel:
				// Attach must work without the tunnel, which may only be in standby.
				n.tunnelErr = err
				continue
			}
			if err != nil {
				failed = errors.Join(failed, fmt.Errorf("%s: %w", st, err))
			}
		}
		if failed != nil || n.tunnelErr != nil {
			return failed
		}
	}
	return failed
}

// flowsDeleted records the result of deleting stale conntrack entries. It returns err only if a
// retry could help.
func (n *Network) flowsDeleted(err error) error {
	if errors.Is(err, unix.EINVAL) || errors.Is(err, unix.EOPNOTSUPP) {
		if !n.warnedNoConntrack {
			n.warnedNoConntrack = true
			n.log.Warn("the kernel lacks ctnetlink, so UDP clients of a host port may keep sending to the previous pod", "err", err)
		}
		err = nil
	}
	n.stale = err != nil
	return err
}

// trackUnclaimed rebuilds n.links and n.unclaimed from s.links. A pod's network link is unclaimed
// if its IP address is no longer allocated to the pod. trackUnclaimed also records in s.links how
// long each link has been unclaimed.
func (n *Network) trackUnclaimed(s *observed) {
	podIPs := n.addresses.Pods()
	now := n.now()
	unclaimed := map[string]time.Time{}
	n.links = map[string]alias{}
	for i := range s.links {
		l := &s.links[i]
		a, ok := parseAlias(l.alias)
		if !ok || !strings.HasPrefix(l.name, n.names.podLinkPrefix) {
			continue
		}
		n.links[l.name] = a
		if podIPs[a.uid] == a.ip || a.uid == selfTestUID {
			continue
		}
		since, ok := n.unclaimed[l.name]
		if !ok {
			since = now
		}
		unclaimed[l.name] = since
		l.unclaimedFor = now.Sub(since)
	}
	n.unclaimed = unclaimed
}

// reportProblems joins the problems that plan has found with the failure message of the last
// network test (see RunSelfTest). It logs that text and passes it to Config.Problem, unless the
// text is the same as in the previous call. The caller must hold kernelMu.
func (n *Network) reportProblems(planProblems string) {
	n.planProblems = planProblems
	n.mu.Lock()
	text := strings.Trim(planProblems+"; "+n.testFailure, "; ")
	changed := n.problems != text
	n.problems = text
	n.mu.Unlock()
	if !changed {
		return
	}
	if text != "" {
		n.log.Error("pods are unreachable", "err", text)
	} else {
		n.log.Info("pods are reachable again")
	}
	if n.cfg.Problem != nil {
		n.cfg.Problem(text)
	}
}

// Err returns network.ErrNoNetwork if the node has no pod CIDR. Otherwise it returns the current
// problems, or nil.
func (n *Network) Err() error {
	n.mu.Lock()
	defer n.mu.Unlock()
	switch {
	case !n.state.Cluster.Own.IsValid():
		return network.ErrNoNetwork
	case n.problems != "":
		return errors.New(n.problems)
	}
	return nil
}

// Attach creates eth0 in the network namespace at the path netNS, with the address ip and the node
// as its gateway. It is synchronous and idempotent. It fails with network.ErrNoNetwork if the node
// has no pod CIDR yet.
func (n *Network) Attach(ctx context.Context, ref container.PodRef, netNS, ip string) error {
	a := alias{uid: ref.UID, epoch: ref.Epoch}
	var err error
	if a.ip, err = netip.ParseAddr(ip); err != nil {
		return fmt.Errorf("attach pod %s: %w", ref.UID, err)
	}
	n.mu.Lock()
	own := n.state.Cluster.Own
	n.mu.Unlock()
	for other, ip := range n.addresses.Pods() {
		if ip == a.ip && other != ref.UID { // this pod may have finished, and another pod may have got its address
			return fmt.Errorf("attach pod %s: address %s now belongs to pod %s", ref.UID, a.ip, other)
		}
	}
	switch {
	case !own.IsValid():
		return fmt.Errorf("attach pod %s: %w", ref.UID, network.ErrNoNetwork)
	case !own.Contains(a.ip):
		return fmt.Errorf("attach pod %s: address %s is outside the node's pod cidr %s", ref.UID, a.ip, own)
	}
	n.kernelMu.Lock()
	defer n.kernelMu.Unlock()
	if err := ctx.Err(); err != nil {
		return err
	}
	bridge, err := n.kernel.bridge(n.names.bridge)
	if err != nil || n.links == nil {
		if err = n.reconcileLocked(); err == nil {
			bridge, err = n.kernel.bridge(n.names.bridge)
		}
		if err != nil {
			return fmt.Errorf("attach pod %s: %w", ref.UID, err)
		}
	}
	name := n.names.link(podName(ref.UID, ref.Epoch))
	for other, was := range n.links { // if an earlier pod had this address, remove that pod's link
		if was.ip == a.ip && other != name {
			if err := n.kernel.remove(other); err != nil {
				return fmt.Errorf("attach pod %s: %w", ref.UID, err)
			}
			delete(n.links, other)
		}
	}
	if n.podMTU != 0 && int32(n.podMTU) != bridge.mtu {
		bridge.mtu = int32(n.podMTU)
		wake.Notify(n.wake) // the pod needs a route; see planMTUs
	}
	if err := n.kernel.attach(a, name, netNS, own, bridge); err != nil {
		return fmt.Errorf("attach pod %s: %w", ref.UID, err)
	}
	n.links[name] = a
	return n.kernel.rules.setAttached(n.names.table, a.ip, true)
}

// Detach deletes a pod's link if it exists. The kernel would also delete it with the network
// namespace, but only after a delay.
func (n *Network) Detach(ref container.PodRef) error {
	n.kernelMu.Lock()
	defer n.kernelMu.Unlock()
	name := n.names.link(podName(ref.UID, ref.Epoch))
	if err := n.kernel.remove(name); err != nil {
		return fmt.Errorf("detach pod %s: %w", ref.UID, err)
	}
	a, ok := n.links[name]
	if !ok {
		return nil
	}
	delete(n.links, name)
	return n.kernel.rules.setAttached(n.names.table, a.ip, false)
}

func podName(uid string, epoch int64) string { return fmt.Sprintf("%s %d", uid, epoch) }

// Leave removes the node's links, routes and rules until Set is called again. It does nothing while
// any pod has an address.
func (n *Network) Leave() {
	if len(n.addresses.Pods()) > 0 {
		return
	}
	n.kernelMu.Lock()
	defer n.kernelMu.Unlock()
	n.mu.Lock()
	stored := n.state
	n.mu.Unlock()
	if err := errors.Join(n.Set(Cluster{}), n.kernel.restoreForwarding(n.names, stored), n.kernel.clean(n.names)); err != nil {
		n.log.Warn("cannot remove the pod network", "err", err)
	}
}

// Clean removes the links, routes, rules and state file of an agent that no longer uses the pod
// network. It does nothing if cfg.Path does not exist.
func Clean(cfg Config) error {
	if _, err := os.Stat(cfg.Path); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	k, err := openKernel(cfg.NetNS)
	if err != nil {
		return err
	}
	defer k.close()
	stored, _ := load(cfg.Path) // a corrupt file must not prevent the cleanup
	n := namesOf(cfg.ID)
	if err := errors.Join(k.restoreForwarding(n, stored), k.clean(n)); err != nil {
		return fmt.Errorf("remove the pod network: %w", err)
	}
	return os.Remove(cfg.Path)
}
