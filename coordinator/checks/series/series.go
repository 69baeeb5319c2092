// Package series keeps the latency of targets for 30 days, in four bytes for each target and
// interval.
//
// A frame has the data of all targets for one interval, so one write stores them all (decision 70).
// Each target has a slot, which is its position in every frame. The frames form two ring buffers.
// One has 288 steps of five minutes. The other has 720 hours, which are computed from the steps.
// The package has no clock, I/O or goroutines.
package series

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// Frames is the total number of frames. They form two ring buffers: one for the steps (five
	// minutes by default), and one for the hours.
	// The frames of the steps have the lower indexes.
	Frames = keptSteps + keptHours

	keptSteps, keptHours, stepsPerHour = 288, 720, 12
)

// Config has the cluster's settings.
type Config struct {
	// Targets is the number of targets whose latency is kept, from 0 to check.MaxClusterTargets.
	// Further targets have no latency history.
	Targets int
	// Step is the length of the shortest interval, from 1 s to 5 min. What this package calls an
	// hour is always twelve steps.
	Step time.Duration
}

// Defaults has the defaults of the flags.
var Defaults = Config{Targets: 10000, Step: 5 * time.Minute}

// Check returns an error that names the flag of a wrong setting.
func (c Config) Check() error {
	if c.Targets < 0 || c.Targets > check.MaxClusterTargets {
		return fmt.Errorf("--check-history-targets: %d, must be 0 to %d", c.Targets, check.MaxClusterTargets)
	}
	if c.Step < time.Second || c.Step > Defaults.Step {
		return fmt.Errorf("--check-history-step: %v, must be 1s to 5m", c.Step)
	}
	return nil
}

// Position is a target's place in the frames. The caller stores it in the fields of
// check.TargetRecord that have the same names.
type Position struct {
	Slot     int32
	SlotTime time.Time
}

// Recorder keeps the latency history of all targets, and counts the attempts of the current
// interval. It identifies a target by the pointer to its Position. It is not safe for concurrent
// use.
type Recorder struct {
	cfg    Config
	frames [Frames]frame
	// changed is called with the index of a new frame.
	changed func(index int)
	slots   []slot
	// free is where the search for a free slot begins. All slots with a lower index are in use.
	free int
	// start is the start of the current step.
	start time.Time
	// offset is the last argument of SetClockOffset.
	offset time.Duration
}

type slot struct {
	owner *Position
	// sum has the attempts of the current step that have not been written to a frame yet.
	sum sum
}

// New returns a Recorder. The function stored returns the stored frame with an index, or nil. A
// frame that was recorded with another Config.Step is ignored. The function changed is called with
// the index of each frame that must be stored or deleted. With the zero Config, the Recorder keeps
// nothing.
func New(cfg Config, stored func(index int) []byte, changed func(index int)) *Recorder {
	cfg.Step = cmp.Or(cfg.Step, Defaults.Step)
	r := &Recorder{cfg: cfg, changed: changed}
	for i := range r.frames {
		switch f := frame(stored(i)); {
		case f != nil && cfg.Targets == 0:
			changed(i)
		case f.step() == cfg.Step:
			r.frames[i] = f
		}
	}
	return r
}

// SetClockOffset sets how far the wall clock is ahead of the steady time. The Recorder's methods
// get and return wall times. The frames and SlotTime are in steady time, so a step of the wall
// clock neither leaves a hole nor overwrites a frame.
func (r *Recorder) SetClockOffset(offset time.Duration) { r.offset = offset }

func (r *Recorder) steady(wall time.Time) time.Time { return wall.Round(0).Add(-r.offset) }

// Frame returns the bytes to store for an index, or nil if there are none. They must not be
// modified.
func (r *Recorder) Frame(index int) []byte { return r.frames[index] }

