package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/musterhq/muster/coordinator/api/disruption"
	"github.com/musterhq/muster/coordinator/leader"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
)

// ErrDisruptionBudget means that an eviction would violate a disruption budget. The eviction may be
// allowed later.
var ErrDisruptionBudget = errors.New("it would violate the disruption budget")

// ErrLocalData means that an eviction without the field "force" would leave a pod's data behind.
// See spec.Pod.LocalData.
var ErrLocalData = errors.New("its data would stay on the node")

const (
	// evictTries is the maximum number of times to try an eviction that conflicts with another
	// eviction or with a status update.
	evictTries = 8
	// maxBudgets limits how many disruption budgets may select a pod that is evicted. Each budget
	// adds two conditions to the eviction's store transaction, whose size is limited.
	maxBudgets = 50
)

func (s *podService) EvictPod(ctx context.Context, req *musterv1.EvictPodRequest) (*musterv1.EvictPodResponse, error) {
	name, err := objectName(req.GetNamespace(), req.GetName())
	if err != nil {
		return nil, err
	}
	if g := req.GetGrace(); g != nil && (g.CheckValid() != nil || g.AsDuration() < 0) {
		return nil, invalid("grace", "must be greater than or equal to 0")
	}
	for tries := 1; ; tries++ {
		done, retry, err := s.evict(ctx, req, name)
		if err != nil {
			if retry && tries < evictTries {
				continue
			}
			return nil, err
		}
		resp := &musterv1.EvictPodResponse{Eviction: done}
		v := s.deps.Cache.View()
		if p, ok := fleet.LookupPod(v, name); ok {
			resp.Pod = podToProto(v, &p)
		}
		return resp, nil
	}
}

// evict tries once to evict a pod. The result retry is true if the eviction failed because of a
// concurrent write.
//
// Each disruption budget has a stored counter, which an eviction increments with a
// compare-and-swap. If two evictions use the same budget concurrently, one of them fails and must
// check the budget again.
func (s *podService) evict(
	ctx context.Context, req *musterv1.EvictPodRequest, name spec.ObjectName,
) (done musterv1.Eviction, retry bool, err error) {
	const none = musterv1.Eviction_EVICTION_UNSPECIFIED
	v, err := s.currentView(ctx)
	if err != nil {
		return none, false, err
	}
	p, ok := fleet.LookupPod(v, name)
	switch {
	case !ok:
		return none, false, notFound("pod", name)
	case req.GetUid() != "" && req.GetUid() != p.UID:
		return none, false, fmt.Errorf("pod %s: uid is %s, not %s: %w", name, p.UID, req.GetUid(), store.ErrConflict)
	case req.GetNode() != "" && req.GetNode() != p.Node():
		return none, false, fmt.Errorf("pod %s: on node %q, not %s: %w", name, p.Node(), req.GetNode(), store.ErrConflict)
	}
	counted := budgetPod(v, &p)
	switch {
	case counted.Leaving:
		return musterv1.Eviction_EVICTION_UNDER_WAY, false, nil
	case !req.GetForce() && p.Binding != nil && !counted.Phase.Final() && len(p.LocalData()) > 0:
		return none, false, fmt.Errorf("cannot evict pod %s: %w, in %s (use --force to override)",
			name, ErrLocalData, strings.Join(p.LocalData(), ", "))
	case p.OwnerRules().Replaces:
		done = musterv1.Eviction_EVICTION_DELETE
	default:
		done = musterv1.Eviction_EVICTION_MOVE
		if failingOver, err := s.checkMovable(v, &p, &counted); err != nil || failingOver {
			return musterv1.Eviction_EVICTION_UNDER_WAY, false, err
		}
	}
	txn, err := s.checkBudgets(v, &p, &counted)
	if err != nil {
		return none, false, err
	}
	if req.GetValidateOnly() {
		return done, false, nil
	}
	if err := s.writeEviction(ctx, req, &p, txn); err != nil {
		return none, errors.Is(err, store.ErrConflict), err
	}
	s.deps.Log.Info("pod evicted", "pod", name.String(), "node", p.Node(), "epoch", p.Epoch, "eviction", done.String())
	return done, false, nil
}

// currentView returns a view of the store that includes all writes committed before the call.
func (s *API) currentView(ctx context.Context) (*store.View, error) {
	_, revision, err := s.deps.Store.List(ctx, store.BudgetStates)
	if err != nil {
		return nil, fmt.Errorf("read the state of budgets: %w", err)
	}
	if err := s.deps.Cache.Wait(ctx, revision); err != nil {
		return nil, fmt.Errorf("wait for revision %d: %w", revision, err)
	}
	return s.deps.Cache.View(), nil
}

