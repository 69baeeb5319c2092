// Package fleet joins the families of the store into the objects that people and the leader speak of: a pod with its
// binding and the status that may be shown, a node with its facts, its verdict and its lease. It only reads, from one
// view of the store at a time.
package fleet

import (
	"cmp"
	"maps"
	"slices"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/spec"
)

// PodFamilies lists the store families whose records make up a Pod. Code that follows changes to pods must watch all of them.
// The order matters: a record is checked against the records before it.
var PodFamilies = []store.Family{store.Pods, store.Bindings, store.Stops, store.PodStatuses}

// NodeFamilies lists the store families whose records make up a Node.
var NodeFamilies = []store.Family{store.Nodes, store.NodeFacts, store.NodeStatus, store.NodeLeases, store.NodeNetworks}

// IsPodRecord reports whether the key belongs to one of PodFamilies.
func IsPodRecord(k store.Key) bool { return slices.Contains(PodFamilies, k.Family) }

// Pod is a pod with all that is stored of it.
type Pod struct {
	*spec.Pod
	// PodRevision is the revision of the pod's own record.
	PodRevision int64
	// Binding is nil while the pod is bound nowhere; Epoch is its revision.
	Binding *spec.Binding
	Epoch   int64
	// Stop is set while the holder of this binding is asked to stop it.
	Stop *spec.Stop
	// Reported is what a holder said last, of whatever epoch; ReportedRevision is its revision. Nil before.
	Reported         *spec.ReportedStatus
	ReportedRevision int64
	// Revision is the newest of all of these.
	Revision int64
}

// Current is what the holder of the present binding said, nil before it has said anything.
func (p *Pod) Current() *spec.ReportedStatus {
	if p.Reported == nil || p.Binding == nil || p.Reported.Epoch != p.Epoch || p.Reported.UID != p.UID {
		return nil
	}
	return p.Reported
}

// Stopped tells whether the holder of the present binding has ended it for good.
func (p *Pod) Stopped() bool {
	h := p.Current()
	return h != nil && h.Stopped
}

// Node is the name of the node the pod is bound to, empty without a binding.
func (p *Pod) Node() string {
	if p.Binding == nil {
		return ""
	}
	return p.Binding.Node
}

// LookupPod returns one pod.
func LookupPod(v *store.View, name spec.ObjectName) (Pod, bool) {
	pod, rev, ok := store.Get[*spec.Pod](v, store.PodKey(name))
	if !ok {
		return Pod{}, false
	}
	return join(v, name, pod, rev), true
}

// join adds the other records of a pod. It skips records that an earlier pod of the same name has left behind.
func join(v *store.View, name spec.ObjectName, pod *spec.Pod, rev int64) Pod {
	p := Pod{Pod: pod, PodRevision: rev, Revision: rev}
	for _, family := range PodFamilies[1:] {
		value, rev, _ := store.Get[store.Value](v, store.Key{Family: family, Namespace: name.Namespace, Name: name.Name})
		switch r := value.(type) {
		case *spec.Binding:
			if r.UID == pod.UID {
				p.Binding, p.Epoch, p.Revision = r, rev, max(p.Revision, rev)
			}
		case *spec.Stop:
			if p.Binding != nil && r.Epoch == p.Epoch {
				p.Stop, p.Revision = r, max(p.Revision, rev)
			}
		case *spec.ReportedStatus:
			if r.UID == pod.UID {
				p.Reported, p.ReportedRevision, p.Revision = r, rev, max(p.Revision, rev)
			}
		}
	}
	return p
}

// Pods returns every pod, by namespace and name.
func Pods(v *store.View) []Pod {
	var pods []Pod
	for rec := range v.All(store.Pods) {
		pod := rec.Value.(*spec.Pod)
		pods = append(pods, join(v, pod.Key(), pod, rec.Revision))
	}
	slices.SortFunc(pods, func(a, b Pod) int {
		return cmp.Or(cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Name, b.Name))
	})
	return pods
}

// Node is a node with all that is stored of it. Parts that are not there are nil.
type Node struct {
	Name   string
	User   *spec.Node
	Info   *spec.NodeInfo
	Status *spec.NodeStatus
	Lease  *spec.NodeLease
	// Network is what its pods have addresses of.
	Network *spec.NodeNetwork
	// UserRevision, InfoRevision and LeaseRevision are those of the records, 0 where there is none; Revision is the
	// newest of all.
	UserRevision, InfoRevision, LeaseRevision, Revision int64
}

// Meta is the node's name with its labels: those of its facts, and above them the user's.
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

// Label is one of the node's labels, empty where it has none of that name.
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

// InNetwork tells whether the node takes part in the flat pod network.
func (n *Node) InNetwork() bool { return n.Info != nil && n.Info.Network == spec.NetworkHostGW }

// Verdict is what the leader believes of the node, empty before it has said.
func (n *Node) Verdict() spec.Verdict {
	if n.Status == nil {
		return ""
	}
	return n.Status.Verdict
}

// LookupNode returns one node: a name that a user or an agent has spoken for.
func LookupNode(v *store.View, name string) (Node, bool) {
	n := Node{Name: name}
	for _, family := range NodeFamilies {
		value, rev, _ := store.Get[store.Value](v, store.Key{Family: family, Name: name})
		n.Revision = max(n.Revision, rev)
		switch r := value.(type) {
		case *spec.Node:
			n.User, n.UserRevision = r, rev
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

// Nodes returns every node, by name.
func Nodes(v *store.View) []Node {
	seen := map[string]bool{}
	var nodes []Node
	for _, family := range []store.Family{store.Nodes, store.NodeFacts} {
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
