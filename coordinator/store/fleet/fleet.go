// Package fleet joins the separate records in the store into whole pods and nodes. A [Pod] combines
// the user's spec with its binding and its reported status. A [Node] combines the user's settings
// with the agent's info, the leader's verdict and the lease. Each type of record has its own key
// prefix in the store, called a family.
//
// The package never writes to the store. fleet.go joins single objects, index.go keeps all of them
// up to date incrementally, and status.go computes the status that users see. oldbinding.go and
// orphan.go find the pod instances that may still run under an earlier binding or an earlier agent.
//
// The index exists because joining all records for each request took 0.5 s for 150,000 pods.
// Updating it takes 5 µs for each change of a status. The leader and package troubles each have an
// index, and all other readers share a third one.
package fleet

import (
	"cmp"
	"maps"
	"slices"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
)

// PodFamilies lists the types of store records that make up a Pod. To see every change to a pod,
// watch all of them. Bindings must come before Stops, because the code that builds a Pod relies on
// that order.
var PodFamilies = []store.Family{store.Pods, store.Bindings, store.Stops, store.PodStatuses}

// NodeFamilies lists the types of store records that make up a Node.
var NodeFamilies = []store.Family{store.Nodes, store.NodeInfo, store.NodeStatus, store.NodeLeases, store.NodeNetworks}

// IsPodRecord reports whether the key belongs to one of PodFamilies.
func IsPodRecord(k store.Key) bool { return slices.Contains(PodFamilies, k.Family) }

// Pod combines all stored records of a pod.
type Pod struct {
	*spec.Pod
	// PodRevision is the revision of the record that holds the pod's spec.
	PodRevision int64
	// AccountRevision is the revision of the ServiceAccount from which InheritPullSecrets took the
	// pull secrets, or 0.
	AccountRevision int64
	// Binding is nil if the pod is not bound to a node.
	Binding *spec.Binding
	// Epoch is the store revision of Binding, or 0 if there is no binding. It increases each time
	// the pod is bound to a node.
	Epoch int64
	// Stop is set if the leader has told the agent to stop the pod on its current node.
	Stop *spec.Stop
	// Reported is the last status from an agent, or nil. It may be from an earlier binding of the
	// pod, for example on another node. See Current.
	Reported         *spec.ReportedStatus
	ReportedRevision int64
	// Revision is the highest revision of all the pod's records.
	Revision int64
}

// Current returns the status that was reported for the current binding, or nil if there is none
// yet.
func (p *Pod) Current() *spec.ReportedStatus {
	if p.Reported == nil || p.Binding == nil || p.Reported.Epoch != p.Epoch || p.Reported.UID != p.UID {
		return nil
	}
	return p.Reported
}

// Stopped reports whether the agent has permanently stopped the pod under its current binding.
func (p *Pod) Stopped() bool {
	h := p.Current()
	return h != nil && h.Stopped
}

// Node returns the name of the pod's node, or "" if the pod is not bound.
func (p *Pod) Node() string {
	if p.Binding == nil {
		return ""
	}
	return p.Binding.Node
}

// LookupPod returns the named pod and reports whether it exists.
func LookupPod(v *store.View, name spec.ObjectName) (Pod, bool) {
	pod, rev, ok := store.Get[*spec.Pod](v, store.PodKey(name))
	if !ok {
		return Pod{}, false
	}
	return join(v, name, pod, rev), true
}

// join combines a pod's spec with related records from the store, such as its binding and status.
// It skips records that belong to an earlier pod with the same name.
func join(v *store.View, name spec.ObjectName, pod *spec.Pod, rev int64) Pod {
	p := Pod{Pod: pod, PodRevision: rev, Revision: rev}
	for _, family := range PodFamilies[1:] {
		value, rev, _ := store.Get[store.Value](v, family.Key(name))
		switch r := value.(type) {
		case *spec.Binding:
			if r.UID == pod.UID {
				p.Binding = r
				p.Epoch = rev
				p.Revision = max(p.Revision, rev)
			}
		case *spec.Stop:
			if p.Binding != nil && r.Epoch == p.Epoch {
				p.Stop = r
				p.Revision = max(p.Revision, rev)
			}
		case *spec.ReportedStatus:
			if r.UID == pod.UID {
				p.Reported = r
				p.ReportedRevision = rev
				p.Revision = max(p.Revision, rev)
			}
		}
	}
	return p
}

// Node combines all stored records of a node. Missing records are nil.
type Node struct {
	Name   string
	User   *spec.Node
	Info   *spec.NodeInfo
	Status *spec.NodeStatus
	Lease  *spec.NodeLease
	// Network is the address range of the node's pods.
	Network *spec.NodeNetwork
	// InfoRevision is the revision of the Info record, or 0 if it is missing.
	InfoRevision int64
	// LeaseRevision is the revision of the Lease record, or 0 if it is missing.
	LeaseRevision int64
	// Revision is the highest revision of all the node's records.
	Revision int64
}

// Meta returns the node's metadata. Labels that the user has set override those from the agent.
func (n *Node) Meta() spec.Meta {
	m := spec.Meta{Name: n.Name}
	if n.User != nil {
		m = n.User.Meta
	}
	labels := map[string]string{}
	if n.Info != nil {
		maps.Copy(labels, n.Info.Labels)
	}
	maps.Copy(labels, m.Labels)
	m.Labels, m.Revision = labels, n.Revision
	return m
}

// Label returns the value of a label, or "" if it is not set. A value from the user overrides a
// value from the agent.
func (n *Node) Label(name string) string {
	if n.User != nil {
		if v, ok := n.User.Labels[name]; ok {
			return v
		}
	}
	if n.Info != nil {
		return n.Info.Labels[name]
	}
	return ""
}

// Outpost reports whether the node only probes the targets of checks.
func (n *Node) Outpost() bool { return n.Info != nil && n.Info.Outpost }

// InNetwork reports whether the node is part of the host-gw pod network.
func (n *Node) InNetwork() bool { return n.Info != nil && n.Info.Network == spec.NetworkHostGW }

// Verdict returns the leader's verdict on the node's health, such as Ready or Lost, or "" if there
// is none yet.
func (n *Node) Verdict() spec.Verdict {
	if n.Status == nil {
		return ""
	}
	return n.Status.Verdict
}

// LookupNode returns the named node and reports whether it exists. A node exists once a user or an
// agent has registered it.
func LookupNode(v *store.View, name string) (Node, bool) {
	n := Node{Name: name}
	for _, family := range NodeFamilies {
		value, rev, _ := store.Get[store.Value](v, store.Key{Family: family, Name: name})
		n.Revision = max(n.Revision, rev)
		switch r := value.(type) {
		case *spec.Node:
			n.User = r
		case *spec.NodeInfo:
			n.Info, n.InfoRevision = r, rev
		case *spec.NodeStatus:
			n.Status = r
		case *spec.NodeLease:
			n.Lease, n.LeaseRevision = r, rev
		case *spec.NodeNetwork:
			n.Network = r
		}
	}
	return n, n.User != nil || n.Info != nil
}

// Nodes returns all nodes, sorted by name.
func Nodes(v *store.View) []Node {
	seen := map[string]bool{}
	var nodes []Node
	for _, family := range []store.Family{store.Nodes, store.NodeInfo} {
		for rec := range v.All(family) {
			if name := rec.Key.Name; !seen[name] {
				seen[name] = true
				n, _ := LookupNode(v, name)
				nodes = append(nodes, n)
			}
		}
	}
	slices.SortFunc(nodes, func(a, b Node) int { return cmp.Compare(a.Name, b.Name) })
	return nodes
}
