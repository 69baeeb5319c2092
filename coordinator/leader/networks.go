package leader

import (
	"net/netip"
	"slices"

	"github.com/musterhq/muster/coordinator/network/podnet"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/internal/model/spec"
)

// freedCIDRsKey is the key of a podnet.Freed, which is stored as JSON.
var freedCIDRsKey = store.Key{Family: store.Config, Name: "freedcidrs"}

// cidrAllocation is a pod CIDR that this leader has reserved for a node. The leader reserves a CIDR
// before storing it. So no other node gets that CIDR, even if the write's outcome is unknown or the
// cache is out of date.
type cidrAllocation struct {
	cidr netip.Prefix
	// revision is the revision at which the CIDR was stored, or 0 until the write is confirmed.
	revision int64
}

// allocatePodCIDRs gives a pod CIDR to each node that uses the pod network and has no CIDR yet.
//
// No CIDR is allocated twice. The view v has all allocations of earlier leaders, which can no
// longer write. This leader's own allocations are in v or in t.podCIDRs.
func (t *loop) allocatePodCIDRs(v *store.View, nodes []*fleet.Node) {
	lacks := func(n *fleet.Node) bool { return n.InNetwork() && n.Network == nil }
	if len(t.podCIDRs) == 0 && t.cidrShortage == "" && !slices.ContainsFunc(nodes, lacks) {
		return
	}
	known := map[string]*fleet.Node{}
	for _, n := range nodes {
		known[n.Name] = n
	}
	for name, g := range t.podCIDRs {
		// t.podCIDRs reserves a newly allocated CIDR until it appears in the cache. If the node was
		// deleted, the CIDR can no longer be stored, so the reservation ends too.
		gone := known[name] == nil
		stored := g.revision != 0 && g.revision <= v.Revision()
		if gone || known[name].Network != nil || stored {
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
	given, refused := podnet.Decide(t.cfg.PodCIDR, in, t.freedCIDRs(v))
	for _, g := range given {
		t.podCIDRs[g.Node] = cidrAllocation{cidr: g.CIDR}
	}
	for name, g := range t.podCIDRs {
		if g.revision == 0 {
			t.writePodCIDR(known[name], g.cidr)
		}
	}
	if refused != t.cidrShortage {
		t.cidrShortage = refused
		if refused != "" {
			t.deps.Log.Error("nodes without a pod cidr", "reason", refused)
			t.deps.Events.Record(clusterRef, spec.EventWarning, "PodCIDRsExhausted", refused)
		}
	}
}

// writePodCIDR stores a node's pod CIDR, on the condition that the node info is unchanged and the
// node has no pod CIDR yet.
func (t *loop) writePodCIDR(n *fleet.Node, cidr netip.Prefix) {
	key := store.Key{Family: store.NodeNetworks, Name: n.Name}
	revision, err := t.commit(t.ctx, store.Txn{
		If:   []store.Cond{{Key: store.Key{Family: store.NodeInfo, Name: n.Name}, Revision: n.InfoRevision}, {Key: key}},
		Then: []store.Write{{Key: key, Value: &spec.NodeNetwork{PodCIDR: cidr}}},
	})
	if t.writeFailed(err, "give node "+n.Name+" its pod network") {
		return
	}
	t.podCIDRs[n.Name] = cidrAllocation{cidr: cidr, revision: revision}
	t.deps.Log.Info("pod CIDR allocated", "node", n.Name, "pod_cidr", cidr.String())
}

func (t *loop) freedCIDRs(v *store.View) (freed podnet.Freed) {
	if err := v.Lookup(freedCIDRsKey).DecodeJSON(&freed); err != nil {
		t.deps.Log.Warn("the order of the freed pod CIDRs is lost", "err", err)
		return podnet.Freed{}
	}
	return freed
}

// recordFreedCIDRs stores the pod CIDRs of nodes that are about to be deleted. If a node then
// stays, its entry has no effect.
func (t *loop) recordFreedCIDRs(nodes []*fleet.Node) error {
	var cidrs []netip.Prefix
	for _, n := range nodes {
		if n.Network != nil {
			cidrs = append(cidrs, n.Network.PodCIDR)
		}
	}
	if len(cidrs) == 0 {
		return nil
	}
	_, err := t.commit(t.ctx, ReuseLast(t.index.View, cidrs))
	return err
}

// ReuseLast returns a transaction that puts the pod CIDRs of deleted nodes behind all other free
// ones. It conflicts if that order has changed since v.
func ReuseLast(v *store.View, cidrs []netip.Prefix) store.Txn {
	var freed podnet.Freed
	_ = v.Lookup(freedCIDRsKey).DecodeJSON(&freed) // the write replaces a damaged record
	_, revision, _ := store.Get[store.Value](v, freedCIDRsKey)
	return store.Swap(freedCIDRsKey, revision, store.EncodeJSON(freed.With(cidrs)))
}
