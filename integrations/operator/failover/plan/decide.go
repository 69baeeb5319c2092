// Package plan decides what muster writes to Kubernetes when a Node seems dead. See
// docs/guides/kubernetes-failover.md.
//
// The package has no clock, I/O or goroutines, and [Decide] remembers nothing: the progress of a
// failover is in Kubernetes' objects.
// votes.go reads the outposts' votes, lease.go bounds the age of the Node's Lease, and pods.go says
// which pods may run twice.
package plan

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/musterhq/muster/integrations/kubeclient/core"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// TaintKey is the key of muster's taint. Its effect is NoSchedule, and its value is the
	// Lease.Renewal at the time of the loss.
	TaintKey = "muster.dev/lost"
	// outOfServiceKey is the key of the taint with which an admin or a fencing tool confirms that a
	// machine is off.
	outOfServiceKey = "node.kubernetes.io/out-of-service"
	// outpostMargin is how long before its Node's failure an outpost may be away, and still count
	// as a sign of the same loss.
	outpostMargin = 10 * time.Second
)

// Mode limits what the operator does.
type Mode string

// The modes.
const (
	// Off does nothing.
	Off Mode = "off"
	// Report plans the writes of Replace. The caller only reports them.
	Report Mode = "report"
	// Traffic taints a silent Node, and takes its pods out of traffic.
	Traffic Mode = "traffic"
	// Replace also deletes pods.
	Replace Mode = "replace"
)

// Facts are the input for the decision about one Node.
type Facts struct {
	Mode Mode
	Node core.Node
	// Pods has the Node's pods. If some are missing, the plan only lacks their writes.
	Pods []core.Pod
	// Lease is nil if it could not be read.
	Lease *Lease
	// Targets is nil if the votes are unknown, or if someone else has changed the check.
	Targets Targets
	// Outposts has the Node's own outpost and those that vote for it, by name. It has only outposts
	// of this chart.
	Outposts map[string]Outpost
	// ReachedUntil is when IsReached last stopped being true. It is zero if the caller has not seen
	// that.
	ReachedUntil time.Time
}

// Outpost is what the operator knows about an outpost.
type Outpost struct {
	Response Response
	// AwaySince is when muster reached a verdict other than Ready about it. It is zero while the
	// outpost is Ready.
	AwaySince time.Time
}

// Response is the result of a request to an outpost.
type Response int

// The responses.
const (
	NotAsked Response = iota
	Answered
	Silent
)

// Plan is the result of Decide. The zero value means that there is nothing to do, and nothing to
// say.
type Plan struct {
	// Writes is in the order in which the steps must happen.
	Writes []Write
	// Refusal explains the writes that are left out. It may be zero.
	Refusal Refusal
}

// Write is one step of a failover.
type Write struct {
	Step Step
	// Taints is the Node's new list of taints, for AddTaint and RemoveTaint.
	Taints []core.Taint
	// Pods is not empty for the other steps. Each pod needs a request of its own.
	Pods []core.Pod
	// Reason is a clause that can follow the word "because".
	Reason string
}

// Step is a kind of write.
type Step int

// The steps.
const (
	AddTaint Step = iota
	SetNotReady
	Delete
	ForceDelete
	RemoveTaint
)

// Refusal says why the operator does not act, or does not go further.
type Refusal struct {
	Cause Cause
	// Reason is a clause that can follow the word "because". Sentences with details may follow.
	Reason string
}

// Cause is a kind of refusal.
type Cause string

// The causes. The last two keep only pods from being deleted. The others stop every step except
// RemoveTaint.
const (
	VotesUnknown     Cause = "VotesUnknown"
	MachineAnswers   Cause = "MachineAnswers"
	TooFewNodes      Cause = "TooFewNodes"
	MassLoss         Cause = "MassLoss"
	AddressDenied    Cause = "AddressDenied"
	NoQuorum         Cause = "NoQuorum"
	LeaseUnknown     Cause = "LeaseUnknown"
	LeaseRenewed     Cause = "LeaseRenewed"
	NoOutpost        Cause = "NoOutpost"
	OutpostLeftEarly Cause = "OutpostLeftEarly"
	OutpostNotAsked  Cause = "OutpostNotAsked"
	OutpostAnswers   Cause = "OutpostAnswers"
	LeaseFresh       Cause = "LeaseFresh"
	PodsMustStay     Cause = "PodsMustStay"
)

