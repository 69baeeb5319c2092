package check

import (
	"math"
	"testing"
	"time"
)

func TestMonthsAreThoseOfUTC(t *testing.T) {
	month := MonthOf(time.Date(2027, 1, 1, 0, 30, 0, 0, time.FixedZone("CET", 3600)))
	if parsed, err := ParseMonth("2026-12"); err != nil || parsed != month || month.String() != "2026-12" {
		t.Errorf("got %v and %v, %v", month, parsed, err)
	}
	if !month.End().Equal(time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)) {
		t.Errorf("the month ends at %v", month.End())
	}
	for _, text := range []string{"", "2026", "2026-13", "2026-1", "2026-11-01", "November"} {
		if _, err := ParseMonth(text); err == nil {
			t.Errorf("%q is accepted", text)
		}
	}
}

func TestObjectiveIsAPercentageBelow100(t *testing.T) {
	for percent, want := range map[float64]string{
		0: "", 50: "", 99.999: "", 0.999: "warning", 100: "error", -1: "error", math.NaN(): "error", math.Inf(1): "error",
	} {
		c := &Check{Spec: Spec{Targets: []string{"http://example.test/"}, Objective: percent}}
		c.Name = "shop"
		Default(c)
		got := ""
		for _, problem := range Validate(c) {
			if problem.Path == "spec.objective" {
				got = map[bool]string{true: "warning", false: "error"}[problem.Warning]
			}
		}
		if got != want {
			t.Errorf("%v: got %q, want %q", percent, got, want)
		}
	}
}
