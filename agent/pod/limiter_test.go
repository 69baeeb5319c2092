package pod_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/agent/pod"
	"github.com/musterhq/muster/internal/model/spec"
)

// limited returns a simulation of a running pod of a Deployment, with the given restart limiter
// state.
func limited(t fataler, g pod.Limiter, kinds ...spec.ProbeKind) *world {
	w := newWorld(t, onePod(withProbes(kinds...), withContainer("other"), func(p *spec.Pod, _ *spec.Container) {
		p.Owner = &spec.OwnerRef{Kind: "Deployment", Name: "site", UID: "d"}
	}))
	w.w.Limiter = g
	w.step()
	w.starts = w.starts[1:] // drop one of the two initial starts, so that len(w.starts) is 1 + the number of restarts
	return w
}

func deferredCondition(w *world) string {
	if c := w.plan.Status.Condition(spec.ConditionRestartDeferred); c != nil {
		return string(c.Status) + " " + c.Reason
	}
	return ""
}

func TestLivenessFailureRestartsImmediatelyIfAllowedOrUnlimited(t *testing.T) {
	for name, g := range map[string]pod.Limiter{
		"no restart limit": {}, "allowed": {On: true, Allowed: true},
		"allowed while others are deferred": {On: true, Allowed: true, Limiting: true},
	} {
		w := limited(t, g, spec.Liveness)
		w.verdict("web", spec.Liveness, spec.ResultFailure)
		w.step()
		if len(w.starts) != 2 || deferredCondition(w) != "" || !w.m.Restarts().DeferredSince.IsZero() {
			t.Errorf("%s: %d starts, condition %q", name, len(w.starts), deferredCondition(w))
		}
		if r := w.m.Restarts(); r.Last.IsZero() == g.On || g.On && (!r.Last.Equal(w.now) || r.Live) {
			t.Errorf("%s: restart report %+v", name, r)
		}
	}
}

func TestDeferredRestartKeepsProbing(t *testing.T) {
	w := limited(t, pod.Limiter{On: true}, spec.Liveness, spec.Readiness)
	w.verdict("web", spec.Readiness, spec.ResultSuccess)
	w.verdict("web", spec.Liveness, spec.ResultFailure)
	w.step()
	if len(w.starts) != 1 || !w.m.Restarts().DeferredSince.Equal(w.now) || deferredCondition(w) != "" || w.hasEvent("RestartDeferred") {
		t.Errorf("at first: %d starts, %+v, condition %q; want a deferred restart that is not yet reported",
			len(w.starts), w.m.Restarts(), deferredCondition(w))
	}
	row := w.plan.Probes[0]
	if row.Kind != spec.Liveness || !row.Deferred || !row.ReportFirst || w.plan.Probes[1].Deferred || w.plan.Probes[1].ReportFirst {
		t.Errorf("rows %+v, want the liveness probe to keep running", w.plan.Probes)
	}
	if !w.plan.Status.Ready() {
		t.Error("not ready though its readiness succeeds")
	}
	w.after(time.Second)
	wantEvent(t, w,
		"Warning RestartDeferred web Container web failed liveness probe, but its restart is deferred: the coordinator has not allowed it")
	if deferredCondition(w) != "True NotAllowed" {
		t.Errorf("after a second the condition is %q", deferredCondition(w))
	}
	w.w.Limiter.Limiting = true
	w.after(time.Hour)
	if n := len(slices.DeleteFunc(slices.Clone(w.events), func(e string) bool { return !strings.Contains(e, "RestartDeferred") })); n != 1 ||
		deferredCondition(w) != "True TooManyFail" {
		t.Errorf("%d events, condition %q", n, deferredCondition(w))
	}
	w.verdict("web", spec.Readiness, spec.ResultFailure)
	w.step()
	if w.plan.Status.Ready() {
		t.Error("ready although the readiness probe fails")
	}
	w.verdict("web", spec.Liveness, spec.ResultSuccess)
	w.step()
	if len(w.starts) != 1 || !w.m.Restarts().DeferredSince.IsZero() || deferredCondition(w) != "False " || w.plan.Probes[0].Deferred {
		t.Errorf("after a success: %d starts, %+v, condition %q", len(w.starts), w.m.Restarts(), deferredCondition(w))
	}
}

func TestDeferredRestartRunsOnceAllowed(t *testing.T) {
	w := limited(t, pod.Limiter{On: true}, spec.Liveness)
	w.verdict("web", spec.Liveness, spec.ResultFailure)
	w.step()
	w.after(time.Minute)
	w.w.Limiter.Allowed = true
	w.step()
	if len(w.starts) != 2 || deferredCondition(w) != "False " || w.m.Restarts().Live {
		t.Errorf("%d starts, condition %q, %+v", len(w.starts), deferredCondition(w), w.m.Restarts())
	}
	at := w.now
	w.after(time.Second)
	w.verdict("web", spec.Liveness, spec.ResultSuccess)
	w.step()
	if r := w.m.Restarts(); !r.Last.Equal(at) || !r.Live {
		t.Errorf("%+v, want it marked as recovered", r)
	}
	w.restart()
	w.step()
	if r := w.m.Restarts(); !r.Last.Equal(at) || !r.Live {
		t.Errorf("after the agent's restart: %+v", r)
	}
	w.w.Limiter.Allowed = false
	w.verdict("web", spec.Liveness, spec.ResultFailure)
	w.step()
	if r := w.m.Restarts(); r.DeferredSince.IsZero() || !r.Live || len(w.starts) != 2 {
		t.Errorf("failing again: %+v, want deferred and recovered", r)
	}
	w.w.Limiter.Allowed = true
	w.step()
	if r := w.m.Restarts(); r.Live || !r.Last.Equal(w.now) {
		t.Errorf("restarted again: %+v, want not recovered", r)
	}
}

