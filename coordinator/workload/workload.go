// Package workload has the controllers of all workloads, one file per kind. Decide returns the
// objects to create, the pods to delete, the changes to the rollout history, and the new status. It
// does no I/O, and package leader writes the result.
//
// # Revisions
//
// Each template of a Deployment is a record of its own, deployrevisions/NS/NAME@HASH. The leader
// stores it before it creates the template's first pod. The record also keeps the pods running if
// another version of muster hashes the template differently. The history is not part of the
// Deployment or its status, because every change of the status would then send eleven templates to
// every watcher.
// Rollouts use Kubernetes' arithmetic, but no ReplicaSets.
//
// "muster apply" keeps the time of the last "muster rollout restart" in the template, so applying a
// manifest again restarts nothing.
package workload

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// minLife is how old a succeeded or failed pod must be before it is replaced. It prevents a tight
// loop if pods fail immediately.
const minLife = 10 * time.Second

// minEvictedLife replaces minLife for a pod that its node has evicted, because the replacement may
// fill a disk again. The value is the kubelet's evictionPressureTransitionPeriod.
const minEvictedLife = 5 * time.Minute

// Pod is a workload's pod with its current state.
type Pod struct {
	*spec.Pod
	// Ready is the pod's Ready condition.
	Ready bool
	// Node is the node that the pod is bound to, or "".
	Node string
	// Stuck is a message for the user. It is set if the pod's node is not Ready and muster can
	// neither move nor remove the pod by itself. The message names the pod, the node and the
	// command that resolves the situation.
	Stuck string
	// ReadySince is the time at which the pod became ready, according to the clock of its node.
	ReadySince time.Time
	Phase      spec.Phase
	// Evicted is true if the pod's node has evicted it.
	Evicted bool
	// MayHaveKilledNode is true if the pod's node exists and is not Ready. It is false if the pod
	// had already been ready on that node for a long time before the failure.
	MayHaveKilledNode bool
	// LostWith is the pod's node if the pod has failed because that node was lost.
	LostWith string
	// Restarts is the total number of restarts of the pod's containers.
	Restarts int32
	// Failure describes the pod's latest failure, such as "container main exited with 3". It may be
	// empty.
	Failure string
}

// Node is a node that can run pods.
type Node struct {
	Name   string
	Labels map[string]string
	Taints []spec.Taint
	// Ready is true if the node can start and stop pods now.
	Ready bool
	// Retiring is true if the node is ephemeral and has announced its shutdown.
	Retiring bool
	// Since is the time at which the node got its current verdict, such as Ready or Lost.
	Since time.Time
}

// Decision lists the next changes for a workload.
type Decision struct {
	// Create contains the new objects, such as pods. The caller sets their UID and creation time.
	Create []spec.Object
	Delete []*spec.Pod
	// Hold has the pods that must not fail over until the next decision, because they may have
	// killed their node.
	Hold []*spec.Pod
	// DeleteWorkloads has the workloads to mark as deleted. It may include the workload that this
	// decision is for.
	DeleteWorkloads []spec.Workload
	// Remove tells the caller to remove the workload from the store. It is set when a deleted
	// workload has no pods left.
	Remove bool
	// Record is a revision to store, or nil. The caller must store it before making any other
	// change.
	Record *spec.ControllerRevision
	// Forget lists the revisions that exceed revisionHistoryLimit. The caller deletes them.
	Forget []*spec.ControllerRevision
	// Status is a pointer to the new status, such as a *spec.DeploymentStatus. It is nil if the
	// status is unchanged.
	Status any
	// Events lists the events to record after the decision is stored. Each event has a type, a
	// reason and a message. An event is about the workload, unless its field Involved names a pod.
	Events []spec.Event
	// Recheck is the time at which Decide must be called again, even if the input is unchanged. It
	// is zero if no such call is needed.
	Recheck time.Time
}

// Input is the current state of a workload.
type Input struct {
	// Pods contains all pods of the workload, including terminating ones.
	Pods []Pod
	// History contains the stored revisions in any order.
	History []*spec.ControllerRevision
	// RestartsDeferred explains why the restart limiter defers restarts. It is empty if no restarts
	// are deferred.
	RestartsDeferred string
	// DeferralUnknown is true if the state of the restart limiter is not known yet. Decide then
	// keeps the existing RestartsDeferred condition.
	DeferralUnknown bool
	// Restoring is true during the waiting time after the store was restored from a snapshot. Pods
	// that must never run twice (fenced pods) don't start in that time.
	Restoring bool
	// Unreported is true during that time if one of the pods has not been reported since the
	// restore. The caller then creates and deletes nothing for the workload.
	Unreported bool
	// Owned has the workloads that this workload has created, such as the Jobs of a CronJob. They
	// include their status, and are not sorted.
	Owned []spec.Workload
	// JobRuns is true if a Job in Owned has a running pod, and the node of that pod still renews
	// its lease.
	JobRuns bool
	// RestoreTime is when the store was last restored from a snapshot, or zero.
	RestoreTime time.Time
	// Nodes returns all nodes, sorted by name.
	Nodes func() []Node
	// Exists reports whether the store has an object with the same kind and name.
	Exists func(spec.Object) bool
	// Suffix returns a new random suffix for a pod name on each call.
	Suffix func() string
	Now    time.Time
}

