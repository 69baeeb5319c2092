package alert

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/coordinator/alert/delivery"
	"github.com/musterhq/muster/coordinator/alert/receiver"
	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// maxFlush limits how long a notification waits for its alert to be written to the store. After
	// that time, it is sent anyway.
	maxFlush = 2 * time.Second
	// maxRecords limits the number of stored alerts. Above this limit, an ended alert no longer
	// waits for a failing receiver: its notification to that receiver is dropped.
	maxRecords = 3 * check.MaxClusterTargets
)

// queue is the delivery state of one destination. It does not contain the notifications. They are
// in Alerter.records: a record belongs to this queue if its map Deliveries has the queue's id as a
// key.
type queue struct {
	*receiver.Receiver
	id string
	// settings has the queue's URL by each name with which it was given.
	settings map[string]receiver.Setting
	// invalid is the reason why this build refuses the URL, or nil.
	invalid error
	// woken is notified when an alert has changed, or a test of the receiver has succeeded.
	woken chan struct{}
	// relayed is true if the last message was delivered through another coordinator, because the
	// leader could not connect to the receiver.
	relayed atomic.Bool

	// Only the queue's goroutine uses these fields.
	schedule delivery.Schedule
	// nextReminder is the earliest time at which a record outside of active may need a reminder.
	nextReminder time.Time
	// firstPause is the rest of a pause that the receiver has asked an earlier leader for. It is
	// not positive if there is none.
	firstPause time.Duration
	// backoff is delivery.Pause.Backoff of the last attempt, or 0 if it has succeeded.
	backoff time.Duration
	// refusals counts, for each alert, how often the receiver has refused a message that contained
	// only that alert.
	refusals map[*rules.Alert]int
	// hold is how long a new alert must fire in an Alertmanager. It is 0 for other receivers.
	hold time.Duration
	// unlisted is true if the last attempt to list the alerts of an Alertmanager has failed.
	unlisted bool

	// Alerter.mu guards these fields.
	health
	// active has the entries of Alerter.records that may need more than a reminder: those that wait
	// for this receiver, have ended, or have changed since the last call of Alerter.due.
	active map[rules.Key]*record
	// pending caches the result of pendingLocked. It is nil after a change of a record.
	pending *pending
	// retrying is true if a delivery by this leader has failed and will be retried, and during
	// firstPause.
	retrying bool
	// dropped counts the ended alerts whose notification was given up, because the receiver kept
	// failing.
	dropped int
}

func (q *queue) hasName(name string) bool {
	_, found := q.settings[name]
	return found
}

func (q *queue) names() []string { return slices.Sorted(maps.Keys(q.settings)) }

// String describes the receiver without secrets.
func (q *queue) String() string {
	return fmt.Sprintf("%s (%s %s)", q.Name, q.Service, q.Destination)
}

// notification is a copy of a record and of its state at one receiver. It can be used without the
// lock.
type notification struct {
	record
	delivery.State
	// source is the original record. It may change while the copy is being sent.
	source *record
	// sendsFiring is the result of delivery.SendsFiring.
	sendsFiring bool
}

// alertFor returns the alert as a receiver gets it. The parameter offset turns a steady time into
// the wall time.
func (n notification) alertFor(q *queue, offset time.Duration) *rules.Alert {
	n.Alert = n.audibleAlert(q).Shifted(offset)
	n.Started = check.MoveBy(offset)(n.Started)
	if q.Kind == receiver.Alertmanager {
		return n.alertForAlertmanager()
	}
	if n.Unsilenced && n.Alert.Firing() && !n.Silenced.All {
		repeated := *n.Alert
		repeated.Unsilenced = true
		return &repeated
	}
	if n.Alert.Firing() || n.Begun {
		return n.Alert
	}
	unseen := *n.Alert
	if n.sendsFiring {
		unseen.EndsAt = time.Time{}
		unseen.Annotations = maps.Clone(n.Alert.Annotations)
		delete(unseen.Annotations, "resolution")
	} else {
		unseen.Unseen = true
	}
	return &unseen
}

// deliver sends a receiver's notifications until ctx ends. It is the receiver's only sender, which
// keeps them in order.
func (a *Alerter) deliver(ctx context.Context, q *queue) {
	q.refusals = map[*rules.Alert]int{}
	wake.Sleep(ctx, max(a.startDelay, q.firstPause))
	for ctx.Err() == nil {
		wake.Clear(q.woken)
		a.dropSilencedEnds(q)
		changes, reminders, next := a.due(q)
		if len(changes)+len(reminders) == 0 {
			a.idle(ctx, q, next)
			continue
		}
		if q.Manager != nil {
			status := q.managerStatus(ctx)
			q.hold = delivery.Hold(status.GroupTime)
			if a.restartHolds(q, check.MoveBy(-a.clockOffset())(status.Started)) {
				continue
			}
		}
		// Store the alerts first, so that the next leader knows them. If the store fails, they are
		// still sent.
		a.flush(ctx)

		failure := a.attempt(ctx, q, changes, false)
		if failure == nil || delivery.BlamesContent(failureOf(failure), q.backoff) {
			if err := a.attempt(ctx, q, reminders, true); err != nil {
				failure = err
			}
		}
		a.finishAttempt(ctx, q, failure)
	}
}

