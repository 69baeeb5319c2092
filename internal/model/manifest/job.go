package manifest

import "github.com/musterhq/muster/internal/model/spec"

func mapJob(m *Mapper, j *spec.Job) {
	st := &j.Status
	m.Ignore("status")
	m.emit(JSON{"status": WithOptional(JSON{"ready": st.Ready, "terminating": st.Terminating}, JSON{
		"active": st.Active, "succeeded": st.Succeeded, "failed": st.Failed, "completedIndexes": st.CompletedIndexes,
		"startTime": timestamp(st.StartTime), "completionTime": timestamp(st.CompletionTime),
		"conditions": each(st.Conditions, encodeCondition),
	})})
	mapJobSpec(m.Object("spec"), &j.Spec)
	m.Object("spec").emit(JSON{"completionMode": "NonIndexed", "suspend": false})
}

func mapJobSpec(m *Mapper, s *spec.JobSpec) {
	mapPodTemplate(m.Object("template"), &s.Template)
	// Kubernetes generates a Job's selector. muster needs no selector, because each pod names the
	// Job as its owner.
	m.Ignore("selector")
	m.Field("parallelism", &s.Parallelism)
	m.Field("completions", &s.Completions)
	m.choice("completionMode", &s.Indexed, "Indexed", "NonIndexed")
	m.Field("backoffLimit", &s.BackoffLimit)
	m.optionalSeconds("activeDeadlineSeconds", &s.ActiveDeadline)
	m.optionalSeconds("ttlSecondsAfterFinished", &s.TTLAfterFinished)
	m.Field("suspend", &s.Suspend)
}

func mapCronJob(m *Mapper, j *spec.CronJob) {
	active := each(j.Status.Active, func(name *string) JSON {
		return JSON{"apiVersion": "batch/v1", "kind": spec.KindJob, "namespace": j.Namespace, "name": *name}
	})
	m.Ignore("status")
	m.emit(JSON{"status": nonEmpty(JSON{
		"active": active, "lastScheduleTime": timestamp(j.Status.LastScheduleTime), "lastSuccessfulTime": timestamp(j.Status.LastSuccessfulTime),
	})})

	m = m.Object("spec")
	s := &j.Spec
	m.Field("schedule", &s.Schedule)
	m.Field("timeZone", &s.TimeZone)
	m.Field("concurrencyPolicy", &s.ConcurrencyPolicy)
	m.optionalSeconds("startingDeadlineSeconds", &s.StartingDeadline)
	m.Field("suspend", &s.Suspend)
	m.emit(JSON{"suspend": false})
	m.Field("successfulJobsHistoryLimit", &s.SuccessfulJobsHistoryLimit)
	m.Field("failedJobsHistoryLimit", &s.FailedJobsHistoryLimit)
	m = m.Object("jobTemplate")
	m.Object("metadata").Field("labels", &s.JobTemplate.Labels)
	m.Object("metadata").Field("annotations", &s.JobTemplate.Annotations)
	m.Object("metadata").Ignore(ignoredMetadata + " name namespace")
	mapJobSpec(m.Object("spec"), &s.JobTemplate.Spec)
}
