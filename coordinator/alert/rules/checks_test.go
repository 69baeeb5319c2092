package rules

import (
	"fmt"
	"maps"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/checks/voters"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// checkFixture runs the rule for one check, which one node probes each second. test/promise has
// whole clusters.
type checkFixture struct {
	Evaluation
	table *verdict.Table
	rules *Checks
	check check.Check
	// attempt has the reason and the certificate of the attempts.
	attempt check.Attempt
	// sent has the states for the receivers.
	sent []*Alert
}

func newCheckFixture(wait time.Duration, urls ...string) *checkFixture {
	f := &checkFixture{table: verdict.New(), rules: NewChecks(), attempt: check.Attempt{Message: "got 503"}}
	f.Now = time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)
	f.Firing = map[Key]*Alert{}
	f.check.Name = "shop"
	f.check.Spec = check.Spec{Targets: urls, AlertAfter: &wait, Probe: check.Probe{Period: time.Second}}
	check.Default(&f.check)
	f.table.SetNode(voters.Node{Name: "n1", Version: check.Version, Handlers: []spec.CheckHandler{check.HandlerHTTP}, Ready: true}, f.Now)
	return f
}

func (f *checkFixture) run(duration time.Duration, outcome spec.Outcome) {
	f.table.SetCheck(new(f.check), "", func(verdict.TargetID) *check.TargetRecord { return nil }, f.Now)
	f.table.Reassign(f.Now)
	_, targets := f.table.Assignment("n1", f.check.Key())
	for range duration / time.Second {
		for _, target := range targets {
			attempt := new(f.attempt)
			attempt.Time, attempt.Outcome = f.Now, outcome
			f.table.Observe("n1", check.VoteReport{Handle: target.Handle, Vote: check.VoteOf(outcome), Since: f.Now, Attempt: attempt}, f.Now)
		}
		f.Changed = map[Key]*Alert{}
		f.evaluate()
		for _, alert := range f.Changed {
			f.sent = append(f.sent, alert)
		}
		f.Now = f.Now.Add(time.Second)
	}
}

func (f *checkFixture) evaluate() { f.rules.Evaluate(&f.Evaluation, f.table) }

const shopURL = "http://shop.test/"

func TestTargetThatIsBadMostOfTheTimeAlertsWithItsUsualWait(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		seconds := func(low, high int) time.Duration {
			return time.Duration(rapid.IntRange(low, high).Draw(t, "s")) * time.Second
		}
		wait := seconds(10, 1200)
		good := seconds(1, 200)
		bad := good + seconds(1, 200)
		f := newCheckFixture(wait, shopURL)
		for elapsed := time.Duration(0); len(f.sent) == 0; elapsed += time.Second {
			outcome := spec.OutcomeSuccess
			if elapsed%(bad+good) < bad {
				outcome = spec.OutcomeFailure
			}
			f.run(time.Second, outcome)
			if due := elapsed >= wait && outcome == spec.OutcomeFailure; due != (len(f.sent) > 0) {
				t.Fatalf("after %v, the receivers got %v", elapsed, f.sent)
			}
		}
	})
}

func TestTargetCannotEscapeByChangingBetweenBadVerdicts(t *testing.T) {
	f := newCheckFixture(11*time.Minute, shopURL)
	for _, outcome := range []spec.Outcome{spec.OutcomeWarning, spec.OutcomeErrored, spec.OutcomeFailure} {
		f.run(4*time.Minute, outcome)
	}
	if len(f.sent) != 1 {
		t.Errorf("the receivers got %v", f.sent)
	}
}

func TestLastingWarningNeitherHurriesNorHidesOtherAlerts(t *testing.T) {
	for outcome, name := range map[spec.Outcome]string{spec.OutcomeFailure: CheckDown, spec.OutcomeErrored: ChecksUnknown} {
		f := newCheckFixture(5*time.Minute, shopURL)
		f.run(10*time.Minute, spec.OutcomeWarning)
		f.run(4*time.Minute, outcome)
		early := len(f.sent) - 1
		f.run(3*time.Minute, outcome)
		fires := false
		for key := range f.Firing {
			fires = fires || key.Name == name
		}
		if early != 0 || !fires {
			t.Errorf("%s: %d early alerts, and these fire: %v", name, early, f.Firing)
		}
	}
}

func TestMutingOrRemovingATargetEndsItsAlertAtOnce(t *testing.T) {
	for name, change := range map[string]func(*check.Check){
		"pause": func(c *check.Check) {
			c.Annotations = map[string]string{spec.AnnotationPauseUntil: "2030-01-01T00:00:00Z"}
		},
		"annotation": func(c *check.Check) { c.Annotations = map[string]string{spec.AnnotationAlert: "false"} },
		"field":      func(c *check.Check) { c.Spec.NoAlert = true },
		"other URL":  func(c *check.Check) { c.Spec.Targets = []string{shopURL + "new"} },
	} {
		for _, outcome := range []spec.Outcome{spec.OutcomeWarning, spec.OutcomeErrored, spec.OutcomeFailure} {
			f := newCheckFixture(time.Minute, shopURL)
			f.run(2*time.Minute, outcome)
			change(&f.check)
			f.run(time.Second, outcome)
			if len(f.sent) != 2 || f.sent[1].Firing() {
				t.Errorf("%s, %s: the receivers got %v", name, outcome, f.sent)
			}
		}
	}
}

