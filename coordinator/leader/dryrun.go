package leader

import (
	"sync"
	"time"

	"github.com/musterhq/muster/coordinator/fleet"
	"github.com/musterhq/muster/coordinator/placement"
	"github.com/musterhq/muster/internal/spec"
)

// dryRunner predicts placements without writing anything. It is safe for concurrent use and does not need leadership.
type dryRunner struct {
	fleet     *fleet.SharedIndex
	now       func() time.Duration
	nodeCache nodeCache // guarded by the lock of fleet

	mu          sync.Mutex
	feasibility *placement.Feasibility
	until       time.Duration
}

// feasibilityTTLFactor is the lifetime of a cached Feasibility, as a multiple of its build time. Rebuilding uses at most 10% of a CPU.
const feasibilityTTLFactor = 10

// nodes returns the current nodes for placement, ignoring the pods in leave.
func (o *dryRunner) nodes(leave ...spec.ObjectName) (nodes []placement.Node) {
	o.fleet.Read(func(f *fleet.Index) { nodes = o.nodeCache.nodes(f, leave) })
	return nodes
}

// fits reports whether a recent snapshot of the fleet has a node for the pod. A false result is not conclusive.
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

// Explain returns why a pod cannot be bound now, or "" if it can.
func (l *Leader) Explain(p *spec.Pod) string {
	if why := l.waitReason(p); why != "" {
		return why
	}
	request := placement.PodOf(p)
	if l.dryRun.fits(&request) {
		return ""
	}
	_, why := l.DryRun(p)
	return why
}

// ExplainNodes returns, for each node, why the pod does not fit on it.
func (l *Leader) ExplainNodes(p *spec.Pod) []placement.Refusal {
	return placement.Explain(l.dryRun.nodes(p.Key()), placement.PodOf(p))
}

// DryRun returns the node that a pod would be bound to now, or why there is none. It reserves nothing.
func (l *Leader) DryRun(p *spec.Pod) (node, why string) {
	d := placement.Place(l.dryRun.nodes(p.Key()), []placement.Pod{placement.PodOf(p)})[0]
	return d.Node, d.Why
}

// ExplainMove returns why a pod fits on no node other than its current one, or "" if it does fit elsewhere.
func (l *Leader) ExplainMove(p *fleet.Pod) string {
	request := placement.PodOf(p.Pod)
	request.ExcludeNode = p.Node()
	return placement.Place(l.dryRun.nodes(p.Key()), []placement.Pod{request})[0].Why
}
