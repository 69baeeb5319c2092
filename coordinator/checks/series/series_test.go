package series

import (
	"maps"
	"math"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// cluster is a Recorder with its store and its targets.
type cluster struct {
	*Recorder
	cfg     Config
	now     time.Time
	stored  map[int][]byte
	writes  int
	targets []*Position
}

func newCluster(targets int) *cluster {
	c := &cluster{cfg: Defaults, now: time.Date(2026, 3, 1, 23, 0, 0, 0, time.UTC), stored: map[int][]byte{}}
	for range targets {
		c.targets = append(c.targets, &Position{})
	}
	c.takeOver()
	return c
}

// takeOver replaces the Recorder without a Flush, like the death of a leader.
func (c *cluster) takeOver() {
	c.Recorder = New(c.cfg, func(i int) []byte { return c.stored[i] }, func(i int) {
		c.writes++
		delete(c.stored, i)
		if c.cfg.Targets > 0 {
			c.stored[i] = c.Frame(i)
		}
	})
	for i, target := range c.targets {
		c.targets[i] = new(*target)
		c.Claim(c.targets[i])
	}
	c.Tick(c.now)
}

func (c *cluster) wait(d time.Duration) {
	c.now = c.now.Add(d)
	c.Tick(c.now)
}

func pass(d time.Duration) *check.Attempt {
	return &check.Attempt{Outcome: spec.OutcomeSuccess, Duration: d}
}

var failure = &check.Attempt{Outcome: spec.OutcomeFailure, Duration: time.Minute}

// run gives each target one passing attempt in each step.
func (c *cluster) run(d, latency time.Duration) {
	for range d / c.cfg.Step {
		for _, target := range c.targets {
			c.Add(target, pass(latency), c.now.Add(time.Second))
		}
		c.wait(c.cfg.Step)
	}
}

func (c *cluster) points(target int, since, step time.Duration) []check.Point {
	return c.Points(c.targets[target], c.now.Add(-since), c.now, step)
}

func near[T int32 | time.Duration](got, want T, share float64) bool {
	return math.Abs(float64(got-want)) <= share*float64(want)+1
}

// The reference keeps every attempt. Each handover, and the step to an hour, rounds once more.
func TestPointsAgreeWithTheAttempts(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		type attempt struct {
			*check.Attempt
			time time.Time
		}
		c := newCluster(3)
		attempts := make([][]attempt, len(c.targets))
		handedOver := time.Time{}
		for range rapid.IntRange(1, 60).Draw(t, "rounds") {
			c.wait(time.Duration(rapid.SampledFrom([]int{1, 40, 299, 300, 1200}).Draw(t, "seconds")) * time.Second)
			if step := c.now.Truncate(c.cfg.Step); !step.Equal(handedOver) && rapid.IntRange(0, 9).Draw(t, "handover") == 0 {
				handedOver = step
				c.Flush(c.now)
				c.takeOver()
			}
			i := rapid.IntRange(0, len(c.targets)-1).Draw(t, "target")
			a := pass(time.Duration(rapid.Int64Range(100, 60e6).Draw(t, "microseconds")) * time.Microsecond)
			if rapid.IntRange(0, 4).Draw(t, "fails") == 0 {
				a = failure
			}
			c.Add(c.targets[i], a, c.now)
			attempts[i] = append(attempts[i], attempt{a, c.now})
		}
		step := rapid.SampledFrom([]time.Duration{5 * time.Minute, 20 * time.Minute, time.Hour, 90 * time.Minute, spec.Day}).Draw(t, "step")
		for i := range c.targets {
			groups := map[time.Time][]attempt{}
			for _, a := range attempts[i] {
				groups[a.time.Truncate(step)] = append(groups[a.time.Truncate(step)], a)
			}
			points := c.points(i, spec.Day, step)
			starts := slices.SortedFunc(maps.Keys(groups), time.Time.Compare)
			if !slices.EqualFunc(points, starts, func(p check.Point, start time.Time) bool { return p.Time.Equal(start) && p.Step == step }) {
				t.Fatalf("got %+v, want points at %v", points, starts)
			}
			for j, got := range points {
				var total, longest, passed time.Duration
				group := groups[starts[j]]
				for _, a := range group {
					if a.Attempt != failure {
						passed++
						total += a.Duration
						longest = max(longest, a.Duration)
					}
				}
				ratio := 1 - float64(passed)/float64(len(group))
				if !near(got.Attempts, int32(len(group)), 0.03) || math.Abs(got.FailedRatio-ratio) > 0.03 ||
					!near(got.Mean, total/max(1, passed), 0.1) || !near(got.Max, longest, 0.035) {
					t.Fatalf("got %+v, want %d attempts, %v failed, mean %v, max %v", got, len(group), ratio, total/max(1, passed), longest)
				}
			}
		}
	})
}

