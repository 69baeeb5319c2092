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
	// sendTimeout is well below the 5 s for which runitor waits.
	sendTimeout = 2 * time.Second
	retryPause  = 250 * time.Millisecond
	// A token keeps its newest maxPerToken pings. While the queue has crowded pings, it keeps only two: a start and an end.
	maxPerToken, crowded = 100, 10_000
	// senders is the number of tokens that are passed on at a time, so that their writes share commits.
	senders = 32
)

type ping struct {
	token    string
	signal   musterv1.PingSignal
	exitCode int32
	evidence string
	arrived  time.Time
	// lag is the longest attempt. The leader may take the ping for that much younger than it is.
	lag time.Duration
}

// queue has the pings that the leader has not confirmed. It has room for every check, so a busy job can't crowd out another.
type queue struct {
	call  func(context.Context, *musterv1.PingCheckRequest) error
	woken chan struct{}

	mu sync.Mutex
	// waiting has the pings of each token, oldest first. count is their sum.
	waiting map[string][]*ping
	count   int
}

func newQueue(call func(context.Context, *musterv1.PingCheckRequest) error) *queue {
	return &queue{call: call, woken: make(chan struct{}, 1), waiting: map[string][]*ping{}}
}

// send makes one attempt. It sends the age in place of the time, so the coordinators' clocks may differ.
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

// has reports whether pings of a token wait. A new one must not overtake them.
func (q *queue) has(token string) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.waiting[token] != nil
}

// add reports false if the queue is full.
func (q *queue) add(p *ping) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	pings := q.waiting[p.token]
	switch {
	case len(pings) == 0 && len(q.waiting) > check.MaxPushChecks:
		return false
	case len(pings) >= maxPerToken || len(pings) >= 2 && q.count >= crowded:
		pings = pings[1:]
	default:
		q.count++
	}
	q.waiting[p.token] = append(pings, p)
	wake.Notify(q.woken)
	return true
}

// remove drops a ping that was the oldest of its token, unless add has done so.
func (q *queue) remove(p *ping) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if pings := q.waiting[p.token]; pings[0] == p {
		q.count--
		q.waiting[p.token] = pings[1:]
		if len(pings) == 1 {
			delete(q.waiting, p.token)
		} else { // the leader must not see the end of a short run before its start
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
	for wake.Wait(ctx, q.woken) && wake.Sleep(ctx, retryPause) {
		if q.drain(ctx) != nil {
			wake.Notify(q.woken)
		}
	}
}

// drain passes on the pings that wait now, those of a token in their order. It stops at the first error.
func (q *queue) drain(ctx context.Context) error {
	q.mu.Lock()
	all := slices.Collect(maps.Values(q.waiting)) // add and remove never overwrite an item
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
