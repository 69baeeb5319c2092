package promise

import (
	"slices"
	"time"
)

// timeline is a set of the seconds of a history. Element i is the sum of its seconds before second
// i.
type timeline []time.Duration

func newTimeline(seconds []bool) timeline {
	sums := make(timeline, len(seconds)+1)
	for i, included := range seconds {
		sums[i+1] = sums[i]
		if included {
			sums[i+1] += second
		}
	}
	return sums
}

func (t timeline) before(at time.Duration) time.Duration {
	return t[min(max(int(at/second), 0), len(t)-1)]
}

func (t timeline) between(from, to time.Duration) time.Duration { return t.before(to) - t.before(from) }

func (t timeline) includes(at time.Duration) bool { return t.between(at, at+second) > 0 }

// after returns when a duration of the timeline's time has passed. If the history is too short for
// that, it returns a time after its end.
func (t timeline) after(from, duration time.Duration) time.Duration {
	i, _ := slices.BinarySearch(t, t.before(from)+duration)
	return time.Duration(i) * second
}

// watchedTime returns the time in which the cluster has a leader, and a check is not paused.
func (w *world) watchedTime(check string) timeline {
	seconds := slices.Repeat([]bool{true}, int(w.length/second))
	for _, f := range w.faults {
		isPause := f.subject == check && slices.Contains(pauses, f.kind)
		if !isPause && !slices.Contains(leaderFaults, f.kind) {
			continue
		}
		for _, spell := range f.spells {
			clear(seconds[spell.from/second : spell.to/second])
		}
	}
	return newTimeline(seconds)
}