func TestOneFailureOrOneSuccessAmongManyStaysVisible(t *testing.T) {
	c := newCluster(2)
	c.Add(c.targets[0], failure, c.now)
	c.Add(c.targets[1], pass(time.Second), c.now)
	for range 2699 {
		c.Add(c.targets[0], pass(time.Second), c.now)
		c.Add(c.targets[1], failure, c.now)
	}
	c.wait(2 * time.Hour)
	for i := range c.targets {
		got := c.points(i, spec.Day, time.Hour)[0]
		if got.FailedRatio == 0 || got.FailedRatio == 1 || !near(got.Mean, time.Second, 0.03) || !near(got.Attempts, 2700, 0.03) {
			t.Errorf("target %d: got %+v", i, got)
		}
	}
}

func TestRingsKeepADayOfStepsAndThirtyDaysOfHours(t *testing.T) {
	c := newCluster(1)
	c.run(32*spec.Day, time.Millisecond)
	c.takeOver()
	for _, tc := range []struct {
		since, step time.Duration
		want        int
	}{
		{time.Hour, 5 * time.Minute, 12},
		{spec.Day, 5 * time.Minute, 288},
		{spec.Day, time.Hour, 24},
		{2 * spec.Day, 5 * time.Minute, 24 + 288},
		{30 * spec.Day, time.Hour, 720},
		{math.MaxInt64, time.Hour, 720},
	} {
		if got := len(c.points(0, tc.since, tc.step)); got != tc.want {
			t.Errorf("since %v, step %v: got %d points, want %d", tc.since, tc.step, got, tc.want)
		}
	}
	if len(c.stored) != Frames {
		t.Errorf("got %d frames", len(c.stored))
	}
}

func TestTenThousandTargetsCostThirteenWritesAnHourAndFortyMiB(t *testing.T) {
	c := newCluster(10000)
	c.run(2*time.Hour, time.Millisecond)
	if size := Frames * len(c.stored[c.index(c.now.Add(-time.Hour), time.Hour)]); c.writes != 26 || size > 40<<20 || size < 30<<20 {
		t.Errorf("two hours made %d writes, and full rings have %d bytes", c.writes, size)
	}
	c.wait(40 * spec.Day)
	c.takeOver()
	if c.writes != 26 {
		t.Errorf("a time without attempts made %d writes", c.writes-26)
	}
}

func TestTheTimeWithoutALeaderIsAGap(t *testing.T) {
	c := newCluster(1)
	c.run(30*time.Minute, time.Millisecond)
	c.Add(c.targets[0], failure, c.now) // is lost with the leader
	c.now = c.now.Add(150 * time.Minute)
	c.takeOver()
	c.run(10*time.Minute, time.Millisecond)
	if steps := c.points(0, spec.Day, 5*time.Minute); len(steps) != 8 || steps[6].Time.Sub(steps[5].Time) != 155*time.Minute {
		t.Errorf("got %+v", steps)
	}
	c.run(2*spec.Day, time.Millisecond)
	if hours := c.points(0, 3*spec.Day, time.Hour); hours[0].Attempts != 6 || hours[1].Time.Sub(hours[0].Time) != 3*time.Hour {
		t.Errorf("the hour that the first leader has left: got %+v", hours[:2])
	}
}

