package runner_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/container/containertest"
	"github.com/musterhq/muster/internal/model/spec"
)

func execHook(argv ...string) *spec.Hook { return &spec.Hook{Exec: &spec.ExecAction{Command: argv}} }

func sleepHook(d time.Duration) *spec.Hook {
	return &spec.Hook{Sleep: &spec.SleepAction{Duration: d}}
}

func podWithHooks(postStart, preStop *spec.Hook) *spec.Pod {
	p := pod("a")
	p.Spec.Containers[0].PostStart, p.Spec.Containers[0].PreStop = postStart, preStop
	p.Spec.Containers[0].Readiness = &spec.Probe{Handler: spec.Handler{TCP: &spec.TCPAction{Port: spec.PortRef{Number: 1}}}}
	return p
}

// probeCount returns the number of registered probes.
func (b *fixture) probeCount() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.rows)
}

func TestPostStartHookRunsBeforeProbes(t *testing.T) {
	for name, hook := range map[string]*spec.Hook{
		"exec": execHook("warm", "$(UP)"), "sleep": sleepHook(40 * time.Second), "httpGet": {HTTP: &spec.HTTPAction{Path: "/warm"}},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(t *testing.T, b *fixture) {
				said := ""
				b.fake.OnExec = func(_ context.Context, _ container.ContainerID, cmd container.ExecConfig) (container.ExecResult, error) {
					said = strings.Join(cmd.Argv, " ")
					time.Sleep(40 * time.Second) // longer than callTimeout
					return container.ExecResult{}, nil
				}
				b.notify = func(_ context.Context, a *spec.HTTPAction, address string) error {
					said = address + a.Path
					time.Sleep(40 * time.Second)
					return nil
				}
				b.fullSync(1, fast(podWithHooks(hook, nil), 1))
				b.settle(39 * time.Second)
				if len(b.running()) != 1 || b.probeCount() != 0 {
					t.Errorf("runs %v, %d probes", b.running(), b.probeCount())
				}
				b.settle(2 * time.Second)
				if b.probeCount() != 1 || b.hasEvent("Hook") {
					t.Errorf("%d probes, events %q", b.probeCount(), b.recordedEvents())
				}
				if want := map[string]string{"exec": "warm $(UP)", "httpGet": "127.77.1.1/warm"}[name]; said != want {
					t.Errorf("got %q, want %q", said, want)
				}
			})
		})
	}
}

func TestFailedPostStartHookIsReported(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		b.fake.OnExec = func(context.Context, container.ContainerID, container.ExecConfig) (container.ExecResult, error) {
			return container.ExecResult{ExitCode: 3, Stderr: []byte("no database")}, nil
		}
		b.fullSync(1, fast(podWithHooks(execHook("warm"), nil), 1))
		b.settle(5 * time.Second)
		if !b.hasEvent("spec.containers{web} Warning FailedPostStartHook PostStartHook failed") || len(b.running()) != 0 {
			t.Errorf("events %q, runs %v", b.recordedEvents(), b.running())
		}
		if !strings.Contains(b.log.String(), "no database") {
			t.Error("the log does not contain the cause")
		}
	})
}

func TestAHookEndsWithItsContainer(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		b.fake.Behave = func(container.PodRef, container.ContainerConfig) containertest.Behaviour {
			return containertest.Behaviour{RunFor: time.Minute, ExitCode: 1}
		}
		b.fullSync(1, fast(podWithHooks(sleepHook(time.Hour), nil), 1))
		b.settle(90 * time.Second)
		if n := b.calls("StartContainer"); n != 2 {
			t.Errorf("%d starts: the hook of an exited instance blocks the next instance", n)
		}
		b.fullSync(1)
		b.settle(5 * time.Second)
		if _, ok := b.status("a", 1); ok || len(b.running()) != 0 {
			t.Error("a hook blocks the pod's termination")
		}
	})
}

func TestPreStopHookCountsAgainstGracePeriod(t *testing.T) {
	for name, tt := range map[string]struct {
		hook *spec.Hook
		exec func(ctx context.Context, cmd container.ExecConfig) (container.ExecResult, error)
		// gone is the expected time until a container that ignores SIGTERM is killed. The grace
		// period is 30 s.
		gone   time.Duration
		failed bool
	}{
		"sleep hook": {hook: sleepHook(10 * time.Second), gone: 30 * time.Second},
		"hook uses the whole grace period": {hook: execHook("drain"), gone: 32 * time.Second,
			exec: func(ctx context.Context, cmd container.ExecConfig) (container.ExecResult, error) {
				if cmd.Timeout <= 0 || cmd.Timeout > 30*time.Second {
					return container.ExecResult{}, fmt.Errorf("a timeout of %v", cmd.Timeout)
				}
				<-ctx.Done()
				return container.ExecResult{}, fmt.Errorf("drain: %w", container.ErrTimeout)
			}},
		"hook fails": {hook: execHook("drain"), gone: 30 * time.Second, failed: true,
			exec: func(context.Context, container.ExecConfig) (container.ExecResult, error) {
				return container.ExecResult{}, errors.New("no such file")
			}},
		"non-zero exit code": {hook: execHook("drain"), gone: 30 * time.Second, failed: true,
			exec: func(context.Context, container.ExecConfig) (container.ExecResult, error) {
				return container.ExecResult{ExitCode: 1}, nil
			}},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(t *testing.T, b *fixture) {
				b.fake.Behave = func(container.PodRef, container.ContainerConfig) containertest.Behaviour {
					return containertest.Behaviour{TermTakes: -1}
				}
				b.fake.OnExec = func(ctx context.Context, _ container.ContainerID, cmd container.ExecConfig) (container.ExecResult, error) {
					return tt.exec(ctx, cmd)
				}
				b.fullSync(1, fast(podWithHooks(nil, tt.hook), 1))
				b.settle(5 * time.Second)
				b.fullSync(1)
				b.settle(tt.gone - time.Second)
				if len(b.running()) != 1 {
					t.Errorf("stopped before %v", tt.gone)
				}
				b.settle(2 * time.Second)
				if len(b.running()) != 0 {
					t.Errorf("still running after %v", tt.gone)
				}
				if got := b.hasEvent("spec.containers{web} Warning FailedPreStopHook PreStopHook failed"); got != tt.failed {
					t.Errorf("events %q", b.recordedEvents())
				}
			})
		})
	}
}

func TestShorterGracePeriodCancelsPreStopHook(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		p := podWithHooks(nil, sleepHook(time.Hour))
		b.fullSync(1, fast(p, 1))
		b.settle(5 * time.Second)
		deleted := p.Clone()
		deleted.DeleteTime, deleted.DeleteGrace = time.Now(), 30*time.Minute
		b.fullSync(1, fast(deleted, 1))
		b.settle(time.Minute)
		if len(b.running()) != 1 {
			t.Fatal("the stop did not wait for the hook")
		}
		now := deleted.Clone()
		now.DeleteGrace = 0
		b.fullSync(1, fast(now, 1))
		b.settle(4 * time.Second)
		if len(b.running()) != 0 || b.hasEvent("FailedPreStopHook") {
			t.Errorf("runs %v, events %q", b.running(), b.recordedEvents())
		}
	})
}
