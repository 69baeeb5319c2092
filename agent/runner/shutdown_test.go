package runner_test

import (
	"testing"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/container/containertest"
	"github.com/musterhq/muster/internal/model/spec"
)

// shutDown starts a shutdown. The channel receives its result.
func (b *fixture) shutDown(maxGrace time.Duration) <-chan bool {
	done := make(chan bool, 1)
	go func() { done <- b.r.Shutdown(b.t.Context(), maxGrace) }()
	return done
}

func TestShutdownMakesPodsUnreadyAndThenLimitsTheirGracePeriod(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		b.fake.Behave = func(container.PodRef, container.ContainerConfig) containertest.Behaviour {
			return containertest.Behaviour{TermTakes: -1}
		}
		slow, deleted := pod("a"), fast(pod("b"), 2)
		slow.Spec.TerminationGrace, deleted.Pod.Spec.TerminationGrace = time.Hour, time.Hour
		b.fullSync(1, fast(slow, 1), deleted)
		b.settle(time.Second)
		b.fullSync(1, fast(slow, 1)) // pod b is already stopping when the shutdown begins
		done := b.shutDown(20 * time.Second)
		b.settle(500 * time.Millisecond)
		if s := b.mustStatus("a", 1).Status; s.Ready() || s.Condition(spec.ConditionReady).Reason != "NodeShutdown" {
			t.Errorf("conditions %+v", s.Conditions)
		}
		if n := b.calls("StopContainer"); n != 1 {
			t.Errorf("%d stops before the pods have left their Services, want only that of pod b", n)
		}
		b.settle(20 * time.Second)
		if n := len(b.running()); n != 2 {
			t.Errorf("%d containers run during the grace period, want 2", n)
		}
		b.fullSync(1, fast(slow, 1), fast(pod("late"), 3))
		if !<-done || len(b.running()) != 0 || b.calls("EnsurePod late") != 0 {
			t.Errorf("running %v after the calls %q", b.running(), b.fake.Calls())
		}
	})
}

// The coordinator of this test acknowledges nothing. It also sends no restart permits, because the
// node has no pod of a Deployment.
func TestShutdownWaitsForAnAcknowledgementOnlyWhileConnected(t *testing.T) {
	for connected, wantStops := range map[bool]int{true: 0, false: 1} {
		withFixture(t, func(t *testing.T, b *fixture) {
			b.fullSync(1, fast(pod("a"), 1))
			b.settle(time.Second)
			if !connected {
				b.r.Disconnected()
			}
			done := b.shutDown(time.Minute)
			b.settle(2 * time.Second)
			if n := b.calls("StopContainer"); n != wantStops {
				t.Errorf("connected %v: %d stops after 2s, want %d", connected, n, wantStops)
			}
			if !<-done {
				t.Errorf("connected %v: the pod has not stopped", connected)
			}
		})
	}
}

func TestShutdownIsFinalOnlyOnRequestOrWithRestartPolicyNever(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		b.fake.Behave = func(container.PodRef, container.ContainerConfig) containertest.Behaviour {
			return containertest.Behaviour{TermClean: true}
		}
		returns, once, moves := fenced(pod("returns"), 1), fenced(pod("once"), 2), fenced(pod("moves"), 3)
		returns.Pod.Spec.RestartPolicy, once.Pod.Spec.RestartPolicy = spec.RestartOnFailure, spec.RestartNever
		returns.Pod.Spec.InitContainers = []spec.Container{{Name: "sidecar", Command: []string{"proxy"}, RestartPolicy: spec.RestartAlways}}
		b.fullSync(1, returns, once, moves)
		b.settle(5 * time.Second)
		done := b.shutDown(time.Minute)
		for len(b.running()) > 0 {
			b.settle(100 * time.Millisecond)
		}
		b.settle(time.Second)
		if b.mustStatus("moves", 3).Stopped {
			t.Error("a stop is final without a request")
		}
		moves.Stop = true
		b.fullSync(1, returns, once, moves)
		if !<-done || !b.mustStatus("moves", 3).Stopped {
			t.Error("the requested stop is not final")
		}

		b.stop()
		b.start()
		b.settle(time.Minute)
		if len(b.running()) != 0 {
			t.Error("a fenced pod has started before its assignment")
		}
		b.fullSync(2, returns, once, moves)
		b.settle(5 * time.Second)
		if s := b.mustStatus("returns", 1); !s.Status.Ready() || len(b.running()) != 2 {
			t.Errorf("running %v, status %+v", b.running(), s)
		}
		if s := b.mustStatus("once", 2); s.Stopped || s.Status.Phase != spec.PhaseFailed || s.Status.Reason != "Terminated" {
			t.Errorf("status %+v", s)
		}
	})
}

func TestRemoveAllReturnsOnlyWhenNoPodRuns(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		b.fake.Behave = func(container.PodRef, container.ContainerConfig) containertest.Behaviour {
			return containertest.Behaviour{TermTakes: -1}
		}
		b.fullSync(1, fast(pod("a"), 1), fast(pod("b"), 2))
		b.settle(time.Second)
		b.r.Disconnected()
		if err := b.r.RemoveAll(t.Context()); err != nil || len(b.running()) != 0 {
			t.Errorf("got %v, and %v still run", err, b.running())
		}
		b.fullSync(2, fast(pod("a"), 3))
		b.settle(time.Second)
		if len(b.running()) != 1 {
			t.Errorf("running %v, want the newly assigned pod", b.running())
		}
	})
}
