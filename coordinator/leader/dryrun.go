package leader

import (
	"sync"
	"time"

	"github.com/musterhq/muster/coordinator/leader/claims"
	"github.com/musterhq/muster/coordinator/placement"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/internal/model/spec"
)

// dryRunner predicts placements without writing anything. It is safe for concurrent use and does
// not need leadership.
type dryRunner struct {
	fleet     *fleet.SharedIndex
	now       func() time.Duration
	nodeCache nodeCache // used only inside fleet.Read, which holds a lock

	mu          sync.Mutex
	feasibility *placement.Feasibility
	until       time.Duration
}

// feasibilityTTLFactor sets how long dryRunner.fits caches its node data. If building the data took
// 1 ms, it is cached for 10 ms.
// Rebuilding therefore uses at most 10% of a CPU.
const feasibilityTTLFactor = 10

// nodes returns the current nodes as input for pod placement. It treats the given pods as if they
// had already left their nodes.
func (o *dryRunner) nodes(omit ...spec.ObjectName) (nodes []placement.Node) {
	o.fleet.Read(func(f *fleet.Index) { nodes = o.nodeCache.nodes(f, omit) })
	return nodes
}

// request converts a pod for placement, with the current state of its claims. If the pod is bound,
// other pods on its node may use the same claims. request assumes that these pods move too, so that
// they do not block the pod.
func (l *Leader) request(p *spec.Pod) (_ placement.Pod, set claims.Set) {
	if len(p.Spec.Claims()) > 0 {
		l.deps.Fleet.Read(func(f *fleet.Index) {
			stored := f.Pod(p.Key())
			set, _ = l.claimsOf(f, p, func(user *fleet.Pod) bool { return stored != nil && stored.Node() == user.Node() })
		})
	}
	return requestWith(p, set), set
}

// fits is a quick check whether the pod fits on some node. It uses cached node data, and may return
// false for a pod that does fit.
func (o *dryRunner) fits(p *placement.Pod) bool {
	o.mu.Lock()
	if now := o.now(); o.feasibility == nil || now >= o.until {
		o.feasibility = placement.NewFeasibility(o.nodes())
		done := o.now()
		o.until = done + feasibilityTTLFactor*(done-now)
	}
	feasibility := o.feasibility
	o.mu.Unlock()
	return feasibility.Fits(p)
}

// Explain returns why a pod fits on no node now, or "" if it fits. See also [Leader.ExplainWait].
func (l *Leader) Explain(p *spec.Pod) string {
	if why := l.waitReason(p); why != "" {
		return why
	}
	request, set := l.request(p)
	if why := set.WaitReason(); why != "" {
		return why
	}
	if l.dryRun.fits(&request) {
		return ""
	}
	_, why := l.DryRun(p)
	return why
}

// ExplainNodes returns one entry per node. If the pod does not fit on a node, the entry contains
// the reason.
func (l *Leader) ExplainNodes(p *spec.Pod) []placement.Refusal {
	request, set := l.request(p)
	all := placement.Explain(l.dryRun.nodes(p.Key()), request)
	for i := range all {
		if why := set.WaitReason(); why != "" {
			all[i].Why = why
		}
	}
	return all
}

// DryRun returns the node that a pod would be bound to now. If no node fits, it returns the reason.
// It does not reserve any resources. It treats a missing claim as a new one, because the claim may
// be in the same manifest as the pod, and a dry run stores nothing.
func (l *Leader) DryRun(p *spec.Pod) (node, why string) {
	request, set := l.request(p)
	if set.Blocked != "" {
		return "", set.Blocked
	}
	d := placement.Place(l.dryRun.nodes(p.Key()), []placement.Pod{request})[0]
	if d.Node == "" {
		return "", d.Why + set.Remedy
	}
	return d.Node, ""
}

// ExplainMove checks whether a pod fits on a node other than its current node. It returns "" if so,
// and the reason if not.
func (l *Leader) ExplainMove(p *fleet.Pod) string { return l.explainWithout(p.Pod, p.Node()) }

// explainWithout returns why a pod fits on no node other than the given one, or "" if it fits.
func (l *Leader) explainWithout(p *spec.Pod, node string) string {
	request, _ := l.request(p)
	request.ExcludeNode = node
	return placement.Place(l.dryRun.nodes(p.Key()), []placement.Pod{request})[0].Why
}
