package workloads

import (
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

var (
	jobAddsPod         = newSituation("rule 2: a Job adds a pod")
	workStarts         = newSituation("rule 2: the pod of a Job starts")
	workRepeats        = newSituation("rule 2: work runs again because its result was lost")
	jobEnds            = newSituation("rule 2: a Job ends")
	successDuringGrace = newSituation("rule 2: a pod succeeds during its grace period")
	runStarts          = newSituation("rule 2: a CronJob starts a run")
	exclusiveRunStarts = newSituation("rule 2: a CronJob starts a run that must not overlap another")
)

// workRule keeps the true record of the work that was due, and of the work that has succeeded. A
// restore does not erase it.
type workRule struct {
	*world
	successes []*success
	runs      []*run
	// observed is the app as a leader has last seen it.
	observed spec.Workload
}

type success struct {
	// job and pod are UIDs. index is empty unless the Job is indexed.
	job, pod, index string
	time            time.Time
	// unknown is true if the result was lost with its node, or by a restore.
	unknown bool
}

// run is a time that matched the schedule that the CronJob had at that time.
type run struct {
	time    time.Time
	started bool
	// explained is true once rule 4 needs no more events about the run.
	explained bool
}

func (r *workRule) podSucceeded(p *pod) *success {
	s := &success{job: p.Owner.UID, pod: p.UID, index: p.Labels[spec.LabelCompletionIndex], time: r.now}
	r.successes = append(r.successes, s)
	if p.Deleting() {
		r.exercised[successDuringGrace]++
	}
	return s
}

func (r *workRule) restored() {
	for _, s := range r.successes {
		reported := slices.ContainsFunc(r.pods, func(p *pod) bool { return p.UID == s.pod && p.phase == spec.PhaseSucceeded })
		s.unknown = s.unknown || s.time.After(r.snapshot.time) && !reported
	}
	for _, due := range r.runs {
		due.explained = true // the restored CronJob may have another schedule
	}
}

// successesOf returns all successes of a Job, and those that muster can know.
func (r *workRule) successesOf(job *spec.Job) (all, known []*success) {
	all = filter(r.successes, func(s *success) bool { return s.job == job.UID })
	return all, filter(all, func(s *success) bool { return !s.unknown })
}

// noteDueRuns adds the runs from now until the given time. Until a leader has seen an edit, either
// schedule may apply.
func (r *workRule) noteDueRuns(until time.Time) {
	for at := r.now.Truncate(time.Minute).Add(time.Minute); !at.After(until); at = at.Add(time.Minute) {
		stored, observed := scheduled(r.app(), at), scheduled(r.observed, at)
		if stored || observed {
			r.runs = append(r.runs, &run{time: at, explained: stored != observed})
		}
	}
}

func scheduled(o spec.Workload, at time.Time) bool {
	cronJob, ok := o.(*spec.CronJob)
	return ok && (at.Minute()+zoneOffsets[cronJob.Spec.TimeZone])%periods[cronJob.Spec.Schedule] == 0
}

// creates judges an object that its owner is about to create.
func (r *workRule) creates(owner spec.Workload, o spec.Object) {
	switch owner := owner.(type) {
	case *spec.CronJob:
		r.startsRun(owner, o.(*spec.Job))
	case *spec.Job:
		_, known := r.successesOf(owner)
		unfinished := count(r.podsOf(owner), func(p *pod) bool { return !p.phase.Final() && !p.stopped && p.machine != nil })
		r.require(jobAddsPod, !owner.Spec.Suspend && !hasOutcome(owner), "%s is suspended or finished", owner.Name)
		r.require(jobAddsPod, unfinished < int(*owner.Spec.Parallelism), "%s already has %d", owner.Name, unfinished)
		r.require(jobAddsPod, !enough(owner, known), "the work of %s is done", owner.Name)
	}
}

// enough reports whether the successes complete a Job.
func enough(job *spec.Job, successes []*success) bool {
	if job.Spec.Completions == nil {
		return len(successes) > 0
	}
	return len(successes) >= int(*job.Spec.Completions)
}

func (r *workRule) podStarts(p *pod) {
	job, ok := r.workload(p.Owner.Name).(*spec.Job)
	if !ok || job.Spec.Completions == nil {
		return
	}
	index := p.Labels[spec.LabelCompletionIndex]
	needed := int(*job.Spec.Completions)
	if job.Spec.Indexed {
		needed = 1
	}
	sameWork := func(s *success) bool { return s.index == index }
	running := count(r.podsOf(job), func(other *pod) bool { return other.runs() && other.Labels[spec.LabelCompletionIndex] == index })
	all, known := r.successesOf(job)
	done := count(known, sameWork)
	r.require(workStarts, done+running < needed, "%s repeats work: of %d, %d have succeeded and %d run", p.Name, needed, done, running)
	if really := count(all, sameWork); really > done && really+running >= needed {
		lost := find(all, func(s *success) bool { return s.unknown && sameWork(s) })
		warns := func(m message) bool {
			return m.about == job.Name && m.warning && !m.time.Before(lost.time) && strings.Contains(m.text, "succeeded")
		}
		r.require(workRepeats, slices.ContainsFunc(r.messages, warns), "%s starts without a warning", p.Name)
	}
}

// hasOutcome reports whether a Job is complete or bound to fail. As in Kubernetes, a later success
// changes nothing.
func hasOutcome(job *spec.Job) bool {
	return job.Status.Finished() != nil || job.Status.Holds(spec.JobFailureTarget) != nil
}

func (r *workRule) statusChanged(before, after spec.Workload) {
	job, ok := after.(*spec.Job)
	if !ok || !hasOutcome(job) || hasOutcome(before.(*spec.Job)) {
		return
	}
	_, known := r.successesOf(job)
	r.require(jobEnds, int(job.Status.Succeeded) == len(known), "%s counts %d successes, want %d", job.Name, job.Status.Succeeded, len(known))
	if job.Status.Holds(spec.JobComplete) != nil {
		r.require(jobEnds, enough(job, known) && !slices.ContainsFunc(r.podsOf(job), (*pod).runs), "%s is complete too early", job.Name)
	} else if job.Spec.Completions != nil {
		r.require(jobEnds, !enough(job, known), "%s fails although its work is done", job.Name)
	}
}

func (r *workRule) startsRun(cronJob *spec.CronJob, job *spec.Job) {
	at, _ := time.Parse(time.RFC3339, job.Annotations[spec.AnnotationScheduledTime])
	i := slices.IndexFunc(r.runs, func(due *run) bool { return due.time.Equal(at) })
	r.require(runStarts, i >= 0, "no run was due at %v", at)
	if i < 0 {
		return
	}
	s := &cronJob.Spec
	r.require(runStarts, !r.runs[i].started, "the run of %v has started before", at)
	r.require(runStarts, !s.Suspend, "it is suspended")
	r.require(runStarts, s.StartingDeadline == nil || r.now.Sub(at) <= *s.StartingDeadline, "the run of %v is too late", at)
	r.runs[i].started = true
	if s.ConcurrencyPolicy == spec.AllowConcurrent {
		return
	}
	for _, other := range r.jobsOf(cronJob) {
		mayRun := count(r.podsOf(other), func(p *pod) bool { return p.phase == spec.PhaseRunning && !p.stopped })
		r.require(exclusiveRunStarts, mayRun == 0, "%s may still run", other.ObjectMeta().Name)
	}
}
