package clock_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/coordinator/clock"
	"github.com/musterhq/muster/coordinator/clock/clocktest"
)

// want compares a clock with the true time, which is that of the bubble.
func want(t *testing.T, c *clock.Clock, steadyError, offset time.Duration) {
	t.Helper()
	if now := c.Read(); time.Until(now.Steady()) != steadyError || now.Offset != offset {
		t.Errorf("the steady time is off by %v with the offset %v, want %v and %v", time.Until(now.Steady()), now.Offset, steadyError, offset)
	}
}

func TestSteadyTimeCountsASuspendButNoStep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := clocktest.Boot(0)
		c := clock.New(m.Source(), 0)
		var sum time.Duration
		for _, step := range []time.Duration{time.Hour, -time.Hour, -90 * time.Second, 50 * 365 * 24 * time.Hour, time.Second} {
			m.Step(step)
			sum += step
			time.Sleep(time.Minute)
			want(t, c, 0, sum)
		}
		m.Suspend(time.Hour)
		m.Step(-time.Hour)
		want(t, c, time.Hour, sum-time.Hour)
	})
}

func TestTinyStepsAddUpAndNeverTurnTheTimeBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := clocktest.Boot(0)
		c := clock.New(m.Source(), 0)
		m.Step(-60 * time.Millisecond)
		want(t, c, 0, 0)
		m.Step(-60 * time.Millisecond)
		want(t, c, 0, -120*time.Millisecond)
	})
}

func TestFreezeBetweenTheReadingsOfTwoClocksIsNoStep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		source := clock.Runtime()
		var freeze time.Duration
		source.Wall = func() time.Time {
			time.Sleep(freeze)
			freeze = 0
			return time.Now()
		}
		c := clock.New(source, 0)
		freeze = time.Minute
		want(t, c, 0, 0)
	})
}

func TestNewLeaderContinuesTheSteadyTimeWhateverItsClockShows(t *testing.T) {
	for _, ahead := range []time.Duration{time.Hour, -time.Hour, 90 * time.Second, 0} {
		synctest.Test(t, func(t *testing.T) {
			m := clocktest.Boot(0)
			memory := clock.NewMemory(m.Source())
			memory.Hear("a", time.Now())
			time.Sleep(5 * time.Second)
			m.Step(ahead)
			want(t, memory.Continue(time.Minute), 0, ahead)
			if age := memory.Last().Age; age != 5*time.Second {
				t.Errorf("no leader for %v", age)
			}
		})
	}
}

func TestDelaysOfHeartbeatsDoNotAddUpOverTakeovers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		memory := clock.NewMemory(clock.Runtime())
		memory.Hear("a", time.Now().Add(-200*time.Millisecond))
		want(t, memory.Continue(0), 0, 0)
	})
}

func TestHeartbeatThatWaitedForAFrozenFollowerIsNoStep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		memory := clock.NewMemory(clock.Runtime())
		first := time.Now()
		memory.Hear("a", first)
		time.Sleep(90 * time.Second)
		memory.Hear("a", first.Add(time.Second))
		memory.Hear("a", first.Add(time.Second/2))
		want(t, memory.Continue(0), 0, 0)
		if age := memory.Last().Age.Round(time.Second); age != 89*time.Second {
			t.Errorf("no leader for %v", age)
		}
	})
}

func TestFollowerKeepsUpWithALeaderWhoseClockDrifts(t *testing.T) {
	for _, drift := range []time.Duration{500 * time.Microsecond, -500 * time.Microsecond} {
		synctest.Test(t, func(t *testing.T) {
			memory := clock.NewMemory(clock.Runtime())
			steady := time.Now()
			for range 10_000 {
				time.Sleep(time.Second)
				steady = steady.Add(time.Second + drift)
				memory.Hear("a", steady)
			}
			want(t, memory.Continue(0), 10_000*drift, -10_000*drift)
		})
	}
}

// restart returns the Memory of a process that starts on the second machine, an hour after one has
// stopped on the first.
func restart(t *testing.T, first *clocktest.Machine, second func() *clocktest.Machine, bootID string) (*clock.Memory, *clocktest.Machine) {
	before := clock.NewMemory(first.Source())
	time.Sleep(time.Hour)
	before.Hear("a", time.Now())
	data := before.Save("first")
	time.Sleep(time.Hour)
	m := second()
	memory := clock.NewMemory(m.Source())
	if err := memory.Load(data, bootID); err != nil {
		t.Fatal(err)
	}
	return memory, m
}

func TestStepWhileTheProcessWasStoppedIsNoDowntime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := clocktest.Boot(0)
		memory, _ := restart(t, m, func() *clocktest.Machine {
			m.Step(5 * time.Hour)
			return m
		}, "first")
		want(t, memory.Continue(0), 0, 5*time.Hour)
	})
}

func TestAfterABootTheMachinesOwnWallClockMeasuresTheDowntime(t *testing.T) {
	// A boot clock that has gone back shows a boot too, whatever the ID says.
	for _, bootID := range []string{"second", "", "first"} {
		synctest.Test(t, func(t *testing.T) {
			memory, m := restart(t, clocktest.Boot(time.Minute), func() *clocktest.Machine { return clocktest.Boot(time.Minute) }, bootID)
			c := memory.Continue(0)
			want(t, c, 0, time.Minute)
			time.Sleep(time.Hour)
			m.Step(time.Hour)
			want(t, c, 0, time.Hour+time.Minute)
		})
	}
}

func TestMachineThatBootsWithAnOldTimeEndsWithTheRightHistory(t *testing.T) {
	for _, behind := range []time.Duration{time.Hour, 20 * 365 * 24 * time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			memory, m := restart(t, clocktest.Boot(0), func() *clocktest.Machine { return clocktest.Boot(-behind) }, "second")
			early := memory.Continue(0)
			want(t, early, -time.Hour, time.Hour-behind)
			time.Sleep(time.Minute)
			m.Step(behind)
			want(t, early, 0, 0)
			want(t, memory.Continue(0), 0, 0)
		})
	}
}

func TestWhatAnotherCoordinatorHasMeasuredBeatsTheWallClock(t *testing.T) {
	for _, age := range []time.Duration{time.Second, 2 * time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			memory, _ := restart(t, clocktest.Boot(0), func() *clocktest.Machine { return clocktest.Boot(time.Minute) }, "second")
			memory.Learn(time.Now().Add(-age), age)
			memory.Learn(time.Now().Add(-3*time.Hour), time.Minute)
			want(t, memory.Continue(0), 0, time.Minute)
			if got := memory.Last().Age; got != min(age, time.Hour) {
				t.Errorf("no leader for %v", got)
			}
		})
	}
}
