package workloads

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/musterhq/muster/coordinator/failover"
	"github.com/musterhq/muster/coordinator/leader/claims"
	"github.com/musterhq/muster/coordinator/placement"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/coordinator/store/memory"
	"github.com/musterhq/muster/coordinator/workload"
	"github.com/musterhq/muster/internal/model/spec"
)

// lostAfter is how long a machine is off before its pods fail over.
const lostAfter = 15 * time.Second

// leader stands in for package leader. It collects the facts for the pure code, and writes the
// decisions in the same order.
type leader struct {
	*world
	restoreTime time.Time
	// restoring is true from a restore until the leader has decided about each workload.
	restoring bool
	// held has the pods that must not fail over, and recheck is when the next pass is due. Both are
	// from the last pass.
	held    []*spec.Pod
	recheck time.Time
}

// reconcile decides until nothing more is written.
func (l *leader) reconcile() {
	const maxPasses = 20
	passes := 0
	for changed := true; changed && passes < maxPasses; passes++ {
		changed = l.restoring
		l.held = nil
		l.recheck = l.now.Add(time.Hour)
		for _, o := range slices.Clone(l.workloads) {
			changed = l.decide(l.workload(o.ObjectMeta().Name), true) || changed
		}
		l.restoring = false
		for _, p := range l.pods {
			changed = l.reconcilePod(p) || changed
		}
		changed = l.reconcileClaims() || changed
	}
	l.require(leaderRests, passes < maxPasses, "it still writes after %d passes", passes)
}

// decide writes one decision, and reports whether it has changed anything. Unless complete is true,
// the leader dies on the way: it writes any part of the objects, and no status.
func (l *leader) decide(o spec.Workload, complete bool) bool {
	out := workload.Decide(o, l.input(o))
	if out.Remove && l.remove(o) {
		return true
	}
	l.held = append(l.held, out.Hold...)
	if !out.Recheck.IsZero() && out.Recheck.Before(l.recheck) {
		l.recheck = out.Recheck
	}
	if out.Record != nil {
		others := filter(l.revisions, func(r *spec.ControllerRevision) bool { return r.Hash != out.Record.Hash })
		l.revisions = append(others, out.Record)
	}
	for _, r := range out.Forget {
		l.revisions = without(l.revisions, r)
	}
	l.spread.deletes(o, out.Delete)
	l.writeObjects(o, out, complete)
	if !complete {
		return true
	}
	name := o.ObjectMeta().Name
	if out.Status != nil {
		l.update(l.workload(name).WithStatus(out.Status))
		l.work.statusChanged(o, l.workload(name))
	}
	for _, e := range out.Events {
		l.show(cmp.Or(e.Involved.Name, name), e.Message, e.Type == spec.EventWarning)
	}
	return out.Status != nil || len(out.Create)+len(out.Delete)+len(out.DeleteWorkloads) > 0
}

func (l *leader) remove(o spec.Workload) bool {
	job, isJob := o.(*spec.Job)
	if owner, ok := l.app().(*spec.CronJob); ok && isJob && workload.Unrecorded(owner, job) {
		return false
	}
	l.workloads = without(l.workloads, o)
	return true
}

func (l *leader) writeObjects(o spec.Workload, out workload.Decision, complete bool) {
	written := func() bool { return complete || l.chance(60) }
	before := len(l.pods)
	for _, created := range out.Create {
		if l.exists(created) || !written() {
			continue
		}
		l.work.creates(o, created)
		l.create(created)
	}
	var deleted []*pod
	for _, old := range out.Delete {
		if p := named(l.pods, old.Name); written() {
			l.deletePod(p)
			deleted = append(deleted, p)
		}
	}
	for _, old := range out.DeleteWorkloads {
		if written() {
			l.deleteWorkload(old.ObjectMeta().Name)
		}
	}
	if created := l.pods[before:]; len(created)+len(deleted) > 0 {
		l.rollouts.decided(o, created, deleted, complete)
	}
}

func (l *leader) exists(o spec.Object) bool {
	name := o.ObjectMeta().Name
	return named(l.pods, name) != nil || named(l.claims, name) != nil || l.workload(name) != nil
}

