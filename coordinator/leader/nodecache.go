package leader

import (
	"maps"

	"github.com/musterhq/muster/coordinator/placement"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/internal/model/spec"
)

// nodeCache caches the placement.Node of each node between passes of the leader loop. It rebuilds
// only the nodes that have changed. The zero value is ready to use.
type nodeCache struct {
	index  *fleet.Index
	byName map[string]placement.Node
	// clears is the index's DirtyNodesClears at the last update of byName.
	clears int64
}

// nodes returns all nodes as input for package placement. It omits the given pods from their nodes.
// The caller may modify the returned nodes, but not the slices and maps inside them.
func (s *nodeCache) nodes(index *fleet.Index, omit []spec.ObjectName) []placement.Node {
	// The shared index outlives a term, so the cache of another term may have cleared its
	// DirtyNodes. Any node may then have changed.
	hasMissedChanges := s.index != index || s.clears != index.DirtyNodesClears
	if hasMissedChanges {
		s.index = index
		s.byName = map[string]placement.Node{}
		for _, n := range index.Nodes {
			index.DirtyNodes[n.Name] = true
		}
	}
	if len(index.DirtyNodes) > 0 {
		for _, n := range index.Nodes {
			if index.DirtyNodes[n.Name] && n.Info != nil {
				s.byName[n.Name] = placementNode(n, index.ByNode[n.Name])
				delete(index.DirtyNodes, n.Name)
			}
		}
		maps.DeleteFunc(s.byName, func(name string, _ placement.Node) bool { return index.DirtyNodes[name] }) // deleted nodes
		index.ClearDirtyNodes()
	}
	s.clears = index.DirtyNodesClears
	leaving := map[string]map[spec.ObjectName]bool{}
	for _, name := range omit {
		p := index.Pod(name)
		if p == nil || p.Node() == "" {
			continue
		}
		if leaving[p.Node()] == nil {
			leaving[p.Node()] = map[spec.ObjectName]bool{}
		}
		leaving[p.Node()][name] = true
	}
	out := make([]placement.Node, 0, len(s.byName))
	for _, n := range index.Nodes {
		node, ok := s.byName[n.Name]
		if !ok {
			continue
		}
		if without := leaving[n.Name]; without != nil {
			node.Bound = boundPods(index.ByNode[n.Name], without)
		}
		out = append(out, node)
	}
	return out
}

// placementNode converts a node and its pods for package placement.
func placementNode(n *fleet.Node, pods []*fleet.Pod) placement.Node {
	node := placement.Node{
		Name: n.Name, Labels: n.Meta().Labels, Ready: n.Verdict() == spec.VerdictReady, CannotStart: n.Info.CannotStart,
		Lacks: placement.MissingFeatures(n.Info), AnyHostPath: n.Info.PrivilegedPods, HostPaths: n.Info.HostPathAllow,
		NoImages: n.Info.NoImages, Images: n.Info.StoredImages, NoSpaceFor: n.Info.NoSpaceFor,
		ReportsImports: n.Info.Capability >= spec.CapabilityImports,
		HostPolicy:     n.Info.HostPolicy, Rights: n.Info.Rights(), ReservedPorts: n.Info.ReservedPorts,
		LacksNetwork: n.InNetwork() && n.Network == nil, SharesNetwork: !n.InNetwork(),
		NetworkUnavailable: n.Info.NetworkUnavailable != "", ShuttingDown: n.Info.ShuttingDown,
		Allocatable: n.Info.Allocatable, MaxPods: int(n.Info.MaxPods), Bound: boundPods(pods, nil),
		Volumes: len(n.Info.Volumes), SharedID: n.Info.Shared.ID, NoPods: n.Info.MaxPods == 0,
	}
	if n.Verdict() == spec.VerdictPartitioned && n.Status.ServesHostNetwork() {
		node.Ready = true
		node.NetworkUnavailable = true
	}
	if n.User != nil {
		node.Cordoned, node.Taints = n.User.Unschedulable, n.User.Taints
	}
	return node
}

// boundPods converts the pods of a node for package placement. It skips finished pods and the pods
// in the set "without".
func boundPods(pods []*fleet.Pod, without map[spec.ObjectName]bool) []placement.Bound {
	bound := make([]placement.Bound, 0, len(pods))
	for _, p := range pods {
		if !finished(p) && !without[p.Key()] {
			b := placement.BoundOf(p.Pod)
			b.Leaving = p.Stop != nil
			bound = append(bound, b)
		}
	}
	return bound
}
