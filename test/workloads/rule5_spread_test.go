package workloads

import (
	"slices"

	"github.com/musterhq/muster/internal/model/spec"
)

var (
	deletesUnready     = newSituation("rule 5: a Deployment chooses between a ready and an unready pod")
	deletesUnavailable = newSituation("rule 5: a Deployment chooses between a pod in service and one that is only ready")
	deletesOld         = newSituation("rule 5: a Deployment chooses between old pods on two nodes")
	deletesNew         = newSituation("rule 5: a Deployment chooses between new pods on two nodes")
	deletesAgain       = newSituation("rule 5: a Deployment chooses between two nodes again in one decision")
	placesReplica      = newSituation("rule 5: a pod has a choice of nodes")
	placesInRollout    = newSituation("rule 5: a pod has a choice of nodes, and some replicas will not remain")
)

// spreadRule compares each deletion and each placement with all its alternatives. It counts the
// pods of the world again each time.
type spreadRule struct{ *world }

func countOn(m *machine, pods []*pod) int {
	return count(pods, func(p *pod) bool { return p.machine == m })
}

// deletes judges the deletions of a decision in their order. Rule 1 judges how many old and how
// many new pods go.
func (r *spreadRule) deletes(o spec.Workload, deleted []*spec.Pod) {
	if r.kind != spec.KindDeployment {
		return
	}
	left := filter(r.pods, func(p *pod) bool { return !p.Deleting() })
	survivors := filter(left, func(p *pod) bool { return !slices.Contains(deleted, p.Pod) })
	for i, chosen := range deleted {
		p := named(left, chosen.Name)
		situation := deletesOld
		counted := [][]*pod{filter(left, (*pod).ready), left}
		if p.updated(o) {
			situation = deletesNew
			counted = slices.Insert(counted, 0, filter(left, func(p *pod) bool { return p.updated(o) }))
		}
		if i > 0 {
			situation = deletesAgain
		}
		replicas := func(m *machine) (counts []int) {
			for _, pods := range counted {
				counts = append(counts, countOn(m, pods))
			}
			return counts
		}
		for _, kept := range survivors {
			switch {
			case kept.updated(o) != p.updated(o), p.machine == nil:
			case kept.ready() != p.ready(), kept.machine == nil:
				r.require(deletesUnready, kept.ready(), "%s goes before %s", p.Name, kept.Name)
			case r.available(kept) != r.available(p):
				r.require(deletesUnavailable, r.available(kept), "%s goes before %s", p.Name, kept.Name)
			case kept.machine != p.machine:
				here, there := replicas(p.machine), replicas(kept.machine)
				r.require(situation, slices.Compare(here, there) >= 0, "%s goes with %v replicas, %s stays with %v", p.Name, here, kept.Name, there)
			}
		}
		left = without(left, p)
	}
}

// offer is a node on which a pod fits.
type offer struct {
	*node
	// milliCPU is what other workloads request there.
	milliCPU int64
	flaps    bool
}

// places judges the choice of a node. Flapping matters more than replicas, and load matters less.
func (r *spreadRule) places(p *pod, chosen string, offers []offer) {
	all := filter(r.pods, func(q *pod) bool { return q.Owner.UID == p.Owner.UID && !q.phase.Final() })
	remaining := filter(all, func(q *pod) bool { return !q.Deleting() })
	tieBreakers := remaining
	if r.kind == spec.KindDeployment {
		remaining = filter(remaining, func(q *pod) bool { return q.Labels["version"] == p.Labels["version"] })
	}
	situation := placesReplica
	if len(remaining) < len(all) {
		situation = placesInRollout
	}
	cost := func(o offer) []int {
		flaps := 0
		if o.flaps {
			flaps = 1
		}
		return []int{flaps, countOn(o.machine, remaining), countOn(o.machine, tieBreakers), int(o.milliCPU)}
	}
	taken := find(offers, func(o offer) bool { return o.name == chosen })
	for _, other := range without(offers, taken) {
		here, there := cost(taken), cost(other)
		r.require(situation, slices.Compare(here, there) <= 0, "%s goes to %s with %v, but %s has %v", p.Name, chosen, here, other.name, there)
	}
}
