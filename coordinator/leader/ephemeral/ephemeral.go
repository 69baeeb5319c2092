// Package ephemeral decides when the leader deletes a node that has joined with an ephemeral token.
// It has no clock, I/O or goroutines.
//
// [Wait] gives a machine time to return. [Obstacle] has the conditions that make the deletion safe.
// A new machine that asks for the node's name skips the wait, but never the conditions.
package ephemeral

import "time"

const (
	// shutdownWait is enough for a reboot.
	shutdownWait = 10 * time.Minute
	// lostWait is longer, because a lost machine may only be cut off.
	lostWait = 30 * time.Minute
)

// Wait returns how long a node is kept after it has gone.
func Wait(shutDown bool) time.Duration {
	if shutDown {
		return shutdownWait
	}
	return lostWait
}

// Facts describes a node and its cluster.
type Facts struct {
	// Ephemeral is false for an outpost.
	Ephemeral bool
	// Connected is true while the node's agent has a session.
	Connected bool
	// Lost is true if this leader has found the node Lost. The verdict of an earlier one does not
	// count.
	Lost         bool
	LeaseExpired bool
	// Frozen is true while failover is frozen.
	Frozen bool
	// Restoring is true during the safety wait after a restore.
	Restoring bool
	// Claim names a local claim that has its data on the node, or is "".
	Claim string
	// Pod names a pod for which "muster delete node" would fail, or is "".
	Pod string
	// Awaited names a pod that has left the node and may still run there, if the deletion would end
	// a wait for that instance. Otherwise it is "".
	Awaited string
}

// Obstacle returns why a node must not be deleted, or "" if it may be deleted.
func Obstacle(f Facts) string {
	switch {
	case !f.Ephemeral:
		return "it is not an ephemeral node"
	case f.Connected:
		return "its agent is connected"
	case f.Frozen:
		return "failover is frozen"
	case f.Restoring:
		return "the safety wait after the restore is not over"
	case f.Claim != "":
		return "it has the data of the local claim " + f.Claim
	case f.Pod != "":
		return "it still has the pod " + f.Pod
	case f.Awaited != "":
		return "the pod " + f.Awaited + " may still run on it, and its replacement must wait for that"
	case !f.Lost:
		return "its loss is not confirmed"
	case !f.LeaseExpired:
		return "its lease has not expired"
	}
	return ""
}
