package partition

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/failover"
	"github.com/musterhq/muster/coordinator/leader"
	"github.com/musterhq/muster/coordinator/lease"
	"github.com/musterhq/muster/coordinator/network/endpoints"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/coordinator/store/fleet/fleettest"
	"github.com/musterhq/muster/coordinator/store/memory"
	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

const leaseTTL, agentGrace = 10 * time.Second, 10 * time.Second

// machineState is what runs on a node's machine.
type machineState int

const (
	running machineState = iota
	// restarting means that only the agent is down.
	restarting
	off
)

// node is a simulated machine with an agent. cluster.mu guards the fields from state on.
type node struct {
	name, zone string
	machine    int
	// old is true for an agent of version 0.1.0. It reports no capability and no cause of a failed
	// test of its own.
	old bool

	state   machineState
	member  string
	session int64
	// term is the one in which the agent has its session, or nil.
	term *term
	// fault is what the node's own firewall breaks. reported is what its agent has found, and
	// foundAt is when it finds the rest.
	fault, reported ownFault
	foundAt         time.Duration
}

// ownFault is a fault that a node's own test finds. Its value is the text of
// NodeInfo.NetworkUnavailable.
type ownFault string

const noForwarding, noDNS ownFault = "no forwarding", "no DNS"

// term has the real components of one leader.
type term struct {
	leases *lease.Leases
	leader *leader.Leader
	end    func()
}

// layout describes a cluster at its start.
type layout struct {
	nodes, zones int
	// zoneOf, if set, replaces the even spread over the zones.
	zoneOf func(machine int) string
	// old is the number of agents of version 0.1.0.
	old int
	// maxPods is the capacity of each node. Each has two pods at first.
	maxPods int32
	// coordinatorBridges keeps all running members alive in the leader's gossip.
	coordinatorBridges bool
	// leaderMachine is the index of a node's machine, or the number of nodes for a machine of its
	// own.
	leaderMachine int
	rules         []rule
	// hostNetwork applies to the pods of the Service "web".
	hostNetwork bool
	// delays has each machine's share of its round trips to the others. It never changes.
	delays map[int]time.Duration
}

type cluster struct {
	t         testing.TB
	ctx       context.Context
	start     time.Time
	store     *memory.Store
	cache     *store.Cache
	endpoints *endpoints.Table
	nodes     []*node
	byName    map[string]*node
	workers   sync.WaitGroup

	mu sync.Mutex
	layout
	random *rand.Rand
	loss   float64
	term   *term
	// These turn sources of suspicion off.
	agentsNameNoSuspects, noFalseDeaths bool
	log                                 []string
	failed                              bool
}

var discard = slog.New(slog.DiscardHandler)

// startCluster starts a leader and the agents. Each node has one pod of the Service "web", and one
// of another kind.
func startCluster(t testing.TB, seed uint64, l layout) *cluster {
	ctx, cancel := context.WithCancel(t.Context())
	c := &cluster{t: t, ctx: ctx, start: time.Now(), store: memory.New(), byName: map[string]*node{}, layout: l}
	c.random = rand.New(rand.NewPCG(seed, 1))
	c.cache = store.NewCache(c.store, discard)
	c.endpoints = endpoints.New(c.cache)
	t.Cleanup(func() {
		cancel()
		c.workers.Wait()
		c.store.Close()
	})
	c.workers.Go(func() { _ = c.cache.Run(ctx) })
	c.workers.Go(func() { _ = c.endpoints.Run(ctx) })
	for i := range l.nodes {
		n := &node{name: fmt.Sprint("n", i), machine: i, old: i >= l.nodes-l.old, member: "alive"}
		if l.zones > 0 {
			n.zone = fmt.Sprint("zone", i%l.zones)
		}
		if l.zoneOf != nil {
			n.zone = l.zoneOf(i)
		}
		c.nodes = append(c.nodes, n)
		c.byName[n.name] = n
		c.register(n)
	}
	c.addServices()
	time.Sleep(time.Second)
	c.beginTerm(l.leaderMachine)
	for _, n := range c.nodes {
		c.workers.Go(func() { c.runAgent(n) })
	}
	c.workers.Go(func() {
		for wake.Sleep(ctx, time.Second) {
			c.stepGossip()
			c.runPods()
		}
	})
	return c
}

func (c *cluster) now() time.Duration { return time.Since(c.start) + time.Second }

