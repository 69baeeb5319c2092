package spec

import (
	"cmp"

	"github.com/musterhq/muster/internal/model/validation"
)

// PodDisruptionBudget limits how many pods of a group may be unavailable because of evictions.
type PodDisruptionBudget struct {
	Meta
	Spec PodDisruptionBudgetSpec
}

// PodDisruptionBudgetSpec is the desired state of a budget. Exactly one of MinAvailable and
// MaxUnavailable is set.
type PodDisruptionBudgetSpec struct {
	MinAvailable, MaxUnavailable *IntOrPercent
	// Selector selects pods in the budget's namespace. A nil selector matches no pods, and an empty
	// one matches all.
	Selector           *Selector
	UnhealthyPodPolicy UnhealthyPodPolicy
}

// UnhealthyPodPolicy defines when a pod that is not ready may be evicted.
type UnhealthyPodPolicy string

// The eviction policies for unhealthy pods. The default is IfHealthyBudget.
const (
	// IfHealthyBudget allows the eviction only while enough other pods are healthy.
	IfHealthyBudget UnhealthyPodPolicy = "IfHealthyBudget"
	// AlwaysAllow allows the eviction regardless of the budget.
	AlwaysAllow UnhealthyPodPolicy = "AlwaysAllow"
)

// PodDisruptionBudgetStatus contains the current pod counts of a budget. It is computed on demand
// and never stored.
type PodDisruptionBudgetStatus struct {
	CurrentHealthy, DesiredHealthy, DisruptionsAllowed, ExpectedPods int32
}

// BudgetState is a stored record that prevents concurrent evictions from exceeding a
// PodDisruptionBudget. Every eviction rewrites this record, so only one of two concurrent evictions
// can commit.
type BudgetState struct {
	// UID identifies the budget.
	UID string
	// Evictions counts the evictions that the budget has allowed.
	Evictions int64
}

// Selects reports whether the budget applies to p.
func (b *PodDisruptionBudget) Selects(p *Pod) bool {
	return b.Namespace == p.Namespace && b.Spec.Selector != nil && b.Spec.Selector.Matches(p.Labels)
}

// DefaultPodDisruptionBudget sets the defaults of unset fields.
func DefaultPodDisruptionBudget(b *PodDisruptionBudget) {
	b.Namespace = cmp.Or(b.Namespace, "default")
	b.Spec.UnhealthyPodPolicy = cmp.Or(b.Spec.UnhealthyPodPolicy, IfHealthyBudget)
}

// ValidatePodDisruptionBudget validates a budget whose defaults have been applied. Either
// minAvailable or maxUnavailable must be set. This differs from Kubernetes, which accepts a budget
// without these fields and then blocks every eviction.
func ValidatePodDisruptionBudget(b *PodDisruptionBudget) []validation.FieldError {
	errs := ValidateMeta(&b.Meta)
	minAvailable, maxUnavailable := b.Spec.MinAvailable, b.Spec.MaxUnavailable
	switch {
	case minAvailable != nil && maxUnavailable != nil:
		errs.Add("spec", validation.Invalid, nil, "minAvailable and maxUnavailable cannot be both set")
	case minAvailable == nil && maxUnavailable == nil:
		errs.Add("spec.minAvailable", validation.Required, nil, "minAvailable or maxUnavailable")
	}
	errs = append(errs, validateIntOrPercent("spec.minAvailable", minAvailable, true)...)
	errs = append(errs, validateIntOrPercent("spec.maxUnavailable", maxUnavailable, true)...)
	if s := b.Spec.Selector; s != nil {
		errs = append(errs, ValidateSelector("spec.selector", s)...)
	}
	if p := b.Spec.UnhealthyPodPolicy; p != IfHealthyBudget && p != AlwaysAllow {
		errs.Add("spec.unhealthyPodEvictionPolicy", validation.NotSupported, string(p), `supported values: "AlwaysAllow", "IfHealthyBudget"`)
	}
	return errs
}
