package leader

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/musterhq/muster/coordinator/leader/ephemeral"
	"github.com/musterhq/muster/coordinator/lease"
	"github.com/musterhq/muster/coordinator/problems"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/coordinator/trust"
	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// releaseTimeout limits a call of ReleaseName, which needs a few writes.
	releaseTimeout = 5 * time.Second
	// sealRecheck is the pause between two passes while a deletion waits for the seal of a lease. A
	// change of only a lease does not cause a pass.
	sealRecheck = 100 * time.Millisecond
	// maxDeletionsPerPass keeps a large scale-in from delaying a failover.
	maxDeletionsPerPass = maxConcurrentWrites
)

// ErrNodeStays means that a node can't be deleted now.
var ErrNodeStays = errors.New("can't be deleted")

// nameRequest is a waiting call of ReleaseName.
type nameRequest struct {
	node string
	// answer has room for the only answer.
	answer chan error
}

// ReleaseName deletes an ephemeral node that is gone, so that another machine can join under its
// name. It returns nil once the cache has no such node. If ephemeral.Obstacle forbids the deletion,
// or if the deletion takes more than 5 s, the error wraps ErrNodeStays and gives the reason.
func (l *Leader) ReleaseName(ctx context.Context, node string) error {
	request := &nameRequest{node: node, answer: make(chan error, 1)}
	l.mu.Lock()
	l.nameRequests[request] = true
	l.mu.Unlock()
	defer l.dropNameRequest(request)
	l.wake.Notify()
	select {
	case err := <-request.answer:
		return err
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(releaseTimeout):
		return nodeStays(node, "the leader has not finished in time")
	}
}

func (l *Leader) dropNameRequest(request *nameRequest) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.nameRequests, request)
}

func nodeStays(node, why string) error { return fmt.Errorf("node %s %w: %s", node, ErrNodeStays, why) }

// Problems returns the ephemeral nodes that can't be deleted although their wait is over. The
// result must not be modified.
func (l *Leader) Problems() []problems.Problem {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.undeleted
}

func undeletedProblem(n *fleet.Node, obstacle string) problems.Problem {
	return problems.Problem{
		Name: problems.NodeNotDeleted, Subject: n.Name, Nodes: []string{n.Name},
		Summary: "the ephemeral node " + n.Name + " is gone, but can't be deleted, because " + obstacle,
		Remedy:  `start its machine, or remove that cause; "muster why node/` + n.Name + `" has the details`,
	}
}

// deleteEphemeralNodes deletes the ephemeral nodes whose wait is over, or whose name a new machine
// has asked for. It returns the time at which it must run again. Only the loop binds pods and
// claims, so a node gets none between the decision and the write.
func (t *loop) deleteEphemeralNodes(now time.Duration) time.Duration {
	recheck := now + resyncInterval
	remains := sync.OnceValue(t.index.Remains)
	obstacle := func(n *fleet.Node) string { return ephemeral.Obstacle(t.deletionFacts(n, remains()[n.Name])) }
	wanted := t.answerNameRequests(obstacle)
	t.trackGoneNodes(now)
	var deletable []*fleet.Node
	var undeleted []problems.Problem
	for _, n := range t.index.Nodes {
		due, gone := t.deletionTime(now, n)
		switch {
		case wanted[n.Name]:
			deletable = append(deletable, n)
		case !gone:
		case now < due:
			recheck = min(recheck, due)
		case obstacle(n) == "":
			deletable = append(deletable, n)
		default:
			undeleted = append(undeleted, undeletedProblem(n, obstacle(n)))
		}
	}
	t.mu.Lock()
	t.undeleted = undeleted
	t.mu.Unlock()
	if len(deletable) == 0 {
		return recheck
	}
	batch := deletable[:min(len(deletable), maxDeletionsPerPass)]
	t.deleteNodes(t.sealBeforeDeletion(now, batch))
	return now + sealRecheck
}

// answerNameRequests answers the requests whose node is deleted or must stay. It returns the nodes
// of the other requests.
func (t *loop) answerNameRequests(obstacle func(*fleet.Node) string) (wanted map[string]bool) {
	t.mu.Lock()
	requests := slices.Collect(maps.Keys(t.nameRequests))
	t.mu.Unlock()
	wanted = map[string]bool{}
	for _, request := range requests {
		var err error
		if n, exists := fleet.LookupNode(t.index.View, request.node); exists {
			why := obstacle(&n)
			if why == "" {
				wanted[n.Name] = true
				continue
			}
			err = nodeStays(n.Name, why)
		}
		t.dropNameRequest(request)
		request.answer <- err
	}
	return wanted
}

