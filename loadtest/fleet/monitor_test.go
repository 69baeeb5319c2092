package fleet

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/runner"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
	"github.com/musterhq/muster/loadtest/harness/harnesstest"
)

func TestPodThatLeavesCountsOnceUnlessTheTestDeletedIt(t *testing.T) {
	pod := &spec.Pod{Meta: spec.Meta{UID: "a"}, Spec: &spec.PodSpec{}}
	running := runner.Assignments{Full: true, Assigned: []runner.Assignment{{Pod: pod, Epoch: 1}}}
	removed := runner.Assignments{Removed: []container.PodRef{{UID: "a", Epoch: 1}}}
	for name, history := range map[string][]runner.Assignments{
		"removed":               {removed},
		"missing in a sync":     {{Full: true}},
		"bound again":           {{Assigned: []runner.Assignment{{Pod: pod, Epoch: 2}}}},
		"stopped, then removed": {{Assigned: []runner.Assignment{{Pod: pod, Epoch: 1, Stop: true}}}, removed},
	} {
		for deleted, want := range map[string]int{"a": 0, "other": 1} {
			var m monitor
			m.disrupted.Store(deleted, true)
			p := &simulatedPods{statuses: map[string]spec.ReportedStatus{}, lease: newSimulatedLease(), left: m.podLeft}
			for _, a := range append([]runner.Assignments{running, running}, history...) {
				p.Assign(a)
			}
			if m.phase.MovedPods != want {
				t.Errorf("%s, and the test deleted %q: %d moved pods, want %d", name, deleted, m.phase.MovedPods, want)
			}
		}
	}
}

func TestPhaseThatHangsEndsWithItsNameAndItsHarm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := fakeFleet(nil)
		f.agents = []*simulatedAgent{{lease: heldLease(), pods: &simulatedPods{}}}
		err := f.phase(t.Context(), "placement", time.Minute, f.waitAssigned)
		for _, want := range []string{`"placement"`, "3m0s", "12 pods", "1 expired leases"} {
			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want an error with %s", err, want)
			}
		}
	})
}

func TestHarmInAnyPhaseFailsTheRunButAThrottleExcusesLeasesAndVerdicts(t *testing.T) {
	harm := Harm{ExpiredLeases: 1, NodeFlips: 2, MovedPods: 3}
	all := []string{"1 leases of healthy nodes expired", "3 pods left healthy nodes", "2 node verdicts were not Ready"}
	for _, c := range []struct {
		phase Phase
		want  []string
	}{
		{Phase{Name: "churn", Lag: 600, Elections: 1}, nil},
		{Phase{Name: "churn", Lag: 601}, []string{`the run is invalid: the simulator was starved for 601ms in phase "churn"`}},
		{Phase{Name: "churn", Harm: harm}, all},
		{Phase{Name: aftermathPhase, Harm: harm}, all},
		{Phase{Name: throttlePhase, Harm: harm}, all[1:2]},
		{Phase{Name: recoveryPhase, Seconds: 61}, []string{"the agents were not all back within 1m0s after the throttle"}},
	} {
		r := (&Test{}).result(&outcome{
			runs: []measurement{{Seconds: 1}}, phases: []Phase{c.phase}, restarted: &RestartResult{CorrectAfter: new(0.0)},
		})
		if !slices.Equal(r.Failures, c.want) || r.Invalid != (c.phase.Lag > 600) {
			t.Errorf("%+v: failures %q, invalid %v; want %q", c.phase, r.Failures, r.Invalid, c.want)
		}
		if (r.Restart.ExpiredLeases > 0) != (c.phase.Name == aftermathPhase) {
			t.Errorf("%+v: %d expired leases count for the restart", c.phase, r.Restart.ExpiredLeases)
		}
	}
}

func TestThrottledProcessGetsLittleCPUAndContinuesAfterwards(t *testing.T) {
	testenv.Slow(t, "throttles a busy process for seconds")
	t.Parallel()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	busy := exec.CommandContext(ctx, "sh", "-c", "while :; do :; done")
	if err := busy.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = busy.Wait() })
	c := &coordinators{pids: map[string]int{"busy": busy.Process.Pid}}
	began := time.Now()
	c.throttle(ctx, 2*time.Second)
	used := c.cpu()
	if took := time.Since(began); used > took/3 {
		t.Errorf("it used %v in %v, want about a tenth", used, took)
	}
	harnesstest.Await(t, "the process runs again", func() bool { return c.cpu() > used })
}

func TestFailedRunKeepsOnlyTheLogsAndNamesThem(t *testing.T) {
	t.Parallel()
	cfg := ingestConfig()
	cfg.TempDir = t.TempDir()
	cfg.AgentsArgv = []string{"false"}
	_, err := start(t.Context(), cfg, func(Progress) {})
	left, _ := filepath.Glob(filepath.Join(cfg.TempDir, "*", "*"))
	if err == nil || len(left) != 1 || !strings.Contains(err.Error(), filepath.Dir(left[0])) {
		t.Fatalf("got %v and the files %v, want one log in the named directory", err, left)
	}
	if log, err := os.ReadFile(left[0]); len(log) == 0 {
		t.Errorf("the log is empty: %v", err)
	}
}

func TestVerdictThatTheWatchMissedCountsAsAFlip(t *testing.T) {
	ready := func(since int64) *musterv1.NodeStatus {
		return &musterv1.NodeStatus{Verdict: musterv1.NodeVerdict_NODE_VERDICT_READY, Since: &timestamppb.Timestamp{Seconds: since}}
	}
	history := []*musterv1.NodeStatus{nil, {}, ready(1), ready(1), {Verdict: musterv1.NodeVerdict_NODE_VERDICT_LOST}, ready(2), ready(3)}
	for i, want := range []bool{false, false, false, true, false, true} {
		if got := flip(history[i], history[i+1]); (got != "") != want {
			t.Errorf("from %v to %v: %q, want a flip: %v", history[i], history[i+1], got, want)
		}
	}
}