// Decide returns the next step toward the desired state of w, which must include its stored status.
func Decide(w spec.Workload, in Input) Decision {
	switch w := w.(type) {
	case *spec.Deployment:
		return decideDeployment(w, in)
	case *spec.StatefulSet:
		return decideStatefulSet(w, in)
	case *spec.DaemonSet:
		return decideDaemonSet(w, in)
	case *spec.Job:
		return decideJob(w, in)
	case *spec.CronJob:
		return decideCronJob(w, in)
	}
	panic(fmt.Sprintf("%T has no controller", w))
}

// controller is the part of the working state that all kinds share.
type controller struct {
	Input
	kind     string
	owner    *spec.Meta
	template *spec.PodTemplate
	minReady time.Duration
	// hash identifies the current template.
	hash string
	// newest is the latest revision, or nil. While the workload is paused, new pods use this
	// revision's template.
	newest *spec.ControllerRevision
	// gone contains the pods that are already in out.Delete.
	gone map[*spec.Pod]bool
	// obstacle is the first reason that this decision has found for the workload to wait. See
	// waitFor.
	obstacle spec.Event
	out      Decision
}

func newController(kind string, w spec.Workload, minReady time.Duration, in Input) controller {
	return controller{
		Input: in, kind: kind, owner: w.ObjectMeta(), template: w.Template(), minReady: minReady, hash: spec.TemplateHash(w.Template()),
		gone: map[*spec.Pod]bool{},
	}
}

// remove completes the decision for a deleted workload.
func (c *controller) remove() Decision {
	for _, p := range c.Pods {
		if !p.Deleting() {
			c.delete(p)
		}
	}
	for _, w := range c.Owned {
		c.deleteWorkload(w)
	}
	c.out.Remove = len(c.Pods)+len(c.Owned) == 0
	return c.out
}

func (c *controller) record(eventType, reason, message string) {
	c.out.Events = append(c.out.Events, spec.Event{Type: eventType, Reason: reason, Message: message})
}

// waitFor records why the workload can't advance. Only the first call in a decision has an effect.
// The message must name the command that ends the wait. It must also stay the same while the wait
// lasts, because each new message causes an event.
func (c *controller) waitFor(eventType, reason, message string) {
	if c.obstacle.Message == "" {
		c.obstacle = spec.Event{Type: eventType, Reason: reason, Message: message}
	}
}

// updateWaiting sets the field Waiting of a status, and records an event for a new wait. Call it at
// the end of a decision.
func (c *controller) updateWaiting(waiting *string) {
	if c.Unreported && len(c.out.Create)+len(c.out.Delete) > 0 {
		c.obstacle = spec.Event{
			Type: spec.EventNormal, Reason: "WaitingAfterRestore",
			Message: `no pod is created or deleted until the nodes have reported the pods, or the safety wait after the restore ends: ` +
				`"muster status" shows the remaining time`,
		}
	}
	if message := c.obstacle.Message; message != "" && message != *waiting {
		c.out.Events = append(c.out.Events, c.obstacle)
	}
	*waiting = c.obstacle.Message
}

// isCurrent reports whether a pod was created from the current template.
func (c *controller) isCurrent(p Pod) bool { return p.TemplateHash() == c.hash }

// available reports whether a pod has been ready for at least minReadySeconds. If a ready pod must
// still wait, the method schedules another check through Decision.Recheck. A pod in Decision.Hold
// is on a failed node, so it is unavailable even if it last reported itself as ready.
func (c *controller) available(p Pod) bool {
	return p.Ready && !slices.Contains(c.out.Hold, p.Pod) && (c.minReady == 0 || c.reached(p.ReadySince.Add(c.minReady)))
}

func (c *controller) recheck(at time.Time) {
	if c.out.Recheck.IsZero() || at.Before(c.out.Recheck) {
		c.out.Recheck = at
	}
}

