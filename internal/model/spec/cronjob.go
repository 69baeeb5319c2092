package spec

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/robfig/cron/v3"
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
	// StartingDeadline is how late a run may start. Nil means until the next run is due.
	StartingDeadline *time.Duration
	// Suspend creates no more Jobs. Running Jobs go on.
	Suspend bool
	// These limit the finished Jobs that are kept. They default to 3 and 1.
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

// The concurrency policies: run both (the default), wait for the earlier Job, or delete it.
const (
	AllowConcurrent   ConcurrencyPolicy = "Allow"
	ForbidConcurrent  ConcurrencyPolicy = "Forbid"
	ReplaceConcurrent ConcurrencyPolicy = "Replace"
)

// CronJobStatus is the observed state of a CronJob. The leader writes it.
type CronJobStatus struct {
	// Active has the sorted names of the Jobs that have not finished.
	Active []string
	// LastScheduleTime is when the latest Job was due. LastSuccessfulTime is when a Job last completed.
	LastScheduleTime, LastSuccessfulTime time.Time
	// Waiting says what blocks the CronJob and how to end that, or is empty.
	Waiting string
	// ObservedSchedule is the schedule and time zone that the leader has last seen.
	ObservedSchedule string
	// SkippedUntil is the time of the last skipped run or change of the schedule. Only later runs can start.
	SkippedUntil time.Time
	// MissedSince is since when runs are due without the start of a pod. It is zero during a suspension, and while a Job runs.
	MissedSince time.Time
}

// AnnotationScheduledTime has the time at which a CronJob's Job was due, in RFC 3339.
const AnnotationScheduledTime = "batch.kubernetes.io/cronjob-scheduled-timestamp"

// maxCronJobName leaves room for the suffix of a Job's name. The value is Kubernetes'.
const maxCronJobName = 52

// NewJob returns a Job from the template, without an owner and without defaults.
func (j *CronJob) NewJob(name string) *Job {
	t := &j.Spec.JobTemplate
	job := &Job{Meta: Meta{Namespace: j.Namespace, Name: name, Labels: t.Labels, Annotations: map[string]string{}}, Spec: t.Spec}
	maps.Copy(job.Annotations, t.Annotations)
	job.Spec.Template.Spec = t.Spec.Template.Spec.Clone()
	return job
}

// Timetable returns a function that finds the first time of the schedule after t. That time is zero if there is none within five years,
// or if the spec is invalid.
//
// A schedule with a fixed hour and minute is due when the clock first reaches or passes its time, so it runs once when the clocks change.
func (s *CronJobSpec) Timetable() func(t time.Time) time.Time {
	schedule, err := s.parse()
	zone, zoneErr := time.LoadLocation(s.TimeZone)
	if err != nil || zoneErr != nil {
		return func(time.Time) time.Time { return time.Time{} }
	}
	if strings.HasPrefix(s.Schedule, "@every") {
		return func(t time.Time) time.Time { return schedule.Next(t.In(zone)) }
	}
	if intervalSchedule.MatchString(s.Schedule) {
		return func(t time.Time) time.Time { return nextReading(schedule, t.Add(time.Second).In(zone)) }
	}
	return func(t time.Time) time.Time {
		for clock := schedule.Next(readClock(t, zone)); !clock.IsZero(); clock = schedule.Next(clock) {
			if at := firstReach(clock, zone); at.After(t) {
				return at.In(zone)
			}
		}
		return time.Time{}
	}
}

// readClock returns what the clock of a zone shows at t. The reading is written as UTC, in which each one exists once.
func readClock(t time.Time, zone *time.Location) time.Time {
	_, east := t.In(zone).Zone()
	return t.UTC().Add(time.Duration(east) * time.Second)
}

// firstReach returns when the clock of a zone first reaches or passes a reading.
func firstReach(clock time.Time, zone *time.Location) time.Time {
	offset := func(t time.Time) time.Duration { return readClock(t, zone).Sub(t) }
	at := clock.Add(-max(offset(clock.Add(-Day)), offset(clock.Add(Day))))
	for readClock(at, zone).Before(clock) {
		at = at.Add(time.Minute)
	}
	return at
}

// nextReading returns the first time, from the second of t on, at which the clock of t's zone matches the schedule. It searches each
// period between two changes of the clock on its own, because the library errs after a change that is not by one hour.
func nextReading(schedule cron.Schedule, t time.Time) time.Time {
	for {
		next := schedule.Next(t.Add(-time.Second).In(time.FixedZone(t.Zone())))
		_, change := t.ZoneBounds()
		if !change.IsZero() && !change.After(t) { // ZoneBounds does this on the last day of a leap year
			change = t.Add(time.Hour)
		}
		if change.IsZero() || next.Before(change) { // also if next is zero
			return next.In(t.Location())
		}
		t = change
	}
}

var (
	// intervalSchedule matches the schedules whose minute or hour is not fixed.
	intervalSchedule = regexp.MustCompile(`^@hourly|^\s*(\S+\s+)?\S*[*?]`)
	// untilSeven matches the weekday 7, or a range that ends with it. The groups are the first day and the step.
	untilSeven = regexp.MustCompile(`^(?:0?(\w+)-)?0?7(?:/(\d\d?))?$`)
)

