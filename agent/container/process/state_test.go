package process

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"testing"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/supervisor"
)

func TestStateIsCachedUntilInvalidated(t *testing.T) {
	// On a cache miss, p.records asks the supervisor. This pod has no supervisor, so every miss
	// returns an error.
	p := newPod(container.PodRef{UID: "uid", Epoch: 1}, t.TempDir())
	want := func(containers int, when string) {
		t.Helper()
		recs, err := p.records(t.Context())
		switch {
		case containers < 0 && err == nil:
			t.Errorf("%s: the cache is valid, want it invalid", when)
		case containers >= 0 && (err != nil || len(recs) != containers):
			t.Errorf("%s: %d containers, %v; want %d", when, len(recs), err, containers)
		}
	}
	state := func(changes int64, containers int) supervisor.State {
		return supervisor.State{Changes: changes, Containers: make([]supervisor.ContainerRecord, containers)}
	}
	const cacheMiss = -1
	want(cacheMiss, "before the watch starts")
	p.watched = true
	want(0, "new")
	p.changed(state(1, 0))
	want(0, "watched")
	p.expectChange(3)
	want(cacheMiss, "a container has started")
	p.changed(state(2, 0))
	want(cacheMiss, "the watch reported an earlier change")
	p.changed(state(3, 1))
	want(1, "the watch reported the start")
	older := state(2, 0)
	p.cacheLocked(&older)
	want(1, "an older response arrived late")
	p.invalidate()
	want(cacheMiss, "the cache was invalidated")
	p.changed(state(3, 1))
	want(cacheMiss, "the watched state may predate the invalidation")
	p.refreshed = p.invalidations
	want(1, "after a refresh")
	p.unwatched()
	want(cacheMiss, "the watch has ended")
	p.changed(state(4, 2))
	want(2, "watched again")
}

// Interact and Usage have no other source for the state, and a supervisor on a busy node can be
// slow.
func TestCallerLimitsWaitForState(t *testing.T) {
	t.Parallel()
	dir, err := os.Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	defer dir.Close()
	silent, err := net.Listen("unix", fmt.Sprintf("/proc/self/fd/%d/%s", dir.Fd(), supervisor.SocketFile)) // the full path can be too long
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	ctx, cancel := context.WithCancel(t.Context())
	time.AfterFunc(2*stateTimeout, cancel)
	p := newPod(container.PodRef{UID: "uid", Epoch: 1}, dir.Name())
	if _, err := p.records(ctx); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want a wait until the caller cancels", err)
	}
}

func TestWaitingForRemovalHonorsContext(t *testing.T) {
	p := newPod(container.PodRef{UID: "uid", Epoch: 1}, t.TempDir())
	close(p.ready)
	p.removing <- struct{}{} // simulate a removal that is stuck
	r := &Runtime{pods: map[string]*pod{"uid": p}}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := r.RemovePod(ctx, p.ref); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v", err)
	}
	if err := r.cleanUpDeadPod(ctx, p); !errors.Is(err, context.Canceled) {
		t.Errorf("cleanUpDeadPod: %v", err)
	}
}
