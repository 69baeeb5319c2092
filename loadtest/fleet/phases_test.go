package fleet

import (
	"errors"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/agent/runner"
	"github.com/musterhq/muster/coordinator/failover"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

func TestRecoveryTrackerCountsFlipsAndLateVerdicts(t *testing.T) {
	const unknown, failure, success = musterv1.ProbeResult_PROBE_RESULT_UNKNOWN,
		musterv1.ProbeResult_PROBE_RESULT_FAILURE, musterv1.ProbeResult_PROBE_RESULT_SUCCESS
	for name, c := range map[string]struct {
		saw                         []musterv1.ProbeResult
		each                        time.Duration
		late, flips, missing, wrong int
	}{
		"no events":                      {missing: 1, wrong: 1},
		"unknown, then right":            {saw: []musterv1.ProbeResult{unknown, success}},
		"right twice":                    {saw: []musterv1.ProbeResult{success, success}},
		"failing first":                  {saw: []musterv1.ProbeResult{failure, success}, flips: 1},
		"unknown again":                  {saw: []musterv1.ProbeResult{success, unknown, success}, flips: 1},
		"failing, and it stays so":       {saw: []musterv1.ProbeResult{success, failure}, flips: 1, wrong: 1},
		"right after more than a period": {saw: []musterv1.ProbeResult{unknown, unknown, success}, each: 4 * time.Second, late: 1},
		"only unknown":                   {saw: []musterv1.ProbeResult{unknown, unknown}, missing: 1, wrong: 1},
	} {
		j := newRecoveryTracker(10*time.Second, 1)
		for i, v := range c.saw {
			j.observe(probeKey{uid: "a"}, v, false, time.Duration(i+1)*c.each)
		}
		if j.late() != c.late || j.flips != c.flips || j.missing() != c.missing || j.wrong() != c.wrong {
			t.Errorf("%s: late %d, flips %d, missing %d, wrong %d", name, j.late(), j.flips, j.missing(), j.wrong())
		}
	}
}

func TestWatchIsUpToDateOnlyWhenNoVerdictIsStale(t *testing.T) {
	seen := &observers{stop: func() {}, tracker: newRecoveryTracker(10*time.Second, 2)}
	seen.setServingAfter(2 * time.Second)
	observe := func(uid string, stale bool, at time.Duration) {
		seen.tracker.observe(probeKey{uid: uid}, musterv1.ProbeResult_PROBE_RESULT_SUCCESS, stale, at)
	}
	observe("a", false, 3*time.Second)
	observe("b", true, 4*time.Second)
	if r := seen.finish(&RestartResult{}); seen.recovered() || r.UpToDate != nil || r.LateVerdicts != 1 || r.Missing != 0 {
		t.Errorf("with a stale verdict: %+v", r)
	}
	observe("b", false, 11*time.Second)
	r := seen.finish(&RestartResult{LastAck: 1500, LastSync: 12_000})
	if !seen.recovered() || r.LastVerdict != 4000 || *r.UpToDate != 11_000 || r.LateVerdicts != 1 {
		t.Errorf("after the confirmation: %+v", r)
	}
	if s := r.SinceServing; s.LastAck != 0 || s.LastSync != 10_000 || s.LastVerdict != 2000 || *s.UpToDate != 9000 {
		t.Errorf("since serving: %+v", s)
	}
}

func TestChurnSizes(t *testing.T) {
	given := &clientconfig.Context{}
	for name, c := range map[string]struct {
		cfg                   Config
		rolling, losing, room int
	}{
		"the largest":   {Config{Agents: 10_000, Pods: 30, LostPercent: 1}, maxDeployed, 100, 33},
		"the smallest":  {Config{Agents: 1, Pods: 1, LostPercent: 1}, 1, 0, 1},
		"a few":         {Config{Agents: 20, Pods: 3, LostPercent: 1}, 6, 1, 4},
		"two":           {Config{Agents: 2, Pods: 30, LostPercent: 1}, 6, 1, 60},
		"ten":           {Config{Agents: 10, Pods: 30, LostPercent: 1}, 30, 1, 34},
		"a rack":        {Config{Agents: 3000, Pods: 30, LostPercent: 10}, maxDeployed, 300, 34},
		"half":          {Config{Agents: 21, Pods: 3, LostPercent: 50}, 6, 10, 6},
		"no loss":       {Config{Agents: 20, Pods: 3}, 6, 0, 3},
		"without churn": {Config{Agents: 20, Pods: 3, LostPercent: 1, IngestOnly: true}, 0, 0, 3},
		"external":      {Config{Agents: 20, Pods: 3, LostPercent: 1, External: given}, 0, 0, 3},
	} {
		f := &fleet{job: &job{Config: c.cfg}}
		if f.rolloutPods() != c.rolling || f.nodesToLose() != c.losing || f.podCapacity() != c.room {
			t.Errorf("%s: rolls out %d, loses %d, takes %d each", name, f.rolloutPods(), f.nodesToLose(), f.podCapacity())
		}
	}
}

func TestPollResultCountsWrongVerdicts(t *testing.T) {
	for name, c := range map[string]struct {
		answers []map[string]int32
		want    pollResult
	}{
		"correct immediately": {[]map[string]int32{{"success": 9}, {"success": 9}}, pollResult{CorrectAfter: time.Second}},
		"unknown at first": {
			[]map[string]int32{{"unknown": 9}, {"success": 8, "unknown": 1}, {"success": 9}}, pollResult{CorrectAfter: 3 * time.Second},
		},
		"missing at first": {[]map[string]int32{{}, {"success": 9}}, pollResult{CorrectAfter: 2 * time.Second}},
		"failure at first": {
			[]map[string]int32{{"success": 7, "failure": 2}, {"success": 9}}, pollResult{CorrectAfter: 2 * time.Second, Wrong: 2},
		},
		"unknown again": {
			[]map[string]int32{{"success": 9}, {"success": 5, "unknown": 4}, {"success": 9}}, pollResult{CorrectAfter: time.Second, Wrong: 4},
		},
		"gone again, never back": {[]map[string]int32{{"success": 9}, {"success": 6}}, pollResult{CorrectAfter: time.Second, Wrong: 3}},
		"never":                  {[]map[string]int32{{"success": 8}}, pollResult{}},
	} {
		var got pollResult
		for i, a := range c.answers {
			got.observe(a, 9, time.Duration(i+1)*time.Second)
		}
		if got != c.want {
			t.Errorf("%s: %+v, want %+v", name, got, c.want)
		}
	}
}

func TestSimulatedPodStopsWhenDeletedOrStopped(t *testing.T) {
	for name, c := range map[string]struct {
		end     func(*runner.Assignment)
		stopped bool
	}{
		"nothing": {func(*runner.Assignment) {}, false},
		"deleted": {func(a *runner.Assignment) { a.Pod.DeleteTime = time.Now() }, true},
		"stopped": {func(a *runner.Assignment) { a.Stop = true }, true},
	} {
		p := &simulatedPods{statuses: map[string]spec.ReportedStatus{}, notify: make(chan struct{}, 1), setState: func(spec.ProbeState) {}}
		p.left = func(string) {}
		assign := func(end func(*runner.Assignment)) {
			a := runner.Assignment{Pod: &spec.Pod{Meta: spec.Meta{UID: "a"}, Spec: &spec.PodSpec{}}, Epoch: 1}
			end(&a)
			p.Assign(runner.Assignments{Assigned: []runner.Assignment{a}})
		}
		assign(func(*runner.Assignment) {})
		assign(c.end)
		if s := p.statuses["a"]; s.Stopped != c.stopped {
			t.Errorf("%s: stopped %v, want %v", name, s.Stopped, c.stopped)
		}
	}
}

// measureFleet runs a fleet test and fails t on error. It leaves violations to the caller.
func measureFleet(t *testing.T, cfg Config) *Result {
	t.Helper()
	cfg.IngestOnly = false
	r, err := start(t.Context(), cfg, func(Progress) {})
	if err != nil && (r == nil || r.Interrupted || !errors.Is(err, ErrFailed)) {
		t.Fatal(err)
	}
	return r
}

func TestFleetHasNoSteadyStateWritesAndRecoversWithoutFlips(t *testing.T) {
	testenv.Slow(t, "takes half a minute")
	t.Parallel()
	cfg := ingestConfig()
	cfg.Agents = 20
	cfg.Period = 2 * time.Second
	cfg.TempDir = t.TempDir()
	cfg.Pods = 3
	cfg.LostPercent = 10
	r := measureFleet(t, cfg)
	t.Log(tableText(r.Table()))
	c, s := r.Churn, r.Restart
	if len(r.Runs) != 1 || c == nil || s == nil {
		t.Fatalf("a phase is missing: %+v", r)
	}
	if c.Replaced < 1 || c.Replaced > c.Offered || c.Cuts < 1 {
		t.Errorf("churn: %+v", c)
	}
	if c.RolloutPods != 6 || *c.RolloutTime <= 0 || c.Lost != 2 || c.MovedPods < 1 || *c.MoveTime <= 0 {
		t.Errorf("rollout and losses: %+v", c)
	}
	if !r.Gossip || !strings.Contains(tableText(r.Table()), "gossip between agents") {
		t.Error("the report does not describe the simulated gossip")
	}
	if s.Flips != 0 || s.Missing != 0 || s.LastAck <= 0 || s.LastVerdict <= 0 || s.UpToDate == nil ||
		(s.LateAcks > 0) != (s.LastAck > msOf(fence.DefaultTTL)) {
		t.Errorf("restart: %+v", s)
	}
	if r.MovedPods != 0 && r.ExpiredLeases == 0 {
		t.Errorf("%d pods count as moved, although no lease expired", r.MovedPods)
	}
	// A busy machine can delay an agent. The coordinator must then store that the node is
	// Unreachable, and otherwise it must not.
	const reconnectWait = 5 * time.Second // as in package failover
	if r.Writes != 0 && r.RenewalGap < msOf(failover.MaxRenewalAge) {
		t.Errorf("%v writes per second in the steady state, although no agent was late", r.Writes)
	}
	if s.NodeFlips != 0 && s.RenewalGap < msOf(failover.MaxRenewalAge) && s.LastAck < msOf(reconnectWait) {
		t.Errorf("nodes were not Ready after the restart, although no agent was late: %+v", s)
	}
}

func TestSilentLeaderIsSuspendedAndNotKilled(t *testing.T) {
	leader := exec.Command("sleep", "1000")
	if err := leader.Start(); err != nil {
		t.Fatal(err)
	}
	defer leader.Wait()
	defer leader.Process.Kill()
	updates := make(chan []byte, 1)
	updates <- []byte("{}")
	f := fakeFleet(nil)
	f.updates = updates
	f.job.SilentLeader = true
	f.job.PIDs = map[string]int{"leader": leader.Process.Pid}
	f.monitor.term = "leader/1"
	if err := f.killLeader(t.Context()); err != nil {
		t.Fatal(err)
	}
	var status syscall.WaitStatus
	if _, err := syscall.Wait4(leader.Process.Pid, &status, syscall.WUNTRACED, nil); err != nil || !status.Stopped() {
		t.Errorf("the leader has the status %#x (%v), want it suspended", status, err)
	}
}

func TestSteadyStateBeginsAfterTheLastFailingVerdictIsReplacedAndStored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		f := fakeFleet(func() *musterv1.GetStatusResponse {
			switch age := time.Since(began); {
			case age < 10*time.Second:
				return &musterv1.GetStatusResponse{Revision: 1, Probes: map[string]int32{"failure": 1}}
			case age < 12*time.Second:
				return &musterv1.GetStatusResponse{Revision: 1}
			}
			return &musterv1.GetStatusResponse{Revision: 2}
		})
		var r measurement
		f.send = func(m agentsMessage) error {
			if m.Run != nil {
				r = *m.Run
			}
			return nil
		}
		err := errors.Join(f.measureChanges(t.Context()), f.measureSteady(t.Context()))
		if took := time.Since(began); err != nil || r.Writes != 0 || took != 15*time.Second+f.job.Duration {
			t.Errorf("%+v, %v after %v; want a measurement that begins 3 s after the last write", r, err, took)
		}
	})
}

