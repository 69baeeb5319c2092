// Package fence implements the lease protocol which guarantees that a fenced pod never runs on two
// nodes at the same time. A node kills its fenced pods before its lease expires, and the leader
// moves them only after the lease has expired. docs/reference/failover.md summarizes the protocol.
// A "fenced pod" is any pod of the failover class "fenced", the default for pods without a
// Deployment.
// The docs also call it a single-instance pod.
//
// Each participant is a state machine in a file of the same name:
//
//   - [Grantor] runs in the coordinator. It acknowledges renewals, and admits one agent (an
//     [Incarnation]) per node name.
//   - [Sealer] runs in the leader. It revokes ("seals") a lease and waits for it to expire.
//   - [Holder] runs in the agent. It turns acknowledgements into deadlines for pods.
//   - [Supervisor] runs in a pod's supervisor. It arms the kill timer for the pod's deadline.
//
// A node that loses and regains its lease repeatedly is quarantined: it may not reconnect until its
// pods have had time to move (see [QuarantineWindow]).
//
// The state machines have no clock, goroutines or I/O, and are not safe for concurrent use. Callers
// pass in events and the current time, and perform the returned actions. The tests run all four
// together in a simulated cluster.
//
// Times are readings of a monotonic clock with an arbitrary origin. Readings from different
// machines are never compared.
package fence

import (
	"errors"
	"fmt"
	"time"
)

// The timing parameters of the protocol.
const (
	// DefaultTTL is the default lease duration. It counts from the moment that the agent sends a
	// renewal.
	DefaultTTL     = 10 * time.Second
	MinTTL, MaxTTL = 3 * time.Second, 10 * time.Minute
	// KillLead is how long before its lease deadline a pod receives SIGKILL. The signal is sent
	// early because killing the processes takes time.
	KillLead = 500 * time.Millisecond
	// ShutdownTTL is the extended lease duration that a coordinator grants before a graceful
	// shutdown, so that fenced pods (pods that are killed when their node's lease expires) survive
	// the coordinator's restart.
	ShutdownTTL = 2 * time.Minute
	// QuarantineWindow stops an unstable node from blocking failover. Before the leader moves a
	// lost node's pods, it seals the node's lease (refuses further renewals). Normally, a node that
	// reconnects reopens its lease and keeps its pods. A node that does this twice within
	// QuarantineWindow is unstable. When its lease is sealed again, the node is quarantined: it
	// cannot connect for a while.
	QuarantineWindow = 2 * time.Minute
	// QuarantineGrace is how long a node must wait to reconnect after its lease has expired. It
	// applies only to an unstable node; see QuarantineWindow. The wait gives the leader time to
	// move the node's pods.
	QuarantineGrace = 5 * time.Second
	// MinRebootTime is the shortest time that a reboot is assumed to take, counted from the node's
	// last lease renewal. An agent that connects sooner with a new boot ID may be running on a
	// clone of the machine. The original machine may then still run its pods.
	MinRebootTime = 3 * time.Second
	// Certainty is how long a leader may acknowledge lease renewals after the store has confirmed
	// that it is still the leader. The leader requests this confirmation regularly, and a majority
	// of the store's members must answer. The time counts from when the request was sent.
	Certainty = 2 * time.Second
	// TakeoverWait is how long a new leader must assume that earlier leaders still acknowledge
	// lease renewals. It counts from when the store has confirmed the new leader. It is Certainty
	// plus 10%, because the clocks of two machines may run at different rates.
	TakeoverWait = Certainty * 11 / 10
)

// Margin returns the extra time to wait before a lease counts as expired. The margin is enough for
// clock rates that differ by up to 10%. It also allows a hypervisor to pause the node for up to one
// third of the margin.
func Margin(ttl time.Duration) time.Duration { return max(time.Second, ttl/5) }

// RenewInterval returns how often an agent renews a lease with the given TTL.
func RenewInterval(ttl time.Duration) time.Duration { return min(time.Second, ttl/5) }

