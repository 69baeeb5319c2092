package runner_test

import (
	"testing"
	"time"

	"github.com/musterhq/muster/agent/runner"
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

func TestFirstPodStartsAsFastAsALaterOne(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		var assigned []runner.Assignment
		timeToStart := func(uid string) time.Duration {
			b.settle(time.Minute + time.Second)
			assigned = append(assigned, fast(pod(uid), 1))
			begun := time.Now()
			b.fullSync(1, assigned...)
			for b.settle(0); len(b.running()) < len(assigned); {
				b.settle(time.Millisecond)
			}
			return time.Since(begun)
		}
		b.fullSync(1)
		if first, second := timeToStart("a"), timeToStart("b"); first > second {
			t.Errorf("the first pod has started after %v, and the second after %v", first, second)
		}
	})
}

// The check of the data directory calls FirstPod, and must go on while the runner waits for a
// hanging disk.
func TestFirstPodRespondsWhileTheRunnerHangs(t *testing.T) {
	b := newFixture(t)
	b.start()
	defer b.stop()
	b.log.mu.Lock()
	defer b.log.mu.Unlock()
	go b.fullSync(1, fast(pod("a"), 0)) // the runner logs the invalid epoch
	responded := make(chan struct{})
	time.AfterFunc(100*time.Millisecond, func() {
		b.r.FirstPod()
		close(responded)
	})
	select {
	case <-responded:
	case <-time.After(10 * time.Second):
		t.Error("FirstPod waits for the log")
	}
}
