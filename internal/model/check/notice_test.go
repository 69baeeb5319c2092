package check

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/robfig/cron/v3"
	"pgregory.net/rapid"

	"github.com/musterhq/muster/internal/model/schedule/scheduletest"
	"github.com/musterhq/muster/internal/model/spec"
)

func utc(text string) time.Time {
	t, err := time.Parse(time.DateTime, text)
	if err != nil {
		panic(err)
	}
	return t
}

// The reference watches the clock in steps of five minutes. A new leader calls Window at any of
// these times, and knows nothing else.
func TestWindowIsAFunctionOfTheTimeWhenTheClocksChange(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		change := scheduletest.DrawClockChange(t)
		hour := (change.Hour() + rapid.IntRange(22, 28).Draw(t, "hour")) % 24
		minute := rapid.SampledFrom([]string{"0", "15", "30", "55", "10,40", "*/20"}).Draw(t, "minute")
		weekday := rapid.SampledFrom([]string{"*", fmt.Sprint(int(change.Weekday()))}).Draw(t, "weekday")
		n := Notice{Spec: NoticeSpec{
			Schedule: fmt.Sprintf("%s %d * * %s", minute, hour, weekday), TimeZone: change.Location().String(),
			Duration: time.Duration(rapid.IntRange(1, 36).Draw(t, "length")) * 5 * time.Minute,
		}}
		plain, _ := cron.ParseStandard(n.Spec.Schedule)
		clock := func(at time.Time) time.Time {
			return time.Date(at.Year(), at.Month(), at.Day(), at.Hour(), at.Minute(), 0, 0, time.UTC)
		}
		const step = 5 * time.Minute
		first := change.Add(-8 * time.Hour).Truncate(step)
		awaited := plain.Next(clock(first))
		var closes time.Time
		var before NoticeStatus
		for at := first.Add(step); at.Before(change.Add(10 * time.Hour)); at = at.Add(step) {
			opens := !clock(at).Before(awaited)
			if minute == "*/20" { // such a schedule follows each reading of the clock
				opens = plain.Next(clock(at).Add(-time.Second)).Equal(clock(at))
			}
			if opens {
				closes, awaited = at.Add(n.Spec.Duration), plain.Next(clock(at))
			}
			got := n.Status(at)
			if at.Sub(first) > n.Spec.Duration+step {
				announced := before.Active && at.Before(before.EndTime) || at.Equal(before.StartTime)
				if want := at.Before(closes); got.Active != want || announced != want {
					t.Fatalf("at %v: %+v, a step before: %+v; want active: %t", at, got, before, want)
				}
				if !before.Active && !got.StartTime.Equal(before.StartTime) {
					t.Fatalf("at %v, the start moves from %v to %v", at, before.StartTime, got.StartTime)
				}
			}
			before = got
		}
	})
}

