package workload

import (
	"fmt"
	"slices"

	"github.com/musterhq/muster/internal/model/spec"
)

// Condition types and reasons of a Deployment, as in Kubernetes.
const (
	available   = "Available"
	progressing = "Progressing"
	// restartsDeferred is a condition type that Kubernetes does not have. The condition is true
	// while the restart limiter defers restarts.
	restartsDeferred = "RestartsDeferred"

	reasonUpdated  = "ReplicaSetUpdated"
	reasonComplete = "NewReplicaSetAvailable"
	reasonPaused   = "DeploymentPaused"
	reasonResumed  = "DeploymentResumed"
)

// status computes the Deployment's status from the pods in r.live.
func (r *rollout) status() *spec.DeploymentStatus {
	live, old := r.live, &r.Status
	st := spec.DeploymentStatus{
		ObservedGeneration: r.Generation,
		Replicas:           int32(len(live)),
		UpdatedReplicas:    int32(count(live, r.isCurrent)),
		Ready:              int32(count(live, func(p Pod) bool { return p.Ready })),
		Available:          int32(count(live, r.available)),
		Revision:           old.Revision,
		ProgressTime:       old.ProgressTime,
		Waiting:            old.Waiting,
	}
	if r.newest != nil {
		st.Revision = r.newest.Revision
	}
	enough := spec.Condition{
		Type: available, Status: spec.ConditionFalse, Reason: "MinimumReplicasUnavailable",
		Message: fmt.Sprintf("%d of %d pods are available", st.Available, r.want()),
	}
	if int(st.Available) >= r.want()-r.unavailable {
		enough.Status, enough.Reason = spec.ConditionTrue, "MinimumReplicasAvailable"
	}
	st.Conditions = []spec.Condition{enough, r.progress(&st)}
	switch was := conditionOf(old, restartsDeferred); {
	case r.DeferralUnknown && was.Type != "":
		st.Conditions = append(st.Conditions, was)
	case r.RestartsDeferred != "":
		st.Conditions = append(st.Conditions,
			spec.Condition{Type: restartsDeferred, Status: spec.ConditionTrue, Reason: "TooManyFail", Message: r.RestartsDeferred})
	case was.Type != "":
		st.Conditions = append(st.Conditions, spec.Condition{Type: restartsDeferred, Status: spec.ConditionFalse, Reason: "Released"})
	}
	for i := range st.Conditions {
		c := &st.Conditions[i]
		c.TransitionTime = r.Now
		if was := conditionOf(old, c.Type); was.Status == c.Status {
			c.TransitionTime = was.TransitionTime
		}
	}
	return &st
}

// setStatus completes the status, and adds it to the decision if it has changed.
func (r *rollout) setStatus(st *spec.DeploymentStatus) {
	r.updateWaiting(&st.Waiting)
	if !sameStatus(&r.Status, st) {
		r.out.Status = st
	}
}

func conditionOf(s *spec.DeploymentStatus, kind string) spec.Condition {
	for _, c := range s.Conditions {
		if c.Type == kind {
			return c
		}
	}
	return spec.Condition{}
}

// progress returns the Progressing condition and updates st.ProgressTime. As in Kubernetes, a
// complete rollout stays complete until the template changes, even if pods fail later.
func (r *rollout) progress(st *spec.DeploymentStatus) spec.Condition {
	old := &r.Status
	was := conditionOf(old, progressing)
	if r.Spec.Paused {
		return spec.Condition{Type: progressing, Status: spec.ConditionUnknown, Reason: reasonPaused, Message: "Deployment is paused"}
	}
	want := r.Spec.Replicas
	allAvailable := st.UpdatedReplicas == want && st.Replicas == want && st.Available == want
	staysComplete := was.Reason == reasonComplete && st.Replicas == st.UpdatedReplicas && st.Revision == old.Revision
	if allAvailable || staysComplete {
		return spec.Condition{
			Type: progressing, Status: spec.ConditionTrue, Reason: reasonComplete,
			Message: fmt.Sprintf("Deployment %q has successfully progressed.", r.Name),
		}
	}
	on := spec.Condition{
		Type: progressing, Status: spec.ConditionTrue, Reason: reasonUpdated, Message: fmt.Sprintf("Deployment %q is progressing.", r.Name),
	}
	if was.Reason == reasonResumed {
		on.Reason, on.Message = was.Reason, was.Message
	}
	switch {
	case was.Reason == reasonPaused:
		on.Reason, on.Message = reasonResumed, "Deployment is resumed"
		st.ProgressTime = r.Now
	case old.ProgressTime.IsZero(), st.Revision != old.Revision, was.Reason == reasonComplete,
		st.UpdatedReplicas > old.UpdatedReplicas, st.Replicas-st.UpdatedReplicas < old.Replicas-old.UpdatedReplicas,
		st.Ready > old.Ready, st.Available > old.Available:
		on.Reason = reasonUpdated
		on.Message = fmt.Sprintf("Deployment %q is progressing.", r.Name)
		st.ProgressTime = r.Now
	}
	due := st.ProgressTime.Add(r.Spec.ProgressDeadline)
	if due.After(r.Now) {
		r.recheck(due)
		return on
	}
	return spec.Condition{
		Type: progressing, Status: spec.ConditionFalse, Reason: spec.ReasonProgressDeadlineExceeded,
		Message: fmt.Sprintf("Deployment %q has timed out progressing.", r.Name),
	}
}

// sameStatus reports whether two statuses are equal, ignoring the transition times of conditions.
func sameStatus(a, b *spec.DeploymentStatus) bool {
	if a.ObservedGeneration != b.ObservedGeneration || a.Replicas != b.Replicas || a.UpdatedReplicas != b.UpdatedReplicas ||
		a.Ready != b.Ready || a.Available != b.Available || a.Revision != b.Revision || !a.ProgressTime.Equal(b.ProgressTime) ||
		a.Waiting != b.Waiting {
		return false
	}
	return slices.EqualFunc(a.Conditions, b.Conditions, func(x, y spec.Condition) bool {
		return x.Type == y.Type && x.Status == y.Status && x.Reason == y.Reason && x.Message == y.Message
	})
}
