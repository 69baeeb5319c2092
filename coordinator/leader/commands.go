package leader

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/musterhq/muster/coordinator/leader/departure"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/internal/model/spec"
)

// ErrNoOtherNode means that a pod without an owner was not evicted, because it fits on no other
// node.
var ErrNoOtherNode = errors.New("fits on no other node")

// ErrPinned is the case of ErrNoOtherNode in which the pod is tied to its node; see
// fleet.Pod.Pinned.
var ErrPinned = fmt.Errorf("%w, because spec.nodeName or a local claim ties it to its node: leave it there, or delete it", ErrNoOtherNode)

// Evict asks the agent to stop a pod that has no owner. The pod is then bound to another node. The
// conditions and writes in extraTxn become part of the same transaction. The caller must have
// checked the disruption budgets and that the pod fits elsewhere.
func (l *Leader) Evict(ctx context.Context, p *fleet.Pod, extraTxn store.Txn) error {
	rev, err := l.commit(ctx, mergeTxns(stopTxn(p, stopDrain), extraTxn))
	if err != nil {
		return fmt.Errorf("evict pod %s: %w", p.Key(), err)
	}
	l.avoidNode(p)
	return l.deps.Cache.Wait(ctx, rev)
}

// avoidNode keeps a pod off its current node when it is placed again.
func (l *Leader) avoidNode(p *fleet.Pod) {
	l.mu.Lock()
	l.avoid[p.Key()] = avoided{uid: p.UID, node: p.Node()}
	l.mu.Unlock()
}

// Errors returned by Move.
var (
	// ErrSecondInstanceRisk means that the request could start a second instance of the pod, and
	// the user has not accepted that risk.
	ErrSecondInstanceRisk = errors.New("its node is lost and the old instance may still run")
	// ErrNotBound means that the pod cannot move because it has no node.
	ErrNotBound = errors.New("is not bound to a node")
	// ErrRunsOnce means that the pod cannot move, because it has already started and must not be
	// restarted.
	ErrRunsOnce = errors.New("has started and has restartPolicy Never, so it can't run on another node: delete it to stop it")
	// ErrFinished means that the pod has completed, so a move would run it a second time.
	ErrFinished = errors.New("has finished: there is nothing to move")
)

// Move asks the agent to stop a pod. The pod is then bound to another node.
//
// A pod on a lost node normally moves automatically. Some pods do not, because their old instance
// may still be running. For such a pod, Move returns ErrSecondInstanceRisk unless acceptRisk is
// true. See fleet.Pod.StayReason and fleet.Index.WaitReason.
// After a restore, acceptRisk also lets a pod start on a new local claim before all nodes have
// connected.
func (l *Leader) Move(ctx context.Context, name spec.ObjectName, acceptRisk bool) error {
	v := l.deps.Cache.View()
	p, ok := fleet.LookupPod(v, name)
	switch {
	case !ok:
		return fmt.Errorf("pod %s: %w", name, store.ErrNotFound)
	case p.Binding == nil && l.waitReason(p.Pod) == "":
		if acceptRisk && l.acceptEmptyClaims(p.Pod) {
			return nil
		}
		return fmt.Errorf("pod %s %w", name, ErrNotBound)
	case p.Binding == nil && !acceptRisk:
		return fmt.Errorf("pod %s: %w", name, ErrSecondInstanceRisk)
	case p.Binding == nil:
		return l.dropOldBindings(ctx, name, func(f *fleet.Index) []fleet.OldBinding { return f.BlockingBindings(p.Pod) })
	case finished(&p):
		return fmt.Errorf("pod %s %w", name, ErrFinished)
	case fleet.Withheld(v, &p):
		if !acceptRisk {
			return fmt.Errorf("pod %s: %w", name, ErrSecondInstanceRisk)
		}
		txn := store.Swap(store.BindingKey(name), p.Epoch, nil)
		if p.RunsOnce() {
			txn = failTxn(&p, reasonNodeLost, "The data directory of node "+p.Node()+" was replaced")
		}
		_, err := l.commit(ctx, txn)
		return err
	}
	n, _ := fleet.LookupNode(v, p.Node())
	// A pod that is tied to its node can't move. One case is still allowed: a pod with
	// restartPolicy Never on a lost node. Move does not really move that pod, but only marks it as
	// Failed.
	onlyFails := p.RunsOnce() && n.Verdict() == spec.VerdictLost
	if p.Pinned() && !onlyFails {
		return fmt.Errorf("pod %s %w", name, ErrPinned)
	}
	if n.Verdict() == spec.VerdictLost {
		stays := p.StayReason() != ""
		if !stays && l.waitReason(p.Pod) == "" {
			l.avoidNode(&p)
			return nil // failover moves the pod as soon as that is safe
		}
		if !acceptRisk {
			return fmt.Errorf("pod %s: %w", name, ErrSecondInstanceRisk)
		}
		if stays {
			l.mu.Lock()
			l.riskAccepted[p.Epoch] = true
			l.mu.Unlock()
			l.wake.Notify()
		}
		return l.dropOldBindings(ctx, name, func(f *fleet.Index) []fleet.OldBinding { return f.BlockingBindings(p.Pod) })
	}
	if p.RunsOnce() && p.Started() {
		return fmt.Errorf("pod %s %w", name, ErrRunsOnce)
	}
	l.avoidNode(&p)
	if p.Stop != nil {
		return nil
	}
	_, err := l.commit(ctx, stopTxn(&p, stopMove))
	return err
}

