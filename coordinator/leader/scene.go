package leader

import (
	"maps"
	"sync"
	"time"

	"github.com/musterhq/muster/coordinator/fleet"
	"github.com/musterhq/muster/coordinator/placement"
	"github.com/musterhq/muster/internal/spec"
)

// nodeCache is the fleet as placement sees it, kept from one look to the next: only nodes of which something has changed are
// described anew. The zero value has described none.
type nodeCache struct {
	index  *fleet.Index
	byName map[string]placement.Node
}

// nodes are those of a sight that pods may be placed on, without what the pods hold that leave where they are. They are the
// caller's, but for what they refer to, which nobody changes.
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
		maps.DeleteFunc(s.byName, func(name string, _ placement.Node) bool { return index.DirtyNodes[name] }) // there no more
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

// placementNode is one node with what the pods on it hold.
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

// boundPods is what pods hold, but those that are not to count.
func boundPods(pods []*fleet.Pod, without map[spec.ObjectName]bool) (bound []placement.Bound) {
	for _, p := range pods {
		if h := p.Current(); (h == nil || !h.Status.Phase.Final()) && !without[p.Key()] {
			bound = append(bound, placement.BoundOf(p.Pod))
		}
	}
	return bound
}

// missingFeatures is what pods may need and do not get on a node.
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

// dryRunner answers where pods would go, whether this coordinator leads or not. Its methods may be called from any goroutine.
type dryRunner struct {
	fleet     *fleet.SharedIndex
	now       func() time.Duration
	nodeCache nodeCache // under fleet's lock

	mu          sync.Mutex
	feasibility *placement.Feasibility
	until       time.Duration
}

// feasibilityTTLFactor is how much longer than it took to make a survey is used: making them takes a tenth of the time at most.
const feasibilityTTLFactor = 10

// nodes is the fleet as it is now, without what these pods hold.
func (o *dryRunner) nodes(leave ...spec.ObjectName) (nodes []placement.Node) {
	o.fleet.Read(func(f *fleet.Index) { nodes = o.nodeCache.nodes(f, leave) })
	return nodes
}

// fits tells whether a pod surely fitted somewhere a moment ago.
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

// Explain says why a pod can't be bound now; empty when it can.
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

// ExplainNodes says of each node why a pod does not fit it now.
func (l *Leader) ExplainNodes(p *spec.Pod) []placement.Refusal {
	return placement.Explain(l.dryRun.nodes(p.Key()), placement.PodOf(p))
}

// DryRun says to which node a pod would go now, or why to none. Nothing is kept for it there.
func (l *Leader) DryRun(p *spec.Pod) (node, why string) {
	d := placement.Place(l.dryRun.nodes(p.Key()), []placement.Pod{placement.PodOf(p)})[0]
	return d.Node, d.Why
}

// ExplainMove says why a pod fits on no node but the one it is on; empty when it does.
func (l *Leader) ExplainMove(p *fleet.Pod) string {
	request := placement.PodOf(p.Pod)
	request.ExcludeNode = p.Node()
	return placement.Place(l.dryRun.nodes(p.Key()), []placement.Pod{request})[0].Why
}
