package runner_test

import (
	"testing"
	"time"
)

func TestRunnerPollsOnlyWhileItHasPods(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		pollsInAMinute := func() int64 {
			b.settle(time.Minute)
			before := b.polls.Load()
			b.settle(time.Minute)
			return b.polls.Load() - before
		}
		for epoch := int64(1); epoch <= 2; epoch++ {
			b.fullSync(1)
			if polls := pollsInAMinute(); polls != 0 {
				t.Errorf("%d polls in a minute without pods", polls)
			}
			firstPod := b.r.FirstPod()
			b.fullSync(1, fast(pod("a"), epoch))
			select {
			case <-firstPod:
			default:
				t.Error("the channel of FirstPod is not closed")
			}
			b.settle(100 * time.Millisecond)
			if len(b.running()) != 1 || b.r.FirstPod() != nil {
				t.Errorf("running: %v, FirstPod: %v, want one container and nil", b.running(), b.r.FirstPod())
			}
			if polls := pollsInAMinute(); polls < 600 {
				t.Errorf("%d polls in a minute with a pod", polls)
			}
		}
	})
}
