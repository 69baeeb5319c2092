package fence

import (
	"maps"
	"time"
)

// Binding identifies one placement of a pod on a node.
type Binding struct {
	UID   string
	Epoch int64
}

// Holder is the agent's side of the lease. It keeps a deadline for each fenced pod, which is a pod
// that must be killed when the lease expires. Each acknowledged renewal extends the deadlines of
// the pods that the coordinator has assigned in the current session.
//
// A pod that was killed at its deadline may restart only in a newer session. The caller must
// enforce this rule.
type Holder struct {
	session int64
	// sent maps the number of each unacknowledged renewal to the time at which the renewal was
	// sent.
	sent map[uint64]time.Duration
	// synced is true once the coordinator has sent the complete list of the node's pods in this
	// session.
	synced   bool
	bindings map[Binding]*deadline
}

type deadline struct {
	at time.Duration
	// session is the number of the last session in which the coordinator assigned the pod. It is 0
	// after Withdraw.
	session int64
}

// maxUnacked limits how many unacknowledged lease renewals a Holder remembers. Acknowledgements of
// older renewals are ignored.
const maxUnacked = 1024

// NewHolder returns a Holder without pods.
func NewHolder() *Holder {
	return &Holder{sent: map[uint64]time.Duration{}, bindings: map[Binding]*deadline{}}
}

// Begin starts a session. Messages of other sessions are ignored from now on.
func (h *Holder) Begin(session int64) {
	h.session, h.synced = session, false
	clear(h.sent)
}

// Sent records the send time of renewal n. It must be called before the renewal is sent.
func (h *Holder) Sent(session int64, n uint64, now time.Duration) {
	if session != h.session {
		return
	}
	if len(h.sent) >= maxUnacked {
		maps.DeleteFunc(h.sent, func(k uint64, _ time.Duration) bool { return k+maxUnacked <= n })
	}
	h.sent[n] = now
}

// Acked handles the acknowledgement of renewal n. It updates the deadline of every pod that the
// coordinator has assigned in this session.
// The new deadline is the time at which the renewal was sent, plus ttl. Acked returns the pods
// whose deadline changed.
func (h *Holder) Acked(session int64, n uint64, ttl time.Duration) []Binding {
	at, ok := h.sent[n]
	if session != h.session || !ok {
		return nil
	}
	// Forget the earlier renewals too, so that their late acknowledgements are ignored.
	for k := range h.sent {
		if k <= n {
			delete(h.sent, k)
		}
	}
	if !h.synced {
		return nil
	}
	var moved []Binding
	for b, d := range h.bindings {
		if d.session != session {
			continue
		}
		if at+ttl != d.at {
			d.at = at + ttl
			moved = append(moved, b)
		}
	}
	return moved
}

// Assign records that the coordinator has assigned the given pods to this node in this session.
// Pass only pods that depend on the lease.
// The parameter full is true if the coordinator has sent its complete list, and not an update.
func (h *Holder) Assign(session int64, full bool, bindings []Binding) {
	if session != h.session {
		return
	}
	for _, b := range bindings {
		d := h.bindings[b]
		if d == nil {
			d = &deadline{}
			h.bindings[b] = d
		}
		d.session = h.session
	}
	h.synced = h.synced || full
}

// Withdraw records that the coordinator no longer assigns the pod b to this node. The pod's
// deadline is not extended again.
func (h *Holder) Withdraw(session int64, b Binding) {
	if d := h.bindings[b]; d != nil && session == h.session {
		d.session = 0
	}
}

// Unassigned returns the pods in h that the coordinator has not assigned to this node in this
// session. It returns nil until the coordinator has sent the complete list of the node's pods.
func (h *Holder) Unassigned() []Binding {
	if !h.synced {
		return nil
	}
	var all []Binding
	for b, d := range h.bindings {
		if d.session != h.session {
			all = append(all, b)
		}
	}
	return all
}

// Forget removes the pod b from h. Call it after all processes of the pod have exited.
func (h *Holder) Forget(b Binding) { delete(h.bindings, b) }

// Deadline returns the monotonic clock reading until which a pod may run. It returns false if the
// pod has no deadline yet and must not run.
func (h *Holder) Deadline(b Binding) (time.Duration, bool) {
	d := h.bindings[b]
	if d == nil || d.at == 0 {
		return 0, false
	}
	return d.at, true
}

// Assigned reports whether the coordinator has assigned b in this session. It returns false until
// the complete list of assignments has arrived. The pod may start only if the result is true.
func (h *Holder) Assigned(b Binding) bool {
	d := h.bindings[b]
	return d != nil && h.synced && d.session == h.session
}

// MaxRemaining returns the time left until the lease deadlines of all pods have passed.
func (h *Holder) MaxRemaining(now time.Duration) time.Duration {
	var longest time.Duration
	for _, d := range h.bindings {
		longest = max(longest, d.at-now)
	}
	return longest
}

// Adopt adds a pod that is already running, with its existing deadline. The deadline is extended
// only after the coordinator has assigned the pod again.
func (h *Holder) Adopt(b Binding, at time.Duration) {
	d := h.bindings[b]
	if d == nil {
		d = &deadline{}
		h.bindings[b] = d
	}
	d.at = max(d.at, at)
}