// waitReason returns why a pod must wait for an earlier instance to stop, or "" if it need not
// wait.
func (l *Leader) waitReason(p *spec.Pod) (why string) {
	if !p.SingleInstance() {
		return ""
	}
	l.deps.Fleet.Read(func(f *fleet.Index) { why = f.WaitReason(p) })
	return why
}

// dropOldBindings stops waiting for earlier instances of a pod, by deleting their bindings. A user
// must have accepted that these instances may still be running.
func (l *Leader) dropOldBindings(ctx context.Context, name spec.ObjectName, which func(*fleet.Index) []fleet.OldBinding) error {
	var gone []store.Write
	l.deps.Fleet.Read(func(f *fleet.Index) {
		for _, o := range which(f) {
			l.deps.Log.Warn("no longer waiting for an earlier instance: a second copy may run",
				"pod", name.String(), "node", o.Node, "epoch", o.Epoch)
			gone = append(gone, store.Write{Key: o.Key})
		}
	})
	for part := range slices.Chunk(gone, store.MaxOps) {
		if _, err := l.commit(ctx, store.Txn{Then: part}); err != nil {
			return fmt.Errorf("delete the old bindings of pod %s: %w", name, err)
		}
	}
	return nil
}

// Forget makes the name of a deleted pod available again, even though the pod's processes may still
// be running on a lost node, or under a node's previous agent. Otherwise, Forget does nothing and
// the agent stops the pod as usual.
func (l *Leader) Forget(ctx context.Context, name spec.ObjectName) error {
	if err := l.deps.Cache.Wait(ctx, l.lastWrite.Load()); err != nil { // the leader may have just removed the pod
		return err
	}
	v := l.deps.Cache.View()
	if p, ok := fleet.LookupPod(v, name); ok {
		if n, _ := fleet.LookupNode(v, p.Node()); n.Verdict() != spec.VerdictLost && !fleet.Withheld(v, &p) {
			return nil
		}
		l.deps.Log.Warn("pod removed without waiting for its fence: a second copy may run",
			"pod", name.String(), "node", p.Node(), "epoch", p.Epoch)
		rev, err := l.commit(ctx, mergeTxns(removeTxn(&p), recordDeparture(v, &p, departure.Serving, false)))
		if err != nil {
			return fmt.Errorf("forget pod %s: %w", name, err)
		}
		if err := l.deps.Cache.Wait(ctx, rev); err != nil {
			return err
		}
	}
	return l.dropOldBindings(ctx, name, func(f *fleet.Index) []fleet.OldBinding { return f.OldBindings[name] })
}

// Resume unfreezes failover and reports whether it was frozen.
func (l *Leader) Resume() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.tracker.Resume(l.cfg.Now()) {
		return false
	}
	l.frozen = ""
	l.wake.Notify()
	return true
}