func (c *cluster) logf(format string, args ...any) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.log = append(c.log, fmt.Sprintf("%7.1f ", c.now().Seconds())+fmt.Sprintf(format, args...))
}

// failf reports the first failure of a history, with its log.
func (c *cluster) failf(format string, args ...any) {
	c.logf(format, args...)
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.failed {
		c.failed = true
		c.t.Errorf("%s\n%s", fmt.Sprintf(format, args...), strings.Join(c.log, "\n"))
	}
}

func (c *cluster) put(key store.Key, value store.Value) {
	_, _ = c.store.Commit(c.ctx, store.Txn{Then: []store.Write{{Key: key, Value: value}}}) // it fails only at the end of the test
}

func address(machine int) string { return fmt.Sprintf("10.0.%d.%d", machine/250, machine%250+1) }

func (c *cluster) putInfo(n *node, fault ownFault) {
	capability := spec.OwnCapability
	if n.old {
		capability = 0
	}
	c.put(store.Key{Family: store.NodeInfo, Name: n.name}, &spec.NodeInfo{
		Address: address(n.machine), GuardAddress: address(n.machine) + ":7704", GossipAddress: address(n.machine) + ":7702",
		Labels: map[string]string{"topology.kubernetes.io/zone": n.zone}, MaxPods: c.maxPods, Images: spec.ImagesIgnore,
		Network: spec.NetworkHostGW, DataDirID: n.name, Capability: capability, PrivilegedPods: true,
		NetworkUnavailable: string(fault), ForwardingFails: fault == noForwarding && !n.old,
	})
}

// setFaultLocked changes a node's firewall. The agent's test runs every 5 s, and needs 6 s to
// confirm a failure.
func (c *cluster) setFaultLocked(n *node, fault ownFault) {
	n.fault = fault
	n.foundAt = c.now() + seconds(c.random, 0, 5)
	if fault != "" {
		n.foundAt += 6 * time.Second
	}
}

func (c *cluster) reportOwnTest(n *node) {
	c.mu.Lock()
	fault := n.fault
	found := n.state == running && fault != n.reported && c.now() >= n.foundAt
	if found {
		n.reported = fault
	}
	c.mu.Unlock()
	if found {
		c.putInfo(n, fault)
	}
}

func (c *cluster) register(n *node) {
	c.putInfo(n, "")
	c.addPod("web-"+n.name, "web", spec.Fast, n)
	// These pods are the only ones of their Services.
	classes := []spec.FailoverClass{spec.Fenced, spec.Stay, spec.Fast}
	c.addPod("single-"+n.name, "single-"+n.name, classes[n.machine%len(classes)], n)
}

func (c *cluster) addPod(name, app string, class spec.FailoverClass, on *node) {
	p := &spec.Pod{Spec: &spec.PodSpec{Containers: []spec.Container{{Name: "c", Command: []string{"x"}}}}}
	p.Spec.HostNetwork = c.hostNetwork && app == "web"
	p.Meta = spec.Meta{
		Namespace: "default", Name: name, UID: name, Labels: map[string]string{"app": app},
		Annotations: map[string]string{spec.AnnotationFailover: string(class)},
	}
	c.put(store.PodKey(p.Key()), p)
	c.put(store.BindingKey(p.Key()), &spec.Binding{UID: name, Node: on.name, Class: class, DataDirID: on.name})
}

func (c *cluster) addServices() {
	apps := []string{"web"}
	for _, n := range c.nodes {
		apps = append(apps, "single-"+n.name)
	}
	for _, app := range apps {
		s := &spec.Service{Meta: spec.Meta{Namespace: "default", Name: app}}
		s.Spec.Selector = map[string]string{"app": app}
		c.put(store.Key{Family: store.Services, Namespace: "default", Name: app}, s)
	}
}

