package fleet

import (
	"cmp"
	"maps"
	"slices"
	"sort"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/scalein"
	"github.com/musterhq/muster/internal/model/spec"
)

// maxDeletedDirtyNodes limits the names of deleted nodes in Index.DirtyNodes, if no reader empties
// it.
const maxDeletedDirtyNodes = 1000

// Index contains all pods and nodes, each combined from its records in the store. It is updated
// incrementally, and Update modifies its pods and nodes in place. The zero value is an empty index.
// An Index is not safe for concurrent use.
type Index struct {
	// View is the snapshot of the store that was last passed to Update.
	View *store.View
	// Pods is sorted by namespace and name.
	Pods []*Pod
	// Nodes contains the ordinary nodes, sorted by name.
	// Outposts contains the agents that only probe checks, sorted by name. They have their own
	// list, so that failover and placement never see them.
	Nodes, Outposts []*Node
	// ByNode groups the bound pods by node name.
	ByNode map[string][]*Pod
	// ByOwner groups the pods by the UID of their owner.
	ByOwner map[string][]*Pod
	// OldBindings contains bindings that have ended, although their processes may still be running.
	// It is keyed by pod name.
	OldBindings map[spec.ObjectName][]OldBinding
	// DirtyOwners has the UIDs of owners whose pods may have changed. The caller clears it.
	DirtyOwners map[string]bool
	// DirtyNodes has the names of the nodes that have changed, or whose pods have changed. A change
	// of only the lease does not count. The caller empties the map with ClearDirtyNodes.
	DirtyNodes map[string]bool
	// DirtyNodesClears counts the calls of ClearDirtyNodes. It tells a reader whether another one
	// has emptied the map.
	DirtyNodesClears int64
	// NodesRevision increases whenever a node changes. A change of only the lease does not count.
	NodesRevision int64

	// unsettled has the pods that have no binding, have stopped, or are being deleted.
	unsettled map[*Pod]bool
	// oldByOwner indexes OldBindings by the UID of the pod's owner.
	oldByOwner map[string]map[store.Key]OldBinding
	// unrecorded is the cache of Unrecorded, or nil.
	unrecorded map[string]Directory
	// claimUsers is the cache of ClaimUsers, or nil.
	claimUsers map[spec.ObjectName][]*Pod
	// states caches the number of pods in each PodState, for CountPods.
	// phases caches the number of pods in each phase. Both maps are nil after a change.
	states, phases map[string]int32
}

