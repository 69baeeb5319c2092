package placement

import (
	"hash/crc32"
	"iter"

	"github.com/musterhq/muster/internal/model/spec"
)

// Group is a set of running pods with the same images and placement rules, such as the replicas of
// one template.
type Group struct {
	// Pod is an example of the pods in the group. It must have at least one image.
	Pod Pod
	// Nodes lists the nodes on which these pods run.
	Nodes []string
	// Standby is the node that was previously chosen to pull the images of these pods in advance,
	// or "".
	Standby string
}

// Standbys chooses a standby node for each group of pods. That node should pull the group's images
// ahead of a failover. The result for a group is "" if no node is suitable.
//
// A node is suitable if it supports images, could run Group.Pod, and does not run a pod of the
// group yet. Inter-pod rules are ignored, because their effect depends on which node is lost. Each
// node gets at most spec.MaxStandbyImages images.
//
// Nodes that have imported the images come first, as in placement.
// If several nodes match the pod's preferences equally well, a node that already has the images is
// chosen. If there is still a tie, the previous standby node is chosen.
func Standbys(nodes []Node, groups []Group) []string {
	pods := make([]Pod, len(groups))
	for i := range groups {
		pods[i] = Pod{Images: groups[i].Pod.Images}
	}
	s := standbys{scheduler: newScheduler(nodes, pods), byName: make(map[string]*node, len(nodes)), assigned: map[*node]map[string]bool{}}
	for _, n := range s.nodes {
		s.byName[n.Name] = n
	}
	chosen := make([]string, len(groups))
	for i := range groups {
		n := s.choose(&groups[i])
		if n == nil {
			continue
		}
		chosen[i] = n.Name
		if s.assigned[n] == nil {
			s.assigned[n] = map[string]bool{}
		}
		for _, image := range groups[i].Pod.Images {
			s.assigned[n][image] = true
		}
	}
	return chosen
}

// standbys is the state of one call of Standbys.
type standbys struct {
	*scheduler
	byName   map[string]*node
	assigned map[*node]map[string]bool
}

func (s *standbys) choose(g *Group) (best *node) {
	p := g.Pod
	p.Needs |= RunImages
	occupied := make(map[string]bool, len(g.Nodes))
	for _, name := range g.Nodes {
		occupied[name] = true
	}
	var ideal, bestScore score
	if p.Affinity != nil {
		for _, term := range p.Affinity.Node.Preferred {
			ideal.weight -= int64(term.Weight)
		}
	}
	holders := s.images.holders(p.Images)
	imported := s.images.importsOf(&p)
	for n := range s.candidates(g, holders) {
		if n.filterStatic(&p) != fits || n.filterResources(&p) != fits || occupied[n.Name] || s.overLimit(n, p.Images) {
			continue
		}
		preferred := n.preference(&p)
		w := score{lastChoice: len(n.NoSpaceFor) > 0 && !contains(holders, n.index), softTaints: preferred.softTaints,
			weight: -int64(preferred.weight), notImported: imported.missingOn(n.index)}
		if best == nil || w.compare(&bestScore) < 0 {
			best, bestScore = n, w
		}
		if bestScore == ideal {
			break
		}
	}
	return best
}

// candidates yields the nodes that could be the group's standby node, which pulls the group's
// images ahead of a failover. The first pass yields the nodes that already have the images (the
// parameter holders). The second pass yields all nodes.
//
// Each pass begins with the previous standby node, if that node belongs to the pass. It then
// continues at a position that is a hash of the image names. So groups with the same images share a
// standby node, and different images are spread over the cluster.
func (s *standbys) candidates(g *Group, holders []int32) iter.Seq[*node] {
	return func(yield func(*node) bool) {
		previous := s.byName[g.Standby]
		if previous != nil && contains(holders, previous.index) && !yield(previous) {
			return
		}
		var hash uint32
		for _, image := range g.Pod.Images {
			hash = crc32.Update(hash, crc32.IEEETable, []byte(image))
		}
		for i := range holders {
			if !yield(s.nodes[holders[(int(hash)+i)%len(holders)]]) {
				return
			}
		}
		if previous != nil && !yield(previous) {
			return
		}
		for i := range s.nodes {
			if !yield(s.nodes[(int(hash)+i)%len(s.nodes)]) {
				return
			}
		}
	}
}

func (s *standbys) overLimit(n *node, images []string) bool {
	count := len(s.assigned[n])
	for _, image := range images {
		if !s.assigned[n][image] {
			count++
		}
	}
	return count > spec.MaxStandbyImages
}
