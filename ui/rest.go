package ui

import (
	"context"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/wake"
)

const (
	// restAfter is how long the mirror follows the cluster after the last request of a viewer. It
	// is more than a minute, because a browser lets a tab in the background poll only once a
	// minute.
	restAfter = 90 * time.Second
	// startTime is how long the mirror follows the cluster after its start, even without a viewer.
	// So the log names a wrong config at once, and the page has data to show during an outage.
	startTime = 20 * time.Second
	// loadWait is how long requests wait for current data after the start, and after a rest. It is
	// less than pollTimeout in page.js.
	loadWait = 5 * time.Second
)

// viewers records whether the mirror is needed. It is safe for concurrent use.
type viewers struct {
	// arrived ends a rest.
	arrived chan struct{}

	mu sync.Mutex
	// restTime is when the next rest begins, unless a viewer comes first. It is zero during a rest.
	restTime time.Time
	// loaded is closed when the mirror has a snapshot for the waiting requests. They wait at most
	// until loadDeadline.
	// Each rest replaces the channel.
	loaded       chan struct{}
	loadDeadline time.Time
}

func newViewers() *viewers {
	now := time.Now()
	return &viewers{
		arrived: make(chan struct{}, 1), restTime: now.Add(startTime), loaded: make(chan struct{}), loadDeadline: now.Add(loadWait),
	}
}

// arrive records a request of a viewer. If the mirror is resting or loading, arrive waits for it,
// at most for loadWait.
func (v *viewers) arrive(ctx context.Context) {
	v.mu.Lock()
	now := time.Now()
	if v.restTime.IsZero() {
		v.loadDeadline = now.Add(loadWait)
		wake.Notify(v.arrived)
	}
	v.restTime = now.Add(restAfter)
	loaded := v.loaded
	wait := v.loadDeadline.Sub(now)
	v.mu.Unlock()
	wake.WaitAtMost(ctx, loaded, wait)
}

// releaser returns a function that ends the wait of all requests until the next rest. That function
// may be called many times.
func (v *viewers) releaser() func() {
	v.mu.Lock()
	defer v.mu.Unlock()
	loaded := v.loaded
	return sync.OnceFunc(func() { close(loaded) })
}

// awaitRest blocks until a rest begins, or ctx ends.
func (v *viewers) awaitRest(ctx context.Context) {
	for {
		v.mu.Lock()
		left := time.Until(v.restTime)
		if left <= 0 {
			v.restTime = time.Time{}
			v.loaded = make(chan struct{})
		}
		v.mu.Unlock()
		if left <= 0 || !wake.Sleep(ctx, left) {
			return
		}
	}
}

// awaitArrival blocks until a viewer ends the rest, or ctx ends.
func (v *viewers) awaitArrival(ctx context.Context) { wake.Wait(ctx, v.arrived) }

// look returns the snapshot for a viewer. It wakes a resting mirror, and waits for current data. If
// that does not come in time, the snapshot has the old data, and its field Stale is set.
func (s *Server) look(ctx context.Context) *snapshot {
	s.viewers.arrive(ctx)
	return s.mirror.current.Load()
}

// followForViewers runs the mirror while the page has viewers, and lets it rest at other times. It
// returns when ctx ends.
func (s *Server) followForViewers(ctx context.Context) {
	for ctx.Err() == nil {
		release := s.viewers.releaser()
		awake := []task{func(ctx context.Context) { s.mirror.run(ctx, release) }}
		var resting []task
		if !s.cfg.Public {
			awake = append(awake, s.sessions.Recheck)
			resting = append(resting, s.sessions.RecheckRarely)
		}
		runDuring(ctx, s.viewers.awaitRest, awake)
		s.mirror.rest()
		runDuring(ctx, s.viewers.awaitArrival, resting)
	}
}

// task is a function that returns when its context ends, or earlier.
type task func(context.Context)

// runDuring runs the background tasks until the main task returns. It then stops them, and waits
// for them.
func runDuring(ctx context.Context, main task, background []task) {
	var group sync.WaitGroup
	defer group.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for _, run := range background {
		group.Go(func() { run(ctx) })
	}
	main(ctx)
}
