package spec

import (
	"cmp"
	"fmt"
	"maps"
	"time"

	"github.com/musterhq/muster/internal/model/schedule"
	"github.com/musterhq/muster/internal/model/validation"
)

// CronJob creates Jobs on a schedule.
type CronJob struct {
	Meta
	Spec   CronJobSpec
	Status CronJobStatus
}

// Template implements Workload.
func (j *CronJob) Template() *PodTemplate { return &j.Spec.JobTemplate.Spec.Template }

// Replicas implements Workload.
func (j *CronJob) Replicas() *int32 { return nil }

// WithStatus implements Workload.
func (j *CronJob) WithStatus(status any) Workload {
	out := *j
	if s, ok := status.(*CronJobStatus); ok {
		out.Status = *s
	}
	return &out
}

// CronJobSpec is the desired state of a CronJob.
type CronJobSpec struct {
	// Schedule has the five fields of a crontab, or is a macro such as "@hourly".
	Schedule string
	// TimeZone is a name such as "Europe/Berlin". Empty means UTC.
	TimeZone          string
	ConcurrencyPolicy ConcurrencyPolicy
	// StartingDeadline is how long after its scheduled time a run may still start. If it is nil, a
	// run may start until the next run is due.
	StartingDeadline *time.Duration
	// Suspend stops the CronJob from creating Jobs. Jobs that already exist keep running.
	Suspend bool
	// SuccessfulJobsHistoryLimit is the number of successful Jobs to keep, by default 3.
	// FailedJobsHistoryLimit is the number of failed Jobs to keep, by default 1.
	SuccessfulJobsHistoryLimit, FailedJobsHistoryLimit *int32
	JobTemplate                                        JobTemplate
}

// JobTemplate describes the Jobs that a CronJob creates.
type JobTemplate struct {
	Labels, Annotations map[string]string
	Spec                JobSpec
}

// ConcurrencyPolicy says what happens if a run is due while an earlier Job has not finished.
type ConcurrencyPolicy string

// AllowConcurrent, the default, runs the new Job while the earlier Job is still running.
// ForbidConcurrent waits until the earlier Job has finished. ReplaceConcurrent deletes the earlier
// Job.
const (
	AllowConcurrent   ConcurrencyPolicy = "Allow"
	ForbidConcurrent  ConcurrencyPolicy = "Forbid"
	ReplaceConcurrent ConcurrencyPolicy = "Replace"
)

// CronJobStatus is the observed state of a CronJob. The leader writes it.
type CronJobStatus struct {
	// Active has the sorted names of the Jobs that have not finished.
	Active []string
	// LastScheduleTime is when the latest Job was due. LastSuccessfulTime is when a Job last
	// completed.
	LastScheduleTime, LastSuccessfulTime time.Time
	// Waiting tells the user why the CronJob can't make progress, and how to fix that. It is empty
	// if nothing blocks the CronJob.
	Waiting string
	// ObservedSchedule is the schedule and time zone that the leader has last seen.
	ObservedSchedule string
	// SkippedUntil is the time at which a run was last skipped, or at which the schedule last
	// changed. A run that was due at or before this time never starts.
	SkippedUntil time.Time
	// MissedSince is the start of the current period in which runs have been due, but no pod has
	// started for them. The alert about missed runs uses this time. It is zero while the CronJob is
	// suspended, and while a Job runs.
	MissedSince time.Time
	// Suspended is the value of Spec.Suspend that the leader has last seen. If only this field is
	// true, the CronJob has just been resumed.
	Suspended bool
}

// AnnotationScheduledTime has the time at which a CronJob's Job was due, in RFC 3339.
const AnnotationScheduledTime = "batch.kubernetes.io/cronjob-scheduled-timestamp"

// maxCronJobName limits the name of a CronJob. The name of each Job is this name plus a suffix, and
// must still fit into a label. Kubernetes has the same limit.
const maxCronJobName = 52

