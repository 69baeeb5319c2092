package plan

import (
	"strconv"
	"time"

	"github.com/musterhq/muster/integrations/kubeclient/core"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// LeaseLimit is the age below which a Lease vetoes every deletion. A kubelet renews its Lease
	// every 10.0 to 10.4 s.
	LeaseLimit = 12 * time.Second
	// renewalMargin is how long a renewal may take to be stored. A machine may have died in that
	// time.
	renewalMargin = time.Second
)

// Lease is what the operator has learned about a Node's Lease. The zero value is the state before
// the first reading.
//
// The Lease's own renewTime is by the kubelet's clock, which may be wrong by any amount. So this
// type keeps the earliest and the latest possible time of the last renewal, by the operator's
// clock.
type Lease struct {
	// Renewal identifies the last renewal. It is a valid value for a taint.
	Renewal string

	// earliest is zero if there is no such bound.
	earliest, latest time.Time
	// readTime is when the last request was sent. serverTime is the API server's time in its
	// response.
	readTime, serverTime time.Time
}

// LeaseReading is one response of the API server.
type LeaseReading struct {
	// Object is zero if the Node has no Lease.
	Object core.Lease
	// Sent and Received are by the operator's clock.
	Sent, Received time.Time
	// ServerTime is the response's header Date, in whole seconds. It is zero if the header is
	// missing.
	ServerTime time.Time
}

// Observe returns the state after a further reading.
func (l Lease) Observe(r LeaseReading) Lease {
	renewal := strconv.FormatInt(max(0, r.Object.Spec.RenewTime.UnixMicro()), 10)
	if renewal != l.Renewal {
		l = Lease{Renewal: renewal, earliest: l.readTime, latest: r.Received}
	}
	l.readTime = r.Sent
	l.serverTime = r.ServerTime
	if r.ServerTime.IsZero() {
		l.serverTime = r.Received
		return l
	}
	var written time.Time
	for _, fields := range r.Object.Metadata.ManagedFields {
		written = spec.Later(written, fields.Time)
	}
	if written.IsZero() {
		return l
	}
	// Both times of the API server are rounded down, so their difference is wrong by up to a
	// second. They may also come from two API servers with different clocks. So a second pair of
	// clocks must agree that the Lease is old: the kubelet's and the operator's.
	age := r.ServerTime.Sub(written)
	minAge := min(age-time.Second, r.Sent.Sub(r.Object.Spec.RenewTime))
	l.latest = spec.Earlier(l.latest, r.Received.Add(-max(0, minAge)))
	l.earliest = spec.Later(l.earliest, r.Sent.Add(-age-time.Second))
	return l
}

// isFresh reports whether the Lease may have been younger than LeaseLimit at the last reading.
func (l *Lease) isFresh() bool { return l.readTime.Sub(l.latest) < LeaseLimit }

// wasRenewedAfter reports whether the kubelet has certainly run after t.
func (l *Lease) wasRenewedAfter(t time.Time) bool { return l.earliest.After(t.Add(renewalMargin)) }
