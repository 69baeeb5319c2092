package api

import (
	"slices"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
)

// outageWarning warns if a short outage of one coordinator would make a Job fail. Without a leader,
// agents stop the pods that must never run twice ("fenced" pods). Each stopped pod uses up one of
// the Job's retries. The warning also applies to the Jobs of a CronJob.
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

// survivesFence reports whether a Job has enough retries to lose all its running pods once.
func survivesFence(s *spec.JobSpec) bool {
	pods := *s.Parallelism
	if s.Completions != nil {
		pods = min(pods, *s.Completions)
	}
	// With the restart policy OnFailure, the Job fails when its failures reach backoffLimit.
	// Otherwise it fails only when they exceed backoffLimit.
	if s.Template.Spec.RestartPolicy == spec.RestartOnFailure {
		return pods < *s.BackoffLimit
	}
	return pods <= *s.BackoffLimit
}

// hasFencedPods reports whether the pods of a Job get the failover class Fenced, which means that
// they must never run twice. The class depends on whether the pods use local storage. A claim that
// does not exist yet counts as local, because that is the default.
func (a *API) hasFencedPods(job *spec.Job) bool {
	pod := spec.Pod{Meta: spec.Meta{Annotations: job.Template().Annotations}, Spec: new(job.Template().Spec)}
	local := slices.ContainsFunc(pod.Spec.Claims(), func(name string) bool {
		key := store.Key{Family: store.Claims, Namespace: job.Namespace, Name: name}
		claim, _, exists := store.Get[*spec.PersistentVolumeClaim](a.deps.Cache.View(), key)
		return !exists || !claim.Spec.Shared()
	})
	return pod.FailoverClassWith(local) == spec.Fenced
}
