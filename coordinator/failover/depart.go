package failover

import (
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// Departure says when a pod may leave its lost node.
type Departure uint8

const (
	// Stays means that the pod waits until its node returns, or until a user accepts the risk of a
	// move.
	Stays Departure = iota
	// AfterFence means that the pod leaves once its old instance is certainly dead. The leader
	// seals the node's lease (refuses further renewals), and waits until it has expired. The lease
	// must still be sealed when the pod moves.
	AfterFence
	// Overlapping means that the pod leaves now. Its processes may still run, so the store must
	// keep a record of its old binding.
	Overlapping
	// Released means that the pod leaves now, because a user has declared its old instance dead.
	Released
)

// Stranded describes a pod that is bound to a lost node and has not finished.
type Stranded struct {
	// Class is the failover class with which the pod was bound. It decides whether the pod is
	// killed when the node's lease expires.
	Class spec.FailoverClass
	// WantsToStay is true if the pod may move only with a user's consent.
	// Deleting is true if the pod is being deleted.
	WantsToStay, Deleting bool
	// RiskAccepted is true after "muster move --accept-risk".
	RiskAccepted bool
}

// Departure returns when the pod may leave. A pod that was bound with the class "fenced" never
// leaves before its node's lease has expired, even if a user accepts the risk.
func (p Stranded) Departure() Departure {
	deletedFast := p.Class == spec.Fast && p.Deleting
	switch {
	case p.Class == spec.Fenced && (!p.WantsToStay || p.RiskAccepted || p.Deleting):
		return AfterFence
	case p.RiskAccepted:
		return Released
	case !p.WantsToStay || deletedFast:
		return Overlapping
	}
	return Stays
}

// StuckReason explains why a pod cannot start on its node and must leave it. The result describes
// the node, for example "can't start pods". It is "" if the pod does not need to leave. current is
// the status under the pod's binding, or nil if there is none yet.
func StuckReason(node *spec.NodeInfo, p *spec.Pod, current *spec.ReportedStatus) string {
	switch {
	case p.Deleting() || current == nil || current.Status.Phase.Final():
		return ""
	// Keep a pod with local data on its node. Even if the pod has not started, an earlier pod may
	// have left data for it there.
	case len(p.LocalData()) > 0:
		return ""
	case node.CannotStart != "" && !current.Status.Started():
		return "can't start pods"
	case p.Spec.RestartPolicy != spec.RestartAlways && current.Status.Started(): // a move would rerun the containers that have started
		return ""
	}
	for _, c := range slices.Concat(current.Status.InitContainers, current.Status.Containers) {
		if sc := p.Spec.Container(c.Name); c.ID == "" && sc != nil && slices.Contains(node.NoSpaceFor, spec.NormalizeImage(sc.Image)) {
			return "has no space left for image " + sc.Image
		}
	}
	return ""
}

// Pacer keeps the rate of moves at or below Plan.MovesPerSecond. The zero value is ready to use.
type Pacer struct{ recent []time.Duration }

// Budget returns how many more pods may move now, given the moves of the last second.
func (p *Pacer) Budget(now time.Duration, perSecond int) int {
	for len(p.recent) > 0 && now-p.recent[0] >= time.Second {
		p.recent = p.recent[1:]
	}
	return max(0, perSecond-len(p.recent))
}

// Moved counts one move.
func (p *Pacer) Moved(now time.Duration) { p.recent = append(p.recent, now) }
