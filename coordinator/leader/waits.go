package leader

import (
	"fmt"
	"strings"
	"time"

	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/internal/model/spec"
)

// ExplainWait returns why the leader does not bind, move or start a pod now, even if the pod fits
// on a node. It returns "" if there is no such reason. [Leader.Explain] has the reasons that come
// from the nodes, the pod's claims and its earlier instances.
func (l *Leader) ExplainWait(p *fleet.Pod) string {
	l.mu.Lock()
	writeError := l.writeError
	l.mu.Unlock()
	needsNode := p.Binding == nil || onLostNode(l.deps.Cache.View(), p)
	if needsNode && writeError != nil {
		return fmt.Sprintf(`the leader can't write to the store (%v): "muster status" shows the state of the store`, writeError)
	}
	if why := l.explainRestoreWait(p, needsNode); why != "" {
		return why
	}
	if p.Binding == nil {
		return l.explainAvoidedNode(p)
	}
	return ""
}

// waitsForRecovery reports whether a pod gets no new node during the recovery from a snapshot. A
// lease from before the restore may still allow another instance of the pod to run, or to write to
// its claims.
func waitsForRecovery(p *fleet.Pod) bool {
	return p.FailoverClass() != spec.Fast || len(p.Spec.Claims()) > 0
}

// explainRestoreWait returns why the recovery from a snapshot delays a pod, or "" if it does not.
func (l *Leader) explainRestoreWait(p *fleet.Pod, needsNode bool) string {
	if l.deps.Restored == nil {
		return ""
	}
	v := l.deps.Cache.View()
	left, pending := l.deps.Restored.Pending(v)
	if !pending {
		return ""
	}
	wait := fmt.Sprintf("the safety wait after the restore ends in %s", max(left.Round(time.Second), time.Second))
	if !needsNode {
		if l.deps.Restored.MayAssign(v, p) {
			return ""
		}
		return "node " + p.Node() + " has not confirmed that it still has the pod, and " + wait
	}
	if !waitsForRecovery(p) {
		return ""
	}
	why := wait + ", and an instance from before the restore may run until then"
	// The store does not know a node that has joined after the snapshot. So it can't tell whether a
	// new claim has data there.
	var empty []string
	_, set := l.request(p.Pod)
	for _, claim := range set.All {
		if !claim.Spec.Shared() && claim.DataNode() == "" {
			empty = append(empty, claim.Name)
		}
	}
	if len(empty) > 0 {
		why += fmt.Sprintf("; the pod then begins without data in %s: if a node that is off has that data, start the node now",
			strings.Join(empty, ", "))
	}
	return why
}

// explainAvoidedNode returns why an unbound pod waits, if it fits only on the node that it has just
// left. Otherwise it returns "".
func (l *Leader) explainAvoidedNode(p *fleet.Pod) string {
	l.mu.Lock()
	left, ok := l.avoid[p.Key()]
	l.mu.Unlock()
	if !ok || left.uid != p.UID {
		return ""
	}
	why := l.explainWithout(p.Pod, left.node)
	if why == "" {
		return ""
	}
	return fmt.Sprintf("it was moved off node %s, and returns there after %s because it fits on no other node: %s", left.node, avoidFor, why)
}