// Decide returns the next writes for a Node. Call it again with new facts after the writes, because
// some steps wait until an earlier one is visible. If the refusal is OutpostNotAsked, ask the
// Node's outpost and call it again.
func Decide(f Facts) Plan {
	if f.Mode == Off {
		return Plan{}
	}
	if reason := f.whyUndo(); reason != "" {
		return Plan{Writes: []Write{{Step: RemoveTaint, Taints: f.otherTaints(), Reason: reason}}}
	}
	if f.Targets == nil {
		return Plan{Refusal: Refusal{VotesUnknown, "the votes can't be read, or someone else has changed the check"}}
	}
	if !f.IsFailing() {
		return Plan{}
	}
	if refusal := f.whyNotSilent(); refusal.Cause != "" {
		return Plan{Refusal: refusal}
	}
	var p Plan
	f.planTraffic(&p)
	if f.Mode != Traffic {
		f.planDeletions(&p)
	}
	return p
}

// whyUndo returns the proof that a tainted Node lives. It returns "" without a proof or without a
// taint.
func (f *Facts) whyUndo() string {
	taint := f.Node.FindTaint(TaintKey)
	switch {
	case taint == nil:
		return ""
	case f.Lease != nil && f.Lease.Renewal != taint.Value:
		return "its kubelet has renewed the Lease"
	case f.IsReached():
		return "its machine answers"
	case f.Outposts[f.Node.Metadata.Name].Response == Answered:
		return "its own outpost answers"
	}
	return ""
}

// whyNotSilent returns the first sign that the Node may live, or the first lack of evidence. It
// returns zero for a silent Node.
func (f *Facts) whyNotSilent() Refusal {
	switch {
	case f.IsReached():
		return Refusal{MachineAnswers, "its machine answers"}
	case len(f.Targets) <= Quorum:
		return Refusal{TooFewNodes, fmt.Sprintf("a verdict needs %d other Nodes, and the cluster has %d in all", Quorum, len(f.Targets))}
	case f.Targets.IsMassLoss():
		return Refusal{MassLoss, fmt.Sprintf("%d of %d Nodes fail or lack votes, which is over a third", f.Targets.countLost(), len(f.Targets))}
	case len(f.witnesses(Denied)) > 0 && !f.target().Down:
		return Refusal{AddressDenied, "the outposts may not probe its address: add it to outpost.allow"}
	case !f.target().Down || len(f.witnesses(CannotConnect)) < Quorum:
		return Refusal{NoQuorum, fmt.Sprintf("fewer than %d outposts of other Nodes confirm that it is silent", Quorum)}
	case f.Lease == nil:
		return Refusal{LeaseUnknown, "its Lease can't be read"}
	case f.Lease.wasRenewedAfter(f.failingSince()):
		return Refusal{LeaseRenewed, "its kubelet has renewed the Lease while the target was Down"}
	}
	return f.outpostVeto()
}

// outpostVeto returns zero if the Node's own outpost has become silent too.
func (f *Facts) outpostVeto() Refusal {
	outpost, exists := f.Outposts[f.Node.Metadata.Name]
	leftBefore := func(t time.Time) bool { return !outpost.AwaySince.IsZero() && outpost.AwaySince.Before(t) }
	switch {
	case !exists || leftBefore(f.Node.Metadata.CreationTimestamp):
		return Refusal{NoOutpost, "no outpost has run on it, so nothing can confirm the loss"}
	case outpost.Response == Answered:
		return Refusal{OutpostAnswers, "its own outpost answers"}
	case outpost.Response == NotAsked:
		return Refusal{OutpostNotAsked, "its own outpost could not be asked"}
	case leftBefore(f.failingSince().Add(-outpostMargin)) && f.Lease.isFresh():
		// The silence of this outpost has another cause. An overdue Lease must take its place as
		// the second sign.
		return Refusal{OutpostLeftEarly, fmt.Sprintf("its outpost was already away, and its Lease may be younger than %v", LeaseLimit)}
	}
	return Refusal{}
}

