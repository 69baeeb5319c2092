package rules

import (
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/checks/voters"
	"github.com/musterhq/muster/coordinator/ordered"
	"github.com/musterhq/muster/coordinator/uptime"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// takeOver starts a new leader, which knows only the stored records and the firing alerts.
func (f *checkFixture) takeOver(gaps ...uptime.Gap) {
	old := f.table
	f.table = verdict.New()
	f.table.SetGaps(gaps)
	f.TermStart = f.Now
	f.table.SetNode(voters.Node{Name: "n1", Version: check.Version, Handlers: []spec.CheckHandler{check.HandlerHTTP}, Ready: true}, f.Now)
	f.table.SetCheck(new(f.check), "", old.Record, f.Now)
}

// window runs a window of a maintenance with a schedule.
func (f *checkFixture) window(duration time.Duration, outcome spec.Outcome) {
	unpaused := f.check
	f.check = *f.check.WithRecurringPause(f.Now.Add(duration), "nightly")
	f.run(duration, outcome)
	f.check = unpaused
}

// messages describes the states that a person gets, such as "+CheckDown -CheckDown". A warning is
// named by its cause.
func (f *checkFixture) messages() string {
	var all []string
	firing := map[string]bool{}
	for _, alert := range f.sent {
		name := alert.Labels["alertname"]
		if name == CheckWarning {
			name = alert.Labels["cause"]
		}
		if alert.Firing() && !firing[name] {
			all = append(all, "+"+name)
		} else if !alert.Firing() {
			all = append(all, "-"+name)
		}
		firing[name] = alert.Firing()
	}
	return strings.Join(all, " ")
}

func TestAFifthOfBadTimeIsNamedWithinTwentyWaitsWhateverInterruptsIt(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		wait := rapid.SampledFrom([]time.Duration{time.Minute, time.Minute, 5 * time.Minute}).Draw(t, "wait")
		longest := rapid.IntRange(1, int(wait/time.Second)-1).Draw(t, "longest")
		f := newCheckFixture(wait, shopURL)
		f.run(time.Second, spec.OutcomeSuccess)
		var gaps []uptime.Gap
		for watched := time.Duration(0); len(f.sent) == 0; {
			if watched > 20*wait {
				t.Fatalf("no alert after %v", watched)
			}
			bad := time.Duration(rapid.IntRange(1, longest).Draw(t, "bad")) * time.Second
			f.run(bad, rapid.SampledFrom([]spec.Outcome{spec.OutcomeFailure, spec.OutcomeFailure, spec.OutcomeWarning}).Draw(t, "outcome"))
			f.run(4*bad, spec.OutcomeSuccess)
			watched += 5 * bad
			switch rapid.IntRange(0, 9).Draw(t, "interruption") {
			case 1:
				f.takeOver(gaps...)
			case 2:
				gaps = append(gaps, uptime.Gap{From: f.Now, To: f.Now.Add(time.Hour)})
				f.Now = f.Now.Add(time.Hour)
				f.takeOver(gaps...)
			case 3:
				f.window(time.Minute, spec.OutcomeSuccess)
			}
		}
	})
}

func TestACrashEveryFourMinutesGivesOneAlertAndOneEnd(t *testing.T) {
	f := newCheckFixture(time.Minute, shopURL)
	for range 15 {
		f.run(55*time.Second, spec.OutcomeFailure)
		f.run(185*time.Second, spec.OutcomeSuccess)
	}
	f.run(10*time.Minute, spec.OutcomeSuccess)
	if got := f.messages(); got != "+CheckDown -CheckDown" {
		t.Fatal(got)
	}
	if got := f.sent[0].Annotations["description"]; !strings.Contains(got, "flapping: 3 times in 8m1s, for 1m51s in all") {
		t.Error(got)
	}
}

