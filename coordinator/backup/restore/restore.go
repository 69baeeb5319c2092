// Package restore has the rules for a cluster after a restore. It ensures that a fenced pod (one
// that must never run twice) has only one instance even then. Package rebuild creates the data
// directory, and Recovery restricts the coordinator that starts on it.
//
// After the snapshot was taken, pods may have moved, finished or been recreated. Restored bindings
// therefore start out unconfirmed, and each agent reports its local pods when it connects. If a
// node still has a pod at the restored epoch, the binding is confirmed and the containers keep
// running. All other bindings are rewritten with new, higher epochs. For pods of the failover class
// "fast", this happens when their node connects. Other pods wait until every lease granted by the
// lost coordinator has expired. See docs/design/decisions/0029.
//
// A binding is the record that puts a pod on a node. Its epoch is a number that increases with each
// new binding of that pod. The [Generation] belongs to the whole cluster, and increases with each
// restore.
package restore

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/model/spec"
)

// Key is the key of the State record. It exists only in restored stores and is never deleted.
var Key = store.Key{Family: store.Config, Name: "restored"}

// State describes the last restore. It is stored as JSON.
type State struct {
	// Generation is a number that increases with each restore of the cluster. It equals the first
	// revision of the restored store.
	Generation int64 `json:"generation"`
	// Snapshot is the store revision at which the snapshot was taken.
	Snapshot int64 `json:"snapshot"`
	// Time is when the snapshot was taken.
	Time time.Time `json:"time"`
	// RestoreTime is when the snapshot was restored. The store has no data about the time between
	// Time and RestoreTime.
	RestoreTime time.Time `json:"restore_time"`
	// Longest is the longest lease TTL that a coordinator may have granted before the restore.
	Longest time.Duration `json:"longest_ns"`
	// Pending is true during the recovery period, in which agents confirm that they still have the
	// restored pods. Before the period ends, the unconfirmed pods are bound to their nodes again
	// (see Recovery.Rewrites).
	Pending bool `json:"pending"`
	// Replaced is true once all pods with the failover class "fast" are ready after the restore.
	// Agents may then stop the pods that are no longer assigned to them (see Recovery.SpareOthers).
	Replaced bool `json:"replaced,omitempty"`
	// RecoveryTermStart is set at the end of the recovery period. It is the revision at which the
	// leader that has ended the period began.
	// Leases up to this revision are never resumed (see fence.Grantor.Resume).
	RecoveryTermStart int64 `json:"recovery,omitempty"`
	// Unreported is true until a receiver has accepted the alert about the restore.
	Unreported bool `json:"unreported,omitempty"`
}

// Load reads the State. ok is false if the store was never restored.
func Load(v *store.View) (s State, revision int64, ok bool, err error) {
	rec := v.Lookup(Key)
	if rec == nil {
		return s, 0, false, nil
	}
	if err := rec.DecodeJSON(&s); err != nil {
		return s, 0, false, err
	}
	return s, rec.Revision, true, nil
}

// Generation returns a number that starts at 1 and increases each time the cluster is restored from
// a snapshot.
func Generation(v *store.View) (int64, error) {
	s, _, ok, err := Load(v)
	if err != nil || !ok {
		return 1, err
	}
	return s.Generation, nil
}

const (
	// A restore raises the revision by minRevisionBump, plus revisionBumpPerSecond for each second
	// since the snapshot. The old store cannot have used that many revisions in that time.
	minRevisionBump, revisionBumpPerSecond = 1_000_000_000, 100_000
)

// BaseRevision returns the first revision of a restored store. The original store may have kept
// running after the snapshot, but it cannot have reached this revision.
func BaseRevision(revision int64, taken, now time.Time) int64 {
	return revision + minRevisionBump + revisionBumpPerSecond*max(0, int64(now.Sub(taken)/time.Second))
}

type binding struct {
	uid   string
	epoch int64
}

// Recovery tracks the recovery period after a restore. During that period, fenced pods (those that
// must never run twice) may keep running, but must not start on another node. A Recovery is safe
// for concurrent use.
type Recovery struct {
	now   func() time.Duration
	until time.Duration
	// termStart is the result of TermStart.
	termStart int64
	// over is set once the recovery period has ended. It caches that fact, so that the stored State
	// is not decoded for every pod.
	over atomic.Bool

	mu sync.Mutex
	// confirmed contains the restored bindings whose agent has reported that it still has the pod.
	confirmed map[binding]bool
	// rewriting contains the restored bindings for which Rewrites has returned a transaction.
	rewriting map[binding]bool
	// superseded contains the UIDs of the pods that were bound again after the snapshot was taken.
	// An agent has reported each of them with a higher epoch (the version of a binding) than the
	// snapshot has.
	superseded map[string]bool
	// reported contains the nodes whose agents have reported their pods.
	reported map[string]bool
	// names maps pod UIDs to pod names.
	names map[string]spec.ObjectName
	// seen is the state of the store at the last update of the names map.
	seen *store.View
}

