package runner_test

import (
	"errors"
	"testing"
	"time"

	"github.com/musterhq/muster/agent/runner"
)

func unreadable(a runner.Assignment) runner.Assignment {
	a.Unreadable = errors.New("spec.dns_policy: unknown DnsPolicy value 99")
	return a
}

func TestUnreadablePodIsNotStartedAndStopsOnlyOnRequest(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		b.fullSync(1, fast(pod("running"), 1))
		b.settle(time.Second)
		running, fresh := unreadable(fast(pod("running"), 1)), unreadable(fast(pod("fresh"), 2))
		b.fullSync(2, running, fresh, fast(pod("other"), 3))
		b.settle(time.Minute)
		if len(b.running()) != 2 || !b.hasEvent("upgrade its agent") {
			t.Errorf("running %v, events %v", b.running(), b.recordedEvents())
		}
		running.Stop, fresh.Stop = true, true
		b.fullSync(3, running, fresh, fast(pod("other"), 3))
		b.settle(time.Minute)
		if !b.mustStatus("running", 1).Stopped || !b.mustStatus("fresh", 2).Stopped || b.calls("StartContainer fresh") != 0 {
			t.Errorf("after the request to stop: running %v, and %d starts", b.running(), b.calls("StartContainer fresh"))
		}
		b.stop()
	})
}