func TestCrashesOfATargetWithAWarningAddUpToAnOutage(t *testing.T) {
	f := newCheckFixture(time.Minute, shopURL)
	f.attempt.Reason = check.ReasonSlow
	for range 5 {
		f.run(3*time.Minute, spec.OutcomeWarning)
		f.run(55*time.Second, spec.OutcomeFailure)
	}
	if got := f.messages(); !strings.HasPrefix(got, "+latency") || !strings.Contains(got, "+CheckDown") {
		t.Error(got)
	}
}

func TestAShortSpellAfterALongOutageGivesNoAlert(t *testing.T) {
	f := newCheckFixture(time.Minute, shopURL)
	f.run(10*time.Minute, spec.OutcomeFailure)
	f.run(11*time.Minute, spec.OutcomeSuccess)
	f.run(50*time.Second, spec.OutcomeFailure)
	if got := f.messages(); got != "+CheckDown -CheckDown" {
		t.Error(got)
	}
}

func TestTimesWithoutVotesDoNotMakeAShortOutageDue(t *testing.T) {
	f := newCheckFixture(time.Minute, shopURL)
	for range 2 {
		f.run(time.Minute, spec.OutcomeSuccess)
		f.run(100*time.Second, spec.OutcomeErrored)
		f.run(3*time.Minute, spec.OutcomeSuccess)
	}
	f.run(10*time.Second, spec.OutcomeFailure)
	if got := f.messages(); got != "" {
		t.Error(got)
	}
}

func TestAFlappingTargetDoesNotKeepTheOthersInTheirSharedAlert(t *testing.T) {
	f := newCheckFixture(time.Minute, shopURL)
	for range 3 {
		f.run(4*time.Minute, spec.OutcomeSuccess)
		f.run(90*time.Second, spec.OutcomeErrored)
	}
	f.check.Spec.Targets = []string{shopURL, shopURL + "steady"}
	f.run(time.Second, spec.OutcomeSuccess)
	ids := ordered.Values(f.table.IDs(ordered.Range{}))
	shared := New(ChecksUnknown, Warning, f.Now, "", "", "")
	shared.Targets = ids
	key := Key{Name: ChecksUnknown, Subject: "shared"}
	f.Firing = map[Key]*Alert{key: shared}
	f.rules = NewChecks()
	f.run(5*time.Minute, spec.OutcomeSuccess)
	if alert := f.Firing[key]; alert == nil || !slices.Equal(alert.Targets, ids[:1]) {
		t.Errorf("got %+v", alert)
	}
}

func TestAGapAddsNoBadTimeAndIsNoRecovery(t *testing.T) {
	f := newCheckFixture(time.Minute, shopURL)
	var gaps []uptime.Gap
	gap := func() {
		gaps = append(gaps, uptime.Gap{From: f.Now, To: f.Now.Add(time.Hour)})
		f.Now = f.Now.Add(time.Hour)
		f.takeOver(gaps...)
	}
	f.run(30*time.Second, spec.OutcomeFailure)
	gap()
	f.run(29*time.Second, spec.OutcomeFailure)
	early := f.messages()
	f.run(2*time.Second, spec.OutcomeFailure)
	f.run(10*time.Second, spec.OutcomeSuccess)
	gap()
	f.run(40*time.Second, spec.OutcomeSuccess)
	if got := f.messages(); early != "" || got != "+CheckDown" {
		t.Errorf("got %q, and then %q", early, got)
	}
}

