package agentapi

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

	"github.com/musterhq/muster/coordinator/podresults/probes"
	"github.com/musterhq/muster/coordinator/store"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/wake"
)

const maxStatuses = 500

// pendingStatus is a pod status that is waiting to be written.
type pendingStatus struct {
	name   spec.ObjectName
	report *spec.ReportedStatus
	from   *session
}

// notYours reports whether the status belongs to an outdated binding or to another node. It returns
// false if v is too old to contain the status's binding.
func (p *pendingStatus) notYours(v *store.View) bool {
	binding, epoch, ok := store.Get[*spec.Binding](v, store.BindingKey(p.name))
	return v.Revision() >= p.report.Epoch && (!ok || epoch != p.report.Epoch || binding.UID != p.report.UID || binding.Node != p.from.node)
}

// statusQueue is a FIFO queue that keeps only the latest status of each pod. Its length therefore
// never exceeds the number of pods.
type statusQueue struct {
	mu    sync.Mutex
	byPod map[spec.ObjectName]pendingStatus
	order []spec.ObjectName
	ready chan struct{}

	// limit restricts how often a pod's status is written.
	// deferred contains the statuses that wait because of this limit.
	// Only the goroutine that writes this queue's statuses uses these two fields.
	limit    writeLimit
	deferred map[spec.ObjectName]pendingStatus
}

func newStatusQueue() *statusQueue {
	return &statusQueue{
		byPod: map[spec.ObjectName]pendingStatus{}, ready: make(chan struct{}, 1), deferred: map[spec.ObjectName]pendingStatus{},
		limit: writeLimit{},
	}
}

// put queues a newly received status.
func (q *statusQueue) put(p pendingStatus) { q.add(p, true) }

// putBack requeues a status that could not be written, unless a newer one has arrived.
func (q *statusQueue) putBack(p pendingStatus) { q.add(p, false) }

func (q *statusQueue) add(p pendingStatus, newer bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	old, ok := q.byPod[p.name]
	same := ok && old.report.Epoch == p.report.Epoch
	switch {
	case !ok:
		q.order = append(q.order, p.name)
	// The queue already has a status of this pod. If both statuses have the same epoch and one is
	// Stopped, keep that one, because Stopped is final. Always keep the session (p.from) of the
	// newer status. The older session may be closed, and a write for a closed session would fail.
	case newer && same && old.report.Stopped:
		p.report = old.report
	case !newer && same && p.report.Stopped:
		p.from = old.from
	case !newer:
		return
	}
	q.byPod[p.name] = p
	wake.Notify(q.ready)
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
	if len(q.order) > 0 {
		wake.Notify(q.ready)
	}
	return batch
}

// statusWriters is the number of goroutines that write statuses. With two writers, one can prepare
// a batch while the other waits for the store. More writers would not increase the throughput, and
// would delay unrelated writes.
const statusWriters = 2

// statusQueues distributes statuses over several queues. All statuses of a pod go to the same
// queue, so that they are written in order.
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

// handleStatuses queues an agent's pod statuses for writing. It answers NotYours if a status does
// not match a current binding of the node. Such a status must not enter the queue, where it could
// replace a valid one.
func (d *Dispatch) handleStatuses(s *session, batch *agentv1.StatusBatch) error {
	if n := len(batch.GetStatuses()); n > maxStatuses {
		return status.Errorf(codes.InvalidArgument, "statuses: %d, at most %d", n, maxStatuses)
	}
	d.markReported(s)
	v := d.deps.Cache.View()
	ack := &agentv1.StatusAck{}
	var notYours []*spec.ReportedStatus
	for _, pb := range batch.GetStatuses() {
		report, err := wire.Tolerant(wire.ReportedStatusFromProto)(pb)
		if err != nil {
			d.logInvalid(s, "statuses", err)
			// The pod may still have processes on the node, so an old binding of it must stay.
			delete(s.unreportedOldBindings, bindingID{pb.GetUid(), pb.GetEpoch()})
			continue
		}
		name, ok := d.nameOf(report.UID)
		p := pendingStatus{name: name, report: report, from: s}
		if !ok || p.notYours(v) {
			ack.NotYours = append(ack.NotYours, &agentv1.PodRef{Uid: report.UID, Epoch: report.Epoch})
			notYours = append(notYours, report)
			delete(s.unreportedOldBindings, bindingID{report.UID, report.Epoch})
			continue
		}
		d.statuses.of(name).put(p)
	}
	s.ack(ack)
	// Complete means that the agent has now reported all its pods. The old bindings that it did not
	// report have no processes left, so delete them.
	if batch.GetComplete() {
		if err := d.deleteOldBindings(s.ctx, slices.Collect(maps.Values(s.unreportedOldBindings))); err != nil {
			return err
		}
		s.unreportedOldBindings = nil
	}
	return d.releaseStopped(s, notYours)
}