// NewJob returns a Job from the template, without an owner and without defaults.
func (j *CronJob) NewJob(name string) *Job {
	t := &j.Spec.JobTemplate
	job := &Job{Meta: Meta{Namespace: j.Namespace, Name: name, Labels: t.Labels, Annotations: map[string]string{}}, Spec: t.Spec}
	maps.Copy(job.Annotations, t.Annotations)
	job.Spec.Template.Spec = t.Spec.Template.Spec.Clone()
	return job
}

// Timetable returns a function that finds the first time of the schedule after t; see
// schedule.Timetable.
func (s *CronJobSpec) Timetable() func(t time.Time) time.Time {
	return schedule.Timetable(s.Schedule, s.TimeZone)
}

// DefaultCronJob is like DefaultPod, for a CronJob and its pod template.
func DefaultCronJob(j *CronJob) []validation.FieldError {
	j.Namespace = cmp.Or(j.Namespace, "default")
	s := &j.Spec
	s.ConcurrencyPolicy = cmp.Or(s.ConcurrencyPolicy, AllowConcurrent)
	s.SuccessfulJobsHistoryLimit = cmp.Or(s.SuccessfulJobsHistoryLimit, new(int32(3)))
	s.FailedJobsHistoryLimit = cmp.Or(s.FailedJobsHistoryLimit, new(int32(1)))
	return defaultTemplate("spec.jobTemplate.spec.template", j.Template())
}

// ValidateCronJob validates a CronJob after defaulting.
func ValidateCronJob(j *CronJob, opts Options) []validation.FieldError {
	s := &j.Spec
	errs := ValidateMeta(&j.Meta)
	if len(j.Name) > maxCronJobName {
		errs.Add("metadata.name", validation.Invalid, j.Name, fmt.Sprintf("must be no more than %d characters", maxCronJobName))
	}
	if len(errs) == 0 {
		// The name of each Job ends in the time at which the Job is due, in minutes since 1970.
		// That number has eight digits, so validate an example name of the same length.
		errs = append(errs, validateIndexedHostName(&j.Meta, j.Name+"-30000000", &s.JobTemplate.Spec)...)
	}
	errs = append(errs, validateJobSpec("spec.jobTemplate.spec", &j.Meta, &s.JobTemplate.Spec, opts)...)
	errs = append(errs, warnAboutHostData(KindJob, "spec.jobTemplate.spec.template", j.Template(), errs)...)
	errs = append(errs, ValidateLabels("spec.jobTemplate.metadata.labels", s.JobTemplate.Labels)...)
	errs = append(errs, validateAnnotations("spec.jobTemplate.metadata.annotations", s.JobTemplate.Annotations)...)
	errs = append(errs, schedule.ValidateCronJob(s.Schedule, s.TimeZone)...)
	errs.OneOf("spec.concurrencyPolicy", string(s.ConcurrencyPolicy),
		string(AllowConcurrent), string(ForbidConcurrent), string(ReplaceConcurrent))
	errs = append(errs, validateOptionalSeconds("spec.startingDeadlineSeconds", s.StartingDeadline)...)
	errs = append(errs, validateOptionalCount("spec.successfulJobsHistoryLimit", s.SuccessfulJobsHistoryLimit)...)
	errs = append(errs, validateOptionalCount("spec.failedJobsHistoryLimit", s.FailedJobsHistoryLimit)...)
	if isZero(s.StartingDeadline) {
		errs.Warn("spec.startingDeadlineSeconds", "with 0, each run is too late, so no Job will run")
	}
	job := &s.JobTemplate.Spec
	if isZero(job.ActiveDeadline) {
		errs.Warn("spec.jobTemplate.spec.activeDeadlineSeconds", "with 0, each Job fails before it starts a pod")
	}
	if isZero(job.Parallelism) {
		errs.Warn("spec.jobTemplate.spec.parallelism", "with 0, no Job will start a pod")
	}
	if job.Suspend {
		errs.Warn("spec.jobTemplate.spec.suspend", "each Job is created suspended, and starts no pod. To pause the schedule, use spec.suspend")
	}
	return errs
}

func isZero[T int32 | time.Duration](n *T) bool { return n != nil && *n == 0 }
