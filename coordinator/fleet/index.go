package fleet

import (
	"cmp"
	"maps"
	"slices"
	"sort"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/spec"
)

// Index is the whole fleet for somebody who looks again and again: from one view to a later one only what has changed is joined
// anew. The zero value has seen nothing. It belongs to one goroutine, and what it shows changes with the next See.
type Index struct {
	// View is what was seen last.
	View *store.View
	// Pods are by namespace and name, Nodes by name.
	Pods  []*Pod
	Nodes []*Node
	// ByNode are the pods that are bound to each node, ByOwner those of each owner, by its uid.
	ByNode, ByOwner map[string][]*Pod
	// OldBindings are the bindings of each name whose processes may still run, though they count no more.
	OldBindings map[spec.ObjectName][]OldBinding
	// DirtyOwners are the uids of owners of whose pods anything may be shown otherwise than before. Whoever looks empties it.
	DirtyOwners map[string]bool
	// DirtyNodes are the names of nodes of which, or of whose pods, anything has changed. Whoever looks empties it.
	DirtyNodes map[string]bool

	// unsettled are the pods that are not simply where they are bound.
	unsettled map[*Pod]bool
	// oldByOwner are those of Old that belong to each owner, by its uid.
	oldByOwner map[string]map[store.Key]OldBinding
}

// Update looks at a view that is no older than the last, and tells whether any pod or node is another now.
func (s *Index) Update(v *store.View) (changed bool) {
	if s.View == nil {
		s.View, s.ByNode, s.ByOwner, s.OldBindings = &store.View{}, map[string][]*Pod{}, map[string][]*Pod{}, map[spec.ObjectName][]OldBinding{}
		s.DirtyOwners, s.DirtyNodes, s.unsettled = map[string]bool{}, map[string]bool{}, map[*Pod]bool{}
		s.oldByOwner = map[string]map[store.Key]OldBinding{}
	}
	list := PodFamilies
	if len(s.Pods) == 0 {
		list = list[:1] // whatever there is of a pod, it is seen if it has a record of its own
	}
	pods := changedNames(v, s.View, list...)
	nodes := changedNames(v, s.View, NodeFamilies...)
	s.updateOldBindings(v, s.View)
	s.View = v
	if len(pods) > 0 {
		var bound, owned []groupChange
		s.Pods = merge(s.Pods, pods, (*Pod).Key, func(n spec.ObjectName) (Pod, bool) { return LookupPod(v, n) }, func(before, current *Pod) {
			s.markDirty(before)
			s.markDirty(current)
			p := cmp.Or(current, before)
			if current != nil && (current.Binding == nil || current.Deleting() || current.Stopped()) {
				s.unsettled[p] = true
			} else {
				delete(s.unsettled, p)
			}
			if from, to := before.nodeName(), current.nodeName(); from != to {
				bound = append(bound, groupChange{p, from, to})
			}
			if from, to := before.ownerUID(), current.ownerUID(); from != to {
				owned = append(owned, groupChange{p, from, to})
			}
		})
		if len(bound)+len(owned) > len(s.Pods)/8 {
			s.rebuildGroups()
		} else {
			regroup(s.ByNode, bound)
			regroup(s.ByOwner, owned)
		}
	}
	if len(nodes) > 0 {
		s.Nodes = merge(s.Nodes, nodes, func(n *Node) spec.ObjectName { return spec.ObjectName{Name: n.Name} },
			func(n spec.ObjectName) (Node, bool) { return LookupNode(v, n.Name) }, func(_, _ *Node) {})
		for _, n := range nodes {
			s.DirtyNodes[n.Name] = true
			for _, p := range s.ByNode[n.Name] {
				s.markDirty(p)
			}
		}
	}
	return len(pods)+len(nodes) > 0
}

// markDirty notes that p, nil for none, was or is so.
func (s *Index) markDirty(p *Pod) {
	if p == nil {
		return
	}
	if owner := p.ownerUID(); owner != "" {
		s.DirtyOwners[owner] = true
	}
	if node := p.nodeName(); node != "" {
		s.DirtyNodes[node] = true
	}
}

// Unsettled returns pods in order, among them all that have no binding, are deleted, or were stopped for good by their holder, and all
// on nodes that pods leave.
func (s *Index) Unsettled(evacuating map[string]string) []*Pod {
	n := len(s.unsettled)
	for node := range evacuating {
		n += len(s.ByNode[node])
	}
	if n > len(s.Pods)/8 { // all are in order already
		return s.Pods
	}
	out := slices.AppendSeq(make([]*Pod, 0, n), maps.Keys(s.unsettled))
	for node := range evacuating {
		out = append(out, s.ByNode[node]...)
	}
	slices.SortFunc(out, func(a, b *Pod) int { return byName(a.Key(), b.Key()) })
	return slices.Compact(out)
}

