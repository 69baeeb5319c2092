package display

import (
	"fmt"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

// Quorum describes how safe the cluster is. tolerated is the number of coordinators that may still fail before the cluster stops working.
func Quorum(tolerated int32) string {
	switch tolerated {
	case 0:
		return "AT RISK: the loss of one more coordinator can stop the API, failover, alerts and fenced pods"
	case 1:
		return "safe: the cluster keeps working if any one coordinator fails"
	}
	return fmt.Sprintf("safe: the cluster keeps working if any %d coordinators fail", tolerated)
}

// NodeStatus returns the text of the STATUS column, such as "Ready,SchedulingDisabled".
func NodeStatus(n *musterv1.Node) string {
	text := NodeVerdict(n.GetStatus().GetVerdict())
	if n.GetInfo().GetOutpost() {
		text += ",Outpost"
	}
	if n.GetUnschedulable() {
		text += ",SchedulingDisabled"
	}
	if n.GetInfo().GetCannotStart() != "" {
		text += ",DiskPressure"
	}
	if n.GetInfo().GetNetworkUnavailable() != "" {
		text += ",NetworkUnavailable"
	}
	if NetworkBlocked(n) != "" {
		text += ",NetworkBlocked"
	}
	if n.GetInfo().GetShuttingDown() {
		text += ",Shutdown"
	}
	return text
}

// NetworkBlocked returns the message of a node's condition NetworkBlocked, or "" if the node does not have it.
func NetworkBlocked(n *musterv1.Node) string { return n.GetStatus().GetPaths().GetMessage() }

// NodeCause explains a node's verdict. It adds why the node can't start pods, and which of its network paths are blocked.
func NodeCause(n *musterv1.Node) string {
	cause := n.GetStatus().GetCause()
	if why := n.GetInfo().GetCannotStart(); why != "" {
		cause = strings.TrimPrefix(cause+"; can't start pods: "+why, "; ")
	}
	if why := NetworkBlocked(n); why != "" {
		cause = strings.TrimPrefix(cause+"; "+why, "; ")
	}
	return cause
}

// FailoverPhases returns the phases of a failover in chronological order. A phase that was not reached has a nil duration.
func FailoverPhases(f *musterv1.Failover) []Phase {
	p := f.GetPhases()
	return []Phase{
		{"detect", p.GetDetect()}, {"confirm", p.GetConfirm()}, {"fence", p.GetFence()}, {"place", p.GetPlace()},
		{"deliver", p.GetDeliver()}, {"start", p.GetStart()}, {"ready", p.GetReady()},
	}
}

// FailoverDuration returns the total duration of a failover's completed phases, or nil if no phase has completed.
func FailoverDuration(f *musterv1.Failover) (total *durationpb.Duration) {
	for _, p := range FailoverPhases(f) {
		if p.Took != nil {
			total = durationpb.New(total.AsDuration() + p.Took.AsDuration())
		}
	}
	return total
}

// FailoverTotal formats FailoverDuration. The text begins with ">" if the start of the failover is unknown.
func FailoverTotal(f *musterv1.Failover) string {
	if p := f.GetPhases(); p.GetDetect() == nil && p.GetConfirm() != nil { // the node was lost before the coordinator started
		return ">" + Exact(FailoverDuration(f))
	}
	return Exact(FailoverDuration(f))
}

// Exact formats d to the millisecond, or returns "-" for nil.
func Exact(d *durationpb.Duration) string {
	if d == nil {
		return "-"
	}
	return d.AsDuration().Round(time.Millisecond).String()
}
