package ping

import (
	"cmp"
	"context"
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
	// sendTimeout limits a call to the leader. It is well below the 5 s for which the client
	// runitor waits for its response.
	sendTimeout = 2 * time.Second
	retryPause  = 250 * time.Millisecond
	// maxPerToken limits the queued pings of one token. crowded is the total number of pings at
	// which the queue counts as nearly full.
	// From then on, a token that has minPerToken pings gets no additional room. That is enough for
	// the oldest ping, a failure and the newest ping.
	maxPerToken, minPerToken, crowded = 100, 3, 10_000
	// senders is the number of tokens whose pings are sent to the leader concurrently. The leader
	// can then store several pings in one commit.
	senders = 32
)

type ping struct {
	token    string
	signal   musterv1.PingSignal
	exitCode int32
	evidence string
	runID    string
	method   string
	arrived  time.Time
	// maybeRepeated is true if a call with this ping has failed, or if the job was told to send it
	// again.
	maybeRepeated bool
	// droppedSince is set if the queue has dropped the pings right before this one. It is when the
	// first of those arrived.
	droppedSince time.Time
	// lag is the duration of the slowest call that has sent this ping. The leader computes the
	// ping's time from the age in the request, and that age does not include the duration of the
	// call. So the leader's time for the ping may be too late by up to lag.
	lag time.Duration
}

func (p *ping) reportsFailure() bool {
	return p.signal == musterv1.PingSignal_PING_SIGNAL_FAIL || p.exitCode != 0
}

// refused reports whether an error is the leader's final answer to a ping.
func refused(err error) bool {
	return status.Code(err) == codes.NotFound || status.Code(err) == codes.InvalidArgument
}

// queue has the pings that the leader has not confirmed. It has room for every check, so a busy job
// can't crowd out another.
type queue struct {
	call  func(context.Context, *musterv1.PingCheckRequest) error
	woken chan struct{}

	mu sync.Mutex
	// waiting has the pings of each token, oldest first. Only drain may use or remove the oldest
	// one, so it needs no lock to send it.
	// count is the total number of pings in waiting.
	waiting map[string][]*ping
	count   int
	// failingSince is when the first call began that has failed since the leader's last answer, or
	// zero.
	failingSince time.Time
}

func newQueue(call func(context.Context, *musterv1.PingCheckRequest) error) *queue {
	return &queue{call: call, woken: make(chan struct{}, 1), waiting: map[string][]*ping{}}
}

// send calls the leader once. It sends the ping's age instead of its time, so the clocks of the
// coordinators need not agree.
func (q *queue) send(ctx context.Context, p *ping) error {
	ctx, cancel := context.WithTimeout(ctx, sendTimeout)
	defer cancel()
	begun := time.Now()
	req := &musterv1.PingCheckRequest{
		Token: p.token, Signal: p.signal, ExitCode: p.exitCode, Body: []byte(p.evidence), Age: durationpb.New(max(0, begun.Sub(p.arrived))),
		RunId: p.runID, Method: p.method, MaybeRepeated: p.maybeRepeated,
	}
	if !p.droppedSince.IsZero() {
		req.DroppedAge = durationpb.New(max(req.GetAge().AsDuration(), begun.Sub(p.droppedSince)))
	}
	err := q.call(ctx, req)
	p.lag = max(p.lag, time.Since(begun))
	p.maybeRepeated = true

	q.mu.Lock()
	defer q.mu.Unlock()
	if err == nil || refused(err) {
		q.failingSince = time.Time{}
	} else if q.failingSince.IsZero() {
		q.failingSince = begun
	}
	return err
}

// stuckFor returns how long pings have waited while all calls to the leader have failed.
func (q *queue) stuckFor() time.Duration {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.count == 0 || q.failingSince.IsZero() {
		return 0
	}
	return time.Since(q.failingSince)
}

// has reports whether the queue has pings for a token. If so, a new ping for that token must be
// queued too, so that the pings stay in order.
func (q *queue) has(token string) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.waiting[token] != nil
}

// add queues a ping, and reports false if the queue is full. It may drop another ping of the token
// to make room.
func (q *queue) add(p *ping) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	pings := q.waiting[p.token]
	overCrowdedShare := len(pings) >= minPerToken && q.count >= crowded
	switch {
	case len(pings) == 0 && len(q.waiting) > check.MaxPushChecks:
		return false
	case len(pings) >= maxPerToken || overCrowdedShare:
		q.waiting[p.token] = dropOne(append(pings, p))
	default:
		q.waiting[p.token] = append(pings, p)
		q.count++
	}
	wake.Notify(q.woken)
	return true
}

// dropOne removes one ping between the oldest and the newest. It keeps the failures if it can,
// because each of them must be named in an alert. The next ping tells the leader about the loss, so
// that the job is not blamed for it.
func dropOne(pings []*ping) []*ping {
	i := 1 + max(0, slices.IndexFunc(pings[1:len(pings)-1], func(p *ping) bool { return !p.reportsFailure() }))
	dropped, next := pings[i], pings[i+1]
	next.droppedSince = cmp.Or(dropped.droppedSince, dropped.arrived)
	return slices.Delete(pings, i, i+1)
}

// oldest returns the oldest ping of a token that has one.
func (q *queue) oldest(token string) *ping {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.waiting[token][0]
}

// remove drops the oldest ping of a token, after the leader has answered it.
func (q *queue) remove(p *ping) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.count--
	rest := q.waiting[p.token][1:]
	if len(rest) == 0 {
		delete(q.waiting, p.token)
		return
	}
	q.waiting[p.token] = rest
	// The leader's time for the removed ping may be too late by up to p.lag. Give the next ping at
	// least that time. Otherwise the end of a short run could seem to come before its start.
	rest[0].arrived = spec.Later(rest[0].arrived, p.arrived.Add(p.lag))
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

// drain sends the pings that are in the queue now to the leader. The pings of each token are sent
// in order. It stops at the first error.
func (q *queue) drain(ctx context.Context) error {
	q.mu.Lock()
	counts := make(map[string]int, len(q.waiting))
	for token, pings := range q.waiting {
		counts[token] = len(pings)
	}
	q.mu.Unlock()
	group, sending := errgroup.WithContext(ctx)
	group.SetLimit(senders)
	for token, count := range counts {
		if sending.Err() != nil {
			break
		}
		group.Go(func() error {
			for range count {
				p := q.oldest(token)
				if err := q.send(sending, p); err != nil && !refused(err) {
					return err
				}
				q.remove(p)
			}
			return nil
		})
	}
	return group.Wait()
}
