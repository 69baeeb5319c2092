package facts

import (
	"cmp"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// loadTestLabel marks the nodes and pods of "muster loadtest".
	loadTestLabel = "muster.dev/loadtest"
	kindPod       = "Pod"
	// jobStartTime is how long the pod of a Job may take to start before the Job counts as
	// unavailable. The number of ready pods can't be used for that, because a healthy Job with
	// short-lived pods may never have a ready one.
	jobStartTime = 2 * time.Minute
	// maxStepsBytes limits the part of spec.AnnotationFailoverSteps that an alert shows. The
	// operator writes less.
	maxStepsBytes = 1500
)

// objects has the nodes and workloads with problems, in one view of the store.
type objects struct {
	view *store.View
	// suspects has the pods that were unhealthy in the last collection, or have changed since then.
	// A collection reads only these pods.
	suspects  map[spec.ObjectName]bool
	nodes     map[string]*rules.Node
	workloads map[string]*rules.Workload
	// unready has the status of each node that is not Ready. Unlike the field nodes, it includes
	// the nodes whose alerts are turned off. simulatedLoss is true if a node of a load test is not
	// Ready.
	unready       map[string]*spec.NodeStatus
	simulatedLoss bool
	// blocked has the nodes with the condition NetworkBlocked, by the cause of the condition.
	// unblocked has the causes whose remaining nodes were all deleted or had their alerts turned
	// off. Each value of unblocked is the reason with which the alert about that cause ends.
	blocked   map[string][]rules.BlockedNode
	unblocked map[string]string
	daemons   daemonIndex
}

func (o *objects) collect(view *store.View, now time.Time, firing map[rules.Key]*rules.Alert, failures iter.Seq[*spec.Job]) {
	for _, family := range fleet.PodFamilies {
		for key := range view.Since(o.view, family) {
			o.suspects[key.ObjectName()] = true
		}
	}
	earlier := o.view
	o.view = view
	if nodesChanged(view, earlier) {
		o.collectBlocked()
		o.daemons.setNodes(view)
	}
	o.workloads = map[string]*rules.Workload{}
	o.collectNodes()
	o.collectStatuses()
	o.collectMoves()
	// Build a new map instead of deleting from o.suspects. A Go map never releases its memory, and
	// o.suspects contains all pods of the cluster during the first collection.
	unwell := map[spec.ObjectName]bool{}
	for name := range o.suspects {
		o.daemons.removePod(name)
		pod, ok := fleet.LookupPod(view, name)
		if !ok {
			continue
		}
		o.daemons.addPod(view, &pod)
		if o.addPod(&pod, now) {
			unwell[name] = true
		}
	}
	o.suspects = unwell
	o.collectUnservedNodes()
	o.collectRollouts()
	o.collectShortages()
	byName := func(a, b rules.Pod) int { return cmp.Compare(a.Name.Name, b.Name.Name) }
	for _, node := range o.nodes {
		slices.SortFunc(node.Pods, byName)
		slices.SortFunc(node.Staying, byName)
	}
	for _, w := range o.workloads {
		slices.SortFunc(w.Pods, byName)
		slices.SortFunc(w.ErroredPods, byName)
	}
	for job := range failures {
		o.addFailure(job)
	}
	// The alert about a failed run of a CronJob keeps firing after the Job is deleted, until a
	// later run succeeds.
	for key, alert := range firing {
		if key.Name == rules.JobFailed && alert.Labels["kind"] == spec.KindCronJob && o.resolution(key, alert) == "" {
			o.workload(spec.KindCronJob, o.lookup(spec.KindCronJob, workloadName(alert))).Failure = &spec.Condition{}
		}
	}
}

func isMuted(labels, annotations map[string]string) bool {
	return labels[loadTestLabel] != "" || annotations[spec.AnnotationAlert] == "false"
}

func isObjectMuted(object spec.Object) bool {
	if w, ok := object.(spec.Workload); ok && isMuted(w.Template().Labels, w.Template().Annotations) {
		return true
	}
	return isMuted(object.ObjectMeta().Labels, object.ObjectMeta().Annotations)
}

