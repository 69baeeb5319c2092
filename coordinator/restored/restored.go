// Package restored makes a coordinator's data directory of a snapshot, and holds the coordinator that starts on it to what keeps
// fenced pods single.
//
// What happened between the snapshot and the restore is not known: pods may have moved, ended, and been made anew under the same
// names. So bindings come back with the epochs that they had, and count for nothing at first. An agent that joins says what it still
// holds. A binding that its own node still holds at that very epoch goes on, and its containers run on: had the pod been bound again
// since, that epoch would have ended before. All others are written again, which gives them new epochs, above all that were ever given
// out: those of fast pods once their node has joined, the rest when every acknowledgement of the lost coordinator is over.
// docs/decisions/0029 has the reasoning.
package restored

import (
	"encoding/json"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/coordinator/fleet"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/spec"
)

// Key is the record that says of a store that it comes from a snapshot. It stays.
var Key = store.Key{Family: store.Config, Name: "restored"}

// State is the record.
type State struct {
	// Generation is the cluster's from then on: the revision at which the restored store begins, so that each restore has another.
	Generation int64 `json:"generation"`
	// Snapshot is the revision that the snapshot was of, and Time when it was taken.
	Snapshot int64     `json:"snapshot"`
	Time     time.Time `json:"time"`
	// Longest is the longest T that the lost coordinator may have acknowledged with.
	Longest time.Duration `json:"longest_ns"`
	// Pending is set until the bindings that no agent spoke for have been written anew.
	Pending bool `json:"pending"`
	// Replaced is set once all fast pods are ready: what agents run besides them may stop.
	Replaced bool `json:"replaced,omitempty"`
}

func encode(s State) (*spec.Blob, error) {
	text, err := json.Marshal(s)
	return &spec.Blob{Data: text}, err
}

// Load reads the record; ok is false in a store that does not come from a snapshot.
func Load(v *store.View) (s State, revision int64, ok bool, err error) {
	b, revision, ok := store.Get[*spec.Blob](v, Key)
	if !ok {
		return s, 0, false, nil
	}
	if err := json.Unmarshal(b.Data, &s); err != nil {
		return s, 0, false, fmt.Errorf("the record %s is %w: %w", Key, store.ErrDamaged, err)
	}
	return s, revision, true, nil
}

// Generation is the cluster's: 1 in a store that does not come from a snapshot.
func Generation(v *store.View) (int64, error) {
	s, _, ok, err := Load(v)
	if err != nil || !ok {
		return 1, err
	}
	return s.Generation, nil
}

type binding struct {
	uid   string
	epoch int64
}

// Window is the time after a restored coordinator's start in which fenced pods run only where agents hold them already. Its methods may
// be called from any goroutine.
type Window struct {
	now   func() time.Duration
	until time.Duration
	// over is set once a view has said so: it is asked for each pod.
	over atomic.Bool

	mu sync.Mutex
	// confirmed are the bindings that their own nodes hold; passed the pods of which somebody holds a later epoch; heard the nodes that
	// have spoken.
	confirmed  map[binding]bool
	superseded map[string]bool
	reported   map[string]bool
	// names are those of the pods of seen, and of earlier ones, by their uids.
	names map[string]spec.ObjectName
	seen  *store.View
}

// New begins the window of this run, on a view of its store: nothing has been acknowledged by it. now reads a clock that only
// goes forward. In a store that does not come from a snapshot, or whose window is over, it holds nothing back.
func New(v *store.View, ttl time.Duration, now func() time.Duration) (*Window, error) {
	s, _, _, err := Load(v)
	if err != nil {
		return nil, err
	}
	longest := max(s.Longest, ttl, fence.ShutdownTTL)
	return &Window{
		now: now, until: now() + longest + fence.Margin(longest), confirmed: map[binding]bool{}, superseded: map[string]bool{}, reported: map[string]bool{},
	}, nil
}

// Pending tells whether, in a view, there are still bindings that count for nothing, and how long they wait at least.
func (w *Window) Pending(v *store.View) (left time.Duration, pending bool) {
	if _, pending = w.pending(v); !pending {
		return 0, false
	}
	return max(0, w.until-w.now()), true
}

func (w *Window) pending(v *store.View) (State, bool) {
	if w.over.Load() {
		return State{}, false
	}
	s, _, ok, err := Load(v)
	if ok && err == nil && !s.Pending {
		w.over.Store(true)
	}
	return s, ok && err == nil && s.Pending
}