func TestRestartViolationsAreListedAsFailures(t *testing.T) {
	seen := &observers{stop: func() {}, tracker: newRecoveryTracker(time.Second, 3)}
	seen.polled = pollResult{CorrectAfter: 1500 * time.Millisecond, Wrong: 2}
	seen.tracker.observe(probeKey{uid: "a"}, musterv1.ProbeResult_PROBE_RESULT_SUCCESS, false, 2*time.Second)
	seen.tracker.observe(probeKey{uid: "a"}, musterv1.ProbeResult_PROBE_RESULT_FAILURE, false, 3*time.Second)
	test := &Test{cfg: Config{Period: time.Second, LeaseTTL: 10 * time.Second}}
	r := test.result(&outcome{
		runs: []measurement{{Seconds: 1, CPUSeconds: 1}}, restarted: seen.finish(&RestartResult{LastAck: 11_000, LateAcks: 5}),
	})
	want := []string{
		"5 agents had no acknowledgement within 10s of the kill", "verdicts took 1.5s to recover after the kill, longer than the period of 1s",
		"2 verdicts never reached the watcher", "2 verdicts flipped", "1 verdicts were wrong at the end",
	}
	if !slices.Equal(r.Failures, want) || *r.LastAck != 11_000 || r.Restart.LastVerdict != 2000 || r.Restart.LateVerdicts != 1 {
		t.Errorf("failures %q, restart %+v; want %q", r.Failures, r.Restart, want)
	}
}