func TestATargetInTheSlotOfADeletedOneStartsWithoutHistory(t *testing.T) {
	for _, handover := range []bool{false, true} {
		c := newCluster(1)
		c.run(90*time.Minute, time.Second)
		c.Add(c.targets[0], pass(time.Second), c.now)
		c.wait(time.Minute)
		if handover {
			c.Flush(c.now)
			c.takeOver()
		}
		c.Release(c.targets[0])
		c.targets[0] = &Position{}
		c.run(2*time.Hour, time.Millisecond)
		for _, step := range []time.Duration{5 * time.Minute, time.Hour} {
			attempts := int32(0)
			for _, p := range c.points(0, spec.Day, step) {
				attempts += p.Attempts
				if p.Max > 2*time.Millisecond {
					t.Errorf("handover %t: got %+v", handover, p)
				}
			}
			if attempts != 24 || c.targets[0].Slot != 1 {
				t.Errorf("handover %t, step %v: got %d attempts in the slot %d", handover, step, attempts, c.targets[0].Slot)
			}
		}
	}
}

func TestATargetBeyondTheLimitGetsTheNextFreeSlot(t *testing.T) {
	c := newCluster(3)
	c.cfg.Targets = 2
	c.takeOver()
	c.run(time.Hour, time.Second)
	if !c.Lacks(c.targets[2]) || c.Lacks(c.targets[1]) || c.points(2, spec.Day, 0) != nil {
		t.Fatalf("got %+v", c.targets[2])
	}
	c.Release(c.targets[0])
	c.targets = c.targets[1:]
	c.run(time.Hour, time.Second)
	if got := len(c.points(1, spec.Day, 0)); got != 12 {
		t.Errorf("got %d points", got)
	}
}

func TestALimitOfZeroDeletesTheFrames(t *testing.T) {
	c := newCluster(1)
	c.run(time.Hour, time.Second)
	c.cfg.Targets = 0
	c.takeOver()
	c.run(time.Hour, time.Second)
	if len(c.stored) != 0 || !c.Lacks(c.targets[0]) {
		t.Errorf("%d frames are left", len(c.stored))
	}
}

func TestAClockThatWasAheadHidesNothingAfterwards(t *testing.T) {
	c := newCluster(1)
	c.wait(30 * spec.Day) // so that both times use the same frames
	c.run(2*time.Hour, time.Second)
	c.wait(-30*spec.Day - 2*time.Hour)
	c.run(2*spec.Day, time.Millisecond)
	if hours := c.points(0, 3*spec.Day, time.Hour); len(hours) != 48 || hours[0].Max > 2*time.Millisecond {
		t.Errorf("got %d hours from %+v", len(hours), hours[0])
	}
}

func TestDamagedFramesAndSlotsCauseNoPanic(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		c := newCluster(2)
		c.run(10*time.Minute, time.Second)
		for _, i := range slices.Sorted(maps.Keys(c.stored)) {
			kept := rapid.IntRange(0, len(c.stored[i])).Draw(t, "kept")
			c.stored[i] = append(c.stored[i][:kept:kept], rapid.SliceOfN(rapid.Byte(), 0, 40).Draw(t, "rest")...)
		}
		c.targets[0].Slot = rapid.Int32().Draw(t, "slot")
		c.takeOver()
		c.wait(time.Hour)
		c.points(0, spec.Day, 0)
		c.points(1, spec.Day, time.Hour)
	})
}

func TestSlotGoesToTheLaterClaim(t *testing.T) {
	for _, tc := range []struct {
		later    time.Duration
		slot     int32
		wins     bool
		attempts int
	}{{1, 1, true, 0}, {0, 1, true, 1}, {-1, 1, false, 0}, {1, 0, false, 0}, {1, 2, false, 0}} {
		c := newCluster(1)
		c.cfg.Targets = 1
		c.takeOver()
		owner := c.targets[0]
		c.Add(owner, failure, c.now)
		rival := &Position{Slot: tc.slot, SlotTime: owner.SlotTime.Add(tc.later)}
		c.Claim(rival)
		if c.owns(rival) != tc.wins || c.owns(owner) == tc.wins || len(c.Points(rival, c.now, c.now, 0)) != tc.attempts {
			t.Errorf("%+v: got the slots %+v", tc, c.slots)
		}
	}
}