// replaceWeekdaySeven rewrites a schedule for the parser, which knows Sunday only as 0.
func replaceWeekdaySeven(schedule string) string {
	fields := strings.Fields(schedule)
	if len(fields) != 5 {
		return schedule
	}
	names := strings.Fields("0 1 2 3 4 5 6 7 sun mon tue wed thu fri sat")
	parts := strings.Split(fields[4], ",")
	for i, part := range parts {
		match := untilSeven.FindStringSubmatch(strings.ToLower(part))
		if match == nil {
			continue
		}
		first := slices.Index(names, cmp.Or(match[1], "7")) % 8
		step, _ := strconv.Atoi(cmp.Or(match[2], "1"))
		if first < 0 || step == 0 {
			continue // the parser refuses it
		}
		parts[i] = names[first%7]
		for day := first + step; day <= 7; day += step {
			parts[i] += "," + names[day%7]
		}
	}
	fields[4] = strings.Join(parts, ",")
	return strings.Join(fields, " ")
}

// parse uses the same library as Kubernetes.
func (s *CronJobSpec) parse() (cron.Schedule, error) {
	if strings.Contains(s.Schedule, "TZ") {
		return nil, errors.New("cannot use TZ or CRON_TZ in schedule, use timeZone field instead")
	}
	schedule, err := cron.ParseStandard(replaceWeekdaySeven(s.Schedule))
	if every, ok := schedule.(cron.ConstantDelaySchedule); ok && every.Delay < time.Minute {
		return nil, errors.New("must not run more often than once a minute") // a Job is named after its minute
	}
	if f, ok := schedule.(*cron.SpecSchedule); ok && min(f.Minute, f.Hour, f.Dom, f.Month, f.Dow) == 0 {
		return nil, errors.New("a field has no value")
	}
	return schedule, err
}

// DefaultCronJob is like DefaultPod, for a CronJob and its pod template.
func DefaultCronJob(j *CronJob) []FieldError {
	j.Namespace = cmp.Or(j.Namespace, "default")
	s := &j.Spec
	s.ConcurrencyPolicy = cmp.Or(s.ConcurrencyPolicy, AllowConcurrent)
	s.SuccessfulJobsHistoryLimit = cmp.Or(s.SuccessfulJobsHistoryLimit, new(int32(3)))
	s.FailedJobsHistoryLimit = cmp.Or(s.FailedJobsHistoryLimit, new(int32(1)))
	return defaultTemplate("spec.jobTemplate.spec.template", j.Template())
}

// ValidateCronJob validates a CronJob after defaulting.
func ValidateCronJob(j *CronJob, opts Options) []FieldError {
	c := jobChecker{&checker{opts: opts}}
	s := &j.Spec
	c.meta(&j.Meta, true)
	if len(j.Name) > maxCronJobName {
		c.add("metadata.name", Invalid, j.Name, fmt.Sprintf("must be no more than %d characters", maxCronJobName))
	}
	c.jobSpec("spec.jobTemplate.spec", &j.Meta, j.Name+"-30000000", &s.JobTemplate.Spec)
	c.labels("spec.jobTemplate.metadata.labels", s.JobTemplate.Labels)
	c.annotations("spec.jobTemplate.metadata.annotations", s.JobTemplate.Annotations)
	validateSchedule(c.checker, s, "no Job will run")
	c.oneOf("spec.concurrencyPolicy", string(s.ConcurrencyPolicy),
		string(AllowConcurrent), string(ForbidConcurrent), string(ReplaceConcurrent))
	c.optionalSeconds("spec.startingDeadlineSeconds", s.StartingDeadline)
	c.optionalCount("spec.successfulJobsHistoryLimit", s.SuccessfulJobsHistoryLimit)
	c.optionalCount("spec.failedJobsHistoryLimit", s.FailedJobsHistoryLimit)
	if isZero(s.StartingDeadline) {
		c.warn("spec.startingDeadlineSeconds", "with 0, each run is too late, so no Job will run")
	}
	job := &s.JobTemplate.Spec
	if isZero(job.ActiveDeadline) {
		c.warn("spec.jobTemplate.spec.activeDeadlineSeconds", "with 0, each Job fails before it starts a pod")
	}
	if isZero(job.Parallelism) {
		c.warn("spec.jobTemplate.spec.parallelism", "with 0, no Job will start a pod")
	}
	if job.Suspend {
		c.warn("spec.jobTemplate.spec.suspend", "each Job is created suspended, and starts no pod. To pause the schedule, use spec.suspend")
	}
	return c.errs
}

// validateSchedule validates a schedule and its time zone. never is the consequence of a date that does not exist.
func validateSchedule(c *checker, s *CronJobSpec, never string) {
	if schedule, err := s.parse(); s.Schedule == "" {
		c.add("spec.schedule", Required, nil, "")
	} else if err != nil {
		c.add("spec.schedule", Invalid, s.Schedule, err.Error())
	} else if schedule.Next(time.Unix(0, 0).UTC()).IsZero() {
		c.warn("spec.schedule", "this date does not exist, so "+never)
	}
	validateTimeZone(c, "spec.timeZone", s.TimeZone)
}

func validateTimeZone(c *checker, at, name string) (valid bool) {
	if _, err := time.LoadLocation(name); err != nil || strings.EqualFold(name, "Local") {
		c.add(at, Invalid, name, `must be a name from the tz database, such as "Europe/Berlin"`)
		return false
	}
	return true
}

func isZero[T int32 | time.Duration](n *T) bool { return n != nil && *n == 0 }