func TestWindowIsTheOpenOrTheNextOne(t *testing.T) {
	created, now := utc("2027-05-01 09:00:00"), utc("2027-05-01 10:00:00")
	for name, c := range map[string]struct {
		spec          NoticeSpec
		resumed, want string
	}{
		"no end":      {want: "01 09:00 to never"},
		"future":      {spec: NoticeSpec{StartTime: now.Add(time.Hour), EndTime: now.Add(2 * time.Hour)}, want: "01 11:00 to 01 12:00"},
		"just ended":  {spec: NoticeSpec{EndTime: now}},
		"just opened": {spec: NoticeSpec{Schedule: "0 10 * * *", Duration: time.Hour}, want: "01 10:00 to 01 11:00"},
		"just closed": {spec: NoticeSpec{Schedule: "0 9 * * *", Duration: time.Hour}, want: "02 09:00 to 02 10:00"},
		"adjacent":    {spec: NoticeSpec{Schedule: "0 10-12 * * *", Duration: time.Hour}, want: "01 10:00 to 01 13:00"},
		"resumed":     {NoticeSpec{Schedule: "0 10 * * *", Duration: time.Hour}, "2027-05-01T10:00:00Z", "02 10:00 to 02 11:00"},
		"no gap":      {spec: NoticeSpec{Schedule: "* * * * *", Duration: time.Minute}, want: "01 10:00 to 02 02:40"},
		"never":       {spec: NoticeSpec{Schedule: "0 0 30 2 *", TimeZone: "America/Havana", Duration: time.Hour}},
		"never often": {spec: NoticeSpec{Schedule: "* * 31 4 *", TimeZone: "Australia/Lord_Howe", Duration: time.Hour}},
	} {
		n := Notice{spec.Meta{CreateTime: created, Annotations: map[string]string{spec.AnnotationResumed: c.resumed}}, c.spec}
		got := ""
		if start, end, ok := n.Window(now); ok && end.IsZero() {
			got = start.Format("02 15:04") + " to never"
		} else if ok {
			got = start.Format("02 15:04") + " to " + end.Format("02 15:04")
		}
		if got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func TestNoticeValidationNamesTheField(t *testing.T) {
	at := utc("2027-05-01 10:00:00")
	once := func(n *Notice, start, end time.Time) {
		n.Spec = NoticeSpec{Selector: n.Spec.Selector, StartTime: start, EndTime: end}
	}
	for i, c := range []struct {
		want string
		edit func(*Notice)
	}{
		{"", func(*Notice) {}},
		{"", func(n *Notice) { n.Spec.Schedule, n.Spec.Duration = "* * * * 1-6", time.Minute }},
		{"", func(n *Notice) { n.Spec = NoticeSpec{Type: NoticeIncident, Selector: n.Spec.Selector} }},
		{"", func(n *Notice) { once(n, time.Time{}, at) }},
		{"spec.endTime", func(n *Notice) { once(n, at, time.Time{}) }},
		{"spec.endTime", func(n *Notice) { once(n, at, at) }},
		{"spec.type", func(n *Notice) { n.Spec.Type = "Outage" }},
		{"spec.selector", func(n *Notice) { n.Spec.Selector = spec.Selector{} }},
		{"", func(n *Notice) { n.Spec.Selector, n.Spec.AllChecks = spec.Selector{}, true }},
		{"", func(n *Notice) { n.Spec.Selector, n.Spec.Checks = spec.Selector{}, []string{"a", "b.c"} }},
		{"spec.checks", func(n *Notice) { n.Spec.Checks = []string{"a"} }},
		{"spec.checks", func(n *Notice) { n.Spec.Selector, n.Spec.Checks = spec.Selector{}, slices.Repeat([]string{"a"}, 101) }},
		{"spec.checks[1]", func(n *Notice) { n.Spec.Selector, n.Spec.Checks = spec.Selector{}, []string{"a", "check/b"} }},
		{"spec.allChecks", func(n *Notice) { n.Spec.AllChecks = true }},
		{"spec.updates", func(n *Notice) { n.Spec.Updates = slices.Repeat([]NoticeUpdate{{Message: "a"}}, 51) }},
		{"spec.updates[0].message", func(n *Notice) { n.Spec.Updates = []NoticeUpdate{{Message: " "}} }},
		{"spec.updates[0].message", func(n *Notice) { n.Spec.Updates = []NoticeUpdate{{Message: strings.Repeat("x", 4097)}} }},
		{"spec.message", func(n *Notice) { n.Spec.Message = strings.Repeat("x", 4097) }},
		{"spec.startTime", func(n *Notice) { n.Spec.Schedule = "" }},
		{"", func(n *Notice) { n.Spec = NoticeSpec{AllChecks: true, StartTime: at, Duration: 200 * time.Hour} }},
		{"spec.duration", func(n *Notice) { n.Spec = NoticeSpec{AllChecks: true, StartTime: at, Duration: -time.Hour} }},
		{"spec.duration", func(n *Notice) { n.Spec = NoticeSpec{AllChecks: true, EndTime: at, Duration: time.Hour} }},
		{"spec.endTime", func(n *Notice) {
			n.Spec = NoticeSpec{AllChecks: true, StartTime: time.Date(maxYear, 12, 31, 23, 0, 0, 0, time.UTC), Duration: time.Hour}
		}},
		{"spec.schedule", func(n *Notice) { n.Spec.Schedule = "nightly" }},
		{"spec.schedule", func(n *Notice) { n.Spec.Schedule = "@every 6h" }},
		{"spec.schedule", func(n *Notice) { n.Spec.EndTime = at }},
		{"spec.schedule", func(n *Notice) { n.Spec.StartTime = at }},
		{"spec.schedule", func(n *Notice) { n.Spec = NoticeSpec{Selector: n.Spec.Selector, EndTime: at, TimeZone: "UTC"} }},
		{"spec.timeZone", func(n *Notice) { n.Spec.TimeZone = "Local" }},
		{"spec.duration", func(n *Notice) { n.Spec.Duration = 59 * time.Second }},
		{"spec.duration", func(n *Notice) { n.Spec.Duration = 169 * time.Hour }},
		{"metadata.annotations[muster.dev/resumed-at]", func(n *Notice) { n.Annotations = map[string]string{spec.AnnotationResumed: "now"} }},
		{"warning spec.schedule", func(n *Notice) { n.Spec.Schedule = "0 0 30 2 *" }},
		{"warning spec.schedule", func(n *Notice) { n.Spec.Schedule = "0 0 1-7 * 3" }},
		{"", func(n *Notice) { n.Spec.Schedule = "0 0 * 2 3#5" }},
		{"spec.schedule", func(n *Notice) { n.Spec.Schedule = "0 0 ? * 3" }},
		{"warning spec.duration", func(n *Notice) { n.Spec.Duration = 168 * time.Hour }},
		{"warning spec.duration", func(n *Notice) { n.Spec.Schedule, n.Spec.Duration = "* * * * *", time.Minute }},
	} {
		n := &Notice{spec.Meta{Name: "n"}, NoticeSpec{Schedule: "0 2 * * 0", Duration: time.Hour}}
		n.Spec.Selector.Labels = map[string]string{"a": "b"}
		c.edit(n)
		DefaultNotice(n)
		got := ""
		for _, e := range ValidateNotice(n) {
			if e.Warning {
				got += "warning "
			}
			got += e.Path
		}
		if got != c.want {
			t.Errorf("case %d: got %q, want %q", i, got, c.want)
		}
	}
}

func TestNoticeSelectsChecksByNamespaceAndLabels(t *testing.T) {
	notice := &Notice{Meta: spec.Meta{Namespace: "shop"}}
	notice.Spec.Selector.Labels = map[string]string{"team": "web"}
	for name, c := range map[string]struct {
		change func(*Check)
		want   bool
	}{
		"the same":          {func(*Check) {}, true},
		"another namespace": {func(c *Check) { c.Namespace = "other" }, false},
		"another label":     {func(c *Check) { c.Labels["team"] = "db" }, false},
	} {
		check := &Check{Meta: spec.Meta{Namespace: "shop", Labels: map[string]string{"team": "web"}}}
		c.change(check)
		if got := notice.Selects(check); got != c.want {
			t.Errorf("%s: got %t, want %t", name, got, c.want)
		}
	}
}

func TestNoticeIsActiveFromItsStartUntilBeforeItsEnd(t *testing.T) {
	start := utc("2027-05-01 10:00:00")
	once := Notice{Spec: NoticeSpec{StartTime: start, EndTime: start.Add(time.Hour)}}
	daily := Notice{Spec: NoticeSpec{Schedule: "0 10 * * *", Duration: time.Hour}}
	resumedBefore := daily
	resumedBefore.Annotations = map[string]string{spec.AnnotationResumed: "2027-04-20T10:30:00Z"}
	inBerlin := Notice{Spec: NoticeSpec{Schedule: "0 12 * * *", TimeZone: "Europe/Berlin", Duration: time.Hour}}
	for _, notice := range []Notice{once, daily, resumedBefore, inBerlin} {
		for offset, want := range map[time.Duration]bool{-time.Second: false, 0: true, time.Hour - time.Second: true, time.Hour: false} {
			if got := notice.Status(start.Add(offset)); got.Active != want {
				t.Errorf("%+v, %v after the start: got %+v", notice.Spec, offset, got)
			}
		}
	}
}

func TestNoticeSelectsByNameOrAllOnlyInItsNamespace(t *testing.T) {
	named := &Notice{spec.Meta{Namespace: "shop"}, NoticeSpec{Checks: []string{"a"}}}
	all := &Notice{spec.Meta{Namespace: "shop"}, NoticeSpec{AllChecks: true}}
	for _, namespace := range []string{"shop", "other"} {
		for _, name := range []string{"a", "b"} {
			c := &Check{Meta: spec.Meta{Namespace: namespace, Name: name}}
			if got := named.Selects(c); got != (namespace == "shop" && name == "a") {
				t.Errorf("by name, %s: got %t", c.Key(), got)
			}
			if got := all.Selects(c); got != (namespace == "shop") {
				t.Errorf("all, %s: got %t", c.Key(), got)
			}
		}
	}
}

func TestRepeatedRequestKeepsTheTimesOfUpdatesAndARepeatedTextGetsANewOne(t *testing.T) {
	start := utc("2027-05-01 10:00:00")
	rapid.Check(t, func(t *rapid.T) {
		request := rapid.SliceOf(rapid.Custom(func(t *rapid.T) NoticeUpdate {
			at := rapid.SampledFrom([]time.Time{{}, start, start.Add(-time.Hour)}).Draw(t, "time")
			return NoticeUpdate{at, rapid.SampledFrom([]string{"a", "b"}).Draw(t, "message")}
		})).Draw(t, "request")
		stored := DateUpdates(request, nil, start.Add(time.Millisecond))
		if again := DateUpdates(request, stored, start.Add(time.Hour)); !slices.Equal(again, stored) {
			t.Fatalf("the same request changes %v to %v", stored, again)
		}
		posted := DateUpdates(append(slices.Clone(stored), NoticeUpdate{Message: "a"}), stored, start.Add(time.Hour))
		if want := append(stored, NoticeUpdate{start.Add(time.Hour), "a"}); !slices.Equal(posted, want) {
			t.Fatalf("got %v, want %v", posted, want)
		}
	})
}
