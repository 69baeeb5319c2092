package alert

import (
	"cmp"
	"context"
	"maps"
	"time"

	"github.com/musterhq/muster/coordinator/alert/delivery"
	"github.com/musterhq/muster/coordinator/alert/receiver"
	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/internal/model/spec"
)

// alertForAlertmanager returns the alert as Alertmanager gets it. Its times are those for which it fires there. The times of the problem
// are in the annotations started_at and ended_at.
func (n notification) alertForAlertmanager() *rules.Alert {
	alert := *n.Alert
	alert.Annotations = maps.Clone(n.Alert.Annotations)
	alert.Annotations["started_at"] = n.Alert.StartsAt.UTC().Format(time.RFC3339)
	if !n.Alert.Firing() {
		alert.Annotations["ended_at"] = n.Alert.EndsAt.UTC().Format(time.RFC3339)
	}
	// Started is zero if an older build has begun the alert. That build has sent the start of the problem.
	alert.StartsAt = cmp.Or(n.Started, n.Alert.StartsAt)
	alert.EndsAt = spec.Later(n.Alert.EndsAt, alert.StartsAt)
	if n.sendsFiring {
		alert.EndsAt = time.Time{}
	}
	return &alert
}

// attemptAlertmanager implements attempt for an Alertmanager.
func (a *Alerter) attemptAlertmanager(ctx context.Context, q *queue, all []notification, reminder bool) *receiver.Error {
	var hold time.Duration
	for i, n := range all {
		if n.Begun || !n.sendsFiring {
			continue
		}
		if hold == 0 {
			hold = q.readHold(ctx)
		}
		// Alertmanager counts its group_wait from an alert's start. With an earlier start, it would pass on the first of many alerts at
		// once, and the others only after its group_interval. So the start is now, also for an alert that has waited.
		all[i].Started = time.Now()
	}
	var accepted []notification
	failure := a.sendAll(ctx, q, all, reminder, func(batch []notification) { accepted = append(accepted, batch...) })
	switch {
	case len(accepted) == 0:
	case reminder:
		// No person reads these requests, so a new leader may repeat them early. Their time is not stored.
		q.schedule.Reminded = time.Now()
	default:
		a.recordAcceptance(q, accepted, hold)
	}
	if failure != nil && !failure.Refused && ctx.Err() == nil {
		a.restartHolds(q)
	}
	return failure
}

// readHold returns how long a new alert must fire in an Alertmanager.
func (q *queue) readHold(ctx context.Context) time.Duration {
	if q.relayed.Load() {
		return delivery.Hold(receiver.DefaultGroupInterval)
	}
	return delivery.Hold(q.Manager.GroupTime(ctx))
}

// restartHolds is called after a failed request. It queues the alerts again that Alertmanager may have lost before it passed them on.
// If Alertmanager has passed them on, its own log prevents a second message.
func (a *Alerter) restartHolds(q *queue) {
	a.mu.Lock()
	defer a.mu.Unlock()
	now := time.Now()
	for _, r := range a.records {
		if state := r.Deliveries[q.id]; state.MayBeLost(now) {
			r.Deliveries[q.id] = state.Forget(now)
			a.markLocked(r)
		}
	}
}
