package ping

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// sendTimeout limits a call to the leader. It is well below the 5 s for which the client runitor waits for its response.
	sendTimeout = 2 * time.Second
	retryPause  = 250 * time.Millisecond
	// maxPerToken limits the queued pings of one token; the oldest ping is dropped first. crowded is the total number of pings at
	// which the queue counts as nearly full. From then on, a token that has two or more pings gets no additional room. Two pings are
	// enough for the start and the end of a run.
	maxPerToken, crowded = 100, 10_000
	// senders is the number of tokens whose pings are sent to the leader concurrently. The leader can then store several pings in one commit.
	senders = 32
)

type ping struct {
	token    string
	signal   musterv1.PingSignal
	exitCode int32
	evidence string
	arrived  time.Time
	// lag is the duration of the slowest call that has sent this ping. The leader computes the ping's time from the age in the request, and
	// that age does not include the duration of the call. So the leader's time for the ping may be too late by up to lag.
	lag time.Duration
}

// queue has the pings that the leader has not confirmed. It has room for every check, so a busy job can't crowd out another.
type queue struct {
	call  func(context.Context, *musterv1.PingCheckRequest) error
	woken chan struct{}

	mu sync.Mutex
	// waiting has the pings of each token, oldest first. count is the total number of pings in waiting.
	waiting map[string][]*ping
	count   int
}

func newQueue(call func(context.Context, *musterv1.PingCheckRequest) error) *queue {
	return &queue{call: call, woken: make(chan struct{}, 1), waiting: map[string][]*ping{}}
}

// send calls the leader once. It sends the ping's age instead of its time, so the clocks of the coordinators need not agree.
func (q *queue) send(ctx context.Context, p *ping) error {
	ctx, cancel := context.WithTimeout(ctx, sendTimeout)
	defer cancel()
	age := time.Since(p.arrived)
	err := q.call(ctx, &musterv1.PingCheckRequest{
		Token: p.token, Signal: p.signal, ExitCode: p.exitCode, Body: []byte(p.evidence), Age: durationpb.New(max(0, age)),
	})
	p.lag = max(p.lag, time.Since(p.arrived)-age)
	return err
}

// has reports whether the queue has pings for a token. If so, a new ping for that token must be
// queued too, so that the pings stay in order.
func (q *queue) has(token string) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.waiting[token] != nil
}

// add queues a ping, and reports false if the queue is full. It may drop the token's oldest ping to make room.
func (q *queue) add(p *ping) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	pings := q.waiting[p.token]
	overCrowdedShare := len(pings) >= 2 && q.count >= crowded
	switch {
	case len(pings) == 0 && len(q.waiting) > check.MaxPushChecks:
		return false
	case len(pings) >= maxPerToken || overCrowdedShare:
		pings = pings[1:]
	default:
		q.count++
	}
	q.waiting[p.token] = append(pings, p)
	wake.Notify(q.woken)
	return true
}

// remove drops a ping that the leader has confirmed. It does nothing if add has already dropped the ping to make room.
func (q *queue) remove(p *ping) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if pings := q.waiting[p.token]; pings[0] == p {
		q.count--
		q.waiting[p.token] = pings[1:]
		if len(pings) == 1 {
			delete(q.waiting, p.token)
		} else {
			// The leader's time for the removed ping may be too late by up to p.lag. Give the next ping at least that time. Otherwise the end of a
			// short run could seem to come before its start.
			pings[1].arrived = spec.Later(pings[1].arrived, p.arrived.Add(p.lag))
		}
	}
}

func (q *queue) len() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.count
}

func (q *queue) run(ctx context.Context) {
	for {
		if !wake.Wait(ctx, q.woken) || !wake.Sleep(ctx, retryPause) {
			return
		}
		if q.drain(ctx) != nil {
			wake.Notify(q.woken)
		}
	}
}

// drain sends the pings that are in the queue now to the leader. The pings of each token are sent in order. It stops at the first error.
func (q *queue) drain(ctx context.Context) error {
	q.mu.Lock()
	// The slices can be read without the lock, because add and remove never overwrite an item.
	all := slices.Collect(maps.Values(q.waiting))
	q.mu.Unlock()
	group, sending := errgroup.WithContext(ctx)
	group.SetLimit(senders)
	for _, pings := range all {
		if sending.Err() != nil {
			break
		}
		group.Go(func() error {
			for _, p := range pings {
				if err := q.send(sending, p); err != nil && status.Code(err) != codes.NotFound {
					return err
				}
				q.remove(p)
			}
			return nil
		})
	}
	return group.Wait()
}
