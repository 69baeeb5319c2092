package trouble

import (
	"cmp"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// seenPod is what a Tracker remembers of a pod.
type seenPod struct {
	name, template string
	// node is the pod's last node. It stays while the pod has none.
	node     string
	findings []finding
	// displaced says why the pod does not serve on that node, or is nil.
	displaced *finding
	// waiting is set if the pod is not ready, although no finding lasts. overdue is true once that
	// has become a cause.
	waiting *finding
	overdue bool
	// wellSince is zero unless the pod is ready and has no fault.
	wellSince time.Time
	// readiness is the pod's condition Ready while that is true, and otherwise nil.
	readiness *spec.Condition
	// isProven is true if the pod's template has worked.
	isProven                      bool
	wasReady, isFinal, unreported bool
}

// round compares one state of a workload's pods with the previous one.
type round struct {
	*Workload
	now time.Time
	// isFirst is true if there is no previous state.
	isFirst bool
	// proven is the last template that has worked.
	proven string

	// causes has the findings that are new. harmless has those that only count if they take the
	// last ready pod.
	causes, harmless []finding
	// ready counts the ready pods, and doubtful those that may be ready although the leader can't
	// see them.
	ready, doubtful int32
	// unwell is true if a pod is not ready, or has a finding that lasts.
	unwell bool
	// losesPod is true if a pod that has served can't do so any more.
	losesPod bool
	// recoveries has the times at which the newly ready pods became ready, according to their
	// agents.
	recoveries []time.Time
	// fenceTime is when the last of the newly fenced pods was stopped, or zero.
	fenceTime time.Time
	// recheck is when the next waiting pod becomes overdue, or zero.
	recheck time.Time
}

// observe updates what is known of a pod that is not being deleted.
func (r *round) observe(p *Pod, seen *seenPod) {
	seen.isProven = seen.isProven || seen.template == r.proven
	node := r.Node(p.Node)
	r.observeNode(p, &node, seen)
	hasNoPast := r.isFirst || seen.unreported
	seen.unreported = p.Unreported
	if p.Unreported {
		r.doubtful++
		return
	}
	r.observeReadiness(p, seen)
	seen.isFinal = p.Status.Phase.Final()
	findings := p.findings()
	hasFault := seen.displaced != nil
	for _, f := range findings {
		hasFault = hasFault || f.lasts
		// A status keeps the last exit for ever, so a new leader finds exits of unknown age. The
		// containers of a displaced pod are stopped on purpose.
		isOld := slices.ContainsFunc(seen.findings, f.isRepeatOf) || (hasNoPast && !f.lasts)
		if isOld || seen.displaced != nil {
			continue
		}
		// A lease expires while the node reaches no leader, so the report may come hours later.
		if f.isFenced && !p.Status.Ready() {
			f.since = spec.Earlier(spec.Later(f.occurred, p.CreateTime).Add(-r.Offset), r.now)
			r.fenceTime = spec.Later(r.fenceTime, f.since)
		}
		r.blame(seen, f)
	}
	seen.findings = findings

	works := p.Status.Ready() || seen.isFinal || (p.InJob() && p.Status.Phase == spec.PhaseRunning)
	r.unwell = r.unwell || hasFault || !works
	if hasFault || works {
		seen.waiting, seen.overdue = nil, false
	} else {
		r.observeWait(p, seen)
	}
	seen.wellSince = cmp.Or(seen.wellSince, r.now)
	if hasFault || !p.Status.Ready() {
		seen.wellSince = time.Time{}
	}
	if p.Status.Ready() && seen.displaced == nil {
		r.ready++
	} else if p.Status.Ready() && node.inDoubt() {
		r.doubtful++
	}
}

// observeReadiness notes that a pod has begun or stopped to serve.
func (r *round) observeReadiness(p *Pod, seen *seenPod) {
	before := seen.readiness
	seen.readiness = nil
	switch {
	case p.Status.Ready():
		seen.wasReady = true
		seen.readiness = p.Status.Condition(spec.ConditionReady)
		r.losesPod = r.losesPod || seen.displaced != nil
		if before == nil && seen.displaced == nil {
			r.recoveries = append(r.recoveries, seen.readiness.TransitionTime.Add(-r.Offset))
		}
	case before != nil:
		r.losesPod = r.losesPod || !p.crashedAtOnce(before.TransitionTime)
	case r.isFirst && p.hasLostReadiness():
		seen.wasReady = true
		r.losesPod = true
	}
}

// observeNode notes that a pod can't serve on its node, or has left its previous one.
func (r *round) observeNode(p *Pod, node *Node, seen *seenPod) {
	if seen.node != "" && seen.node != p.Node {
		// The node may have recovered since the pod was told to leave, so the earlier finding stays
		// unless the node is known to be lost.
		left := nodeFinding(seen.node, new(r.Node(seen.node)))
		if seen.displaced != nil && left.Reason != NodeLost {
			left = *seen.displaced
		}
		left.movedTo = p.Node
		if seen.displaced == nil || p.Node != "" {
			r.blame(seen, left)
		}
		seen.displaced = &left
	}
	if p.Node == "" {
		return
	}
	displaced := p.displacement(node)
	if displaced != nil && (seen.displaced == nil || !displaced.isRepeatOf(*seen.displaced)) {
		r.blame(seen, *displaced)
	}
	seen.node = p.Node
	seen.displaced = displaced
}

// observeWait handles a pod that is not ready, and has no known fault. Every pod begins that way.
func (r *round) observeWait(p *Pod, seen *seenPod) {
	f := p.waitFinding()
	f.pod = p.Name
	f.since = r.now
	r.harmless = append(r.harmless, f)
	f.tentative = true
	before := cmp.Or(seen.waiting, &f)
	f.since = before.since
	seen.waiting = &f
	if due := f.since.Add(patience); r.now.Before(due) {
		r.recheck = spec.Earlier(cmp.Or(r.recheck, due), due)
	} else if !seen.overdue || before.Key != f.Key {
		seen.overdue = true
		r.blame(seen, f)
	}
}

// observeDeletion handles a pod that is gone or being deleted. No record says who has deleted it.
// wasSurplus is true if the workload had more pods than it needs now.
func (r *round) observeDeletion(seen *seenPod, wasSurplus bool) {
	r.losesPod = r.losesPod || seen.readiness != nil
	node := r.Node(seen.node)
	isOutdated := seen.template != r.Template
	isGivenUp := isOutdated && !seen.isProven && (seen.overdue || r.Template == r.proven)
	isEvicted := node.Cordoned && !isOutdated && !wasSurplus && r.Kind != spec.KindDaemonSet
	f := finding{Key: Key{Reason: Deleted}, message: "the last ready pod was deleted", pod: seen.name, since: r.now}
	switch {
	case seen.isFinal:
	case isGivenUp && seen.waiting != nil && !seen.wasReady:
		seen.waiting.tentative = false
		r.blame(seen, *seen.waiting)
	case isEvicted, node.Status.Verdict == spec.VerdictLost:
		r.blame(seen, nodeFinding(seen.node, &node))
	case isOutdated:
		f.Key = Key{Reason: Rollout, Variant: r.Template}
		f.message = r.rolloutName(r.Template) + " replaced the last ready pod"
		r.harmless = append(r.harmless, f)
	default:
		r.harmless = append(r.harmless, f)
	}
}

// madeFailingPods ends the message of a bad rollout. Cause.Text adapts it to a single pod.
const madeFailingPods = " made pods that failed"

// blame adds a new finding to the causes. If the pod is the result of a rollout, and has never
// worked or exits at once, the rollout comes first.
func (r *round) blame(seen *seenPod, f finding) {
	f.pod = seen.name
	f.since = cmp.Or(f.since, r.now)
	seen.wellSince = time.Time{}
	failsAtStart := !seen.wasReady || slices.Contains([]Reason{Crashed, OOMKilled, Liveness}, f.Reason)
	if !seen.isProven && failsAtStart && f.Node == "" {
		what := madeFailingPods
		if f.tentative {
			what = " waited for its new pods"
		}
		r.causes = append(r.causes, finding{
			Key: Key{Reason: Rollout, Variant: seen.template}, message: r.rolloutName(seen.template) + what,
			pod: f.pod, since: f.since, tentative: f.tentative,
		})
	}
	r.causes = append(r.causes, f)
}