func (o *objects) collectNodes() {
	before := o.unready
	o.unready = map[string]*spec.NodeStatus{}
	o.nodes = map[string]*rules.Node{}
	o.simulatedLoss = false
	for record := range o.view.All(store.NodeStatus) {
		status := record.Value.(*spec.NodeStatus)
		if status.Verdict == spec.VerdictReady {
			continue
		}
		node, _ := fleet.LookupNode(o.view, record.Key.Name)
		if node.Label(loadTestLabel) != "" {
			o.simulatedLoss = true
			continue
		}
		o.unready[node.Name] = status
		if node.Info != nil && !isObjectMuted(new(node.Meta())) {
			o.nodes[node.Name] = &rules.Node{
				Host: node.Info.Address, Cause: causeOf(&node), Outpost: node.Outpost(), Partitioned: status.Verdict == spec.VerdictPartitioned,
			}
		}
	}
	if maps.Equal(before, o.unready) {
		return
	}
	for record := range o.view.All(store.Bindings) {
		if o.unready[record.Value.(*spec.Binding).Node] != nil {
			o.suspects[record.Key.ObjectName()] = true
		}
	}
}

// causeOf returns why a node is not Ready, for the text of an alert. No alert begins during a
// drain, so the drain of the node is over.
func causeOf(node *fleet.Node) string {
	cause := fmt.Sprintf("Node %s is %s: %s", node.Name, node.Status.Verdict, node.Status.Cause)
	if node.User != nil && !node.User.DrainEndTime.IsZero() {
		cause += ". Its drain ended at " + spec.FormatUTC(node.User.DrainEndTime)
	}
	if steps := node.Meta().Annotations[spec.AnnotationFailoverSteps]; steps != "" {
		cause += ". On Kubernetes: " + excerpt.Head(excerpt.OneLine(strings.ReplaceAll(steps, "\n", "; ")), maxStepsBytes)
	}
	return cause
}

// collectMoves lists, for each node that is not Ready, the pods that have moved since it was lost.
func (o *objects) collectMoves() {
	for move := range store.AllOf[*spec.Failover](o.view, store.Failovers) {
		if node := o.nodes[move.From]; node != nil && move.FollowsLoss(o.unready[move.From].Since) {
			node.Moves = append(node.Moves, fmt.Sprintf("Pod %s moved to %s", move.Pod, move.To))
		}
	}
}

// collectStatuses finds the failed Jobs, the missed runs, and the workloads without a ready pod.
func (o *objects) collectStatuses() {
	for _, kind := range fleet.Workloads {
		for record := range o.view.All(kind.Status) {
			key := record.Key
			key.Family = kind.Objects
			noneReady := false
			switch status := record.Value.(type) {
			case *spec.DeploymentStatus:
				noneReady = status.Ready == 0
			case *spec.StatefulSetStatus:
				noneReady = status.ReadyReplicas == 0
			case *spec.DaemonSetStatus:
				noneReady = status.NumberReady == 0 && status.DesiredNumberScheduled > 0
			case *spec.CronJobStatus:
				if !status.MissedSince.IsZero() {
					w := o.workload(kind.Name, o.lookup(kind.Name, key.ObjectName()))
					w.MissedSince = status.MissedSince
					w.Waiting = status.Waiting
				} else {
					o.addBlockedRun(key.ObjectName(), status)
				}
			case *spec.JobStatus:
				// Treat a Job whose pods keep failing as unavailable while it waits for a retry.
				// Waiting for the Job itself to fail could miss the problem: by default that takes
				// 10 minutes of retries, and a CronJob may replace the Job earlier.
				backsOff := status.ConsecutiveFailures > 1 && status.Active == 0
				noneReady = backsOff && status.Finished() == nil && status.Holds(spec.JobSuspended) == nil
				if job := failedJob(o.view.Lookup(key), record); job != nil {
					o.addFailure(job)
				}
			}
			if !noneReady {
				continue
			}
			if w, _, ok := store.Get[spec.Workload](o.view, key); ok {
				o.workload(kind.Name, w).Unavailable = w.Replicas() == nil || *w.Replicas() > 0
			}
		}
	}
}

