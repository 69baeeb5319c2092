package workload

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// jobWorld simulates one Job.
type jobWorld struct {
	j       *spec.Job
	pods    []Pod
	now     time.Time
	expired bool
	events  []spec.Event
}

func newJobWorld(s spec.JobSpec) *jobWorld {
	if s.Template.Spec.RestartPolicy == "" {
		s.Template.Spec.RestartPolicy = spec.RestartNever
	}
	s.Template.Spec.Containers = []spec.Container{{Name: "main"}}
	j := &spec.Job{Meta: spec.Meta{Name: "work", UID: "j1"}, Spec: s}
	spec.DefaultJob(j)
	return &jobWorld{j: j, now: now}
}

func (w *jobWorld) exists(o spec.Object) bool {
	return slices.ContainsFunc(w.pods, func(p Pod) bool { return p.Name == o.ObjectMeta().Name })
}

// decide applies one decision. Without keepStatus, the leader fails before it writes the status.
func (w *jobWorld) decide(keepStatus bool) {
	out := Decide(w.j, Input{Pods: w.pods, Now: w.now, Exists: w.exists})
	for _, o := range out.Create {
		w.pods = append(w.pods, Pod{Pod: o.(*spec.Pod), Phase: spec.PhaseRunning, Node: "a"})
	}
	for _, p := range out.Delete {
		p.DeleteTime = w.now
	}
	w.expired = len(out.DeleteWorkloads) > 0
	if keepStatus {
		w.j = w.j.WithStatus(out.Status).(*spec.Job)
		w.events = append(w.events, out.Events...)
	}
}

// settle lets some time pass, decides, and removes the deleted pods.
func (w *jobWorld) settle(after time.Duration) {
	w.now = w.now.Add(after)
	for range 3 {
		w.decide(true)
		w.pods = slices.DeleteFunc(w.pods, func(p Pod) bool { return p.Deleting() })
	}
}

func (w *jobWorld) running() (all []*Pod) {
	for i, p := range w.pods {
		if !p.Phase.Final() {
			all = append(all, &w.pods[i])
		}
	}
	return all
}

func (w *jobWorld) must(t *testing.T, want string) {
	t.Helper()
	st := &w.j.Status
	got := fmt.Sprintf("%d running, %d succeeded, %d failed", len(w.running()), st.Succeeded, st.Failed)
	if end := st.Finished(); end != nil {
		got += ": " + end.Reason
	}
	if got != want {
		t.Fatalf("%s; want %s", got, want)
	}
}

func TestAJobRetriesWithAGrowingDelayUntilItsBackoffLimit(t *testing.T) {
	w := newJobWorld(spec.JobSpec{BackoffLimit: new(int32(2))})
	w.settle(0)
	for i, delay := range []time.Duration{10 * time.Second, 20 * time.Second} {
		w.running()[0].Phase = spec.PhaseFailed
		w.settle(0)
		w.settle(delay - 1)
		w.must(t, fmt.Sprintf("0 running, 0 succeeded, %d failed", i+1))
		w.settle(1)
	}
	w.running()[0].Phase = spec.PhaseFailed
	w.settle(0)
	w.must(t, "0 running, 0 succeeded, 3 failed: BackoffLimitExceeded")
}

func TestALostNodeCostsAJobOneRetryAndNoDelay(t *testing.T) {
	for limit, want := range []string{"0 running, 0 succeeded, 9 failed: BackoffLimitExceeded", "9 running, 0 succeeded, 9 failed"} {
		w := newJobWorld(spec.JobSpec{Parallelism: new(int32(9)), BackoffLimit: new(int32(limit))})
		w.settle(0)
		for _, p := range w.running() {
			p.Phase, p.LostWith = spec.PhaseFailed, "n1"
		}
		w.settle(0)
		w.must(t, want)
	}
}

