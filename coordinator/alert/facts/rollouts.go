package facts

import (
	"fmt"
	"slices"

	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
)

// collectRollouts sets rules.Workload.Rollout. Call it after the pods have been added to their
// workloads.
//
// Only a Deployment has a progress deadline in its spec. StatefulSets and DaemonSets get its
// default, in addition to their minReadySeconds.
func (o *objects) collectRollouts() {
	for record := range o.view.All(store.DeployState) {
		if status := record.Value.(*spec.DeploymentStatus); status.DeadlineExceeded() {
			o.addDeploymentRollout(record.Key.ObjectName(), status)
		}
	}
	for record := range o.view.All(store.StatefulSetState) {
		o.addStatefulSetRollout(record.Key.ObjectName(), record.Value.(*spec.StatefulSetStatus))
	}
	for record := range o.view.All(store.DaemonSetState) {
		if status := record.Value.(*spec.DaemonSetStatus); status.UpdatedNumberScheduled < status.DesiredNumberScheduled {
			o.addDaemonSetRollout(record.Key.ObjectName(), status)
		}
	}
}

// isPaused reports whether a workload replaces its pods only after a user has acted.
func isPaused(object spec.Object) bool {
	switch w := object.(type) {
	case *spec.Deployment:
		return w.Spec.Paused
	case *spec.StatefulSet:
		return w.Spec.UpdateStrategy.Type == spec.OnDelete || w.Spec.UpdateStrategy.Partition >= max(1, w.Spec.Replicas)
	case *spec.DaemonSet:
		return w.Spec.UpdateStrategy.Type == spec.OnDelete
	}
	return false
}

func (o *objects) addDeploymentRollout(name spec.ObjectName, status *spec.DeploymentStatus) {
	d, ok := o.lookup(spec.KindDeployment, name).(*spec.Deployment)
	if ok && !isPaused(d) {
		setRollout(o.workload(spec.KindDeployment, d), rules.Rollout{Revision: fmt.Sprint(d.UID, status.Revision)}, status.Waiting)
	}
}

func (o *objects) addStatefulSetRollout(name spec.ObjectName, status *spec.StatefulSetStatus) {
	set, ok := o.lookup(spec.KindStatefulSet, name).(*spec.StatefulSet)
	if !ok || isPaused(set) {
		return
	}
	hasPodsLeft := status.UpdatedReplicas < set.Spec.Replicas-set.Spec.UpdateStrategy.Partition
	isIncomplete := status.CurrentRevision != status.UpdateRevision
	if !hasPodsLeft && !isIncomplete {
		return
	}
	// A rollout that has reached its partition stays incomplete on purpose. It is stuck only if one
	// of its new pods is not ready.
	w := o.workload(spec.KindStatefulSet, set)
	isNew := func(p rules.Pod) bool {
		return o.lookup(kindPod, p.Name).ObjectMeta().Labels[spec.LabelControllerRevision] == status.UpdateRevision
	}
	if hasPodsLeft || slices.ContainsFunc(w.Pods, isNew) {
		setRollout(w, rules.Rollout{
			Revision: fmt.Sprint(set.UID, status.Revision), Updated: status.UpdatedReplicas,
			Deadline: spec.DefaultProgressDeadline + set.Spec.MinReady,
		}, status.Waiting)
	}
}

func (o *objects) addDaemonSetRollout(name spec.ObjectName, status *spec.DaemonSetStatus) {
	d, ok := o.lookup(spec.KindDaemonSet, name).(*spec.DaemonSet)
	if !ok || isPaused(d) {
		return
	}
	// A node that is away keeps its old pod until it returns. Only the alerts about the node report
	// that.
	w := o.workload(spec.KindDaemonSet, d)
	if slices.ContainsFunc(w.Pods, func(p rules.Pod) bool { return o.unready[p.Node] == nil }) {
		setRollout(w, rules.Rollout{
			Revision: fmt.Sprint(d.UID, status.Revision), Updated: status.UpdatedNumberScheduled,
			Deadline: spec.DefaultProgressDeadline + d.Spec.MinReady,
		}, status.Waiting)
	}
}

// setRollout adds a rollout to the facts of a workload, unless the rollout waits only for pods
// whose alerts are turned off.
func setRollout(w *rules.Workload, rollout rules.Rollout, waiting string) {
	if w.HasMutedPod && len(w.Pods) == 0 {
		return
	}
	w.Rollout = &rollout
	w.Waiting = waiting
}
