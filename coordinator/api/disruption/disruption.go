// Package disruption computes the status of PodDisruptionBudgets and decides whether they allow an
// eviction. It does no I/O.
//
// The caller must serialize concurrent evictions. To do so, each eviction must update the
// spec.BudgetState of every affected budget with a compare-and-swap.
package disruption

import "github.com/musterhq/muster/internal/model/spec"

// NoReplicas is the value of Pod.Replicas if the pod's owner has no replica count, such as a Job. A
// budget treats such a pod like a pod without an owner.
const NoReplicas = -1

// Pod contains the state of a pod that matters to disruption budgets.
type Pod struct {
	*spec.Pod
	Phase spec.Phase
	Ready bool
	// Leaving is true if the pod is being deleted, or is being stopped in order to move.
	Leaving bool
	// Replicas is the desired size of the pod's owner. It is ignored for pods without an owner.
	Replicas int32
}

func (p *Pod) healthy() bool { return p.Ready && !p.Leaving && !p.Phase.Final() }

// Count computes the status of a budget from the pods in its namespace.
func Count(b *spec.PodDisruptionBudget, pods []Pod) spec.PodDisruptionBudgetStatus {
	var st spec.PodDisruptionBudgetStatus
	existing := int32(0)
	workloads := map[string]bool{}
	for i := range pods {
		p := &pods[i]
		if !b.Selects(p.Pod) || p.Deleting() || p.Phase.Final() {
			continue
		}
		existing++
		if p.healthy() {
			st.CurrentHealthy++
		}
		switch {
		case p.Owner == nil || p.Replicas == NoReplicas:
			st.ExpectedPods++
		case !workloads[p.Owner.UID]:
			workloads[p.Owner.UID] = true
			st.ExpectedPods += p.Replicas
		}
	}
	switch minAvailable, maxUnavailable := b.Spec.MinAvailable, b.Spec.MaxUnavailable; {
	case maxUnavailable != nil:
		st.DesiredHealthy = max(0, st.ExpectedPods-maxUnavailable.Of(st.ExpectedPods, true))
	case minAvailable != nil && minAvailable.Percent:
		st.DesiredHealthy = minAvailable.Of(st.ExpectedPods, true)
	case minAvailable != nil:
		st.ExpectedPods, st.DesiredHealthy = existing, minAvailable.Value
	}
	if st.ExpectedPods > 0 {
		st.DisruptionsAllowed = max(0, st.CurrentHealthy-st.DesiredHealthy)
	}
	return st
}

// Exempt reports whether a pod may be evicted regardless of PodDisruptionBudgets. This is true if
// the pod is pending, has finished, or is already being deleted or moved.
func Exempt(p *Pod) bool { return p.Leaving || p.Phase == spec.PhasePending || p.Phase.Final() }

// Allows reports whether a budget with status st allows the eviction of a pod that it selects. An
// unready pod may be evicted if enough other pods are healthy, or if the policy is AlwaysAllow.
func Allows(b *spec.PodDisruptionBudget, st spec.PodDisruptionBudgetStatus, p *Pod) bool {
	switch {
	case Exempt(p):
		return true
	case p.healthy():
		return st.DisruptionsAllowed > 0
	}
	return b.Spec.UnhealthyPodPolicy == spec.AlwaysAllow || st.CurrentHealthy >= st.DesiredHealthy
}
