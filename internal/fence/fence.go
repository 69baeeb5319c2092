// Package fence is the part of muster that a single-instance pod's safety rests on, as step machines without a clock, a
// goroutine or any IO: facts and the time go in, what to do comes out. Owner is the coordinator's side of one node's
// lease, Sealer the leader's, Holder the agent's, Supervisor the executor's. docs/failover.md has the protocol. The tests
// play all of them against each other in a model of one coordinator and its nodes.
//
// Times are readings of a clock that only goes forward, as durations since any moment: those of one machine's life are
// all of one clock, and no reading is ever compared with another machine's.
package fence

import (
	"errors"
	"fmt"
	"time"
)

// Bounds and defaults of the lease.
const (
	// DefaultTTL is T, how long an acknowledged renewal lasts, from when it was sent.
	DefaultTTL     = 10 * time.Second
	MinTTL, MaxTTL = 3 * time.Second, 10 * time.Minute
	// KillLead is K, how long before its deadline a pod is killed.
	KillLead = 500 * time.Millisecond
	// ShutdownTTL is the T that an orderly stop of a lone coordinator leaves behind.
	ShutdownTTL = 2 * time.Minute
	// QuarantineWindow is the time within which two seals that re-opens have undone make the third a bar; QuarantineGrace is how long
	// after its wait a barred node is still kept out, for the moves.
	QuarantineWindow, QuarantineGrace = 2 * time.Minute, 5 * time.Second
	// MinRebootTime is the least time between the last renewal of one boot and the first session of the next one. An agent that renewed more
	// recently still lives, and the newcomer is a copy of its whole machine.
	MinRebootTime = 3 * time.Second
)

// Margin is M: what different clock rates, up to 10 %, can make of a T, and a pause of a hypervisor up to a third of it.
func Margin(ttl time.Duration) time.Duration { return max(time.Second, ttl/5) }

// RenewInterval is how often an agent renews.
func RenewInterval(ttl time.Duration) time.Duration { return min(time.Second, ttl/5) }

// CheckTTL refuses a T out of bounds.
func CheckTTL(ttl time.Duration) error {
	if ttl < MinTTL || ttl > MaxTTL {
		return fmt.Errorf("lease TTL: %v, must be %v to %v", ttl, MinTTL, MaxTTL)
	}
	return nil
}

// State is where a lease stands.
type State string

// The states of a lease.
const (
	Open    State = "open"
	Sealing State = "sealing"
	Sealed  State = "sealed"
)

// Incarnation is one agent's data directory during one boot of its machine.
type Incarnation struct {
	// Instance is the id that was made with the data directory. A copy may have it, too.
	Instance string
	Boot     string
	// Directory identifies the data directory within the boot, Machine the directory and its machine across boots. A copy has other
	// values. Both are empty where they are not known.
	Directory, Machine string
}

// Same reports whether m is the same life: what runs under one is known to the other.
func (l Incarnation) Same(m Incarnation) bool {
	return l.Instance == m.Instance && l.Boot == m.Boot && !l.DifferentDir(m)
}

// DifferentDir reports whether the data directory of m certainly is another one than that of l, so that one is a copy of the other.
func (l Incarnation) DifferentDir(m Incarnation) bool {
	a, b := l.Machine, m.Machine
	if l.Boot == m.Boot {
		a, b = l.Directory, m.Directory
	}
	return a != "" && b != "" && a != b
}

// EndedBy reports whether m proves that nothing of l runs any more: its machine has booted since.
func (l Incarnation) EndedBy(m Incarnation) bool {
	return l.Instance == m.Instance && l.Machine != "" && l.Machine == m.Machine && l.Boot != m.Boot
}

// Record is a node's lease as it is stored.
type Record struct {
	State State
	// Grantor is one run of a coordinator.
	Grantor string
	// Session and Life are the agent's.
	Session int64
	Incarnation
	// TTL is T: no acknowledgement for this session lasts longer.
	TTL time.Duration
	// Remaining is what a sealed lease has to wait from the moment it is seen.
	Remaining time.Duration
	// Quarantined keeps every session out until the wait and QuarantineGrace are over.
	Quarantined bool
}

// The reasons to refuse a session.
var (
	// ErrNameTaken means that a lease of another instance, boot or copy of that name may still live.
	ErrNameTaken = errors.New("node name is taken: an agent of this name, or its pods, may still run on another machine or from " +
		"another data directory; if this data directory is a copy, run only one of the two")
	// ErrStale means that the session number is not above the last one: an older message, or a copy of the data directory.
	ErrStale = errors.New("session number is not above the last one")
	// ErrQuarantined means that the node is kept out until its pods have moved.
	ErrQuarantined = errors.New("node is kept out until its pods have moved")
	// ErrNotOpen means that this session's lease is no longer open.
	ErrNotOpen = errors.New("lease is not open for this session")
)
