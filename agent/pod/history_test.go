package pod

import (
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// runningMachine returns the Machine of a pod with one running container that has a liveness probe.
func runningMachine(t *testing.T) (*Machine, Desired, *Observed, time.Time) {
	t.Helper()
	p := &spec.Pod{Meta: spec.Meta{Namespace: "default", Name: "web", UID: "u"}, Spec: &spec.PodSpec{TerminationGrace: 30 * time.Second,
		Containers: []spec.Container{{Name: "c", Liveness: &spec.Probe{Period: time.Second, FailureThreshold: 3}}}}}
	now := time.Unix(1000, 0)
	s := &Observed{Known: true, Exists: true, CreatedAt: now, Instances: []Instance{{ID: "i0", Name: "c", Running: true, StartedAt: now}}}
	m := New(p, nil, nil, true)
	m.Decide(now, Desired{Pod: p}, *s)
	return m, Desired{Pod: p}, s, now
}

func TestTerminationRecordHasCauseOfKill(t *testing.T) {
	m, w, s, now := runningMachine(t)
	m.Probe(ProbeReport{Container: "c", Kind: spec.Liveness, Instance: "i0", Outcome: spec.OutcomeFailure, Verdict: spec.ResultFailure})
	now = now.Add(10 * time.Second)
	plan := m.Decide(now, w, *s)
	want := DetailRequest{Container: "c", Instance: "i0", Probe: spec.Liveness}
	if len(plan.DetailRequests) != 1 || plan.DetailRequests[0] != want {
		t.Fatalf("requested %+v, want %+v", plan.DetailRequests, want)
	}
	var attempts []spec.Attempt
	for i := range spec.MaxRecordedAttempts + 3 {
		attempts = append(attempts, spec.Attempt{Start: now.Add(time.Duration(i)), Instance: "i0"})
	}
	m.AddDetails(plan.DetailRequests[0], attempts, 0, time.Time{})
	mem := m.Checkpoint() // the agent is killed here
	m = New(w.Pod, &mem, nil, true)
	in := s.Instances[0]
	in.Running, in.FinishedAt, in.ExitCode, in.Signal, in.Reason = false, now.Add(2*time.Second), 143, 15, "Error"
	s.Instances = []Instance{in}
	m.Decide(now.Add(3*time.Second), w, *s)
	e := m.History(now.Add(3*time.Second), "c")
	if len(e.Terminations) != 1 {
		t.Fatalf("%d termination records are kept", len(e.Terminations))
	}
	end := e.Terminations[0]
	if end.Probe != spec.Liveness || end.Grace != 30*time.Second || !end.StopTime.Equal(now) ||
		end.ExitCode != 143 || !strings.Contains(end.Why, "failed liveness probe") {
		t.Errorf("kept %+v", end)
	}
	if n := len(end.Attempts); n != spec.MaxRecordedAttempts || !end.Attempts[n-1].Start.Equal(attempts[len(attempts)-1].Start) {
		t.Errorf("%d attempts are kept, want the newest %d", n, spec.MaxRecordedAttempts)
	}
}

func TestHistoryKeepsLastThreeTerminationsWithOOMMemory(t *testing.T) {
	m, w, s, now := runningMachine(t)
	for i := range int32(5) {
		id := string(rune('a' + i))
		now = now.Add(time.Hour)
		s.Instances = []Instance{
			{ID: id, Name: "c", Attempt: i + 1, StartedAt: now, FinishedAt: now.Add(time.Second), ExitCode: 137, Signal: 9, Reason: "OOMKilled"},
		}
		asked := 0
		for range 3 { // observing the same exit again must not record it twice
			plan := m.Decide(now.Add(2*time.Second), w, *s)
			for _, a := range plan.DetailRequests {
				asked++
				m.AddDetails(a, nil, int64(i+1)<<20, now)
			}
		}
		if asked != 1 {
			t.Errorf("termination %d: %d requests", i, asked)
		}
	}
	ends := m.History(now, "c").Terminations
	if len(ends) != spec.MaxTerminationRecords {
		t.Fatalf("%d termination records are kept", len(ends))
	}
	for i, e := range ends {
		if want := int32(i + 3); e.Attempt != want || e.MemoryBytes != int64(want)<<20 {
			t.Errorf("termination %d: %+v, want attempt %d", i, e, want)
		}
	}
}

func TestHistoryHasNextRestartTime(t *testing.T) {
	m, w, s, now := runningMachine(t)
	m.containers["c"].Backoff = Backoff{Delay: 40 * time.Second, Stamp: now}
	in := s.Instances[0]
	in.Running, in.FinishedAt, in.ExitCode = false, now.Add(10*time.Second), 1
	s.Instances = []Instance{in}
	m.Decide(now.Add(11*time.Second), w, *s)
	e := m.History(now.Add(20*time.Second), "c")
	if want := now.Add(50 * time.Second); !e.RestartTime.Equal(want) || e.Backoff != 40*time.Second {
		t.Errorf("restart at %v after %v, want %v after 40s", e.RestartTime, e.Backoff, want)
	}
}