func TestAlertsBeginAndEndAlthoughEachTermIsShort(t *testing.T) {
	for outcome, want := range map[spec.Outcome]string{
		spec.OutcomeFailure: "+CheckDown -CheckDown",
		spec.OutcomeErrored: "+ChecksUnknown -ChecksUnknown",
	} {
		f := newCheckFixture(time.Minute, shopURL)
		f.run(time.Minute, spec.OutcomeSuccess)
		for _, outcome := range []spec.Outcome{outcome, spec.OutcomeSuccess} {
			for range 10 {
				f.takeOver()
				f.run(20*time.Second, outcome)
			}
		}
		if got := f.messages(); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestASuspectNodeIsClearedAlthoughEachTermIsShort(t *testing.T) {
	f := newCheckFixture(time.Minute, shopURL)
	f.Firing[Key{Name: CheckNodeSuspect, Subject: "n1"}] = New(CheckNodeSuspect, Warning, f.Now, "", "", "")
	terms := 0
	for ; len(f.Firing) > 0 && terms < 10; terms++ {
		f.takeOver()
		for range 25 {
			f.table.Tick(f.Now)
			f.run(time.Second, spec.OutcomeSuccess)
		}
	}
	if terms != 3 {
		t.Errorf("the alert has lasted for %d terms", terms)
	}
}

func TestAnOutageAcrossRecurringWindowsGivesOneAlertAndOneEnd(t *testing.T) {
	for _, wait := range []time.Duration{10 * time.Second, 5 * time.Minute} {
		f := newCheckFixture(wait, shopURL)
		for range 4 {
			f.run(4*time.Minute, spec.OutcomeFailure)
			f.window(time.Minute, spec.OutcomeFailure)
		}
		if last := f.sent[len(f.sent)-1]; f.messages() != "+CheckDown" || !last.Paused {
			t.Fatalf("with a wait of %v: got %q, and in a window %+v", wait, f.messages(), last)
		}
		f.run(time.Second, spec.OutcomeFailure)
		if f.sent[len(f.sent)-1].Paused {
			t.Error("the alert is still paused after the window")
		}
		f.window(5*time.Minute, spec.OutcomeSuccess)
		if got := f.messages(); got != "+CheckDown -CheckDown" {
			t.Errorf("with a wait of %v: got %q after a recovery in a window", wait, got)
		}
	}
}

func TestPlannedRestartsInWindowsKeepNoAlertFiring(t *testing.T) {
	f := newCheckFixture(time.Minute, shopURL)
	f.run(2*time.Minute, spec.OutcomeFailure)
	for range 5 {
		f.run(40*time.Second, spec.OutcomeSuccess)
		f.window(time.Minute, spec.OutcomeFailure)
	}
	if got := f.messages(); got != "+CheckDown -CheckDown" {
		t.Error(got)
	}
}

func TestAWarningThatNeedsAnotherRemedyIsNews(t *testing.T) {
	const slow, certificate, flaky = check.ReasonSlow, check.ReasonCertificateExpires, check.ReasonFlaky
	for want, reasons := range map[string][]check.Reason{
		"+latency +certificate":              {slow, certificate},
		"+latency +certificate -certificate": {slow, certificate, slow},
		"+latency +failures":                 {slow, flaky},
		"+failures":                          {flaky, check.ReasonAddress, flaky},
		"+tls +latency":                      {check.ReasonTLS, slow},
	} {
		f := newCheckFixture(time.Minute, shopURL)
		for _, reason := range reasons {
			f.attempt.Reason = reason
			f.run(3*time.Minute, spec.OutcomeWarning)
		}
		if got := f.messages(); got != want {
			t.Errorf("%v: got %q, want %q", reasons, got, want)
		}
		if last := f.sent[len(f.sent)-1]; !last.Firing() && last.Annotations["resolution"] != "resolved" {
			t.Errorf("%v: the alert has ended as %q", reasons, last.Annotations["resolution"])
		}
	}
}

func TestFailuresDoNotHideAnExpiringCertificate(t *testing.T) {
	f := newCheckFixture(time.Minute, shopURL)
	f.attempt.Reason = check.ReasonFlaky
	for _, daysLeft := range []int{15, 13, 90} {
		f.attempt.CertificateExpiry = f.Now.AddDate(0, 0, daysLeft)
		f.run(3*time.Minute, spec.OutcomeWarning)
	}
	if got := f.messages(); got != "+failures +certificate -certificate" {
		t.Fatal(got)
	}
	if got := f.sent[1].Annotations["description"]; got != "the certificate expires on 2026-03-14" {
		t.Error(got)
	}
}
