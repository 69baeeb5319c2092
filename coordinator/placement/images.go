package placement

import (
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// pullPenalty expresses the cost of an image pull as a number of pods. A node that lacks a
	// pod's images is ranked as if it already ran this many more copies of the pod.
	pullPenalty = 3
	// maxPreranked is the limit for rare images. A pod's images are rare if at most this many nodes
	// have all of them. To save time, the scheduler then ranks these few nodes before it searches
	// the other nodes.
	maxPreranked = 256
)

func (p *Pod) setImages(s *spec.PodSpec) {
	for _, c := range s.AllContainers() {
		if c.Image == "" {
			continue
		}
		p.Images = append(p.Images, spec.NormalizeImage(c.Image))
		if c.PullPolicy() != spec.PullAlways {
			p.LocalImages = append(p.LocalImages, spec.NormalizeImage(c.Image))
		}
		p.NeverPull = p.NeverPull || c.PullPolicy() == spec.PullNever
		if len(c.Command) == 0 {
			p.Needs |= RunImages
		}
	}
	slices.Sort(p.Images)
	p.Images = slices.Compact(p.Images)
	slices.Sort(p.LocalImages)
	p.LocalImages = slices.Compact(p.LocalImages)
}

// noSpaceFor checks whether the node recently ran out of disk space while pulling one of the pod's
// images. It returns that image, or "".
func (n *node) noSpaceFor(p *Pod) string {
	for _, image := range n.NoSpaceFor {
		if slices.Contains(p.Images, image) {
			return image
		}
	}
	return ""
}

// imageIndex maps each image to the nodes that store it. It covers only the images of the pods that
// are being placed.
type imageIndex struct {
	// nodes maps each image to the sorted indexes of the nodes that store it. It also caches the
	// nodes that store a whole set of images. The key of such an entry is the image names, joined
	// with spaces.
	nodes map[string][]int32
	// imported has the images that some node reports as imported.
	imported map[string]bool
	// importers maps each image to the sorted indexes of the nodes that have imported it. An old
	// agent does not report where an image came from. Its copy counts as imported here, or else all
	// pods would go to the first node that is upgraded.
	importers map[string][]int32
	// lowOnSpace marks the nodes where a pull recently failed on a full disk.
	lowOnSpace []bool
}

func newImageIndex(nodes []*node, pods []Pod) imageIndex {
	x := imageIndex{nodes: map[string][]int32{}, imported: map[string]bool{}, importers: map[string][]int32{}}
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
				holders, wanted := x.nodes[name]
				if !wanted {
					continue
				}
				x.nodes[name] = append(holders, n.index)
				imported := slices.Contains(image.ImportedNames, name)
				if imported {
					x.imported[name] = true
				}
				if imported || !n.ReportsImports {
					x.importers[name] = append(x.importers[name], n.index)
				}
			}
		}
	}
	return x
}

// holders returns the sorted indexes of the nodes that store all of the images. The caller must not
// modify the result.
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

// imports has one entry for each image of a pod that some node has imported: the sorted indexes of
// these nodes. No registry may have such an image, or a registry may have a stranger's image under
// that name.
type imports [][]int32

func (x *imageIndex) importsOf(p *Pod) (all imports) {
	for _, image := range p.LocalImages {
		if x.imported[image] {
			all = append(all, x.importers[image])
		}
	}
	return all
}

// missingOn returns how many of the images the node has not imported.
func (all imports) missingOn(node int32) (missing int32) {
	for _, importers := range all {
		if !contains(importers, node) {
			missing++
		}
	}
	return missing
}

// awaitedImporter returns a node for which the pod should wait instead of going to the node best,
// or nil.
//
// In a rollout, a terminating pod can fill the node with the imported image. Elsewhere, its
// successor might never start. A pod that moves does not wait, because a failover must not depend
// on another pod's grace period.
func (f *scheduler) awaitedImporter(s *search, p *Pod, best *node) *node {
	missing := s.imports.missingOn(best.index)
	if missing == 0 || p.Moving {
		return nil
	}
	for _, n := range f.terminating[s.owner] {
		if s.imports.missingOn(n.index) < missing && n.filterStatic(p) == fits {
			return n
		}
	}
	return nil
}

func contains(sorted []int32, node int32) bool {
	_, found := slices.BinarySearch(sorted, node)
	return found
}

// imagePenalty makes the scheduler prefer nodes that already have all of a pod's images. The order
// among the other nodes does not change.
type imagePenalty struct {
	holders           []int32
	lowOnSpace        []bool
	neverPull, moving bool
	// load is the extra load that the scheduler assumes for a node that must pull an image. It
	// equals pullPenalty copies of the pod.
	load int64
}

// missingOn reports whether the node lacks one of the pod's images. It returns false if p is nil.
func (p *imagePenalty) missingOn(node int32) bool { return p != nil && !contains(p.holders, node) }

func (p *imagePenalty) adjustScore(w score) score {
	w.unusable = p.neverPull
	w.pulls = p.moving
	return w
}

func (p *imagePenalty) adjustUsage(s usage) usage {
	s.load += p.load
	s.pods += pullPenalty
	return s
}

// preferImages makes a newly created search prefer the nodes that already have the pod's images.
func (f *scheduler) preferImages(s *search, p *Pod) {
	if len(p.Images) == 0 {
		return
	}
	s.imports = f.images.importsOf(p)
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

// nextUnvisited returns the best rank that a node in s.unvisited can have, or false if no node is
// left.
//
// For rare images (see maxPreranked), preferImages has already put the nodes that have the images
// into s.visited. nextUnvisited then considers only the nodes that lack an image, and adds the cost
// of the image pull to the rank.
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
