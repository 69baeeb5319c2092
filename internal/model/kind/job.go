package kind

import (
	"fmt"
	"time"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
	"github.com/musterhq/muster/internal/model/wire"
)

// Job runs pods until a number of them have succeeded.
var Job = declare(declaration[*spec.Job, *musterv1.Job]{
	Info: Info{
		Name: spec.KindJob, PluralName: "Jobs", Namespaced: true,
		Family: "jobs", Form: manifest.JobForm, Roles: defaultRoles,
	},
	toProto:   wire.JobToProto,
	fromProto: wire.JobFromProto,
	admit: func(o *spec.Job) []validation.FieldError {
		// Drop any status that the client sent. The leader writes the status, and stores it in a
		// separate record.
		o.Status = spec.JobStatus{}
		return nil
	},
	admitUpdate: spec.ValidateJobUpdate,
	columns: []column[*musterv1.Job]{
		nameColumn[*musterv1.Job](),
		{"STATUS", always, jobStatus},
		{"COMPLETIONS", always, jobCompletions},
		{"DURATION", always, jobDuration},
		ageColumn[*musterv1.Job](),
		containersColumn[*musterv1.Job](),
	},
})

// CronJob creates Jobs on a schedule.
var CronJob = declare(declaration[*spec.CronJob, *musterv1.CronJob]{
	Info: Info{
		Name: spec.KindCronJob, PluralName: "CronJobs", ShortNames: []string{"cj"}, Namespaced: true,
		Family: "cronjobs", Form: manifest.CronJobForm, Roles: defaultRoles,
	},
	toProto:   wire.CronJobToProto,
	fromProto: wire.CronJobFromProto,
	admit: func(o *spec.CronJob) []validation.FieldError {
		// Drop any status that the client sent. The leader writes the status, and stores it in a
		// separate record.
		o.Status = spec.CronJobStatus{}
		return nil
	},
	columns: []column[*musterv1.CronJob]{
		nameColumn[*musterv1.CronJob](),
		{"SCHEDULE", always, func(o *musterv1.CronJob) string { return excerpt.OneLine(o.GetSpec().GetSchedule()) }},
		{"TIMEZONE", always, func(o *musterv1.CronJob) string { return display.OrNone(o.GetSpec().GetTimeZone()) }},
		{"SUSPEND", always, func(o *musterv1.CronJob) string { return fmt.Sprint(o.GetSpec().GetSuspend()) }},
		{"ACTIVE", always, func(o *musterv1.CronJob) string { return fmt.Sprint(len(o.GetStatus().GetActive())) }},
		{"LAST SCHEDULE", always, lastSchedule},
		ageColumn[*musterv1.CronJob](),
		containersColumn[*musterv1.CronJob](),
	},
})

// JobCondition returns the Job's condition whose type equals the parameter name. It returns nil
// unless that condition has the status True.
func JobCondition(j *musterv1.Job, name string) *musterv1.Condition {
	for _, c := range j.GetStatus().GetConditions() {
		if c.GetType() == name && c.GetStatus() == musterv1.ConditionStatus_CONDITION_STATUS_TRUE {
			return c
		}
	}
	return nil
}

func jobStatus(j *musterv1.Job) string {
	if j.GetMeta().GetDeleteTime() != nil {
		return "Terminating"
	}
	for _, name := range []string{spec.JobComplete, spec.JobFailed, spec.JobFailureTarget, spec.JobSuspended} {
		if JobCondition(j, name) != nil {
			return name
		}
	}
	return "Running"
}

func jobCompletions(j *musterv1.Job) string {
	if s := j.GetSpec(); s != nil && s.Completions == nil {
		return fmt.Sprintf("%d/1 of %d", j.GetStatus().GetSucceeded(), s.GetParallelism())
	}
	return fmt.Sprintf("%d/%d", j.GetStatus().GetSucceeded(), j.GetSpec().GetCompletions())
}

func jobDuration(j *musterv1.Job) string {
	start := j.GetStatus().GetStartTime()
	end := time.Now()
	for _, name := range []string{spec.JobComplete, spec.JobFailed} {
		if c := JobCondition(j, name); c != nil {
			end = c.GetTransitionTime().AsTime()
		}
	}
	if start == nil {
		return "<none>"
	}
	return display.Duration(end.Sub(start.AsTime()))
}

func lastSchedule(j *musterv1.CronJob) string {
	if t := j.GetStatus().GetLastScheduleTime(); t != nil {
		return display.Age(t)
	}
	return "<none>"
}