func TestRestartsInPlaceCountAgainstTheBackoffLimit(t *testing.T) {
	w := newJobWorld(spec.JobSpec{Template: spec.PodTemplate{Spec: spec.PodSpec{RestartPolicy: spec.RestartOnFailure}}})
	w.settle(0)
	w.pods[0].Restarts = 5
	w.settle(0)
	w.must(t, "1 running, 0 succeeded, 0 failed")
	w.pods[0].Restarts = 6
	w.decide(true)
	w.must(t, "1 running, 0 succeeded, 1 failed") // the Job fails only when its pod has stopped
	w.settle(0)
	w.must(t, "0 running, 0 succeeded, 1 failed: BackoffLimitExceeded")
}

func TestSuspensionStopsThePodsAndRestartsTheDeadline(t *testing.T) {
	w := newJobWorld(spec.JobSpec{ActiveDeadline: new(time.Minute)})
	w.settle(0)
	w.j.Spec.Suspend = true
	w.settle(time.Hour)
	w.must(t, "0 running, 0 succeeded, 0 failed")
	w.j.Spec.Suspend = false
	w.settle(0)
	w.settle(59 * time.Second)
	w.must(t, "1 running, 0 succeeded, 0 failed")
	w.settle(time.Second)
	w.must(t, "0 running, 0 succeeded, 1 failed: DeadlineExceeded")
}

func TestAJobRepeatsADeletionThatWasNotWritten(t *testing.T) {
	w := newJobWorld(spec.JobSpec{})
	w.settle(0)
	w.j.Spec.Suspend = true
	w.decide(true)
	w.decide(true)
	w.pods[0].DeleteTime = time.Time{}
	w.settle(0)
	w.must(t, "0 running, 0 succeeded, 0 failed")
}

func TestAWorkQueueEndsAfterTheFirstSuccessAndExpiresNotAtOnce(t *testing.T) {
	w := newJobWorld(spec.JobSpec{Parallelism: new(int32(2)), TTLAfterFinished: new(time.Duration(0))})
	w.settle(0)
	w.pods[0].Phase = spec.PhaseSucceeded
	w.settle(0)
	w.must(t, "1 running, 1 succeeded, 0 failed")
	w.pods[1].Phase = spec.PhaseSucceeded
	w.settle(0)
	if w.expired {
		t.Error("the Job is deleted before a client can see its result")
	}
	w.must(t, "0 running, 2 succeeded, 0 failed: CompletionsReached")
	w.settle(minTTL)
	if !w.expired {
		t.Error("the Job stays")
	}
}

func TestIndexesHaveKubernetesForm(t *testing.T) {
	const text = "0-2,4,6,7,9-11"
	if got := formatIndexes(parseIndexes(text, 12)); got != text {
		t.Errorf("got %q, want %q", got, text)
	}
}

// runCron decides at the given minutes after midnight UTC, and returns the changes. No Job ever
// finishes.
func runCron(s spec.CronJobSpec, keepStatus bool, minutes ...float64) string {
	start := time.Date(2026, 7, 1, 0, 0, 0, 0, time.UTC)
	j := &spec.CronJob{Meta: spec.Meta{Name: "tick", CreateTime: start}, Spec: s}
	spec.DefaultCronJob(j)
	var jobs []spec.Workload
	var changes []string
	note := func(sign string, m *spec.Meta) {
		at, _ := time.Parse(time.RFC3339, m.Annotations[spec.AnnotationScheduledTime])
		changes = append(changes, fmt.Sprint(sign, at.Sub(start).Minutes()))
	}
	for _, minute := range minutes {
		for range 3 {
			at := start.Add(time.Duration(minute * float64(time.Minute)))
			out := Decide(j, Input{Owned: jobs, Now: at, Exists: nameIsFree})
			for _, o := range out.Create {
				o.ObjectMeta().CreateTime, jobs = at, append(jobs, o.(*spec.Job))
				note("+", o.ObjectMeta())
			}
			for _, old := range out.DeleteWorkloads {
				jobs = slices.DeleteFunc(jobs, func(w spec.Workload) bool { return w == old })
				note("-", old.ObjectMeta())
			}
			if keepStatus || len(out.Create) == 0 {
				j = j.WithStatus(out.Status).(*spec.CronJob)
			}
		}
	}
	return strings.Join(changes, " ")
}

