package voters

import (
	"hash/fnv"
	"slices"
)

// HasReranked reports whether a node of the pool was reranked in this round.
func (p *Pool) HasReranked() bool { return len(p.reranked) > 0 }

// Choose returns the nodes that probe a target, by rendezvous hashing. It takes the best node of
// each zone first, and then the best of the rest. Unavailable nodes only fill places that would
// otherwise stay empty.
//
// The parameter size is the wanted number of nodes. A node is unsound if its results say nothing
// about the target. Such a node is kept, so that its recovery is noticed, and one more node is
// chosen as its substitute. The result has at most 2*size nodes.
func (p *Pool) Choose(targetHash uint64, size int, unsound func(*Candidate) bool) []*Candidate {
	return choose(targetHash, p.Nodes, size, unsound)
}

// Revise is like Choose, for a target that has all its nodes from the last round. None of them may
// were reranked. It compares them only with the nodes that were reranked, which is much faster.
func (p *Pool) Revise(targetHash uint64, current []*Candidate, size int, unsound func(*Candidate) bool) []*Candidate {
	chosen := choose(targetHash, slices.Concat(p.reranked, current), size, unsound)
	// An unsound node needs a substitute, and the best one may be any node of the pool.
	if slices.ContainsFunc(chosen, unsound) {
		return p.Choose(targetHash, size, unsound)
	}
	return chosen
}

func choose(targetHash uint64, candidates []*Candidate, size int, unsound func(*Candidate) bool) (chosen []*Candidate) {
	sound := 0
	avoidOutposts := false
	for sound < size && len(chosen) < 2*size {
		best := nextBest(targetHash, candidates, chosen, avoidOutposts)
		if best == nil {
			break
		}
		if !best.Available && len(chosen) >= size {
			break
		}
		chosen = append(chosen, best)
		switch {
		case !unsound(best):
			sound++
		case best.Outpost:
			// An outpost can't probe the target. The target may be in a private network, where
			// other outposts would fail too. So prefer a node of the cluster as the substitute.
			avoidOutposts = true
		}
	}
	return chosen
}

// A node's rank for a target is a number of 64 bits. Its highest bits are these preferences, with
// the most important one first. The other bits are a hash of the node and the target.
const (
	rankAvailable = 1 << (63 - iota)
	rankNoOutpost
	rankNewZone
	preferenceBits = iota
)

// nextBest returns the candidate with the highest rank that is not chosen yet, or nil.
func nextBest(targetHash uint64, candidates, chosen []*Candidate, avoidOutposts bool) (best *Candidate) {
	var bestRank uint64
	for _, node := range candidates {
		rank := mix(targetHash^node.hash) >> preferenceBits
		if node.Available {
			rank |= rankAvailable
		}
		if avoidOutposts && !node.Outpost {
			rank |= rankNoOutpost
		}
		// Fast path: skip the two searches below for a node that can't win even with a new zone.
		canWin := rank|rankNewZone >= bestRank
		if !canWin || slices.Contains(chosen, node) {
			continue
		}
		if !slices.ContainsFunc(chosen, func(other *Candidate) bool { return other.Zone == node.Zone }) {
			rank |= rankNewZone
		}
		if rank >= bestRank {
			best, bestRank = node, rank
		}
	}
	return best
}

// Hash returns the number by which nodes are ranked for a name. Every leader computes the same.
func Hash(text string) uint64 {
	h := fnv.New64a()
	h.Write([]byte(text))
	return mix(h.Sum64())
}

// mix is the finalizer of splitmix64, which spreads the bits of a hash. With FNV alone, nodes with
// similar names get very unequal numbers of targets.
func mix(x uint64) uint64 {
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}
