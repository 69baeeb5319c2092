package apply

import (
	"slices"

	"google.golang.org/protobuf/proto"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/spec"
)

// MayRollBack returns the workloads in f.Namespaces that may need an earlier template, because they
// have no ready pod. A stuck rollout may have stopped all old pods, as the strategy Recreate does.
func (f Facts) MayRollBack() (workloads []Object) {
	hasReadyPod := map[string]bool{}
	for _, x := range f.Live {
		if pod, ok := x.Value.(*musterv1.Pod); ok && slices.ContainsFunc(pod.GetStatus().GetConditions(), meansReady) {
			hasReadyPod[pod.GetMeta().GetOwner().GetUid()] = true
		}
	}
	for _, x := range f.Live {
		if expectsPods(x.Value) && !hasReadyPod[x.Value.GetMeta().GetUid()] && slices.Contains(f.Namespaces, x.namespace()) {
			workloads = append(workloads, x)
		}
	}
	return workloads
}

func meansReady(c *musterv1.Condition) bool {
	return c.GetType() == spec.ConditionReady && c.GetStatus() == musterv1.ConditionStatus_CONDITION_STATUS_TRUE
}

// expectsPods reports whether an object has revisions, and is not scaled to zero.
func expectsPods(object kind.Message) bool {
	switch w := object.(type) {
	case *musterv1.Deployment:
		// A paused Deployment scales up with an earlier template.
		return w.GetSpec().GetReplicas() > 0 || w.GetSpec().GetPaused()
	case *musterv1.StatefulSet:
		return w.GetSpec().GetReplicas() > 0
	case *musterv1.DaemonSet:
		return w.GetStatus().GetDesiredNumberScheduled() > 0
	}
	return false
}

// RolledBack returns a copy of a workload with the template of one of its revisions.
func (x Object) RolledBack(to *musterv1.ControllerRevision) Object {
	x.Value = proto.CloneOf(x.Value)
	x.revision = to.GetRevision()
	kind.WorkloadOf(x.Value).GetTemplate().Spec = to.GetTemplate().GetSpec()
	return x
}