// planTraffic adds the taint and the pods' readiness. The taint comes first, because the Node stays
// Ready and would get new pods.
func (f *Facts) planTraffic(p *Plan) {
	const reason = "neither the Node's kubelet nor its outpost answers"
	if f.Node.FindTaint(TaintKey) == nil {
		p.Writes = append(p.Writes, Write{Step: AddTaint, Taints: append(f.otherTaints(), f.taint()), Reason: reason})
	}
	var ready []core.Pod
	for _, pod := range f.ownPods() {
		if pod.IsReady() {
			ready = append(ready, pod)
		}
	}
	p.addPods(SetNotReady, ready, reason)
}

// planDeletions adds the pods that get a replacement.
func (f *Facts) planDeletions(p *Plan) {
	// The scheduler must see the taint before it places a replacement, so deletions wait for the
	// next decision. In a report, neither the taint nor the pods' readiness ever changes.
	isReport := f.Mode == Report
	if f.Node.FindTaint(TaintKey) == nil && !isReport {
		return
	}
	isFenced := f.Node.FindTaint(outOfServiceKey) != nil
	var replaceable, terminating []core.Pod
	staying := map[string][]string{}
	for _, pod := range f.ownPods() {
		obstacle := whyStays(&pod, f.taint())
		switch {
		case pod.IsReady() && !isReport:
			// The pod must first lose its traffic. The admission policy refuses to delete a Ready
			// pod.
		case pod.IsTerminating():
			if isFenced && mayForce(&pod) {
				terminating = append(terminating, pod)
			}
		case obstacle == "":
			replaceable = append(replaceable, pod)
		case !belongsToNode(&pod):
			staying[obstacle] = append(staying[obstacle], PodName(&pod))
		}
	}
	if len(replaceable)+len(terminating) > 0 && f.Lease.isFresh() {
		p.Refusal = Refusal{LeaseFresh, fmt.Sprintf("the Node's Lease may be younger than %v", LeaseLimit)}
		return
	}
	p.addPods(Delete, replaceable, fmt.Sprintf("the Node is silent, and its Lease is at least %v old", LeaseLimit))
	p.addPods(ForceDelete, terminating, "someone has declared the Node out of service")
	if len(staying) > 0 {
		p.Refusal = Refusal{PodsMustStay, "they are not safe to replace"}
	}
	for _, obstacle := range slices.Sorted(maps.Keys(staying)) {
		p.Refusal.Reason += ". " + obstacle + ": " + excerpt.List(staying[obstacle])
	}
}

func (p *Plan) addPods(step Step, pods []core.Pod, reason string) {
	if len(pods) > 0 {
		p.Writes = append(p.Writes, Write{Step: step, Pods: pods, Reason: reason})
	}
}

// ownPods returns the unfinished pods of the Node.
func (f *Facts) ownPods() (pods []core.Pod) {
	for _, pod := range f.Pods {
		isFinished := pod.Status.Phase == string(spec.PhaseSucceeded) || pod.Status.Phase == string(spec.PhaseFailed)
		if pod.Spec.NodeName == f.Node.Metadata.Name && !isFinished {
			pods = append(pods, pod)
		}
	}
	return pods
}

// taint returns muster's taint of the Node, or the one that it would get now.
func (f *Facts) taint() core.Taint {
	if taint := f.Node.FindTaint(TaintKey); taint != nil {
		return *taint
	}
	return core.Taint{Key: TaintKey, Value: f.Lease.Renewal, Effect: "NoSchedule", TimeAdded: f.Lease.serverTime}
}

func (f *Facts) otherTaints() (taints []core.Taint) {
	for _, taint := range f.Node.Spec.Taints {
		if taint.Key != TaintKey {
			taints = append(taints, taint)
		}
	}
	return taints
}
