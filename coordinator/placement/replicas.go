package placement

import "github.com/musterhq/muster/internal/model/spec"

// This file decides which pods count when the scheduler keeps a workload's replicas apart.
//
// A Deployment's rollout ends with the pods of one template, whether it completes or is undone. So
// each template is spread by itself.
// The pods of other templates only break a tie. They still serve, and a rollout can pause or get
// stuck.
// A StatefulSet's replicas all remain, because a rollout replaces each of them under its name.

// templateOf returns Pod.Template for a pod that has an owner.
func templateOf(p *spec.Pod) string {
	if p.Owner.Kind != spec.KindDeployment {
		return ""
	}
	return p.TemplateHash()
}

// replicas is the number of pods that one template of an owner has on a node.
type replicas struct {
	owner, pods int32
	template    string
}

// addReplica counts a pod that will remain on the node. owner is the index of the pod's workload
// (see scheduler.owner), or -1.
func (n *node) addReplica(owner int32, template string) {
	if owner == none {
		return
	}
	for i := range n.replicas {
		if r := &n.replicas[i]; r.owner == owner && r.template == template {
			r.pods++
			return
		}
	}
	n.replicas = append(n.replicas, replicas{owner: owner, pods: 1, template: template})
}

// countReplicas returns how many replicas of the pod's workload the node has.
func (s *search) countReplicas(n *node) (sameTemplate, otherTemplates int32) {
	for _, r := range n.replicas {
		switch {
		case r.owner != s.owner:
		case r.template == s.template:
			sameTemplate += r.pods
		default:
			otherTemplates += r.pods
		}
	}
	return sameTemplate, otherTemplates
}
