package fleet

import (
	"cmp"
	"slices"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
)

// Ephemeral reports whether the leader deletes the node once it is gone. It never deletes an
// outpost.
func (n *Node) Ephemeral() bool { return n.Info != nil && n.Info.Ephemeral && !n.Info.Outpost }

// Retiring reports whether the node is ephemeral, and has announced the shutdown of its machine.
// Its absence is then no failure.
func (n *Node) Retiring() bool { return n.Ephemeral() && n.Info.ShuttingDown }

// Retired reports whether the node is Retiring, and its agent has stopped renewing its lease.
func (n *Node) Retired() bool { return n.Retiring() && n.Status != nil && !n.Verdict().Renews() }

// RetiresWithNode reports whether the pod belongs to a DaemonSet, and its node is Retiring.
func (p *Pod) RetiresWithNode(v *store.View) bool {
	if !p.OwnerRules().PerNode {
		return false
	}
	n, _ := LookupNode(v, p.Spec.NodeName)
	return n.Retiring()
}

// KeepsNode reports whether a bound pod prevents the deletion of its node.
func (p *Pod) KeepsNode() bool {
	finishedInWorkload := p.Owner != nil && p.Phase().Final()
	return !p.EndsWithNode() && !finishedInWorkload
}

// Pod returns the name of the pod.
func (o OldBinding) Pod() spec.ObjectName {
	name, _, _ := o.Key.OldBinding()
	return name
}

// EndsWithNode reports whether the record may be deleted with its node. That needs an owner whose
// new pods get other names.
func (o OldBinding) EndsWithNode() bool { return o.Owner != "" }

// Awaits reports whether an old binding blocks a pod, or would block the next pod of its
// Deployment.
func (s *Index) Awaits(old OldBinding) bool {
	isBlocked := func(p *Pod) bool {
		return slices.ContainsFunc(s.BlockingBindings(p.Pod), func(o OldBinding) bool { return o.Key == old.Key })
	}
	name := old.Pod()
	if p := s.Pod(name); p != nil && isBlocked(p) {
		return true
	}
	for rec := range s.View.ByNamespace(store.Deployments, name.Namespace) {
		d := rec.Value.(*spec.Deployment)
		if d.UID != old.Owner || d.Spec.Strategy.Type != spec.Recreate {
			continue
		}
		meta := spec.Meta{Annotations: d.Spec.Template.Annotations, Owner: &spec.OwnerRef{Kind: spec.KindDeployment}}
		next := spec.Pod{Meta: meta, Spec: &d.Spec.Template.Spec}
		return next.SingleInstance() || slices.ContainsFunc(s.ByOwner[d.UID], isBlocked)
	}
	return false
}

// Remains is what the cluster would give up with a node, apart from its pods. The lists have no
// order.
type Remains struct {
	// Claims has the local claims with data on the node, as "namespace/name", or as the UID if the
	// name is unknown.
	Claims []string
	// OldBindings has those that end with the node.
	OldBindings []OldBinding
}

// Remains returns the remains by the name of their node.
func (s *Index) Remains() map[string]Remains {
	all := map[string]Remains{}
	addClaim := func(node, claim string) {
		remains := all[node]
		remains.Claims = append(remains.Claims, claim)
		all[node] = remains
	}
	for claim := range store.AllOf[*spec.PersistentVolumeClaim](s.View, store.Claims) {
		// The data of a Lost claim was on an earlier machine of that name.
		if status := ClaimStatus(s.View, claim.UID); status.Node != "" && status.Phase != spec.ClaimLost {
			addClaim(status.Node, claim.Key().String())
		}
	}
	// After a restore, a node may have data of which the store has no record.
	for rec := range s.View.All(store.NodeInfo) {
		for uid, name := range rec.Value.(*spec.NodeInfo).Volumes {
			if s.View.Lookup(store.VolumeKey(uid)) == nil {
				addClaim(rec.Key.Name, cmp.Or(name, uid))
			}
		}
	}
	for _, bindings := range s.OldBindings {
		for _, old := range bindings {
			if old.EndsWithNode() {
				remains := all[old.Node]
				remains.OldBindings = append(remains.OldBindings, old)
				all[old.Node] = remains
			}
		}
	}
	return all
}
