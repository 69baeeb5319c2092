package leader

import (
	"fmt"
	"strings"
	"time"

	"github.com/musterhq/muster/coordinator/placement"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/internal/model/spec"
)

// evictTainted stops each pod that does not tolerate a NoExecute taint of its node, or whose
// toleration has expired. The stopped pods are then placed on other nodes. It returns the time at
// which it must run again.
//
// The tolerationSeconds countdown starts when the leader first sees the pod on the tainted node. A
// new leader restarts the countdown.
func (t *loop) evictTainted(now time.Duration, nodes []*fleet.Node, perNode map[string][]*fleet.Pod) time.Duration {
	recheck := now + resyncInterval
	taintedSince := map[int64]time.Duration{}
	for _, n := range nodes {
		// Failover handles the pods of lost nodes.
		if n.User == nil || n.Verdict() == spec.VerdictLost || len(n.User.Taints) == 0 {
			continue
		}
		for _, p := range perNode[n.Name] {
			taint, left, forever := placement.Tolerance(p.Spec.Tolerations, n.User.Taints)
			if forever || p.Deleting() || p.Stop != nil || finished(p) {
				continue
			}
			since, known := t.taintedSince[p.Epoch]
			if !known {
				since = now
			}
			taintedSince[p.Epoch] = since
			if until := since + left; now < until {
				recheck = min(recheck, until)
				continue
			}
			t.stopForTaint(p, taint, left > 0)
		}
	}
	t.taintedSince = taintedSince
	return recheck
}

// stopForTaint asks the agent to stop a pod because of a taint. If keepOff is true, the pod avoids
// its current node for a while.
// Set keepOff for a pod with a time-limited toleration. Otherwise the scheduler could place that
// pod on the same node again.
// A pod with local data keeps running, and only gets a warning.
func (t *loop) stopForTaint(p *fleet.Pod, taint spec.Taint, keepOff bool) {
	name, node := p.Key(), p.Node()
	if paths := p.LocalData(); len(paths) > 0 {
		t.deps.Events.Record(podRef(p.Pod), spec.EventWarning, "TaintEvictionWaits", fmt.Sprintf(
			"The pod stays on %s despite the taint {%s}, because its data is in %s: \"muster move %s -n %s\" moves it without the data",
			node, taint, strings.Join(paths, ", "), p.Name, p.Namespace))
		return
	}
	if _, err := t.commit(t.ctx, stopTxn(p, stopTaint)); t.writeFailed(err, "stop pod "+name.String()+" for a taint of its node") {
		return
	}
	if keepOff {
		t.avoidNode(p)
	}
	t.deps.Log.Info("pod has to leave a tainted node", "pod", name.String(), "node", node, "taint", taint.String())
	t.deps.Events.Record(podRef(p.Pod), spec.EventNormal, "TaintEviction",
		fmt.Sprintf("Evicted from %s because of the taint {%s}", node, taint))
}
