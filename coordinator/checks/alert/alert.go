// Package alert sends notifications about checks to Alertmanager, webhooks, chats and mail. Package verdict decides which targets
// have a problem.
//
// Delivery is at least once. Each receiver has its own queue and retries, so a broken one delays no other. Each alert is stored with
// the receivers that still wait for it, so the next leader loses no notification. It is stored before it is sent, so a repeat
// has the same labels and start time.
package alert

import (
	"context"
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

// maxLabels limits the labels that an alert takes from its check, so that a batch of alerts fits into one write to the store.
const maxLabels = 16

// key identifies an alert.
type key struct {
	Name string
	// Target is set for checkDown and checkWarning. Subject is the node of nodeSuspect, or the cause of checksUnknown.
	Target  verdict.TargetID
	Subject string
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
	Do func(func(*verdict.Table, time.Time))
	// Flush stores the verdicts that the table has reached. It may be nil.
	Flush func(context.Context)
	Store store.Store
	Cache *store.Cache
	Log   *slog.Logger
}

// Alerter follows the verdicts and notifies the receivers.
type Alerter struct {
	deps       Deps
	receivers  []*receiver
	heartbeats []string
	// changed is notified when unstored has grown.
	changed chan struct{}
	// writing keeps the batches of records in order.
	writing chan struct{}

	mu     sync.Mutex
	firing map[key]*alert
	// unstored has the alerts whose record may be out of date.
	unstored map[key]bool
}

// New returns an Alerter. The configuration must be valid.
func New(cfg Config, deps Deps) *Alerter {
	return &Alerter{
		deps: deps, receivers: cfg.receivers(), heartbeats: cfg.Heartbeats, changed: make(chan struct{}, 1), firing: map[key]*alert{},
		unstored: map[key]bool{}, writing: make(chan struct{}, 1),
	}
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
	a.loadRecords()
	senders.Go(func() { a.writeRecords(ctx) })
	for _, r := range a.receivers {
		senders.Go(func() { a.deliver(ctx, r) })
	}
	for started := time.Now(); wake.Sleep(ctx, time.Second); {
		a.deps.Do(func(t *verdict.Table, now time.Time) { a.update(t, now, now.Sub(started) < verdict.Grace) })
	}
	return nil
}

func targetKey(id verdict.TargetID, v spec.CheckVerdict) key {
	return key{Name: "Check" + string(v), Target: id}
}

func (a *Alerter) firingVerdict(id verdict.TargetID) spec.CheckVerdict {
	for _, v := range []spec.CheckVerdict{spec.CheckDown, spec.CheckWarning} {
		if a.firing[targetKey(id, v)] != nil {
			return v
		}
	}
	return ""
}

// update queues the alerts that begin or end. While the coordinator is starting, the evidence about nodes is incomplete, so
// checksUnknown does not begin, and only alerts about targets end.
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
		want(key{Name: nodeSuspect, Subject: node}, func() *alert {
			return newAlert(nodeSuspect, since, map[string]string{"node": node},
				"Node "+node+" fails many targets that other nodes reach", "Its votes don't count until it recovers. Look at its network.")
		})
	}
	for unready, ids := range unknown {
		cause := "checks" // it has its own alert, so that a check with a mistake can't hide the loss of all nodes
		if unready {
			cause = "nodes"
		}
		if k := (key{Name: checksUnknown, Subject: cause}); !starting {
			want(k, func() *alert {
				g := t.Target(ids[0], now)
				return newAlert(checksUnknown, now, map[string]string{"cause": cause}, fmt.Sprintf("%d of %d targets are Unknown", len(ids), t.Len()),
					fmt.Sprintf("For example check/%s: %s", g.Check.Name, g.Message))
			})
		}
	}
	for k, was := range a.firing {
		if wanted[k] || starting && k.Target.URL == "" {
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
	switch g := t.Target(k.Target, now); {
	case k.Target.URL == "":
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
		if value := p.Check.Labels[name]; value != "" && len(labels) < maxLabels {
			labels[notInLabel.ReplaceAllString(name, "_")] = value
		}
	}
	labels["namespace"], labels["check"], labels["instance"] = id.Check.Namespace, id.Check.Name, id.URL
	a := newAlert(targetKey(id, p.Verdict).Name, p.Since, labels, fmt.Sprintf("%s is %s (check/%s)", id.URL, p.Verdict, id.Check.Name),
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
	a.unstored[k] = true
	wake.Notify(a.changed)
	for _, r := range a.receivers {
		if len(r.pending) < maxPending || r.pending[k] != nil {
			r.pending[k] = state
		}
		wake.Notify(r.woken)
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
