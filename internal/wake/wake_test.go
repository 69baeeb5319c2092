package wake

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

func TestNotificationsMergeAndWaitsEndWithContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		c, start := make(chan struct{}, 1), time.Now()
		check := func(step string, got, want bool, at time.Duration) {
			if got != want || time.Since(start) != at {
				t.Errorf("%s: %v after %v, want %v after %v", step, got, time.Since(start), want, at)
			}
		}
		Notify(c)
		Notify(c)
		check("notified", Wait(ctx, c), true, 0)
		check("merged", WaitAtMost(ctx, c, time.Second), true, time.Second)
		Notify(c)
		Clear(c)
		check("cleared", Wait(ctx, c), false, time.Minute)
		check("canceled", Sleep(ctx, time.Second), false, time.Minute)
	})
}
