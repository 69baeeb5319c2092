package placement

import "github.com/musterhq/muster/internal/model/spec"

// This file decides which pods count when the scheduler keeps a workload's replicas apart.
//
// A Deployment's rollout ends with the pods of one template, whether it completes or is undone. So each template is spread by itself.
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

// addReplica counts a pod that will remain on the node. owner is the index of the pod's workload (see scheduler.owner), or -1.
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

// replicaRule selects the replicas that a pod avoids.
type replicaRule struct {
	owner    int32
	template string
	// avoidsOtherTemplates is true if the pod does not replace the pods of other templates. They may then run together for a long time.
	avoidsOtherTemplates bool
}

func (f *scheduler) replicaRuleOf(p *Pod) replicaRule {
	return replicaRule{owner: f.owner(p.Owner), template: p.Template, avoidsOtherTemplates: p.Moving || p.RolloutPaused}
}

// countReplicas returns how many replicas on the node the pod avoids.
func (rule *replicaRule) countReplicas(n *node) (sameTemplate, otherTemplates int32) {
	for _, r := range n.replicas {
		switch {
		case r.owner != rule.owner:
		case r.template == rule.template:
			sameTemplate += r.pods
		case rule.avoidsOtherTemplates:
			otherTemplates += r.pods
		}
	}
	return sameTemplate, otherTemplates
}

// unownedSearch returns a search that only serves to rank the nodes for a pod without an owner.
func unownedSearch(preferences []preference) *search {
	return &search{replicaRule: replicaRule{owner: none}, preferences: preferences}
}
