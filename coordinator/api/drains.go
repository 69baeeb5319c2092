package api

import (
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

// drainInterval is the time between two searches for cordoned nodes that have become empty.
const drainInterval = time.Second

func (s *nodeService) SetDrainEnd(ctx context.Context, req *musterv1.SetDrainEndRequest) (*musterv1.SetDrainEndResponse, error) {
	name := req.GetName()
	duration := spec.DefaultDrainTime
	if req.GetDuration() != nil {
		duration = req.GetDuration().AsDuration()
	}
	if err := spec.ValidateDrainTime(duration); err != nil {
		return nil, invalid("duration", err.Error())
	}
	if _, ok := fleet.LookupNode(s.deps.Cache.View(), name); !ok {
		return nil, fmt.Errorf("node %s: %w", name, store.ErrNotFound)
	}
	return retryOnConflict(func() (*musterv1.SetDrainEndResponse, error) {
		node, revision, err := read[*spec.Node](ctx, s.deps.Store, store.Key{Family: store.Nodes, Name: name})
		if err != nil {
			return nil, err
		}
		if node == nil || !node.Unschedulable {
			return nil, fmt.Errorf("node %s %w", name, ErrNotCordoned)
		}
		end := s.drainEndAfter(duration)
		if err := s.storeDrainEnd(ctx, *node, revision, end); err != nil {
			return nil, err
		}
		return &musterv1.SetDrainEndResponse{DrainEndTime: timestamppb.New(end)}, nil
	})
}

func (a *API) drainEndAfter(d time.Duration) time.Time { return a.deps.Now().Add(d).Round(time.Second) }

// storeDrainEnd writes a node with a new end of its drain, if its record still has the given
// revision.
func (a *API) storeDrainEnd(ctx context.Context, node spec.Node, revision int64, end time.Time) error {
	node.DrainEndTime = end
	_, err := a.commit(ctx, revision, store.Write{Key: store.Key{Family: store.Nodes, Name: node.Name}, Value: &node})
	return err
}

// drainEndOfUpdate returns the DrainEndTime for a node that a user writes. old is the stored node,
// or nil. The cordon of an empty node begins a drain, and the end of a cordon ends it.
func (a *API) drainEndOfUpdate(old, node *spec.Node) time.Time {
	switch {
	case !node.Unschedulable:
		return time.Time{}
	case old != nil && old.Unschedulable:
		return old.DrainEndTime
	case a.hasPod(node.Name, needsEviction):
		return time.Time{}
	}
	return a.drainEndAfter(spec.DefaultDrainTime)
}

func (a *API) hasPod(node string, matches func(*fleet.Pod) bool) (found bool) {
	a.deps.Fleet.Read(func(f *fleet.Index) { found = slices.ContainsFunc(f.ByNode[node], matches) })
	return found
}

// needsEviction reports whether a drain must take a pod off its node. Finished pods and the pods of
// DaemonSets stay.
func needsEviction(p *fleet.Pod) bool { return !p.Phase().Final() && !p.OwnerRules().PerNode }

// BeginDrains gives the default drain to each cordoned node that is empty and has had no drain,
// until ctx ends. Such a node is left by an interrupted "muster drain", and by a client that only
// evicts.
func (a *API) BeginDrains(ctx context.Context) error {
	var emptyBefore map[string]bool
	for {
		if !wake.Sleep(ctx, drainInterval) {
			return nil
		}
		view := a.deps.Cache.View()
		empty := map[string]bool{}
		anyAwaitsDrain := false
		for record := range view.All(store.Nodes) {
			node := record.Value.(*spec.Node)
			awaitsDrain := node.Unschedulable && node.DrainEndTime.IsZero()
			anyAwaitsDrain = anyAwaitsDrain || awaitsDrain
			if !awaitsDrain || !a.emptiedByPlan(view, node.Name) {
				continue
			}
			empty[node.Name] = true
			// The record of a failover is written a moment after its pod has left. So the node must
			// pass the test twice in a row.
			if emptyBefore[node.Name] {
				_ = a.storeDrainEnd(ctx, *node, record.Revision, a.drainEndAfter(spec.DefaultDrainTime)) // the next round retries
			}
		}
		emptyBefore = empty
		if !anyAwaitsDrain {
			nodes := view.Only(store.Nodes)
			a.deps.Cache.WaitUntil(ctx, func(next *store.View) bool { return !next.SameIn(nodes, store.Nodes) })
		}
	}
}

// emptiedByPlan reports whether a node is empty, and no pod has suffered from its loss. A lost node
// also becomes empty when its pods fail or move. That must not begin a drain, because the drain
// would hide the loss.
func (a *API) emptiedByPlan(view *store.View, name string) bool {
	if a.hasPod(name, needsEviction) {
		return false
	}
	// A node that shuts down is still Ready while its pods leave, so recent moves count for a Ready
	// node too.
	lost := a.deps.Now()
	if node, _ := fleet.LookupNode(view, name); node.Status != nil && node.Verdict() != spec.VerdictReady {
		lost = node.Status.Since
		if a.hasPod(name, func(p *fleet.Pod) bool { return p.Phase() == spec.PhaseFailed }) {
			return false
		}
	}
	for move := range store.AllOf[*spec.Failover](view, store.Failovers) {
		if move.From == name && move.FollowsLoss(lost) {
			return false
		}
	}
	return true
}