// finished reports whether a pod has terminated and should be replaced. A pod that is younger than
// minLife is not replaced yet.
// Otherwise, a pod that fails immediately would be recreated in a tight loop.
func (c *controller) finished(p Pod) bool {
	if !p.Phase.Final() {
		return false
	}
	life := minLife
	if p.Evicted {
		life = minEvictedLife
	}
	return c.reached(p.CreateTime.Add(life))
}

func (c *controller) delete(p Pod) {
	if !c.gone[p.Pod] {
		c.gone[p.Pod] = true
		c.out.Delete = append(c.out.Delete, p.Pod)
	}
}

func (c *controller) deleteWorkload(w spec.Workload) {
	if !w.ObjectMeta().Deleting() {
		c.out.DeleteWorkloads = append(c.out.DeleteWorkloads, w)
	}
}

// reached reports whether a time has come. If not, it schedules another decision for that time.
func (c *controller) reached(at time.Time) bool {
	if at.After(c.Now) {
		c.recheck(at)
	}
	return !at.After(c.Now)
}

// updateHistory gives the current template the highest revision number, and prunes unused revisions
// beyond the history limit. A paused workload records no new revision.
func (c *controller) updateHistory(limit int32, paused bool) {
	history := slices.Clone(c.History)
	slices.SortFunc(history, func(a, b *spec.ControllerRevision) int {
		return cmp.Or(cmp.Compare(b.Revision, a.Revision), cmp.Compare(a.Hash, b.Hash))
	})
	if len(history) > 0 {
		c.newest = history[0]
	}
	at := slices.IndexFunc(history, func(h *spec.ControllerRevision) bool { return h.Hash == c.hash })
	if at < 0 {
		// Another version of muster may have computed a different hash for the same template. Reuse
		// that hash to avoid a rollout.
		at = slices.IndexFunc(history, func(h *spec.ControllerRevision) bool { return spec.TemplateHash(&h.Template) == c.hash })
		if at >= 0 {
			c.hash = history[at].Hash
		}
	}
	cause := c.owner.ChangeCause()
	switch {
	case paused:
	case at < 0:
		template := spec.PodTemplate{
			Labels: maps.Clone(c.template.Labels), Annotations: maps.Clone(c.template.Annotations), Spec: c.template.Spec.Clone(),
		}
		c.out.Record = &spec.ControllerRevision{
			Owner: c.owner.UID, Revision: 1, Hash: c.hash, Template: template, CreateTime: c.Now, ChangeCause: cause,
		}
	case at > 0 || history[0].ChangeCause != cause:
		again := *history[at]
		again.ChangeCause = cause
		c.out.Record = &again
	}
	if rec := c.out.Record; rec != nil {
		if at != 0 && c.newest != nil {
			rec.Revision = c.newest.Revision + 1
		}
		c.newest = rec
	}
	used := map[string]bool{c.hash: true}
	if c.newest != nil {
		used[c.newest.Hash] = true
	}
	for _, p := range c.Pods {
		used[p.TemplateHash()] = true
	}
	kept := 0
	for _, h := range history {
		if used[h.Hash] {
			continue
		}
		kept++
		if kept > int(limit) {
			c.out.Forget = append(c.out.Forget, h)
		}
	}
}

// labelNumber returns the value of a pod's label as a number. The label must be in
// spec.OwnerLabels. Users can't change those labels, so the value is always a valid number.
func labelNumber(p Pod, label string) int64 {
	n, _ := strconv.ParseInt(p.Labels[label], 10, 64)
	return n
}

func count(pods []Pod, which func(Pod) bool) int {
	n := 0
	for _, p := range pods {
		if which(p) {
			n++
		}
	}
	return n
}

// newPod builds a pod from a template. Its labels are never nil.
func (c *controller) newPod(name string, t *spec.PodTemplate) *spec.Pod {
	p := &spec.Pod{
		Meta: spec.Meta{
			Namespace: c.owner.Namespace, Name: name, Labels: map[string]string{}, Annotations: maps.Clone(t.Annotations),
			Owner: c.ownerRef(), Generation: 1, Quantities: c.owner.Quantities,
		},
		Spec: new(t.Spec.Clone()),
	}
	maps.Copy(p.Labels, t.Labels)
	return p
}

func (c *controller) ownerRef() *spec.OwnerRef {
	return &spec.OwnerRef{Kind: c.kind, Name: c.owner.Name, UID: c.owner.UID}
}

// maxName is the length limit of a hostname and of a label's value.
const maxName = 63

// joinName appends tail to a workload's name. It shortens the name first if the result would be
// longer than maxName.
func joinName(name, tail string) string {
	if room := maxName - len(tail); len(name) > room {
		name = strings.TrimRight(name[:room], "-.")
	}
	return name + tail
}
