package workload

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// cronDay follows a CronJob that is created at midnight, and is due at each full hour. Its Jobs
// stay until the test removes them.
type cronDay struct {
	*testing.T
	*spec.CronJob
	in     Input
	events string
}

func onCronDay(t *testing.T, name string, test func(*cronDay)) {
	t.Run(name, func(t *testing.T) {
		j := &spec.CronJob{Meta: spec.Meta{Name: "tick", Generation: 1, CreateTime: time.Date(2026, 7, 1, 0, 0, 0, 0, time.UTC)}}
		j.Spec.Schedule = "0 * * * *"
		spec.DefaultCronJob(j)
		d := &cronDay{T: t, CronJob: j, in: Input{Exists: nameIsFree}}
		d.mustStart("00:00", "")
		test(d)
	})
}

// mustStart decides at a time of the day. It compares the times of the new Jobs, and looks for
// texts in the new events.
func (d *cronDay) mustStart(clock, want string, events ...string) {
	d.Helper()
	d.in.Now, _ = time.Parse(time.DateTime, "2026-07-01 "+clock+":00")
	d.events = ""
	started := ""
	for range 3 {
		out := Decide(d.CronJob, d.in)
		d.CronJob = d.WithStatus(out.Status).(*spec.CronJob)
		for _, o := range out.Create {
			job := o.(*spec.Job)
			job.CreateTime = d.in.Now
			d.in.Owned = append(d.in.Owned, job)
			started += scheduledTime(job).Format("15:04")
		}
		for _, e := range out.Events {
			d.events += fmt.Sprintln(e.Type, e.Reason, e.Message)
		}
	}
	if started != want || slices.ContainsFunc(events, func(text string) bool { return strings.Count(d.events, text) != 1 }) {
		d.Fatalf("at %s, it starts %q; want %q, and once each of %q in:\n%s", clock, started, want, events, d.events)
	}
	if out := Decide(d.CronJob, d.in); out.Status != nil || len(out.Events) > 0 {
		d.Fatalf("at %s, it does not come to rest: %+v", clock, out)
	}
}

func (d *cronDay) mustMissSince(want string) {
	d.Helper()
	if got := d.Status.MissedSince; got.IsZero() != (want == "") || want != "" && got.Format("15:04") != want {
		d.Fatalf("it misses runs since %v, want %q", got, want)
	}
}

func TestANewScheduleAppliesOnlyToLaterTimes(t *testing.T) {
	for name, edit := range map[string]func(*cronDay){
		"schedule":  func(d *cronDay) { d.Spec.Schedule = "30 * * * *" },
		"time zone": func(d *cronDay) { d.Spec.TimeZone = "Asia/Kolkata" },
		"interval":  func(d *cronDay) { d.Spec.Schedule = "@every 40m" },
	} {
		for state, prepare := range map[string]func(*cronDay){
			"after a run":      func(d *cronDay) { d.mustStart("01:00", "01:00") },
			"suspended":        func(d *cronDay) { d.Spec.Suspend = true },
			"without a status": func(d *cronDay) { d.Status = spec.CronJobStatus{} },
		} {
			onCronDay(t, name+" "+state, func(d *cronDay) {
				prepare(d)
				edit(d)
				d.Generation++
				d.mustStart("01:50", "", "ScheduleChanged")
				d.Spec.Suspend = false
				d.mustStart("01:55", "")
				d.mustStart("02:30", "02:30")
			})
		}
	}
}

func TestOtherChangesLoseNoDueRun(t *testing.T) {
	for name, edit := range map[string]func(*cronDay){
		"template":           func(d *cronDay) { d.Template().Labels = map[string]string{"a": "b"} },
		"the same time zone": func(d *cronDay) { d.Spec.TimeZone = "UTC" },
		"upgrade":            func(d *cronDay) { d.Status = spec.CronJobStatus{LastScheduleTime: d.Status.LastScheduleTime} },
	} {
		onCronDay(t, name, func(d *cronDay) {
			d.mustStart("01:00", "01:00")
			edit(d)
			d.Generation++
			d.mustStart("02:10", "02:00")
		})
	}
}