// checkMovable returns an error if a pod can't be moved to another node. It is called to evict a
// pod that no owner would replace. The result failingOver is true if the pod's node is lost, so
// that a failover is already moving the pod.
func (s *podService) checkMovable(v *store.View, p *fleet.Pod, counted *disruption.Pod) (failingOver bool, err error) {
	n, _ := fleet.LookupNode(v, p.Node())
	switch {
	case p.Binding == nil:
		return false, fmt.Errorf("pod %s %w", p.Key(), leader.ErrNotBound)
	case counted.Phase.Final():
		return false, fmt.Errorf("pod %s %w", p.Key(), leader.ErrFinished)
	case p.Pinned() && !p.RunsOnce():
		return false, fmt.Errorf("pod %s %w", p.Key(), leader.ErrPinned)
	case n.Verdict() == spec.VerdictLost && p.StayReason() != "", fleet.Withheld(v, p):
		return false, fmt.Errorf("pod %s: %w", p.Key(), leader.ErrSecondInstanceRisk)
	case n.Verdict() == spec.VerdictLost:
		return true, nil
	case p.RunsOnce() && p.Started():
		// This pod may run only once, so it becomes Failed after the eviction. There is no need to
		// find another node for it.
		return false, nil
	}
	if why := s.deps.Leader.ExplainMove(p); why != "" {
		return false, fmt.Errorf("pod %s %w: %s: delete the pod, or uncordon or add a node", p.Key(), leader.ErrNoOtherNode, why)
	}
	return false, nil
}

// checkBudgets returns ErrDisruptionBudget if a budget forbids the eviction of p. Otherwise, it
// returns a transaction that records the eviction in each budget. The transaction fails if the pod
// or a budget has changed since the check.
func (s *podService) checkBudgets(v *store.View, p *fleet.Pod, counted *disruption.Pod) (store.Txn, error) {
	txn := store.Txn{If: []store.Cond{{Key: store.PodKey(p.Key()), Revision: p.PodRevision}}}
	if !counted.Ready {
		// Disruption budgets are less strict for unready pods. The transaction must therefore fail
		// if the pod becomes ready before the commit.
		txn.If = append(txn.If, store.Cond{Key: store.StatusKey(p.Key()), Revision: p.ReportedRevision})
	}
	if disruption.Exempt(counted) {
		return txn, nil
	}
	var budgets []*store.Record
	for rec := range v.ByNamespace(store.Budgets, p.Namespace) {
		if rec.Value.(*spec.PodDisruptionBudget).Selects(p.Pod) {
			budgets = append(budgets, rec)
		}
	}
	if len(budgets) > maxBudgets {
		return txn, fmt.Errorf("pod %s: selected by %d disruption budgets, at most %d: %w", p.Key(), len(budgets), maxBudgets, store.ErrTooLarge)
	}
	slices.SortFunc(budgets, func(a, b *store.Record) int { return cmp.Compare(a.Key.Name, b.Key.Name) })
	for _, rec := range budgets {
		b := rec.Value.(*spec.PodDisruptionBudget)
		st := budgetStatus(v, b)
		if !disruption.Allows(b, st, counted) {
			return txn, fmt.Errorf("cannot evict pod %s: %w %q: %d of %d expected pods are healthy, %d must be",
				p.Key(), ErrDisruptionBudget, b.Name, st.CurrentHealthy, st.ExpectedPods, st.DesiredHealthy)
		}
		key := store.BudgetStates.Key(b.Key())
		state, revision, _ := store.Get[*spec.BudgetState](v, key)
		next := &spec.BudgetState{UID: b.UID, Evictions: 1}
		if state != nil && state.UID == b.UID {
			next.Evictions = state.Evictions + 1
		}
		txn.If = append(txn.If, store.Cond{Key: rec.Key, Revision: rec.Revision}, store.Cond{Key: key, Revision: revision})
		txn.Then = append(txn.Then, store.Write{Key: key, Value: next})
	}
	return txn, nil
}

// writeEviction adds the eviction to txn and commits it. A pod that its owner replaces is marked as
// deleted. Any other pod is moved by the leader.
func (s *podService) writeEviction(ctx context.Context, req *musterv1.EvictPodRequest, p *fleet.Pod, txn store.Txn) error {
	if !p.OwnerRules().Replaces {
		return s.deps.Leader.Evict(ctx, p, txn)
	}
	pod := p.Clone()
	pod.DeleteTime = s.deps.Now()
	pod.DeleteGrace = p.Spec.TerminationGrace
	if g := req.GetGrace(); g != nil {
		pod.DeleteGrace = g.AsDuration()
	}
	// Don't delete the pod if it has moved to another node since p was read.
	txn.If = append(txn.If, store.Cond{Key: store.BindingKey(p.Key()), Revision: p.Epoch})
	txn.Then = append(txn.Then, store.Write{Key: store.PodKey(p.Key()), Value: pod})
	rev, err := s.deps.Store.Commit(ctx, txn)
	if err != nil {
		return fmt.Errorf("evict pod %s: %w", p.Key(), err)
	}
	return s.deps.Cache.Wait(ctx, rev)
}
