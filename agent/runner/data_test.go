package runner_test

import (
	"errors"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/container/containertest"
	"github.com/musterhq/muster/agent/runner"
	"github.com/musterhq/muster/internal/model/spec"
)

// diary returns a pod with an emptyDir. Its init container appends an "x" to a file in the volume,
// and prints the file.
func (b *fixture) diary() *spec.Pod {
	p := pod("a")
	p.Spec.Volumes = []spec.Volume{{Name: "v", EmptyDir: &spec.EmptyDir{}}}
	p.Spec.InitContainers = []spec.Container{{Name: "write", Command: []string{"x"}, Mounts: []spec.Mount{{Volume: "v", Path: "/v"}}}}
	b.fake.Behave = func(_ container.PodRef, c container.ContainerConfig) containertest.Behaviour {
		if c.Name != "write" {
			return containertest.Behaviour{Output: []string{"served"}}
		}
		return containertest.Behaviour{Command: func(in *containertest.Inside) int32 {
			text, _ := in.Read("/v/f")
			in.Write("/v/f", text+"x")
			in.Print(text + "x")
			return 0
		}}
	}
	return p
}

func (b *fixture) logOf(name string, previous bool) string {
	b.t.Helper()
	var out strings.Builder
	if err := b.r.Logs(b.t.Context(), "a", name, previous, container.LogOptions{Tail: -1}, &out); err != nil {
		b.t.Fatal(err)
	}
	return out.String()
}

func (b *fixture) retained() int {
	b.t.Helper()
	l, err := b.fake.List(b.t.Context())
	if err != nil {
		b.t.Fatal(err)
	}
	return len(l.Retained)
}

func restored(p *spec.Pod, epoch int64) runner.Assignment {
	a := fenced(p, epoch)
	a.Restored = true
	return a
}

func TestEmptyDirLivesAsLongAsThePodStaysOnItsNode(t *testing.T) {
	const kept, emptied = "xx\n", "x\n"
	recovering := runner.Assignments{Session: 2, Full: true, RetainData: true}
	for name, tc := range map[string]struct {
		happens func(b *fixture, p *spec.Pod)
		want    string
	}{
		"the supervisor dies": {func(b *fixture, _ *spec.Pod) { b.fake.Die("a", "SupervisorDied") }, kept},
		"the lease expires": {func(b *fixture, p *spec.Pod) {
			b.fake.Die("a", "LeaseExpired")
			b.settle(time.Minute)
			b.fullSync(2, fenced(p, 1))
		}, kept},
		"the new sandbox fails at first": {func(b *fixture, _ *spec.Pod) {
			for range 4 {
				b.fake.FailNext("EnsurePod", errors.New("no space left"))
			}
			b.fake.Die("a", "SupervisorDied")
		}, kept},
		"a restore gives a new epoch immediately": {func(b *fixture, p *spec.Pod) { b.fullSync(2, restored(p, 9)) }, kept},
		"a restore gives a new epoch after its wait": {func(b *fixture, p *spec.Pod) {
			b.r.Assign(recovering)
			b.settle(3 * time.Minute)
			b.fake.FailNext("EnsurePod", errors.New("no space left"))
			b.r.Assign(runner.Assignments{Session: 2, Assigned: []runner.Assignment{restored(p, 9)}})
		}, kept},
		"the agent restarts during that wait": {func(b *fixture, p *spec.Pod) {
			b.r.Assign(recovering)
			b.settle(time.Minute)
			b.stop()
			b.start()
			b.settle(time.Minute)
			b.fullSync(3, restored(p, 9))
		}, kept},
		"the agent restarts before the new epoch has a sandbox": {func(b *fixture, p *spec.Pod) {
			b.refuse(true)
			b.fullSync(2, restored(p, 9))
			b.settle(time.Minute)
			b.stop()
			b.refuse(false)
			b.start()
			b.fullSync(3, restored(p, 9))
		}, kept},
		"the pod moves away and returns": {func(b *fixture, p *spec.Pod) {
			b.fullSync(2)
			b.settle(time.Minute)
			b.fullSync(3, fenced(p, 9))
		}, emptied},
		"the agent misses both moves": {func(b *fixture, p *spec.Pod) { b.fullSync(2, fenced(p, 9)) }, emptied},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(t *testing.T, b *fixture) {
				p := b.diary()
				b.fullSync(1, fenced(p, 1))
				b.settle(time.Second)
				tc.happens(b, p)
				b.settle(time.Minute)
				if got := b.logOf("write", false); got != tc.want || len(b.running()) != 1 || b.retained() != 0 {
					t.Errorf("the volume has %q, want %q; %d containers run, %d pods are retained", got, tc.want, len(b.running()), b.retained())
				}
			})
		})
	}
}

func TestDataIsDeletedOnlyWhenTheCoordinatorHasSpoken(t *testing.T) {
	wait := time.Hour
	if testing.Short() {
		wait = 2 * time.Minute
	}
	withFixture(t, func(t *testing.T, b *fixture) {
		b.fullSync(1, fenced(b.diary(), 1))
		b.settle(time.Second)
		b.r.Assign(runner.Assignments{Session: 2, Full: true, RetainData: true})
		b.settle(time.Minute)
		b.stop()
		b.start()
		b.settle(wait)
		if b.retained() != 1 {
			t.Fatal("an agent without assignments has deleted the data")
		}
		b.fake.FailNext("RemovePod", errors.New("input/output error"))
		b.fullSync(3)
		b.settle(time.Minute)
		if b.retained() != 0 {
			t.Error("the data of a pod that is not assigned is still there")
		}
	})
}

func TestPreviousLogSurvivesANewSandboxAndItsLossIsExplained(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		b.fullSync(1, fenced(b.diary(), 1))
		b.settle(time.Second)
		b.fake.Die("a", "SupervisorDied")
		b.settle(time.Minute)
		if got := b.logOf("web", true); got != "served\n" {
			t.Errorf("the previous log is %q", got)
		}
		if err := b.fake.RemovePod(t.Context(), container.PodRef{UID: "a", Epoch: 1}); err != nil {
			t.Fatal(err)
		}
		err := b.r.Logs(t.Context(), "a", "web", true, container.LogOptions{}, io.Discard)
		if err == nil || !strings.Contains(err.Error(), "no longer on its node") {
			t.Errorf("a deleted log: %v", err)
		}
	})
}
