package runner_test

import (
	"testing"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/container/containertest"
)

func TestStartErrorShowsOnlyTheCause(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		b.fake.Behave = func(container.PodRef, container.ContainerConfig) containertest.Behaviour {
			return containertest.Behaviour{StartErr: &container.Error{Err: container.ErrCannotStart, Cause: "no such file"}}
		}
		b.fullSync(1, fast(pod("a"), 1))
		b.settle(time.Second)
		if end := b.mustStatus("a", 1).Status.Containers[0].Last.Terminated; end == nil || end.Message != "no such file" {
			t.Errorf("last state %+v, want only the cause as its message", end)
		}
	})
}
