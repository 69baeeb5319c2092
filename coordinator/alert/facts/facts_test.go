package facts

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/coordinator/backup/restore"
	"github.com/musterhq/muster/coordinator/problems"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

const someMinutes = 5 * time.Minute

var off = map[string]string{spec.AnnotationAlert: "false"}

func controlFault(control rules.Control) func(*fixture, bool) {
	return func(f *fixture, bad bool) { f.control.Store(map[bool]*rules.Control{true: &control, false: {}}[bad]) }
}

func podFault(status spec.PodStatus) func(*fixture, bool) {
	return func(f *fixture, bad bool) {
		for _, name := range []string{"web-1", "web-2"} {
			f.setPod(name, "n1", map[bool]spec.PodStatus{true: status, false: ready}[bad])
		}
	}
}

func problemFault(list ...problems.Problem) func(*fixture, bool) {
	return controlFault(rules.Control{Coordinators: []rules.Coordinator{{Name: "c1", Host: "host-n1"}}, Problems: list})
}

var (
	readOnly   = problems.Problem{Name: problems.StoreAlmostFull, Subject: problems.StoreReadOnly.Subject, Severity: problems.Critical}
	almostFull = problems.Problem{Name: problems.StoreAlmostFull, Cause: problems.StoreReadOnly}
	fullDisk   = problems.Problem{Name: problems.StoreAlmostFull, Coordinator: "c1", Cause: problems.StoreReadOnly}
)

var faults = []struct {
	alert string
	set   func(f *fixture, bad bool)
}{
	{rules.NodeLost, func(f *fixture, bad bool) { f.setLost("n1", bad) }},
	{rules.NodeNetworkBlocked, func(f *fixture, bad bool) { f.setBlocked("n1", spec.VerdictReady, bad) }},
	{rules.PodCrashLooping, podFault(crashing)},
	{rules.WorkloadUnavailable, podFault(unready)},
	{rules.ProbeErrored, podFault(badLiveness)},
	{rules.ProbeErrored, podFault(badReadiness)},
	{rules.DaemonSetPodNotReady, func(f *fixture, bad bool) {
		f.setDaemons(map[string]*spec.PodStatus{"n1": &ready, "n2": map[bool]*spec.PodStatus{true: &unready, false: &ready}[bad]})
	}},
	{rules.FailoverWaiting, func(f *fixture, bad bool) {
		f.put(store.Nodes, "n1", &spec.Node{Meta: spec.Meta{Name: "n1", Annotations: off}})
		f.setLost("n1", bad)
	}},
	{rules.CoordinatorUnreachable, controlFault(absentCoordinator)},
	{rules.FailoverFrozen, controlFault(rules.Control{Frozen: "too many"})},
	{problems.StoreAlmostFull, problemFault(almostFull)},
	{problems.StoreAlmostFull, problemFault(readOnly, almostFull)},
	{problems.StoreAlmostFull, problemFault(fullDisk)},
	{problems.CertificateExpiring, problemFault(problems.Problem{Name: problems.CertificateExpiring, Subject: "user/ada"})},
	{problems.SettingsDisagree, problemFault(problems.FromTexts(problems.SettingsDisagree, problems.Warning, "one", "two")...)},
}

func TestAProblemGivesOneAlertAndOneEndDespiteFlappingAndTakeovers(t *testing.T) {
	testenv.Slow(t, "takes too many steps for the race detector")
	for seed := range 10 * len(faults) {
		fault := faults[seed%len(faults)]
		inCluster(t, fmt.Sprint(fault.alert, seed), func(f *fixture) {
			random := rand.New(rand.NewPCG(uint64(seed), 0))
			good := random.IntN(26)
			bad := max(good, 10) + random.IntN(60)
			if random.IntN(3) == 0 { // the breaks are longer than an ordinary recovery
				good = 32 + random.IntN(10)
				bad = 20 + random.IntN(20)
			}
			term := 30 + random.IntN(200)
			f.Logf("bad for %d s, good for %d s, a takeover every %d s", bad, good, term)
			second := 0
			for phase, want := range []string{"+" + fault.alert, "", "-" + fault.alert, ""} {
				for range someMinutes / time.Second {
					if at := second % (bad + good); at == 0 || at == bad {
						fault.set(f, at == 0 && phase < 2)
					}
					second++
					f.run(time.Second)
					if second%term == 0 {
						f.takeOver(0)
					}
				}
				// A machine that is back for most of the time gets the warning in place of the
				// critical alert.
				if good > bad && len(f.changes) == 1 {
					f.changes[0] = strings.NewReplacer(rules.NodeFlapping, rules.NodeLost,
						rules.CoordinatorFlapping, rules.CoordinatorUnreachable).Replace(f.changes[0])
				}
				f.expect(0, want)
			}
		})
	}
}

