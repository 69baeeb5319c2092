package objects

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/diagnosis"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// diagnosedAt is the current time in these tests.
var diagnosedAt = time.Date(2026, 3, 4, 12, 0, 0, 0, time.UTC)

// before returns diagnosedAt minus d.
func before(d time.Duration) time.Time { return diagnosedAt.Add(-d) }

func diagnosisPod() *spec.Pod {
	return &spec.Pod{
		Meta: spec.Meta{Namespace: "default", Name: "web", UID: "u1", CreateTime: before(time.Hour)},
		Spec: &spec.PodSpec{TerminationGrace: 30 * time.Second, Containers: []spec.Container{{
			Name: "main",
			Liveness: &spec.Probe{Handler: spec.Handler{HTTP: &spec.HTTPAction{}}, Period: 10 * time.Second, Timeout: time.Second,
				SuccessThreshold: 1, FailureThreshold: 3},
			Readiness: &spec.Probe{Handler: spec.Handler{HTTP: &spec.HTTPAction{}}, Period: 5 * time.Second, Timeout: time.Second,
				SuccessThreshold: 1, FailureThreshold: 2},
			Resources: spec.Resources{Limits: spec.ResourceList{MemoryBytes: 64 << 20}},
		}}},
	}
}

// runningStatus returns the status of a pod whose only container has been running since the given
// time.
func runningStatus(since time.Time, ready bool, restarts int32) spec.PodStatus {
	truth := spec.ConditionFalse
	if ready {
		truth = spec.ConditionTrue
	}
	return spec.PodStatus{
		Phase: spec.PhaseRunning, StartTime: before(time.Hour),
		Conditions: []spec.Condition{{Type: spec.ConditionReady, Status: truth, TransitionTime: since}},
		Containers: []spec.ContainerStatus{{Name: "main", ID: "process://new", Started: true, Ready: ready, Restarts: restarts,
			State: spec.ContainerState{Running: &spec.Running{StartedAt: since}}}},
	}
}

func diagnosisAttempt(kind spec.ProbeKind, ago time.Duration, o spec.Outcome, output string, lag time.Duration) spec.ProbeAttempt {
	result := map[spec.Outcome]spec.Result{spec.OutcomeSuccess: spec.ResultSuccess, spec.OutcomeFailure: spec.ResultFailure}[o]
	return spec.ProbeAttempt{ID: spec.ProbeID{PodUID: "u1", Container: "main", Kind: kind},
		Attempt: spec.Attempt{Start: before(ago), Outcome: o, Result: result, Duration: time.Second, CPU: -1, Lag: lag, Output: output}}
}

func diagnosisEnd(code, signal int32, reason string, started, finished time.Duration) spec.TerminationRecord {
	return spec.TerminationRecord{Attempt: 1, Terminated: spec.Terminated{ExitCode: code, Signal: signal, Reason: reason, ID: "process://old",
		StartedAt: before(started), FinishedAt: before(finished)}}
}

// diagnosisInput returns the input for the diagnosis of a ready pod on node-1. e is the container
// history that the agent has reported.
func diagnosisInput(e spec.ContainerHistory) *diagnosis.Input {
	e.Container = "main"
	return &diagnosis.Input{Now: diagnosedAt, Pod: diagnosisPod(), Node: "node-1",
		Status: runningStatus(before(2*time.Minute), true, 2), FromAgent: true,
		NodeStatus: &spec.NodeStatus{Verdict: spec.VerdictReady}, Histories: []spec.ContainerHistory{e}}
}

