package alert

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/musterhq/muster/coordinator/alert/delivery"
	"github.com/musterhq/muster/coordinator/alert/receiver"
	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// failingAfter is how long a receiver must fail before the other receivers get an alert about
	// it. It is longer than a restart of the receiver takes.
	failingAfter      = 2 * time.Minute
	heartbeatInterval = time.Minute
	// The heartbeat (a periodic call to an outside watchdog) must stop if alerts would not reach a
	// person. maxWait is how long a notification may stay undelivered before the heartbeat stops.
	// maxStuck is how long the rules may go without finishing a run before it stops.
	maxWait, maxStuck = 3 * time.Minute, 30 * time.Second
	// minHeartbeatTerm is how long a term must last before it sends a heartbeat, if the leader
	// changes too often. A shorter term may end before the nodes have voted, so it does not show
	// that muster watches the targets.
	minHeartbeatTerm = time.Minute
	// stoppedPause is the time between two tests of whether a stopped heartbeat can continue.
	stoppedPause = 10 * time.Second
)

// health is the result of the latest attempts to reach a receiver. It is stored as JSON. To save
// writes, the result of a retry or a heartbeat is stored only if the receiver changes between
// success and failure, or if the next leader needs it (takeover.go).
type health struct {
	LastSuccess  time.Time `json:"LastSuccess"`
	FailingSince time.Time `json:"FailingSince"`
	Error        string    `json:"Error"`
	// Retried is true if the failure was seen in a real delivery, which is retried. It is false if
	// only test messages have failed. A test is not repeated, so the receiver may have recovered
	// since then.
	Retried bool `json:"Retried"`
	// Unanswered is when the running request began. It is zero unless that request has taken
	// slowAfter.
	Unanswered time.Time `json:"Unanswered,omitzero"`
	// NotBefore is the end of the latest pause that the receiver has asked for.
	NotBefore time.Time `json:"NotBefore,omitzero"`
	// Reminded is when a chat or a webhook last accepted the reminder of a critical alert, and
	// Warned that of a warning.
	Reminded time.Time `json:"Reminded,omitzero"`
	Warned   time.Time `json:"Warned,omitzero"`
}

// ReceiverStatus describes a receiver or a heartbeat.
type ReceiverStatus struct {
	*receiver.Receiver
	// Pending is the number of notifications that wait.
	Pending int
	// LastSuccess is zero if the receiver has never accepted anything. FailingSince and Error are
	// set if the last attempt has failed.
	LastSuccess, FailingSince time.Time
	Error                     string
	// Coordinators has the sorted names of the coordinators that name the receiver.
	Coordinators []string
}

// noteResult records the result of an attempt.
func (a *Alerter) noteResult(q *queue, failure *receiver.Error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if failure == nil {
		if q.Error != "" || q.LastSuccess.IsZero() {
			a.backlog.MarkLocked(healthKey)
		}
		q.health = health{LastSuccess: a.now(), Reminded: q.Reminded, Warned: q.Warned}
		return
	}
	if q.Error == "" {
		q.FailingSince = a.now()
		a.backlog.MarkLocked(healthKey)
	}
	if !q.retrying {
		a.deps.Log.Warn("cannot deliver notifications", "receiver", q.String(), "err", failure.Text)
	}
	q.Error = failure.Text
}

func (a *Alerter) setRetrying(q *queue, retrying bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	q.retrying = retrying
	if retrying && !q.Retried {
		q.Retried = true
		q.FailingSince = a.now()
		a.backlog.MarkLocked(healthKey)
	}
}

// failingReceiversLocked is the rule for the alert NotificationsFailing. A failed test message
// alone does not begin the alert. A test is not retried, so if it began the alert, nothing would
// end the alert when the receiver recovers.
func (a *Alerter) failingReceiversLocked(e *rules.Evaluation, first bool) {
	if first {
		for key := range e.Firing {
			if key.Name == rules.NotificationsFailing && !a.hasQueue(key.Subject) {
				e.End(key, "removed", e.Now)
			}
		}
	}
	for _, q := range a.queues {
		key := rules.Key{Name: rules.NotificationsFailing, Subject: q.id}
		confirmed := q.retrying || !q.Unanswered.IsZero() || q.invalid != nil
		failingSince := q.FailingSince.Add(e.ClockOffset)
		switch {
		case !a.cfg.ClusterAlerts:
			e.End(key, "turned off", e.Now)
		case q.Error == "":
			e.End(key, "resolved", e.Now)
		case confirmed && e.Firing[key] == nil && e.Now.Sub(failingSince) > failingAfter:
			alert := rules.New(key.Name, rules.Critical, failingSince, "Notifications fail: "+q.Name,
				"Notifications do not reach the receiver "+q.String(), q.Error)
			alert.Labels["receiver"] = q.Name
			// The URL is a secret. The hash is cut so short that it can't be used to confirm a
			// guess of the URL.
			alert.Labels["receiver_id"] = receiver.ShortHash(q.id)[:6]
			e.Fire(key, alert)
		}
	}
}

