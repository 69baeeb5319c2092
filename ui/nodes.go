package ui

import (
	"slices"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/ui/health"
	"github.com/musterhq/muster/ui/kept"
	"github.com/musterhq/muster/ui/places"
)

// PodsOn returns the pods that are bound to a node.
func (s *snapshot) PodsOn(n *node) []*pod { return s.podsByNode()[n.Title] }

// Unbound returns the pods without a node.
func (s *snapshot) Unbound() []*pod { return s.podsByNode()[""] }

func (s *snapshot) podsByNode() map[string][]*pod {
	return summary(s, "pods by node", s.pods.Sorted, func(pods []*pod) map[string][]*pod {
		byNode := map[string][]*pod{}
		for _, p := range pods {
			byNode[p.boundTo] = append(byNode[p.boundTo], p)
		}
		return byNode
	})
}

// voteCounts counts the targets that a node probes. Failing counts those that fail there. Outvoted
// counts the failing ones that are not Down, and pass on another node.
type voteCounts struct{ Total, Failing, Outvoted int }

// VotesOf counts the votes of a node.
func (s *snapshot) VotesOf(n *node) voteCounts {
	return summary(s, "votes by node", s.targets.Sorted, countVotes)[n.Title]
}

func countVotes(targets []*target) map[string]voteCounts {
	byNode := map[string]voteCounts{}
	for _, t := range targets {
		for _, v := range t.GetVotes() {
			n := byNode[v.GetNode()]
			n.Total++
			if v.GetVote() == musterv1.Vote_VOTE_FAIL {
				n.Failing++
				passing := display.CountVotes(t.CheckTarget, musterv1.Vote_VOTE_PASS, musterv1.Vote_VOTE_WARN)
				if passing > 0 && t.GetVerdict() != musterv1.CheckVerdict_CHECK_VERDICT_DOWN {
					n.Outvoted++
				}
			}
			byNode[v.GetNode()] = n
		}
	}
	return byNode
}

// firstVotes returns the votes that the view of a node shows. The failing ones come first.
func (s *snapshot) firstVotes(n *node) []nodeTarget {
	const shown = pageRows / 2
	return summary(s, "votes of node "+n.Title, s.targets.Sorted, func(targets []*target) []nodeTarget {
		var failing, others []nodeTarget
		for _, t := range targets {
			for _, v := range t.GetVotes() {
				switch {
				case v.GetNode() != n.Title:
				case v.GetVote() == musterv1.Vote_VOTE_FAIL:
					failing = first(append(failing, nodeTarget{t, v}), shown)
				default:
					others = first(append(others, nodeTarget{t, v}), shown)
				}
			}
		}
		return first(slices.Concat(failing, others), shown)
	})
}

// newGrid arranges the view's targets by place. The other parameters are those of places.NewGrid.
func (v *view) newGrid(targets []*target, by, zone string, room int) *places.Grid {
	id := [...]any{"grid", v.Filter, by, zone, room}
	return kept.Result(v.summaries, id, []any{kept.List(targets), v.nodes}, func() *places.Grid {
		c := places.Cluster{Targets: make([]*places.Row, len(targets)), Lost: map[string]places.LostNode{}}
		for i, t := range targets {
			c.Targets[i] = t.placed
		}
		for _, n := range problemsOf(v.nodes.Sorted) {
			if n.State.Level == health.Failing {
				c.Lost[n.Title] = places.LostNode{Zone: n.Zone(), State: n.State}
			}
		}
		return places.NewGrid(c, by, zone, room)
	})
}
