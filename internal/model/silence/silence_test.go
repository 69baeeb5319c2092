package silence

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestMatchersCompareAsInAlertmanager(t *testing.T) {
	labels := map[string]string{"check": "shop"}
	for matcher, want := range map[Matcher]bool{
		{"check", Equal, "shop"}: true, {"check", Equal, "sho"}: false, {"team", Equal, ""}: true,
		{"check", NotEqual, "shop"}: false, {"team", NotEqual, "db"}: true,
		{"check", Regexp, "sh.*"}: true, {"check", Regexp, "ho"}: false, {"check", Regexp, "sho|x"}: false,
		{"check", NotRegexp, "sh.*"}: false, {"team", NotRegexp, ".+"}: true,
	} {
		filter, err := Compile([]Matcher{{"absent", Equal, ""}, matcher})
		if err != nil || filter.Matches(labels) != want {
			t.Errorf("%v: got %t and %v, want %t", matcher, !want, err, want)
		}
	}
}

func TestNoSilenceMatchesEverything(t *testing.T) {
	everything := []Matcher{
		{"check", Equal, ""}, {"check", NotEqual, "shop"}, {"check", Regexp, ".*"}, {"check", NotRegexp, "x"}, {"check", Regexp, "x|"},
		{"alertname", Regexp, ".+"}, {"alertname", NotEqual, ""}, {"alertname", NotRegexp, "^$"}, {"alertname", Regexp, `[A-Z]\w+`},
		{"severity", NotEqual, ""}, {"severity", Regexp, "critical|warning"}, {"severity", Regexp, "..+"},
		{"severity", Equal, "critical"}, {"severity", Equal, "warning"}, {"severity", Regexp, "crit.*"},
	}
	for _, matcher := range everything {
		if errs := ValidateMatchers("m", []Matcher{matcher}); len(errs) == 0 {
			t.Errorf("%v is accepted", matcher)
		}
	}
	if errs := ValidateMatchers("m", everything); len(errs) == 0 {
		t.Error("all together are accepted")
	}
	for _, matcher := range []Matcher{{"check", Regexp, ".+"}, {"alertname", Regexp, "Check.*"}} {
		if errs := ValidateMatchers("m", append(everything, matcher)); len(errs) > 0 {
			t.Errorf("%v: %v", matcher, errs)
		}
	}
}

func TestAnInvalidSilenceNamesItsField(t *testing.T) {
	now := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	with := func(m Matcher) func(*Silence) {
		return func(s *Silence) { s.Spec.Matchers = append(s.Spec.Matchers, m) }
	}
	endsAfter := func(d time.Duration) func(*Silence) {
		return func(s *Silence) { s.Spec = Spec{Matchers: s.Spec.Matchers, EndTime: now.Add(d)} }
	}
	for i, row := range []struct {
		want   string
		change func(*Silence)
	}{
		{"", func(s *Silence) { s.Spec.Duration = MaxDuration }},
		{"", endsAfter(MaxDuration)},
		{"", func(s *Silence) { s.Name = "ack-service" }},
		{"metadata.name", func(s *Silence) { s.Name = AcknowledgementName("0123456789abcdef") }},
		{"metadata.name", func(s *Silence) { s.Name = "a/b" }},
		{"spec.duration", func(s *Silence) { s.Spec.Duration = MaxDuration + time.Second }},
		{"spec.duration", func(s *Silence) { s.Spec.Duration = -time.Hour }},
		{"spec.duration", func(s *Silence) { s.Spec.Duration = 0 }},
		{"spec.duration", func(s *Silence) { s.Spec.EndTime = now.Add(time.Hour) }},
		{"spec.endTime", endsAfter(MaxDuration + time.Second)},
		{"spec.endTime", endsAfter(0)},
		{"spec.reason", func(s *Silence) { s.Spec.Reason = strings.Repeat("x", 1025) }},
		{"spec.matchers", func(s *Silence) { s.Spec.Matchers = nil }},
		{"spec.matchers", func(s *Silence) { s.Spec.Matchers = slices.Repeat(s.Spec.Matchers, 33) }},
		{"spec.matchers", with(Matcher{"a", Regexp, strings.Repeat("x{1000}", 5)})},
		{"spec.matchers[1]", with(Matcher{"a", Equal, strings.Repeat("x", 1025)})},
		{"spec.matchers[1].name", with(Matcher{"", Equal, "x"})},
		{"spec.matchers[1].name", with(Matcher{"example.test/team", Equal, "x"})},
		{"spec.matchers[1].matchType", with(Matcher{"a", "~", "x"})},
		{"spec.matchers[1].value", with(Matcher{"a", Regexp, "a)|(.+"})},
		{"spec.matchers[1].value", with(Matcher{"alertname", "", "NoLeader"})},
		{"spec.matchers[1].value", with(Matcher{"alertname", Equal, "NotificationsFailing"})},
	} {
		s := &Silence{Meta: spec.Meta{Name: "work"}, Spec: Spec{Matchers: ForNode("n1"), Duration: time.Hour}}
		row.change(s)
		Default(s)
		var paths []string
		for _, err := range append(Validate(s), ValidateEnd(s, now)...) {
			paths = append(paths, err.Path)
		}
		if got := strings.Join(paths, " "); got != row.want {
			t.Errorf("row %d: got errors at %q, want %q", i, got, row.want)
		}
	}
}

func TestASelectorSilencesTheChecksThatItSelects(t *testing.T) {
	for _, text := range []string{"a.io/team=db", "a.io/team", "a.io/team in (db,d.x)", "tier=1,a.io/team notin (db,d.x)", "tier,!a.io/team"} {
		selector, err := spec.ParseSelector(text)
		if err != nil {
			t.Fatal(err)
		}
		matchers, err := ForSelector(selector)
		if err != nil {
			t.Fatalf("%s: %v", text, err)
		}
		filter, _ := Compile(matchers)
		for _, labels := range []map[string]string{
			nil, {"tier": "1"}, {"a.io/team": "db"}, {"a.io/team": "dbx", "tier": "1"}, {"a.io/team": "d.x", "tier": "1"},
		} {
			c := check.Check{Meta: spec.Meta{Labels: labels}}
			if got, want := filter.Matches(c.RoutingLabels()), selector.Matches(labels); got != want {
				t.Errorf("%s on %v: got %t, want %t", text, labels, got, want)
			}
		}
	}
	for _, text := range []string{"", "team!=db", "!team"} {
		selector, _ := spec.ParseSelector(text)
		if _, err := ForSelector(selector); err == nil {
			t.Errorf("%q matches all alerts about nodes, and is accepted", text)
		}
	}
}