// Claim gives a target the slot (position in each frame) that its stored record names. If two
// records name the same slot, the record with the later SlotTime gets it.
func (r *Recorder) Claim(target *Position) {
	if target.Slot < 1 || int(target.Slot) > r.cfg.Targets {
		return
	}
	for len(r.slots) < int(target.Slot) {
		r.slots = append(r.slots, slot{})
	}
	switch slot := &r.slots[target.Slot-1]; {
	case slot.owner == nil || slot.owner.SlotTime.Before(target.SlotTime):
		slot.owner, slot.sum = target, sum{}
	case slot.owner.SlotTime.Equal(target.SlotTime):
		// An edit has replaced the URL, and the new target has a copy of the old one's Position.
		slot.owner = target
	}
}

// Release frees the slot of a deleted target.
func (r *Recorder) Release(target *Position) {
	if r.owns(target) {
		r.slots[target.Slot-1] = slot{}
		r.free = min(r.free, int(target.Slot-1))
	}
}

func (r *Recorder) owns(target *Position) bool {
	return target.Slot > 0 && int(target.Slot) <= len(r.slots) && r.slots[target.Slot-1].owner == target
}

// Add counts an attempt that has passed or failed, and reports whether it has changed the target's
// Position. If the target has no slot (position in each frame), it gets a free one. So call Claim
// for all stored targets first.
// Otherwise Add may give their slots to other targets.
func (r *Recorder) Add(target *Position, attempt *check.Attempt, now time.Time) (changed bool) {
	r.Tick(now)
	now = r.steady(now)
	if !r.owns(target) {
		for r.free < len(r.slots) && r.slots[r.free].owner != nil {
			r.free++
		}
		if r.free == r.cfg.Targets {
			return false
		}
		target.Slot, target.SlotTime = int32(r.free+1), now
		r.Claim(target)
		changed = true
	} else if target.SlotTime.After(now) { // the clock was ahead
		target.SlotTime = now
		changed = true
	}
	one := sum{attempts: 1, failed: 1}
	if attempt.Outcome != spec.OutcomeFailure {
		units := min(max(1, float64(attempt.Duration)/float64(unit)), scale[255])
		one = sum{attempts: 1, total: units, longest: units}
	}
	r.slots[target.Slot-1].sum.add(one)
	return changed
}

// Tick creates the frames of the intervals that have ended. That includes the hours that an earlier
// leader did not finish.
func (r *Recorder) Tick(now time.Time) {
	now = r.steady(now)
	if elapsed := now.Sub(r.start); elapsed >= 0 && elapsed < r.cfg.Step {
		return
	}
	r.flush(r.start.Add(r.cfg.Step))
	r.start = now.Truncate(r.cfg.Step)
	for _, f := range r.frames[:keptSteps] {
		hour := f.start().Truncate(r.hour())
		made := r.frames[r.index(hour, r.hour())].start()
		stillRunning := hour.Add(r.hour()).After(now)
		// Skip the hour if its place in the ring buffer already has the frame of this hour or of a
		// later one. A frame that starts in the future is an exception. It comes from a clock that
		// was ahead, and is replaced.
		alreadyMade := !made.Before(hour) && made.Before(now)
		if f == nil || stillRunning || alreadyMade {
			continue
		}
		r.makeFrame(hour, hour.Add(r.hour()), r.hour(), func(target *Position) (total sum) {
			for i := range time.Duration(stepsPerHour) {
				total.add(r.frame(hour.Add(i*r.cfg.Step), r.cfg.Step).sumOf(target))
			}
			return total
		})
	}
}

// Flush puts the attempts of the unfinished step into a frame, so that the next leader can continue
// it.
func (r *Recorder) Flush(now time.Time) { r.flush(r.steady(now)) }

func (r *Recorder) flush(now time.Time) {
	if !slices.ContainsFunc(r.slots, func(s slot) bool { return s.sum.attempts > 0 }) {
		return
	}
	end := spec.Earlier(now, r.start.Add(r.cfg.Step))
	r.makeFrame(r.start, end, r.cfg.Step, func(target *Position) sum { return r.stepSum(r.start, target) })
	for i := range r.slots {
		r.slots[i].sum = sum{}
	}
}

