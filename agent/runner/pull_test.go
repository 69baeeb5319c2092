package runner_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/podconfig"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// imageStore is a fake image store. The image names "slow", "down", "full" and "private" simulate
// different problems during a pull.
type imageStore struct {
	container.Images
	local         sync.Map
	pulls, active atomic.Int64
}

func testImage(id string) container.Image {
	return container.Image{ID: id, Digests: []string{"repo@" + id}, Config: container.ImageConfig{Cmd: []string{"serve"}}}
}

func (s *imageStore) Find(_ context.Context, ref string, _ []container.DockerConfig) (container.Image, error) {
	if ref != strings.ToLower(ref) {
		return container.Image{}, container.ErrInvalidImageName
	}
	if _, ok := s.local.Load(ref); !ok {
		return container.Image{}, container.ErrNotFound
	}
	return testImage("local"), nil
}

func (s *imageStore) Pull(ctx context.Context, ref string, auth []container.DockerConfig, progress func(container.PullProgress)) (
	container.Image, error,
) {
	s.pulls.Add(1)
	s.active.Add(1)
	defer s.active.Add(-1)
	switch name, _, _ := strings.Cut(ref, ":"); {
	case name == "down":
		return container.Image{}, errors.New("connection refused")
	case name == "empty":
		return container.Image{ID: "empty"}, nil
	case name == "full":
		return container.Image{}, syscall.ENOSPC
	case name == "private" && len(auth) == 0:
		return container.Image{}, errors.New("unauthorized")
	case name == "slow":
		progress(container.PullProgress{Bytes: 1e6, TotalBytes: 4e6, TotalLayers: 2})
		select {
		case <-ctx.Done():
			return container.Image{}, ctx.Err()
		case <-time.After(5 * time.Minute):
		}
	}
	s.local.Store(ref, true)
	return testImage("pulled"), nil
}

// withImages runs f in a synctest bubble, with a fixture that has a fake image store. f must call
// fixture.start or fixture.run.
func withImages(t *testing.T, f func(*testing.T, *fixture, *imageStore)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		b, s := newFixture(t), &imageStore{}
		b.fake.Store = s
		defer func() { b.stop() }()
		f(t, b, s)
	})
}

// imagePod returns the pod "a" with one container per image, named c0, c1 and so on.
func imagePod(images ...string) *spec.Pod {
	p := pod("a")
	p.Spec.Containers = nil
	for i, image := range images {
		p.Spec.Containers = append(p.Spec.Containers, spec.Container{Name: fmt.Sprint("c", i), Image: image})
	}
	return p
}

func (b *fixture) run(p *spec.Pod) {
	b.start()
	b.fullSync(1, fast(p, 1))
}

// wantAfter waits for the duration d, and then checks the containers of pod "a". Pass one string
// per container: the reason if the container is waiting, and otherwise its image ID.
func (b *fixture) wantAfter(d time.Duration, want ...string) {
	b.t.Helper()
	b.settle(d)
	var got []string
	for _, c := range b.mustStatus("a", 1).Status.Containers {
		if c.State.Waiting != nil {
			got = append(got, c.State.Waiting.Reason)
		} else {
			got = append(got, c.ImageID)
		}
	}
	if !slices.Equal(got, want) {
		b.t.Fatalf("containers are %q, want %q", got, want)
	}
}

func (b *fixture) wantEvent(part string) {
	b.t.Helper()
	if !b.hasEvent(part) {
		b.t.Errorf("no event with %q in %q", part, b.recordedEvents())
	}
}

func TestImageWithoutACommandIsACreateContainerError(t *testing.T) {
	withImages(t, func(_ *testing.T, b *fixture, _ *imageStore) {
		b.run(imagePod("empty:1"))
		b.wantAfter(time.Second/2, "CreateContainerError")
	})
}

