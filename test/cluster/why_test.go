package cluster

import (
	"strings"
	"syscall"
	"testing"
	"time"
)

// diagnosis contains the fields of "muster why -o json" that the tests use.
type diagnosis struct {
	Kind, Summary string
	FromAgent     bool `json:"from_agent"`
	Notes         []string
	Steps         []struct {
		Kind, Text string
		Count      int
		Attempt    *struct{ Outcome, Output string }
	}
}

func (s *diagnosis) has(kind, text string) bool {
	for _, step := range s.Steps {
		if step.Kind == kind && strings.Contains(step.Text, text) {
			return true
		}
	}
	return false
}

func TestWhyDiagnosesPodsAcrossAgentRestart(t *testing.T) {
	t.Parallel()
	c := Start(t, 1, WithLease(time.Minute, time.Minute))
	c.Apply(`apiVersion: v1
kind: Pod
metadata:
  name: sick
  annotations: {probe.muster.dev/override: "main.liveness: period=200ms"}
spec:
  containers:
  - name: main
    command: [sh, -c, 'trap "exit 3" TERM; while :; do sleep 0.1; done']
    livenessProbe: {exec: {command: [sh, -c, 'echo out of order; exit 1']}, failureThreshold: 2}
---
apiVersion: v1
kind: Pod
metadata: {name: crash}
spec:
  containers:
  - name: main
    command: [sh, -c, 'echo cannot go on; exit 7']
---
apiVersion: v1
kind: Pod
metadata:
  name: unready
  annotations: {probe.muster.dev/override: "main.readiness: period=200ms"}
spec:
  containers:
  - name: main
    command: [sleep, "1000"]
    readinessProbe: {exec: {command: [sh, -c, 'echo not yet; exit 1']}}
`)
	why := func(pod string) (s diagnosis) {
		t.Helper()
		if err := c.JSON(&s, "why", pod, "-o", "json"); err != nil {
			t.Fatal(err)
		}
		return s
	}
	check := func() {
		t.Helper()
		sick := why("sick")
		if sick.Kind != "liveness" || !sick.FromAgent || !sick.has("kill", "its liveness probe failed: 2 failures in a row") ||
			!sick.has("ended", "exit code 3") {
			t.Errorf("killed by liveness: %+v", sick)
		}
		failed := 0
		for _, step := range sick.Steps {
			if a := step.Attempt; a != nil && a.Outcome == "failure" && strings.Contains(a.Output, "out of order") {
				failed += step.Count
			}
		}
		if failed != 2 {
			t.Errorf("got %d failed attempts, want 2: %+v", failed, sick)
		}
		// Poll, because "muster why" does not mention the backoff while the container is starting.
		c.Eventually(10*time.Second, "the crash is diagnosed", func() bool {
			s := why("crash")
			return s.Kind == "crashed" && s.has("ended", "exit code 7") && s.has("output", "cannot go on") &&
				(s.has("backoff", "") || s.has("started", "the next back-off is"))
		})
		if s := why("unready"); s.Kind != "unready" || !s.has("attempt", "readiness probe failed: not yet") {
			t.Errorf("unready: %+v", s)
		}
	}
	c.Eventually(20*time.Second, "both pods have restarted", func() bool {
		sick, crash, unready := c.Pod("sick"), c.Pod("crash"), c.Pod("unready")
		return sick.Restarts() > 0 && crash.Restarts() > 0 && unready.Status.Phase == "Running"
	})
	check()
	if out, err := c.Try("probe", "now", "unready"); err == nil || !strings.Contains(out, "not yet") {
		t.Errorf("probe now: got %v, want a failed attempt:\n%s", err, out)
	}

	history := func() int {
		return strings.Count(c.Muster("probe", "history", "unready", "--limit", "1000", "-o", "json"), "\n")
	}
	c.Eventually(20*time.Second, "more attempts than are kept in memory", func() bool { return history() > 40 })

	// A new agent counts failures from zero, so an instance that runs during the restart gets more
	// attempts. Restart in a long back-off.
	c.Eventually(time.Minute, "the second back-off has begun", func() bool {
		sick := c.Pod("sick")
		s := why("sick")
		return sick.Restarts() >= 2 && s.has("backoff", "")
	})

	// A restarted agent still knows why the containers terminated.
	p := c.Process("node-1")
	if err := p.Signal(syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	p.Wait(t, 10*time.Second)
	c.Eventually(20*time.Second, "the diagnosis notes the missing agent", func() bool {
		s := why("sick")
		return !s.FromAgent && len(s.Notes) > 0 && strings.Contains(s.Notes[0], "no session")
	})
	c.eventuallyPrints("pod default/sick is still on the node", "why", "node/node-1")
	c.StartAgent("node-1")
	c.Eventually(20*time.Second, "the next agent answers", func() bool {
		s := why("sick")
		return s.FromAgent && s.Kind == "liveness"
	})
	check()
	c.eventuallyPrints("node node-1 was Ready again", "why", "node/node-1")
	if n := history(); n <= 40 {
		t.Errorf("the history has only %d attempts after the agent's restart", n)
	}
}
