package workload

import (
	"cmp"
	"slices"
)

// readiness is how far a pod is on its way into service. A Deployment deletes the pods with the
// lowest value first.
type readiness int

const (
	podUnbound readiness = iota
	podUnready
	podReady
	podAvailable
)

func (r *rollout) readinessOf(p Pod) readiness {
	switch {
	case r.available(p):
		return podAvailable
	case p.Ready:
		return podReady
	case p.Node != "":
		return podUnready
	}
	return podUnbound
}

// nodeReplicas counts a Deployment's pods on one node. The node with the most replicas is found by
// comparing the fields in their order.
type nodeReplicas struct {
	// current counts the pods with the current template. They outlast the rollout, so their own
	// spread matters most.
	current int
	// ready comes before all, because the new pods of a stuck rollout serve no client.
	ready, all int
}

// deletionCandidate is a pod with its sort keys.
type deletionCandidate struct {
	*Pod
	readiness readiness
	// replicas is what the pod's node has when it is this pod's turn.
	replicas nodeReplicas
}

func (a deletionCandidate) compare(b deletionCandidate) int {
	return cmp.Or(
		cmp.Compare(a.readiness, b.readiness),
		cmp.Compare(b.replicas.current, a.replicas.current),
		cmp.Compare(b.replicas.ready, a.replicas.ready),
		cmp.Compare(b.replicas.all, a.replicas.all),
		b.CreateTime.Compare(a.CreateTime),
		cmp.Compare(a.Name, b.Name),
	)
}

// inDeletionOrder returns the pods that are not yet chosen for deletion: the least ready first,
// then those on the node with the most replicas, then the newest. Each position assumes that the
// pods before it are deleted. pods must be one of the lists from partition.
func (r *rollout) inDeletionOrder(pods []Pod) []Pod {
	var candidates []deletionCandidate
	for i, p := range pods {
		if !r.gone[p.Pod] {
			candidates = append(candidates, deletionCandidate{Pod: &pods[i], readiness: r.readinessOf(p)})
		}
	}
	if len(candidates) == 0 {
		return nil
	}
	// The deletion of an old pod can't change the spread of the current ones.
	deletesCurrent := r.isCurrent(pods[0])
	byNode := map[string]nodeReplicas{}
	add := func(p Pod, n int) {
		replicas := byNode[p.Node]
		replicas.all += n
		if p.Ready {
			replicas.ready += n
		}
		if deletesCurrent && r.isCurrent(p) {
			replicas.current += n
		}
		byNode[p.Node] = replicas
	}
	for _, p := range r.live {
		if !r.gone[p.Pod] {
			add(p, 1)
		}
	}
	// The order within one node does not depend on the counts. The first sort finds that order, and
	// the second one merges the nodes.
	slices.SortFunc(candidates, deletionCandidate.compare)
	for i, c := range candidates {
		candidates[i].replicas = byNode[c.Node]
		add(*c.Pod, -1)
	}
	slices.SortFunc(candidates, deletionCandidate.compare)
	sorted := make([]Pod, len(candidates))
	for i, c := range candidates {
		sorted[i] = *c.Pod
	}
	return sorted
}