func (l *leader) input(o spec.Workload) workload.Input {
	in := workload.Input{
		History: l.revisions, Owned: l.jobsOf(o), Exists: l.exists, Suffix: func() string { return l.unique("") }, Now: l.now,
		RestoreTime: l.restoreTime, Restoring: l.restoring,
	}
	in.Nodes = func() (nodes []workload.Node) {
		for _, n := range l.nodes {
			nodes = append(nodes, workload.Node{Name: n.name, Labels: n.labels, Ready: n.on, Since: n.since})
		}
		return nodes
	}
	for _, p := range l.podsOf(o) {
		in.Pods = append(in.Pods, l.describePod(p))
	}
	slices.SortFunc(in.Pods, func(a, b workload.Pod) int { return cmp.Compare(a.Name, b.Name) })
	for _, job := range in.Owned {
		in.JobRuns = in.JobRuns || slices.ContainsFunc(l.podsOf(job), (*pod).runs)
	}
	return in
}

func (l *leader) describePod(p *pod) workload.Pod {
	one := workload.Pod{
		Pod: p.Pod, Ready: p.ready(), ReadySince: p.readySince, Phase: p.phase, LostWith: p.lostWith,
		Restarts: p.restarts,
	}
	if p.machine == nil {
		return one
	}
	one.Node = p.machine.name
	if !p.machine.on && l.node(one.Node) != nil {
		one.MayHaveKilledNode = true
	}
	if why := l.stuck(p); why != "" {
		one.Stuck = "pod " + p.Name + " waits on node " + one.Node + ": " + why
	}
	return one
}

func (l *leader) stuck(p *pod) string {
	if !l.onLostNode(p) || p.phase.Final() {
		return ""
	}
	return fleet.Stuck(allNodesLost(), p.record())
}

// allNodesLost returns a view with which fleet.Stuck explains a pod on any lost node.
var allNodesLost = sync.OnceValue(func() *store.View {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	s := memory.New()
	for _, name := range machineNames {
		key := store.Key{Family: store.NodeStatus, Name: name}
		if _, err := s.Commit(ctx, store.Swap(key, 0, &spec.NodeStatus{Verdict: spec.VerdictLost})); err != nil {
			panic(err)
		}
	}
	cache := store.NewCache(s, slog.New(slog.DiscardHandler))
	go func() { _ = cache.Run(ctx) }()
	<-cache.Ready()
	return cache.View()
})

// whyPod stands in for "muster why pod/NAME".
func (l *leader) whyPod(p *pod) string {
	if p.machine != nil {
		return l.stuck(p)
	}
	set := l.resolveClaims(p)
	return cmp.Or(set.Blocked, set.Missing, set.Remedy)
}

func (p *pod) record() *fleet.Pod { return &fleet.Pod{Pod: p.Pod, Binding: p.binding} }

func (w *world) onLostNode(p *pod) bool {
	return p.machine != nil && !p.machine.on && w.now.Sub(p.machine.since) >= lostAfter
}

// mayLeave reports whether a pod can leave its lost node.
func (p *pod) mayLeave() bool {
	stranded := failover.Stranded{
		Class: p.binding.Class, WantsToStay: p.record().ConsentReason() != "", Deleting: p.Deleting(), RiskAccepted: p.riskAccepted,
	}
	if p.EndsWithNode() {
		stranded.Class = spec.Fast
	}
	return stranded.Departure() != failover.Stays
}

// reconcilePod removes, fails or binds a pod, and reports whether it has.
func (l *leader) reconcilePod(p *pod) bool {
	free := p.machine == nil || p.stopped || l.onLostNode(p) && (p.phase.Final() || p.mayLeave())
	switch {
	case !free:
		return false
	case p.Deleting():
		l.note("  %s is removed", p.Name)
		l.pods = without(l.pods, p)
	case p.phase.Final():
		return false
	case slices.Contains(l.held, p.Pod) && !p.riskAccepted:
		l.exercised[newPodOnDeadNode]++
		return false
	case p.machine != nil && p.record().RunsOnce():
		l.note("  %s is lost with its node", p.Name)
		p.phase = spec.PhaseFailed
		p.lostWith = p.machine.name
	default:
		return l.bind(p)
	}
	return true
}

