package leader

import (
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/coordinator/store/fleet/fleettest"
	"github.com/musterhq/muster/internal/model/spec"
)

func keyOf(f store.Family, name string) store.Key {
	return store.Key{Family: f, Namespace: "default", Name: name}
}

func webMeta(uid string) spec.Meta {
	return spec.Meta{Namespace: "default", Name: "web", UID: uid, CreateTime: time.Now()}
}

func template(policy spec.RestartPolicy) spec.PodTemplate {
	return spec.PodTemplate{Spec: spec.PodSpec{RestartPolicy: policy, Containers: []spec.Container{{Name: "c", Command: []string{"x"}}}}}
}

func (w *world) putCronJob() *spec.CronJob {
	j := &spec.CronJob{Meta: webMeta("cron"), Spec: spec.CronJobSpec{Schedule: "* * * * *"}}
	*j.Template() = template(spec.RestartNever)
	spec.DefaultCronJob(j)
	w.put(keyOf(store.CronJobs, "web"), j)
	return j
}

// putJob stores a Job, and returns its first pod.
func (w *world) putJob(s spec.JobSpec) *fleet.Pod {
	j := &spec.Job{Meta: webMeta("job"), Spec: s}
	spec.DefaultJob(j)
	w.put(store.KeyOf(j), j)
	time.Sleep(time.Second)
	return &fleettest.Pods(w.cache.View())[0]
}

func (w *world) jobStatus() *spec.JobStatus {
	st, _, _ := store.Get[*spec.JobStatus](w.cache.View(), keyOf(store.JobState, "web"))
	return st
}

// mustCount waits for the leader, but not for its periodic reconciliation, and compares the number
// of records.
func (w *world) mustCount(f store.Family, want int) {
	w.t.Helper()
	time.Sleep(1500 * time.Millisecond)
	if got := w.cache.View().Len(f); got != want {
		w.t.Fatalf("%d %s, want %d", got, f, want)
	}
}

func TestACronJobStartsOnTimeAndFollowsItsJobAtOnce(t *testing.T) {
	lead(t, 1, func(w *world) {
		w.putCronJob()
		time.Sleep(time.Until(time.Now().Truncate(time.Minute).Add(time.Minute)))
		w.mustCount(store.Pods, 1)
		w.finish(fleettest.Pods(w.cache.View())[0].Name, false)
		st, _, _ := store.Get[*spec.CronJobStatus](w.cache.View(), keyOf(store.CronJobState, "web"))
		if len(st.Active) > 0 || st.LastSuccessfulTime.IsZero() {
			t.Errorf("after the Job has finished, the status is %+v", st)
		}
	})
}

func TestADeletedJobStaysUntilItsCronJobHasStoredTheRun(t *testing.T) {
	lead(t, 1, func(w *world) {
		j := *w.putCronJob()
		j.Spec.SuccessfulJobsHistoryLimit = new(int32(0))
		j.Spec.JobTemplate.Spec.Completions = new(int32(0))
		w.put(keyOf(store.CronJobs, "web"), &j)
		allow := w.refuseWrites(store.CronJobState)
		time.Sleep(time.Until(time.Now().Truncate(time.Minute).Add(time.Minute + 20*time.Second)))
		allow()
		w.mustCount(store.Jobs, 0)
		if n := strings.Count(strings.Join(w.events(), "\n"), "Job completed"); n != 1 {
			t.Errorf("the Job has run %d times", n)
		}
	})
}

func TestOnlyAJobThatRunsOnAReadyNodeExcusesAMissedRun(t *testing.T) {
	initializing := spec.PodStatus{
		Phase: spec.PhasePending, InitContainers: []spec.ContainerStatus{{State: spec.ContainerState{Running: &spec.Running{}}}},
	}
	for _, status := range []spec.PodStatus{{Phase: spec.PhaseRunning}, initializing} {
		lead(t, 3, func(w *world) {
			j := *w.putCronJob()
			j.Spec.ConcurrencyPolicy = spec.ForbidConcurrent
			j.Template().Annotations = map[string]string{spec.AnnotationFailover: "stay"}
			w.put(keyOf(store.CronJobs, "web"), &j)
			mustMiss := func(want bool, when string) {
				time.Sleep(2 * time.Minute)
				if st, _, _ := store.Get[*spec.CronJobStatus](w.cache.View(), keyOf(store.CronJobState, "web")); st.MissedSince.IsZero() == want {
					t.Errorf("%s, the status is %+v", when, st)
				}
			}
			mustMiss(true, "before the pod starts")
			pod := fleettest.Pods(w.cache.View())[0]
			w.report(pod.Name, false, status)
			mustMiss(false, "while the pod runs")
			w.kill(pod.Node())
			mustMiss(true, "after the loss of the node")
		})
	}
}

