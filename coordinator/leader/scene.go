package leader

import (
	"maps"
	"sync"
	"time"

	"github.com/musterhq/muster/coordinator/fleet"
	"github.com/musterhq/muster/coordinator/placement"
	"github.com/musterhq/muster/internal/spec"
)

// nodeCache keeps the scheduler's view of each node between passes. Only changed nodes are rebuilt. The zero value is ready to use.
type nodeCache struct {
	index  *fleet.Index
	byName map[string]placement.Node
}

// nodes returns the nodes for placement, ignoring the pods in leave. The caller may modify the elements, but not the slices and
// maps that they refer to.
func (s *nodeCache) nodes(index *fleet.Index, leave []spec.ObjectName) []placement.Node {
	if s.index != index {
		s.index, s.byName = index, map[string]placement.Node{}
	}
	if len(index.DirtyNodes) > 0 {
		for _, n := range index.Nodes {
			if index.DirtyNodes[n.Name] && n.Info != nil {
				s.byName[n.Name] = placementNode(n, index.ByNode[n.Name])
				delete(index.DirtyNodes, n.Name)
			}
		}
		maps.DeleteFunc(s.byName, func(name string, _ placement.Node) bool { return index.DirtyNodes[name] }) // deleted nodes
		clear(index.DirtyNodes)
	}
	leaving := map[string]map[spec.ObjectName]bool{}
	for _, name := range leave {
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
		Lacks: missingFeatures(n.Info), AnyHostPath: n.Info.PrivilegedPods, HostPaths: n.Info.HostPathAllow,
		NoImages: n.Info.NoImages, Images: n.Info.StoredImages, NoSpaceFor: n.Info.NoSpaceFor,
		LacksNetwork: n.InNetwork() && n.Network == nil, SharesNetwork: !n.InNetwork(),
		Allocatable: n.Info.Allocatable, MaxPods: int(n.Info.MaxPods), Bound: boundPods(pods, nil),
	}
	if n.User != nil {
		node.Cordoned, node.Taints = n.User.Unschedulable, n.User.Taints
	}
	return node
}

// boundPods converts the pods that occupy a node. It skips finished pods and the given exceptions.
func boundPods(pods []*fleet.Pod, without map[spec.ObjectName]bool) (bound []placement.Bound) {
	for _, p := range pods {
		if !finished(p) && !without[p.Key()] {
			bound = append(bound, placement.BoundOf(p.Pod))
		}
	}
	return bound
}

// missingFeatures returns the features that pods may need but the node does not provide.
func missingFeatures(f *spec.NodeInfo) (lacks placement.Need) {
	for need, has := range map[placement.Need]bool{
		placement.Images: f.Images == spec.ImagesRun || f.Images == spec.ImagesIgnore, placement.RunImages: f.Images == spec.ImagesRun,
		placement.Mounts: f.Isolation != "none", placement.Root: f.Isolation == "full",
		placement.Privilege: f.PrivilegedPods, placement.ImageRoot: f.PrivilegedPods || f.Images == spec.ImagesRun,
	} {
		if !has {
			lacks |= need
		}
	}
	return lacks
}

// dryRunner predicts placements without writing anything. It is safe for concurrent use and does not need leadership.
type dryRunner struct {
	fleet     *fleet.SharedIndex
	now       func() time.Duration
	nodeCache nodeCache // guarded by the lock of fleet

	mu          sync.Mutex
	feasibility *placement.Feasibility
	until       time.Duration
}

// feasibilityTTLFactor is the lifetime of a cached Feasibility, as a multiple of its build time. Rebuilding uses at most 10% of a CPU.
const feasibilityTTLFactor = 10

// nodes returns the current nodes for placement, ignoring the pods in leave.
func (o *dryRunner) nodes(leave ...spec.ObjectName) (nodes []placement.Node) {
	o.fleet.Read(func(f *fleet.Index) { nodes = o.nodeCache.nodes(f, leave) })
	return nodes
}

// fits reports whether the pod fit on some node in a recent snapshot of the fleet. A false result is not conclusive.
func (o *dryRunner) fits(p *placement.Pod) bool {
	o.mu.Lock()
	if now := o.now(); o.feasibility == nil || now >= o.until {
		o.feasibility = placement.NewFeasibility(o.nodes())
		done := o.now()
		o.until = done + feasibilityTTLFactor*(done-now)
	}
	feasibility := o.feasibility
	o.mu.Unlock()
	return feasibility.Fits(p)
}

// Explain returns why a pod cannot be bound now, or "" if it can.
func (l *Leader) Explain(p *spec.Pod) string {
	if why := l.waitReason(p); why != "" {
		return why
	}
	request := placement.PodOf(p)
	if l.dryRun.fits(&request) {
		return ""
	}
	_, why := l.DryRun(p)
	return why
}

// ExplainNodes returns, for each node, why the pod does not fit on it.
func (l *Leader) ExplainNodes(p *spec.Pod) []placement.Refusal {
	return placement.Explain(l.dryRun.nodes(p.Key()), placement.PodOf(p))
}

// DryRun returns the node that a pod would be bound to now, or why there is none. It reserves nothing.
func (l *Leader) DryRun(p *spec.Pod) (node, why string) {
	d := placement.Place(l.dryRun.nodes(p.Key()), []placement.Pod{placement.PodOf(p)})[0]
	return d.Node, d.Why
}

// ExplainMove returns why a pod fits on no node other than its current one, or "" if it does fit elsewhere.
func (l *Leader) ExplainMove(p *fleet.Pod) string {
	request := placement.PodOf(p.Pod)
	request.ExcludeNode = p.Node()
	return placement.Place(l.dryRun.nodes(p.Key()), []placement.Pod{request})[0].Why
}