// Update brings the index up to date with v, and reports whether any pod or node has changed. v
// must not be older than s.View.
func (s *Index) Update(v *store.View) (changed bool) {
	if s.View == nil {
		*s = Index{
			View: &store.View{}, ByNode: map[string][]*Pod{}, ByOwner: map[string][]*Pod{}, unsettled: map[*Pod]bool{},
			DirtyOwners: map[string]bool{}, DirtyNodes: map[string]bool{},
			OldBindings: map[spec.ObjectName][]OldBinding{}, oldByOwner: map[string]map[store.Key]OldBinding{},
		}
	}
	if len(s.DirtyNodes) > len(s.Nodes)+len(s.Outposts)+maxDeletedDirtyNodes {
		s.ClearDirtyNodes()
	}
	list := PodFamilies
	if len(s.Pods) == 0 {
		// The index has no pods yet. Every pod has a record in store.Pods, so this first family is
		// enough to find all pod names.
		list = list[:1]
	}
	pods := changedNames(v, s.View, list...)
	nodes := changedNames(v, s.View, NodeFamilies...)
	// A change of a lease does not make a node dirty, because it affects neither pods nor
	// placement. This saves much work after a leader change, when all leases are rewritten.
	dirty := changedNames(v, s.View, store.Nodes, store.NodeInfo, store.NodeStatus, store.NodeNetworks)
	if len(pods)+len(dirty) > 0 {
		s.states, s.phases = nil, nil
	}
	s.updateOldBindings(v, s.View)
	if len(changedNames(v, s.View, store.NodeInfo, store.Volumes)) > 0 {
		s.unrecorded = nil
	}
	s.View = v
	if len(dirty) > 0 {
		s.NodesRevision = v.Revision()
	}
	if len(pods) > 0 {
		s.claimUsers = nil
		var bound, owned []groupChange
		lookup := func(n spec.ObjectName) (Pod, bool) { return LookupPod(v, n) }
		s.Pods = merge(s.Pods, pods, (*Pod).Key, lookup, func(before, current *Pod) {
			s.markDirty(before)
			s.markDirty(current)
			p := current
			if p == nil {
				p = before
			}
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
		update := func(list []*Node, outposts bool) []*Node {
			lookup := func(name spec.ObjectName) (Node, bool) {
				n, ok := LookupNode(v, name.Name)
				return n, ok && n.Outpost() == outposts
			}
			return merge(list, nodes, func(n *Node) spec.ObjectName { return spec.ObjectName{Name: n.Name} }, lookup, func(_, _ *Node) {})
		}
		s.Nodes, s.Outposts = update(s.Nodes, false), update(s.Outposts, true)
		for _, n := range dirty {
			s.MarkNodeDirty(n.Name)
		}
	}
	return len(pods)+len(nodes) > 0
}

// CountPods returns the number of pods in each [PodState] and in each phase. A pod that retires
// with its node counts as scalein.Status. The caller must not modify the maps.
func (s *Index) CountPods() (states, phases map[string]int32) {
	if s.states == nil {
		s.states, s.phases = map[string]int32{}, map[string]int32{}
		for _, p := range s.Pods {
			state := string(p.State(s.View))
			if p.RetiresWithNode(s.View) {
				state = scalein.Status
			}
			s.states[state]++
			s.phases[string(p.Phase())]++
		}
	}
	return s.states, s.phases
}

// NodesAndOutposts returns the entries of s.Nodes and s.Outposts in one list, sorted by name.
func (s *Index) NodesAndOutposts() []*Node {
	return slices.SortedFunc(slices.Values(slices.Concat(s.Nodes, s.Outposts)), func(a, b *Node) int { return cmp.Compare(a.Name, b.Name) })
}

// MarkNodeDirty marks a node and the owners of its pods as changed.
func (s *Index) MarkNodeDirty(node string) {
	s.DirtyNodes[node] = true
	for _, p := range s.ByNode[node] {
		s.markDirty(p)
	}
}

// ClearDirtyNodes empties DirtyNodes.
func (s *Index) ClearDirtyNodes() {
	clear(s.DirtyNodes)
	s.DirtyNodesClears++
}

// markDirty marks the owner and the node of p as changed. p may be nil.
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

// PodsToReconcile returns the pods that may need action from the leader, sorted by name. These pods
// are unbound, being deleted, stopped, or on a node that is being evacuated. The result may also
// include other pods.
func (s *Index) PodsToReconcile(evacuating map[string]string) []*Pod {
	n := len(s.unsettled)
	for node := range evacuating {
		n += len(s.ByNode[node])
	}
	if n > len(s.Pods)/8 { // with so many matches, it is cheaper to return all pods, which are already sorted
		return s.Pods
	}
	out := slices.AppendSeq(make([]*Pod, 0, n), maps.Keys(s.unsettled))
	for node := range evacuating {
		out = append(out, s.ByNode[node]...)
	}
	slices.SortFunc(out, func(a, b *Pod) int { return a.Key().Compare(b.Key()) })
	return slices.Compact(out)
}

// Pod returns the named pod, or nil.
func (s *Index) Pod(name spec.ObjectName) *Pod {
	i, ok := find(s.Pods, name)
	if !ok {
		return nil
	}
	return s.Pods[i]
}

// find returns the index of the named pod in a sorted list, using binary search.
func find(pods []*Pod, name spec.ObjectName) (int, bool) {
	return slices.BinarySearchFunc(pods, name, func(p *Pod, n spec.ObjectName) int { return p.Key().Compare(n) })
}

func (p *Pod) ownerUID() string {
	if p == nil || p.Owner == nil {
		return ""
	}
	return p.Owner.UID
}

func (p *Pod) nodeName() string {
	if p == nil {
		return ""
	}
	return p.Node()
}

// rebuildGroups recomputes ByNode and ByOwner from all pods.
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

// groupChange describes the move of a pod from one group of Index.ByNode or Index.ByOwner to
// another. An empty string means that the pod is in no group.
type groupChange struct {
	pod      *Pod
	from, to string
}

// regroup applies the changes and keeps each group sorted.
func regroup(groups map[string][]*Pod, pods []groupChange) {
	for _, m := range pods {
		if m.from != "" {
			i, _ := find(groups[m.from], m.pod.Key())
			groups[m.from] = slices.Delete(groups[m.from], i, i+1)
			if len(groups[m.from]) == 0 {
				delete(groups, m.from)
			}
		}
		if m.to != "" {
			i, _ := find(groups[m.to], m.pod.Key())
			groups[m.to] = slices.Insert(groups[m.to], i, m.pod)
		}
	}
}

// changedNames returns the sorted names of the records that differ between two views of the store.
// It checks only records of the given types.
func changedNames(v, earlier *store.View, families ...store.Family) []spec.ObjectName {
	var names []spec.ObjectName
	for _, f := range families {
		for k := range v.Since(earlier, f) {
			names = append(names, k.ObjectName())
		}
	}
	slices.SortFunc(names, spec.ObjectName.Compare)
	return slices.Compact(names)
}

// slabSize is the maximum number of pods or nodes that share one memory allocation. Sharing makes
// scans of the index faster. The number is small, because a single remaining object keeps the whole
// allocation in memory.
const slabSize = 64

// merge updates a list of entries and returns the new list. It looks up each changed name, and then
// adds, updates or removes the entry with that name. Both slices must be sorted by name. Updated
// entries keep their address.
//
// The callback onChange receives the old and the new value of each changed entry. The old value is
// nil for an added entry, and the new value is nil for a removed entry.
func merge[T any](
	all []*T, changed []spec.ObjectName, nameOf func(*T) spec.ObjectName, lookup func(spec.ObjectName) (T, bool),
	onChange func(before, current *T),
) []*T {
	var added []*T
	var slab []T
	var removed []int
	for n, name := range changed {
		i := sort.Search(len(all), func(i int) bool { return nameOf(all[i]).Compare(name) >= 0 })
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
			*entry = current
			slab = slab[1:]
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
	// Insert the new entries from the back, so that each existing entry moves only once.
	end := len(all)
	all = append(all, added...)
	for n, entry := range slices.Backward(added) {
		i := sort.Search(end, func(i int) bool { return nameOf(all[i]).Compare(nameOf(entry)) > 0 })
		copy(all[i+n+1:], all[i:end])
		all[i+n] = entry
		end = i
	}
	return all
}
