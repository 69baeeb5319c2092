package check

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
)

func pushCheck(change func(*Spec, *Push)) *Check {
	c := &Check{Meta: spec.Meta{Name: "backup"}, Spec: Spec{Targets: []string{"push://backup"}}}
	c.Spec.Probe.Push = &Push{SecretName: "backup-push"}
	change(&c.Spec, c.Spec.Probe.Push)
	Default(c)
	return c
}

func TestPushCheckExpectsAPingADayWithAnHourOfGrace(t *testing.T) {
	c := pushCheck(func(*Spec, *Push) {})
	Default(c) // an applied manifest has the defaults already
	if p := c.Spec.Probe; len(Validate(c)) > 0 || p.Period != spec.Day || *p.Push.Grace != time.Hour || p.Push.TimeZone != "UTC" {
		t.Errorf("got %+v, %+v, %v", p, p.Push, Validate(c))
	}
	if *c.Spec.AlertAfter != 0 {
		t.Errorf("an alert waits for %v", *c.Spec.AlertAfter)
	}
}

func TestWrongPushCheckIsRefusedWithItsField(t *testing.T) {
	schedule := func(text string) func(*Spec, *Push) {
		return func(_ *Spec, p *Push) { p.Schedule, p.TimeZone = text, "Europe/Berlin" }
	}
	for _, c := range []struct {
		field  string
		change func(*Spec, *Push)
	}{
		{"spec.targets", func(s *Spec, _ *Push) { s.Targets = []string{"push://a", "push://b"} }},
		{"spec.targets[0]", func(s *Spec, _ *Push) { s.Targets[0] = "push://a/token" }},
		{"spec.push", func(s *Spec, _ *Push) { s.Targets[0] = "https://a" }},
		{"spec.push", func(s *Spec, _ *Push) { s.Probe.Push = nil }},
		{"spec.push.secretName", func(_ *Spec, p *Push) { p.SecretName = "" }},
		{"spec.push.graceSeconds", func(_ *Spec, p *Push) { p.Grace = new(time.Duration) }},
		{"spec.push.graceSeconds", func(_ *Spec, p *Push) { p.Grace = new(7*spec.Day + time.Second) }},
		{"spec.push.timeZone", func(_ *Spec, p *Push) { p.Schedule, p.TimeZone = "@daily", "Mars/Olympus" }},
		{"spec.push.methods[0]", func(_ *Spec, p *Push) { p.Methods = []string{"post"} }},
		{"spec.push.methods[1]", func(_ *Spec, p *Push) { p.Methods = []string{"POST", "POST"} }},
		{"spec.push.methods", func(_ *Spec, p *Push) { p.Methods = []string{"GET", "HEAD", "POST", "PUT", "PATCH"} }},
		{"spec.periodSeconds", func(s *Spec, _ *Push) { s.Probe.Period = 367 * spec.Day }},
		{"spec.periodSeconds", func(s *Spec, p *Push) { s.Probe.Period, p.Schedule = time.Hour, "@daily" }},
		{"spec.from", func(s *Spec, _ *Push) { s.From.Nodes = 3 }},
		{"spec.failureThreshold", func(s *Spec, _ *Push) { s.Probe.FailureThreshold = 3 }},
		{"spec.timeoutSeconds", func(s *Spec, _ *Push) { s.Probe.Timeout = time.Second }},
		{"spec.http", func(s *Spec, _ *Push) { s.Probe.HTTP = &HTTP{} }},
		{"spec.tlsConfig", func(s *Spec, _ *Push) { s.Probe.TLS = &TLS{} }},
		{"spec.push.schedule", schedule("0 0 30 2 *")},
		{"spec.push.schedule", schedule("30 2 25-31 3 */7")}, // the clocks always skip it
		{"spec.push.schedule", schedule("@every 1h")},
		{"spec.push.schedule", schedule("@reboot")},
		{"spec.push.schedule", schedule("0 0 ? * *")},
		{"spec.push.schedule", schedule("TZ=UTC")},
		{"spec.push.schedule", schedule(" ")},
		{"spec.push.schedule", schedule("0 0 0 * * *")},
	} {
		if errs := Validate(pushCheck(c.change)); len(errs) != 1 || errs[0].Path != c.field || errs[0].Warning {
			t.Errorf("got %v, want one error for %s", errs, c.field)
		}
	}
}

