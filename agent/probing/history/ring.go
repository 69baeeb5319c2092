package history

import (
	"math"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// entry is the compact form of an attempt. Durations are stored in microseconds, and strings are
// replaced with numbers. An entry has no pointers, so the garbage collector does not scan it. This
// matters because 10,000 probes need 320,000 entries.
type entry struct {
	start          int64 // nanoseconds since 1970
	took, cpu, lag uint32
	output, answer uint32
	httpStatus     uint16
	outcome        uint8 // see packOutcome
	instance       uint8 // index into ring.instances
}

// packOutcome encodes an attempt's outcome and result in one byte.
func packOutcome(a *spec.Attempt) uint8 { return uint8(a.Outcome) | uint8(a.Result)<<4 }

func unpackOutcome(b uint8) (spec.Outcome, spec.Result) {
	return spec.Outcome(b & 15), spec.Result(b >> 4)
}

// absent encodes a duration that was not measured.
const absent = math.MaxUint32

func micros(d time.Duration) uint32 {
	if d < 0 {
		return absent
	}
	return uint32(min(d.Microseconds(), absent-1))
}

func duration(us uint32) time.Duration {
	if us == absent {
		return -1
	}
	return time.Duration(us) * time.Microsecond
}

// ring is a ring buffer of one probe's latest attempts.
type ring struct {
	// entries grows until its length is RingSize. From then on, entries[next] is the oldest entry.
	entries []entry
	// instances lists the instance IDs that entries refer to, oldest first.
	instances []string
	// cpu is the total CPU time of the probe's attempts, including those that were overwritten.
	cpu time.Duration
	// measured is the number of attempts whose CPU time was known and added to cpu.
	measured uint32
	next     uint8
}

// at returns the i-th oldest entry, counting from 0.
func (r *ring) at(i int) *entry { return &r.entries[(int(r.next)+i)%len(r.entries)] }

func (r *ring) newest() *entry {
	if len(r.entries) == 0 {
		return nil
	}
	return r.at(len(r.entries) - 1)
}

// add appends a probe attempt. If the ring is full, add overwrites the oldest attempt. It returns
// the overwritten attempt, so that the caller can free its texts.
func (r *ring) add(e entry, instance string) (evicted entry) {
	if n := len(r.instances); n == 0 || r.instances[n-1] != instance {
		r.instances = append(r.instances, instance)
	}
	e.instance = uint8(len(r.instances) - 1)
	if len(r.entries) < RingSize {
		if len(r.entries) == cap(r.entries) { // grow gradually, so that a new probe uses little memory
			r.entries = append(make([]entry, 0, min(max(2*cap(r.entries), 4), RingSize)), r.entries...)
		}
		r.entries = append(r.entries, e)
	} else {
		evicted = r.entries[r.next]
		r.entries[r.next] = e
		r.next = (r.next + 1) % RingSize
	}
	r.trim()
	return evicted
}

// trim removes the old instance IDs that no entry refers to any more.
func (r *ring) trim() {
	unused := r.at(0).instance
	if unused == 0 {
		return
	}
	r.instances = append(r.instances[:0], r.instances[unused:]...)
	for i := range r.entries {
		r.entries[i].instance -= unused
	}
}

// outputs is a reference-counted table that stores each distinct probe output once.
type outputs struct {
	numbers map[string]uint32
	slots   []slot
	free    []uint32
	bytes   int
}

type slot struct {
	text string
	uses int
}

// Each stored probe output is identified by a number, starting at firstSlot. The number noOutput
// stands for an empty output. The number lostOutput stands for an output that was dropped for lack
// of space.
const (
	noOutput, lostOutput uint32 = 0, 1
	firstSlot            uint32 = 2
)

// LostOutput is shown in place of a probe's output that was dropped for lack of space.
const LostOutput = "(not kept: this node's storage for probe output is full)"

func (o *outputs) intern(text string) uint32 {
	if text == "" {
		return noOutput
	}
	if n, ok := o.numbers[text]; ok {
		o.slots[n-firstSlot].uses++
		return n
	}
	if o.bytes+len(text) > MaxOutputs {
		return lostOutput
	}
	o.bytes += len(text)
	var n uint32
	if last := len(o.free) - 1; last >= 0 {
		n = o.free[last]
		o.free = o.free[:last]
		o.slots[n-firstSlot] = slot{text: text, uses: 1}
	} else {
		n = uint32(len(o.slots)) + firstSlot
		o.slots = append(o.slots, slot{text: text, uses: 1})
	}
	o.numbers[text] = n
	return n
}

// retain increments the reference count of the probe output with the number n.
func (o *outputs) retain(n uint32) {
	if n >= firstSlot {
		o.slots[n-firstSlot].uses++
	}
}

func (o *outputs) release(n uint32) {
	if n < firstSlot {
		return
	}
	s := &o.slots[n-firstSlot]
	s.uses--
	if s.uses > 0 {
		return
	}
	delete(o.numbers, s.text)
	o.bytes -= len(s.text)
	*s = slot{}
	o.free = append(o.free, n)
}

func (o *outputs) text(n uint32) string {
	switch n {
	case noOutput:
		return ""
	case lostOutput:
		return LostOutput
	}
	return o.slots[n-firstSlot].text
}