// addBlockedRun notes a Job that keeps a due run of a CronJob from starting, if there is one.
func (o *objects) addBlockedRun(name spec.ObjectName, status *spec.CronJobStatus) {
	cronJob, ok := o.lookup(spec.KindCronJob, name).(*spec.CronJob)
	if !ok || cronJob.Spec.ConcurrencyPolicy == spec.AllowConcurrent || status.Suspended {
		return
	}
	for _, active := range status.Active {
		job, ok := o.lookup(spec.KindJob, spec.ObjectName{Namespace: name.Namespace, Name: active}).(*spec.Job)
		if !ok {
			continue
		}
		// A due run waits until its startingDeadlineSeconds have passed, and is then skipped.
		blocks := status.Waiting != "" || status.SkippedUntil.After(job.CreateTime)
		if blocks {
			w := o.workload(spec.KindCronJob, cronJob)
			w.BlockedSince = cronJob.Spec.Timetable()(job.CreateTime)
			w.BlockedBy = job.Name
			return
		}
	}
}

// failedJob returns a Job with its status if it has failed, and otherwise nil. The Job's pods may
// still be running. Both records may be nil.
func failedJob(job, status *store.Record) *spec.Job {
	if job == nil || status == nil || status.Value.(*spec.JobStatus).Holds(spec.JobFailureTarget) == nil {
		return nil
	}
	return job.Value.(*spec.Job).WithStatus(status.Value).(*spec.Job)
}

func (o *objects) addFailure(job *spec.Job) {
	failure := job.Status.Holds(spec.JobFailureTarget)
	if w := o.workload(spec.KindJob, job); !o.succeededSince(w.Kind, w.ObjectName, failure.TransitionTime) {
		w.Failure = failure
	}
}

func (o *objects) succeededSince(kind string, name spec.ObjectName, failure time.Time) bool {
	if kind != spec.KindCronJob {
		return false
	}
	status, _, ok := store.Get[*spec.CronJobStatus](o.view, fleet.WorkloadKindOf(kind).StatusKey(name))
	return ok && !status.LastSuccessfulTime.Before(failure)
}

// addPod adds a pod to the facts of its node and its workload. It reports whether the next
// collection must read the pod again, even if it does not change.
func (o *objects) addPod(p *fleet.Pod, now time.Time) bool {
	state := p.State(o.view)
	if state == fleet.Succeeded || p.Labels[loadTestLabel] != "" {
		return false
	}
	if p.RetiresWithNode(o.view) {
		return true
	}
	pod := rules.Pod{Name: p.Key(), Node: p.Node(), Created: p.CreateTime, Failed: state == fleet.Failed}
	pod.NodeIsAway = o.unready[pod.Node] != nil
	probeError := p.ProbeError()
	needsNode := !pod.Failed && !p.OwnerRules().PerNode
	if node := o.nodes[pod.Node]; node != nil && !p.Deleting() {
		if needsNode {
			node.Pods = append(node.Pods, pod)
		}
		if node.Partitioned && !pod.Failed && p.Stop == nil {
			node.Staying = append(node.Staying, pod)
		}
	}
	if state == fleet.Ready {
		if probeError != nil {
			w := o.workload(kindPod, p.Pod)
			w.ErroredPods = append(w.ErroredPods, pod)
		}
		return pod.NodeIsAway || probeError != nil
	}
	if p.OwnerRules().PerNode {
		pod.Node = p.Spec.NodeName
	}
	pod.BlockedByProbe = probeError != nil && probeError.Reason == spec.ReasonProbeBlocksReadiness
	displaced := state == fleet.Unschedulable && p.Reported != nil
	stranded := state == fleet.Unreachable || displaced
	pod.Waits = needsNode && stranded
	status := p.LastStatus()
	for _, container := range slices.Concat(status.InitContainers, status.Containers) {
		if end := container.Last.Terminated; end != nil && !container.Ready {
			pod.Restarted = true
			if !end.StartedAt.IsZero() {
				pod.LastRun = max(pod.LastRun, end.FinishedAt.Sub(end.StartedAt))
			}
		}
	}
	pod.BacksOff = state == fleet.CrashLooping
	if isObjectMuted(p.Pod) {
		if owner := fleet.Owner(o.view, p.Pod); owner != nil {
			o.workload(p.Owner.Kind, owner).HasMutedPod = true
		}
		return true
	}
	w := o.workload(kindPod, p.Pod)
	w.Pods = append(w.Pods, pod)
	if probeError != nil {
		w.ErroredPods = append(w.ErroredPods, pod)
	}
	if p.Spec.RestartPolicy != spec.RestartAlways {
		stuck := status.Phase == spec.PhasePending && !p.Started() && now.Sub(p.CreateTime).Abs() > jobStartTime && !o.jobRuns(p)
		w.Unavailable = w.Unavailable || stuck
	} else if p.Owner == nil {
		w.Unavailable = true
	}
	return true
}

