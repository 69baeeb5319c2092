package spec

import (
	"cmp"
	"time"

	"github.com/musterhq/muster/internal/model/validation"
)

// DaemonSet keeps one pod on each node that its template selects.
type DaemonSet struct {
	Meta
	Spec   DaemonSetSpec
	Status DaemonSetStatus
}

// Template implements Workload.
func (d *DaemonSet) Template() *PodTemplate { return &d.Spec.Template }

// Replicas implements Workload.
func (d *DaemonSet) Replicas() *int32 { return nil }

// WithStatus implements Workload.
func (d *DaemonSet) WithStatus(status any) Workload {
	out := *d
	if s, ok := status.(*DaemonSetStatus); ok {
		out.Status = *s
	}
	return &out
}

// DaemonSetSpec is the desired state of a DaemonSet. Selector, MinReady and RevisionHistoryLimit
// are as in DeploymentSpec.
type DaemonSetSpec struct {
	Selector             Selector
	Template             PodTemplate
	UpdateStrategy       DaemonSetUpdateStrategy
	MinReady             time.Duration
	RevisionHistoryLimit *int32
}

// DaemonSetUpdateStrategy defines how a DaemonSet replaces the pods of an old template.
type DaemonSetUpdateStrategy struct {
	// Type is RollingUpdate (the default) or OnDelete. With OnDelete, the other fields have no
	// effect.
	Type StrategyType
	// MaxUnavailable limits the nodes that have no available pod during an update, and defaults
	// to 1. MaxSurge limits the nodes that run an old and a new pod at the same time, and defaults
	// to 0. Exactly one of the two must be 0.
	MaxUnavailable, MaxSurge *IntOrPercent
}

// DaemonSetStatus is the observed state of a DaemonSet. The leader writes it. All numbers count
// nodes.
type DaemonSetStatus struct {
	ObservedGeneration int64
	// DesiredNumberScheduled counts the nodes that should have a pod. NumberMisscheduled counts the
	// nodes that have a pod but should not.
	DesiredNumberScheduled, NumberMisscheduled int32
	// These four fields count only the nodes that should have a pod. CurrentNumberScheduled counts
	// the nodes with any pod, and UpdatedNumberScheduled the nodes with a pod of the current
	// template. NumberReady counts the nodes with a ready pod, and NumberAvailable the nodes with
	// an available pod.
	CurrentNumberScheduled, UpdatedNumberScheduled, NumberReady, NumberAvailable int32
	// Revision is the number of the DaemonSet's latest template; see ControllerRevision.
	Revision int64
	// Waiting tells the user why the DaemonSet can't make progress, and how to fix that. It is
	// empty if nothing blocks the DaemonSet.
	Waiting string
	// SkippedNodes lists the nodes that were already down when the update to Revision began. The
	// update does not wait for them.
	SkippedNodes []string
}

// DefaultDaemonSet is like DefaultPod, for a DaemonSet and its template.
func DefaultDaemonSet(d *DaemonSet) []validation.FieldError {
	d.Namespace = cmp.Or(d.Namespace, "default")
	s := &d.Spec.UpdateStrategy
	s.Type = cmp.Or(s.Type, RollingUpdate)
	if s.Type == RollingUpdate {
		s.MaxUnavailable = cmp.Or(s.MaxUnavailable, &IntOrPercent{Value: 1})
		s.MaxSurge = cmp.Or(s.MaxSurge, &IntOrPercent{})
	}
	d.Spec.RevisionHistoryLimit = cmp.Or(d.Spec.RevisionHistoryLimit, new(int32(DefaultRevisionHistoryLimit)))
	return defaultTemplate("spec.template", &d.Spec.Template)
}

// ValidateDaemonSet validates a DaemonSet after defaulting.
func ValidateDaemonSet(d *DaemonSet, opts Options) []validation.FieldError {
	const at = "spec.updateStrategy.rollingUpdate"
	s := &d.Spec.UpdateStrategy
	errs := ValidateMeta(&d.Meta)
	errs = append(errs, validateNoRestartLimit("metadata.annotations", d.Annotations)...)
	if s.Type == RollingUpdate {
		errs = append(errs, validateIntOrPercent(at+".maxUnavailable", s.MaxUnavailable, true)...)
		errs = append(errs, validateIntOrPercent(at+".maxSurge", s.MaxSurge, true)...)
		if s.MaxUnavailable.Value == 0 && s.MaxSurge.Value == 0 {
			errs.Add(at+".maxUnavailable", validation.Required, nil, "cannot be 0 when maxSurge is 0")
		} else if s.MaxUnavailable.Value != 0 && s.MaxSurge.Value != 0 {
			errs.Add(at+".maxSurge", validation.Invalid, s.MaxSurge.String(), "may not be set when maxUnavailable is non-zero")
		}
	}
	errs.OneOf("spec.updateStrategy", string(s.Type), string(RollingUpdate), string(OnDelete))
	errs = append(errs, validateMinReadyAndHistory("spec", d.Spec.MinReady, d.Spec.RevisionHistoryLimit)...)
	return append(errs, validateWorkload(KindDaemonSet, &d.Meta, 0, &d.Spec.Selector, &d.Spec.Template, opts)...)
}

// ValidateDaemonSetUpdate rejects a change to the selector of an existing DaemonSet.
func ValidateDaemonSetUpdate(old, d *DaemonSet) []validation.FieldError {
	return immutableField("spec.selector", sameSelector(old.Spec.Selector, d.Spec.Selector))
}
