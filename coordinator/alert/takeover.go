package alert

import (
	"context"
	"sync"
	"time"

	"github.com/musterhq/muster/coordinator/alert/delivery"
	"github.com/musterhq/muster/coordinator/alert/receiver"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

// slowAfter is the time after which a request without a response is recorded for the next leader.
// Working receivers answer much sooner, so their requests cause no write.
const slowAfter = 5 * time.Second

// resume continues the waits of the previous leader for one receiver. Terms may be shorter than any
// of these waits, so a wait that started again with each leader would never end.
func (q *queue) resume(previous health, now time.Time) {
	q.health = previous
	if !q.Unanswered.IsZero() && !q.Retried {
		q.Error = "no response before the leader changed"
		q.FailingSince = q.Unanswered
		q.Retried = true
	}
	q.Unanswered = time.Time{}
	q.FailingSince = spec.Earlier(q.FailingSince, now)
	q.schedule.Reminded = spec.Earlier(q.Reminded, now)
	q.schedule.Warned = spec.Earlier(q.Warned, now)
	if q.Retried {
		// The backoff doubles with each attempt, so it is about as long as the receiver has failed.
		q.backoff = min(now.Sub(q.FailingSince), delivery.MaxRetry)
	}
	q.firstPause = min(q.NotBefore.Sub(now), delivery.MaxRetryAfter)
	q.retrying = q.firstPause > 0
}

// sendWatched is like send. If the receiver is slow, it also records the running request. The term
// may end before the request times out, and the next leader must then know that the receiver does
// not answer.
func (a *Alerter) sendWatched(ctx context.Context, q *queue, message receiver.Message) *receiver.Error {
	began := a.now()
	waiting, stop := context.WithCancel(ctx)
	var watcher sync.WaitGroup
	watcher.Go(func() {
		if wake.Sleep(waiting, slowAfter) {
			a.setHealthTime(&q.Unanswered, began)
		}
	})
	failure := a.send(ctx, q, message)
	stop()
	watcher.Wait()
	if ctx.Err() == nil {
		a.setHealthTime(&q.Unanswered, time.Time{})
	}
	return failure
}

// setHealthTime sets a field of a queue's health, and stores it if it has changed.
func (a *Alerter) setHealthTime(field *time.Time, value time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if !field.Equal(value) {
		*field = value
		a.backlog.MarkLocked(healthKey)
	}
}
