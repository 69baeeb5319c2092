// Package wheel provides the timing wheel that schedules probes and checks. Items that are due at
// about the same time share one wake-up.
package wheel

import (
	"container/heap"
	"time"
)

// Wheel groups items by the time slot in which they are due. T is a time in nanoseconds. If an item
// is added again with a new time, it also stays in its old slot. The caller of Take must therefore
// check whether each returned item is really due. The zero value is empty. A Wheel is not safe for
// concurrent use.
type Wheel[T ~int64, E any] struct {
	slots map[T][]E
	times times[T]
	// spare holds empty slices from past time slots, for reuse.
	spare [][]E
}

// spareSlots limits the length of Wheel.spare.
const spareSlots = 16

// times is a min-heap of the times at which items are due.
type times[T ~int64] []T

func (t times[T]) Len() int           { return len(t) }
func (t times[T]) Less(i, j int) bool { return t[i] < t[j] }
func (t times[T]) Swap(i, j int)      { t[i], t[j] = t[j], t[i] }
func (t *times[T]) Push(x any)        { *t = append(*t, x.(T)) }
func (t *times[T]) Pop() any {
	old := *t
	last := old[len(old)-1]
	*t = old[:len(old)-1]
	return last
}

// Add queues an item for the given time, rounded up to a multiple of width. It returns that rounded
// time. The second result is true if the item is due before all other items.
func (w *Wheel[T, E]) Add(item E, at T, width time.Duration) (end T, soonest bool) {
	if w.slots == nil {
		w.slots = map[T][]E{}
	}
	end = at
	if rest := time.Duration(at) % width; rest != 0 {
		end = at + T(width-rest)
	}
	entries, ok := w.slots[end]
	if !ok {
		heap.Push(&w.times, end)
		if n := len(w.spare); n > 0 {
			entries = w.spare[n-1]
			w.spare = w.spare[:n-1]
		}
	}
	w.slots[end] = append(entries, item)
	return end, w.times[0] == end && len(w.slots[end]) == 1
}

// Take removes the time slots that have ended by now, and appends their items to out.
func (w *Wheel[T, E]) Take(now T, out []E) []E {
	for len(w.times) > 0 && w.times[0] <= now {
		end := heap.Pop(&w.times).(T)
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

// Next returns the earliest time at which an item is due, or false if no item is waiting.
func (w *Wheel[T, E]) Next() (T, bool) {
	if len(w.times) == 0 {
		return 0, false
	}
	return w.times[0], true
}
