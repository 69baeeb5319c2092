package runner_test

import (
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/internal/spec"
)

func TestEachNewLimitHitIsOneEvent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t)
		b.cfg.Allocatable.MemoryBytes, b.cfg.AllocatablePIDs, b.cfg.PodPIDs = 1<<30, 1000, 8192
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

func TestOOMScoreFollowsTheKubelet(t *testing.T) {
	of := func(cpu, memory int64) spec.ResourceList {
		return spec.ResourceList{MilliCPU: cpu, MemoryBytes: memory}
	}
	exact := spec.Resources{Requests: of(100, 100), Limits: of(100, 100)}
	for name, c := range map[string]struct {
		main        spec.Resources
		sidecar     *spec.Resources
		want, wantS int
	}{
		"BestEffort":                     {want: 1000},
		"Guaranteed":                     {main: exact, sidecar: &exact, want: -997, wantS: -997},
		"no CPU limit":                   {main: spec.Resources{Requests: of(0, 100), Limits: of(0, 100)}, want: 900},
		"only a CPU request":             {main: spec.Resources{Requests: of(100, 0)}, want: 999},
		"a request of the whole machine": {main: spec.Resources{Requests: of(0, 1000)}, want: 3},
		"a sidecar without requests":     {main: exact, sidecar: &spec.Resources{}, want: 900, wantS: 900},
		"only the sidecar has requests":  {sidecar: &exact, want: 999, wantS: 900},
	} {
		synctest.Test(t, func(t *testing.T) {
			b := newFixture(t)
			b.cfg.Capacity.MemoryBytes = 1000
			b.start()
			defer b.stop()
			p := pod("a")
			if p.Spec.Containers[0].Resources = c.main; c.sidecar != nil {
				p.Spec.InitContainers = []spec.Container{
					{Name: "side", Command: []string{"x"}, RestartPolicy: spec.RestartAlways, Resources: *c.sidecar},
				}
			}
			b.fullSync(1, fast(p, 1))
			b.settle(10 * time.Second)
			main, _ := b.fake.Config("a", "web")
			if sidecar, _ := b.fake.Config("a", "side"); main.OOMScoreAdj != c.want || sidecar.OOMScoreAdj != c.wantS {
				t.Errorf("%s: got %d and %d, want %d and %d", name, main.OOMScoreAdj, sidecar.OOMScoreAdj, c.want, c.wantS)
			}
		})
	}
}
