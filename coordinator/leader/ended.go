package leader

import (
	"time"

	"github.com/musterhq/muster/coordinator/fleet"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/spec"
)

// The reasons for which a holder is asked to stop a pod.
const (
	stopDelete = "delete"
	stopMove   = "move"
	stopTaint  = "taint"
	stopDrain  = "drain"
	// stopStuck is for pods that can't start where they are bound.
	stopStuck = "cannot-start"
)

// Texts in the status of a pod with restartPolicy Never that the leader marks as Failed.
const (
	reasonNodeLost = "NodeLost"
	neverAgain     = "; with restartPolicy Never the pod does not run again"
)

// cleanupTxn returns what to write for a pod whose binding is over, or whose deletion can be finished: nil when there is
// nothing. A binding ends only by its holder's Stopped; a lost node's is replaced by a move instead.
func cleanupTxn(p *fleet.Pod) *store.Txn {
	name := p.Key()
	switch {
	case p.Deleting() && (p.Binding == nil || p.Stopped()):
		t := &store.Txn{
			If: []store.Cond{
				{Key: store.PodKey(name), Revision: p.PodRevision},
				{Key: store.BindingKey(name), Revision: p.Epoch},
			},
			Then: []store.Write{
				{Key: store.PodKey(name)},
				{Key: store.StopKey(name)},
				{Key: store.StatusKey(name)},
			},
		}
		if p.Binding != nil {
			t.Then = append(t.Then, store.Write{Key: store.BindingKey(name)})
		}
		return t
	case p.Binding != nil && p.Stopped() && finished(p): // it finished before it was stopped, and would run anew elsewhere
		if p.Stop == nil {
			return nil
		}
		return &store.Txn{If: []store.Cond{{Key: store.BindingKey(name), Revision: p.Epoch}}, Then: []store.Write{{Key: store.StopKey(name)}}}
	case p.Stopped() && p.RunsOnce() && p.Started(): // agents of older versions don't report Failed
		return new(failTxn(p, "Evicted", "The pod had to leave its node"))
	case p.Binding != nil && p.Stopped():
		// What was seen stays: restart counts go on where the pod runs next.
		return &store.Txn{
			If: []store.Cond{
				{Key: store.BindingKey(name), Revision: p.Epoch},
				{Key: store.StatusKey(name), Revision: p.ReportedRevision},
			},
			Then: []store.Write{{Key: store.BindingKey(name)}, {Key: store.StopKey(name)}},
		}
	}
	return nil
}

// stopTxn asks the holder of a pod's binding to end it.
func stopTxn(p *fleet.Pod, reason string) store.Txn {
	name := p.Key()
	return store.Txn{
		If:   []store.Cond{{Key: store.BindingKey(name), Revision: p.Epoch}},
		Then: []store.Write{{Key: store.StopKey(name), Value: &spec.Stop{Epoch: p.Epoch, Reason: reason}}},
	}
}

// failTxn marks a pod as Failed in its holder's place. Its processes must have ended. The binding stays, as for every finished pod, and
// Stopped keeps it out of the node's assignments.
func failTxn(p *fleet.Pod, reason, cause string) store.Txn {
	name := p.Key()
	last := p.LastStatus()
	status := &spec.ReportedStatus{UID: p.UID, Epoch: p.Epoch, Stopped: true, Status: fleet.FailedStatus(last, time.Now(), reason, cause+neverAgain)}
	return store.Txn{
		If:   []store.Cond{{Key: store.BindingKey(name), Revision: p.Epoch}, {Key: store.StatusKey(name), Revision: p.ReportedRevision}},
		Then: []store.Write{{Key: store.StatusKey(name), Value: status}, {Key: store.StopKey(name)}},
	}
}

// keepOldBinding keeps the record of a binding that ends though its processes may still run.
func keepOldBinding(p *fleet.Pod) []store.Write {
	return []store.Write{{Key: store.OldBindingKey(p.Key(), p.Epoch), Value: p.Binding}}
}

// removeTxn takes a pod away with its binding, whatever its holder does.
func removeTxn(p *fleet.Pod) store.Txn {
	name := p.Key()
	return store.Txn{
		If: []store.Cond{
			{Key: store.PodKey(name), Revision: p.PodRevision},
			{Key: store.BindingKey(name), Revision: p.Epoch},
		},
		Then: []store.Write{
			{Key: store.PodKey(name)}, {Key: store.BindingKey(name)},
			{Key: store.StopKey(name)}, {Key: store.StatusKey(name)},
		},
	}
}