func (s *session) ack(a *agentv1.StatusAck) {
	if len(a.GetCommitted()) > 0 || len(a.GetNotYours()) > 0 {
		s.send(&agentv1.ConnectResponse{Message: &agentv1.ConnectResponse_StatusAck{StatusAck: a}})
	}
}

// writeStatuses writes the statuses from q in batches of up to store.MaxOps, and the verdicts of
// q's pods, until ctx is canceled.
func (d *Dispatch) writeStatuses(ctx context.Context, q *statusQueue) {
	ticks := time.Tick(verdictTick)
	for {
		// Only pods have verdicts and statuses. Without any, wait for a change of the store in
		// place of a tick.
		tick, changed := ticks, d.deps.Cache.Changed()
		if d.needsTicks(q) {
			changed = nil
		} else {
			tick = nil
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-tick:
			q.limit.expire()
			for _, p := range q.deferred {
				q.putBack(p)
			}
			d.writeVerdicts(ctx, q)
		case <-q.ready:
			batch := q.take(store.MaxOps)
			for {
				if d.writeBatch(ctx, batch) {
					break
				}
				if !wake.Sleep(ctx, 200*time.Millisecond) {
					return
				}
			}
		}
	}
}

// needsTicks reports whether the cluster has pods, or deleted pods have left work for
// writeStatuses.
func (d *Dispatch) needsTicks(q *statusQueue) bool {
	return d.deps.Cache.View().Len(store.Pods) > 0 || len(q.limit)+len(q.deferred) > 0 || len(d.deps.Probes.AllUnstored()) > 0
}

// sameStatus reports whether two statuses have the same encoding. It tries cheaper comparisons
// before it encodes them. Speed matters here, because reconnecting agents resend all their statuses
// unchanged.
func sameStatus(a, b *spec.ReportedStatus) bool {
	return !obviouslyDiffer(a, b) && (reflect.DeepEqual(a, b) || wire.Equal(a, b))
}

// obviouslyDiffer compares only the fields that change most often. If it returns false, the
// statuses may still differ in other fields.
func obviouslyDiffer(a, b *spec.ReportedStatus) bool {
	return a.Epoch != b.Epoch || a.Stopped != b.Stopped || a.Status.Phase != b.Status.Phase ||
		!slices.EqualFunc(a.Status.Conditions, b.Status.Conditions, func(x, y spec.Condition) bool {
			return x.Type == y.Type && x.Status == y.Status && x.TransitionTime.Equal(y.TransitionTime)
		})
}

