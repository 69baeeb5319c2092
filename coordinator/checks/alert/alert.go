// Package alert sends notifications about checks to Alertmanager, webhooks, chats and mail. Package verdict decides which targets
// have a problem.
//
// Delivery is at least once. Each receiver has its own queue and retries, so a broken one delays no other. When all receivers have
// a notification, that fact is stored, and a restarted coordinator does not repeat it.
package alert

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"regexp"
	"slices"
	"sync"
	"time"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/wake"
)

// The names of the alerts.
const (
	checkDown, checkWarning = "CheckDown", "CheckWarning"
	nodeSuspect             = "CheckNodeSuspect"
	checksUnknown           = "ChecksUnknown"
)

// storeKey has the delivered alerts that are not about one target, as JSON. Those about a target are in its record.
var storeKey = store.Key{Family: store.Config, Name: "checkalerts"}

// key identifies an alert. Only one of target and node is set, and neither for checksUnknown.
type key struct {
	name   string
	target verdict.TargetID
	node   string
}

// alert is one state of an alert, in Alertmanager's format. It is never modified.
type alert struct {
	Labels      map[string]string `json:"labels"`
	Annotations map[string]string `json:"annotations"`
	StartsAt    time.Time         `json:"startsAt"`
	// EndsAt is zero while the alert fires.
	EndsAt time.Time `json:"endsAt"`
}

func (a *alert) firing() bool { return a.EndsAt.IsZero() }

// Deps are the components that an Alerter uses.
type Deps struct {
	// Do calls its argument with the table of checks.
	Do    func(func(*verdict.Table, time.Time))
	Store store.Store
	Cache *store.Cache
	Log   *slog.Logger
}

// Alerter follows the verdicts and notifies the receivers.
type Alerter struct {
	deps       Deps
	receivers  []*receiver
	heartbeats []string
	// unconfirmed has the alerts whose last change is not stored as delivered yet. Only Run uses it.
	unconfirmed map[key]bool

	mu     sync.Mutex
	firing map[key]*alert
}

// New returns an Alerter. The configuration must be valid.
func New(cfg Config, deps Deps) *Alerter {
	return &Alerter{deps: deps, receivers: cfg.receivers(), heartbeats: cfg.Heartbeats, unconfirmed: map[key]bool{}, firing: map[key]*alert{}}
}

// Run sends notifications and heartbeats until ctx ends.
func (a *Alerter) Run(ctx context.Context) error {
	var senders sync.WaitGroup
	defer senders.Wait()
	for i, url := range a.heartbeats {
		senders.Go(func() { a.beat(ctx, i+1, url) })
	}
	if len(a.receivers) == 0 {
		return nil
	}
	a.restore()
	for _, r := range a.receivers {
		senders.Go(func() { a.deliver(ctx, r) })
	}
	for started := time.Now(); wake.Sleep(ctx, time.Second); {
		a.deps.Do(func(t *verdict.Table, now time.Time) { a.update(t, now, now.Sub(started) < verdict.Grace) })
		a.confirm(ctx)
	}
	return nil
}

// restore loads the alerts that an earlier coordinator has delivered.
func (a *Alerter) restore() {
	a.deps.Do(func(t *verdict.Table, _ time.Time) {
		for id, p := range t.Notified() {
			a.firing[targetKey(id, p.Verdict)] = targetAlert(id, p)
		}
	})
	var stored []*alert
	if blob, _, ok := store.Get[*spec.Blob](a.deps.Cache.View(), storeKey); ok {
		_ = json.Unmarshal(blob.Data, &stored) // at worst, these alerts are sent again
	}
	for _, s := range stored {
		a.firing[key{name: s.Labels["alertname"], node: s.Labels["node"]}] = s
	}
}

func targetKey(id verdict.TargetID, v spec.CheckVerdict) key {
	return key{name: "Check" + string(v), target: id}
}

func (a *Alerter) firingVerdict(id verdict.TargetID) spec.CheckVerdict {
	for _, v := range []spec.CheckVerdict{spec.CheckDown, spec.CheckWarning} {
		if a.firing[targetKey(id, v)] != nil {
			return v
		}
	}
	return ""
}

