// Package deadline keeps one deadline for each key, and finds the due keys without a scan of the
// others. It has no clock, I/O or goroutines.
package deadline

import (
	"container/heap"
	"time"
)

// Queue has keys with their deadlines in wall time. The zero value is empty. It is not safe for
// concurrent use.
type Queue[K comparable] struct {
	entries map[K]*entry[K]
	order   order[K]
}

type entry[K comparable] struct {
	key      K
	deadline time.Time
	// index is the entry's position in Queue.order.
	index int
}

// Set replaces the deadline of a key. The zero time removes the key.
func (q *Queue[K]) Set(key K, deadline time.Time) {
	deadline = deadline.Round(0)
	switch e := q.entries[key]; {
	case e != nil && deadline.IsZero():
		heap.Remove(&q.order, e.index)
		delete(q.entries, key)
	case e != nil:
		e.deadline = deadline
		heap.Fix(&q.order, e.index)
	case !deadline.IsZero():
		if q.entries == nil {
			q.entries = map[K]*entry[K]{}
		}
		e = &entry[K]{key: key, deadline: deadline}
		q.entries[key] = e
		heap.Push(&q.order, e)
	}
}

// Get returns the deadline of a key, or zero.
func (q *Queue[K]) Get(key K) time.Time {
	if e := q.entries[key]; e != nil {
		return e.deadline
	}
	return time.Time{}
}

// TakeDue removes and returns the keys whose deadline is now or earlier, earliest first.
func (q *Queue[K]) TakeDue(now time.Time) (due []K) {
	for len(q.order) > 0 && !q.order[0].deadline.After(now) {
		key := q.order[0].key
		q.Set(key, time.Time{})
		due = append(due, key)
	}
	return due
}

// Next returns the earliest of the times that are not before now, or zero if there is none.
func Next(now time.Time, times ...time.Time) (next time.Time) {
	for _, t := range times {
		isEarliest := next.IsZero() || t.Before(next)
		if isEarliest && !t.Before(now) {
			next = t
		}
	}
	return next
}

// order implements heap.Interface.
type order[K comparable] []*entry[K]

func (o *order[K]) Len() int { return len(*o) }

func (o *order[K]) Less(i, j int) bool { return (*o)[i].deadline.Before((*o)[j].deadline) }

func (o *order[K]) Swap(i, j int) {
	entries := *o
	entries[i], entries[j] = entries[j], entries[i]
	entries[i].index = i
	entries[j].index = j
}

func (o *order[K]) Push(value any) {
	e := value.(*entry[K])
	e.index = len(*o)
	*o = append(*o, e)
}

func (o *order[K]) Pop() any {
	last := len(*o) - 1
	e := (*o)[last]
	(*o)[last] = nil
	*o = (*o)[:last]
	return e
}
