package alert

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/coordinator/alert/receiver"
	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// A chat collects changes until there has been none for collectQuiet, and at most for maxCollect.
	collectQuiet, maxCollect = 10 * time.Second, 30 * time.Second
	// Both times double with each message that is sent while changes keep coming, at most maxDoublings times. The attempts at many
	// targets are spread over their period, which can be minutes.
	maxDoublings = 2
	// maxFlush limits how long a notification waits for the store.
	maxFlush = 2 * time.Second

	// The pause after a failure doubles from minRetry to maxRetry. It is longer if the message may have arrived.
	minRetry, maxRetry                   = time.Second, 30 * time.Second
	minUncertainRetry, maxUncertainRetry = time.Minute, 4 * time.Minute
	// permanentRetry is the pause after a permanent refusal. A change of an alert or a successful test ends it.
	permanentRetry = 10 * time.Minute
	// maxPause limits the pause that a receiver can ask for, and the sleep of an idle queue.
	maxPause = time.Hour

	// Alertmanager forgets an alert that is not repeated, so it gets all of them every refreshInterval. It also ignores an end that is
	// ahead of its clock. So an end is repeated after firstEndRefresh, and then with the other alerts during endRefreshTime.
	refreshInterval, firstEndRefresh, endRefreshTime = time.Minute, 10 * time.Second, 15 * time.Minute
	// briefLifetime is how long a test or a missed alert fires in Alertmanager. It must outlast the usual group_wait of 30 s.
	briefLifetime = 2 * time.Minute

	// An ended alert is dropped after it has waited for maxEndWait, which covers a weekend, or while there are more than maxRecords.
	// So a dead receiver can't fill the store.
	maxEndWait = 72 * time.Hour
	maxRecords = 3 * check.MaxClusterTargets
)

// queue is the state of one destination. Its notifications are the records that have a delivery with its id.
type queue struct {
	*receiver.Receiver
	id string
	// names has several items if the same URL was given with several names.
	names []string
	// invalid is set if this build refuses the URL.
	invalid error
	woken   chan struct{}
	// relayed means that another coordinator has delivered the last message.
	relayed atomic.Bool

	// Only the queue's goroutine uses these fields. refusals counts how often a state was refused in a message of its own.
	pause    time.Duration
	reminded time.Time
	refusals map[*rules.Alert]int
	// doublings applies to changes that come before calmAt.
	doublings int
	calmAt    time.Time

	// Alerter.mu guards these fields. retrying means that an attempt of this term has failed, and that more will follow.
	health
	retrying bool
	dropped  int
}

func (q *queue) hasName(name string) bool { return slices.Contains(q.names, name) }

// String describes the receiver without secrets.
func (q *queue) String() string {
	return fmt.Sprintf("%s (%s %s)", q.Name, q.Service, q.Destination)
}

// notification is a copy of a record, for use without the lock.
type notification struct {
	record
	delivery
	source *record
}

// state returns what a receiver gets. Alertmanager passes on no alert that it only gets as ended, so such an alert fires there briefly.
func (n notification) state(q *queue) *rules.Alert {
	if q.Kind != receiver.Alertmanager || n.Begun || n.Alert.Firing() {
		return n.Alert
	}
	if n.Waiting {
		n.Since = time.Now()
	}
	brief := *n.Alert
	brief.EndsAt = n.Since.Add(briefLifetime)
	return &brief
}

// deliver sends a receiver's notifications until ctx ends. It is the receiver's only sender, which keeps them in order.
func (a *Alerter) deliver(ctx context.Context, q *queue) {
	q.refusals = map[*rules.Alert]int{}
	wake.Sleep(ctx, a.startDelay)
	for ctx.Err() == nil {
		wake.Clear(q.woken)
		changes, reminders, next := a.due(q)
		if len(changes)+len(reminders) == 0 {
			wake.WaitAtMost(ctx, q.woken, time.Until(next))
			continue
		}
		flushing, cancel := context.WithTimeout(ctx, maxFlush)
		a.backlog.Flush(flushing) // if the store fails, send all the same
		cancel()
		failure := a.sendAll(ctx, q, changes, false)
		if failure == nil || q.blamesContent(failure) {
			failure = cmp.Or(a.sendAll(ctx, q, reminders, true), failure)
		}
		if ctx.Err() == nil {
			a.noteResult(q, failure)
			a.setRetrying(q, failure != nil)
			q.rest(ctx, failure)
		}
	}
}