// The day fields are those of Debian's cron 3.0pl1-162. For a time that the clocks skip, that runs
// the job, and systemd 252 does not.
func TestPingIsDueWhenEveryCronRunsTheJob(t *testing.T) {
	for _, c := range []struct{ schedule, after, want string }{
		{"0 0 */2 * 1", "2026-06-01T00:00:00+02:00", "06-15 00:00 CEST, 06-29 00:00 CEST, 07-13 00:00 CEST"},
		{"0 0 1-31/2 * 1", "2026-06-06T00:00:00+02:00", "06-07 00:00 CEST, 06-08 00:00 CEST, 06-09 00:00 CEST"},
		{"0 0 1 * */2", "2026-06-01T00:00:00+02:00", "08-01 00:00 CEST, 09-01 00:00 CEST, 10-01 00:00 CEST"},
		{"0 0 1,* * 1", "2026-06-01T00:00:00+02:00", "06-02 00:00 CEST, 06-03 00:00 CEST, 06-04 00:00 CEST"},
		{"0 0 * * 7", "2026-06-01T00:00:00+02:00", "06-07 00:00 CEST, 06-14 00:00 CEST, 06-21 00:00 CEST"},
		{"0 0 * * 6-7", "2026-06-01T00:00:00+02:00", "06-06 00:00 CEST, 06-07 00:00 CEST, 06-13 00:00 CEST"},
		{"@weekly", "2026-06-01T00:00:00+02:00", "06-07 00:00 CEST, 06-14 00:00 CEST, 06-21 00:00 CEST"},
		{"30 2 * * *", "2026-03-28T00:00:00+01:00", "03-28 02:30 CET, 03-30 02:30 CEST, 03-31 02:30 CEST"},
		{"30 2 * * *", "2026-10-24T00:00:00+02:00", "10-24 02:30 CEST, 10-25 02:30 CEST, 10-26 02:30 CET"},
		{"30 2 * * *", "2026-10-25T02:10:00+01:00", "10-26 02:30 CET, 10-27 02:30 CET, 10-28 02:30 CET"},
		{"@hourly", "2026-03-29T00:30:00+01:00", "03-29 01:00 CET, 03-29 03:00 CEST, 03-29 04:00 CEST"},
		{"@hourly", "2026-10-25T01:30:00+02:00", "10-25 02:00 CEST, 10-25 03:00 CET, 10-25 04:00 CET"},
	} {
		check := pushCheck(func(_ *Spec, p *Push) { p.Schedule, p.TimeZone = c.schedule, "Europe/Berlin" })
		berlin, _ := time.LoadLocation("Europe/Berlin")
		at, _ := time.Parse(time.RFC3339, c.after)
		var due []string
		for range 3 {
			at = check.Spec.Probe.Timetable()(at)
			due = append(due, at.In(berlin).Format("01-02 15:04 MST"))
		}
		_, errs := validation.SplitWarnings(Validate(check))
		if got := strings.Join(due, ", "); got != c.want || len(errs) > 0 {
			t.Errorf("%q after %s: got %s, want %s; %v", c.schedule, c.after, got, c.want, errs)
		}
	}
}

func TestOnlyLongTokensWithPlainCharactersAreValid(t *testing.T) {
	valid := []string{"5bf66975-d4c7-4bf5-bcc8-b8d8a82ea278", strings.Repeat("_", 22), strings.Repeat("a", 64)}
	for _, token := range append(valid, "", strings.Repeat("a", 21), strings.Repeat("a", 65), valid[0]+"\n", valid[0]+"ä", valid[0]+"/") {
		if got := HashToken(token) != ""; got != slices.Contains(valid, token) {
			t.Errorf("%q: valid is %t", token, got)
		}
	}
}

// findings/cron-nth-weekday.sh shows what Debian's cron does with these schedules.
func TestOnlyAPushCheckGetsAWarningAboutTheAdditionsThatCronLacks(t *testing.T) {
	for schedule, want := range map[string]int{"0 19 * * 3#1": 1, "0 19 * * 5L": 1, "0 19 L * *": 1, "0 19 * jul 3": 0} {
		warnings, errs := validation.SplitWarnings(Validate(pushCheck(func(_ *Spec, p *Push) { p.Schedule = schedule })))
		if len(warnings) != want || len(errs) > 0 {
			t.Errorf("%q: got %q and %v, want %d warnings", schedule, warnings, errs, want)
		}
		if got := validateNoticeSchedule(&NoticeSpec{Schedule: schedule, Duration: time.Hour}); len(got) > 0 {
			t.Errorf("%q in a notice: %v", schedule, got)
		}
	}
}
