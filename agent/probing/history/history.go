// Package history stores the probe attempts of a node, for "muster probe history" and "muster probe
// tail".
//
// The latest attempts of each probe are in memory (ring.go), together with the probe's total CPU
// time. All attempts also go to an optional file of fixed size that survives agent restarts
// (file.go). Clients can follow new attempts.
//
// The file is a memory-mapped ring of independent blocks of 256 KiB. It survives kill -9, and
// blocks that a power loss has damaged are skipped. Storing an attempt takes 34 to 75 bytes and 178
// ns. Disk space is allocated in advance, because on a full disk a write to a mapped page would
// kill the process. A library such as bbolt would need system calls for each write. Equal outputs
// are stored once per block, not once per file. An index for the whole file would point to blocks
// that have been overwritten.
//
// The coordinator keeps only eight attempts per probe, without their output. If agents always sent
// the output, their traffic to the coordinator would multiply, and most of the output would never
// be read. So "muster probe tail" opens a stream to the agent, as "muster logs" does. The stream
// follows a pod across restarts of its containers. The coordinator closes the stream when the pod
// finishes, moves or is deleted, because the agent of a lost node can't do that.
//
// Each client that follows attempts has a queue of QueueSize attempts on the agent. If the queue is
// full, the oldest attempts are dropped and counted, so a slow client never delays a probe. There
// is no second queue between the agent and the client. Such a queue would only drop the same
// attempts later, and would need its own counter.
package history

import (
	"context"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/feed"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// RingSize is the number of attempts per probe that are kept in memory.
	RingSize = 32
	// MaxOutput limits the stored output of one attempt, in bytes.
	MaxOutput = 1 << 10
	// MaxOutputs limits the total size of all distinct probe outputs in memory, in bytes.
	MaxOutputs = 16 << 20
	// QueueSize limits how many attempts are buffered for each caller of Follow. If the caller is
	// too slow, the oldest attempts are dropped.
	QueueSize = 256
)

// History stores probe attempts. Each probe uses about 1 KiB of memory until Forget is called for
// it. In addition, the outputs of all probes together use up to MaxOutputs bytes, and so do their
// answers. History is safe for concurrent use.
type History struct {
	mu      sync.Mutex
	rings   map[spec.ProbeID]*ring
	outputs outputs
	// answers is a separate table, so that changing answers can't displace outputs.
	answers outputs
	file    *File
	live    feed.Feed[spec.ProbeID, spec.ProbeAttempt]
}

// New returns a History that also writes all attempts to the given file. If the file is nil,
// attempts are kept in memory only.
func New(file *File) *History {
	return &History{
		file: file, rings: map[spec.ProbeID]*ring{},
		outputs: outputs{numbers: map[string]uint32{}}, answers: outputs{numbers: map[string]uint32{}},
	}
}

// Add stores an attempt. Durations are truncated to microseconds and capped at 71 minutes.
func (h *History) Add(id spec.ProbeID, a spec.Attempt) {
	a.Output = a.Output[:min(len(a.Output), MaxOutput)]
	h.mu.Lock()
	defer h.mu.Unlock()
	r := h.rings[id]
	if r == nil {
		r = &ring{}
		h.rings[id] = r
	}
	e := entry{start: a.Start.UnixNano(), took: micros(a.Duration), cpu: micros(a.CPU), lag: micros(a.Lag)}
	e.outcome = packOutcome(&a)
	e.answer = h.answers.intern(a.Answer)
	e.httpStatus = uint16(a.HTTPStatus)
	// Fast path: the output is usually the same as that of the previous attempt, so skip the map
	// lookup.
	if last := r.newest(); last != nil && h.outputs.text(last.output) == a.Output {
		e.output = last.output
		h.outputs.retain(e.output)
	} else {
		e.output = h.outputs.intern(a.Output)
	}
	h.releaseTexts(r.add(e, a.Instance))
	if a.CPU >= 0 {
		r.cpu += a.CPU
		r.measured++
	}
	if h.file != nil {
		h.file.Add(id, &a)
	}
	h.live.Publish(id, spec.ProbeAttempt{ID: id, Attempt: a})
}

func (h *History) releaseTexts(e entry) {
	h.outputs.release(e.output)
	h.answers.release(e.answer)
}

// Follow streams the new attempts of the probes that match, as [feed.Feed.Follow] describes.
func (h *History) Follow(
	ctx context.Context, match func(spec.ProbeID) bool, take func(attempts []spec.ProbeAttempt, dropped uint64) error,
) error {
	return h.live.Follow(ctx, QueueSize, match, take)
}

// Usage returns the total CPU time of a probe's attempts, and the number of these attempts. It
// counts every attempt whose CPU time was measured, even if the attempt is no longer stored.
func (h *History) Usage(id spec.ProbeID) (cpu time.Duration, attempts int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if r := h.rings[id]; r != nil {
		return r.cpu, int(r.measured)
	}
	return 0, 0
}

// Last returns the last n attempts of a probe, oldest first. If fewer than n attempts are in
// memory, it reads the history file.
// The file also contains attempts from before the agent restarted.
func (h *History) Last(id spec.ProbeID, n int) []spec.Attempt {
	recent := h.recent(id, n)
	if h.file == nil || len(recent) >= n {
		return recent
	}
	if all := h.file.Last(id, n); len(all) > len(recent) {
		return all
	}
	return recent
}

// Newest returns a probe's latest attempt in memory, or nil.
func (h *History) Newest(id spec.ProbeID) *spec.Attempt {
	if last := h.recent(id, 1); len(last) > 0 {
		return &last[0]
	}
	return nil
}

func (h *History) recent(id spec.ProbeID, n int) []spec.Attempt {
	h.mu.Lock()
	defer h.mu.Unlock()
	r := h.rings[id]
	if r == nil {
		return nil
	}
	n = min(n, len(r.entries))
	out := make([]spec.Attempt, 0, n)
	for i := len(r.entries) - n; i < len(r.entries); i++ {
		e := r.at(i)
		outcome, result := unpackOutcome(e.outcome)
		out = append(out, spec.Attempt{
			Start: time.Unix(0, e.start), Outcome: outcome, Result: result, Duration: duration(e.took), CPU: duration(e.cpu),
			Lag: duration(e.lag), Instance: r.instances[e.instance], Output: h.outputs.text(e.output), HTTPStatus: int32(e.httpStatus),
			Answer: h.answers.text(e.answer),
		})
	}
	return out
}

// Forget removes a probe from memory. Its attempts remain in the history file.
func (h *History) Forget(id spec.ProbeID) {
	h.mu.Lock()
	defer h.mu.Unlock()
	r := h.rings[id]
	if r == nil {
		return
	}
	for i := range r.entries {
		h.releaseTexts(r.entries[i])
	}
	delete(h.rings, id)
}