func nameIsFree(spec.Object) bool { return false }

func TestACronJobCreatesEachDueJobOnceEvenIfItsStatusIsLost(t *testing.T) {
	const each = "* * * * *"
	for _, tc := range []struct {
		spec    spec.CronJobSpec
		minutes []float64
		want    string
	}{
		{spec.CronJobSpec{Schedule: each}, []float64{0.5, 1, 1.5, 2.9, 7.1}, "+1 +2 +7"},
		{spec.CronJobSpec{Schedule: each, ConcurrencyPolicy: spec.ForbidConcurrent}, []float64{1, 2}, "+1"},
		{spec.CronJobSpec{Schedule: each, ConcurrencyPolicy: spec.ReplaceConcurrent}, []float64{1, 2}, "+1 -1 +2"},
		{spec.CronJobSpec{Schedule: each, StartingDeadline: new(10 * time.Second)}, []float64{1.5, 2.1}, "+2"},
		{spec.CronJobSpec{Schedule: each, Suspend: true}, []float64{1}, ""},
		{spec.CronJobSpec{Schedule: "0 3 * * *", TimeZone: "Europe/Berlin"}, []float64{59, 60, 180}, "+60"},
		{spec.CronJobSpec{Schedule: "0 0 30 2 *"}, []float64{1e6}, ""},
	} {
		for _, keepStatus := range []bool{true, false} {
			if got := runCron(tc.spec, keepStatus, tc.minutes...); got != tc.want {
				t.Errorf("%+v, with status %t: %q, want %q", tc.spec, keepStatus, got, tc.want)
			}
		}
	}
}

func TestACronJobKeepsOnlyItsNewestFinishedJobs(t *testing.T) {
	j := &spec.CronJob{Spec: spec.CronJobSpec{Suspend: true}}
	spec.DefaultCronJob(j)
	var jobs []spec.Workload
	for i, end := range []string{spec.JobComplete, spec.JobFailed, spec.JobComplete, spec.JobFailed, spec.JobComplete, spec.JobComplete} {
		job := &spec.Job{Meta: spec.Meta{Name: fmt.Sprint(i), CreateTime: now.Add(time.Duration(i))}}
		job.Status.Conditions = []spec.Condition{{Type: end, Status: spec.ConditionTrue}}
		jobs = append(jobs, job)
	}
	if got := Decide(j, Input{Owned: jobs, Now: now}).DeleteWorkloads; !slices.Equal(got, []spec.Workload{jobs[1], jobs[0]}) {
		t.Errorf("deletes %v, want the Jobs 1 and 0", got)
	}
}

func TestAJobsDelayDoublesUpToSixMinutesAndASuccessResetsIt(t *testing.T) {
	w := newJobWorld(spec.JobSpec{Completions: new(int32(2)), BackoffLimit: new(int32(1000))})
	w.settle(0)
	for range 2 {
		want := 10 * time.Second
		for failure := range 70 { // enough to overflow a shift
			w.running()[0].Phase = spec.PhaseFailed
			w.settle(0)
			if got := Decide(w.j, Input{Pods: w.pods, Now: w.now, Exists: w.exists}).Recheck.Sub(w.now); got != want {
				t.Fatalf("failure %d: the delay is %v, want %v", failure+1, got, want)
			}
			w.settle(want)
			want = min(2*want, 6*time.Minute)
		}
		w.running()[0].Phase = spec.PhaseSucceeded
		w.settle(0)
	}
}

func TestAJobKeepsOnlyItsNewestFinishedPods(t *testing.T) {
	for _, phase := range []spec.Phase{spec.PhaseSucceeded, spec.PhaseFailed} {
		w := newJobWorld(spec.JobSpec{Parallelism: new(int32(maxFinishedPods + 2))})
		w.settle(0)
		for _, p := range w.running() {
			p.Phase = phase
		}
		slices.Reverse(w.pods)
		w.settle(0)
		if oldest := labelNumber(slices.MinFunc(w.pods, byPodNumber), spec.LabelJobPod); len(w.pods) != maxFinishedPods || oldest != 2 {
			t.Errorf("%s: %d pods are left, from number %d", phase, len(w.pods), oldest)
		}
	}
}

