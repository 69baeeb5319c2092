package display

import (
	"fmt"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

// Quorum returns a sentence about how many coordinator failures the cluster can survive. The
// parameter tolerated is the number of coordinators that may still fail while the cluster keeps
// working.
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

// DrainEnd returns the end of a node's drain in the local time zone, without a space, or "<none>".
func DrainEnd(n *musterv1.Node) string {
	if n.GetDrainEndTime() == nil {
		return OrNone("")
	}
	return n.GetDrainEndTime().AsTime().Local().Format(time.RFC3339)
}

// DrainNote returns a sentence about the end of a node's drain, in the time zone of end. It does
// not say whether the end has passed, because only the leader's clock decides that.
func DrainNote(node string, end time.Time) string {
	return fmt.Sprintf("node/%s raises no new alert until %s, the end of its drain", node, end.Format(time.RFC3339))
}

// NetworkBlocked returns the message of the node condition NetworkBlocked, or "" if the node does
// not have that condition. A node has the condition if the tests of one of its network ports keep
// failing.
func NetworkBlocked(n *musterv1.Node) string { return n.GetStatus().GetPaths().GetMessage() }

// NodeCause explains why a node has its current health verdict, such as Ready or Lost. If the node
// can't start pods, or if some of its network ports are blocked, the text explains that too.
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

// FailoverPhases returns the phases of a failover in chronological order. A phase that was not
// reached has a nil duration.
func FailoverPhases(f *musterv1.Failover) []Phase {
	p := f.GetPhases()
	return []Phase{
		{"detect", p.GetDetect()}, {"confirm", p.GetConfirm()}, {"fence", p.GetFence()}, {"place", p.GetPlace()},
		{"deliver", p.GetDeliver()}, {"start", p.GetStart()}, {"ready", p.GetReady()},
	}
}

// FailoverDuration returns the total duration of a failover's completed phases, or nil if no phase
// has completed.
func FailoverDuration(f *musterv1.Failover) (total *durationpb.Duration) {
	for _, p := range FailoverPhases(f) {
		if p.Took != nil {
			total = durationpb.New(total.AsDuration() + p.Took.AsDuration())
		}
	}
	return total
}

// FailoverTotal formats FailoverDuration. The text begins with ">" if the start of the failover is
// unknown.
func FailoverTotal(f *musterv1.Failover) string {
	if p := f.GetPhases(); p.GetDetect() == nil && p.GetConfirm() != nil {
		// The node was lost before the coordinator started, so the first phase was not measured.
		// The true total is longer.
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
