package agentapi

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/coordinator/network/netmode"
	"github.com/musterhq/muster/coordinator/network/podnet"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// maxTunnelFailure limits an agent's text about a failed test of the tunnel, in bytes.
const maxTunnelFailure = 400

var errTooOld = status.Error(codes.FailedPrecondition, netmode.Refusal)

// routeInfo is the part of a node's info that other nodes need for routing.
type routeInfo struct{ address, network string }

// routeChangedLocked records a node's routing information and reports whether it has changed. rec
// is nil if the node was deleted.
// The rest of the node info is ignored, because it changes with every image pull.
func (d *Dispatch) routeChangedLocked(node string, rec *store.Record) bool {
	if rec == nil {
		delete(d.routes, node)
		d.turns.awaited.Delete(node)
		return true
	}
	info := rec.Value.(*spec.NodeInfo)
	before := d.routes[node]
	d.routes[node] = routeInfo{info.Address, info.Network}
	return d.routes[node] != before
}

// routeTable has the routes to the pods of all nodes at one moment. All sessions share it, so it is
// never modified.
type routeTable struct {
	nodes  map[string]spec.NetworkNode
	digest uint64
	// networks is the view of the nodes' pod CIDRs from which the table was built.
	networks *store.View
	// changed lists the nodes whose routes differ from the previous table. The field previous is
	// the digest of that table.
	changed  []string
	previous uint64
	// settings is built from state. It is the same pointer as in the previous table, unless its
	// content differs.
	settings *agentv1.NetworkSettings
	state    *netmode.State
}