// beginTerm ends the current term, if there is one, and starts a leader on the given machine.
func (c *cluster) beginTerm(machine int) {
	old := c.currentTerm()
	if old != nil {
		old.end()
		time.Sleep(time.Second)
	}
	leases, err := lease.New(lease.Config{Grantor: fmt.Sprint(c.now()), TTL: leaseTTL, Now: c.now}, c.store, c.cache, discard)
	if err != nil {
		c.t.Fatal(err)
	}
	cfg := leader.Config{AgentGrace: agentGrace, LeaseTTL: leaseTTL, PodCIDR: netip.MustParsePrefix("10.77.0.0/16"), Now: c.now}
	l := leader.New(cfg, leader.Deps{
		Store: c.store, Cache: c.cache, Fleet: fleet.NewSharedIndex(c.cache), Leases: leases,
		TestPaths: c.testFromLeader, AskInSession: c.askInSession, AskByGossip: c.askByGossip, Member: c.member, Rejoin: func() {},
		GossipName: "coordinator", GossipAddress: address(machine) + ":7706",
		IsLocal: func(at string) bool { return strings.HasPrefix(at, address(machine)+":") },
		Events:  c, Metrics: c, Traces: c, Log: discard,
	})
	ctx, cancel := context.WithCancel(c.ctx)
	var parts sync.WaitGroup
	next := &term{leases: leases, leader: l, end: func() {
		cancel()
		parts.Wait()
	}}
	c.mu.Lock()
	c.term = next
	c.leaderMachine = machine
	c.mu.Unlock()
	parts.Go(func() { _ = leases.Run(ctx) })
	parts.Go(func() {
		if old == nil { // a real node has its first session before it has pods
			wake.Sleep(ctx, 3*time.Second)
		}
		_ = l.Run(ctx)
	})
	c.workers.Go(parts.Wait)
}

func (c *cluster) currentTerm() *term {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.term
}

func (c *cluster) Record(ref spec.ObjectRef, _, reason, message string) {
	if reason != "FailedScheduling" && reason != "FailoverWaits" {
		c.logf("  %s %s: %s", ref.Name, reason, message)
	}
}

func (*cluster) Failover(*spec.Failover) {}

func (*cluster) Moved(*failover.Move, time.Duration, string) {}

// runAgent renews the node's lease every second, and opens a session whenever it needs one.
func (c *cluster) runAgent(n *node) {
	c.mu.Lock()
	offset := time.Duration(c.random.IntN(1000)) * time.Millisecond
	c.mu.Unlock()
	wake.Sleep(c.ctx, offset)
	for wake.Sleep(c.ctx, time.Second) {
		suspect := c.probe(n)
		wake.Sleep(c.ctx, c.sessionDelay())
		c.reportOwnTest(n)
		c.renew(n, suspect)
	}
}

func (c *cluster) renew(n *node, suspect string) {
	c.mu.Lock()
	state, t := n.state, c.term
	opens := n.term != t
	if opens && state == running {
		n.session++
		n.term = t
	}
	session := n.session
	c.mu.Unlock()
	var err error
	switch {
	case state != running:
	case opens:
		hello := fence.Hello{Session: session, Incarnation: fence.Incarnation{DataDirID: n.name, Boot: "boot"}}
		_, err = t.leases.Open(c.ctx, lease.Hello{Node: n.name, Hello: hello})
	default:
		_, err = t.leases.Renew(n.name, session, true, 0)
		t.leases.RecordRoundTrip(n.name, c.roundTripToLeader(n))
		if suspect != "" {
			t.leader.Suspect(n.name, suspect)
		}
	}
	if err != nil {
		c.mu.Lock()
		n.term = nil
		c.mu.Unlock()
	}
}

// setState starts or stops a node's agent. Only a machine that keeps running closes the session.
func (c *cluster) setState(n *node, state machineState, announced bool) {
	c.mu.Lock()
	t, session := n.term, n.session
	n.state = state
	n.term = nil
	c.mu.Unlock()
	if state != restarting || t == nil {
		return
	}
	if announced {
		t.leases.Bye(n.name, session, 30*time.Second)
	}
	t.leases.Closed(n.name, session)
}

// runPods makes the running agents report their new pods as ready, and stop pods on request.
func (c *cluster) runPods() {
	for _, p := range fleettest.Pods(c.cache.View()) {
		n := c.byName[p.Node()]
		c.mu.Lock()
		reports := n != nil && n.term == c.term
		c.mu.Unlock()
		mustStop := p.Stop != nil && !p.Stopped()
		if !reports || p.Current() != nil && !mustStop {
			continue
		}
		status := spec.PodStatus{Phase: spec.PhaseRunning, PodIP: address(n.machine)}
		if !mustStop {
			status.Conditions = []spec.Condition{{Type: spec.ConditionReady, Status: spec.ConditionTrue}}
		}
		c.put(store.StatusKey(p.Key()), &spec.ReportedStatus{UID: p.UID, Epoch: p.Epoch, Stopped: mustStop, Status: status})
	}
}