func TestPullPolicyDecidesTheImage(t *testing.T) {
	for name, tt := range map[string]struct {
		image            string
		policy           spec.PullPolicy
		stored, failover bool
		want, event      string
	}{
		"missing":       {image: "app:1", want: "repo@pulled", event: `Pulled Successfully pulled image "app:1"`},
		"present":       {image: "app:1", stored: true, want: "repo@local", event: "already present on machine"},
		"always":        {image: "app", stored: true, want: "repo@pulled", event: `Pulling Pulling image "app"`},
		"always, down":  {image: "down", stored: true, want: "ErrImagePull", event: "IfNotPresent would use it"},
		"always, slow":  {image: "slow", stored: true, want: "ContainerCreating"},
		"never":         {image: "app", policy: spec.PullNever, want: "ErrImageNeverPull", event: "not present with pull policy of Never"},
		"invalid":       {image: "App", want: "InvalidImageName", event: "InspectFailed"},
		"full disk":     {image: "full", want: "ErrImagePull", event: "the disk of node n1 is full"},
		"moved":         {image: "app", stored: true, failover: true, want: "repo@pulled"},
		"moved, down":   {image: "down", stored: true, failover: true, want: "repo@local", event: "PullSkipped"},
		"moved, slow":   {image: "slow", stored: true, failover: true, want: "repo@local", event: "took more than 500ms"},
		"moved, absent": {image: "slow", failover: true, want: "ContainerCreating"},
	} {
		t.Run(name, func(t *testing.T) {
			withImages(t, func(t *testing.T, b *fixture, s *imageStore) {
				if tt.stored {
					s.local.Store(tt.image, true)
				}
				a := fast(imagePod(tt.image), 1)
				a.Pod.Spec.Containers[0].ImagePullPolicy, a.Failover = tt.policy, tt.failover
				b.start()
				b.fullSync(1, a)
				b.wantAfter(700*time.Millisecond, tt.want)
				b.wantEvent(tt.event)
				if got := b.failures.Load() > 0; got != (tt.image == "full") {
					t.Errorf("Failed was called: %v", got)
				}
			})
		})
	}
}

func TestFailedPullBacksOffUntilTheImageIsImported(t *testing.T) {
	withImages(t, func(t *testing.T, b *fixture, s *imageStore) {
		b.run(imagePod("down:1", "app:1"))
		b.wantAfter(time.Second, "ErrImagePull", "repo@pulled")
		for _, delay := range []time.Duration{10, 20, 40, 80, 160, 300, 300} {
			b.wantAfter((delay-2)*time.Second, "ImagePullBackOff", "repo@pulled")
			b.wantAfter(2*time.Second, "ErrImagePull", "repo@pulled")
		}
		b.wantEvent(`BackOff Back-off pulling image "down:1"`)
		if err := b.r.Logs(t.Context(), "a", "c0", false, container.LogOptions{},
			io.Discard); !strings.Contains(fmt.Sprint(err), "connection refused") {
			t.Errorf("logs: %v, want the pull's error", err)
		}
		s.local.Store("down:1", true)
		b.wantAfter(2*time.Second, "repo@local", "repo@pulled")
		if pulls, restarts := s.pulls.Load(), b.mustStatus("a", 1).Status.Containers[0].Restarts; pulls != 9 || restarts != 0 {
			t.Errorf("%d pulls and %d restarts, want 9 and 0", pulls, restarts)
		}
	})
}

func TestLatePullSecretEndsTheBackOff(t *testing.T) {
	withImages(t, func(_ *testing.T, b *fixture, _ *imageStore) {
		p := imagePod("private:1")
		p.Spec.ImagePullSecrets = []string{"login"}
		b.run(p)
		b.wantAfter(time.Second, "ErrImagePull")
		b.wantEvent("Warning FailedToRetrieveImagePullSecret Unable to retrieve some image pull secrets (login)")
		b.r.Configure(podconfig.ConfigUpdate{Values: map[spec.ConfigKey]map[string][]byte{p.Configs()[0]: {".dockercfg": []byte("{}")}}})
		b.wantAfter(2*time.Second, "repo@pulled")
	})
}

func TestPullSecretFromALateServiceAccountEndsTheBackOff(t *testing.T) {
	withImages(t, func(_ *testing.T, b *fixture, _ *imageStore) {
		p := imagePod("private:1")
		b.run(p)
		b.wantAfter(time.Second, "ErrImagePull")
		p = p.Clone()
		p.Spec.ImagePullSecrets = []string{"login"}
		b.r.Configure(podconfig.ConfigUpdate{Values: map[spec.ConfigKey]map[string][]byte{p.Configs()[0]: {".dockercfg": []byte("{}")}}})
		b.fullSync(1, fast(p, 1))
		b.wantAfter(2*time.Second, "repo@pulled")
	})
}