func TestWhyMatchesGoldenFiles(t *testing.T) {
	liveness := diagnosisEnd(137, 9, "Error", 10*time.Minute, 2*time.Minute+10*time.Second)
	liveness.Probe, liveness.Why = spec.Liveness, "Container main failed liveness probe, will be restarted"
	liveness.StopTime, liveness.Grace = before(2*time.Minute+40*time.Second), 30*time.Second
	for _, a := range []spec.ProbeAttempt{
		diagnosisAttempt(spec.Liveness, 200*time.Second, spec.OutcomeSuccess, "", 0),
		diagnosisAttempt(spec.Liveness, 190*time.Second, spec.OutcomeFailure, "HTTP probe failed with statuscode: 500", 0),
		diagnosisAttempt(spec.Liveness, 180*time.Second, spec.OutcomeInconclusive, "", 300*time.Millisecond),
		diagnosisAttempt(spec.Liveness, 179*time.Second, spec.OutcomeFailure, "HTTP probe failed with statuscode: 500", 60*time.Millisecond),
		diagnosisAttempt(spec.Liveness, 161*time.Second, spec.OutcomeFailure, "context deadline exceeded", 0),
	} {
		liveness.Attempts = append(liveness.Attempts, a.Attempt)
	}
	killed := diagnosisInput(spec.ContainerHistory{Terminations: []spec.TerminationRecord{liveness}, Backoff: 20 * time.Second,
		Log: []byte("waiting for a lock\nwaiting for a lock\n")})

	oom := diagnosisEnd(137, 9, "OOMKilled", 10*time.Minute, 20*time.Second)
	oom.MemoryBytes, oom.MemoryTime = 61<<20, before(25*time.Second)
	oomed := diagnosisInput(spec.ContainerHistory{Terminations: []spec.TerminationRecord{oom},
		Backoff: 40 * time.Second, RestartTime: diagnosedAt.Add(20 * time.Second),
		Log: []byte("loading the index\n")})
	oomed.Status.Containers[0].State = spec.ContainerState{Waiting: &spec.Waiting{Reason: "CrashLoopBackOff"}}
	oomed.Status.Containers[0].Ready = false

	first := diagnosisEnd(1, 0, "Error", 20*time.Minute, 19*time.Minute)
	first.Attempt = 0
	crashed := diagnosisInput(spec.ContainerHistory{Terminations: []spec.TerminationRecord{
		first, diagnosisEnd(139, 11, "Error", 10*time.Minute, 130*time.Second),
	},
		Backoff: 20 * time.Second, Log: []byte("reading /data/index\npanic: runtime error\x1b[0m\n")})

	moved := diagnosisInput(spec.ContainerHistory{})
	moved.Node, moved.Status.Containers[0].Restarts = "node-2", 0
	moved.Moves = []spec.Failover{{ID: "f1", Cause: "Lost", Class: spec.Fenced, PodUID: "u1",
		From: "node-1", To: "node-2", Time: before(26 * time.Hour),
		Phases: spec.FailoverPhases{Detect: 1600 * time.Millisecond, Confirm: 400 * time.Millisecond, Fence: 9 * time.Second,
			Place: 12 * time.Millisecond, Deliver: 3 * time.Millisecond, Start: 80 * time.Millisecond, Ready: -1}}}

	unready := diagnosisInput(spec.ContainerHistory{Results: []spec.ProbeAttempt{
		diagnosisAttempt(spec.Readiness, 30*time.Second, spec.OutcomeSuccess, "", 0),
		diagnosisAttempt(spec.Readiness, 25*time.Second, spec.OutcomeFailure, "dial tcp 127.77.1.2:80: connect: connection refused", 0),
		diagnosisAttempt(spec.Readiness, 20*time.Second, spec.OutcomeFailure, "dial tcp 127.77.1.2:80: connect: connection refused", 0),
	}})
	unready.Status = runningStatus(before(time.Hour), false, 0)
	unready.Probes = []spec.ProbeState{
		{ID: spec.ProbeID{PodUID: "u1", Container: "main", Kind: spec.Readiness}, Since: before(19 * time.Second), Verdict: spec.ResultFailure},
	}

	lost := diagnosisInput(spec.ContainerHistory{})
	lost.Changes = []spec.VerdictChange{{
		Time: before(69 * time.Second), Container: "main", Kind: spec.Readiness, Verdict: spec.ResultFailure, Reason: spec.ReasonThreshold,
		Cause: new(diagnosisAttempt(spec.Readiness, 70*time.Second, spec.OutcomeFailure, "no database", 0).Attempt), Node: "node-1",
	}}
	lost.FromAgent, lost.AgentError = false, "there is no session with it"
	lost.NodeStatus = &spec.NodeStatus{Verdict: spec.VerdictUnreachable, Since: before(time.Minute), Cause: "renewal is late"}

	pending := diagnosisInput(spec.ContainerHistory{})
	pending.Node = ""
	pending.Refusal = "0/1 nodes fit: 1 refusing images (--images=refuse)"
	pending.Status = spec.PodStatus{}
	pending.NodeStatus = nil

	hook := diagnosisEnd(143, 15, "Error", 30*time.Second, 27*time.Second)
	hook.HookFailed, hook.Why, hook.StopTime, hook.Grace = true, "FailedPostStartHook", before(28*time.Second), 30*time.Second
	hooked := diagnosisInput(spec.ContainerHistory{Terminations: []spec.TerminationRecord{hook}, Backoff: 10 * time.Second})
	hooked.Status.Containers[0].State.Running.StartedAt = before(17 * time.Second)

	startup := diagnosisInput(spec.ContainerHistory{Results: []spec.ProbeAttempt{
		diagnosisAttempt(spec.Startup, 8*time.Second, spec.OutcomeFailure, "not yet", 0),
		diagnosisAttempt(spec.Startup, 6*time.Second, spec.OutcomeFailure, "not yet", 0)}})
	startup.Pod.Spec.Containers[0].Startup = &spec.Probe{Period: 2 * time.Second, Timeout: time.Second, FailureThreshold: 30}
	startup.Status = runningStatus(before(10*time.Second), false, 0)
	startup.Status.Containers[0].Started = false

	healthy := diagnosisInput(spec.ContainerHistory{})
	healthy.Status = runningStatus(before(50*time.Minute), true, 0)

	deferred := diagnosisInput(spec.ContainerHistory{Results: []spec.ProbeAttempt{
		diagnosisAttempt(spec.Liveness, 20*time.Second, spec.OutcomeFailure, "no database", 0),
		diagnosisAttempt(spec.Liveness, 10*time.Second, spec.OutcomeFailure, "no database", 0)}})
	deferred.Status.Conditions = append(deferred.Status.Conditions, spec.Condition{Type: spec.ConditionRestartDeferred,
		Status:  spec.ConditionTrue,
		Message: "more than half of the pods of deployment web fail", TransitionTime: before(9 * time.Second)})

	c := newCluster(t)
	for name, f := range map[string]*diagnosis.Input{
		"deferred": deferred,
		"liveness": killed, "oom": oomed, "crash": crashed, "move": moved, "unready": unready,
		"lost": lost, "pending": pending, "hook": hooked, "startup": startup, "healthy": healthy,
	} {
		t.Run(name, func(t *testing.T) {
			s := diagnosis.Diagnose(f)
			respond[*musterv1.GetPodDiagnosisRequest](c, &musterv1.GetPodDiagnosisResponse{Diagnosis: wire.DiagnosisToProto(&s)})
			got := newShell(t, c).ok("why", "web")
			golden := filepath.Join("testdata", "why", name+".golden")
			if *update {
				if err := os.MkdirAll(filepath.Dir(golden), 0o755); err != nil {
					t.Fatal(err)
				}
				if err := os.WriteFile(golden, []byte(got), 0o644); err != nil {
					t.Fatal(err)
				}
			}
			want, err := os.ReadFile(golden)
			if err != nil {
				t.Fatal(err)
			}
			if got != string(want) {
				t.Errorf("got\n%swant\n%s", got, want)
			}
		})
	}
}
