package alert

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/musterhq/muster/coordinator/alert/delivery"
	"github.com/musterhq/muster/coordinator/alert/receiver"
	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/internal/wake"
)

// attempt makes one attempt to send notifications, and records those that are accepted. It returns
// nil if all were accepted.
func (a *Alerter) attempt(ctx context.Context, q *queue, all []notification, reminder bool) *receiver.Error {
	if q.Manager != nil {
		return a.attemptAlertmanager(ctx, q, all, reminder)
	}
	return a.sendAll(ctx, q, all, reminder, func(batch []notification) {
		if reminder {
			a.recordReminder(q, batch)
		} else {
			a.recordAcceptance(q, batch)
		}
	})
}

// sendAll sends notifications in as few messages as the receiver accepts, and calls accepted for
// each of these. It returns nil if all were accepted.
//
// The receiver may refuse a message because it is too large, or because of one alert in it. That
// must not block the other alerts, so the message is split; see delivery.Split. Alerts that were
// refused before come last, so each attempt begins with a different one.
func (a *Alerter) sendAll(
	ctx context.Context, q *queue, all []notification, reminder bool, accepted func(batch []notification),
) (failure *receiver.Error) {
	slices.SortFunc(all, func(a, b notification) int {
		return cmp.Or(q.refusals[a.Alert]-q.refusals[b.Alert], b.changed.Compare(a.changed))
	})
	batches := slices.Collect(slices.Chunk(all, q.MaxBatch))
	var progress delivery.Progress
	for len(batches) > 0 {
		batch := batches[0]
		batches = batches[1:]
		err := a.sendBatch(ctx, q, batch, reminder)
		if err != nil && delivery.RepeatsBatch(failureOf(err), len(batch), len(all)) {
			if wake.Sleep(ctx, err.RetryAfter) {
				err = a.sendBatch(ctx, q, batch, reminder)
			}
		}
		if err == nil {
			accepted(batch)
			progress = delivery.Progress{Accepted: true}
			continue
		}
		switch action, cut := delivery.Split(failureOf(err), q.backoff, progress, q.refusalsOf(batch)); action {
		case delivery.EndAttempt:
			return err
		case delivery.SetAside:
			q.refusals[batch[0].Alert]++
			failure = err
		case delivery.TryOneAlone, delivery.SplitAtRefused, delivery.Halve:
			batches = slices.Insert(batches, 0, batch[:cut], batch[cut:])
		}
		progress.Refusals++
		if progress.Exhausted() {
			untried := len(batches) > 0 && q.refusals[batches[0][0].Alert] == 0
			err.Permanent = delivery.StaysPermanent(failureOf(err), untried)
			return err
		}
	}
	return failure
}

// refusalsOf returns how often the receiver has refused each notification of a batch.
func (q *queue) refusalsOf(batch []notification) []int {
	counts := make([]int, len(batch))
	for i, n := range batch {
		counts[i] = q.refusals[n.Alert]
	}
	return counts
}

func failureOf(err *receiver.Error) delivery.Failure {
	return delivery.Failure{
		Unreachable: err.Unreachable, Uncertain: err.Uncertain, Refused: err.Refused, Permanent: err.Permanent, RetryAfter: err.RetryAfter,
	}
}

// sendBatch sends notifications in one message.
func (a *Alerter) sendBatch(ctx context.Context, q *queue, batch []notification, reminder bool) *receiver.Error {
	message := receiver.Message{Reminder: reminder}
	offset := a.clockOffset()
	for _, n := range batch {
		message.Alerts = append(message.Alerts, n.alertFor(q, offset))
	}
	slices.SortFunc(message.Alerts, compare)
	failure := a.sendWatched(ctx, q, message)
	mayHaveArrived := failure != nil && (failure.Uncertain || failure.Interrupted)
	if mayHaveArrived {
		a.noteDoubt(q, batch)
	}
	return failure
}

// recordReminder records that a chat or a webhook has accepted a reminder.
func (a *Alerter) recordReminder(q *queue, accepted []notification) {
	now := a.now()
	for _, n := range accepted {
		if n.isCritical() {
			q.schedule.Reminded = now
		} else {
			q.schedule.Warned = now
		}
	}
	a.setHealthTime(&q.Reminded, q.schedule.Reminded)
	a.setHealthTime(&q.Warned, q.schedule.Warned)
}

// recordAcceptance records that a receiver has accepted changes of alerts.
func (a *Alerter) recordAcceptance(q *queue, accepted []notification) {
	if a.deps.Delivered != nil {
		states := map[rules.Key]*rules.Alert{}
		for _, n := range accepted {
			states[n.Key] = n.audibleAlert(q)
		}
		a.deps.Delivered(states)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	now := a.now()
	q.LastSuccess = now
	a.backlog.MarkLocked(healthKey)
	for _, n := range accepted {
		announced := n.source.announcements != n.announcements
		changed := differs(n.source.Alert, n.Alert) || announced
		state := n.Accept(delivery.Acceptance{
			SentFiring: n.sendsFiring, Ended: !n.Alert.Firing(), Changed: changed, Started: n.Started, Hold: q.hold,
		}, now)
		state.LacksRecovery = len(n.source.Alert.Targets) < len(n.Alert.Targets)
		state.LacksAcknowledgement = n.source.Silenced.Taken.replaces(n.Silenced.Taken)
		state.Unsilenced = announced && n.source.Deliveries[q.id].Unsilenced
		if !n.Begun && len(n.Silenced.Targets) > 0 {
			state.Partial = true
			n.source.Untold = union(n.source.Untold, common(n.Silenced.Targets, n.source.Silenced.Targets))
		}
		n.source.Deliveries[q.id] = state
		a.markLocked(n.source)
	}
}

// send sends one message with a link to the page.
func (a *Alerter) send(ctx context.Context, q *queue, message receiver.Message) *receiver.Error {
	message.ExternalURL = a.cfg.ExternalURL
	return a.sendOrRelay(ctx, q, message)
}

// sendOrRelay sends one message. If the leader can't connect to the receiver, it sends the message
// through another coordinator. Later messages go through a coordinator at once, until that fails
// too.
// Otherwise each of them would first wait for a dial to time out.
func (a *Alerter) sendOrRelay(ctx context.Context, q *queue, message receiver.Message) *receiver.Error {
	var direct *receiver.Error
	if !q.relayed.Load() {
		direct = q.sendDirectly(ctx, message)
		if direct == nil || !direct.Unreachable || a.deps.Relay == nil {
			return direct
		}
	}
	failure := a.deps.Relay(ctx, q.id, message)
	q.relayed.Store(failure == nil)
	switch {
	case failure == nil, !failure.Unreachable:
		return failure
	case direct != nil:
		return direct
	}
	return q.sendDirectly(ctx, message)
}

// Send sends one message on behalf of the leader, which can't connect to the receiver. The
// arguments are those of Deps.Relay.
func (c *Config) Send(ctx context.Context, id string, message receiver.Message) *receiver.Error {
	for _, q := range c.queues() {
		if q.id == id && !slices.Contains(message.Alerts, nil) {
			return q.sendDirectly(ctx, message)
		}
	}
	return &receiver.Error{Text: "unknown receiver or invalid message", Unreachable: true}
}

func (q *queue) sendDirectly(ctx context.Context, message receiver.Message) (failure *receiver.Error) {
	err := q.invalid
	if err == nil {
		err = q.Send(ctx, message)
	}
	if err != nil && !errors.As(err, &failure) {
		return &receiver.Error{Text: err.Error()}
	}
	return failure
}
