package pod_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/agent/pod"
	"github.com/musterhq/muster/internal/model/spec"
)

func withPostStart(_ *spec.Pod, c *spec.Container) {
	c.PostStart = &spec.Hook{Sleep: &spec.SleepAction{}}
}

func withPreStop(_ *spec.Pod, c *spec.Container) { c.PreStop = &spec.Hook{Sleep: &spec.SleepAction{}} }

// stops returns the pending StopContainer actions.
func (w *world) stops() (all []pod.Action) {
	for _, a := range w.pending {
		if a.Kind == pod.StopContainer {
			all = append(all, a)
		}
	}
	return all
}

// Rule 5.3.4 of docs/reference/probes.md.
func TestContainerIsNotStartedUntilPostStartFinishes(t *testing.T) {
	w := newWorld(t, onePod(withPostStart, withProbes(spec.Liveness, spec.Readiness, spec.Startup), withContainer("log")))
	w.hold[pod.RunPostStart] = true
	w.step()
	if want := []string{"ensure sandbox", "start container web", "run postStart hook web"}; !slices.Equal(w.actions, want) {
		t.Fatalf("actions %q, want %q", w.actions, want)
	}
	if s := w.status("web"); s.Started || s.Ready || s.State.Running == nil || len(w.plan.Probes) != 0 {
		t.Errorf("during the hook: %+v, probes %v", s, w.plan.Probes)
	}
	w.after(time.Hour)
	if len(w.pending) != 1 {
		t.Errorf("%d hooks in flight", len(w.pending))
	}
	w.finish(w.pending[0])
	w.step()
	if !slices.Contains(w.actions, "start container log") || len(w.plan.Probes) != 3 {
		t.Errorf("actions %q, probes %v", w.actions, w.plan.Probes)
	}
	if row := w.plan.Probes[0]; !row.StartedAt.Equal(epoch) {
		t.Errorf("the initial delay counts from %v, want the start of the container", row.StartedAt)
	}
	for _, kind := range []spec.ProbeKind{spec.Startup, spec.Readiness} {
		w.verdict("web", kind, spec.ResultSuccess)
	}
	w.step()
	if !w.plan.Status.Ready() {
		t.Error("never ready")
	}
	w.exit("web", 1)
	w.after(time.Minute)
	if n := len(w.pending); n != 2 {
		t.Errorf("%d hooks, want one for each instance", n)
	}
}

func TestFailedPostStartKillsContainerAndAppliesRestartPolicy(t *testing.T) {
	for policy, restarted := range map[spec.RestartPolicy]bool{
		spec.RestartAlways: true, spec.RestartOnFailure: true, spec.RestartNever: false,
	} {
		t.Run(string(policy), func(t *testing.T) {
			w := newWorld(t, onePod(withPostStart, withPolicy(policy), withContainer("log")))
			w.fail[pod.RunPostStart] = pod.Result{Failure: pod.Other, Text: "a secret"}
			w.step()
			wantEvent(t, w, "Warning FailedPostStartHook web PostStartHook failed")
			wantEvent(t, w, "Normal Killing web FailedPostStartHook")
			if w.hasEvent("a secret") || w.grace[0] != 30*time.Second {
				t.Errorf("events %q, grace %v", w.events, w.grace)
			}
			if w.instance("log") == nil || !slices.Contains(w.actions, "stop container web") {
				t.Errorf("the next container did not start, or the failed one still runs: %q", w.actions)
			}
			w.after(time.Minute)
			if got := w.instance("web").Running; got != restarted {
				t.Errorf("runs again: %v, want %v", got, restarted)
			}
			if restarted && !w.status("web").Started {
				t.Error("the next instance's hook did not count")
			}
		})
	}
}

