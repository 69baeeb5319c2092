package fleet

import (
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
)

// WorkloadKind names the families (key prefixes in the store) under which one kind of workload is
// stored.
type WorkloadKind struct {
	// Name is the OwnerRef.Kind of the workload's pods.
	Name string
	// Objects is the family of the workloads themselves, which users write.
	// Status is the family of their statuses, which the leader writes.
	// History is the family of their earlier templates, which the leader also writes. It is "" for
	// a kind without a history.
	Objects, Status, History store.Family
}

// Workloads lists all kinds of workloads.
var Workloads = []WorkloadKind{
	{spec.KindDeployment, store.Deployments, store.DeployState, store.DeployRevisions},
	{spec.KindStatefulSet, store.StatefulSets, store.StatefulSetState, store.StatefulSetRevisions},
	{spec.KindDaemonSet, store.DaemonSets, store.DaemonSetState, store.DaemonSetRevisions},
	{spec.KindJob, store.Jobs, store.JobState, ""},
	{spec.KindCronJob, store.CronJobs, store.CronJobState, ""},
}

// WorkloadKindOf returns the named entry of Workloads. For an unknown name, it returns a kind that
// has no objects.
func WorkloadKindOf(name string) WorkloadKind {
	for _, k := range Workloads {
		if k.Name == name {
			return k
		}
	}
	return WorkloadKind{}
}

// StatusKey returns the key of a workload's status.
func (k WorkloadKind) StatusKey(n spec.ObjectName) store.Key {
	return k.Status.Key(n)
}

// RevisionKey returns the key of the template with the given hash in a workload's history.
func (k WorkloadKind) RevisionKey(n spec.ObjectName, hash string) store.Key {
	return store.Key{Family: k.History, Namespace: n.Namespace, Name: n.Name + "@" + hash}
}

// WithStatus returns a copy of w with its stored status, and the revision of that status. The
// revision is 0 if there is none yet.
func (k WorkloadKind) WithStatus(v *store.View, w spec.Workload) (spec.Workload, int64) {
	status, revision, _ := store.Get[store.Value](v, k.StatusKey(w.ObjectMeta().Key()))
	return w.WithStatus(status), revision
}

// Owner returns the workload that owns a pod, without its status. It returns nil if there is none.
func Owner(v *store.View, p *spec.Pod) spec.Workload {
	if p.Owner == nil {
		return nil
	}
	key := store.Key{Family: WorkloadKindOf(p.Owner.Kind).Objects, Namespace: p.Namespace, Name: p.Owner.Name}
	w, _, ok := store.Get[spec.Workload](v, key)
	if !ok || w.ObjectMeta().UID != p.Owner.UID {
		return nil
	}
	return w
}
