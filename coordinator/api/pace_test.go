package api

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestOnlyALongWatchWaitsAndOnlyWhileAgentsReturn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		returning := true
		send := paced(t.Context(), func() bool { return returning }, func(int) error { return nil })
		took := func(messages int) time.Duration {
			start := time.Now()
			for i := range messages {
				_ = send(i)
			}
			return time.Since(start)
		}
		first, more := took(freeMessages), took(10*pacedMessages)
		returning = false
		if later := took(100 * pacedMessages); first != 0 || more != 10*pacePause || later != 0 {
			t.Errorf("the first messages took %v, the next ones %v, and those after the return %v", first, more, later)
		}
	})
}
