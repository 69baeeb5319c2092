package alert

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/alert/receiver"
	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/internal/wake"
)

// maxRefusals limits the refusals in a row during a split. It is enough to halve the largest batch down to one alert.
const maxRefusals = 20

// sendAll sends notifications in as few messages as the receiver accepts. It returns nil if all were accepted.
//
// After a refusal it tries one alert alone. If that fails too, the receiver may refuse everything, so the attempt ends after two
// requests, and the next one tries another alert. Once the receiver has accepted something, refused batches are halved.
func (a *Alerter) sendAll(ctx context.Context, q *queue, all []notification, reminder bool) (failure *receiver.Error) {
	slices.SortFunc(all, func(a, b notification) int {
		return cmp.Or(q.refusals[a.Alert]-q.refusals[b.Alert], b.changed.Compare(a.changed))
	})
	batches := slices.Collect(slices.Chunk(all, q.MaxBatch))
	accepts := false
	for allowed := 2; len(batches) > 0; {
		batch := batches[0]
		batches = batches[1:]
		err := a.sendBatch(ctx, q, batch, reminder)
		throttled := err != nil && 0 < err.RetryAfter && err.RetryAfter <= time.Minute
		if throttled && len(batch) < len(all) && wake.Sleep(ctx, err.RetryAfter) { // a new attempt would begin with the refused batch
			err = a.sendBatch(ctx, q, batch, reminder)
		}
		if err == nil {
			accepts = true
			allowed = maxRefusals
			continue
		}
		if !q.blamesContent(err) {
			return err
		}
		if len(batch) == 1 {
			q.refusals[batch[0].Alert]++
			failure = err
		} else {
			cut := q.cut(batch, accepts)
			batches = slices.Insert(batches, 0, batch[:cut], batch[cut:])
		}
		allowed--
		if allowed > 0 {
			continue
		}
		if err.Refused && len(batches) > 0 && q.refusals[batches[0][0].Alert] == 0 { // the next alert may pass, so it must not wait long
			err.Permanent = false
		}
		return err
	}
	return failure
}

// cut returns where to split a refused batch. accepts means that the receiver has just accepted another one.
func (q *queue) cut(batch []notification, accepts bool) int {
	if !accepts {
		return 1
	}
	if i := slices.IndexFunc(batch, func(n notification) bool { return q.refusals[n.Alert] > 0 }); i > 0 {
		return i
	}
	return len(batch) / 2
}

// blamesContent reports whether other alerts might pass. That includes a lasting error, such as a status 500 for one alert.
func (q *queue) blamesContent(err *receiver.Error) bool {
	if err.Unreachable || err.Uncertain || err.RetryAfter > 0 {
		return false
	}
	return err.Refused || q.pause >= maxRetry
}

// sendBatch sends one message, and records its acceptance.
func (a *Alerter) sendBatch(ctx context.Context, q *queue, batch []notification, reminder bool) *receiver.Error {
	message := receiver.Message{Reminder: reminder}
	states := map[rules.Key]*rules.Alert{}
	for _, n := range batch {
		message.Alerts = append(message.Alerts, n.state(q))
		states[n.Key] = n.Alert
	}
	slices.SortFunc(message.Alerts, compare)
	if err := a.send(ctx, q, message); err != nil {
		return err
	}
	if reminder {
		q.reminded = time.Now()
		return nil
	}
	if a.deps.Delivered != nil {
		a.deps.Delivered(states)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	q.LastSuccess = time.Now()
	a.backlog.MarkLocked(healthKey)
	for _, n := range batch { // an alert may have changed during the delivery
		n.source.Deliveries[q.id] = delivery{Waiting: differs(n.source.Alert, n.Alert), Begun: n.Begun || n.Alert.Firing(), Since: time.Now()}
		a.markLocked(n.source)
	}
	return nil
}

// send makes one attempt. If the leader can't connect, it sends through another coordinator. It keeps that way until it fails,
// because a dial without an answer takes long.
func (a *Alerter) send(ctx context.Context, q *queue, message receiver.Message) *receiver.Error {
	message.ExternalURL = a.cfg.ExternalURL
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

// Send makes one attempt for the leader. The arguments are those of Deps.Relay.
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