func TestRestartDeferredConditionSurvivesAgentRestart(t *testing.T) {
	w := limited(t, pod.Limiter{On: true, Limiting: true}, spec.Liveness)
	w.verdict("web", spec.Liveness, spec.ResultFailure)
	w.step()
	w.after(time.Minute)
	w.restart()
	statuses := w.statuses
	w.step()
	if w.statuses != statuses || deferredCondition(w) != "True TooManyFail" {
		t.Errorf("%d changes of the status, condition %q", w.statuses-statuses, deferredCondition(w))
	}
	w.verdict("web", spec.Liveness, spec.ResultSuccess)
	w.step()
	if deferredCondition(w) != "False " {
		t.Errorf("after a success the condition is %q", deferredCondition(w))
	}
}

func TestRevokedPermitDoesNotCancelRestartInProgress(t *testing.T) {
	w := limited(t, pod.Limiter{On: true, Allowed: true}, spec.Liveness)
	w.hold[pod.StopContainer] = true
	w.verdict("web", spec.Liveness, spec.ResultFailure)
	w.step()
	at := w.now
	w.w.Limiter.Allowed = false
	w.now = w.now.Add(time.Second)
	w.step()
	if r := w.m.Restarts(); !r.DeferredSince.IsZero() || !r.Last.Equal(at) || len(w.pending) != 1 {
		t.Errorf("%+v, stops %v", r, w.pending)
	}
	w.hold = map[pod.ActionKind]bool{}
	w.finish(w.pending[0])
	w.step()
	if len(w.starts) != 2 {
		t.Error("not started again")
	}
}

func TestLimiterIgnoresCrashesStartupFailuresAndDeletion(t *testing.T) {
	for name, end := range map[string]func(w *world){
		"a crash":           func(w *world) { w.exit("web", 1) },
		"a failing startup": func(w *world) { w.verdict("web", spec.Startup, spec.ResultFailure) },
		"a crash while deferred": func(w *world) {
			w.verdict("web", spec.Liveness, spec.ResultFailure)
			w.step()
			w.exit("web", 1)
		},
		"a successful exit": func(w *world) { w.exit("web", 0) },
	} {
		w := limited(t, pod.Limiter{On: true, Limiting: true}, spec.Liveness, spec.Startup)
		end(w)
		w.step()
		if len(w.starts) != 2 || !w.m.Restarts().Last.IsZero() {
			t.Errorf("%s: %d starts, %+v", name, len(w.starts), w.m.Restarts())
		}
	}
	w := limited(t, pod.Limiter{On: true, Limiting: true}, spec.Liveness)
	w.verdict("web", spec.Liveness, spec.ResultFailure)
	w.step()
	w.w.Pod.DeleteTime, w.w.Pod.DeleteGrace = w.now, time.Second
	w.step()
	if !w.plan.Stopped || !w.m.Restarts().DeferredSince.IsZero() {
		t.Errorf("deleted while deferred: stopped %v, %+v", w.plan.Stopped, w.m.Restarts())
	}
}

// Several state machines get the same input, but different limiter states. As long as the limiter
// is off, they must all behave the same.
func TestInactiveLimiterChangesNothing(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var worlds []*world
		for _, g := range []pod.Limiter{{}, {Limiting: true}, {Limiting: true, Allowed: true}} {
			w := newWorld(t, onePod(withProbes(spec.Liveness, spec.Readiness), withContainer("other")))
			w.w.Limiter = g
			w.step()
			worlds = append(worlds, w)
		}
		for range rapid.IntRange(0, 30).Draw(t, "steps") {
			kind := rapid.SampledFrom([]spec.ProbeKind{spec.Liveness, spec.Readiness}).Draw(t, "kind")
			verdict := rapid.SampledFrom([]spec.Result{spec.ResultSuccess, spec.ResultFailure}).Draw(t, "verdict")
			wait := time.Duration(rapid.Int64Range(0, int64(40*time.Second)).Draw(t, "wait"))
			for _, w := range worlds {
				if in := w.instance("web"); in != nil && in.Running {
					w.verdict("web", kind, verdict)
				}
				w.after(wait)
			}
		}
		for _, w := range worlds[1:] {
			if !slices.Equal(w.actions, worlds[0].actions) || !slices.Equal(w.events, worlds[0].events) || w.triggers != worlds[0].triggers ||
				!slices.EqualFunc(w.starts, worlds[0].starts, time.Time.Equal) || w.statuses != worlds[0].statuses {
				t.Fatalf("%v\nwithout the limiter %v", w.actions, worlds[0].actions)
			}
		}
	})
}