func TestAJobKeepsItsFirstOutcomeAfterItsDeadline(t *testing.T) {
	for phase, want := range map[spec.Phase]string{
		spec.PhaseSucceeded: "0 running, 1 succeeded, 0 failed: CompletionsReached",
		spec.PhaseFailed:    "0 running, 0 succeeded, 1 failed: BackoffLimitExceeded",
	} {
		w := newJobWorld(spec.JobSpec{ActiveDeadline: new(time.Minute), BackoffLimit: new(int32(0)), TTLAfterFinished: new(time.Hour)})
		w.settle(0)
		w.pods[0].Phase = phase
		w.settle(time.Hour)
		w.settle(time.Hour - 1)
		w.must(t, want)
		if end := w.j.Status.CompletionTime; end.IsZero() != (phase == spec.PhaseFailed) || w.expired {
			t.Errorf("%s: completed at %v, expired: %t", phase, end, w.expired)
		}
	}
}

func TestTheSuspendedConditionFollowsTheJobAndStoppedPodsAreNoFailures(t *testing.T) {
	w := newJobWorld(spec.JobSpec{})
	w.settle(0)
	for _, suspend := range []bool{true, false, true} {
		w.j.Spec.Suspend = suspend
		w.decide(false)
		w.settle(0)
		was := slices.Clone(w.j.Status.Conditions)
		w.settle(time.Hour)
		if st := &w.j.Status; (st.Holds(spec.JobSuspended) != nil) != suspend || st.Failed > 0 || !slices.Equal(st.Conditions, was) {
			t.Errorf("suspend %t: the status is %+v", suspend, st)
		}
	}
}

func TestAJobSkipsTakenNamesAndTellsEachPodItsIndex(t *testing.T) {
	w := newJobWorld(spec.JobSpec{Completions: new(int32(2)), Parallelism: new(int32(2)), Indexed: true})
	w.decide(false) // its pods now count as those of another owner
	created := Decide(w.j, Input{Now: now, Exists: w.exists}).Create
	for i, index := range []string{"0", "1"} {
		p := created[i].(*spec.Pod)
		env := p.Spec.Containers[0].Env
		if w.exists(p) || p.Spec.Hostname != "work-"+index || len(env) != 1 || env[0].Value != index {
			t.Errorf("pod %s has the host name %q and the variables %v", p.Name, p.Spec.Hostname, env)
		}
	}
}

func TestACronJobIgnoresAScheduledTimeInTheFuture(t *testing.T) {
	j := &spec.CronJob{Meta: spec.Meta{CreateTime: now}, Spec: spec.CronJobSpec{Schedule: "* * * * *"}}
	spec.DefaultCronJob(j)
	edited := &spec.Job{Meta: spec.Meta{CreateTime: now, Annotations: map[string]string{spec.AnnotationScheduledTime: "2100-01-01T00:00:00Z"}}}
	if out := Decide(j, Input{Owned: []spec.Workload{edited}, Now: now.Add(time.Minute), Exists: nameIsFree}); len(out.Create) != 1 {
		t.Errorf("it creates %d Jobs, want 1", len(out.Create))
	}
}

func TestADeletedCronJobIsRemovedAfterItsJobs(t *testing.T) {
	j := &spec.CronJob{Meta: spec.Meta{DeleteTime: now}}
	jobs := []spec.Workload{&spec.Job{}, &spec.Job{Meta: j.Meta}}
	if out := Decide(j, Input{Owned: jobs}); out.Remove || !slices.Equal(out.DeleteWorkloads, jobs[:1]) {
		t.Errorf("with Jobs: %+v", out)
	}
	if !Decide(j, Input{}).Remove {
		t.Error("it stays without Jobs")
	}
}
