package runner_test

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/agent/probing/prober"
	"github.com/musterhq/muster/agent/runner"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// replica returns an assignment at epoch 1 for a pod of the Deployment "site" that has a liveness
// probe.
func replica(uid string) runner.Assignment {
	p := pod(uid)
	p.Owner = &spec.OwnerRef{Kind: "Deployment", Name: "site", UID: "d"}
	p.Spec.Containers[0].Liveness = &spec.Probe{Handler: spec.Handler{TCP: &spec.TCPAction{}}, Period: time.Second}
	a := fast(p, 1)
	a.LimitRestarts = true
	return a
}

// fail reports a failing or passing liveness verdict for the pod's newest instance.
func (b *fixture) fail(uid string, fails bool) {
	b.t.Helper()
	b.mu.Lock()
	row := b.rows[spec.ProbeID{PodUID: uid, Container: "web", Kind: spec.Liveness}]
	b.mu.Unlock()
	rep := prober.Report{ID: row.ID, Instance: row.Instance, Outcome: spec.OutcomeSuccess, Verdict: spec.ResultSuccess}
	if fails {
		rep.Outcome, rep.Verdict = spec.OutcomeFailure, spec.ResultFailure
	}
	b.reports.Add(rep)
	b.settle(50 * time.Millisecond) // a restart needs a listing, which may have to wait for the pause after the previous one
}

// restartReports returns either all restart reports or only the changed ones, sorted by pod.
func (b *fixture) restartReports(all bool) []spec.RestartReport {
	b.t.Helper()
	ctx, cancel := context.WithTimeout(b.t.Context(), time.Millisecond)
	defer cancel()
	reports, _ := b.r.NextRestarts(ctx, all)
	slices.SortFunc(reports, func(a, b spec.RestartReport) int { return strings.Compare(a.UID, b.UID) })
	return reports
}

func (b *fixture) restartReport(uid string) (found spec.RestartReport) {
	b.t.Helper()
	for _, w := range b.restartReports(true) {
		if w.UID == uid {
			return w
		}
	}
	b.t.Fatalf("no restart report for pod %s", uid)
	return found
}

func permit(uid string, version uint64, allowed bool) spec.RestartPermit {
	return spec.RestartPermit{UID: uid, Epoch: 1, Allowed: allowed, Version: version, ReleaseAfter: 10 * time.Minute}
}

func TestLimitedPodRestartsOnlyWithPermitAndReportsIt(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		b.fullSync(1, replica("a"), replica("b"))
		b.r.SetRestartPermits([]spec.RestartPermit{permit("a", 7, true), permit("b", 0, false)})
		b.settle(time.Second)
		if got := b.restartReports(true); len(got) != 2 || !got[0].Allowed || got[0].Version != 7 || got[1].Allowed || got[0].Restarted {
			t.Errorf("at first: %+v", got)
		}
		b.fail("a", true)
		b.fail("b", true)
		got := b.restartReports(false)
		if len(got) != 2 || !got[0].Restarted || got[0].Live || got[0].Deferred || !got[1].Deferred || got[1].Restarted {
			t.Errorf("when both fail: %+v, want a restarted and b deferred", got)
		}
		if b.restartReports(false) != nil {
			t.Error("the report was sent twice")
		}
		b.settle(30 * time.Second)
		if w := b.restartReport("a"); w.Ago < 29*time.Second || w.Ago > 31*time.Second {
			t.Errorf("restarted %v ago, want half a minute", w.Ago)
		}
		b.r.SetRestartPermits([]spec.RestartPermit{permit("a", 8, false), permit("b", 9, true)})
		b.settle(time.Second)
		if w := b.restartReport("b"); !w.Restarted || w.Deferred || w.Version != 9 || b.calls("StartContainer") != 4 {
			t.Errorf("after the permit: %+v, %d starts", w, b.calls("StartContainer"))
		}
		b.fail("a", false)
		b.fail("a", true)
		if w := b.restartReport("a"); !w.Live || !w.Deferred || w.Allowed || w.Version != 8 {
			t.Errorf("failing again after a recovery: %+v", w)
		}
		b.r.SetRestartPermits(nil)
		b.settle(time.Minute) // wait until the restart back-off has passed
		if b.calls("StartContainer") != 5 || len(b.restartReports(true)) != 0 {
			t.Errorf("without a restart limit: %d starts, reports %+v", b.calls("StartContainer"), b.restartReports(true))
		}
	})
}

func TestPodWithoutLimiterRestartsImmediately(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		a := replica("a")
		a.LimitRestarts = false
		b.fullSync(1, a)
		b.settle(time.Second)
		b.fail("a", true)
		if b.calls("StartContainer") != 2 || len(b.restartReports(true)) != 0 {
			t.Errorf("%d starts, reports %+v", b.calls("StartContainer"), b.restartReports(true))
		}
	})
}

func TestDisconnectedRunnerKeepsPermitsAndReleasesRestartsSlowly(t *testing.T) {
	testenv.Slow(t, "simulates a long outage of the coordinator")
	withFixture(t, func(t *testing.T, b *fixture) {
		b.fullSync(1, replica("a"), replica("b"), replica("c"))
		b.r.SetRestartPermits([]spec.RestartPermit{permit("a", 1, true), permit("b", 0, false), permit("c", 0, false)})
		b.settle(time.Second)
		b.r.Disconnected()
		b.settle(time.Hour)
		for _, uid := range []string{"a", "b", "c"} {
			b.fail(uid, true)
		}
		starts := func(want int, when string) {
			t.Helper()
			if n := b.calls("StartContainer"); n != want {
				t.Fatalf("%s: %d starts, want %d", when, n, want)
			}
		}
		starts(4, "a permitted pod restarts")
		b.settle(9*time.Minute + 55*time.Second)
		starts(4, "before 10 minutes")
		b.settle(10 * time.Second)
		starts(5, "one pod is released after 10 minutes")
		b.settle(9 * time.Minute)
		starts(5, "no second pod is released")
		b.settle(time.Minute)
		starts(6, "the next is released 10 minutes later")
		// While disconnected, the agent allowed one restart of pod "b". If the pod fails again, the
		// next restart is deferred.
		b.fail("b", true)
		b.settle(time.Minute)
		starts(6, "failing again")
		b.fullSync(2, replica("a"), replica("b"), replica("c"))
		b.r.SetRestartPermits([]spec.RestartPermit{permit("a", 1, true), permit("b", 0, false), permit("c", 0, false)})
		b.settle(time.Hour)
		starts(6, "only the coordinator releases pods while connected")
		if w := b.restartReport("b"); !w.Restarted || !w.Deferred {
			t.Errorf("the restart while disconnected is not reported: %+v", w)
		}
	})
}

func TestLimiterSurvivesAgentRestart(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		b.fullSync(1, replica("a"), fast(pod("bare"), 2))
		b.r.SetRestartPermits([]spec.RestartPermit{permit("a", 1, true)})
		b.settle(time.Second)
		b.fail("a", true)
		b.settle(time.Minute)
		b.stop()
		b.start()
		b.settle(time.Second)
		if w := b.restartReport("a"); w.Allowed || w.Version != 0 || !w.Restarted || w.Ago < time.Minute || w.Ago > 62*time.Second {
			t.Errorf("%+v, want a restart a minute ago and no permit now", w)
		}
		starts := b.calls("StartContainer")
		b.fail("a", true)
		b.settle(time.Minute)
		if n := b.calls("StartContainer"); n != starts {
			t.Error("restarted without a permit")
		}
	})
}
