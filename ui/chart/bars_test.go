package chart

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/ui/health"
	"github.com/musterhq/muster/ui/uitest"
)

func TestAxisEndsWithThePresentAndHasNoTimeBeforeTheHistory(t *testing.T) {
	now := time.Date(2026, 6, 30, 6, 7, 8, 0, time.UTC)
	for age := time.Duration(0); age < 200*day; age = age*3/2 + time.Second {
		for _, length := range []time.Duration{time.Hour, day, 7 * day, 30 * day} {
			a := NewListAxis(now, now.Add(-age), length)
			end, start := a.Start.Add(time.Duration(a.N)*a.Step), now.Add(-min(age, length))
			if a.N > rowMarks || !end.After(now) || end.Sub(now) > a.Step || a.Start.Sub(start).Abs() > a.Step {
				t.Errorf("%s after %v: got %+v", length, age, a)
			}
		}
	}
}

func TestJobHasAMarkForEachMissedRun(t *testing.T) {
	now := time.Unix(1e9, 0)
	ago := func(d time.Duration) int64 { return now.Add(-d).Unix() }
	runs := uitest.Parse[musterv1.ListCheckResultsResponse](`results {attempt {time {seconds: %d} outcome: 1}}`, ago(4*time.Hour)).Results
	record := uitest.Parse[musterv1.TargetRecord](`transitions [{time {seconds: %d} reason: CHECK_REASON_LATE}, {time {seconds: %d}},
		{time {seconds: %d} reason: CHECK_REASON_LATE}]`, ago(2*day), ago(day), ago(150*time.Minute))
	bar := RunBar(runs, record, now, uitest.Parse[musterv1.CheckProbe](`period {seconds: 3600}`))
	if bar.Label != "3 of 4 recent runs failed or were missed" || bar.Marks[0].Level != health.OK {
		t.Errorf("got %+v", bar)
	}
}

// barOf draws the bar of a check with the given targets, without the mark for the present.
func barOf(now time.Time, a Axis, targets ...*musterv1.CheckTarget) Strip {
	bar := VerdictBar(a, now, targets, health.State{})
	bar.Marks = bar.Marks[:a.N]
	return bar
}

func TestDayBarTellsOutagesFromUnmeasuredDays(t *testing.T) {
	now := time.Date(2026, 6, 30, 6, 0, 0, 0, time.FixedZone("", -5*3600))
	on := func(daysAgo int, down, notMeasured time.Duration) *musterv1.CheckDay {
		number := int32(now.Unix()/86400) - int32(daysAgo)
		return &musterv1.CheckDay{Day: number, Down: durationpb.New(down), NotMeasured: durationpb.New(notMeasured)}
	}
	history := &musterv1.TargetRecord{CreateTime: timestamppb.New(now.Add(-9 * day)), Days: []*musterv1.CheckDay{
		on(200, day, 0), on(5, 0, day), on(4, time.Minute, 0), on(3, time.Hour, 22*time.Hour), on(0, 11*time.Hour, 0), on(-1, day, 0),
	}}
	target := &musterv1.CheckTarget{HistoryTime: timestamppb.New(now), History: history}
	bar := barOf(now, newAxis(now, now.Add(-9*day), barDays*day, barDays, day), nil, target)
	var got []string
	for _, m := range bar.Marks {
		got = append(got, fmt.Sprint(m.Level, " ", m.Title))
	}
	want := []string{
		"ok Jun 21: no outage", "ok Jun 22: no outage", "ok Jun 23: no outage", "ok Jun 24: no outage", "unknown Jun 25: not measured",
		"warning Jun 26: 99.93% up", "failing Jun 27: 50% up", "ok Jun 28: no outage", "ok Jun 29: no outage", "failing Jun 30: 0% up",
	}
	if !slices.Equal(got, want) || bar.Label != "3 of 9 measured periods had an outage or a warning" {
		t.Errorf("%s: %q\nwant %q", bar.Label, got, want)
	}
}

func TestDayBarCountsNoTimeAfterTheHistoryWasRead(t *testing.T) {
	read := time.Date(2026, 6, 30, 6, 0, 0, 0, time.UTC)
	today := Axis{read.Truncate(day), day, 1}
	bar := barOf(read.Add(time.Minute), today, &musterv1.CheckTarget{HistoryTime: timestamppb.New(read), History: &musterv1.TargetRecord{
		CreateTime: timestamppb.New(read.Add(-time.Hour)),
		Days:       []*musterv1.CheckDay{{Day: int32(read.Unix() / 86400), NotMeasured: durationpb.New(time.Hour)}},
	}})
	if len(bar.Marks) != 1 || bar.Marks[0].Level != health.Unknown {
		t.Errorf("a target that was never measured has the marks %v", bar.Marks)
	}
}
