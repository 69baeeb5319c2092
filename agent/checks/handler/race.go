package handler

import (
	"context"
	"io"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// headStart is the longest time for which an address or a name server is tried alone (RFC 8305, 5).
const headStart = 250 * time.Millisecond

// tried is the result of one candidate of a race. fault is nil for a success.
type tried[C, V any] struct {
	candidate C
	value     V
	fault     *problem
}

// race tries one or more candidates in order. The next one starts after a fault or after the delay, and a success cancels the others.
// It returns the first candidate with a success, or else with a failure, or else the first of all. It closes unused values.
func race[C, V any](ctx context.Context, candidates []C, delay time.Duration, try func(context.Context, C) (V, *problem)) tried[C, V] {
	first := tried[C, V]{candidate: candidates[0]}
	if len(candidates) == 1 {
		first.value, first.fault = try(ctx, first.candidate)
		return first
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var other tried[C, V]
	tryOthers := sync.OnceFunc(func() {
		other = race(ctx, candidates[1:], delay, try)
		if other.fault == nil {
			cancel()
		}
	})
	timer := time.AfterFunc(delay, tryOthers)
	first.value, first.fault = try(ctx, first.candidate)
	if first.fault == nil {
		cancel()
	}
	if !timer.Stop() || first.fault != nil {
		tryOthers() // or wait for the timer's call
	}
	if other.fault.provesMore(first.fault) {
		return other
	}
	if unused, ok := any(other.value).(io.Closer); ok {
		unused.Close()
	}
	return first
}

// provesMore reports whether p comes before other in the order success (nil), failure, errored.
func (p *problem) provesMore(other *problem) bool {
	return other != nil && (p == nil || p.outcome == spec.OutcomeFailure && other.outcome == spec.OutcomeErrored)
}

// timeLeft returns the time until the deadline of a context.
func timeLeft(ctx context.Context) time.Duration {
	deadline, _ := ctx.Deadline()
	return time.Until(deadline)
}
