package verdict

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/checks/push"
	"github.com/musterhq/muster/coordinator/uptime"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// unmoved has the fields whose times must not move with the clock.
var unmoved = []string{
	// Users or certificates state these.
	"checkState.Check", "checkState.pausedUntil", "checkState.absence", "Attempt.CertificateExpiry",
	// These are in steady time.
	"Table.Series", "TargetRecord.SlotTime", "Position.SlotTime",
	// These are set again before they are read, or are never read.
	"Table.deadlines", "checkState.attempts", "Section.summary", "Section.summarized",
	"Table.recentStep", "Table.pathVotes", "Table.traceRequests", "recentAttempt.rest",
}

// timeWalker visits all times that a value reaches, also in unexported fields.
type timeWalker struct {
	// fills makes the walker give a value to each nil pointer and empty slice.
	fills bool
	seen  map[[2]any]bool
	visit func(field string, t *time.Time)
}

func (w *timeWalker) walk(field string, v reflect.Value) {
	if slices.Contains(unmoved, field) {
		return
	}
	switch v.Kind() {
	case reflect.Pointer:
		if v.IsNil() && w.fills {
			v.Set(reflect.New(v.Type().Elem()))
		}
		if key := [2]any{v.Type(), v.Pointer()}; !v.IsNil() && !w.seen[key] {
			w.seen[key] = true
			w.walk(field, v.Elem())
		}
	case reflect.Slice:
		if v.Len() == 0 && w.fills {
			v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		}
		for i := range v.Len() {
			w.walk(field, v.Index(i))
		}
	case reflect.Map:
		for _, key := range v.MapKeys() {
			value := reflect.New(v.Type().Elem()).Elem()
			value.Set(v.MapIndex(key))
			w.walk(field, value)
			v.SetMapIndex(key, value)
		}
	case reflect.Struct:
		if t, ok := reflect.TypeAssert[*time.Time](v.Addr()); ok {
			w.visit(field, t)
			return
		}
		for i := range v.NumField() {
			writable := reflect.NewAt(v.Field(i).Type(), v.Field(i).Addr().UnsafePointer()).Elem()
			w.walk(v.Type().Name()+"."+v.Type().Field(i).Name, writable)
		}
	}
}

// wantAllTimesMoved sets all times in a value, and fails for each that the function does not move
// by an hour.
func wantAllTimesMoved(t *testing.T, value any, fills bool, moveByAnHour func()) {
	t.Helper()
	before := time.Unix(1e9, 0)
	setter := timeWalker{fills, map[[2]any]bool{}, func(_ string, at *time.Time) { *at = before }}
	setter.walk("", reflect.ValueOf(value))
	moveByAnHour()
	checker := timeWalker{false, map[[2]any]bool{}, func(field string, at *time.Time) {
		if moved := at.Sub(before); moved != time.Hour {
			t.Errorf("%s has moved by %v", field, moved)
		}
	}}
	checker.walk("", reflect.ValueOf(value))
}

func TestEveryTimeOfARecordMovesWithTheClock(t *testing.T) {
	var record check.TargetRecord
	wantAllTimesMoved(t, &record, true, func() {
		past := uptime.Load(uptime.Calendar{Offset: time.Hour}, &record)
		job := movedJob(record.LastPing, time.Hour)
		record = past.Record(uptime.Calendar{})
		record.LastPing = job
	})
}

func TestEveryTimeOfTheTableMovesOnceWithTheClock(t *testing.T) {
	w := newWorld(t, "a", "a", "b", "c")
	w.apply("web", 2)
	w.apply("job", 1, func(c *check.Check) {
		c.Spec.Targets = []string{"push://job"}
		c.Spec.Probe = check.Probe{Period: time.Hour, Push: &check.Push{SecretName: "job"}}
	})
	w.setReady("n4", false)
	w.failAll()
	w.run(5 * time.Minute)
	w.table.SetGaps([]uptime.Gap{{}})
	wantAllTimesMoved(t, w.table, false, func() { w.table.SetClock(time.Hour, push.ClockStep{}) })

	f := newPathFixture(t, "10.0.0.1", "10.0.0.2")
	f.run(time.Minute, "n1 n2 n3")
	f.respond()
	f.run(time.Second, "n1 n2 n3")
	if f.first().Votes[0].Path == nil {
		t.Fatal("no path was traced")
	}
	wantAllTimesMoved(t, f.Table, false, func() { f.SetClock(time.Hour, push.ClockStep{}) })
}

// stepClock steps the clocks of the leader and of all agents.
func (w *world) stepClock(step time.Duration) {
	move := check.MoveBy(step)
	w.now = move(w.now)
	w.table.SetClock(w.table.ClockOffset()+step, push.ClockStep{})
	for _, a := range w.agents {
		a.Connected = move(a.Connected)
		for _, p := range a.probes {
			move.Each(&p.Since, &p.due, &p.ends, &p.streakStart)
			p.Attempt, p.running, p.cause = move.Attempt(p.Attempt), move.Attempt(p.running), move.Attempt(p.cause)
		}
	}
}

// durations describes all that users see of a target's history, without the time of day.
func (w *world) durations(id TargetID) (lines []string) {
	history := w.table.History(id, w.now)
	for _, state := range history.Transitions {
		lines = append(lines, fmt.Sprintln(state.Verdict, w.now.Sub(state.Time)))
	}
	for _, outage := range history.Outages {
		lines = append(lines, fmt.Sprintln("outage", w.now.Sub(outage.StartTime), outage.Duration, outage.Count))
	}
	for _, since := range []time.Duration{10 * time.Minute, spec.Day} {
		down := history.Measure(w.now.Add(-since), w.now).Down
		lines = append(lines, fmt.Sprintln("down", down))
	}
	return append(lines, fmt.Sprintln("uptime", *w.table.Target(id, w.now).Uptime))
}

// The world begins shortly before midnight, so the steps also move outages from one day to another.
func TestStepsOfTheClockChangeNoDurationAndNoStoredRecord(t *testing.T) {
	steps := []time.Duration{90 * time.Second, time.Hour, 13 * time.Hour, 400 * spec.Day}
	for seed := range uint64(20) {
		random := rand.New(rand.NewPCG(seed, 0))
		calm, stepping := newWorld(t, "a", "a", "b"), newWorld(t, "a", "a", "b")
		for _, w := range []*world{calm, stepping} {
			w.apply("web", 1)
			w.run(time.Minute)
		}
		id := idOf("web", 0)
		for round := range 12 {
			failing := []string{"n1", "n2", "n3"}[:random.IntN(4)]
			length := time.Duration(1+random.IntN(200)) * time.Second
			stepping.stepClock(steps[random.IntN(len(steps))] * time.Duration(random.IntN(3)-1))
			for _, w := range []*world{calm, stepping} {
				w.failFrom(failing...)
				w.run(length)
			}
			if got, want := stepping.durations(id), calm.durations(id); !slices.Equal(got, want) {
				t.Fatalf("seed %d, round %d: got\n%v\nwant\n%v", seed, round, got, want)
			}
			// Only the months are those of the wall clock.
			for _, record := range []*check.TargetRecord{stepping.stored[id], calm.stored[id]} {
				record.Months, record.MonthsOffset = nil, 0
			}
			if got, want := stepping.stored[id], calm.stored[id]; !reflect.DeepEqual(got, want) {
				t.Fatalf("seed %d, round %d: stored\n%+v\nwant\n%+v", seed, round, got, want)
			}
		}
	}
}