func (r *Recorder) makeFrame(start, end time.Time, length time.Duration, sumOf func(*Position) sum) {
	f := newFrame(start, end, r.cfg.Step, len(r.slots))
	for _, slot := range r.slots {
		var total sum
		if slot.owner != nil {
			total = sumOf(slot.owner)
		}
		codes := total.encode()
		f = append(f, codes[:]...)
	}
	index := r.index(start, length)
	r.frames[index] = f
	r.changed(index)
}

func (r *Recorder) hour() time.Duration { return stepsPerHour * r.cfg.Step }

// index returns the place in the rings of a step or an hour.
func (r *Recorder) index(start time.Time, length time.Duration) int {
	number := uint64(start.UnixNano() / int64(length))
	if length == r.cfg.Step {
		return int(number % keptSteps)
	}
	return keptSteps + int(number%keptHours)
}

// frame returns the frame of a step or an hour, or nil.
func (r *Recorder) frame(start time.Time, length time.Duration) frame {
	if f := r.frames[r.index(start, length)]; f.start().Equal(start) {
		return f
	}
	return nil
}

// stepSum returns a target's attempts in the step that begins at the given time. For the current
// step, it adds the attempts in memory to those of any frame that the previous leader has stored
// for this step.
func (r *Recorder) stepSum(start time.Time, target *Position) sum {
	total := r.frame(start, r.cfg.Step).sumOf(target)
	if start.Equal(r.start) {
		total.add(r.slots[target.Slot-1].sum)
	}
	return total
}

// Points returns a target's latencies between the times from and now, oldest first. Each point sums
// up the stored intervals that begin within it. The parameter step is the length of a point, unless
// the stored intervals are longer. A time without attempts has no point.
func (r *Recorder) Points(target *Position, from, now time.Time, step time.Duration) (points []check.Point) {
	if !r.owns(target) {
		return nil
	}
	from, now = r.steady(from), r.steady(now)
	var total sum
	add := func(start time.Time, length time.Duration, part sum) {
		if part.attempts == 0 || !start.Add(length).After(from) {
			return
		}
		length = max(length, step)
		start = start.Truncate(length)
		if len(points) == 0 || start.After(points[len(points)-1].Time) {
			points = append(points, check.Point{})
			total = sum{}
		}
		total.add(part)
		points[len(points)-1] = total.point(start, length)
	}
	wholeHours := step > 0 && step%r.hour() == 0
	oldestStep := now.Truncate(r.cfg.Step).Add(-keptSteps * r.cfg.Step)
	from = spec.Later(from, now.Add(-keptHours*r.hour()))
	for hour := from.Truncate(r.hour()); !hour.After(now); hour = hour.Add(r.hour()) {
		stepsAreGone := spec.Later(hour, from).Before(oldestStep)
		if f := r.frame(hour, r.hour()); f != nil && (wholeHours || stepsAreGone) {
			add(hour, r.hour(), f.sumOf(target))
			continue
		}
		for start := hour; start.Before(hour.Add(r.hour())) && !start.After(now); start = start.Add(r.cfg.Step) {
			add(start, r.cfg.Step, r.stepSum(start, target))
		}
	}
	for i := range points {
		points[i].Time = points[i].Time.Add(r.offset)
	}
	return points
}

// Step returns the default length of the points for a series that covers the given duration.
func (r *Recorder) Step(since time.Duration) time.Duration {
	if since > spec.Day {
		return r.hour()
	}
	return r.cfg.Step
}

// Lacks reports whether a target can't get a latency history, because other targets use all slots.
func (r *Recorder) Lacks(target *Position) bool {
	return !r.owns(target) && r.free == r.cfg.Targets
}
