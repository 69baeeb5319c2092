package facts

import (
	"fmt"

	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
)

// replicaStatus has what the statuses of Deployments and StatefulSets share.
type replicaStatus struct {
	ready, updated int32
	revision       int64
	waiting        string
}

// collectShortages sets rules.Workload.Shortage. Call it after the pods have been added to their
// workloads.
func (o *objects) collectShortages() {
	for record := range o.view.All(store.DeployState) {
		s := record.Value.(*spec.DeploymentStatus)
		o.addShortage(spec.KindDeployment, record.Key.ObjectName(), replicaStatus{s.Ready, s.UpdatedReplicas, s.Revision, s.Waiting})
	}
	for record := range o.view.All(store.StatefulSetState) {
		s := record.Value.(*spec.StatefulSetStatus)
		o.addShortage(spec.KindStatefulSet, record.Key.ObjectName(), replicaStatus{s.ReadyReplicas, s.UpdatedReplicas, s.Revision, s.Waiting})
	}
}

func (o *objects) addShortage(kind string, name spec.ObjectName, status replicaStatus) {
	object, ok := o.lookup(kind, name).(spec.Workload)
	if !ok || status.ready >= *object.Replicas() {
		return
	}
	w := o.workload(kind, object)
	if w.HasMutedPod && len(w.Pods) == 0 {
		return
	}
	w.Waiting = status.waiting
	// More Pending pods are no progress. But in its last step, a rollout has one more updated pod
	// than ready ones.
	progress := min(status.ready+1, status.updated)
	w.Shortage = &rules.Shortage{
		Ready: status.ready, Desired: *object.Replicas(), Progress: progress,
		Revision: fmt.Sprint(object.ObjectMeta().UID, status.revision),
	}
}