func TestAlertAboutAPausedAndARemovedTargetIsNoRecovery(t *testing.T) {
	f := newCheckFixture(time.Minute, shopURL, shopURL+"cart")
	f.run(2*time.Minute, spec.OutcomeErrored)
	f.check.Spec.Targets = []string{shopURL}
	f.check.Spec.NoAlert = true
	f.run(time.Second, spec.OutcomeErrored)
	if got := f.sent[len(f.sent)-1].Annotations["resolution"]; got != "ended" {
		t.Errorf("the resolution is %q", got)
	}
}

func TestFiringAlertFollowsTheReceiversOfItsCheck(t *testing.T) {
	f := newCheckFixture(0, shopURL)
	f.run(time.Minute, spec.OutcomeFailure)
	f.check.Spec.Receivers = []string{"web", "ops"}
	f.run(time.Minute, spec.OutcomeFailure)
	if len(f.sent) != 2 || fmt.Sprint(f.sent[1].Receivers) != "[ops web]" || !maps.Equal(f.sent[0].Annotations, f.sent[1].Annotations) {
		t.Errorf("the receivers got %v", f.sent)
	}
}

func TestAlertsAboutManyTargetsHaveALimitedSizeAndNameAll(t *testing.T) {
	var urls []string
	for i := range 100 {
		urls = append(urls, fmt.Sprintf("%s%01000d", shopURL, i))
	}
	f := newCheckFixture(0, urls...)
	f.run(2*time.Minute, spec.OutcomeErrored)
	named := 0
	for _, alert := range f.sent {
		named += len(alert.Targets)
		if size := len(alert.Annotations["targets"]); size > maxGroupBytes+2000 || alert.Labels["check"] != "shop" {
			t.Errorf("an alert has %d bytes and the labels %v", size, alert.Labels)
		}
	}
	if named != len(urls) {
		t.Errorf("%d targets are named", named)
	}
}

func TestAlertTakesTheFirstLabelsOfItsCheckAndKeepsItsOwn(t *testing.T) {
	labels := map[string]string{"1a": "x", "alertname": "x", "empty": "", "severity": "page"}
	want := map[string]string{"_a": "x", "namespace": "default", "check": "shop", "instance": shopURL}
	for i := range 100 {
		name := fmt.Sprintf("z%02d", i)
		labels[name] = "x"
		if i < 13 { // with the three above, these are the documented 16
			want[name] = "x"
		}
	}
	for outcome, own := range map[spec.Outcome]map[string]string{
		spec.OutcomeFailure: {"alertname": CheckDown, "severity": "page"},
		spec.OutcomeWarning: {"alertname": CheckWarning, "severity": Warning, "cause": "failures"},
	} {
		want := maps.Clone(want)
		maps.Copy(want, own)
		f := newCheckFixture(0, shopURL)
		f.check.Labels = labels
		f.run(time.Second, outcome)
		if got := f.sent[0].Labels; !maps.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
	}
}

func TestErroredTargetAlertsIfItsFailingDependencyIsMuted(t *testing.T) {
	f := newCheckFixture(time.Minute, shopURL)
	f.Route = func(names []string) []string { return names }
	shop, uplink := f.check, f.check
	shop.Spec.DependsOn = "uplink"
	uplink.Name, uplink.UID, uplink.Spec.NoAlert = "uplink", "uplink", true
	f.run(time.Minute, spec.OutcomeSuccess)
	for range 60 {
		f.check = uplink
		f.run(time.Second, spec.OutcomeFailure)
		f.check = shop
		f.run(time.Second, spec.OutcomeErrored)
	}
	if len(f.sent) != 1 || f.sent[0].Labels["cause"] != "dependency" {
		t.Errorf("got %+v, want one alert with the cause dependency", f.sent)
	}
}

func TestAlertGetsTheLastHopBeforeOrAfterItBegins(t *testing.T) {
	for _, wait := range []time.Duration{0, 10 * time.Second} {
		f := newCheckFixture(wait, shopURL)
		nodes := []string{"n1", "n2"}
		for _, node := range nodes {
			f.table.SetNode(voters.Node{
				Name: node, Version: check.Version, Handlers: []spec.CheckHandler{check.HandlerHTTP}, Ready: true, Trace: true,
			}, f.Now)
		}
		f.run(0, spec.OutcomeSuccess)
		since := f.Now
		for second := range 20 {
			for _, node := range nodes {
				_, targets := f.table.Assignment(node, f.check.Key())
				attempt := &check.Attempt{
					Time: f.Now, Outcome: spec.OutcomeFailure, Reason: check.ReasonTimeout, Message: "connect: timed out", Address: "10.80.6.2",
					FailedPhase: check.PhaseConnect,
				}
				f.table.Observe(node, check.VoteReport{Handle: targets[0].Handle, Vote: check.VoteFail, Since: since, Attempt: attempt}, f.Now)
			}
			if second == 5 {
				for _, r := range f.table.TakeTraceRequests() {
					f.table.ObservePath(r.Node, r.Target.Handle, check.Path{Address: r.Address, Hops: []check.PathHop{{Address: "10.80.5.1"}}})
				}
			}
			f.Changed = map[Key]*Alert{}
			f.evaluate()
			for _, alert := range f.Changed {
				f.sent = append(f.sent, alert)
			}
			f.Now = f.Now.Add(time.Second)
		}
		want := map[bool]int{true: 2, false: 1}[wait == 0]
		if len(f.sent) != want || f.sent[want-1].Annotations[LastHop] != "10.80.5.1" {
			t.Errorf("with a wait of %v, the states are %v", wait, f.sent)
		}
	}
}
