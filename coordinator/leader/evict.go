package leader

import (
	"context"
	"errors"
	"fmt"

	"github.com/musterhq/muster/coordinator/fleet"
	"github.com/musterhq/muster/coordinator/store"
)

// ErrNowhere means that a bare pod was not evicted because it fits on no other node.
var ErrNowhere = errors.New("fits on no other node")

// Evict asks the agent to stop a bare pod, which is then bound to another node. The conditions and writes in with become part of
// the same transaction. The caller must have checked the disruption budgets and that the pod fits elsewhere.
func (l *Leader) Evict(ctx context.Context, p *fleet.Pod, with store.Txn) error {
	rev, err := l.commit(ctx, mergeTxns(stopTxn(p, stopDrain), with))
	if err != nil {
		return fmt.Errorf("evict pod %s: %w", p.Key(), err)
	}
	l.mu.Lock()
	l.avoid[p.Key()] = avoided{node: p.Node(), until: l.cfg.Now() + p.Spec.TerminationGrace + avoidFor}
	l.mu.Unlock()
	return l.deps.Cache.Wait(ctx, rev)
}
