// Package alert sends notifications about checks to Alertmanager, webhooks, chats and mail. Package verdict decides which targets
// have a problem, and rules.go turns the problems into alerts.
//
// Delivery is at least once. Each receiver has its own queue and retries, so a broken one delays no other. Each alert is stored with
// the receivers that still wait for it, so the next leader loses no notification. It is stored before it is sent, so a repeat
// has the same labels and start time.
package alert

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/backlog"
	"github.com/musterhq/muster/internal/wake"
)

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
	backlog    *backlog.Writer[key]

	mu     sync.Mutex
	firing map[key]*alert
}

// New returns an Alerter. The configuration must be valid.
func New(cfg Config, deps Deps) *Alerter {
	a := &Alerter{deps: deps, receivers: cfg.receivers(), heartbeats: cfg.Heartbeats, firing: map[key]*alert{}}
	a.backlog = backlog.New(backlog.Owner[key]{
		Mutex: &a.mu, Record: a.recordLocked, Commit: a.commit, Log: deps.Log.With("records", "alerts"),
	})
	return a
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
	senders.Go(func() { a.backlog.Run(ctx) })
	for _, receiver := range a.receivers {
		senders.Go(func() { a.deliver(ctx, receiver) })
	}
	started := time.Now()
	for wake.Sleep(ctx, time.Second) {
		a.deps.Do(func(table *verdict.Table, now time.Time) { a.update(table, now, now.Sub(started) < verdict.Grace) })
	}
	return nil
}

// update queues the alerts that begin or end.
func (a *Alerter) update(table *verdict.Table, now time.Time, starting bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for k, state := range changes(table, a.firing, now, starting) {
		if state.firing() {
			a.firing[k] = state
		} else {
			delete(a.firing, k)
		}
		a.queueLocked(k, state)
	}
}

func (a *Alerter) queueLocked(k key, state *alert) {
	a.backlog.MarkLocked(k)
	for _, receiver := range a.receivers {
		if len(receiver.pending) < maxPending || receiver.pending[k] != nil {
			receiver.pending[k] = state
		}
		wake.Notify(receiver.woken)
	}
}

// Failures describes each receiver whose last delivery has failed. The texts contain no URLs.
func (a *Alerter) Failures() (failures []string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, receiver := range a.receivers {
		if receiver.failure != "" {
			failures = append(failures, fmt.Sprintf("%d notifications wait for %s: %s", len(receiver.pending), receiver.name, receiver.failure))
		}
	}
	return failures
}
