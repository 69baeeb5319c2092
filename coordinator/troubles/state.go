package troubles

import (
	"github.com/musterhq/muster/coordinator/backup/restore"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/coordinator/troubles/trouble"
	"github.com/musterhq/muster/internal/model/spec"
)

// stateOf collects the state of a workload. The pods of the Jobs with the given UIDs count as its
// own.
func stateOf(index *fleet.Index, w *workload, jobs []string) *trouble.Workload {
	v := index.View
	meta := w.object.ObjectMeta()
	state := &trouble.Workload{
		Kind: w.kind.Name, Template: w.template, Stopped: meta.Deleting(),
		Pods: make([]trouble.Pod, 0, len(index.ByOwner[meta.UID])),
		Node: func(name string) trouble.Node { return nodeOf(v, name) },
		Revision: func(template string) int64 {
			if stored, _, ok := store.Get[*spec.ControllerRevision](v, w.kind.RevisionKey(meta.Key(), template)); ok {
				return stored.Revision
			}
			return 0
		},
	}
	if replicas := w.object.Replicas(); replicas != nil {
		state.Desired = *replicas
		state.Stopped = state.Stopped || *replicas == 0
	} else if w.kind.Name == spec.KindDaemonSet {
		set, _ := w.kind.WithStatus(v, w.object)
		state.Desired = set.(*spec.DaemonSet).Status.DesiredNumberScheduled
	}
	for _, owner := range append([]string{meta.UID}, jobs...) {
		for _, p := range index.ByOwner[owner] {
			if !p.Deleting() && !p.RetiresWithNode(v) {
				state.Pods = append(state.Pods, podOf(v, p))
			}
		}
	}
	return state
}

func podOf(v *store.View, p *fleet.Pod) trouble.Pod {
	pod := trouble.Pod{Pod: p.Pod, Node: p.Node(), Epoch: p.Epoch, Status: p.LastStatus(), Stop: p.Stop}
	if probes, _, ok := store.Get[*spec.ProbeRecord](v, store.ProbesKey(p.Key())); ok && probes.UID == p.UID {
		pod.Changes = probes.Changes
	}
	if p.Binding != nil && fleet.Withheld(v, p) {
		pod.Withheld = p.WithheldReason()
	}
	isRebound := p.Binding != nil && p.Binding.Cause == spec.CauseRestored && p.Current() == nil
	pod.Unreported = isRebound || restore.Unreported(p)
	return pod
}

func nodeOf(v *store.View, name string) trouble.Node {
	n, _ := fleet.LookupNode(v, name)
	node := trouble.Node{Cordoned: n.User != nil && n.User.Unschedulable, ShuttingDown: n.Info != nil && n.Info.ShuttingDown}
	if n.Status != nil {
		node.Status = *n.Status
	}
	return node
}