func TestShortProblemsAreQuietAndLastingOnesWriteNothing(t *testing.T) {
	rounds := 3
	if testing.Short() {
		rounds = 1
	}
	for i, fault := range faults {
		inCluster(t, fault.alert, func(f *fixture) {
			for range rounds {
				fault.set(f, true)
				f.run(40 * time.Second)
				fault.set(f, false)
				f.expect(3*time.Minute, "")
			}
			fault.set(f, true)
			f.expect(someMinutes, "+"+fault.alert)
			f.takeOver(0)
			synctest.Wait() // each term stores its start
			before := f.deps.Cache.View().Revision()
			f.expect(time.Minute, "")
			if f.deps.Cache.View().Revision() != before {
				f.Error("the store was written")
			}
			if testing.Short() && i > 0 {
				return // all alerts are turned off in the same way
			}
			f.deps.Off = true
			f.takeOver(time.Hour)
			f.expect(someMinutes, "-"+fault.alert, "turned off")
		})
	}
}

func TestNodeLostShowsTheStepsOfTheOperator(t *testing.T) {
	inCluster(t, "two steps", func(f *fixture) {
		steps := map[string]string{spec.AnnotationFailoverSteps: "muster tainted the Node\nmuster deleted 1 pod"}
		f.put(store.Nodes, "n1", &spec.Node{Meta: spec.Meta{Name: "n1", Annotations: steps}})
		f.loseMachine()
		f.expect(someMinutes, "+NodeLost", "On Kubernetes: muster tainted the Node; muster deleted 1 pod")
	})
}

func TestALostMachineIsOneAlertThatHidesNothingElse(t *testing.T) {
	for name, then := range map[string]func(*fixture){
		"it returns": func(f *fixture) {
			f.setLost("n1", false)
			f.control.Store(&rules.Control{})
			f.expect(30*time.Second, "-NodeLost")
			f.run(time.Minute)
			f.setPod("web-1", "n1", ready)
			f.expect(someMinutes, "")
		},
		"only the node returns": func(f *fixture) {
			f.setLost("n1", false)
			f.expect(someMinutes, "+CoordinatorUnreachable +WorkloadUnavailable -NodeLost")
		},
		"the coordinator is lost again": func(f *fixture) {
			f.control.Store(&rules.Control{})
			f.run(time.Minute)
			f.control.Store(&absentCoordinator)
			f.expect(someMinutes, "+CoordinatorUnreachable", "quorum is at risk")
		},
		"a pod fails elsewhere": func(f *fixture) {
			f.setPod("web-2", "n2", unready)
			f.expect(someMinutes, "+WorkloadUnavailable", "cause of web-2", "workload:web", "pod:web-2")
		},
		"it is deleted": func(f *fixture) {
			f.put(store.NodeInfo, "n1", nil)
			f.expect(time.Second, "-NodeLost", "deleted")
		},
	} {
		inCluster(t, name, func(f *fixture) {
			f.loseMachine()
			f.put(store.Failovers, "1", &spec.Failover{Cause: "Lost", From: "n1", To: "n2", Time: time.Now()})
			f.put(store.Failovers, "0", &spec.Failover{Cause: "Lost", From: "n1", To: "n2", Time: time.Now().Add(-time.Hour)})
			f.expect(51*time.Second, "+NodeLost", "node:n1", "coordinator:c1", "at risk", "1 moved", "moved to n2", "waits: cause of web-1")
			f.takeOver(0)
			f.expect(someMinutes, "")
			then(f)
		})
	}
}