// trackGoneNodes updates t.goneSince. The stored time of the verdict carries a wait from one leader
// to the next. It is read only once, so a later step of the clock changes no wait.
func (t *loop) trackGoneNodes(now time.Duration) {
	before := t.goneSince
	t.goneSince = map[string]time.Duration{}
	for _, n := range t.index.Nodes {
		if !n.Ephemeral() || n.Status == nil || n.Verdict().Renews() {
			continue
		}
		if since, known := before[n.Name]; known {
			t.goneSince[n.Name] = since
		} else if n.Verdict() == spec.VerdictLost || n.Retiring() {
			t.goneSince[n.Name] = now - max(0, time.Since(n.Status.Since))
		}
	}
}

// deletionTime returns when the wait of a node ends. gone is false if no wait has begun.
func (t *loop) deletionTime(now time.Duration, n *fleet.Node) (due time.Duration, gone bool) {
	since, gone := t.goneSince[n.Name]
	if !gone {
		return 0, false
	}
	due = since + t.shortened(ephemeral.Wait(n.Retiring()))
	if n.User != nil && !n.User.DrainEndTime.IsZero() {
		due = max(due, now+time.Until(n.User.DrainEndTime))
	}
	return due, true
}

func (t *loop) shortened(wait time.Duration) time.Duration {
	return wait / time.Duration(max(t.cfg.DeletionSpeedup, 1))
}

func (t *loop) deletionFacts(n *fleet.Node, remains fleet.Remains) ephemeral.Facts {
	activity := t.deps.Leases.Activity(n.Name)
	facts := ephemeral.Facts{
		Ephemeral: n.Ephemeral(), Connected: activity.Connected, Lost: t.plan.Lost[n.Name], LeaseExpired: activity.Expired,
		Frozen: t.plan.Frozen != "", Restoring: t.restoring,
	}
	if len(remains.Claims) > 0 {
		facts.Claim = slices.Min(remains.Claims)
	}
	pods := t.index.ByNode[n.Name]
	if i := slices.IndexFunc(pods, (*fleet.Pod).KeepsNode); i >= 0 {
		facts.Pod = pods[i].Key().String()
	}
	for _, old := range remains.OldBindings {
		if t.index.Awaits(old) {
			facts.Awaited = max(facts.Awaited, old.Pod().String())
		}
	}
	return facts
}

// sealBeforeDeletion seals the leases of nodes, and returns the nodes whose sealed lease has
// expired. An agent can resume an open lease without a write, so no condition would notice its
// return.
func (t *loop) sealBeforeDeletion(now time.Duration, nodes []*fleet.Node) (sealed []*fleet.Node) {
	var txns []store.Txn
	for _, n := range nodes {
		sealer := t.sealers[n.Name]
		if _, expired := sealer.Expired(now); expired || n.Lease == nil {
			sealed = append(sealed, n)
		} else if rec, revision, open := sealer.Seal(now); open {
			txns = append(txns, store.Swap(store.Key{Family: store.NodeLeases, Name: n.Name}, revision, lease.Spec(rec)))
		}
	}
	for _, w := range t.commitAll(txns) {
		t.writeFailed(w.err, "seal the lease of an ephemeral node")
	}
	return sealed
}

func (t *loop) deleteNodes(nodes []*fleet.Node) {
	if t.writeFailed(t.recordFreedCIDRs(nodes), "record the pod CIDRs of ephemeral nodes") {
		return
	}
	var names []string
	var txns []store.Txn
	for _, n := range nodes {
		txn, err := deletionTxn(t.index.View, n.Name)
		if !t.writeFailed(err, "delete node "+n.Name) {
			names = append(names, n.Name)
			txns = append(txns, txn)
		}
	}
	for i, w := range t.commitAll(txns) {
		name := names[i]
		if t.writeFailed(w.err, "delete node "+name) {
			continue
		}
		t.sealers[name] = &fence.Sealer{} // the seal must not count against the next machine of this name
		t.deps.Log.Info("ephemeral node deleted", "node", name)
		t.deps.Events.Record(spec.ObjectRef{Kind: "Node", Name: name}, spec.EventNormal, "NodeDeleted", "The ephemeral node is gone")
	}
}

// deletionTxn returns a transaction that deletes a node and revokes its certificates, unless one of
// its records has changed since v. The lease and the old bindings stay until sweepLeftovers.
func deletionTxn(v *store.View, node string) (store.Txn, error) {
	revocation, err := trust.Revocation(v, node, time.Now())
	if err != nil {
		return store.Txn{}, err
	}
	unchanged := func(key store.Key) store.Cond {
		_, revision, _ := store.Get[store.Value](v, key)
		return store.Cond{Key: key, Revision: revision}
	}
	txn := store.Txn{If: []store.Cond{unchanged(revocation.Key)}, Then: []store.Write{revocation}}
	for _, family := range fleet.NodeFamilies {
		key := store.Key{Family: family, Name: node}
		txn.If = append(txn.If, unchanged(key))
		if family != store.NodeLeases {
			txn.Then = append(txn.Then, store.Write{Key: key})
		}
	}
	return txn, nil
}
