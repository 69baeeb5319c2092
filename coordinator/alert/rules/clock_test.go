package rules

import (
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/uptime"
)

func TestStepsOfTheClockChangeNoWaitAndNoLengthOfAnAlert(t *testing.T) {
	start := time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)
	for _, step := range []time.Duration{time.Hour, -time.Hour, 90 * time.Second} {
		e := &Evaluation{TermStart: start, Firing: map[Key]*Alert{}, Changed: map[Key]*Alert{}}
		cluster := NewCluster(nil)
		broken := true
		leaderless := Leaderless("c1", func() bool { return !broken })
		for second := 1; second <= 140; second++ {
			// The clock steps every 20 s: before the alerts begin, while they fire, and while they
			// end.
			offset := step * time.Duration(second/20)
			e.SetTime(start.Add(time.Duration(second)*time.Second+offset), offset)
			broken = second <= 100
			facts := ClusterFacts{Resolution: func(Key, *Alert) string { return "" }}
			if broken {
				facts.Frozen = "frozen"
			}
			cluster.Evaluate(e, facts)
			leaderless(e)
			if fires := second >= 50 && second < 130; fires != (len(e.Firing) == 2) {
				t.Fatalf("with steps of %v, %d alerts fire after %d s", step, len(e.Firing), second)
			}
		}
		for key, alert := range e.Changed {
			if length := alert.EndsAt.Sub(alert.StartsAt); length.Round(10*time.Second) != 100*time.Second {
				t.Errorf("with steps of %v, %s has lasted for %v", step, key.Name, length)
			}
		}
	}
}

func TestGapKeepsItsKeyUnderAnotherClock(t *testing.T) {
	end := time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)
	gap := uptime.Gap{From: end.Add(-time.Minute), To: end}
	e := &Evaluation{ClockOffset: time.Hour, Firing: map[Key]*Alert{}, Changed: map[Key]*Alert{}}
	ReportGap(e, gap)
	if alert := e.Changed[GapKey(gap)]; alert == nil || alert.StartsAt.Sub(gap.From) != time.Hour || alert.EndsAt.Sub(gap.To) != time.Hour {
		t.Errorf("got %+v", alert)
	}
}