// idle waits until the time next, or until an alert changes. If the receiver needs a test, it makes
// one attempt of that instead.
func (a *Alerter) idle(ctx context.Context, q *queue, next time.Time) {
	a.mu.Lock()
	needsTest := a.needsTestLocked(q)
	a.mu.Unlock()
	if needsTest {
		a.finishAttempt(ctx, q, a.sendTest(ctx, q, "The receiver "+q.Name+" has failed, and now accepts messages again."))
		return
	}
	wake.WaitAtMost(ctx, q.woken, next.Sub(a.now()))
}

// finishAttempt records the result of an attempt, and waits until the next one may begin.
func (a *Alerter) finishAttempt(ctx context.Context, q *queue, failure *receiver.Error) {
	if ctx.Err() == nil {
		a.noteResult(q, failure)
		a.setRetrying(q, failure != nil)
		a.pauseAfter(ctx, q, failure)
	}
}

// flush writes the changed records to the store. It gives up after maxFlush.
func (a *Alerter) flush(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, maxFlush)
	defer cancel()
	a.backlog.Flush(ctx)
}

// pauseAfter waits until the next attempt may begin. After a success, it returns at once.
func (a *Alerter) pauseAfter(ctx context.Context, q *queue, failure *receiver.Error) {
	if failure == nil {
		q.backoff = 0
		clear(q.refusals)
		return
	}
	pause := delivery.Retry(failureOf(failure), q.backoff)
	q.backoff = pause.Backoff
	if failure.RetryAfter > 0 {
		a.setHealthTime(&q.NotBefore, a.now().Add(failure.RetryAfter))
	}
	wake.Sleep(ctx, pause.Sleep)
	if pause.UnlessChanged > 0 {
		wake.WaitAtMost(ctx, q.woken, pause.UnlessChanged)
	}
}

// due returns the notifications that a receiver should get now. If there are none, the result next
// is the time at which to call due again.
// due also marks a delivery as finished if the receiver needs nothing more about an ended alert.
func (a *Alerter) due(q *queue) (changes, reminders []notification, next time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	now := a.now()
	to := delivery.Receiver{
		Alertmanager: q.Kind == receiver.Alertmanager, Collects: q.Collects, RepeatInterval: a.cfg.RepeatInterval,
		Failing: q.Error != "", Retrying: q.retrying,
	}
	records, open := a.reviewLocked(q, to, q.active, now)
	plan := delivery.Due(to, q.schedule, open, now)
	q.nextReminder = spec.Earlier(q.nextReminder, plan.NextReminder)
	// Reminders are sent together, so all records matter as soon as one reminder may be due.
	if !q.nextReminder.After(now) {
		records, open = a.reviewLocked(q, to, a.records, now)
		plan = delivery.Due(to, q.schedule, open, now)
		q.nextReminder = plan.NextReminder
	}
	q.schedule = plan.Schedule
	idle := true
	for i, r := range records {
		switch plan.Reasons[i] {
		case delivery.UpToDate:
			continue
		case delivery.Collecting:
		case delivery.SendChange:
			changes = append(changes, notification{*r, open[i].State, r, delivery.SendsFiring(to, open[i], now)})
		case delivery.SendReminder:
			reminders = append(reminders, notification{*r, open[i].State, r, delivery.SendsFiring(to, open[i], now)})
		}
		idle = false
	}
	if idle && !a.needsTestLocked(q) {
		q.retrying = false
	}
	return changes, reminders, spec.Earlier(plan.Next, q.nextReminder)
}

// reviewLocked returns the candidates that a receiver may still get, each with its facts. It
// applies the ends of holds and of deliveries, and prunes q.active.
func (a *Alerter) reviewLocked(
	q *queue, to delivery.Receiver, candidates map[rules.Key]*record, now time.Time,
) (records []*record, open []delivery.Notification) {
	open = make([]delivery.Notification, 0, len(candidates))
	for key, r := range candidates {
		if r.Alert.Firing() && !r.waitsFor(q) {
			delete(q.active, key)
		}
		state, ok := r.Deliveries[q.id]
		if !ok || state.Finished || r.withholds(q) {
			continue
		}
		// A silence stops the start of an alert. So a receiver that may have got the start gets
		// only the end.
		if r.Silenced.All && state.InDoubt && !to.Alertmanager {
			state.Begun = true
		}
		n := delivery.Notification{State: state, Firing: r.Alert.Firing(), Changed: r.changed}
		if n.HoldIsOver(now) {
			r.await(q.id, now)
			a.markLocked(r)
			n.State = r.Deliveries[q.id]
		}
		if expiry := delivery.Expire(to, n, len(a.records) > maxRecords, now); expiry.Finished() {
			a.finishLocked(q, r, expiry)
			continue
		}
		// Routing allocates, and an outage can have 100,000 records. Skip it for the notifications
		// that never get a reminder.
		mayRemind := !state.Waiting && !to.Alertmanager
		n.WantsReminders = mayRemind && !r.Alert.Paused && a.routed(r, q)
		n.Warning = !r.isCritical()
		records = append(records, r)
		open = append(open, n)
	}
	return records, open
}

// finishLocked records that a receiver gets nothing more about an ended alert.
func (a *Alerter) finishLocked(q *queue, r *record, expiry delivery.Expiry) {
	if expiry == delivery.EndDropped {
		q.dropped++
		a.deps.Log.Error("dropped the notification about an ended alert", "receiver", q.String(), "alert", r.Alert.Annotations["summary"])
	}
	r.Deliveries[q.id] = delivery.State{Finished: true}
	a.markLocked(r)
}