// bind puts a pod on the node with its hostPath, or else on the best node that is allowed.
func (l *leader) bind(p *pod) bool {
	set := l.resolveClaims(p)
	if why := cmp.Or(set.Blocked, set.Missing); why != "" {
		l.show(p.Name, why, true)
		return false
	}
	allowed := filter(l.nodes, func(n *node) bool {
		open := !n.cordoned || p.OwnerRules().PerNode
		return n.on && open && n.name == cmp.Or(set.Node, n.name) && n.name == cmp.Or(p.Spec.NodeName, n.name)
	})
	if len(allowed) == 0 {
		return false
	}
	if owner, ok := l.app().(*spec.StatefulSet); ok {
		if withData := l.node(owner.Status.DataNodes[p.Name]); slices.Contains(allowed, withData) {
			allowed = []*node{withData}
		}
	}
	n := l.place(p, allowed)
	if p.machine != nil {
		l.rollouts.failsOver(p)
	}
	l.note("  %s is bound to %s", p.Name, n.name)
	p.machine = n.machine
	p.binding = &spec.Binding{Node: n.name}
	p.report = report{phase: spec.PhasePending, restarts: p.restarts}
	set.FillBinding(p.binding, p.Pod, n.info)
	for _, c := range set.All {
		if c.Volume == nil {
			stored := named(l.claims, c.Name)
			stored.volume = c.NewVolume(n.name, n.info)
			l.data.claimPlaced(stored, p)
		}
	}
	p.riskAccepted = false
	return true
}

// place lets the real scheduler choose among the nodes. Other workloads give each node a random
// load, and some nodes flap. So any node can be the best choice.
func (l *leader) place(p *pod, allowed []*node) *node {
	var offers []offer
	var nodes []placement.Node
	for _, n := range allowed {
		o := offer{node: n, milliCPU: oneOf[int64](l.world, 0, 100, 200, 300), flaps: l.chance(20)}
		bound := []placement.Bound{{Requests: spec.ResourceList{MilliCPU: o.milliCPU}}}
		for _, other := range l.pods {
			if other.machine == n.machine && !other.phase.Final() {
				bound = append(bound, placement.BoundOf(other.Pod))
			}
		}
		offers = append(offers, o)
		nodes = append(nodes, placement.Node{
			Name: n.name, Labels: n.labels, Ready: true, Unreliable: o.flaps, AnyHostPath: true, Bound: bound,
			MaxPods: len(bound) + 1, Allocatable: spec.ResourceList{MilliCPU: 1000},
		})
	}
	request := placement.PodOf(p.Pod)
	request.Moving = p.machine != nil
	result := placement.Place(nodes, []placement.Pod{request})[0]
	if result.Node == "" {
		panic(result.Why)
	}
	l.spread.places(p, result.Node, offers)
	return l.node(result.Node)
}

func (l *leader) resolveClaims(p *pod) claims.Set {
	found := map[string]*claims.Claim{}
	for _, name := range p.Spec.Claims() {
		if c := named(l.claims, name); c != nil {
			found[name] = l.describeClaim(c)
		}
	}
	var nodes []claims.Node
	for _, n := range l.nodes {
		nodes = append(nodes, claims.Node{Name: n.name, Info: n.info, Ready: n.on, Restored: n.restored})
	}
	return claims.Resolve(claims.Input{Pod: p.Pod, Claims: found, Nodes: slices.Values(nodes), MayStartEmpty: p.riskAccepted})
}

func (l *leader) describeClaim(c *claim) *claims.Claim {
	facts := &claims.Claim{PersistentVolumeClaim: c.PersistentVolumeClaim, Volume: c.volume, Restored: c.restored}
	for _, p := range l.pods {
		if p.machine != nil && slices.Contains(p.Spec.Claims(), c.Name) {
			facts.Users = append(facts.Users, claims.Rival{Name: p.Name, Node: p.machine.name, Stuck: l.stuck(p) != ""})
		}
	}
	key := c.Key().String()
	for _, n := range l.nodes {
		for uid, name := range n.info.Volumes {
			switch {
			case uid == c.UID:
				facts.FoundOn = n.name
			case name == key && !slices.Contains(l.released, uid) && uid > facts.Earlier.UID:
				facts.Earlier.Node, facts.Earlier.UID = n.name, uid
			}
		}
	}
	if n := l.node(facts.DataNode()); n != nil {
		facts.NodeLost = !n.on
		facts.NodeCordoned = n.cordoned
	}
	return facts
}

// reconcileClaims warns about data that is left behind, and removes the deleted claims. It reports
// whether it has removed one.
func (l *leader) reconcileClaims() (changed bool) {
	for _, c := range l.claims {
		facts := l.describeClaim(c)
		if warning := facts.Warning(); warning != "" {
			l.show(c.Name, warning, true)
		}
		if !c.Deleting() || len(facts.Users) > 0 {
			continue
		}
		l.claims = without(l.claims, c)
		changed = true
		if released := facts.Release(); released != nil {
			l.released = append(l.released, c.UID)
			if n := l.node(released.Node); n != nil && n.on {
				l.connect(n.machine)
			}
		}
	}
	return changed
}