// writeBatch stores pod statuses and acknowledges them to the agents. Each write includes the pod's
// unstored verdicts, and succeeds only if the pod's binding and the node's lease are unchanged.
// writeBatch returns false if the batch must be retried. Retrying is safe, because the writes are
// idempotent.
func (d *Dispatch) writeBatch(ctx context.Context, batch []pendingStatus) bool {
	v := d.deps.Cache.View()
	acks := map[*session]*agentv1.StatusAck{}
	answer := func(p pendingStatus, committed bool) {
		a := acks[p.from]
		if a == nil {
			a = &agentv1.StatusAck{}
			acks[p.from] = a
		}
		key := &agentv1.PodRef{Uid: p.report.UID, Epoch: p.report.Epoch}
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
	var leases []int64              // for each write, the revision that the node's lease must still have
	var verdicts []*probes.Unstored // for each write, the changes of verdicts that it includes, or nil
	for _, p := range batch {
		q := d.statuses.of(p.name)
		// The write limit may have deferred a status of this pod. Drop that entry, because p is
		// either the same status or a newer one.
		delete(q.deferred, p.name)
		if p.notYours(v) {
			answer(p, false)
			continue
		}
		if old, _, ok := store.Get[*spec.ReportedStatus](v, store.StatusKey(p.name)); ok {
			sameBinding := old.UID == p.report.UID && old.Epoch == p.report.Epoch
			// A finished pod stays finished, even if the agent has lost its state.
			if sameBinding && old.Status.Phase.Final() && !p.report.Status.Phase.Final() {
				p.report = &spec.ReportedStatus{UID: old.UID, Epoch: old.Epoch, Stopped: p.report.Stopped, Status: old.Status}
			}
			alreadyStopped := sameBinding && old.Stopped
			if alreadyStopped || sameStatus(old, p.report) {
				answer(p, true)
				continue
			}
			if !q.limit.allows(p.name) && mayDefer(old, p.report) {
				q.deferred[p.name] = p
				continue
			}
		}
		lease, ok := d.deps.Leases.Revision(p.from.node, p.from.number)
		if !ok {
			// This session no longer has the node's lease, so end it. The agent resends the status
			// in its next session.
			p.from.cancel(errLease)
			continue
		}
		txn := store.Txn{
			If: []store.Cond{
				{Key: store.BindingKey(p.name), Revision: p.report.Epoch},
				{Key: store.Key{Family: store.NodeLeases, Name: p.from.node}, Revision: lease},
			},
			Then: []store.Write{{Key: store.StatusKey(p.name), Value: p.report}},
		}
		unstored := d.deps.Probes.Unstored(p.report.UID)
		if unstored != nil {
			txn.Then = append(txn.Then, unstored.Write(v))
		}
		txns = append(txns, txn)
		writes = append(writes, p)
		leases = append(leases, lease)
		verdicts = append(verdicts, unstored)
	}
	if len(txns) > 0 {
		revision, errs, err := d.deps.Store.CommitEach(ctx, txns)
		if errors.Is(err, store.ErrTooLarge) {
			if len(batch) > 1 {
				return d.writeBatch(ctx, batch[:len(batch)/2]) && d.writeBatch(ctx, batch[len(batch)/2:])
			}
			// This status is too large for the store, so a retry cannot succeed.
			d.deps.Log.Error("status dropped", "pod", batch[0].name.String(), "node", batch[0].from.node, "err", err)
			return true
		}
		if err != nil {
			d.deps.Log.Warn("statuses not written", "count", len(txns), "err", err)
			return ctx.Err() != nil || errors.Is(err, store.ErrClosed)
		}
		if err := d.deps.Cache.Wait(ctx, revision); err != nil {
			return true
		}
		v = d.deps.Cache.View()
		for i, p := range writes {
			if errs[i] == nil {
				d.statuses.of(p.name).limit.count(p.name)
				d.deps.Probes.Release(verdicts[i])
				answer(p, true)
				continue
			}
			if _, rev, _ := store.Get[*spec.NodeLease](v, store.Key{Family: store.NodeLeases, Name: p.from.node}); rev != leases[i] {
				if now, ok := d.deps.Leases.Revision(p.from.node, p.from.number); ok && now != leases[i] {
					// The lease record has changed during the write, but still belongs to this
					// session. Retry the write.
					d.statuses.of(p.name).putBack(p)
				} else {
					// This session no longer has the node's lease, so end it. The agent resends the
					// status in its next session.
					p.from.cancel(errLease)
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
