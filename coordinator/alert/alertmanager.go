package alert

import (
	"context"
	"fmt"
	"maps"
	"time"

	"github.com/musterhq/muster/coordinator/alert/receiver"
	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/internal/model/spec"
)

// alertForAlertmanager returns the alert as Alertmanager gets it. Its times are those for which it
// fires there. The times of the problem are in the annotations started_at and ended_at.
func (n notification) alertForAlertmanager() *rules.Alert {
	alert := *n.Alert
	alert.Annotations = maps.Clone(n.Alert.Annotations)
	alert.Annotations["started_at"] = n.Alert.StartsAt.UTC().Format(time.RFC3339)
	if !n.Alert.Firing() {
		alert.Annotations["ended_at"] = n.Alert.EndsAt.UTC().Format(time.RFC3339)
	}
	alert.StartsAt = n.Started
	alert.EndsAt = spec.Later(n.Alert.EndsAt, alert.StartsAt)
	if n.sendsFiring {
		alert.EndsAt = time.Time{}
	}
	return &alert
}

// attemptAlertmanager implements attempt for an Alertmanager.
func (a *Alerter) attemptAlertmanager(ctx context.Context, q *queue, all []notification, reminder bool) *receiver.Error {
	for i, n := range all {
		// Alertmanager counts its group_wait from an alert's start. With an earlier start, it would
		// pass on the first of many alerts at once, and the others only after its group_interval.
		// So the start is now, also for an alert that has waited.
		if n.sendsFiring && !n.Begun {
			all[i].Started = a.now()
		}
	}
	var accepted []notification
	failure := a.sendAll(ctx, q, all, reminder, func(batch []notification) { accepted = append(accepted, batch...) })
	standings := a.readStandings(ctx, q, accepted)
	if ctx.Err() != nil {
		// The term has ended before the alerts were verified. The next leader sends them again,
		// which causes no second message.
		return failure
	}
	kept := a.applyStandings(q, accepted, standings)
	switch {
	case reminder && len(accepted) > 0:
		// No person reads these requests, so a new leader may repeat them early. Their time is not
		// stored.
		q.schedule.Reminded = a.now()
	case len(kept) > 0:
		a.recordAcceptance(q, kept)
	}
	if failure != nil && !failure.Refused {
		a.restartHolds(q, a.now())
	}
	if dropped := len(accepted) - len(kept); failure == nil && dropped > 0 {
		text := fmt.Sprintf("Alertmanager has dropped %d alerts: raise its limit, such as --alerts.per-alertname-limit", dropped)
		return &receiver.Error{Text: text, Refused: true}
	}
	return failure
}

// readStandings returns what Alertmanager has done with the notifications that it has accepted as
// firing. The result is empty if the leader can't find that out.
func (a *Alerter) readStandings(ctx context.Context, q *queue, accepted []notification) map[*record]receiver.Standing {
	var sources []*record
	var alerts []*rules.Alert
	for _, n := range accepted {
		if n.sendsFiring {
			sources = append(sources, n.source)
			alerts = append(alerts, n.Alert)
		}
	}
	if len(alerts) == 0 || q.relayed.Load() {
		return nil
	}
	list, ok := q.Manager.Standings(ctx, alerts)
	if !ok && !q.unlisted && ctx.Err() == nil {
		a.deps.Log.Warn("cannot list the alerts of an Alertmanager: dropped and silenced alerts stay unnoticed", "receiver", q.String())
	}
	q.unlisted = !ok
	standings := map[*record]receiver.Standing{}
	for i, standing := range list {
		standings[sources[i]] = standing
	}
	return standings
}

// applyStandings queues the dropped alerts again, and notes the standing of the others. It returns
// the notifications that were not dropped.
func (a *Alerter) applyStandings(q *queue, accepted []notification, standings map[*record]receiver.Standing) (kept []notification) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, n := range accepted {
		standing, known := standings[n.source]
		if !known {
			kept = append(kept, n)
			continue
		}
		before, open := n.source.Deliveries[q.id]
		state := before
		if !standing.Listed {
			state = state.Forget(a.now())
		} else {
			// A person often silences an alert after its message. That alert stays handed over.
			neverActive := !n.Begun || n.Suppressed
			n.Suppressed = neverActive && standing.Suppressed
			state.Suppressed = n.Suppressed
			n.RoutedTo = standing.RoutedTo
			state.RoutedTo = n.RoutedTo
			kept = append(kept, n)
		}
		if open && state != before {
			n.source.Deliveries[q.id] = state
			a.markLocked(n.source)
		}
	}
	return kept
}

// managerStatus returns the status of an Alertmanager. It returns the defaults if the leader can't
// connect to it.
func (q *queue) managerStatus(ctx context.Context) receiver.ManagerStatus {
	if q.relayed.Load() {
		return receiver.ManagerStatus{GroupTime: receiver.DefaultGroupInterval}
	}
	return q.Manager.Status(ctx)
}

// restartHolds queues the alerts again that Alertmanager may have lost before it passed them on,
// and reports whether there are any.
// broken is the argument of delivery.State.MayBeLost. If Alertmanager has passed an alert on, its
// own log prevents a second message.
func (a *Alerter) restartHolds(q *queue, broken time.Time) (found bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, r := range a.records {
		if state := r.Deliveries[q.id]; state.MayBeLost(broken) {
			lost := state.Forget(a.now())
			lost.InDoubt = true
			r.Deliveries[q.id] = lost
			a.markLocked(r)
			found = true
		}
	}
	return found
}
