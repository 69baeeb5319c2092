package placement

import (
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/spec"
)

const (
	// pullPenalty expresses the cost of an image pull as a number of pods. A node that lacks a pod's images is ranked as if it
	// already ran this many more copies of the pod.
	pullPenalty = 3
	// maxPreranked decides when a pod's images count as rare. If at most this many nodes have the images, the scheduler ranks all
	// of those nodes first. For more common images, it soon finds such a node in the normal order.
	maxPreranked = 256
)

func (p *Pod) setImages(s *spec.PodSpec) {
	for _, c := range s.AllContainers() {
		if c.Image == "" {
			continue
		}
		p.Images = append(p.Images, spec.NormalizeImage(c.Image))
		p.NeverPull = p.NeverPull || c.PullPolicy() == spec.PullNever
		if len(c.Command) == 0 {
			p.Needs |= RunImages
		}
	}
	slices.Sort(p.Images)
	p.Images = slices.Compact(p.Images)
}

// noSpaceFor returns an image of the pod for which the node recently ran out of disk space. It returns "" if there is none.
func (n *node) noSpaceFor(p *Pod) string {
	for _, image := range n.NoSpaceFor {
		if slices.Contains(p.Images, image) {
			return image
		}
	}
	return ""
}

// imageIndex maps each image to the nodes that store it. It covers only the images of the pods that are being placed.
type imageIndex struct {
	// nodes maps each image to the sorted indexes of the nodes that store it. It also caches the nodes that store a whole set of
	// images. The key of such an entry is the image names, joined with spaces.
	nodes map[string][]int32
	// lowOnSpace marks the nodes where a pull recently failed on a full disk.
	lowOnSpace []bool
}

func newImageIndex(nodes []*node, pods []Pod) imageIndex {
	x := imageIndex{nodes: map[string][]int32{}}
	for i := range pods {
		for _, image := range pods[i].Images {
			x.nodes[image] = nil
		}
	}
	if len(x.nodes) == 0 {
		return x
	}
	x.lowOnSpace = make([]bool, len(nodes))
	for _, n := range nodes {
		x.lowOnSpace[n.index] = len(n.NoSpaceFor) > 0
		for _, image := range n.Images {
			for _, name := range image.Names {
				if holders, wanted := x.nodes[name]; wanted {
					x.nodes[name] = append(holders, n.index)
				}
			}
		}
	}
	return x
}

// holders returns the sorted indexes of the nodes that store all of the images. The caller must not modify the result.
func (x *imageIndex) holders(images []string) []int32 {
	key := strings.Join(images, " ")
	all, cached := x.nodes[key]
	if !cached {
		all = slices.Clone(x.nodes[images[0]])
		for _, image := range images[1:] {
			all = slices.DeleteFunc(all, func(node int32) bool { return !contains(x.nodes[image], node) })
		}
		x.nodes[key] = all
	}
	return all
}

func contains(sorted []int32, node int32) bool {
	_, found := slices.BinarySearch(sorted, node)
	return found
}

// imagePenalty worsens the rank of nodes that lack one of a pod's images. It preserves the relative order of those nodes.
type imagePenalty struct {
	holders           []int32
	lowOnSpace        []bool
	neverPull, moving bool
	// load is added to the load of a node that lacks an image. It is pullPenalty times the load of the pod.
	load int64
}

// missingOn reports whether a node lacks an image and therefore gets the penalty. The receiver may be nil.
func (p *imagePenalty) missingOn(node int32) bool { return p != nil && !contains(p.holders, node) }

func (p *imagePenalty) adjustScore(w score) score {
	w.unusable, w.pulls = p.neverPull, p.moving
	return w
}

func (p *imagePenalty) adjustUsage(s usage) usage {
	s.load += p.load
	s.pods += pullPenalty
	return s
}

// preferImages makes the new node queue s prefer the nodes that have the pod's images.
func (f *scheduler) preferImages(s *search, p *Pod) {
	if len(p.Images) == 0 {
		return
	}
	holders := f.images.holders(p.Images)
	s.images = &imagePenalty{holders: holders, lowOnSpace: f.images.lowOnSpace, neverPull: p.NeverPull, moving: p.Moving}
	if len(holders) > 0 {
		s.images.load = f.nodes[holders[0]].share(pullPenalty*p.Requests.MilliCPU, pullPenalty*p.Requests.MemoryBytes)
	}
	if len(holders) <= maxPreranked {
		for _, i := range holders {
			s.push(f.rank(s, f.nodes[i]))
		}
	}
}

// nextUnvisited returns the best rank that a node in s.unvisited can have. If few nodes have the pod's images, preferImages has
// already queued them all. Every remaining node then lacks an image, so the result includes the image penalty. The scheduler can
// then stop early instead of visiting every node.
func (s *search) nextUnvisited() (rank, bool) {
	for ; len(s.unvisited) > 0; s.unvisited = s.unvisited[1:] {
		r := s.unvisited[0]
		if s.images == nil || len(s.images.holders) > maxPreranked {
			return r, true
		}
		if s.images.missingOn(r.index) {
			return rank{s.images.adjustScore(r.score), s.images.adjustUsage(r.usage), r.index}, true
		}
	}
	return rank{}, false
}