// CheckTTL returns an error unless ttl is between MinTTL and MaxTTL.
func CheckTTL(ttl time.Duration) error {
	if ttl < MinTTL || ttl > MaxTTL {
		return fmt.Errorf("lease TTL: %v, must be %v to %v", ttl, MinTTL, MaxTTL)
	}
	return nil
}

// State is the state of a lease.
type State string

// The states of a lease. To seal a lease means to refuse all further renewals. The leader first
// changes Open to Sealing. The [Grantor] then stops acknowledging renewals, and confirms this by
// writing Sealed. Only a new session of the agent makes a Sealing or Sealed lease Open again.
//
// The protocol keeps two invariants:
//   - No renewal is acknowledged after the Grantor has decided to write Sealed.
//   - A fenced pod moves only while the lease is Sealed and [Record.Remaining] has passed. The
//     deadlines of all pods under the lease have passed by then.
const (
	Open    State = "open"
	Sealing State = "sealing"
	Sealed  State = "sealed"
)

// Incarnation identifies an agent's data directory during one boot of its machine.
type Incarnation struct {
	// DataDirID is the ID generated when the data directory was created. A copy of the directory
	// may have the same ID.
	DataDirID string
	// Boot is the kernel's boot ID.
	Boot string
	// Directory is an ID that differs between the data directory and any copy of it. It is valid
	// only until the machine reboots, and is empty if unknown.
	Directory string
	// Machine is a hash of the machine's hardware ID and the data directory's inode. A copy of the
	// directory therefore has a different hash. The hash survives reboots, and is empty if unknown.
	Machine string
}

// Same reports whether l and m have the same data directory and the same boot ID. If so, a
// restarted agent knows about all pods that it started earlier.
func (l Incarnation) Same(m Incarnation) bool {
	return l.DataDirID == m.DataDirID && l.Boot == m.Boot && !l.UsesOtherDataDir(m)
}

// UsesOtherDataDir reports whether l and m are known to use different data directories, such as an
// original and its copy.
func (l Incarnation) UsesOtherDataDir(m Incarnation) bool {
	a, b := l.Machine, m.Machine
	if l.Boot == m.Boot {
		a, b = l.Directory, m.Directory
	}
	return a != "" && b != "" && a != b
}

// EndedBy reports whether the machine of l seems to have rebooted, which kills all pods. m is the
// newer incarnation. The result is true if both have the same data directory and machine, but
// different boot IDs. A clone of the machine can look the same; see MinRebootTime.
func (l Incarnation) EndedBy(m Incarnation) bool {
	return l.DataDirID == m.DataDirID && l.Machine != "" && l.Machine == m.Machine && l.Boot != m.Boot
}

// Record is the stored form of a node's lease.
type Record struct {
	State State
	// Grantor identifies the leader that has opened the agent's session. The value is different for
	// each period of leadership (term).
	Grantor string
	// Session is the session number of the agent that holds the lease.
	Session int64
	Incarnation
	// TTL is an upper bound on the lease durations that have been granted in this session.
	TTL time.Duration
	// Remaining is set when the lease is Sealed (closed to renewals). It is the time left until the
	// lease expires. Each process counts it from the moment when that process first sees the state
	// Sealed.
	Remaining time.Duration
	// Quarantined is true if the node has lost and regained its lease too often; see
	// QuarantineWindow. The leader then refuses new sessions of the node until the lease's expiry
	// time plus QuarantineGrace.
	Quarantined bool
}

// The reasons to refuse a session.
var (
	// ErrNameTaken means that another agent may still have a valid lease for this node name. Agents
	// are identified by their [Incarnation].
	ErrNameTaken = errors.New("node name is taken: an agent of this name, or its pods, may still run on another machine or from " +
		"another data directory; if this data directory is a copy, run only one of the two")
	// ErrStale means that the requested session number is not higher than the node's last session
	// number. Either the request is outdated, or the agent runs on a copy of the data directory.
	ErrStale = errors.New("session number is not higher than the previous one")
	// ErrQuarantined means that the node may not open a session until its pods have moved.
	ErrQuarantined = errors.New("node is quarantined until its pods have moved")
	// ErrNotOpen means that this session's lease is no longer open.
	ErrNotOpen = errors.New("lease is not open for this session")
)