// jobRuns reports whether a pod belongs to a Job that has a ready pod.
func (o *objects) jobRuns(p *fleet.Pod) bool {
	if p.Owner == nil {
		return false
	}
	status, _, ok := store.Get[*spec.JobStatus](o.view, store.Key{Family: store.JobState, Namespace: p.Namespace, Name: p.Owner.Name})
	return ok && status.Ready > 0
}

// lookup returns a pod or workload, or nil.
func (o *objects) lookup(kind string, name spec.ObjectName) spec.Object {
	key := cmp.Or(fleet.WorkloadKindOf(kind).Objects, store.Pods).Key(name)
	object, _, _ := store.Get[spec.Object](o.view, key)
	return object
}

// workload returns the facts of an object's topmost owner, and adds them to o.workloads. If the
// owner is deleted, or alerts are turned off, the result is not added to o.workloads. The caller
// can still set fields of the result, but no rule sees it.
func (o *objects) workload(kind string, object spec.Object) *rules.Workload {
	if object == nil || isObjectMuted(object) {
		return &rules.Workload{}
	}
	meta := object.ObjectMeta()
	if owner := meta.Owner; owner != nil {
		return o.workload(owner.Kind, o.lookup(owner.Kind, spec.ObjectName{Namespace: meta.Namespace, Name: owner.Name}))
	}
	subject := kind + "/" + meta.Key().String()
	w := o.workloads[subject]
	if w == nil {
		w = &rules.Workload{Kind: kind, ObjectName: meta.Key(), Version: fmt.Sprint(meta.UID, meta.Generation)}
	}
	if !meta.Deleting() {
		o.workloads[subject] = w
	}
	return w
}

func workloadName(alert *rules.Alert) spec.ObjectName {
	return spec.ObjectName{Namespace: alert.Labels["namespace"], Name: alert.Labels["workload"]}
}

// resolution implements rules.ClusterFacts.Resolution.
func (o *objects) resolution(key rules.Key, alert *rules.Alert) string {
	kind := alert.Labels["kind"]
	switch {
	case key == rules.SplitKey:
		return ""
	case key.Name == rules.NodeLost, key.Name == rules.NodeFlapping, key.Name == rules.NodePartitioned:
		return o.nodeResolution(key.Subject)
	case key.Name == rules.NodeNetworkBlocked:
		return o.unblocked[key.Subject]
	case kind == "":
		return ""
	}
	switch object := o.lookup(kind, workloadName(alert)); {
	// The Job was deleted right after its failure. Its alert must fire until the Collector forgets
	// the failure.
	case object == nil && o.workloads[key.Subject] != nil:
		return ""
	case object == nil:
		return "deleted"
	case isObjectMuted(object):
		return rules.TurnedOff
	case key.Name == rules.RolloutStuck && isPaused(object):
		return "paused"
	case key.Name == rules.JobFailed && o.succeededSince(kind, workloadName(alert), cmp.Or(alert.FailedAt, alert.StartsAt)):
		return "resolved"
	}
	return ""
}

// nodeResolution returns why a node gets no alerts, or "" if it gets them.
func (o *objects) nodeResolution(name string) string {
	node, ok := fleet.LookupNode(o.view, name)
	switch {
	case !ok:
		return "deleted"
	case isObjectMuted(new(node.Meta())):
		return rules.TurnedOff
	}
	return ""
}
