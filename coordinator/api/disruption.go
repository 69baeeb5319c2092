package api

import (
	"slices"

	"github.com/musterhq/muster/coordinator/api/disruption"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// budgetPod returns the properties of a pod that are relevant to disruption budgets.
func budgetPod(v *store.View, p *fleet.Pod) disruption.Pod {
	st := fleet.PodStatus(v, p)
	out := disruption.Pod{Pod: p.Pod, Phase: st.Phase, Ready: st.Ready(), Leaving: p.Deleting() || p.Stop != nil}
	if owner := fleet.Owner(v, p.Pod); owner != nil {
		out.Replicas = disruption.NoReplicas
		if owner.Replicas() != nil {
			out.Replicas = *owner.Replicas()
		}
	}
	return out
}

// budgetStatus computes the status of a budget from the pods that it selects.
func budgetStatus(v *store.View, b *spec.PodDisruptionBudget) spec.PodDisruptionBudgetStatus {
	var pods []disruption.Pod
	for rec := range v.ByNamespace(store.Pods, b.Namespace) {
		if pod := rec.Value.(*spec.Pod); b.Selects(pod) {
			p, _ := fleet.LookupPod(v, pod.Key())
			pods = append(pods, budgetPod(v, &p))
		}
	}
	return disruption.Count(b, pods)
}

// budgets returns the API implementation for PodDisruptionBudgets. Their status is computed from
// pods on every read.
func (a *API) budgets() *resource {
	families := append([]store.Family{store.NodeStatus}, fleet.PodFamilies...)
	for _, k := range fleet.Workloads {
		families = append(families, k.Objects)
	}
	return &resource{
		API: a, kind: kind.PodDisruptionBudget,
		withStatus: func(v *store.View, object spec.Object) kind.Message {
			b := object.(*spec.PodDisruptionBudget)
			return wire.PodDisruptionBudgetToProto(b, new(budgetStatus(v, b)))
		},
		statusFamilies: families,
		affected:       affectedBudgets,
		deletion: func(old spec.Object) ([]store.Write, spec.Object) {
			name := old.ObjectMeta().Key()
			return []store.Write{{Key: store.Budgets.Key(name)}, {Key: store.BudgetStates.Key(name)}}, old
		},
	}
}

// affectedBudgets returns the disruption budgets whose status may depend on the change c. If c
// updates or deletes a pod, it returns all budgets in the namespace, because the pod's previous
// labels are unknown.
func affectedBudgets(v *store.View, c store.Change) (names []spec.ObjectName) {
	in := func(namespace string, which func(*spec.PodDisruptionBudget) bool) {
		for rec := range v.ByNamespace(store.Budgets, namespace) {
			b := rec.Value.(*spec.PodDisruptionBudget)
			if which == nil || which(b) {
				names = append(names, b.Key())
			}
		}
	}
	switch {
	case c.Key.Family == store.Budgets:
		return []spec.ObjectName{{Namespace: c.Key.Namespace, Name: c.Key.Name}}
	case slices.ContainsFunc(fleet.Workloads, func(k fleet.WorkloadKind) bool { return k.Objects == c.Key.Family }):
		in(c.Key.Namespace, nil)
	default:
		for _, n := range affectedPods(v, c) {
			pod, _, ok := store.Get[*spec.Pod](v, store.PodKey(n))
			if ok && c.Key.Family != store.Pods {
				in(n.Namespace, func(b *spec.PodDisruptionBudget) bool { return b.Selects(pod) })
			} else {
				in(n.Namespace, nil)
			}
		}
	}
	return names
}