func TestADaemonSetFollowsTheNodesAtOnce(t *testing.T) {
	lead(t, 1, func(w *world) {
		d := &spec.DaemonSet{Meta: webMeta("daemon"), Spec: spec.DaemonSetSpec{Template: template(spec.RestartAlways)}}
		spec.DefaultDaemonSet(d)
		w.put(keyOf(store.DaemonSets, "web"), d)
		w.put(infoKey("n1"), &spec.NodeInfo{MaxPods: 10, ShuttingDown: true})
		w.taint("n2", spec.Taint{Key: "k", Effect: spec.NoSchedule})
		w.put(infoKey("n2"), &spec.NodeInfo{MaxPods: 10})
		w.mustCount(store.Pods, 1)
		w.put(infoKey("n1"), &spec.NodeInfo{MaxPods: 10})
		w.mustCount(store.Pods, 2)
		w.taint("n2")
		w.mustCount(store.Pods, 3)
		w.put(infoKey("n3"), &spec.NodeInfo{}) // as with --no-pods
		w.mustCount(store.Pods, 3)
	})
}

func TestPodsWaitForTheirStoredTemplateAndFailedWritesAreRepeated(t *testing.T) {
	for _, refused := range []store.Family{store.DeployRevisions, store.Pods} {
		lead(t, 1, func(w *world) {
			allow := w.refuseWrites(refused)
			w.put(keyOf(store.Deployments, "web"), w.deployment(2, "a"))
			w.mustCount(store.Pods, 0)
			allow()
			w.mustCount(store.Pods, 2)
		})
	}
}

func TestADeletedPodStaysUntilItsJobHasStoredTheResult(t *testing.T) {
	lead(t, 1, func(w *world) {
		p := w.putJob(spec.JobSpec{Template: template(spec.RestartNever)})
		allow := w.refuseWrites(store.JobState)
		events := len(w.events())
		w.finish(p.Name, false)
		w.delete(p.Name)
		w.finish(p.Name, true)
		w.mustCount(store.Pods, 1)
		if early := w.events()[events:]; len(early) > 0 {
			t.Errorf("events before the status is stored: %q", early)
		}
		allow()
		w.mustCount(store.Pods, 0)
		w.mustHaveEvent("Completed")
	})
}

func TestAJobCountsTheRestartsOfAllContainersAndNamesTheFailure(t *testing.T) {
	lead(t, 1, func(w *world) {
		p := w.putJob(spec.JobSpec{Template: template(spec.RestartOnFailure), BackoffLimit: new(int32(2))})
		crashed := []spec.ContainerStatus{{Name: "c", Restarts: 1, Last: spec.ContainerState{Terminated: &spec.Terminated{ExitCode: 3}}}}
		for _, stopped := range []bool{false, true} {
			w.report(p.Name, stopped, spec.PodStatus{Phase: spec.PhaseRunning, InitContainers: crashed, Containers: crashed})
		}
		w.mustHaveEvent("BackoffLimitExceeded", p.Name+": container c exited with 3")
	})
}

func TestThePodsOfOneLostNodeCostAJobOneRetry(t *testing.T) {
	lead(t, 2, func(w *world) {
		w.lose(w.putJob(spec.JobSpec{Template: template(spec.RestartNever), Parallelism: new(int32(4))}).Node())
		if st := w.jobStatus(); st.Failed != 2 || st.Failures != 1 || st.Active != 4 {
			t.Errorf("the status is %+v", st)
		}
	})
}

func TestAStatefulSetLeavesAForeignPodAloneAndReplacesItsDeletedClaim(t *testing.T) {
	lead(t, 1, func(w *world) {
		w.pod("web-0", spec.Fenced)
		s := &spec.StatefulSet{Meta: webMeta("set")}
		s.Spec = spec.StatefulSetSpec{Replicas: 1, VolumeClaimTemplates: []spec.ClaimTemplate{{Name: "data"}}}
		spec.DefaultStatefulSet(s)
		w.put(keyOf(store.StatefulSets, "web"), s)
		w.mustCount(store.Claims, 1)
		w.mustHaveEvent("FailedCreate", "web-0 already exists")
		w.putClaim("data-web-0", spec.ReadWriteOnce, time.Now())
		if c, ok := fleet.LookupClaim(w.cache.View(), "default", "data-web-0"); !ok || c.Deleting() || w.getPod("web-0").Owner != nil {
			t.Errorf("the claim is %+v, and the pod's owner %v", c, w.getPod("web-0").Owner)
		}
	})
}