// New starts the recovery period that follows a restore from a snapshot. Call it before
// acknowledging any lease renewal. The given clock must be monotonic. The returned Recovery has no
// effect if the store was never restored, or if the period ended before this coordinator started.
// The view must have all writes of earlier leaders, and no lease that this leader has written.
func New(v *store.View, ttl time.Duration, now func() time.Duration) (*Recovery, error) {
	s, _, _, err := Load(v)
	if err != nil {
		return nil, err
	}
	longest := max(s.Longest, ttl, fence.ShutdownTTL)
	w := &Recovery{
		now: now, until: now() + longest + fence.Margin(longest), names: map[string]spec.ObjectName{}, seen: &store.View{},
		confirmed: map[binding]bool{}, rewriting: map[binding]bool{}, superseded: map[string]bool{}, reported: map[string]bool{},
	}
	w.termStart = s.RecoveryTermStart
	if s.Pending {
		w.termStart = v.Revision()
	}
	return w, nil
}

// TermStart returns the value for fence.Revisions.RecoveryTermStart. This leader must not resume
// the leases up to that revision.
func (w *Recovery) TermStart() int64 { return w.termStart }

// Pending reports whether the cluster is still recovering after a restore from a snapshot. It also
// returns the minimum time until the recovery ends.
func (w *Recovery) Pending(v *store.View) (left time.Duration, pending bool) {
	_, pending = w.pending(v)
	if !pending {
		return 0, false
	}
	return max(0, w.until-w.now()), true
}

func (w *Recovery) pending(v *store.View) (State, bool) {
	if w.over.Load() {
		return State{}, false
	}
	s, _, ok, err := Load(v)
	if ok && err == nil && !s.Pending {
		w.over.Store(true)
	}
	return s, ok && err == nil && s.Pending
}

// ReportLocalPods records which pods are present on a node. A binding from the restored snapshot
// counts as confirmed if its node reports the pod as running or finished, with the same epoch,
// before [Recovery.Rewrites] has decided to replace the binding.
func (w *Recovery) ReportLocalPods(v *store.View, node string, all []spec.LocalPod) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for k := range v.Since(w.seen, store.Pods) {
		if pod, _, ok := store.Get[*spec.Pod](v, k); ok {
			w.names[pod.UID] = pod.Key()
		}
	}
	w.seen = v.Only(store.Pods)
	w.reported[node] = true
	for _, h := range all {
		p, ok := fleet.LookupPod(v, w.names[h.UID])
		switch {
		case !ok || p.UID != h.UID || p.Binding == nil:
		case h.Epoch > p.Epoch:
			// The pod moved after the snapshot was taken, so the binding from the snapshot is
			// outdated. The pod needs a new epoch, even if it also still runs on its old node.
			w.superseded[h.UID] = true
		case w.rewriting[binding{h.UID, h.Epoch}]:
			// The write of a new epoch is already on its way. A confirmation would now assign the
			// old epoch, so the agent could start it just before the write replaces it.
		case h.Epoch == p.Epoch && p.Node() == node && (h.Live || h.Final):
			w.confirmed[binding{h.UID, h.Epoch}] = true
		}
	}
}

