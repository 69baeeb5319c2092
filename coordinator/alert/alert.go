// Package alert runs the rules, and delivers their alerts. Package rules decides when an alert
// begins and ends. Package delivery decides what is due, retried or split. Package receiver
// implements the protocols.
//
// Delivery is at least once. Each alert is stored with the state of its deliveries before it is
// sent, so the next leader loses no notification (records.go). Each receiver has its own goroutine,
// so a broken one delays no other (queue.go, send.go). If delivery fails, the other receivers get
// an alert, and the heartbeat stops (health.go). Alertmanager needs further steps, so that it
// passes each alert on to a person (alertmanager.go). A new leader continues the waits for each
// receiver (takeover.go). Silences and acknowledgements stop some messages (silences.go,
// withhold.go). A removed chat or mail address gets a last message (removal.go).
//
// The leader's Alerter can't report that there is no leader. So each coordinator runs a second
// Alerter for the alert NoLeader, also while it does not lead (local.go).
package alert

import (
	"cmp"
	"context"
	"iter"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/musterhq/muster/coordinator/alert/receiver"
	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/coordinator/clock"
	"github.com/musterhq/muster/coordinator/ordered"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/backlog"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

// Committer is the part of store.Store that an Alerter uses. Its calls overlap only if Deps.Cache
// has silences.
type Committer interface {
	Commit(context.Context, store.Txn) (int64, error)
}

// Deps are the components that an Alerter uses.
type Deps struct {
	// Rules are called in this order once per second, even if there is no receiver. They may call
	// the Alerter's methods.
	Rules []func(*rules.Evaluation)
	// Delivered is called with the alerts that a receiver has accepted, and with the ended ones
	// that a silence has kept from it. It is not called for reminders. It may be nil.
	Delivered func(map[rules.Key]*rules.Alert)
	// Flush writes the facts that the rules have read to the store. It is called before alerts are
	// stored. It may be nil.
	Flush func(context.Context)
	Store Committer
	// Cache is nil for the Alerter of RunLocal, which knows no silences.
	Cache *store.Cache
	// List is nil for the Alerter of RunLocal, which sends no last messages.
	List ListStore
	// Clock is the clock of the term, which the sources of the rules must share. If it is nil, the
	// Alerter uses [clock.Runtime].
	Clock *clock.Clock
	// Generation changes when the store is restored from a snapshot.
	Generation int64
	// Relay sends a message through another coordinator, which calls [Config.Send]. If no
	// coordinator can connect to the receiver, the error has the field Unreachable set. Relay may
	// be nil.
	Relay func(ctx context.Context, id string, message receiver.Message) *receiver.Error
	Log   *slog.Logger
}

// Alerter runs the rules and notifies the receivers while this coordinator is the leader. It is
// safe for concurrent use.
//
// Its records, deliveries and health are in steady time, so a step of the clock or a takeover
// changes no wait. Only the rules, the receivers and the API get wall times.
type Alerter struct {
	cfg    Config
	deps   Deps
	queues []*queue
	// names has the names of all receivers except heartbeats.
	names   []string
	backlog *backlog.Writer[rules.Key]
	started time.Time
	// startDelay is how long this Alerter waits before it sends its first notification. It is 0
	// except after a restore from a snapshot.
	startDelay time.Duration
	// loadOnce implements Load.
	loadOnce func()

	mu      sync.Mutex
	records map[rules.Key]*record
	// order has the keys of records by sortKey.
	order ordered.Index[rules.Key]
	// loaded has the encoded records that this Alerter read from the store at its start. It is used
	// to skip the write of a record that has not changed. An entry is removed when its record is
	// written.
	loaded map[rules.Key][]byte
	// evaluated is when the rules last finished.
	evaluated time.Time
	// leaderFlaps is a copy of rules.Evaluation.LeaderFlaps.
	leaderFlaps bool
	// silences has the silences that have not ended. It is nil while there is none.
	silences *silences
	// unsettled is true if an alert has lost a silence since the last call of settleSilencesLocked.
	unsettled bool
	// affected has the next result of rules.Silences.TakeAffected.
	affected map[rules.Key]bool
	// silencesChanged is true if silences was replaced since the last call of silencesForRules.
	silencesChanged bool
	// counts caches the results of Silenced. It is nil after a change.
	counts map[string]int
}

// New returns an Alerter for the stored alerts; see [Alerter.Load]. The cache must be ready. An
// invalid URL becomes a failing receiver.
func New(cfg Config, deps Deps) *Alerter {
	return newAlerter(cfg, deps, store.AllOf[*spec.Blob](deps.Cache.View(), store.Alerts))
}

func newAlerter(cfg Config, deps Deps, records iter.Seq[*spec.Blob]) *Alerter {
	if deps.Clock == nil {
		deps.Clock = clock.New(clock.Runtime(), 0)
	}
	a := &Alerter{
		cfg: cfg, deps: deps, queues: cfg.queues(), started: deps.Clock.Read().Steady(),
		records: map[rules.Key]*record{}, loaded: map[rules.Key][]byte{}, affected: map[rules.Key]bool{}, evaluated: time.Now(),
	}
	a.backlog = backlog.New(backlog.Owner[rules.Key]{
		Mutex: &a.mu, Record: a.writeLocked, Commit: a.commit, Log: deps.Log.With("records", "alerts"),
	})
	for _, q := range a.queues {
		if q.Kind != receiver.Heartbeat {
			a.names = append(a.names, q.names()...)
		}
	}
	a.loadOnce = sync.OnceFunc(func() {
		a.load(records)
		for _, q := range a.queues {
			if q.invalid != nil {
				a.noteResult(q, &receiver.Error{Text: q.invalid.Error()})
			}
		}
	})
	return a
}

// Load decodes the stored alerts, which takes seconds during the largest outage. Call it before any
// method other than Run. Further calls only wait for the first one.
func (a *Alerter) Load() { a.loadOnce() }

// Run evaluates the rules, and sends notifications and heartbeats, until ctx ends.
func (a *Alerter) Run(ctx context.Context) error {
	a.Load()
	offset := a.clockOffset()
	e := &rules.Evaluation{
		TermStart: a.started.Add(offset), ClockOffset: offset, Route: a.route,
		Firing: map[rules.Key]*rules.Alert{}, Changed: map[rules.Key]*rules.Alert{},
	}
	e.Unsent = a.unsent
	for key, r := range a.records {
		if r.Alert.Firing() {
			e.Firing[key] = r.Alert.Shifted(offset)
		}
	}
	var workers sync.WaitGroup
	defer workers.Wait()
	workers.Go(func() { a.backlog.Run(ctx) })
	if a.deps.Cache != nil {
		workers.Go(func() { a.tidySilences(ctx) })
	}
	if a.deps.List != nil {
		workers.Go(func() { a.sendLastMessages(ctx) })
	}
	for _, q := range a.queues {
		work := a.deliver
		if q.Kind == receiver.Heartbeat {
			work = a.beat
		}
		workers.Go(func() { work(ctx, q) })
	}
	for first := true; ; first = false {
		if !wake.Sleep(ctx, time.Second) {
			return nil
		}
		a.evaluate(e, first)
	}
}

// now returns the steady time.
func (a *Alerter) now() time.Time { return a.deps.Clock.Read().Steady() }

// clockOffset returns what must be added to a steady time to get the wall time.
func (a *Alerter) clockOffset() time.Duration { return a.deps.Clock.Read().Offset }

// evaluate runs the rules once, and queues their changes.
func (a *Alerter) evaluate(e *rules.Evaluation, first bool) {
	now := a.deps.Clock.Read()
	e.SetTime(now.Wall, now.Offset)
	e.Restored = e.Now.Sub(e.TermStart) < a.startDelay
	e.Silences = a.silencesForRules()
	for _, rule := range a.deps.Rules {
		rule(e)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.evaluated = time.Now()
	a.leaderFlaps = e.LeaderFlaps
	a.failingReceiversLocked(e, first)
	for key, state := range e.Changed {
		a.queueLocked(key, state.Shifted(-e.ClockOffset))
	}
	// The receivers may have changed since the previous leader ran. Queue the firing alerts for the
	// new receivers only now, after the first run of the rules. The change of the settings that
	// added a receiver may also have ended some of these alerts.
	if first {
		a.rerouteLocked()
	}
	a.settleSilencesLocked(e, first)
	if first || len(e.Changed) > 0 {
		a.wakeQueues()
	}
	clear(e.Changed)
}

func (a *Alerter) wakeQueues() {
	for _, q := range a.queues {
		wake.Notify(q.woken)
	}
}

// route returns the names of the existing receivers for an alert that asks for the given names. An
// unknown name is replaced by the default receiver. If there is no default receiver, an unknown
// name is replaced by all receivers. route implements rules.Evaluation.Route.
func (a *Alerter) route(wanted []string) (names []string) {
	if len(wanted) == 0 {
		wanted = []string{rules.DefaultReceiver}
	}
	for _, name := range wanted {
		switch {
		case slices.Contains(a.names, name):
			names = append(names, name)
		case slices.Contains(a.names, rules.DefaultReceiver):
			names = append(names, rules.DefaultReceiver)
		default:
			names = append(names, a.names...)
		}
	}
	return sortedSet(names)
}

func sortedSet(names []string) []string {
	return slices.Compact(slices.Sorted(slices.Values(names)))
}

// routed reports whether an alert is meant for a receiver.
func (a *Alerter) routed(r *record, q *queue) bool {
	if q.Kind == receiver.Heartbeat {
		return false
	}
	if r.Key.Name == rules.NotificationsFailing {
		return r.Key.Subject != q.id
	}
	return r.Key.Name == rules.NoLeader || slices.ContainsFunc(a.route(r.Alert.Receivers), q.hasName)
}

// unsent implements rules.Evaluation.Unsent.
func (a *Alerter) unsent(key rules.Key) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	r := a.records[key]
	return r != nil && slices.ContainsFunc(a.queues, func(q *queue) bool { return r.waitsFor(q) && q.Error == "" })
}

// compare sorts firing alerts before ended ones, and then by name and summary.
func compare(a, b *rules.Alert) int {
	return cmp.Or(a.EndsAt.Compare(b.EndsAt), cmp.Compare(a.Labels["alertname"], b.Labels["alertname"]),
		cmp.Compare(a.Annotations["summary"], b.Annotations["summary"]))
}
