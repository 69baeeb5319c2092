package api

import (
	"slices"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
)

// outageWarning warns about a Job, or the Jobs of a CronJob, that the outage of one coordinator would fail.
func (a *API) outageWarning(object spec.Object) []validation.FieldError {
	at := "spec"
	job, _ := object.(*spec.Job)
	if cronJob, ok := object.(*spec.CronJob); ok {
		at, job = "spec.jobTemplate.spec", cronJob.NewJob("")
		spec.DefaultJob(job)
	}
	if job == nil || survivesFence(&job.Spec) || !a.hasFencedPods(job) {
		return nil
	}
	if a.deps.Coordinators != nil && a.deps.Coordinators().GetFailuresTolerated() > 0 {
		return nil
	}
	message := "the cluster has no spare coordinator. An outage of a few seconds kills the Job's pods, and the Job can't retry. " +
		`To let them finish, create it with "muster.dev/failover: stay" in ` + at + ".template.metadata.annotations"
	return []validation.FieldError{{Path: at + ".backoffLimit", Warning: true, Message: message}}
}

// survivesFence reports whether a Job has a retry for each pod that runs at the same time.
func survivesFence(s *spec.JobSpec) bool {
	pods := *s.Parallelism
	if s.Completions != nil {
		pods = min(pods, *s.Completions)
	}
	if s.Template.Spec.RestartPolicy == spec.RestartOnFailure { // restarts reach the limit one step earlier
		return pods < *s.BackoffLimit
	}
	return pods <= *s.BackoffLimit
}

// hasFencedPods reports whether the pods of a Job get the class Fenced. A missing claim counts as local, which is the default.
func (a *API) hasFencedPods(job *spec.Job) bool {
	pod := spec.Pod{Meta: spec.Meta{Annotations: job.Template().Annotations}, Spec: new(job.Template().Spec)}
	local := slices.ContainsFunc(pod.Spec.Claims(), func(name string) bool {
		key := store.Key{Family: store.Claims, Namespace: job.Namespace, Name: name}
		claim, _, exists := store.Get[*spec.PersistentVolumeClaim](a.deps.Cache.View(), key)
		return !exists || !claim.Spec.Shared()
	})
	return pod.FailoverClassWith(local) == spec.Fenced
}