func TestOnlyTheOwnerReleasesASlot(t *testing.T) {
	c := newCluster(1)
	c.Add(c.targets[0], failure, c.now)
	c.Release(new(*c.targets[0]))
	if !c.owns(c.targets[0]) {
		t.Error("a copy of the record has released the slot")
	}
	if c.Lacks(&Position{}) {
		t.Error("a new target lacks a slot although some are free")
	}
}

func TestAddReportsOnlyANewSlotOrACorrectedTime(t *testing.T) {
	c := newCluster(1)
	for _, step := range []struct {
		offset  time.Duration
		changed bool
	}{{0, true}, {0, false}, {time.Second, false}, {-time.Second, true}, {-time.Second, false}} {
		if got := c.Add(c.targets[0], failure, c.now.Add(step.offset)); got != step.changed {
			t.Errorf("%+v: got %t", step, got)
		}
	}
}

func TestFrameCountsOnlyIfItEndsAfterTheTargetGotItsSlot(t *testing.T) {
	for early, want := range map[time.Duration]int{0: 0, 1: 1} {
		c := newCluster(1)
		c.run(c.cfg.Step, time.Second)
		c.targets[0].SlotTime = c.now.Add(-early)
		if got := c.points(0, time.Hour, 0); len(got) != want {
			t.Errorf("%v before the end: got %+v", early, got)
		}
	}
}

func TestFramesOfAnotherStepAreIgnored(t *testing.T) {
	for step, kept := range map[time.Duration]bool{Defaults.Step: true, time.Minute: false} {
		c := newCluster(1)
		index := c.index(c.now, c.cfg.Step)
		c.run(c.cfg.Step, time.Second)
		c.cfg.Step = step
		c.takeOver()
		if got := c.Frame(index) != nil; got != kept {
			t.Errorf("with a step of %v: the frame is kept: %t", step, got)
		}
	}
}

func TestFrameOfAnEarlierRoundOfTheRingIsIgnored(t *testing.T) {
	c := newCluster(1)
	start := c.now
	c.run(c.cfg.Step, time.Second)
	if c.frame(start, c.cfg.Step) == nil || c.frame(start.Add(spec.Day), c.cfg.Step) != nil {
		t.Error("the frame is not found by its start")
	}
}

func TestWarningCountsAsAPassingAttempt(t *testing.T) {
	for outcome, want := range map[spec.Outcome]float64{spec.OutcomeWarning: 0, spec.OutcomeFailure: 1} {
		c := newCluster(1)
		c.Add(c.targets[0], &check.Attempt{Outcome: outcome, Duration: time.Second}, c.now)
		if got := c.points(0, time.Hour, 0)[0]; got.FailedRatio != want {
			t.Errorf("%v: got %+v", outcome, got)
		}
	}
}

func TestDefaultStepIsAnHourBeyondADay(t *testing.T) {
	if c := newCluster(0); c.Step(spec.Day) != Defaults.Step || c.Step(spec.Day+1) != time.Hour {
		t.Errorf("got %v and %v", c.Step(spec.Day), c.Step(spec.Day+1))
	}
}

func TestConfigHasBounds(t *testing.T) {
	for cfg, valid := range map[Config]bool{
		{0, time.Second}: true, {-1, time.Second}: false, {0, time.Second - 1}: false,
		{check.MaxClusterTargets, 5 * time.Minute}:     true,
		{check.MaxClusterTargets + 1, 5 * time.Minute}: false,
		{check.MaxClusterTargets, 5*time.Minute + 1}:   false,
	} {
		if err := cfg.Check(); (err == nil) != valid {
			t.Errorf("%+v: got %v", cfg, err)
		}
	}
}
