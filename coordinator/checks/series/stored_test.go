package series

import (
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/storedtest"
)

func TestStoredFormatIsUnchanged(t *testing.T) {
	start := time.Unix(1772600000, 0)
	slot := (&sum{attempts: 10, failed: 2, total: 3200, longest: 4000}).encode()
	storedtest.Equal(t, "frame.bin", append(newFrame(start, start.Add(time.Minute), time.Hour, 1), slot[:]...))

	stored := frame(storedtest.Read(t, "frame.bin"))
	values := stored.sumOf(&Position{Slot: 1})
	got := values.point(stored.start(), stored.step())
	want := check.Point{
		Time: start, Step: time.Hour, Attempts: 10, FailedRatio: 0.2, Mean: 10103 * time.Microsecond, Max: 98033 * time.Microsecond,
	}
	if got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
	storedtest.Complete(t, got)
}
