package spec

import (
	"slices"
	"time"
)

// MaxCordonedPods limits NodeCordon.Pods, so that the record of a full node stays small.
const MaxCordonedPods = 32

// NodeCordon is a time in which a node was unschedulable, as during a drain.
type NodeCordon struct {
	StartTime time.Time
	// EndTime is zero while the node is unschedulable.
	EndTime time.Time
	// Pods are the pods that a drain had to evict at StartTime. At EndTime, the pods that are still
	// on the node are removed from the list.
	Pods []CordonedPod
}

// CordonedPod is a pod that was on a node when the node became unschedulable.
type CordonedPod struct {
	Namespace, Name, UID string
	// Owner is the UID of the pod's owner, or empty.
	Owner string
}

// NodeTrouble is a time in which a node was not Ready.
type NodeTrouble struct {
	StartTime time.Time
	// EndTime is zero while the trouble lasts.
	EndTime time.Time
	// Verdict is the worst verdict in this time, and Cause explains it to people.
	Verdict Verdict
	Cause   string
	// PodsNotReady is true if the node's pods were shown as not ready.
	PodsNotReady bool
}

// troubleVerdicts has the verdicts other than Ready, with the worst one last.
var troubleVerdicts = []Verdict{VerdictUnreachable, VerdictAgentDown, VerdictPartitioned, VerdictLost}

// TroublesAfter returns the value of Troubles for a status that replaces old, which may be nil. An
// ended trouble replaces only one with the same verdict. So restarts of the agent never remove the
// record of a loss.
func (s *NodeStatus) TroublesAfter(old *NodeStatus) []NodeTrouble {
	if old == nil {
		return s.addTo(nil)
	}
	// A leader of version 0.1.0 stores a verdict without its trouble, so add the old verdict too.
	return s.addTo(old.addTo(old.Troubles))
}

// addTo returns a copy of troubles in which the verdict of s begins, continues or ends a trouble.
func (s *NodeStatus) addTo(troubles []NodeTrouble) []NodeTrouble {
	troubles = slices.Clone(troubles)
	severity := slices.Index(troubleVerdicts, s.Verdict)
	healthy := severity < 0
	current := NodeTrouble{StartTime: s.Since}
	if last := len(troubles) - 1; last >= 0 && troubles[last].EndTime.IsZero() {
		current = troubles[last]
		troubles = troubles[:last]
	} else if healthy {
		return troubles
	}
	if healthy {
		current.EndTime = s.Since
		troubles = slices.DeleteFunc(troubles, func(t NodeTrouble) bool { return t.Verdict == current.Verdict })
	}
	if severity > slices.Index(troubleVerdicts, current.Verdict) {
		current.Verdict = s.Verdict
		current.Cause = s.Cause
	}
	current.PodsNotReady = current.PodsNotReady || s.PodsNotReady
	return append(troubles, current)
}