func TestSlowPullKeepsTheStartOrderAndBlocksNoRestartOrDeletion(t *testing.T) {
	withImages(t, func(t *testing.T, b *fixture, s *imageStore) {
		b.run(imagePod("slow", "app:1"))
		b.wantAfter(4*time.Minute, "ContainerCreating", "ContainerCreating")
		const progress = "1.0 of 4.0 MB downloaded, 0 of 2 layers unpacked"
		shown, events := b.mustStatus("a", 1).Status.Containers[0].State.Waiting.Message, strings.Count(fmt.Sprint(b.recordedEvents()), progress)
		if !strings.Contains(shown, progress) || events != 3 {
			t.Errorf("message %q and %d progress events, want %q and 3", shown, events, progress)
		}
		b.wantAfter(2*time.Minute, "repo@pulled", "repo@pulled")
		for _, id := range b.running() {
			b.fake.Exit(id, 1)
		}
		b.wantAfter(2*time.Second, "ContainerCreating", "repo@local") // pull policy Always pulls again
		b.fullSync(1)
		b.settle(time.Second)
		if _, present := b.status("a", 1); present || s.active.Load() != 0 || b.hasEvent("Failed") {
			t.Errorf("after the deletion: present %v, %d pulls, events %q", present, s.active.Load(), b.recordedEvents())
		}
	})
}

func TestRestartAfterTheFenceDoesNotWaitForTheRegistry(t *testing.T) {
	withImages(t, func(_ *testing.T, b *fixture, _ *imageStore) {
		a := fenced(imagePod("slow"), 1)
		b.start()
		b.fullSync(1, a)
		b.wantAfter(6*time.Minute, "repo@pulled")
		b.stop()
		b.start()
		b.wantAfter(time.Second, "repo@pulled")
		b.fake.Die("a", "LeaseExpired")
		b.wantAfter(time.Second, "LeaseExpired")
		b.fullSync(2, a)
		b.wantAfter(time.Second, "repo@local")
	})
}

func TestMovedPodReturnsToItsPullPolicyAfterTheFailover(t *testing.T) {
	testenv.Slow(t, "simulates an hour")
	withImages(t, func(_ *testing.T, b *fixture, s *imageStore) {
		s.local.Store("down", true)
		a := fast(imagePod("down"), 1)
		a.Failover = true
		b.start()
		b.fullSync(1, a)
		b.wantAfter(time.Second, "repo@local")
		b.fake.Exit(b.running()[0], 1)
		b.wantAfter(time.Hour, "repo@local")
		b.fake.Exit(b.running()[0], 1)
		b.wantAfter(time.Second, "ErrImagePull")
	})
}

func TestImageMayBeRootOnEveryNodeThatRunsImages(t *testing.T) {
	for name, tt := range map[string]struct {
		set          func(*fixture)
		mapped, hint bool
	}{
		"default":        {set: func(*fixture) {}, mapped: true},
		"privileged":     {set: func(b *fixture) { b.cfg.AllowPrivileged = true }},
		"non-root agent": {set: func(b *fixture) { b.cfg.Isolation = "user" }, hint: true},
	} {
		t.Run(name, func(t *testing.T) {
			withImages(t, func(t *testing.T, b *fixture, _ *imageStore) {
				tt.set(b)
				p := imagePod("app")
				p.Spec.Security = spec.PodSecurity{RunAsUser: new(int64), FSGroup: new(int64(5))}
				b.run(p)
				b.wantAfter(time.Second, "repo@pulled")
				if got := b.fake.PodConfig("a").UserNamespace; got != tt.mapped {
					t.Errorf("UserNamespace is %v", got)
				}
				b.fake.Exit(b.running()[0], 1)
				b.settle(time.Second)
				all, _ := b.r.ContainerHistory(t.Context(), "a", "")
				if hint := all[0].Terminations[0].Hint; (hint != "") != tt.hint || b.hasEvent("can't switch users or chown") != tt.hint {
					t.Errorf("hint %q, events %q", hint, b.recordedEvents())
				}
			})
		})
	}
	if _, refused := configOf(t, imagePod("app"), nil); !strings.Contains(refused, "this node does not run images") {
		t.Errorf("without a store and a command: %q", refused)
	}
}
