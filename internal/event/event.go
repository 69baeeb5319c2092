// Package event creates, deduplicates and rate-limits Event objects for agents and the coordinator.
// Producers call [Recorder.Record]. One consumer calls [Recorder.Next] and stores or forwards the
// events.
//
// Occurrences with the same object, type, reason and message become one Event with a count. The
// first occurrence is delivered immediately, and updates at most once per minute.
//
// The limits follow rule 12.2 of docs/reference/probes.md:
//   - After 10 events in 10 minutes that differ only in their message, further ones are combined
//     into one Event.
//   - Each object may have a burst of 25 new Events of each type, and then one every 5 minutes.
//   - The cache is limited to 4,096 Events and 4,096 objects. The count of an evicted Event
//     restarts at 1.
//
// Events over a limit are dropped, so consumers must not rely on receiving every event.
package event

import (
	"cmp"
	"context"
	"fmt"
	"hash/fnv"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

// Limits of a Recorder.
const (
	// WriteEvery is the minimum time between two updates that Recorder.Next returns for the same
	// Event.
	WriteEvery = time.Minute
	// SimilarMax is the number of similar events that are kept separate within SimilarWindow.
	// Further ones are combined into one Event. Events are similar if they differ only in their
	// message.
	SimilarMax    = 10
	SimilarWindow = 10 * time.Minute
	// Burst is the number of new Events of one type that one object may get at once.
	Burst = 25
	// Refill sets the rate limit for an object that has used up its Burst: one new Event per
	// Refill.
	Refill = 5 * time.Minute
	// MaxEvents is the maximum number of cached Events. It also limits the number of objects whose
	// event rate is tracked.
	MaxEvents = 4096
	// MaxMessage bounds a message, in bytes.
	MaxMessage = 1024

	combined = "(combined from similar events): "
)

// Recorder deduplicates and queues events. It is safe for concurrent use.
type Recorder struct {
	source, node string
	wake         chan struct{}

	mu      sync.Mutex
	events  map[key]*entry
	objects map[spec.ObjectRef]*objectLimiter
	// fresh lists the events that Next has never returned, oldest first.
	fresh []*entry
	// repeated contains the events that Recorder.Next has already returned, and that have occurred
	// again since then.
	repeated map[*entry]struct{}
}

type key struct {
	ref                   spec.ObjectRef
	kind, reason, message string
}

type entry struct {
	key       key
	event     spec.Event
	delivered time.Time
	// dirty is true if the event is new, or has changed since Recorder.Next last returned it.
	dirty bool
}

// objectLimiter is the rate limiter for the events of one type about one API object. All containers
// of a pod share one limiter.
type objectLimiter struct {
	tokens   float64
	filled   time.Time
	messages []seen
}

type seen struct {
	reason, message string
	last            time.Time
}

// New returns a Recorder for the given source, which is "agent" or "coordinator". The coordinator
// passes an empty node name.
func New(source, node string) *Recorder {
	return &Recorder{
		source: source, node: node, wake: make(chan struct{}, 1), events: map[key]*entry{},
		repeated: map[*entry]struct{}{}, objects: map[spec.ObjectRef]*objectLimiter{},
	}
}

// Record records an occurrence of an event at the current time. The argument kind is "Normal" or
// "Warning". Record never blocks.
func (r *Recorder) Record(ref spec.ObjectRef, kind, reason, message string) {
	now := time.Now()
	message = strings.ToValidUTF8(message[:min(len(message), MaxMessage)], "\uFFFD")
	r.mu.Lock()
	defer r.mu.Unlock()
	k := key{ref, kind, reason, message}
	o := r.objectLocked(ref, kind, now)
	if o.shouldCombine(reason, message, now) {
		k.message = combined
		message = combined + message
	}
	e := r.events[k]
	if e == nil {
		if !o.take(now) {
			return
		}
		r.evictLocked()
		e = &entry{key: k, event: r.newEvent(k, now)}
		r.events[k] = e
		r.fresh = append(r.fresh, e)
	} else {
		e.event.Count++
		if !e.dirty {
			r.repeated[e] = struct{}{}
		}
	}
	e.event.Message, e.event.LastTime = message, now.Round(0)
	if !e.dirty {
		e.dirty = true
		wake.Notify(r.wake)
	}
}

// Next blocks until there are events to deliver, and returns at most n of them. New events come
// first, oldest first. An event that occurs again is returned again, at most once per WriteEvery.
// Next must not be called concurrently.
func (r *Recorder) Next(ctx context.Context, n int) ([]spec.Event, error) {
	for {
		events, next := r.take(n)
		if len(events) > 0 {
			return events, nil
		}
		var timer <-chan time.Time
		if !next.IsZero() {
			timer = time.After(time.Until(next))
		}
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-r.wake:
		case <-timer:
		}
	}
}