// MayAssign reports whether the pod may be sent to its node. While the cluster recovers from a
// snapshot restore, the node must first confirm that it still has the pod. Pods that were bound
// after the restore need no confirmation.
func (w *Recovery) MayAssign(v *store.View, p *fleet.Pod) bool {
	if s, pending := w.pending(v); !pending || p.Epoch > s.Generation {
		return true
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.confirmed[binding{p.UID, p.Epoch}]
}

// SpareOthers reports whether agents should keep running the pods that are not assigned to them.
// After a restore, such pods may have started after the snapshot was taken. They keep serving until
// their replacements are ready. Pods that must never run twice (fenced pods) are an exception:
// agents always stop them if they are not assigned.
func (w *Recovery) SpareOthers(v *store.View) bool {
	s, pending := w.pending(v)
	return pending && !s.Replaced
}

// MarkReplaced returns a transaction that sets State.Replaced. Agents may then stop the pods that
// are not assigned to them. The second result is false if Replaced is already set, or if a pod with
// the failover class "fast" is not ready yet.
func (w *Recovery) MarkReplaced(v *store.View, pods []*fleet.Pod) (store.Txn, bool) {
	s, revision, _, err := Load(v)
	if err != nil || s.Replaced {
		return store.Txn{}, false
	}
	for _, p := range pods {
		shown := fleet.PodStatus(v, p)
		if p.FailoverClass() == spec.Fast && !p.Deleting() && !shown.Phase.Final() && !shown.Ready() {
			return store.Txn{}, false
		}
	}
	s.Replaced = true
	return store.Swap(Key, revision, store.EncodeJSON(s)), true
}

// notReported is the reason in the Ready condition of a pod that has not been reported since the
// restore.
const notReported = "NotReportedSinceRestore"

// Unreported reports whether a bound pod has had no status update from its agent since a snapshot
// was restored.
func Unreported(p *fleet.Pod) bool {
	h := p.Current()
	if h == nil {
		return false
	}
	c := h.Status.Condition(spec.ConditionReady)
	return c != nil && c.Reason == notReported
}

// MarkUnreported returns a copy of the status in which the pod is marked as not ready. It returns
// the status of a stopped or finished pod unchanged.
func MarkUnreported(h *spec.ReportedStatus, now time.Time) *spec.ReportedStatus {
	if h.Stopped || h.Status.Phase.Final() {
		return h
	}
	next := *h
	next.Status.Conditions = slices.DeleteFunc(slices.Clone(h.Status.Conditions), func(c spec.Condition) bool {
		return c.Type == spec.ConditionReady || c.Type == spec.ConditionContainersReady
	})
	for _, kind := range []string{spec.ConditionContainersReady, spec.ConditionReady} {
		next.Status.Conditions = append(next.Status.Conditions, spec.Condition{
			Type: kind, Status: spec.ConditionFalse, Reason: notReported, Message: "its node has not reported it since the restore",
			TransitionTime: now,
		})
	}
	next.Status.Containers = slices.Clone(h.Status.Containers)
	for i := range next.Status.Containers {
		next.Status.Containers[i].Ready = false
	}
	return &next
}

// Rewrites returns transactions that write restored bindings again. A binding puts a pod on a node,
// and each write gives it a higher version number, the epoch. A binding needs a new epoch if its
// agent has not confirmed having the pod, or if any agent has the pod with a later epoch.
//
// Leases granted before the restore may remain valid for a while. Until they expire, Rewrites
// handles only pods of the failover class "fast", because those may briefly run twice. During that
// time, it also skips nodes that have not reported their pods yet.
//
// A finished pod keeps its epoch at least until its node has reported. A pod with restartPolicy
// Never always keeps its epoch.
func (w *Recovery) Rewrites(v *store.View, pods []*fleet.Pod) []store.Txn {
	over := w.now() >= w.until
	s, _, _, err := Load(v)
	if err != nil {
		return nil
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	var txns []store.Txn
	for _, p := range pods {
		// Skip bindings that were written after the restore. Also skip a binding if its node still
		// has the pod and no node has reported a later epoch.
		keepsBinding := w.confirmed[binding{p.UID, p.Epoch}] && !w.superseded[p.UID]
		if p.Binding == nil || p.Epoch > s.Generation || keepsBinding {
			continue
		}
		if p.RunsOnce() { // a new binding would make the pod run a second time
			continue
		}
		mayRunTwice := p.Binding.Class == spec.Fast && p.FailoverClass() == spec.Fast
		needsNoWait := mayRunTwice && w.reported[p.Node()]
		if !over && !needsNoWait {
			continue
		}
		if h := p.Current(); h != nil && h.Status.Phase.Final() && !w.reported[p.Node()] {
			continue
		}
		w.rewriting[binding{p.UID, p.Epoch}] = true
		b := *p.Binding
		b.Cause = spec.CauseRestored
		key := store.BindingKey(p.Key())
		txns = append(txns, store.Swap(key, p.Epoch, &b))
	}
	return txns
}

// End returns the transaction that marks the recovery from a snapshot as finished. Before you
// commit it, commit all transactions that [Recovery.Rewrites] returns.
func (w *Recovery) End(v *store.View) (store.Txn, error) {
	s, revision, _, err := Load(v)
	if err != nil {
		return store.Txn{}, err
	}
	s.Pending = false
	s.RecoveryTermStart = w.termStart
	return store.Swap(Key, revision, store.EncodeJSON(s)), nil
}
