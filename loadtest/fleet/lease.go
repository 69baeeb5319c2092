package fleet

import (
	"sync"
	"time"

	"github.com/musterhq/muster/internal/fence"
)

// stopLead is how long before their deadline fenced pods get the stop signal.
const stopLead = fence.KillLead + fence.MaxTermLead

// simulatedLease is the lease of a node that always has one fenced pod. A real fence.Holder decides which acknowledgements count. The
// lease counts as expired when that pod would get its stop signal.
type simulatedLease struct {
	// origin is the zero of the holder's clock.
	origin time.Time

	mu     sync.Mutex
	holder *fence.Holder
	// sessions is the latest session number. It is initialized from the current time, so that it is higher than the numbers that
	// earlier tests used for this node.
	sessions int64
	// expiries counts how often expired has become true.
	expired  bool
	expiries int
	// renewed is the time at which the latest acknowledged renewal was sent. gap is the longest time from sending one
	// renewal until the acknowledgement of the next. The first acknowledgement after markOutage does not count for gap.
	renewed time.Time
	gap     time.Duration
	// outage is the time of the last call of markOutage. first is when the first renewal that was sent after that call
	// was acknowledged. synced is when a full sync arrived after that call.
	outage, first, synced time.Time
}

func newSimulatedLease() *simulatedLease {
	return &simulatedLease{origin: time.Now(), holder: fence.NewHolder(), sessions: time.Now().UnixMilli()}
}

func (l *simulatedLease) Hello() (int64, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.sessions++
	l.holder.Begin(l.sessions)
	return l.sessions, nil
}

// fullSync notes that all assignments of a session have arrived.
func (l *simulatedLease) fullSync(session int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.holder.Assign(session, true, []fence.Binding{{}})
	l.synced = time.Now()
}

func (l *simulatedLease) Sent(session int64, n uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.holder.Sent(session, n, time.Since(l.origin))
}

func (l *simulatedLease) Acked(session int64, n uint64, ttl time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.checkLocked()
	if len(l.holder.Acked(session, n, ttl)) == 0 {
		return
	}
	sent := l.origin.Add(l.checkLocked() - ttl)
	if l.first.IsZero() && sent.After(l.outage) {
		l.first = time.Now()
	} else {
		l.gap = max(l.gap, time.Since(l.renewed))
	}
	l.renewed = sent
}

func (l *simulatedLease) Longest() time.Duration { return 0 }

// checkLocked counts a new expiry, and returns the pod's deadline.
func (l *simulatedLease) checkLocked() time.Duration {
	deadline, started := l.holder.Deadline(fence.Binding{})
	expired := started && time.Since(l.origin) > deadline-stopLead
	if expired && !l.expired {
		l.expiries++
	}
	l.expired = expired
	return deadline
}

// takeExpiries returns how often the lease has expired since the previous call.
func (l *simulatedLease) takeExpiries() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.checkLocked()
	n := l.expiries
	l.expiries = 0
	return n
}

// takeGap returns l.gap and resets it. If the last acknowledged renewal is older than l.gap, it returns that age
// instead.
func (l *simulatedLease) takeGap() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	gap := max(l.gap, time.Since(l.renewed))
	l.gap = 0
	return gap
}

// markOutage records the start of an outage. From now on, the method back ignores all earlier renewals and syncs.
func (l *simulatedLease) markOutage() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.outage = time.Now()
	l.first, l.synced = time.Time{}, time.Time{}
	l.gap = max(l.gap, time.Since(l.renewed))
}

// back returns when the lease was first renewed after markOutage, and when a full sync arrived. Each is zero until then.
func (l *simulatedLease) back() (renewed, synced time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.first, l.synced
}
