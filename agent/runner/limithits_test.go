package runner_test

import (
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestEachNewLimitHitIsOneEvent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t)
		b.cfg.Allocatable.MemoryBytes = 1 << 30
		b.cfg.AllocatablePIDs = 1000
		b.cfg.PodPIDs = 8192
		var kills atomic.Int64
		kills.Store(1)
		b.fake.Hits = func(container.PodRef) map[container.LimitHit]int64 {
			return map[container.LimitHit]int64{
				{Container: "web", Reason: spec.ReasonOOMKilled}: kills.Load(), {Reason: spec.ReasonPIDLimitReached}: 7,
			}
		}
		b.start()
		defer func() { b.stop() }()
		b.settle(time.Second)
		p := pod("a")
		p.Spec.Containers[0].Resources.Limits.MemoryBytes = 16 << 20
		b.fullSync(1, fast(p, 1))
		expect := func(when string, want int) {
			t.Helper()
			b.settle(time.Minute)
			const text = "pod-a spec.containers{web} Warning OOMKilled " +
				"The kernel killed a process of container web: out of memory. Its limit is 16Mi."
			if got := slices.DeleteFunc(b.recordedEvents(), func(e string) bool { return !strings.HasPrefix(e, text) }); len(got) != want {
				t.Errorf("%s: %d events, want %d: %q", when, len(got), want, b.recordedEvents())
			}
		}
		expect("after the first kill", 1)
		b.stop()
		b.start()
		expect("after a restart of the agent", 1)
		kills.Add(1)
		expect("after the second kill", 2)
		if got := b.fake.PodConfig("a").Limits.PIDs; got != 500 || !b.hasEvent("together may have 1000, and one pod 500") {
			t.Errorf("the pod may have %d pids, want half of the node's; events: %q", got, b.recordedEvents())
		}
	})
}