// rest waits for the time of the next attempt.
func (q *queue) rest(ctx context.Context, failure *receiver.Error) {
	switch {
	case failure == nil:
		q.pause = 0
		clear(q.refusals)
		return
	case failure.Uncertain:
		q.pause = min(max(2*q.pause, minUncertainRetry), maxUncertainRetry)
	default:
		q.pause = min(max(2*q.pause, minRetry), maxRetry)
	}
	wake.Sleep(ctx, min(max(q.pause, failure.RetryAfter), maxPause))
	if failure.Permanent {
		wake.WaitAtMost(ctx, q.woken, permanentRetry)
	}
}

// due returns the notifications that a receiver should get now. If there are none, next is when that changes.
func (a *Alerter) due(q *queue) (changes, reminders []notification, next time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	now := time.Now()
	sendAt := now.Add(maxPause)
	remindAt := sendAt
	var lastChange time.Time
	firstChange := now
	for _, r := range a.records {
		d, ok := r.Deliveries[q.id]
		if !ok || d.Finished || a.finishLocked(q, r, d) {
			continue
		}
		if d.Waiting {
			changes = append(changes, notification{*r, d, r})
			firstChange = spec.Earlier(firstChange, d.Since)
			lastChange = spec.Later(lastChange, r.changed)
		} else if interval := a.reminderInterval(q, r, d); interval > 0 {
			reminders = append(reminders, notification{*r, d, r})
			remindAt = spec.Earlier(remindAt, spec.Later(d.Since, q.reminded).Add(interval))
		}
	}
	if remindAt.Before(a.started) && q.Kind != receiver.Alertmanager { // an earlier leader has sent that reminder: keep its schedule
		q.reminded = now.Add(-(now.Sub(remindAt) % a.cfg.RepeatInterval))
		remindAt = q.reminded.Add(a.cfg.RepeatInterval)
	}
	if remindAt.After(now) {
		reminders = nil
	}
	if len(changes) > 0 {
		sendAt = q.collectUntil(firstChange, lastChange, now)
	} else if len(reminders) == 0 {
		q.retrying = false
	}
	if q.Collects && sendAt.After(now) {
		changes = nil
	}
	return changes, reminders, spec.Earlier(sendAt, remindAt)
}

// collectUntil returns when a chat gets the changes of a time span. If that is now, it prepares the wait for the next ones.
func (q *queue) collectUntil(first, last, now time.Time) time.Time {
	if first.After(q.calmAt) || q.retrying {
		q.doublings = 0
	}
	calmAt := last.Add(collectQuiet << q.doublings)
	end := spec.Earlier(calmAt, first.Add(maxCollect<<q.doublings))
	if !end.After(now) {
		q.calmAt = calmAt
		q.doublings = min(q.doublings+1, maxDoublings)
	}
	return end
}

// finishLocked ends the delivery of an ended alert if its time is over, and reports whether it did.
func (a *Alerter) finishLocked(q *queue, r *record, d delivery) bool {
	age := time.Since(d.Since)
	refreshes := age < endRefreshTime || q.Error != "" // without a request, a failing receiver could not recover
	switch {
	case r.Alert.Firing(),
		d.Waiting && age < maxEndWait && len(a.records) <= maxRecords,
		d.Waiting && !q.retrying, // the cluster was off, or the clock has jumped
		!d.Waiting && q.Kind == receiver.Alertmanager && refreshes:
		return false
	case d.Waiting:
		q.dropped++
		a.deps.Log.Error("dropped the notification about an ended alert", "receiver", q.String(), "alert", r.Alert.Annotations["summary"])
	}
	r.Deliveries[q.id] = delivery{Finished: true}
	a.markLocked(r)
	return true
}

// reminderInterval returns the time after which a receiver gets an accepted state again, or 0.
func (a *Alerter) reminderInterval(q *queue, r *record, d delivery) time.Duration {
	critical := r.Key.Name == rules.CheckDown || r.Alert.Labels["severity"] == rules.Critical
	switch {
	case !r.Alert.Firing() && !d.Since.Before(q.reminded):
		return firstEndRefresh
	case q.Kind == receiver.Alertmanager:
		return refreshInterval
	case critical && a.routed(r, q):
		return a.cfg.RepeatInterval
	}
	return 0
}