func TestPlannedWorkAndMutedObjectsAreQuiet(t *testing.T) {
	loadTest := map[string]string{loadTestLabel: "1"}
	for name, edit := range map[string]func(*spec.Deployment){
		"workload":  func(d *spec.Deployment) { d.Annotations = off },
		"template":  func(d *spec.Deployment) { d.Spec.Template.Annotations = off },
		"load test": func(d *spec.Deployment) { d.Spec.Template.Labels = loadTest },
		"scaled":    func(d *spec.Deployment) { d.Spec.Replicas = 0 },
	} {
		inCluster(t, name, func(f *fixture) {
			f.setPod("web-1", "n1", unready)
			f.expect(someMinutes, "+WorkloadUnavailable")
			d := web()
			edit(d)
			f.put(store.Deployments, "web", d)
			f.expect(someMinutes, "-WorkloadUnavailable")
		})
	}
	inCluster(t, "pod", func(f *fixture) {
		pod := spec.Pod{Meta: meta("bare"), Spec: &spec.PodSpec{RestartPolicy: spec.RestartAlways}}
		f.put(store.Pods, "bare", new(pod))
		f.expect(someMinutes, "+WorkloadUnavailable", "pod:bare")
		pod.Annotations = off
		f.put(store.Pods, "bare", &pod)
		f.expect(someMinutes, "-WorkloadUnavailable", "turned off")
	})
	inCluster(t, "rollouts", func(f *fixture) {
		for generation := range int64(10) {
			d := web()
			d.Generation = generation
			f.put(store.Deployments, "web", d)
			f.setPod("web-1", "n1", unready)
			f.run(time.Minute)
			f.setPod("web-1", "n1", ready)
			f.expect(10*time.Second, "")
		}
	})
	inCluster(t, "drained, but not only cordoned", func(f *fixture) {
		for _, node := range []string{"n1", "n2"} {
			f.put(store.Nodes, node, &spec.Node{Meta: spec.Meta{Name: node}, Unschedulable: true})
			f.put(store.Failovers, node, &spec.Failover{Cause: "drain", From: node, To: "n3", Time: time.Now()})
			f.setLost(node, true)
		}
		f.drain("n2", time.Hour)
		f.expect(someMinutes, "+NodeLost", "node:n1", "0 moved")
	})
	inCluster(t, "restarts of muster dev", func(f *fixture) {
		for range 5 {
			f.loseMachine()
			f.run(20 * time.Second)
			f.deps.PlannedStart = time.Now().Add(time.Hour)
			f.takeOver(time.Hour)
		}
		f.expect(20*time.Second, "")
	})
	inCluster(t, "simulated nodes", func(f *fixture) {
		f.put(store.NodeInfo, "n2", &spec.NodeInfo{Labels: loadTest})
		f.setLost("n2", true)
		f.control.Store(&rules.Control{Frozen: "too many"})
		f.expect(someMinutes, "")
	})
}

func TestAHangingDiagnosisOnlyDelaysAnAlert(t *testing.T) {
	inCluster(t, "node", func(f *fixture) {
		f.deps.Why = func(ctx context.Context, _ spec.ObjectName) string {
			<-ctx.Done()
			return ""
		}
		f.takeOver(0)
		f.loseMachine()
		f.expect(time.Minute, "+NodeLost", "muster why")
		f.expect(someMinutes, "")
	})
}

func TestFailedJobsAreReportedEvenIfTheyAreDeletedAtOnce(t *testing.T) {
	rounds, runs := 2, 3
	if testing.Short() {
		rounds, runs = 1, 2
	}
	fail := func(f *fixture, name string, owner *spec.OwnerRef, deleted bool) {
		job := &spec.Job{Meta: meta(name)}
		job.Owner = owner
		f.put(store.Jobs, name, job)
		f.put(store.JobState, name, &spec.JobStatus{Conditions: []spec.Condition{
			{Type: spec.JobFailureTarget, Status: spec.ConditionTrue, Reason: "DeadlineExceeded", TransitionTime: time.Now()},
		}})
		if deleted {
			f.put(store.Jobs, name, nil)
			f.put(store.JobState, name, nil)
		}
	}
	for _, deleted := range []bool{false, true} {
		inCluster(t, fmt.Sprint("Job ", deleted), func(f *fixture) {
			fail(f, "once", nil, deleted)
			f.expect(12*time.Second, "+JobFailed", "DeadlineExceeded")
			f.put(store.Jobs, "once", nil)
			f.expect(someMinutes, "-JobFailed", "deleted")
		})
		inCluster(t, fmt.Sprint("CronJob ", deleted), func(f *fixture) {
			f.put(store.CronJobs, "backup", &spec.CronJob{Meta: meta("backup")})
			for range rounds {
				for run := range runs {
					fail(f, fmt.Sprint("backup-", run), &spec.OwnerRef{Kind: spec.KindCronJob, Name: "backup"}, deleted)
					f.run(someMinutes)
					f.takeOver(0)
				}
				f.expect(0, "+JobFailed", "workload:backup")
				f.put(store.CronJobState, "backup", &spec.CronJobStatus{LastSuccessfulTime: time.Now()})
				f.expect(someMinutes, "-JobFailed")
			}
		})
	}
}

