package leader

import (
	"net/netip"
	"slices"

	"github.com/musterhq/muster/coordinator/fleet"
	"github.com/musterhq/muster/coordinator/podnet"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/spec"
)

// cidrAllocation is a pod CIDR that this leader has reserved for a node. The reservation begins before the CIDR is written to the
// store. It prevents a second allocation of the CIDR while the write's outcome is unknown or the cache is out of date.
type cidrAllocation struct {
	cidr netip.Prefix
	// revision is the revision at which the CIDR was stored, or 0 until the write is confirmed.
	revision int64
}

// allocatePodCIDRs gives a pod CIDR to each node that uses the pod network and has no CIDR yet.
//
// Every existing allocation is either in v or in t.podCIDRs. Earlier leaders can no longer write, and v includes all their writes.
func (t *termState) allocatePodCIDRs(v *store.View, nodes []*fleet.Node) {
	lacks := func(n *fleet.Node) bool { return n.InNetwork() && n.Network == nil }
	if len(t.podCIDRs) == 0 && t.cidrShortage == "" && !slices.ContainsFunc(nodes, lacks) {
		return
	}
	known := map[string]*fleet.Node{}
	for _, n := range nodes {
		known[n.Name] = n
	}
	for name, g := range t.podCIDRs {
		// Release the reservation once the cache contains the node's CIDR. Also release it if the node was deleted, because a
		// pending write for a deleted node fails.
		if known[name] == nil || known[name].Network != nil || g.revision != 0 && g.revision <= v.Revision() {
			delete(t.podCIDRs, name)
		}
	}
	var in []podnet.Node
	for _, n := range nodes {
		node := podnet.Node{Name: n.Name, CIDR: t.podCIDRs[n.Name].cidr, NeedsCIDR: n.InNetwork()}
		if n.Info != nil {
			node.Address, _ = netip.ParseAddr(n.Info.Address)
		}
		if n.Network != nil {
			node.CIDR = n.Network.PodCIDR
		}
		in = append(in, node)
	}
	given, refused := podnet.Decide(t.cfg.PodCIDR, in)
	for _, g := range given {
		t.podCIDRs[g.Node] = cidrAllocation{cidr: g.CIDR}
	}
	for name, g := range t.podCIDRs {
		if g.revision == 0 {
			t.writePodCIDR(known[name], g.cidr)
		}
	}
	if refused != t.cidrShortage {
		if t.cidrShortage = refused; refused != "" {
			t.deps.Log.Error("nodes without a pod cidr", "reason", refused)
			t.deps.Events.Record(spec.ObjectRef{Kind: "Node", Name: "cluster"}, spec.EventWarning, "PodCIDRsExhausted", refused)
		}
	}
}

// writePodCIDR stores a node's pod CIDR, on the condition that the node info is unchanged and the node has no pod CIDR yet.
func (t *termState) writePodCIDR(n *fleet.Node, cidr netip.Prefix) {
	key := store.Key{Family: store.NodeNetworks, Name: n.Name}
	revision, err := t.commit(t.ctx, store.Txn{
		If:   []store.Cond{{Key: store.Key{Family: store.NodeFacts, Name: n.Name}, Revision: n.InfoRevision}, {Key: key}},
		Then: []store.Write{{Key: key, Value: &spec.NodeNetwork{PodCIDR: cidr}}},
	})
	if t.writeFailed(err, "give node "+n.Name+" its pod network") {
		return
	}
	t.podCIDRs[n.Name] = cidrAllocation{cidr: cidr, revision: revision}
	t.deps.Log.Info("pod CIDR allocated", "node", n.Name, "pod_cidr", cidr.String())
}