// changedSince returns the sorted names of the nodes that were added, changed or removed since an
// older table, which may be nil.
func (t *routeTable) changedSince(old *routeTable) (names []string) {
	switch {
	case old == nil:
		return slices.Sorted(maps.Keys(t.nodes))
	case old.digest == t.digest:
		return nil
	case old.digest == t.previous:
		return t.changed
	}
	for name, is := range t.nodes {
		if is != old.nodes[name] {
			names = append(names, name)
		}
	}
	for name := range old.nodes {
		if _, ok := t.nodes[name]; !ok {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// routeCache builds a routeTable only when a session needs one after a change. It is safe for
// concurrent use.
type routeCache struct {
	outdated atomic.Bool

	mu    sync.Mutex
	table *routeTable
}

func (c *routeCache) current(cache *store.Cache, origin int64, state *netmode.State, services netip.Prefix) *routeTable {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.outdated.Swap(false) && c.table != nil && c.table.state == state {
		return c.table
	}
	v := cache.View()
	t := &routeTable{nodes: map[string]spec.NetworkNode{}, digest: wire.Digest("", origin), networks: v.Only(store.NodeNetworks)}
	for rec := range v.All(store.NodeNetworks) {
		if n, ok := networkNode(v, rec.Key.Name); ok {
			t.nodes[n.Node] = n
			t.digest ^= wire.MessageDigest(wire.NetworkNodeToProto(n))
		}
	}
	t.state = state
	t.settings = networkSettings(v, state, services)
	if c.table != nil {
		t.changed = t.changedSince(c.table)
		t.previous = c.table.digest
		if proto.Equal(t.settings, c.table.settings) {
			t.settings = c.table.settings
		}
	}
	c.table = t
	return t
}

// sendNetwork sends the changed routes of the pod network. If full is true, it sends all routes,
// unless the agent already has them.
// It sends nothing if the node is not part of the pod network.
func (d *Dispatch) sendNetwork(stream connectStream, s *session, full bool) error {
	state := d.deps.PodNetwork()
	// An older agent may have connected just before the change to VXLAN.
	if !state.Admits(s.capability) {
		return errTooOld
	}
	if !s.inNetwork {
		return nil
	}
	table := d.network.current(d.deps.Cache, d.origin, state, d.cfg.ServiceCIDR)
	sent := s.sentRoutes
	if table == sent {
		return nil
	}
	newSettings := sent == nil || sent.settings != table.settings
	own := netip.Prefix{}
	if n, _, ok := store.Get[*spec.NodeNetwork](table.networks, store.Key{Family: store.NodeNetworks, Name: s.node}); ok {
		own = n.PodCIDR
	}
	known := table.digest == s.known.GetNetwork()
	if known { // the agent has this table from its previous session
		sent = table
	}
	s.sentRoutes = table
	var nodes []spec.NetworkNode
	var removed []string
	for _, name := range table.changedSince(sent) {
		switch is, ok := table.nodes[name]; {
		case name == s.node:
		case ok:
			nodes = append(nodes, is)
		default:
			removed = append(removed, name)
		}
	}
	if !full && !newSettings && own == s.sentPodCIDR && table.digest == sent.digest {
		return nil
	}
	s.sentPodCIDR = own
	return wire.SendChunks(nodes, removed, wire.NetworkNodeToProto, func(chunk []*agentv1.NetworkNode, removed []string, more bool) error {
		m := &agentv1.Network{
			ClusterCidr: d.cfg.PodCIDR.String(), Full: full && !known, Nodes: chunk, Removed: removed, More: more,
			Digest: lastOnly(table.digest, more),
		}
		for _, p := range d.cfg.AllowProbeHosts {
			m.AllowProbeHosts = append(m.AllowProbeHosts, p.String())
		}
		if newSettings && !more {
			m.Settings = table.settings
		}
		if own.IsValid() {
			m.PodCidr = own.String()
		}
		return stream.Send(&agentv1.ConnectResponse{Message: &agentv1.ConnectResponse_Network{Network: m}})
	})
}

// networkSettings returns the settings for the agents. It adds the nodes outside the pod network,
// because those are no strangers.
func networkSettings(v *store.View, state *netmode.State, services netip.Prefix) *agentv1.NetworkSettings {
	m := &agentv1.NetworkSettings{
		Tunnel: state.Mode == spec.PodNetworkVXLAN, Standby: state.TunnelStandby, Restricted: state.Restricted, ServiceCidr: services.String(),
	}
	if !state.Restricted {
		return m
	}
	for _, p := range state.AccessFrom {
		m.AccessFrom = append(m.AccessFrom, p.String())
	}
	for rec := range v.All(store.NodeInfo) {
		info := rec.Value.(*spec.NodeInfo)
		if info.Network == spec.NetworkHostGW || info.Outpost {
			continue
		}
		if p, ok := podnet.HostPrefix(info.Address); ok {
			m.AccessFrom = append(m.AccessFrom, p.String())
		}
	}
	slices.Sort(m.AccessFrom)
	m.AccessFrom = slices.Compact(m.AccessFrom)
	return m
}

// TestTunnel asks a node to test the tunnel to the node with a pod CIDR. It returns nil only if the
// agent has reported a success.
func (d *Dispatch) TestTunnel(ctx context.Context, node string, pods netip.Prefix) error {
	var report *agentv1.TunnelReport
	ask := &agentv1.Ask{Question: &agentv1.Ask_TunnelTest{TunnelTest: &agentv1.TunnelTest{PodCidr: pods.String()}}}
	err := d.Ask(ctx, node, ask, func(answer *agentv1.AnswerRequest) error {
		report = answer.GetTunnelReport()
		return nil
	})
	switch {
	case err != nil:
		return fmt.Errorf("the agent has not answered: %w", err)
	case report == nil:
		return errors.New("the agent has not run the test")
	case report.GetFailure() != "":
		return errors.New(excerpt.OneLine(excerpt.Truncate(report.GetFailure(), maxTunnelFailure)))
	}
	return nil
}

// networkNode returns the route to a node's pods, or false if there is none.
func networkNode(v *store.View, name string) (spec.NetworkNode, bool) {
	n, _ := fleet.LookupNode(v, name)
	if n.Network == nil || !n.InNetwork() {
		return spec.NetworkNode{}, false
	}
	address, err := netip.ParseAddr(n.Info.Address)
	return spec.NetworkNode{Node: name, Address: address, PodCIDR: n.Network.PodCIDR}, err == nil && address.Is4()
}