// needsTestLocked reports whether NotificationsFailing fires for a receiver although nothing waits
// for it, for example because of a silence. Only an accepted message ends that alert, so the
// receiver gets a test message.
func (a *Alerter) needsTestLocked(q *queue) bool {
	r := a.records[rules.Key{Name: rules.NotificationsFailing, Subject: q.id}]
	return q.Error != "" && r != nil && r.Alert.Firing() && q.pendingLocked().count == 0
}

// beat sends the heartbeat: it calls an outside watchdog every minute, as long as alerts would
// reach a person.
func (a *Alerter) beat(ctx context.Context, q *queue) {
	// Wait until the rules have run once.
	wake.Wait(ctx, q.woken)
	for ctx.Err() == nil {
		if a.heartbeatProblem() != "" {
			a.setRetrying(q, false)
			wake.Sleep(ctx, stoppedPause)
			continue
		}
		next := time.Now().Add(heartbeatInterval)
		if failure := a.sendWatched(ctx, q, receiver.Message{}); ctx.Err() == nil {
			a.noteResult(q, failure)
			a.setRetrying(q, failure != nil)
		}
		wake.Sleep(ctx, time.Until(next))
	}
}

// stopReason is why the heartbeat is stopped. It is empty while the heartbeat runs.
type stopReason string

const (
	rulesStuck        stopReason = "the rules for alerts are stuck"
	termTooShort      stopReason = "the leader changes too often, and this term is less than a minute old"
	noReceiver        stopReason = "alerts fire and there is no receiver"
	notificationsWait stopReason = "notifications have waited for more than 3 minutes"
	clusterEmpty      stopReason = "the cluster has no node and no check, so it watches nothing"
)

func (r stopReason) text() string { return "the heartbeat is stopped, because " + string(r) }

// heartbeatProblem returns why the heartbeat must stop, or "".
func (a *Alerter) heartbeatProblem() stopReason {
	a.mu.Lock()
	defer a.mu.Unlock()
	if time.Since(a.evaluated) > maxStuck {
		return rulesStuck
	}
	if a.leaderFlaps && a.now().Sub(a.started) < minHeartbeatTerm {
		return termTooShort
	}
	if len(a.names) == 0 && a.needsReceiverLocked() {
		return noReceiver
	}
	for _, q := range a.queues {
		if since := q.pendingLocked().since; !since.IsZero() && a.now().Sub(since) >= maxWait {
			return notificationsWait
		}
	}
	// A coordinator that has lost its data starts a new, empty cluster with the old flags. Its
	// heartbeat would hide the loss of the real cluster from the watchdog.
	if view := a.deps.Cache.View(); view.Len(store.Nodes)+view.Len(store.NodeInfo)+view.Len(store.Checks) == 0 {
		return clusterEmpty
	}
	return ""
}

// needsReceiverLocked reports whether an alert should reach a person. It is for a cluster without
// receivers, where NotificationsFailing can only be about a failed heartbeat. That alert does not
// count: only a successful heartbeat ends it, so stopping the heartbeat would keep it firing
// forever.
func (a *Alerter) needsReceiverLocked() bool {
	for key, r := range a.records {
		if !r.firesSilently() && key.Name != rules.NotificationsFailing {
			return true
		}
	}
	return false
}

// ReceiverNames returns the sorted names of the receivers, without heartbeats. Unlike Receivers, it
// reads neither the stored settings nor the alerts.
func (a *Alerter) ReceiverNames() []string {
	return slices.Compact(slices.Sorted(slices.Values(a.names)))
}

// Receivers describes all receivers and heartbeats. A URL with several names is listed once for
// each.
func (a *Alerter) Receivers() (all []ReceiverStatus) {
	namedBy := a.namedBy()
	for _, q := range a.queues {
		for _, name := range q.names() {
			// A receiver that was just removed still has its queue, until the term ends.
			if _, listed := namedBy[q.settings[name]]; listed || a.deps.List == nil {
				all = append(all, a.status(q, name, namedBy))
			}
		}
	}
	return all
}

// namedBy returns ReceiverStatus.Coordinators for each receiver in Deps.List.
func (a *Alerter) namedBy() map[receiver.Setting][]string {
	names := map[receiver.Setting][]string{}
	if a.deps.List != nil {
		for _, e := range a.deps.List.Read().Entries {
			names[e.Setting] = e.Coordinators()
		}
	}
	return names
}