func TestAMissedRunIsOneAlertAfterFiveMinutes(t *testing.T) {
	miss := func(f *fixture, since time.Time) {
		f.put(store.CronJobs, "backup", &spec.CronJob{Meta: meta("backup")})
		f.put(store.CronJobState, "backup", &spec.CronJobStatus{MissedSince: since, Waiting: "waits for job backup-1"})
	}
	for name, end := range map[string]func(*fixture){
		"a run starts":  func(f *fixture) { miss(f, time.Time{}) },
		"it is deleted": func(f *fixture) { f.put(store.CronJobs, "backup", nil) },
		"it is muted": func(f *fixture) {
			muted := &spec.CronJob{Meta: meta("backup")}
			muted.Annotations = off
			f.put(store.CronJobs, "backup", muted)
		},
		"cluster alerts are off": func(f *fixture) {
			f.deps.Off = true
			f.takeOver(0)
		},
	} {
		inCluster(t, name, func(f *fixture) {
			miss(f, time.Now())
			f.run(time.Minute)
			f.takeOver(0)
			f.expect(4*time.Minute-time.Second, "")
			f.expect(2*time.Second, "+CronJobMissed", "workload:backup", "waits for job backup-1")
			f.takeOver(0)
			f.expect(someMinutes, "")
			end(f)
			f.expect(35*time.Second, "-CronJobMissed")
			f.expect(someMinutes, "")
		})
	}
	inCluster(t, "a run that starts right after an outage is quiet", func(f *fixture) {
		miss(f, time.Now().Add(-time.Hour))
		f.run(20 * time.Second)
		miss(f, time.Time{})
		f.expect(someMinutes, "")
	})
}

func TestEachLeaderReportsAGapUntilItIsDelivered(t *testing.T) {
	inCluster(t, "gap", func(f *fixture) {
		f.deps.PlannedStart = time.Now().Add(time.Hour)
		f.takeOver(time.Hour)
		f.expect(time.Minute, "")
		f.takeOver(150 * time.Second)
		f.expect(time.Minute, "-MonitoringGap", "2m30s")
		f.takeOver(0)
		f.expect(time.Second, "-MonitoringGap")
		f.collector.Delivered(f.e.Changed)
		f.takeOver(30 * time.Second)
		f.expect(time.Minute, "")
	})
}

func TestEachLeaderReportsARestoreUntilItIsDelivered(t *testing.T) {
	inCluster(t, "restore", func(f *fixture) {
		state := restore.State{Time: time.Now().Add(-time.Hour), RestoreTime: time.Now(), Unreported: true}
		if _, err := f.deps.Store.Commit(f.Context(), store.Swap(restore.Key, 0, store.EncodeJSON(state))); err != nil {
			f.Fatal(err)
		}
		route := f.e.Route
		f.e.Route = func([]string) []string { return nil }
		f.takeOver(0)
		f.expect(time.Minute, "")
		f.e.Route = route
		f.takeOver(0)
		f.expect(time.Minute, "-ClusterRestored", "revocations since the snapshot of 1999-12-31 23:00:01")
		f.takeOver(0)
		f.expect(time.Second, "-ClusterRestored")
		f.collector.Delivered(f.e.Changed)
		f.takeOver(0)
		f.expect(time.Minute, "")
	})
}

func TestWarningAboutOnePodDoesNotHideTheLossOfAll(t *testing.T) {
	inCluster(t, "crash", func(f *fixture) {
		f.setPod("web-2", "n1", crashing)
		f.put(store.DeployState, "web", &spec.DeploymentStatus{Ready: 1})
		f.expect(someMinutes, "+PodCrashLooping", "severity:warning")
		f.setPod("web-1", "n1", crashing)
		f.expect(someMinutes, "+WorkloadUnavailable", "severity:critical")
	})
}

func TestJobThatKeepsFailingIsReportedBeforeItGivesUp(t *testing.T) {
	for want, status := range map[string]*spec.JobStatus{
		"+WorkloadUnavailable": {ConsecutiveFailures: 2},
		"":                     {ConsecutiveFailures: 2, Active: 1},
	} {
		inCluster(t, want, func(f *fixture) {
			f.put(store.Jobs, "once", &spec.Job{Meta: meta("once")})
			f.put(store.JobState, "once", status)
			f.expect(someMinutes, want)
		})
	}
}

func TestEarlierRestartOfACoordinatorDoesNotSplitTheAlertAboutItsMachine(t *testing.T) {
	inCluster(t, "restart", func(f *fixture) {
		f.control.Store(&absentCoordinator)
		f.run(20 * time.Second)
		f.control.Store(&rules.Control{})
		f.run(time.Minute)
		f.loseMachine()
		f.expect(someMinutes, "+NodeLost", "coordinator:c1")
	})
}
