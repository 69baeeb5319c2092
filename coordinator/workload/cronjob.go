package workload

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// decideCronJob creates a Job when one is due, and deletes old ones. Of several missed runs, it
// starts only the latest, as in Kubernetes.
//
// A leader change must neither lose a run nor start it twice. Three rules ensure that:
//   - A Job's name is derived from its scheduled time, so two leaders can't create two Jobs for one
//     run.
//   - A scheduled time counts as done only when its Job exists.
//   - A Job is not removed until the CronJob's status has recorded its time (see Unrecorded).
func decideCronJob(j *spec.CronJob, in Input) Decision {
	c := &cronJob{CronJob: j, controller: newController(spec.KindCronJob, j, 0, in), status: j.Status}
	if j.Deleting() {
		c.remove()
		for _, job := range c.Owned {
			c.waitFor(spec.EventNormal, "DeletionWaits", job.(*spec.Job).Status.Waiting)
		}
	} else {
		c.survey()
		c.followSchedule()
		c.advance()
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
	// blockers has the unfinished Jobs that keep the next run from starting. It is empty if the
	// concurrency policy is Allow.
	blockers []*spec.Job
	// due has the scheduled times that have passed, and whose runs are neither started nor skipped.
	// It is sorted, oldest first.
	due []time.Time
}

// survey updates the status, deletes the Jobs beyond the history limits, and fills c.blockers.
func (c *cronJob) survey() {
	st := &c.status
	room := map[string]int32{
		spec.JobComplete: *c.Spec.SuccessfulJobsHistoryLimit, spec.JobFailed: *c.Spec.FailedJobsHistoryLimit,
	}
	st.Active = nil
	newestFirst := func(a, b spec.Workload) int { return b.ObjectMeta().CreateTime.Compare(a.ObjectMeta().CreateTime) }
	for _, w := range slices.SortedFunc(slices.Values(c.Owned), newestFirst) {
		job := w.(*spec.Job)
		if at := scheduledTime(job); at.After(st.LastScheduleTime) {
			st.LastScheduleTime = at
			c.record(spec.EventNormal, "SuccessfulCreate", "Created job "+job.Name+" for "+runName(at))
		}
		if job.Status.CompletionTime.After(st.LastSuccessfulTime) {
			st.LastSuccessfulTime = job.Status.CompletionTime
		}
		end := job.Status.Finished()
		// MissedSince is the time since which runs have been due without a pod starting. Clear it
		// if a Job that was created since then has a result. Looking for a running pod is not
		// enough, because a short pod may finish before the leader sees it run.
		hasResult := end != nil || job.Status.Succeeded+job.Status.Failed > 0
		if hasResult && !job.CreateTime.Before(st.MissedSince) {
			st.MissedSince = time.Time{}
		}
		if end != nil {
			room[end.Type]--
			if room[end.Type] < 0 {
				c.deleteWorkload(job)
			}
			continue
		}
		st.Active = append(st.Active, job.Name)
		if c.Spec.ConcurrencyPolicy != spec.AllowConcurrent {
			c.blockers = append(c.blockers, job)
		}
	}
	slices.Sort(st.Active)
}

// scheduledTime returns the time for which a Job was scheduled, according to its annotation, or
// zero. Users can edit the annotation, so a time after the Job's creation is treated as invalid and
// gives zero.
func scheduledTime(job *spec.Job) time.Time {
	at, _ := time.Parse(time.RFC3339, job.Annotations[spec.AnnotationScheduledTime])
	if at.After(job.CreateTime) {
		return time.Time{}
	}
	return at.UTC()
}

// Unrecorded reports whether the parameter owned is a Job whose scheduled time is not yet in the
// status of its CronJob, the parameter owner. Such a Job is the only record of its run. If the Job
// were removed now, the CronJob would start the same run again.
func Unrecorded(owner, owned spec.Workload) bool {
	cronJob, isCronJob := owner.(*spec.CronJob)
	job, isJob := owned.(*spec.Job)
	return isCronJob && isJob && !cronJob.Deleting() && scheduledTime(job).After(cronJob.Status.LastScheduleTime)
}

func runName(at time.Time) string { return "the run of " + at.UTC().Format(time.RFC3339) }

// followSchedule notices a change of the schedule or the time zone. It then skips all earlier
// times, so that the new schedule does not start runs for the past.
func (c *cronJob) followSchedule() {
	st := &c.status
	st.ObservedSchedule = c.Spec.Schedule + " in " + cmp.Or(c.Spec.TimeZone, "UTC")
	changed := st.ObservedSchedule != c.Status.ObservedSchedule
	// The status has no schedule yet, so there is nothing to compare. Assume a change if the
	// CronJob was edited before its first run.
	if c.Status.ObservedSchedule == "" {
		changed = c.Generation > 1 && st.LastScheduleTime.IsZero()
	}
	if changed {
		st.SkippedUntil = c.Now.UTC()
		c.record(spec.EventNormal, "ScheduleChanged", "The schedule "+st.ObservedSchedule+" applies from now on. No earlier run will start")
	}
}

// findDue finds the runs whose scheduled time has passed. It puts at most the latest one into
// c.due, and skips the others. It also updates MissedSince in the status, which the alert about
// missed runs uses.
func (c *cronJob) findDue() {
	st := &c.status
	after := slices.MaxFunc([]time.Time{c.CreateTime, st.LastScheduleTime, st.SkippedUntil}, time.Time.Compare)
	next := c.Spec.Timetable()
	for {
		at := next(after)
		if !at.After(after) || !c.reached(at) {
			break
		}
		c.due = append(c.due, at)
		after = at
	}
	c.skipBefore(c.RestoreTime, spec.EventWarning, "the cluster was restored, and the work may have run after the snapshot. "+c.manualRun())
	if len(c.due) == 0 {
		return
	}
	first := c.due[0]
	latest := c.due[len(c.due)-1]
	// The variable first becomes MissedSince below, unless that field is already set. If the
	// CronJob was already waiting, use the current time. Either an earlier decision has set
	// MissedSince, or the wait was intended (a suspension) and must not count as missed time.
	if c.Status.Waiting != "" {
		first = c.Now
	}
	resumed := c.Status.Suspended
	eventType := spec.EventWarning
	if resumed || c.JobRuns {
		eventType = spec.EventNormal
	}
	c.skipBefore(latest, eventType, "only the latest missed run starts")
	if limit := c.Spec.StartingDeadline; limit != nil && c.reached(latest.Add(*limit+time.Nanosecond)) {
		c.skipBefore(c.Now, eventType, "startingDeadlineSeconds has passed")
	}
	if !resumed || len(c.due) > 0 {
		st.MissedSince = cmp.Or(st.MissedSince, first.UTC())
	}
}

// skipBefore skips the due runs that were scheduled before end. It records this in the status, so
// that no later edit of the CronJob makes them due again.
func (c *cronJob) skipBefore(end time.Time, eventType, cause string) {
	n, _ := slices.BinarySearchFunc(c.due, end, time.Time.Compare)
	if n == 0 {
		return
	}
	runs := runName(c.due[0])
	if n > 1 {
		runs += fmt.Sprint(" and the next ", n-1)
	}
	c.record(eventType, "MissSchedule", "Skipped "+runs+": "+cause)
	c.status.SkippedUntil = c.due[n-1].UTC()
	c.due = c.due[n:]
}

func (c *cronJob) manualRun() string {
	return fmt.Sprintf(`"muster create job %s-now --from cronjob/%[1]s -n %s" runs it now`, c.Name, c.Namespace)
}

// advance starts the due run, or records why no run can start.
func (c *cronJob) advance() {
	st := &c.status
	st.Suspended = c.Spec.Suspend
	if c.Spec.Suspend {
		st.MissedSince = time.Time{}
		c.waitFor(spec.EventNormal, "Suspended", `it is suspended. To resume it, set spec.suspend to false and run "muster apply -f FILE". `+
			"The latest missed run then starts at once, unless startingDeadlineSeconds has passed")
		return
	}
	c.findDue()
	if c.JobRuns {
		st.MissedSince = time.Time{}
	}
	switch {
	case len(c.blockers) > 0:
		for _, job := range c.blockers {
			c.waitForJob(job)
		}
	case len(c.due) > 0 && st.SkippedUntil.After(c.Status.SkippedUntil):
		// This decision has skipped some runs. Store that in the status first, and create the Job
		// only in the next decision. Otherwise the leader could change after creating the Job and
		// before storing the status. The next leader would only look at runs after that Job, and
		// would never report the skipped runs.
	case len(c.due) > 0:
		c.start(c.due[0])
	case len(st.Active) == 0 && !st.MissedSince.IsZero():
		c.waitFor(spec.EventWarning, "MissSchedule", "it has missed its last run, and waits for the next time of its schedule. "+c.manualRun())
	}
}

// waitForJob records that the next run waits for an unfinished Job. The message names the due run,
// so that each run gets its own event. With the policy Replace, waitForJob also deletes the Job.
func (c *cronJob) waitForJob(job *spec.Job) {
	run := "the next run"
	command := "delete job " + job.Name
	if len(c.due) > 0 {
		run = runName(c.due[0])
		if c.Spec.ConcurrencyPolicy == spec.ReplaceConcurrent {
			c.deleteWorkload(job)
			command = "delete pods --grace-period 0 -l job-name=" + job.Name
		}
	}
	message := run + " waits for job " + job.Name
	if job.Status.Waiting != "" {
		c.waitFor(spec.EventWarning, "JobAlreadyActive", message+": "+job.Status.Waiting)
	} else if len(c.due) > 0 || c.missedFor(job) {
		if !c.JobRuns {
			message += ", which has no running pod. The next job may wait for the same cause"
		}
		c.waitFor(spec.EventNormal, "JobAlreadyActive", fmt.Sprintf(`%s. "muster %s -n %s" ends that job`, message, command, c.Namespace))
	}
}

// missedFor reports whether the CronJob has missed a run (MissedSince is set), and the given Job is
// at least slowPod old. A Job of that age has had enough time to start a pod.
func (c *cronJob) missedFor(job *spec.Job) bool {
	return !c.status.MissedSince.IsZero() && c.reached(job.CreateTime.Add(slowPod))
}

func (c *cronJob) start(due time.Time) {
	job := c.NewJob(fmt.Sprint(c.Name, "-", due.Unix()/60))
	if c.Exists(job) {
		c.waitFor(spec.EventWarning, "FailedCreate",
			fmt.Sprintf(`%s waits, because another job has its name. "muster delete job %s -n %s" frees it`, runName(due), job.Name, c.Namespace))
		return
	}
	job.Owner = c.ownerRef()
	job.Generation = 1
	job.Quantities = c.Quantities
	job.Annotations[spec.AnnotationScheduledTime] = due.Format(time.RFC3339)
	spec.DefaultJob(job)
	c.out.Create = append(c.out.Create, job)
}