// take returns up to n events that are due for delivery. If no event is due, it returns the time at
// which the next event will be due. That time is zero if no event is pending.
func (r *Recorder) take(n int) (events []spec.Event, next time.Time) {
	now := time.Now()
	r.mu.Lock()
	defer r.mu.Unlock()
	for len(r.fresh) > 0 && len(events) < n {
		e := r.fresh[0]
		r.fresh = r.fresh[1:]
		e.delivered, e.dirty = now, false
		events = append(events, e.event)
	}
	if len(events) > 0 {
		return events, time.Time{}
	}
	for e := range r.repeated {
		due := e.delivered.Add(WriteEvery)
		switch {
		case now.Before(due):
			if next.IsZero() || due.Before(next) {
				next = due
			}
		case len(events) < n:
			e.delivered, e.dirty = now, false
			delete(r.repeated, e)
			events = append(events, e.event)
		}
	}
	return events, next
}

func (r *Recorder) newEvent(k key, now time.Time) spec.Event {
	h := fnv.New64a()
	fmt.Fprintf(h, "%q %d", []string{r.source, r.node, k.ref.Kind, k.ref.UID, k.ref.FieldPath, k.kind, k.reason, k.message}, now.UnixNano())
	namespace := cmp.Or(k.ref.Namespace, "default")
	at := now.Round(0)
	return spec.Event{
		Meta: spec.Meta{Namespace: namespace, Name: fmt.Sprintf("%s.%016x", k.ref.Name, h.Sum64()), CreateTime: at},
		Type: k.kind, Reason: k.reason, Involved: k.ref, Count: 1, FirstTime: at, Source: r.source, Node: r.node,
	}
}

// evictLocked removes one eighth of the events if the cache is full. It chooses the events that
// occurred least recently.
func (r *Recorder) evictLocked() {
	if len(r.events) < MaxEvents {
		return
	}
	all := slices.SortedFunc(maps.Values(r.events), func(a, b *entry) int { return a.event.LastTime.Compare(b.event.LastTime) })
	gone := map[*entry]bool{}
	for _, e := range all[:MaxEvents/8] {
		delete(r.events, e.key)
		delete(r.repeated, e)
		gone[e] = true
	}
	r.fresh = slices.DeleteFunc(r.fresh, func(e *entry) bool { return gone[e] })
}

func (r *Recorder) objectLocked(ref spec.ObjectRef, kind string, now time.Time) *objectLimiter {
	// Build the limiter's key from ref. FieldPath names a container, so overwrite it: all
	// containers of a pod then share one limit. Store the event type there, so that Normal events
	// can't use up the limit for Warnings.
	ref.FieldPath = kind
	o := r.objects[ref]
	if o != nil {
		return o
	}
	if len(r.objects) >= MaxEvents {
		// Too many objects are tracked, so forget one. Forgetting an object resets its rate limit.
		// Therefore sample a few objects, and choose the one that is furthest from its limit.
		var pick spec.ObjectRef
		most, tries := -1.0, 0
		for k, v := range r.objects {
			v.refill(now)
			if v.tokens > most {
				pick, most = k, v.tokens
			}
			tries++
			if tries == 8 {
				break
			}
		}
		delete(r.objects, pick)
	}
	o = &objectLimiter{tokens: Burst, filled: now}
	r.objects[ref] = o
	return o
}

func (o *objectLimiter) refill(now time.Time) {
	o.tokens = min(Burst, o.tokens+float64(now.Sub(o.filled))/float64(Refill))
	o.filled = now
}

func (o *objectLimiter) take(now time.Time) bool {
	o.refill(now)
	if o.tokens < 1 {
		return false
	}
	o.tokens--
	return true
}

// shouldCombine reports whether an event must be combined with similar events. This is the case if
// the object recently had SimilarMax other messages with the same event type and reason. If the
// result is false, the message is remembered for later calls.
func (o *objectLimiter) shouldCombine(reason, message string, now time.Time) bool {
	o.messages = slices.DeleteFunc(o.messages, func(s seen) bool { return now.Sub(s.last) > SimilarWindow })
	similar := 0
	for i, s := range o.messages {
		if s.reason != reason {
			continue
		}
		if s.message == message {
			o.messages[i].last = now
			return false
		}
		similar++
	}
	if similar >= SimilarMax {
		return true
	}
	o.messages = append(o.messages, seen{reason, message, now})
	return false
}
