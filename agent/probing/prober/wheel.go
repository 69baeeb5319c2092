package prober

import (
	"container/heap"
	"time"
)

// wheel groups waiting probes by the time slot in which they are due. A rescheduled probe is not removed from its old slot. The
// take method may therefore return probes that are not due, so its caller must check entry.due.
type wheel struct {
	slots map[moment][]*entry
	times times
	// spare holds empty slices from past time slots, for reuse.
	spare [][]*entry
}

// spareSlots limits the length of wheel.spare.
const spareSlots = 16

// times is a min-heap of the times at which probes are due.
type times []moment

func (t times) Len() int           { return len(t) }
func (t times) Less(i, j int) bool { return t[i] < t[j] }
func (t times) Swap(i, j int)      { t[i], t[j] = t[j], t[i] }
func (t *times) Push(x any)        { *t = append(*t, x.(moment)) }
func (t *times) Pop() any {
	old := *t
	last := old[len(old)-1]
	*t = old[:len(old)-1]
	return last
}

// add queues the probe r. It rounds the given time up to a multiple of width, and stores the result in r.due. It reports whether
// r is now due before all other probes.
func (w *wheel) add(r *entry, at moment, width time.Duration) (soonest bool) {
	if w.slots == nil {
		w.slots = map[moment][]*entry{}
	}
	end := at
	if rest := time.Duration(at) % width; rest != 0 {
		end = at.add(width - rest)
	}
	r.due = end
	entries, ok := w.slots[end]
	if !ok {
		heap.Push(&w.times, end)
		if n := len(w.spare); n > 0 {
			entries = w.spare[n-1]
			w.spare = w.spare[:n-1]
		}
	}
	w.slots[end] = append(entries, r)
	return w.times[0] == end && len(w.slots[end]) == 1
}

// take removes the time slots that have ended by now, and appends their probes to out.
func (w *wheel) take(now moment, out []*entry) []*entry {
	for len(w.times) > 0 && w.times[0] <= now {
		end := heap.Pop(&w.times).(moment)
		entries := w.slots[end]
		delete(w.slots, end)
		out = append(out, entries...)
		clear(entries)
		if len(w.spare) < spareSlots {
			w.spare = append(w.spare, entries[:0])
		}
	}
	return out
}

// next returns the earliest time at which a probe is due, or false if no probe is waiting.
func (w *wheel) next() (moment, bool) {
	if len(w.times) == 0 {
		return 0, false
	}
	return w.times[0], true
}
