package facts

import (
	"fmt"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

var (
	badLiveness = spec.PodStatus{Phase: spec.PhaseRunning, Conditions: []spec.Condition{
		{Type: spec.ConditionReady, Status: spec.ConditionTrue}, {Type: spec.ConditionProbeErrored, Status: spec.ConditionTrue},
	}}
	badReadiness = spec.PodStatus{Phase: spec.PhaseRunning, Conditions: []spec.Condition{
		{Type: spec.ConditionProbeErrored, Status: spec.ConditionTrue, Reason: spec.ReasonProbeBlocksReadiness},
	}}
)

// pastDeadline is longer than the progress deadline of a StatefulSet or DaemonSet.
const pastDeadline = 11 * time.Minute

// setOwnedPod writes a pod of a workload. If status is nil, it deletes the pod. The pod's template
// has the name revision.
func (f *fixture) setOwnedPod(kind, owner, name, node, revision string, status *spec.PodStatus) {
	if status == nil {
		f.put(store.Pods, name, nil)
		return
	}
	pod := &spec.Pod{Meta: meta(name), Spec: &spec.PodSpec{RestartPolicy: spec.RestartAlways, NodeName: node}}
	pod.Owner = &spec.OwnerRef{Kind: kind, Name: owner, UID: owner}
	pod.Labels = map[string]string{spec.LabelControllerRevision: revision}
	pod.CreateTime = time.Now()
	f.put(store.Pods, name, pod)
	epoch := f.put(store.Bindings, name, &spec.Binding{UID: name, Node: node})
	f.put(store.PodStatuses, name, &spec.ReportedStatus{UID: name, Epoch: epoch, Status: *status})
}

func (f *fixture) addNode(name string) {
	f.put(store.NodeInfo, name, &spec.NodeInfo{Address: "host-" + name, MaxPods: 10})
	f.setLost(name, false)
}

// setDaemons writes the DaemonSet logs, and its pod for each node. A nil status means that the node
// has no pod.
func (f *fixture) setDaemons(pods map[string]*spec.PodStatus) {
	f.put(store.DaemonSets, "logs", &spec.DaemonSet{Meta: meta("logs")})
	counts := &spec.DaemonSetStatus{DesiredNumberScheduled: int32(len(pods)), UpdatedNumberScheduled: int32(len(pods))}
	for node, status := range pods {
		f.addNode(node)
		f.setOwnedPod(spec.KindDaemonSet, "logs", "logs-"+node, node, "", status)
		if status != nil && status.Ready() {
			counts.NumberReady++
		}
	}
	f.put(store.DaemonSetState, "logs", counts)
}

// setNewPod adds the pod of a new template to web, whose old pod stays ready.
func (f *fixture) setNewPod(status spec.PodStatus) {
	f.setOwnedPod(spec.KindDeployment, "web", "web-new", "n2", "", &status)
}

func (f *fixture) exceedDeadline(readyPods int32) {
	f.put(store.DeployState, "web", &spec.DeploymentStatus{
		Ready: readyPods, Conditions: []spec.Condition{{Reason: spec.ReasonProgressDeadlineExceeded}},
	})
}

// runWithTakeovers is like run, but the leader changes every 40 s.
func (f *fixture) runWithTakeovers(d time.Duration) {
	for range d / (40 * time.Second) {
		f.run(40 * time.Second)
		f.takeOver(0)
	}
}

func TestAProbeThatCannotRunIsOneAlertForItsWorkload(t *testing.T) {
	inCluster(t, "a liveness probe", func(f *fixture) {
		f.setPod("web-1", "n1", badLiveness)
		f.setPod("web-2", "n2", badLiveness)
		f.expect(64*time.Second, "")
		f.expect(3*time.Second, "+ProbeErrored", "severity:warning", "workload:web", "cause of web-1")
		f.expect(someMinutes, "")
	})
	inCluster(t, "a readiness probe of the only pod", func(f *fixture) {
		f.setPod("web-1", "n1", badReadiness)
		f.expect(someMinutes, "+ProbeErrored", "severity:critical")
	})
	inCluster(t, "it does not hide an outage with another cause", func(f *fixture) {
		f.setPod("web-1", "n1", spec.PodStatus{Phase: spec.PhaseRunning, Conditions: badLiveness.Conditions[1:]})
		f.expect(70*time.Second, "+ProbeErrored", "severity:warning")
		f.expect(someMinutes, "+WorkloadUnavailable")
	})
	inCluster(t, "its node is lost before the alert", func(f *fixture) {
		f.setPod("web-1", "n1", badLiveness)
		f.run(30 * time.Second)
		f.setLost("n1", true)
		f.expect(someMinutes, "+NodeLost")
	})
	inCluster(t, "the loss of its node is no recovery", func(f *fixture) {
		f.setPod("web-1", "n1", badLiveness)
		f.expect(70*time.Second, "+ProbeErrored")
		f.setLost("n1", true)
		f.expect(someMinutes, "+NodeLost")
	})
	inCluster(t, "a pod without an owner, until it is muted", func(f *fixture) {
		pod := spec.Pod{Meta: meta("bare"), Spec: &spec.PodSpec{RestartPolicy: spec.RestartAlways}}
		f.put(store.Pods, "bare", new(pod))
		epoch := f.put(store.Bindings, "bare", &spec.Binding{UID: "bare", Node: "n1"})
		f.put(store.PodStatuses, "bare", &spec.ReportedStatus{UID: "bare", Epoch: epoch, Status: badLiveness})
		f.expect(70*time.Second, "+ProbeErrored", "kind:Pod")
		pod.Annotations = off
		f.put(store.Pods, "bare", &pod)
		f.expect(someMinutes, "-ProbeErrored", "turned off")
	})
}

func TestAReadyNodeWithoutItsDaemonPodIsOneAlert(t *testing.T) {
	for name, status := range map[string]*spec.PodStatus{"unready": &unready, "failed": {Phase: spec.PhaseFailed}, "missing": nil} {
		inCluster(t, name, func(f *fixture) {
			f.setDaemons(map[string]*spec.PodStatus{"n1": &ready, "n2": status, "n3": status})
			f.expect(149*time.Second, "")
			f.expect(3*time.Second, "+DaemonSetPodNotReady", "severity:warning", "workload:logs", "on node n2 and 1 more")
			f.setDaemons(map[string]*spec.PodStatus{"n1": &ready, "n2": &ready, "n3": status})
			f.expect(time.Minute, "")
			f.setDaemons(map[string]*spec.PodStatus{"n1": &ready, "n2": &ready, "n3": &ready})
			f.expect(31*time.Second, "-DaemonSetPodNotReady")
		})
	}
	inCluster(t, "a pod that is replaced again and again", func(f *fixture) {
		for range 15 {
			f.setDaemons(map[string]*spec.PodStatus{"n1": &ready, "n2": nil})
			f.run(time.Second)
			f.setDaemons(map[string]*spec.PodStatus{"n1": &ready, "n2": &unready})
			f.run(10 * time.Second)
		}
		f.expect(0, "+DaemonSetPodNotReady")
	})
}

func TestDaemonPodsWithAnotherAlertOrAPlannedAbsenceAreNotReported(t *testing.T) {
	testenv.Slow(t, "takes too many steps for the race detector")
	for want, pods := range map[string]map[string]*spec.PodStatus{
		"+PodCrashLooping":     {"n1": &ready, "n2": &crashing},
		"+ProbeErrored":        {"n1": &ready, "n2": &badReadiness},
		"+WorkloadUnavailable": {"n1": &unready, "n2": &unready},
	} {
		inCluster(t, want, func(f *fixture) {
			f.setDaemons(pods)
			f.expect(someMinutes, want)
		})
	}
	for name, test := range map[string]struct {
		want string
		edit func(*fixture)
	}{
		"a lost node":            {"+NodeLost", func(f *fixture) { f.setLost("n2", true) }},
		"a node that shuts down": {"", func(f *fixture) { f.put(store.NodeInfo, "n2", &spec.NodeInfo{MaxPods: 10, ShuttingDown: true}) }},
		"a lost node without alerts": {"", func(f *fixture) {
			f.put(store.Nodes, "n2", &spec.Node{Meta: spec.Meta{Name: "n2", Annotations: off}})
			f.setLost("n2", true)
		}},
		"a node that is not selected": {"", func(f *fixture) {
			f.put(store.Nodes, "n2", &spec.Node{Meta: spec.Meta{Name: "n2"}, Taints: []spec.Taint{{Key: "gpu", Effect: spec.NoExecute}}})
		}},
		"a simulated node": {"", func(f *fixture) {
			f.put(store.NodeInfo, "n2", &spec.NodeInfo{MaxPods: 10, Labels: map[string]string{loadTestLabel: "1"}})
		}},
		"a muted DaemonSet": {"", func(f *fixture) {
			d := &spec.DaemonSet{Meta: meta("logs")}
			d.Annotations = off
			f.put(store.DaemonSets, "logs", d)
		}},
		"a muted pod": {"", func(f *fixture) {
			pod := *f.collector.objects.lookup(kindPod, spec.ObjectName{Namespace: "default", Name: "logs-n2"}).(*spec.Pod)
			pod.Annotations = off
			f.put(store.Pods, "logs-n2", &pod)
		}},
	} {
		inCluster(t, name, func(f *fixture) {
			f.setDaemons(map[string]*spec.PodStatus{"n1": &ready, "n2": &unready})
			f.run(time.Second)
			test.edit(f)
			f.expect(someMinutes, test.want)
		})
	}
	for _, pause := range []time.Duration{0, 20 * time.Second} {
		inCluster(t, fmt.Sprint("one node after the other, with pauses of ", pause), func(f *fixture) {
			pods := map[string]*spec.PodStatus{}
			for i := range 6 {
				pods[fmt.Sprint("n", i)] = &ready
			}
			for node := range pods {
				pods[node] = &unready
				f.setDaemons(pods)
				f.run(100 * time.Second)
				pods[node] = &ready
				f.setDaemons(pods)
				f.expect(pause, "")
			}
		})
	}
}

func TestADeploymentPastItsDeadlineIsOneAlert(t *testing.T) {
	pause := func(f *fixture) {
		d := web()
		d.Spec.Paused = true
		f.put(store.Deployments, "web", d)
	}
	inCluster(t, "until it is paused", func(f *fixture) {
		f.setNewPod(unready)
		f.expect(someMinutes, "")
		f.exceedDeadline(1)
		f.expect(12*time.Second, "+RolloutStuck", "severity:warning", "cause of web-new")
		pause(f)
		f.expect(time.Second, "-RolloutStuck", "paused")
		f.expect(someMinutes, "")
	})
	inCluster(t, "until it continues", func(f *fixture) {
		f.setNewPod(unready)
		f.exceedDeadline(1)
		f.runWithTakeovers(someMinutes)
		f.expect(0, "+RolloutStuck")
		f.setPod("web-new", "n2", ready)
		f.expect(31*time.Second, "-RolloutStuck")
	})
	// The user chooses the deadline, so either alert can be due first.
	for cause, status := range map[string]spec.PodStatus{"+PodCrashLooping": crashing, "+ProbeErrored": badReadiness} {
		for deadline, want := range map[time.Duration]string{20 * time.Second: "+RolloutStuck", 2 * time.Minute: cause} {
			inCluster(t, fmt.Sprint(cause, deadline), func(f *fixture) {
				f.setNewPod(status)
				f.run(deadline)
				f.exceedDeadline(1)
				f.expect(someMinutes, want)
			})
		}
	}
	for deadline, want := range map[time.Duration]string{20 * time.Second: "+RolloutStuck", 3 * time.Minute: "+WorkloadUnavailable"} {
		inCluster(t, fmt.Sprint("no ready pod ", deadline), func(f *fixture) {
			f.setPod("web-1", "n1", unready)
			f.run(deadline)
			f.exceedDeadline(0)
			f.expect(someMinutes, want, "severity:critical")
		})
	}
	inCluster(t, "the new pod's node is lost", func(f *fixture) {
		f.setNewPod(ready)
		f.setLost("n2", true)
		f.run(time.Minute)
		f.exceedDeadline(1)
		f.expect(someMinutes, "+NodeLost")
	})
}

func TestOtherRolloutsAreStuckAfterTenMinutesWithoutProgress(t *testing.T) {
	testenv.Slow(t, "takes too many steps for the race detector")
	// roll writes a StatefulSet with three pods, of which the pod with the given revision is not
	// ready.
	roll := func(f *fixture, strategy spec.UpdateStrategy, updated int32, revision string) {
		f.put(store.StatefulSets, "db", &spec.StatefulSet{Meta: meta("db"), Spec: spec.StatefulSetSpec{Replicas: 3, UpdateStrategy: strategy}})
		f.put(store.StatefulSetState, "db", &spec.StatefulSetStatus{
			ReadyReplicas: 2, UpdatedReplicas: updated, CurrentRevision: "old", UpdateRevision: "new",
		})
		f.setOwnedPod(spec.KindStatefulSet, "db", "db-2", "n1", revision, &unready)
	}
	rolling := spec.UpdateStrategy{Type: spec.RollingUpdate}
	canary := spec.UpdateStrategy{Type: spec.RollingUpdate, Partition: 2}
	inCluster(t, "a slow StatefulSet", func(f *fixture) {
		for updated := range int32(3) {
			roll(f, rolling, updated+1, "new")
			f.expect(9*time.Minute, "")
		}
		f.expect(62*time.Second, "+RolloutStuck", "severity:warning", "cause of db-2")
		f.put(store.StatefulSetState, "db", &spec.StatefulSetStatus{ReadyReplicas: 3, UpdatedReplicas: 3})
		f.expect(31*time.Second, "-RolloutStuck")
	})
	inCluster(t, "neither a takeover nor a replaced pod is progress", func(f *fixture) {
		for range 7 {
			roll(f, rolling, 1, "new")
			f.runWithTakeovers(2 * time.Minute)
			roll(f, rolling, 0, "new")
			f.run(2 * time.Second)
		}
		f.expect(0, "+RolloutStuck")
	})
	inCluster(t, "a canary that is not ready", func(f *fixture) {
		roll(f, canary, 1, "new")
		f.expect(pastDeadline, "+RolloutStuck")
	})
	inCluster(t, "a rollout that has reached its partition", func(f *fixture) {
		roll(f, canary, 1, "old")
		f.expect(pastDeadline, "")
	})
	inCluster(t, "OnDelete", func(f *fixture) {
		roll(f, spec.UpdateStrategy{Type: spec.OnDelete}, 1, "new")
		f.expect(pastDeadline, "")
	})
	inCluster(t, "evictions", func(f *fixture) {
		for range 8 {
			roll(f, rolling, 2, "new")
			f.run(10 * time.Second)
			f.put(store.StatefulSetState, "db", &spec.StatefulSetStatus{ReadyReplicas: 3, UpdatedReplicas: 3})
			f.expect(time.Minute, "")
		}
	})
	for want, old := range map[string]*spec.PodStatus{"+RolloutStuck": &ready, "+DaemonSetPodNotReady": nil} {
		inCluster(t, "a DaemonSet "+want, func(f *fixture) {
			f.setDaemons(map[string]*spec.PodStatus{"n1": &ready, "n2": old})
			f.setOwnedPod(spec.KindDaemonSet, "logs", "logs-new", "n2", "", &unready)
			f.put(store.DaemonSetState, "logs", &spec.DaemonSetStatus{DesiredNumberScheduled: 2, NumberReady: 1})
			f.expect(pastDeadline, want, "cause of logs-new")
		})
	}
	inCluster(t, "a DaemonSet that skips a node", func(f *fixture) {
		f.setDaemons(map[string]*spec.PodStatus{"n1": &ready, "n2": &ready})
		f.put(store.Nodes, "n2", &spec.Node{Meta: spec.Meta{Name: "n2", Annotations: off}})
		f.setLost("n2", true)
		f.put(store.DaemonSetState, "logs", &spec.DaemonSetStatus{DesiredNumberScheduled: 2, UpdatedNumberScheduled: 1, NumberReady: 1})
		f.expect(pastDeadline, "")
	})
}

func TestMissingReplicasAreOneWarningAfterFifteenMinutes(t *testing.T) {
	scale := func(f *fixture, desired, ready, updated int32) {
		d := web()
		d.Spec.Replicas = desired
		f.put(store.Deployments, "web", d)
		f.put(store.DeployState, "web", &spec.DeploymentStatus{Ready: ready, UpdatedReplicas: updated})
	}
	inCluster(t, "across a takeover and a scaling", func(f *fixture) {
		f.setNewPod(unready)
		scale(f, 4, 1, 4)
		f.run(10 * time.Minute)
		f.takeOver(0)
		scale(f, 5, 1, 5)
		f.expect(5*time.Minute-time.Second, "")
		f.expect(15*time.Second, "+ReplicasMissing", "severity:warning", "1 of 5", "cause of web-new")
		f.exceedDeadline(1)
		f.expect(time.Minute, "")
		scale(f, 1, 1, 1)
		f.expect(31*time.Second, "-ReplicasMissing")
	})
	inCluster(t, "a StatefulSet", func(f *fixture) {
		f.put(store.StatefulSets, "db", &spec.StatefulSet{Meta: meta("db"), Spec: spec.StatefulSetSpec{Replicas: 3}})
		f.put(store.StatefulSetState, "db", &spec.StatefulSetStatus{ReadyReplicas: 2, UpdatedReplicas: 3})
		f.expect(16*time.Minute, "+ReplicasMissing", "workload:db")
	})
	inCluster(t, "a slow rollout", func(f *fixture) {
		for updated := range int32(3) {
			scale(f, 5, 4, updated)
			f.expect(6*time.Minute, "")
		}
	})
	inCluster(t, "a series of evictions", func(f *fixture) {
		for range 8 {
			scale(f, 5, 4, 5)
			f.run(20 * time.Second)
			scale(f, 5, 5, 5)
			f.expect(20*time.Second, "")
		}
	})
	for want, cause := range map[string]func(*fixture){
		"+PodCrashLooping":     func(f *fixture) { f.setNewPod(crashing) },
		"+NodeLost":            func(f *fixture) { f.setLost("n2", true) },
		"+RolloutStuck":        func(f *fixture) { f.exceedDeadline(1) },
		"+WorkloadUnavailable": func(f *fixture) { f.setPod("web-1", "n1", unready) },
	} {
		inCluster(t, want, func(f *fixture) {
			f.setNewPod(unready)
			scale(f, 2, 1, 2)
			cause(f)
			f.expect(16*time.Minute, want)
		})
	}
}

func TestAJobThatBlocksADueRunIsOneWarning(t *testing.T) {
	// start begins a Job at midnight. The next run is due two minutes later.
	start := func(f *fixture, status spec.CronJobStatus) {
		cronJob := &spec.CronJob{Meta: meta("backup"), Spec: spec.CronJobSpec{Schedule: "*/2 * * * *", ConcurrencyPolicy: spec.ForbidConcurrent}}
		job := &spec.Job{Meta: meta("backup-1")}
		job.CreateTime = time.Now()
		status.Active = []string{job.Name}
		f.put(store.CronJobs, cronJob.Name, cronJob)
		f.put(store.Jobs, job.Name, job)
		f.run(2 * time.Minute)
		f.put(store.CronJobState, cronJob.Name, &status)
	}
	for name, status := range map[string]spec.CronJobStatus{
		"the run waits":      {Waiting: "the run waits"},
		"the run is skipped": {SkippedUntil: time.Date(2000, 1, 1, 0, 2, 0, 0, time.UTC)},
	} {
		inCluster(t, name, func(f *fixture) {
			start(f, status)
			f.run(2 * time.Minute)
			f.takeOver(0)
			f.expect(175*time.Second, "")
			f.expect(10*time.Second, "+CronJobMissed", "severity:warning", "muster delete job backup-1")
			f.put(store.CronJobState, "backup", &spec.CronJobStatus{})
			f.expect(31*time.Second, "-CronJobMissed")
		})
	}
	inCluster(t, "suspended", func(f *fixture) {
		start(f, spec.CronJobStatus{Waiting: "it is suspended", Suspended: true})
		f.expect(6*time.Minute, "")
	})
}
