package workload

import (
	"fmt"
	"reflect"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/spec"
)

// decideCronJob creates a Job when one is due, and deletes old ones. Of several missed runs, it starts only the latest, as in Kubernetes.
//
// A Job's name follows from its time, and that time counts as done only when the Job exists. So a takeover neither loses nor doubles a run.
func decideCronJob(j *spec.CronJob, in Input) Decision {
	c := &cronJob{CronJob: j, controller: newController(spec.KindCronJob, j, 0, in), status: j.Status}
	if j.Deleting() {
		return c.remove()
	}
	running := c.survey()
	switch due, policy := c.due(), j.Spec.ConcurrencyPolicy; {
	case due.IsZero():
	case len(running) == 0 || policy == spec.AllowConcurrent:
		job := j.NewJob(fmt.Sprint(j.Name, "-", due.Unix()/60))
		job.Owner = c.ownerRef()
		job.Generation = 1
		job.Quantities = j.Quantities
		job.Annotations[spec.AnnotationScheduledTime] = due.Format(time.RFC3339)
		spec.DefaultJob(job)
		c.out.Create = append(c.out.Create, job)
	case policy == spec.ReplaceConcurrent:
		for _, job := range running {
			c.deleteWorkload(job)
		}
	}
	c.updateWaiting(&c.status.Waiting)
	if !reflect.DeepEqual(c.status, j.Status) {
		c.out.Status = &c.status
	}
	return c.out
}

// cronJob is the working state of one call of decideCronJob.
type cronJob struct {
	*spec.CronJob
	controller
	status spec.CronJobStatus
}

// survey updates the status, deletes the Jobs beyond the history limits, and returns those that have not finished.
func (c *cronJob) survey() (running []spec.Workload) {
	st := &c.status
	room := map[string]int32{
		spec.JobComplete: *c.Spec.SuccessfulJobsHistoryLimit, spec.JobFailed: *c.Spec.FailedJobsHistoryLimit,
	}
	st.Active = nil
	newestFirst := func(a, b spec.Workload) int { return b.ObjectMeta().CreateTime.Compare(a.ObjectMeta().CreateTime) }
	for _, w := range slices.SortedFunc(slices.Values(c.Owned), newestFirst) {
		job := w.(*spec.Job)
		// Users can edit the annotation, so a time in the future does not count.
		if at, _ := time.Parse(time.RFC3339, job.Annotations[spec.AnnotationScheduledTime]); at.After(st.LastScheduleTime) &&
			!at.After(job.CreateTime) {
			st.LastScheduleTime = at.UTC()
			c.record(spec.EventNormal, "SuccessfulCreate", "Created job "+job.Name)
		}
		if job.Status.CompletionTime.After(st.LastSuccessfulTime) {
			st.LastSuccessfulTime = job.Status.CompletionTime
		}
		if end := job.Status.Finished(); end == nil {
			running = append(running, job)
			st.Active = append(st.Active, job.Name)
		} else {
			room[end.Type]--
			if room[end.Type] < 0 {
				c.deleteWorkload(job)
			}
		}
	}
	slices.Sort(st.Active)
	return running
}

// due returns the latest time of the schedule that has come and has no Job yet, or zero.
func (c *cronJob) due() (latest time.Time) {
	if c.Spec.Suspend {
		return latest
	}
	after := c.status.LastScheduleTime
	next := c.Spec.Timetable()
	if after.IsZero() {
		after = c.CreateTime
	}
	for at := next(after); at.After(after) && c.reached(at); after, at = at, next(at) {
		latest = at
	}
	if limit := c.Spec.StartingDeadline; limit != nil && c.Now.Sub(latest) > *limit {
		return time.Time{}
	}
	return latest
}
