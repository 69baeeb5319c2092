package uptime

import (
	"fmt"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/check"
)

// world is a Past with the arguments of its operations.
type world struct {
	Past
	cal    Calendar
	window time.Duration
	now    time.Time
}

// newWorld begins an hour before the end of a month.
func newWorld() *world {
	now := time.Date(2026, 3, 31, 23, 0, 0, 0, time.UTC)
	return &world{Past: New(Calendar{}, now), window: MinWindow, now: now}
}

func (w *world) become(verdict check.Verdict, paused bool) {
	w.Append(w.cal, check.Transition{Time: w.now, Verdict: verdict, Paused: paused}, w.window)
}

func TestHistoryShowsEachGapSinceTheFirstVerdict(t *testing.T) {
	at := func(second int64) time.Time { return time.Unix(second, 0) }
	gaps := []Gap{{From: at(1), To: at(5)}, {From: at(20), To: at(30)}, {From: at(40), To: at(50)}, {From: at(60), To: at(70)}}
	got := ""
	stored := []check.Transition{{Time: at(10), Verdict: check.Up}, {Time: at(45), Verdict: check.Down}}
	for _, state := range withGaps(stored, gaps) {
		got += fmt.Sprintf("%d %s, ", state.Time.Unix(), state.Verdict)
	}
	if want := "10 Up, 20 Unknown, 30 Up, 40 Unknown, 45 Down, 60 Unknown, 70 Down, "; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
