package paths

import (
	"net/netip"
	"time"

	"github.com/musterhq/muster/internal/model/check"
)

// traceState is the state of a trace. The package comment has the diagram.
type traceState int

const (
	// running means that a request was sent to the node, which has not responded yet.
	running traceState = iota
	// finished means that the node has responded, or that traceTimeout has passed. After a timeout,
	// the path has only a message.
	finished
	// refused means that no request was sent. The path has only a message, which says why.
	refused
	// restored means that the path comes from the store. Only the fields started and path are set.
	restored
)

// trace is one measurement of the route from a node to an address. The node's votes for all targets
// in the address's network share it.
//
// These invariants hold:
//   - path is nil if and only if the state is running. Once it is set, it never changes.
//   - handle is set if and only if the state is running or finished. Only such traces are in
//     Tracker.recent.
//   - The time of the path is not before started.
type trace struct {
	state traceState
	// handle identifies the request and its response.
	handle  uint64
	started time.Time
	address string
	network netip.Prefix
	// forComparison is true if the node reaches its target, and traces only so that users can
	// compare its path with that of a failing node. It becomes false when the node itself fails at
	// the traced address.
	forComparison bool
	path          *check.Path
}

// requested reports whether this coordinator has sent a request for the trace.
func (t *trace) requested() bool { return t.state == running || t.state == finished }

// finish ends a running trace with the node's response.
func (t *trace) finish(path check.Path) {
	// The response may come from an outpost, which is an untrusted agent outside of the cluster. So
	// don't accept a time before the request, or another address than the requested one.
	if path.Time.Before(t.started) {
		path.Time = t.started
	}
	path.Address = t.address
	t.state = finished
	t.path = &path
}

// giveUp ends a trace without a response. The message says why.
func (t *trace) giveUp(state traceState, message string) {
	t.state = state
	t.path = &check.Path{Time: t.started, Address: t.address, Message: message}
}

// checkTimeout ends a running trace whose node has not responded in time.
func (t *trace) checkTimeout(now time.Time) {
	if t.state == running && now.Sub(t.started) >= traceTimeout {
		t.giveUp(finished, "the node does not respond")
	}
}

// explains reports whether the trace can show the cause of a failure that began at the given time.
// A trace that started before the failure can't. Neither can a trace that was made for comparison
// and has reached the target.
func (t *trace) explains(failure time.Time) bool {
	showsSuccess := t.forComparison && t.path != nil && t.path.Reached
	return !failure.After(t.started) && !showsSuccess
}

// networkOf returns the /24 or /48 of an address. The address is valid, because the coordinator
// validates all reports.
func networkOf(address string) netip.Prefix {
	ip, _ := netip.ParseAddr(address)
	if ip.Unmap().Is4() {
		return netip.PrefixFrom(ip.Unmap(), 24).Masked()
	}
	return netip.PrefixFrom(ip, 48).Masked()
}
