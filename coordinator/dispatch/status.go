package dispatch

import (
	"context"
	"errors"
	"hash/maphash"
	"maps"
	"reflect"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/coordinator/store"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/wire"
)

const maxStatuses = 500

// pendingStatus is one status on its way into the store.
type pendingStatus struct {
	name   spec.ObjectName
	report *spec.ReportedStatus
	from   *session
}

// notYours tells whether it is of no binding that its node has: of an earlier one, or of another node's. The view may be behind a newer one.
func (p *pendingStatus) notYours(v *store.View) bool {
	binding, epoch, ok := store.Get[*spec.Binding](v, store.BindingKey(p.name))
	return v.Revision() >= p.report.Epoch && (!ok || epoch != p.report.Epoch || binding.UID != p.report.UID || binding.Node != p.from.node)
}

// statusQueue holds at most one status a pod: the latest wins. Pods bound it: what no pod has is answered at once.
type statusQueue struct {
	mu    sync.Mutex
	byPod map[spec.ObjectName]pendingStatus
	order []spec.ObjectName
	ready chan struct{}
}

func newStatusQueue() *statusQueue {
	return &statusQueue{byPod: map[spec.ObjectName]pendingStatus{}, ready: make(chan struct{}, 1)}
}

// put queues what was just said.
func (q *statusQueue) put(p pendingStatus) { q.add(p, true) }

// putBack queues what was taken and could not be written, unless something newer was said meanwhile.
func (q *statusQueue) putBack(p pendingStatus) { q.add(p, false) }

func (q *statusQueue) add(p pendingStatus, newer bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	old, ok := q.byPod[p.name]
	same := ok && old.report.Epoch == p.report.Epoch
	switch {
	case !ok:
		q.order = append(q.order, p.name)
	// Stopped is final, and spoken for by the session that spoke last: nothing is written for one that is over.
	case newer && same && old.report.Stopped:
		p.report = old.report
	case !newer && same && p.report.Stopped:
		p.from = old.from
	case !newer:
		return
	}
	q.byPod[p.name] = p
	select {
	case q.ready <- struct{}{}:
	default:
	}
}

func (q *statusQueue) take(n int) []pendingStatus {
	q.mu.Lock()
	defer q.mu.Unlock()
	n = min(n, len(q.order))
	batch := make([]pendingStatus, 0, n)
	for _, name := range q.order[:n] {
		batch = append(batch, q.byPod[name])
		delete(q.byPod, name)
	}
	q.order = q.order[n:]
	return batch
}

// statusWriters is how many queues of statuses are written beside each other: while the store applies a round of one, the next of
// another is made ready. More than that bring nothing more, and what else is written waits behind all their rounds.
const statusWriters = 2

// statusQueues are the statuses on their way into the store. All of a pod go through one queue, so that they are written one
// after the other.
type statusQueues struct {
	seed   maphash.Seed
	queues [statusWriters]*statusQueue
}

func newStatusQueues() *statusQueues {
	s := &statusQueues{seed: maphash.MakeSeed()}
	for i := range s.queues {
		s.queues[i] = newStatusQueue()
	}
	return s
}

func (s *statusQueues) of(pod spec.ObjectName) *statusQueue {
	return s.queues[maphash.Comparable(s.seed, pod)%statusWriters]
}

// handleStatuses queues what is of bindings of the node, and answers "not yours" to the rest: in the queue it would take the place of what
// the pod's node says.
func (d *Dispatch) handleStatuses(s *session, batch *agentv1.StatusBatch) error {
	if n := len(batch.GetStatuses()); n > maxStatuses {
		return status.Errorf(codes.InvalidArgument, "statuses: %d, at most %d", n, maxStatuses)
	}
	v := d.deps.Cache.View()
	ack := &agentv1.StatusAck{}
	var notYours []*spec.ReportedStatus
	for _, pb := range batch.GetStatuses() {
		report, err := wire.ReportedStatusFromProto(pb)
		if err != nil {
			return status.Errorf(codes.InvalidArgument, "statuses: %v", err)
		}
		name, ok := d.nameOf(report.UID)
		p := pendingStatus{name: name, report: report, from: s}
		if !ok || p.notYours(v) {
			ack.NotYours = append(ack.NotYours, &agentv1.HeldKey{Uid: report.UID, Epoch: report.Epoch})
			notYours = append(notYours, report)
			delete(s.old, bindingID{report.UID, report.Epoch})
			continue
		}
		d.statuses.of(name).put(p)
	}
	s.ack(ack)
	if batch.GetComplete() { // what the agent has not named does not run there
		if err := d.deleteOldBindings(s.ctx, slices.Collect(maps.Values(s.old))); err != nil {
			return err
		}
		s.old = nil
	}
	return d.releaseStopped(s, notYours)
}

func (s *session) ack(a *agentv1.StatusAck) {
	if len(a.GetCommitted()) > 0 || len(a.GetNotYours()) > 0 {
		s.send(&agentv1.ConnectResponse{Message: &agentv1.ConnectResponse_StatusAck{StatusAck: a}})
	}
}

