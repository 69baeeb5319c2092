package pod_test

import (
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/agent/pod"
	"github.com/musterhq/muster/internal/model/spec"
)

// The test applies random exits, verdicts, runtime failures, supervisor deaths, lease expiries,
// agent restarts and stops. The fake runtime also fails the test if two instances of a container
// overlap, a container starts without a sandbox, or Decide never stops returning actions.
func TestInvariantsHoldUnderRandomEvents(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		policy := rapid.SampledFrom([]spec.RestartPolicy{spec.RestartAlways, spec.RestartOnFailure, spec.RestartNever}).Draw(t, "policy")
		p := onePod(withProbes(spec.Liveness, spec.Readiness, spec.Startup), withPolicy(policy), withContainer("b"))
		if rapid.Bool().Draw(t, "hooks") {
			withPostStart(p, &p.Spec.Containers[0])
			withPreStop(p, &p.Spec.Containers[0])
		}
		w := newWorld(t, p)
		names := []string{"web", "b"}
		starts := map[string]int{}
		var final spec.Phase
		stopped := false
		delay := map[string]time.Duration{}
		lastStart := map[string]time.Time{}
		ids := map[string]string{}

		// observe checks that no change since its previous call has violated an invariant.
		observe := func() {
			if phase := w.plan.Status.Phase; final != "" && phase != final {
				t.Fatalf("phase %s after %s", phase, final)
			} else if phase.Final() {
				final = phase
			}
			if stopped && !w.plan.Stopped {
				t.Fatalf("no longer stopped")
			}
			stopped = w.plan.Stopped
			for _, name := range names {
				in := w.instance(name)
				if in == nil || in.ID == ids[name] {
					continue
				}
				if stopped {
					t.Fatalf("%s runs after Stopped", name)
				}
				if starts[name] > 0 && policy == spec.RestartNever {
					t.Fatalf("%s was restarted with policy Never", name)
				}
				end, exited := w.ends[ids[name]]
				if exited {
					if end.Sub(lastStart[name]) > pod.BackoffReset {
						delay[name] = 0
					}
					if waited := in.StartedAt.Sub(end); waited < delay[name] {
						t.Fatalf("%s was restarted after %v, back-off is %v", name, waited, delay[name])
					}
					delay[name] = min(max(2*delay[name], pod.BackoffFirst), pod.BackoffMax)
				}
				if starts[name] == 0 || exited { // a start after a lease expiry does not count for back-off
					lastStart[name] = in.StartedAt
				}
				starts[name]++
				ids[name] = in.ID
			}
			for _, c := range w.plan.Status.Containers {
				if c.Ready && (!c.Started || c.State.Running == nil) {
					t.Fatalf("%s is ready, started %v, state %+v", c.Name, c.Started, c.State)
				}
			}
			s := w.plan.Status
			if s.Ready() && s.Condition(spec.ConditionContainersReady).Status != spec.ConditionTrue {
				t.Fatalf("Ready without ContainersReady")
			}
		}
		step := func(d time.Duration) {
			end := w.now.Add(d)
			for {
				w.step()
				observe()
				if w.plan.Recheck.IsZero() || w.plan.Recheck.After(end) {
					break
				}
				w.now = w.plan.Recheck
			}
			w.now = end
		}
		step(0)
		for range rapid.IntRange(1, 40).Draw(t, "events") {
			name := rapid.SampledFrom(names).Draw(t, "container")
			in := w.instance(name)
			runs := in != nil && in.Running && !w.s.Dead
			switch rapid.SampledFrom([]string{"exit", "verdict", "time", "agent", "fail", "supervisor",
				"fence", "assign", "stop", "long"}).Draw(t, "what") {
			case "exit":
				if runs {
					w.exit(name, rapid.SampledFrom([]int32{0, 1, 137}).Draw(t, "code"))
				}
			case "verdict":
				if web := w.instance("web"); runs && web != nil && web.Running {
					kind := rapid.SampledFrom(spec.ProbeKinds[:]).Draw(t, "kind")
					result := rapid.SampledFrom([]spec.Result{spec.ResultSuccess, spec.ResultFailure}).Draw(t, "verdict")
					w.verdict("web", kind, result)
				}
			case "agent":
				w.restart()
			case "fail":
				kind := rapid.SampledFrom([]pod.ActionKind{pod.EnsureSandbox, pod.StartContainer, pod.StopContainer,
					pod.RemoveSandbox, pod.RunPostStart}).Draw(t, "action")
				failure := rapid.SampledFrom([]pod.Failure{pod.Misconfigured, pod.Fenced, pod.Other}).Draw(t, "failure")
				w.fail[kind] = pod.Result{Failure: failure, Text: "no"}
			case "supervisor", "fence":
				if !w.s.Exists || w.s.Dead || w.plan.Status.Phase.Final() || w.plan.Fenced {
					break
				}
				reason := pod.ReasonSupervisorDied
				if rapid.Bool().Draw(t, "fenced") {
					reason = pod.ReasonLeaseExpired
				}
				for _, n := range names {
					if i := w.instance(n); i != nil && i.Running {
						w.exit(n, 137)
						i.Reason = reason
						if reason == pod.ReasonLeaseExpired {
							delete(w.ends, i.ID)
						}
					}
				}
				w.s.Dead, w.s.DeadReason = true, reason
			case "assign":
				w.m.Reassigned()
			case "stop":
				if rapid.IntRange(0, 5).Draw(t, "really") == 0 {
					w.w.Stop = true
				}
			case "long":
				step(11 * time.Minute)
			}
			if w.plan.Fenced && !w.m.Idle() {
				t.Fatalf("an action is in flight in a fenced pod")
			}
			step(time.Duration(rapid.IntRange(0, 120).Draw(t, "seconds")) * time.Second)
		}
		// The pod must be able to stop from any state.
		w.fail = map[pod.ActionKind]pod.Result{}
		w.w.Stop = true
		step(5 * time.Minute)
		if !w.plan.Stopped {
			t.Fatalf("the pod never stopped: %v", w.actions)
		}
	})
}