func TestPostStartStateSurvivesAgentRestart(t *testing.T) {
	w := newWorld(t, onePod(withPostStart))
	w.step()
	w.restart()
	w.step()
	if n := strings.Count(strings.Join(w.actions, "\n"), "postStart"); n != 1 || !w.status("web").Started {
		t.Errorf("%d hooks, started %v", n, w.status("web").Started)
	}
	w = newWorld(t, onePod(withPostStart))
	w.hold[pod.RunPostStart] = true
	w.step()
	w.restart()
	w.hold[pod.RunPostStart] = false
	w.step()
	if !w.status("web").Started || strings.Count(strings.Join(w.actions, "\n"), "postStart") != 2 {
		t.Errorf("an interrupted hook was not repeated: %q", w.actions)
	}
	w = newWorld(t, onePod(withPostStart))
	w.fail[pod.RunPostStart] = pod.Result{Failure: pod.Other}
	w.hold[pod.StopContainer] = true
	w.step()
	w.restart()
	w.step()
	if len(w.stops()) != 1 {
		t.Errorf("a hook that failed before the agent's restart did not kill its container: %q", w.actions)
	}
}

func TestPostStartResultOfOldInstanceIsIgnored(t *testing.T) {
	w := newWorld(t, onePod(withPostStart))
	w.hold[pod.RunPostStart] = true
	w.step()
	w.exit("web", 1)
	w.after(time.Minute) // the container restarts, but its postStart hook waits for the hook of the old instance
	w.m.Done(w.now, w.w, w.pending[0].Seq, pod.Result{Failure: pod.Other})
	w.step()
	if w.hasEvent("FailedPostStartHook") || len(w.pending) != 2 || !w.instance("web").Running {
		t.Errorf("events %q, pending actions %v", w.events, w.pending)
	}
	w.w.Stop = true
	w.step()
	w.m.Done(w.now, w.w, w.pending[1].Seq, pod.Result{Failure: pod.Other})
	w.step()
	if w.hasEvent("FailedPostStartHook") || !w.plan.Stopped {
		t.Errorf("stopped %v, events %q", w.plan.Stopped, w.events)
	}
}

// Rule 8.2 of docs/reference/probes.md.
func TestPreStopRunsOncePerInstance(t *testing.T) {
	deleted := func(grace time.Duration) func(*world) {
		return func(w *world) { w.w.Pod.DeleteTime, w.w.Pod.DeleteGrace = w.now, grace }
	}
	for name, tt := range map[string]struct {
		do   func(*world)
		hook bool
	}{
		"deleted":             {deleted(30 * time.Second), true},
		"deleted immediately": {deleted(0), false},
		"moved":               {func(w *world) { w.w.Stop = true }, true},
		"killed by liveness":  {func(w *world) { w.verdict("web", spec.Liveness, spec.ResultFailure) }, true},
		"evicted":             {func(w *world) { w.m.Evict("too much") }, true},
		"ended by itself":     {func(w *world) { w.exit("web", 1) }, false},
		"without such a hook": {func(w *world) {
			w.w.Pod.Spec.Containers[0].PreStop = nil
			w.w.Stop = true
		}, false},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t, onePod(withPreStop, withProbes(spec.Liveness)))
			w.step()
			w.hold[pod.StopContainer] = true
			tt.do(w)
			w.step()
			if got := slices.ContainsFunc(w.stops(), func(a pod.Action) bool { return a.PreStop }); got != tt.hook {
				t.Errorf("hook %v, want %v: %+v", got, tt.hook, w.stops())
			}
		})
	}

	w := newWorld(t, onePod(withPreStop))
	w.step()
	w.hold[pod.StopContainer] = true
	deleted(time.Minute)(w)
	w.step()
	w.w.Pod.DeleteGrace = time.Second // shorten the grace period
	w.step()
	if s := w.stops(); len(s) != 2 || !s[0].PreStop || s[1].PreStop || s[1].Grace != pod.MinGrace {
		t.Errorf("%+v", s)
	}
	w.m.Done(w.now, w.w, w.stops()[1].Seq, pod.Result{})
	w.m.Done(w.now, w.w, w.stops()[0].Seq, pod.Result{HookFailed: true})
	w.step()
	wantEvent(t, w, "Warning FailedPreStopHook web PreStopHook failed")
}
