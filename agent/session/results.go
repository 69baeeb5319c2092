package session

import (
	"slices"
	"sync"

	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// maxQueuedAttempts limits the number of unsent probe attempts. If the queue is full, the
	// oldest attempts are dropped and counted.
	maxQueuedAttempts = 16384
	// maxChanges is the number of probe verdicts at which a message is full. Each verdict has less
	// than 3 KiB of text, so the message stays below the coordinator's limit of 4 MiB.
	maxChanges = 1000
)

type observed struct {
	id spec.ProbeID
	a  spec.Attempt
}

// Results queues probe attempts and verdicts until a session sends them. It is safe for concurrent
// use.
type Results struct {
	// changed is notified when there is something to send that can't wait for the next lease
	// renewal.
	changed chan struct{}

	mu sync.Mutex
	// attempts is a ring buffer. Its oldest element is at the index head.
	attempts []observed
	head     int
	dropped  uint64
	// verdicts has the unsent states of each probe, oldest first.
	verdicts map[spec.ProbeID][]spec.ProbeState
	// urgent is true from a change of a verdict until a session has taken all verdicts.
	urgent bool
}

// NewResults returns an empty queue.
func NewResults() *Results {
	return &Results{changed: make(chan struct{}, 1), verdicts: map[spec.ProbeID][]spec.ProbeState{}}
}

// AddAttempt queues an attempt without blocking. If the queue is full, the oldest attempt is
// removed and counted as dropped.
func (r *Results) AddAttempt(id spec.ProbeID, a spec.Attempt) {
	r.mu.Lock()
	defer r.mu.Unlock()
	// Drop the attempt's output. The coordinator gets a probe's output only together with a
	// verdict.
	a.Output = ""
	a.Answer = ""
	if len(r.attempts) < maxQueuedAttempts {
		r.attempts = append(r.attempts, observed{id, a})
		return
	}
	r.attempts[r.head] = observed{id, a}
	r.head = (r.head + 1) % maxQueuedAttempts
	r.dropped++
}

// SetState queues the new state of a probe without blocking. The queue keeps each probe's last
// spec.MaxVerdictChanges verdicts, so the changes during an outage of the coordinator are not lost.
func (r *Results) SetState(s spec.ProbeState) {
	r.mu.Lock()
	r.verdicts[s.ID] = appendState(r.verdicts[s.ID], s)
	r.urgent = true
	r.mu.Unlock()
	wake.Notify(r.changed)
}

// appendState adds s to the unsent states of its probe. It replaces a state with the same verdict
// and time. If there are too many, it drops the oldest.
func appendState(states []spec.ProbeState, s spec.ProbeState) []spec.ProbeState {
	states = slices.DeleteFunc(states, func(old spec.ProbeState) bool { return old.Verdict == s.Verdict && old.Since.Equal(s.Since) })
	return append(states[max(0, len(states)+1-spec.MaxVerdictChanges):], s)
}

// resync queues the current states that the function states returns, because the leader needs them
// again. It keeps the states that are still unsent, even those of containers that have finished.
func (r *Results) resync(states func() []spec.ProbeState) {
	r.mu.Lock()
	unsent := r.verdicts
	r.verdicts = map[spec.ProbeID][]spec.ProbeState{}
	r.mu.Unlock()
	// Call states without holding r.mu, to avoid a deadlock. states takes the prober's lock, and
	// the prober holds that lock when it calls SetState, which takes r.mu.
	all := states()
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, s := range all {
		// If SetState has queued a state for this probe while r.mu was unlocked, that state is
		// newer than s. Skip s in that case.
		if len(r.verdicts[s.ID]) == 0 {
			unsent[s.ID] = appendState(unsent[s.ID], s)
		}
	}
	for id, older := range unsent {
		r.verdicts[id] = append(older, r.verdicts[id]...)
	}
}

// queued returns the number of unsent attempts.
func (r *Results) queued() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.attempts)
}

// needsSession reports whether a verdict has changed since a session last sent all verdicts. This
// includes the verdicts that takeVerdicts has returned, because a verdict usually changes its pod's
// status, and only a session sends statuses.
func (r *Results) needsSession() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.urgent
}

// takeVerdicts removes up to n unsent states from the queue, and returns them in chronological
// order for each probe. The result more is true if others remain.
func (r *Results) takeVerdicts(n int) (taken []spec.ProbeState, more bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for id, states := range r.verdicts {
		if len(taken)+len(states) > n {
			return taken, true
		}
		taken = append(taken, states...)
		delete(r.verdicts, id)
	}
	return taken, false
}

// putBack queues the result of takeVerdicts again, before the states that were queued since.
func (r *Results) putBack(taken []spec.ProbeState) {
	r.mu.Lock()
	defer r.mu.Unlock()
	older := map[spec.ProbeID][]spec.ProbeState{}
	for _, s := range taken {
		older[s.ID] = appendState(older[s.ID], s)
	}
	for id, states := range older {
		for _, s := range r.verdicts[id] {
			states = appendState(states, s)
		}
		r.verdicts[id] = states
	}
}

// batch moves the queued probe attempts into a message. If the parameter verdicts is true, it also
// moves the queued verdicts. It drops the results of pods that are no longer assigned, and returns
// nil if there is nothing to send.
func (o *connection) batch(verdicts bool) *agentv1.ResultBatch {
	o.mu.Lock()
	defer o.mu.Unlock()
	if !o.synced {
		return nil
	}
	r := o.deps.Results
	r.mu.Lock()
	defer r.mu.Unlock()
	var out wire.Results
	for i := range r.attempts {
		at := &r.attempts[(r.head+i)%len(r.attempts)]
		if h, ok := o.handles[at.id]; ok {
			out.Results = append(out.Results, wire.HandleAttempt{Handle: h, Attempt: at.a})
		}
	}
	r.attempts = r.attempts[:0]
	r.head = 0
	if verdicts {
		for id, states := range r.verdicts {
			if len(out.Changes) >= maxChanges {
				break
			}
			h, ok := o.handles[id]
			switch stored := o.storedVerdicts[h]; {
			case stored != 0 && len(states) == 1 && passes(&states[0]) && stored == wire.VerdictDigest(&states[0]):
				out.Unchanged = append(out.Unchanged, h)
				out.RunLengths = append(out.RunLengths, states[0].RunLength)
			case ok:
				for _, s := range states {
					out.Changes = append(out.Changes, wire.HandleState{Handle: h, State: s})
				}
			}
			delete(o.storedVerdicts, h)
			delete(r.verdicts, id)
		}
		r.urgent = r.urgent && len(r.verdicts) > 0
	}
	if len(out.Results)+len(out.Changes)+len(out.Unchanged) == 0 {
		return nil
	}
	out.Dropped = r.dropped
	r.dropped = 0
	return wire.ResultsToProto(&out)
}

// passes reports whether a probe is in one of two cases: it has no attempt yet, or both its verdict
// and its latest attempt are successes.
// If the coordinator already has the verdict of such a probe, the agent reports only "unchanged".
// The state of any other probe is always sent in full, because users need the output of its latest
// attempt.
func passes(s *spec.ProbeState) bool {
	if s.Last == nil {
		return true
	}
	return s.Verdict == spec.ResultSuccess && s.Last.Result == spec.ResultSuccess
}