func TestASkippedRunHasAnEventAndStaysSkipped(t *testing.T) {
	onCronDay(t, "deadline", func(d *cronDay) {
		d.Spec.StartingDeadline = new(time.Minute)
		d.mustStart("01:02", "", "01:00:00Z: startingDeadlineSeconds", "muster create job tick-now --from cronjob/tick -n default")
		d.mustStart("02:02", "", "02:00:00Z: startingDeadlineSeconds")
		d.Spec.StartingDeadline = nil
		d.mustStart("02:03", "")
		d.mustMissSince("01:00")
	})
	onCronDay(t, "outage", func(d *cronDay) {
		d.mustStart("04:30", "04:00", "Warning MissSchedule", "01:00:00Z and the next 2: only the latest")
	})
	onCronDay(t, "restore", func(d *cronDay) {
		d.in.RestoreTime = d.CreateTime.Add(150 * time.Minute)
		d.mustStart("02:31", "", "Warning MissSchedule", "and the next 1: the cluster was restored", "muster create job")
		d.mustMissSince("")
		d.mustStart("03:00", "03:00")
	})
}

func TestTheTimeOfASuspensionIsNotMissed(t *testing.T) {
	suspend := func(d *cronDay) {
		d.mustStart("01:00", "01:00")
		d.Spec.Suspend = true
		d.mustStart("02:00", "", "Normal Suspended", "muster apply")
		d.mustMissSince("")
		d.Spec.Suspend = false
	}
	onCronDay(t, "the latest run starts", func(d *cronDay) {
		suspend(d)
		d.mustStart("03:30", "03:00", "Normal MissSchedule")
		d.mustMissSince("03:30")
	})
	onCronDay(t, "an older build has stored the suspension", func(d *cronDay) {
		d.Spec.Suspend = true
		d.Status.Waiting = "it is suspended, in other words"
		d.mustStart("00:30", "", "Normal Suspended")
		d.Spec.Suspend = false
		d.Status.Waiting = "it is suspended, in other words"
		d.mustStart("03:30", "03:00", "Normal MissSchedule")
	})
	onCronDay(t, "it is too late", func(d *cronDay) {
		suspend(d)
		d.Spec.StartingDeadline = new(time.Minute)
		d.mustStart("02:30", "", "Normal MissSchedule")
		d.mustMissSince("")
	})
}

func TestEachWaitingRunNamesItsObstacleAndTheCommand(t *testing.T) {
	for policy, command := range map[spec.ConcurrencyPolicy]string{
		spec.ForbidConcurrent: "muster delete job tick-", spec.ReplaceConcurrent: "muster delete pods --grace-period 0 -l job-name=tick-",
	} {
		onCronDay(t, string(policy), func(d *cronDay) {
			d.Spec.ConcurrencyPolicy = policy
			d.mustStart("01:00", "01:00")
			d.in.JobRuns = true
			d.mustStart("02:00", "", "Normal JobAlreadyActive", command)
			d.mustMissSince("")

			d.in.JobRuns = false
			job := d.in.Owned[0].(*spec.Job)
			job.Status = spec.JobStatus{Failed: 1, Waiting: "its remedy"}
			for _, clock := range []string{"02:30", "03:00", "04:00"} {
				d.mustStart(clock, "", "Warning JobAlreadyActive", job.Name+": its remedy")
				d.mustMissSince("02:30")
			}
			d.in.Owned = nil
			d.mustStart("04:10", "04:00")
			d.mustMissSince("02:30") // a Job without a pod is no start
			d.in.Owned[0].(*spec.Job).Status.Succeeded = 1
			d.mustStart("04:11", "")
			d.mustMissSince("")
		})
	}
	onCronDay(t, "the CronJob is deleted", func(d *cronDay) {
		d.mustStart("01:00", "01:00")
		d.DeleteTime = d.in.Now
		d.in.Owned[0].(*spec.Job).Status.Waiting = "its remedy"
		d.mustStart("02:00", "", "its remedy")
	})
	onCronDay(t, "the name is taken", func(d *cronDay) {
		d.in.Exists = func(spec.Object) bool { return true }
		d.mustStart("01:00", "", "FailedCreate", "muster delete job tick-")
		d.mustMissSince("01:00")
		d.in.Exists = nameIsFree
		d.mustStart("01:10", "01:00")
	})
}

func TestARunThatStartsInTimeReportsNoWait(t *testing.T) {
	for _, policy := range []spec.ConcurrencyPolicy{spec.ForbidConcurrent, spec.ReplaceConcurrent} {
		onCronDay(t, string(policy), func(d *cronDay) {
			d.Spec.ConcurrencyPolicy = policy
			d.mustStart("01:00", "01:00")
			mustWaitFor(d.T, d.Status.Waiting, "")
			d.mustStart("01:01", "", "JobAlreadyActive") // its pod still does not run
		})
	}
}