// ReportLocalPods takes in what the agent of a node holds, said in a session with this run.
func (w *Window) ReportLocalPods(v *store.View, node string, all []spec.LocalPod) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.names == nil {
		w.names, w.seen = map[string]spec.ObjectName{}, &store.View{}
	}
	for k := range v.Since(w.seen, store.Pods) {
		if pod, _, ok := store.Get[*spec.Pod](v, k); ok {
			w.names[pod.UID] = pod.Key()
		}
	}
	w.seen = v
	w.reported[node] = true
	for _, h := range all {
		p, ok := fleet.LookupPod(v, w.names[h.UID])
		switch {
		case !ok || p.UID != h.UID || p.Binding == nil:
		case h.Epoch > p.Epoch:
			// It moved after the snapshot. What is fenced is not held at the older epoch anywhere; of others the older one goes on
			// until it can be written anew, since its epoch is not the newest.
			w.superseded[h.UID] = true
		case h.Epoch == p.Epoch && p.Node() == node && (h.Live || h.Final):
			w.confirmed[binding{h.UID, h.Epoch}] = true
		}
	}
}

// MayAssign reports whether a pod's binding may be sent to its node, by a view: its node holds it, or it was written after the restore.
func (w *Window) MayAssign(v *store.View, p *fleet.Pod) bool {
	if s, pending := w.pending(v); !pending || p.Epoch > s.Generation {
		return true
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.confirmed[binding{p.UID, p.Epoch}]
}

// SpareOthers reports whether agents are to keep what they run besides their assignments, unless it is fenced: the pods that take its
// place are not ready yet.
func (w *Window) SpareOthers(v *store.View) bool {
	s, pending := w.pending(v)
	return pending && !s.Replaced
}

// MarkReplaced returns what ends SpareOthers; false while a fast pod is not ready yet.
func (w *Window) MarkReplaced(v *store.View, pods []*fleet.Pod) (store.Txn, bool) {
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
	txn, err := rewrite(s, revision)
	return txn, err == nil
}

// notReported is the reason for which a pod is not ready whose node has not reported it since the restore.
const notReported = "NotReportedSinceRestore"

// Unreported reports whether nothing was said of a bound pod since the restore.
func Unreported(p *fleet.Pod) bool {
	h := p.Current()
	if h == nil {
		return false
	}
	c := h.Status.Condition(spec.ConditionReady)
	return c != nil && c.Reason == notReported
}

// markUnreported returns a pod's status as it counts until its node reports it again.
func markUnreported(h *spec.ReportedStatus, now time.Time) *spec.ReportedStatus {
	if h.Stopped || h.Status.Phase.Final() {
		return h
	}
	next := *h
	next.Status.Conditions = slices.DeleteFunc(slices.Clone(h.Status.Conditions), func(c spec.Condition) bool {
		return c.Type == spec.ConditionReady || c.Type == spec.ConditionContainersReady
	})
	for _, kind := range []string{spec.ConditionContainersReady, spec.ConditionReady} {
		next.Status.Conditions = append(next.Status.Conditions, spec.Condition{
			Type: kind, Status: spec.ConditionFalse, Reason: notReported, Message: "its node has not reported it since the restore", TransitionTime: now,
		})
	}
	next.Status.Containers = slices.Clone(h.Status.Containers)
	for i := range next.Status.Containers {
		next.Status.Containers[i].Ready = false
	}
	return &next
}

// Rewrites are the bindings to write again, each on the condition that it is still as in the view: those that their nodes do not hold, and
// those of which another node holds a later epoch. Only fast pods get theirs before the window's time is over, once their nodes have joined:
// two instances may run for a moment. What had finished stays where it is, unless its node has joined and knows nothing of it.
func (w *Window) Rewrites(v *store.View, pods []*fleet.Pod) []store.Txn {
	over := w.now() >= w.until
	s, _, _, err := Load(v)
	if err != nil {
		return nil
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	var txns []store.Txn
	for _, p := range pods {
		// One from after the restore has been written anew already.
		if p.Binding == nil || p.Epoch > s.Generation || w.confirmed[binding{p.UID, p.Epoch}] && !w.superseded[p.UID] {
			continue
		}
		if p.RunsOnce() { // a new epoch would run it again
			continue
		}
		if !over && (p.Binding.Class != spec.Fast || p.FailoverClass() != spec.Fast || !w.reported[p.Node()]) {
			continue
		}
		if h := p.Current(); h != nil && h.Status.Phase.Final() && !w.reported[p.Node()] {
			continue
		}
		b := *p.Binding
		b.Cause = "restored"
		key := store.BindingKey(p.Key())
		txns = append(txns, store.Txn{If: []store.Cond{{Key: key, Revision: p.Epoch}}, Then: []store.Write{{Key: key, Value: &b}}})
	}
	return txns
}

// End is what ends the window in the store once all rewrites are written.
func (w *Window) End(v *store.View) (store.Txn, error) {
	s, revision, _, err := Load(v)
	if err != nil {
		return store.Txn{}, err
	}
	s.Pending = false
	return rewrite(s, revision)
}

func rewrite(s State, revision int64) (store.Txn, error) {
	value, err := encode(s)
	return store.Txn{If: []store.Cond{{Key: Key, Revision: revision}}, Then: []store.Write{{Key: Key, Value: value}}}, err
}