func (a *Alerter) status(q *queue, name string, namedBy map[receiver.Setting][]string) ReceiverStatus {
	a.mu.Lock()
	defer a.mu.Unlock()
	named := *q.Receiver
	named.Name = name
	toWall := check.MoveBy(a.clockOffset())
	return ReceiverStatus{&named, q.pendingLocked().count, toWall(q.LastSuccess), toWall(q.FailingSince), q.Error, namedBy[q.settings[name]]}
}

// pending describes the notifications that wait for one receiver.
type pending struct {
	count int
	// since is when the oldest one began to wait, or zero. Silenced alerts that still fire are left
	// out.
	since time.Time
}

func (q *queue) pendingLocked() *pending {
	if q.pending != nil {
		return q.pending
	}
	q.pending = &pending{}
	for _, r := range q.active {
		if !r.waitsFor(q) {
			continue
		}
		q.pending.count++
		since := r.Deliveries[q.id].Since
		isOldest := q.pending.since.IsZero() || since.Before(q.pending.since)
		if isOldest && !r.firesSilently() {
			q.pending.since = since
		}
	}
	return q.pending
}

// Warning is a problem with delivery.
type Warning struct {
	// Text contains no secrets.
	Text string
	// ReceiverFails means that a receiver fails or has missed alerts. It is false for a heartbeat
	// that muster has stopped.
	ReceiverFails bool
	// ClusterIsEmpty means that the first node or check ends the problem.
	ClusterIsEmpty bool
}

// Warnings returns the problems with delivery.
func (a *Alerter) Warnings() (warnings []Warning) {
	if problem := a.heartbeatProblem(); problem != "" && len(a.cfg.Heartbeats) > 0 {
		warnings = append(warnings, Warning{Text: problem.text(), ClusterIsEmpty: problem == clusterEmpty})
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, q := range a.queues {
		if q.Error != "" {
			text := fmt.Sprintf("the receiver %v fails: %s (notifications waiting: %d)", q, q.Error, q.pendingLocked().count)
			warnings = append(warnings, Warning{Text: text, ReceiverFails: true})
		}
		if q.dropped > 0 {
			text := fmt.Sprintf("the receiver %v has missed ended alerts: the leader's log names all %d", q, q.dropped)
			warnings = append(warnings, Warning{Text: text, ReceiverFails: true})
		}
	}
	return warnings
}

// Test sends a test message to the receivers that have the given name. If the name is empty, it
// sends to all receivers. In the result, Error is set for each receiver that did not accept the
// message.
func (a *Alerter) Test(ctx context.Context, name string) []ReceiverStatus {
	queues := slices.DeleteFunc(slices.Clone(a.queues), func(q *queue) bool { return name != "" && !q.hasName(name) })
	results := make([]ReceiverStatus, len(queues))
	var tests sync.WaitGroup
	for i, q := range queues {
		tests.Go(func() {
			problem := a.test(ctx, q)
			results[i] = a.status(q, cmp.Or(name, q.Name), a.namedBy())
			results[i].Error = problem
		})
	}
	tests.Wait()
	return results
}

func (a *Alerter) test(ctx context.Context, q *queue) (problem string) {
	if problem := a.heartbeatProblem(); problem != "" && q.Kind == receiver.Heartbeat {
		return problem.text()
	}
	failure := a.sendTest(ctx, q, `"muster notify test" has sent it to the receiver `+q.Name+".")
	// If the user has interrupted the command, the failure is not the receiver's fault.
	if !errors.Is(ctx.Err(), context.Canceled) {
		a.noteResult(q, failure)
	}
	if failure != nil {
		return failure.Text
	}
	wake.Notify(q.woken)
	return ""
}

// sendTest sends one test message. The cause is a sentence that says why.
func (a *Alerter) sendTest(ctx context.Context, q *queue, cause string) *receiver.Error {
	alert := rules.New("Test", rules.Warning, time.Now(), "Test from muster", "This is a test message from muster",
		cause+" No action is needed.")
	if q.Manager != nil {
		// The alert ends by itself. Its label is unique, or Alertmanager would take a second test
		// for a repeat of the first.
		hold := delivery.Hold(q.managerStatus(ctx).GroupTime)
		alert.EndsAt = time.Now().Add(hold)
		alert.Labels["sent"] = alert.StartsAt.UTC().Format(time.RFC3339)
	}
	return a.send(ctx, q, receiver.Message{Alerts: []*rules.Alert{alert}})
}