// update queues the alerts that begin or end. While the coordinator is starting, the evidence about nodes is incomplete, so the alerts
// that are not about one target neither begin nor end.
func (a *Alerter) update(t *verdict.Table, now time.Time, starting bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	wanted := map[key]bool{}
	want := func(k key, create func() *alert) {
		if wanted[k] = true; a.firing[k] == nil {
			a.firing[k] = create()
			a.queueLocked(k, a.firing[k])
		}
	}
	problems, unknown := t.Problems(a.firingVerdict, now)
	for id, p := range problems {
		want(targetKey(id, p.Verdict), func() *alert { return targetAlert(id, p) })
	}
	for node, since := range t.Suspects() {
		want(key{name: nodeSuspect, node: node}, func() *alert {
			return newAlert(nodeSuspect, since, map[string]string{"node": node},
				"Node "+node+" fails many targets that other nodes reach", "Its votes don't count until it recovers. Look at its network.")
		})
	}
	if len(unknown) > 0 && !starting {
		want(key{name: checksUnknown}, func() *alert {
			g := t.Target(unknown[0], now)
			return newAlert(checksUnknown, now, map[string]string{}, fmt.Sprintf("%d of %d targets are Unknown", len(unknown), t.Len()),
				fmt.Sprintf("For example check/%s: %s", g.Check.Name, g.Message))
		})
	}
	for k, was := range a.firing {
		if wanted[k] || starting && k.target.URL == "" {
			continue
		}
		ended := *was
		ended.EndsAt, ended.Annotations = now, maps.Clone(was.Annotations)
		ended.Annotations["resolution"] = resolution(t, k, now)
		delete(a.firing, k)
		a.queueLocked(k, &ended)
	}
}

// resolution says why an alert has ended.
func resolution(t *verdict.Table, k key, now time.Time) string {
	switch g := t.Target(k.target, now); {
	case k.target.URL == "":
		return "resolved"
	case g == nil:
		return "no longer checked"
	case g.Paused || t.Check(g.Check).Spec.NoAlert:
		return "paused"
	default:
		return "now " + string(g.Verdict)
	}
}

// notInLabel matches what Alertmanager refuses in the name of a label.
var notInLabel = regexp.MustCompile(`^[0-9]|\W`)

// targetAlert returns the alert for a problem. The reason is an annotation, because a changed label would make a second alert.
func targetAlert(id verdict.TargetID, p verdict.Problem) *alert {
	labels := map[string]string{}
	for _, name := range slices.Sorted(maps.Keys(p.Check.Labels)) {
		if value := p.Check.Labels[name]; value != "" {
			labels[notInLabel.ReplaceAllString(name, "_")] = value
		}
	}
	labels["namespace"], labels["check"], labels["instance"] = id.Check.Namespace, id.Check.Name, id.URL
	a := newAlert(targetKey(id, p.Verdict).name, p.Since, labels, fmt.Sprintf("%s is %s (check/%s)", id.URL, p.Verdict, id.Check.Name),
		p.Message)
	a.Annotations["reason"] = string(p.Reason)
	return a
}

func newAlert(name string, since time.Time, labels map[string]string, summary, description string) *alert {
	if labels["alertname"] = name; name == checkDown && labels["severity"] == "" {
		labels["severity"] = "critical"
	} else if name != checkDown {
		labels["severity"] = "warning"
	}
	return &alert{Labels: labels, Annotations: map[string]string{"summary": summary, "description": description}, StartsAt: since}
}

func (a *Alerter) queueLocked(k key, state *alert) {
	a.unconfirmed[k] = true
	for _, r := range a.receivers {
		if len(r.pending) < maxPending || r.pending[k] != nil {
			r.pending[k] = state
		}
		wake.Notify(r.woken)
	}
}

// confirm stores which notifications all receivers have.
func (a *Alerter) confirm(ctx context.Context) {
	var others []*alert
	var delivered []key
	a.deps.Do(func(t *verdict.Table, now time.Time) {
		a.mu.Lock()
		defer a.mu.Unlock()
		pending := func(k key) bool {
			return slices.ContainsFunc(a.receivers, func(r *receiver) bool { return r.pending[k] != nil })
		}
		for k := range a.unconfirmed {
			if k.target.URL == "" && !pending(k) {
				delivered = append(delivered, k)
			} else if k.target.URL != "" && !pending(targetKey(k.target, spec.CheckDown)) && !pending(targetKey(k.target, spec.CheckWarning)) {
				t.SetNotified(k.target, cmp.Or(a.firingVerdict(k.target), spec.CheckUp), now)
				delete(a.unconfirmed, k)
			}
		}
		for k, state := range a.firing {
			if len(delivered) > 0 && k.target.URL == "" && !pending(k) {
				others = append(others, state)
			}
		}
	})
	if len(delivered) == 0 {
		return
	}
	data, _ := json.Marshal(others) // never fails
	if _, err := a.deps.Store.Commit(ctx, store.Txn{Then: []store.Write{{Key: storeKey, Value: &spec.Blob{Data: data}}}}); err == nil {
		for _, k := range delivered {
			delete(a.unconfirmed, k)
		}
	}
}

// Failures describes each receiver whose last delivery has failed. The texts contain no URLs.
func (a *Alerter) Failures() (failures []string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, r := range a.receivers {
		if r.failure != "" {
			failures = append(failures, fmt.Sprintf("%d notifications wait for %s: %s", len(r.pending), r.name, r.failure))
		}
	}
	return failures
}
