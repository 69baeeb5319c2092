package dispatch

import (
	"maps"
	"net/netip"
	"slices"

	"github.com/musterhq/muster/coordinator/fleet"
	"github.com/musterhq/muster/coordinator/store"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/wire"
)

// routeInfo is the part of a node's info that other nodes need for routing.
type routeInfo struct{ address, network string }

// routeChangedLocked records a node's routing information and reports whether it has changed. rec is nil if the node was deleted.
// The rest of the node info is ignored, because it changes with every image pull.
func (d *Dispatch) routeChangedLocked(node string, rec *store.Record) bool {
	if rec == nil {
		delete(d.routes, node)
		return true
	}
	info, before := rec.Value.(*spec.NodeInfo), d.routes[node]
	d.routes[node] = routeInfo{info.Address, info.Network}
	return d.routes[node] != before
}

// mark records that the route to a node may have changed, so that sendNetwork checks it. An empty name stands for all nodes.
func (s *session) mark(node string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.changedRoutes[node] = true
}

func (s *session) takeMarked() map[string]bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	marked := s.changedRoutes
	s.changedRoutes = map[string]bool{}
	return marked
}

// sendNetwork sends the changed routes of the pod network. If full is true, it sends all routes. It sends nothing if the node is
// not part of the pod network.
func (d *Dispatch) sendNetwork(stream connectStream, s *session, full bool) error {
	names := s.takeMarked()
	if !s.inNetwork || !full && len(names) == 0 {
		return nil
	}
	v := d.deps.Cache.View()
	if full || names[""] {
		for rec := range v.All(store.NodeNetworks) {
			names[rec.Key.Name] = true
		}
		for name := range s.sentNodes {
			names[name] = true
		}
	}
	own := netip.Prefix{}
	if n, _, ok := store.Get[*spec.NodeNetwork](v, store.Key{Family: store.NodeNetworks, Name: s.node}); ok {
		own = n.PodCIDR
	}
	var nodes []spec.NetworkNode
	var removed []string
	for _, name := range slices.Sorted(maps.Keys(names)) {
		was, sent := s.sentNodes[name]
		switch is, ok := networkNode(v, name); {
		case name == s.node || !ok && !sent || ok && sent && was == is:
		case ok:
			s.sentNodes[name] = is
			nodes = append(nodes, is)
		default:
			delete(s.sentNodes, name)
			removed = append(removed, name)
		}
	}
	if !full && own == s.sentPodCIDR && len(nodes) == 0 && len(removed) == 0 {
		return nil
	}
	s.sentPodCIDR = own
	return wire.SendChunks(nodes, removed, wire.NetworkNodeToProto, func(chunk []*agentv1.NetworkNode, removed []string, more bool) error {
		m := &agentv1.Network{ClusterCidr: d.cfg.PodCIDR.String(), Full: full, Nodes: chunk, Removed: removed, More: more}
		for _, p := range d.cfg.AllowProbeHosts {
			m.AllowProbeHosts = append(m.AllowProbeHosts, p.String())
		}
		if own.IsValid() {
			m.PodCidr = own.String()
		}
		return stream.Send(&agentv1.ConnectResponse{Message: &agentv1.ConnectResponse_Network{Network: m}})
	})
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