// Pod returns one pod, nil when there is none of that name.
func (s *Index) Pod(name spec.ObjectName) *Pod {
	i, ok := find(s.Pods, name)
	if !ok {
		return nil
	}
	return s.Pods[i]
}

// find tells where among pods, which are in order of their names, the one of that name is, or would be.
func find(pods []*Pod, name spec.ObjectName) (int, bool) {
	return slices.BinarySearchFunc(pods, name, func(p *Pod, n spec.ObjectName) int { return byName(p.Key(), n) })
}

// ownerUID is empty for a pod without an owner, and for nil.
func (p *Pod) ownerUID() string {
	if p == nil || p.Owner == nil {
		return ""
	}
	return p.Owner.UID
}

// nodeName is its node, empty for none and for nil.
func (p *Pod) nodeName() string {
	if p == nil {
		return ""
	}
	return p.Node()
}

// rebuildGroups puts the pods where they belong.
func (s *Index) rebuildGroups() {
	for _, list := range []map[string][]*Pod{s.ByNode, s.ByOwner} {
		for k := range list {
			list[k] = list[k][:0]
		}
	}
	for _, p := range s.Pods {
		if node := p.Node(); node != "" {
			s.ByNode[node] = append(s.ByNode[node], p)
		}
		if owner := p.ownerUID(); owner != "" {
			s.ByOwner[owner] = append(s.ByOwner[owner], p)
		}
	}
	for _, list := range []map[string][]*Pod{s.ByNode, s.ByOwner} {
		maps.DeleteFunc(list, func(_ string, pods []*Pod) bool { return len(pods) == 0 })
	}
}

// groupChange is a pod that is in another group than before; empty for none.
type groupChange struct {
	pod      *Pod
	from, to string
}

// regroup puts single pods where they belong now.
func regroup(groups map[string][]*Pod, pods []groupChange) {
	for _, m := range pods {
		if m.from != "" {
			i, _ := find(groups[m.from], m.pod.Key())
			if groups[m.from] = slices.Delete(groups[m.from], i, i+1); len(groups[m.from]) == 0 {
				delete(groups, m.from)
			}
		}
		if m.to != "" {
			i, _ := find(groups[m.to], m.pod.Key())
			groups[m.to] = slices.Insert(groups[m.to], i, m.pod)
		}
	}
}

// changedNames are the names, in order, of the records of some families that have changed.
func changedNames(v, earlier *store.View, families ...store.Family) []spec.ObjectName {
	var names []spec.ObjectName
	for _, f := range families {
		for k := range v.Since(earlier, f) {
			names = append(names, spec.ObjectName{Namespace: k.Namespace, Name: k.Name})
		}
	}
	slices.SortFunc(names, byName)
	return slices.Compact(names)
}

func byName(a, b spec.ObjectName) int {
	return cmp.Or(cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Name, b.Name))
}

// slabSize is how many that came at once lie beside each other in memory, where those who look at all find them sooner. One that
// stays keeps the room of the others.
const slabSize = 64

// merge looks up what has changed among all, which are in order of their names as changed are, and returns all as they are
// now. What there was and is stays where it was, and has the new value. It tells each of what was and is, nil for nothing.
func merge[T any](all []*T, changed []spec.ObjectName, nameOf func(*T) spec.ObjectName, lookup func(spec.ObjectName) (T, bool), onChange func(before, current *T)) []*T {
	var added []*T
	var slab []T
	var removed []int
	for n, name := range changed {
		i := sort.Search(len(all), func(i int) bool { return byName(nameOf(all[i]), name) >= 0 })
		known := i < len(all) && nameOf(all[i]) == name
		current, exists := lookup(name)
		switch {
		case exists && known:
			before := *all[i]
			*all[i] = current
			onChange(&before, all[i])
		case exists:
			if len(slab) == 0 {
				slab = make([]T, min(slabSize, len(changed)-n))
			}
			entry := &slab[0]
			*entry, slab = current, slab[1:]
			onChange(nil, entry)
			added = append(added, entry)
		case known:
			onChange(all[i], nil)
			removed = append(removed, i)
		}
	}
	for _, i := range removed {
		all[i] = nil
	}
	if len(removed) > 0 {
		all = slices.DeleteFunc(all, func(p *T) bool { return p == nil })
	}
	// What is fresh comes in from behind, each moving what is after it once.
	end := len(all)
	all = append(all, added...)
	for n, entry := range slices.Backward(added) {
		i := sort.Search(end, func(i int) bool { return byName(nameOf(all[i]), nameOf(entry)) > 0 })
		copy(all[i+n+1:], all[i:end])
		all[i+n], end = entry, i
	}
	return all
}
