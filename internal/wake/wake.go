// Package wake lets goroutines wait for a notification or a timeout, and wake each other without
// blocking.
//
// A notification channel has capacity 1. If several notifications are sent while the receiver is
// busy, it receives only one of them.
package wake

import (
	"context"
	"time"
)

// Notify sends a notification unless one is already pending. It never blocks.
func Notify(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// Clear discards the pending value, if there is one. It never blocks.
func Clear[T any](c <-chan T) {
	select {
	case <-c:
	default:
	}
}

// Wait blocks until c is notified or closed, and returns true. It returns false if ctx ends first.
func Wait(ctx context.Context, c <-chan struct{}) bool {
	select {
	case <-ctx.Done():
		return false
	case <-c:
		return true
	}
}

// WaitAtMost is like Wait, but also returns true after d has passed. If d is not positive, it
// discards a pending notification and returns at once, with false if ctx has ended.
func WaitAtMost(ctx context.Context, c <-chan struct{}, d time.Duration) bool {
	if d <= 0 {
		Clear(c)
		return ctx.Err() == nil
	}
	select {
	case <-ctx.Done():
		return false
	case <-c:
	case <-time.After(d):
	}
	return true
}

// Sleep blocks for d and returns true. It returns false if ctx ends first.
func Sleep(ctx context.Context, d time.Duration) bool { return WaitAtMost(ctx, nil, d) }

// SleepToPhase is like Sleep, but wakes up at a fixed point in each interval. It sleeps until the
// wall-clock time plus offset reaches the next multiple of interval. If periodic callers use random
// offsets, their wake-ups stay spread evenly over the interval, no matter how long their work
// takes.
func SleepToPhase(ctx context.Context, interval, offset time.Duration) bool {
	return Sleep(ctx, interval-time.Duration(time.Now().Add(offset).UnixNano())%interval)
}
