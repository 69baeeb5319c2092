package fleet

import (
	"sync"
	"time"

	"github.com/musterhq/muster/internal/fence"
)

// stopLead is how long before the end of a node's lease its fenced pods get the stop signal. Fenced
// pods must never run twice, so they must be dead when the lease ends.
const stopLead = fence.KillLead + fence.MaxTermLead

// simulatedLease is the lease of a simulated node. It pretends that the node always has one fenced
// pod, which is a pod that must stop before the lease ends. A real fence.Holder decides which of
// the coordinator's acknowledgements extend the lease. The test treats the lease as expired from
// the moment at which the pod would get its stop signal.
type simulatedLease struct {
	// origin is the reference time for the field holder, which gets and returns all times as
	// durations since origin.
	origin time.Time

	mu     sync.Mutex
	holder *fence.Holder
	// sessions is the latest session number. It is initialized from the current time, so that it is
	// higher than the numbers that earlier tests used for this node.
	sessions int64
	// expired is true if the lease was expired at the last call of checkLocked. expiries counts how
	// often that field has changed from false to true.
	expired  bool
	expiries int
	// renewed is the time at which the latest acknowledged renewal was sent. gap is the longest
	// time from sending one renewal until the acknowledgement of the next. The wait for the first
	// acknowledgement after markOutage is left out of gap, because that wait includes the outage.
	renewed time.Time
	gap     time.Duration
	// outage is the time of the last call of markOutage. The other two fields show the recovery,
	// and are zero until their event happens. first is the time of the first acknowledgement for a
	// renewal that was sent after that call. synced is the time at which the agent received the
	// full list of its pods after that call.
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

// fullSync records that the agent has received the full list of its pods in the given session.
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

// checkLocked updates l.expired, and increments l.expiries if the lease has newly expired. It
// returns the deadline of the lease, as a duration since l.origin.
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

// takeGap returns the longest time without an acknowledged renewal since the previous call. This
// includes the current gap, which is the age of the last acknowledged renewal.
func (l *simulatedLease) takeGap() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	gap := max(l.gap, time.Since(l.renewed))
	l.gap = 0
	return gap
}

// markOutage records the start of an outage of the coordinator. The method simulatedLease.back then
// reports only the events that happen after this call.
func (l *simulatedLease) markOutage() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.outage = time.Now()
	l.first, l.synced = time.Time{}, time.Time{}
	l.gap = max(l.gap, time.Since(l.renewed))
}

// back reports how the agent has recovered since the last call of markOutage. The result renewed is
// when the lease was first renewed. The result synced is when the agent received the full list of
// its pods. Each time is zero until its event has happened.
func (l *simulatedLease) back() (renewed, synced time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.first, l.synced
}