// writeStatuses writes what is queued in q, up to MaxOps pods at a time.
func (d *Dispatch) writeStatuses(ctx context.Context, q *statusQueue) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-q.ready:
		}
		for batch := q.take(store.MaxOps); len(batch) > 0; batch = q.take(store.MaxOps) {
			for !d.writeBatch(ctx, batch) {
				select {
				case <-ctx.Done():
					return nil
				case <-time.After(200 * time.Millisecond):
				}
			}
		}
	}
}

// sameStatus tells whether two statuses would be kept as the same bytes. Mostly they are equal field by field, as when agents come back and say
// it all again, which costs less to see.
func sameStatus(a, b *spec.ReportedStatus) bool {
	return !obviouslyDiffer(a, b) && (reflect.DeepEqual(a, b) || wire.Equal(a, b))
}

// obviouslyDiffer tells at a glance that statuses are not the same: comparing them whole costs much more. Those that it does not tell apart
// may be.
func obviouslyDiffer(a, b *spec.ReportedStatus) bool {
	return a.Epoch != b.Epoch || a.Stopped != b.Stopped || a.Status.Phase != b.Status.Phase ||
		!slices.EqualFunc(a.Status.Conditions, b.Status.Conditions, func(x, y spec.Condition) bool {
			return x.Type == y.Type && x.Status == y.Status && x.TransitionTime.Equal(y.TransitionTime)
		})
}

// writeBatch writes each status under the conditions that the binding is still of its epoch and the lease still that of
// its session. It reports whether the round is over: an unknown outcome is written again, which changes nothing if it
// had been.
func (d *Dispatch) writeBatch(ctx context.Context, batch []pendingStatus) bool {
	v := d.deps.Cache.View()
	acks := map[*session]*agentv1.StatusAck{}
	answer := func(p pendingStatus, committed bool) {
		a := acks[p.from]
		if a == nil {
			a = &agentv1.StatusAck{}
			acks[p.from] = a
		}
		key := &agentv1.HeldKey{Uid: p.report.UID, Epoch: p.report.Epoch}
		if committed {
			a.Committed = append(a.Committed, key)
		} else {
			a.NotYours = append(a.NotYours, key)
			if err := d.releaseStopped(p.from, []*spec.ReportedStatus{p.report}); err != nil {
				p.from.cancel(err)
			}
		}
	}
	var txns []store.Txn
	var writes []pendingStatus
	var leases []int64 // the revisions that the writes are conditioned on
	for _, p := range batch {
		if p.notYours(v) {
			answer(p, false)
			continue
		}
		if old, _, ok := store.Get[*spec.ReportedStatus](v, store.StatusKey(p.name)); ok {
			sameBinding := old.UID == p.report.UID && old.Epoch == p.report.Epoch
			if sameBinding && old.Status.Phase.Final() && !p.report.Status.Phase.Final() { // by an agent that has lost what it knew
				p.report = &spec.ReportedStatus{UID: old.UID, Epoch: old.Epoch, Stopped: p.report.Stopped, Status: old.Status}
			}
			if sameStatus(old, p.report) || sameBinding && old.Stopped {
				answer(p, true) // a steady fleet writes nothing, and Stopped is final
				continue
			}
		}
		lease, ok := d.deps.Leases.Revision(p.from.node, p.from.number)
		if !ok {
			p.from.cancel(errLease) // its session is over: the next one says it again
			continue
		}
		txns = append(txns, store.Txn{
			If: []store.Cond{
				{Key: store.BindingKey(p.name), Revision: p.report.Epoch},
				{Key: store.Key{Family: store.NodeLeases, Name: p.from.node}, Revision: lease},
			},
			Then: []store.Write{{Key: store.StatusKey(p.name), Value: p.report}},
		})
		writes = append(writes, p)
		leases = append(leases, lease)
	}
	if len(txns) > 0 {
		revision, errs, err := d.deps.Store.CommitEach(ctx, txns)
		if errors.Is(err, store.ErrTooLarge) {
			if len(batch) > 1 {
				return d.writeBatch(ctx, batch[:len(batch)/2]) && d.writeBatch(ctx, batch[len(batch)/2:])
			}
			// It will be said again, and refused again: nothing of it can be stored.
			d.deps.Log.Error("status dropped", "pod", batch[0].name.String(), "node", batch[0].from.node, "err", err)
			return true
		}
		if err != nil {
			d.deps.Log.Warn("statuses not written", "count", len(txns), "err", err)
			if ctx.Err() != nil || errors.Is(err, store.ErrClosed) {
				return true
			}
			return false
		}
		if err := d.deps.Cache.Wait(ctx, revision); err != nil {
			return true
		}
		v = d.deps.Cache.View()
		for i, p := range writes {
			if errs[i] == nil {
				answer(p, true)
				continue
			}
			if _, rev, _ := store.Get[*spec.NodeLease](v, store.Key{Family: store.NodeLeases, Name: p.from.node}); rev != leases[i] {
				if now, ok := d.deps.Leases.Revision(p.from.node, p.from.number); ok && now != leases[i] {
					d.statuses.of(p.name).putBack(p) // a hold was written or taken back meanwhile
				} else {
					p.from.cancel(errLease) // its session is over: the next one says it again
				}
				continue
			}
			answer(p, false)
		}
	}
	for s, a := range acks {
		s.ack(a)
	}
	return true
}
