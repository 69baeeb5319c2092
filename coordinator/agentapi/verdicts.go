package agentapi

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/podresults/probes"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
)

// A verdict is the state of a probe after its thresholds. A changed verdict usually changes the
// pod's status too, and writeBatch stores both in one transaction. writeVerdicts stores the
// remaining changes of verdicts. docs/reference/probes.md documents the limits below.
const (
	// statusWait is how long a changed verdict waits for the pod's next status, so that one
	// transaction can store both.
	statusWait = 100 * time.Millisecond
	// verdictTick is the interval at which waiting verdicts and deferred statuses are written.
	verdictTick = 250 * time.Millisecond
	// writeBurst is the number of store writes that a pod's probes may cause without a pause.
	// writeInterval is the minimum time between the pod's further writes.
	writeBurst, writeInterval = 10, time.Second
)

// writeLimit keeps flapping probes from flooding the store. It is a token bucket for each pod, and
// maps the pod to the time at which its bucket is full again.
type writeLimit map[spec.ObjectName]time.Time

// allows reports whether the pod has a token.
func (l writeLimit) allows(pod spec.ObjectName) bool {
	return time.Until(l[pod]) <= (writeBurst-1)*writeInterval
}

// count takes one token from the pod's bucket for a write. Some writes cannot be delayed, and
// happen even if the bucket is empty. The pod must then wait a full writeInterval for its next
// token.
func (l writeLimit) count(pod spec.ObjectName) {
	l[pod] = time.Now().Add(min(max(time.Until(l[pod]), 0)+writeInterval, writeBurst*writeInterval))
}

// expire forgets the pods whose buckets are full.
func (l writeLimit) expire() {
	now := time.Now()
	maps.DeleteFunc(l, func(_ spec.ObjectName, full time.Time) bool { return full.Before(now) })
}

// mayDefer reports whether the write limit may delay a pod's next status. A delay is safe if the
// stored status is not Ready, and the next status differs only in readiness. The only effect is
// that the pod gets its traffic a little later.
func mayDefer(stored, next *spec.ReportedStatus) bool {
	ready := stored.Status.Condition(spec.ConditionReady)
	return ready != nil && ready.Status != spec.ConditionTrue && sameStatus(withoutReadiness(*stored), withoutReadiness(*next))
}

// withoutReadiness returns a form of the status for comparisons that ignore the readiness of the
// pod and its containers.
func withoutReadiness(r spec.ReportedStatus) *spec.ReportedStatus {
	r.Status.Conditions = slices.DeleteFunc(slices.Clone(r.Status.Conditions), func(c spec.Condition) bool {
		return c.Type == spec.ConditionReady || c.Type == spec.ConditionContainersReady
	})
	r.Status.InitContainers, r.Status.Containers = nil, slices.Concat(r.Status.InitContainers, r.Status.Containers)
	for i := range r.Status.Containers {
		r.Status.Containers[i].Ready = false
	}
	return &r
}

// writeVerdicts stores the changed probe verdicts of q's pods. It skips a pod with a deferred
// status, because its verdicts are stored together with that status. A change that is not written
// stays in Deps.Probes until the next call.
func (d *Dispatch) writeVerdicts(ctx context.Context, q *statusQueue) {
	due := slices.DeleteFunc(d.deps.Probes.AllUnstored(), func(u *probes.Unstored) bool {
		return d.statuses.of(u.Pod) != q || time.Since(u.Since) < statusWait || !q.limit.allows(u.Pod) || q.deferred[u.Pod].report != nil
	})
	for batch := range slices.Chunk(due, store.MaxOps) {
		if err := d.writeVerdictBatch(ctx, q, batch); err != nil {
			d.deps.Log.Warn("verdicts not written", "count", len(due), "err", err)
			return
		}
	}
}

// writeVerdictBatch writes the probe records of up to store.MaxOps pods. Each write requires that
// the pod's own record is unchanged, but not that the pod is still on the same node. The last
// verdicts from a lost node are therefore stored even if the pod has already moved.
func (d *Dispatch) writeVerdictBatch(ctx context.Context, q *statusQueue, batch []*probes.Unstored) error {
	v := d.deps.Cache.View()
	var txns []store.Txn
	var written []*probes.Unstored
	for _, u := range batch {
		pod, podRevision, ok := store.Get[*spec.Pod](v, store.PodKey(u.Pod))
		if !ok || pod.UID != u.UID {
			d.deps.Probes.Release(u)
			continue
		}
		w := u.Write(v)
		_, revision, _ := store.Get[*spec.ProbeRecord](v, w.Key)
		txns = append(txns, store.Swap(w.Key, revision, w.Value, store.Cond{Key: store.PodKey(u.Pod), Revision: podRevision}))
		written = append(written, u)
	}
	if len(txns) == 0 {
		return nil
	}
	revision, errs, err := d.deps.Store.CommitEach(ctx, txns)
	if half := len(written) / 2; errors.Is(err, store.ErrTooLarge) && half > 0 {
		return errors.Join(d.writeVerdictBatch(ctx, q, written[:half]), d.writeVerdictBatch(ctx, q, written[half:]))
	}
	if err == nil {
		err = d.deps.Cache.Wait(ctx, revision)
	}
	if err != nil {
		return err
	}
	for i, u := range written {
		if errs[i] == nil {
			q.limit.count(u.Pod)
			d.deps.Probes.Release(u)
		}
	}
	return nil
}

// markReported records that the agent has sent the verdicts of all its probes in this session. Call
// it when pod statuses arrive, because an agent sends all verdicts before its first statuses.
func (d *Dispatch) markReported(s *session) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !s.reported {
		s.reported = true
		d.updateStaleLocked(s.node)
	}
}

// updateStaleLocked decides whether the probe verdicts from a node are stale. They are current only
// if the agent has reported them on a stream that is still open, and the node renews its lease. An
// open stream alone is not enough, because it stays open for a while after a machine has lost
// power.
func (d *Dispatch) updateStaleLocked(node string) {
	s := d.sessions[node]
	status, known := d.deps.Cache.View().NodeStatus(node)
	delivered := s != nil && s.reported
	if w := d.waiting[node]; w != nil {
		delivered = w.reported
	}
	renews := !known || status.Verdict.Renews()
	d.deps.Probes.SetStale(node, !delivered || !renews, d.podsOnLocked(node))
}

// podsOnLocked returns the UIDs of the pods that are bound to a node.
func (d *Dispatch) podsOnLocked(node string) []string {
	var uids []string
	for name := range d.byNode[node] {
		uids = append(uids, d.uids[name])
	}
	return uids
}
