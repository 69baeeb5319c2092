package process

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/supervisor"
)

// List implements container.Runtime. If a supervisor is suspended or does not respond within
// stateTimeout, List reads that pod's state from disk and marks the result incomplete.
func (r *Runtime) List(ctx context.Context) (container.List, error) {
	all := r.allPods()
	out := make([]container.Pod, len(all))
	incomplete := make([]bool, len(all))
	exist := make([]bool, len(all))
	sem := make(chan struct{}, 64)
	var wg sync.WaitGroup
	for i, p := range all {
		if !p.isReady() {
			incomplete[i] = true // the pod is still being created
			continue
		}
		if p.err != nil {
			continue
		}
		exist[i] = true
		describe := func() {
			var answered bool
			out[i], answered = r.describe(ctx, p)
			incomplete[i] = !answered
		}
		p.mu.Lock()
		valid := p.cacheValidLocked() && !p.dead
		p.mu.Unlock()
		// If the cache is valid, describe does not wait for the supervisor, so it needs no
		// goroutine.
		if valid {
			describe()
			continue
		}
		wg.Go(func() {
			sem <- struct{}{}
			defer func() { <-sem }()
			describe()
		})
	}
	wg.Wait()
	if err := ctx.Err(); err != nil {
		return container.List{}, fmt.Errorf("list pods: %w", err)
	}
	l := container.List{Complete: !slices.Contains(incomplete, true), Retained: r.dirs.retainedPods()}
	for i := range all {
		if exist[i] {
			l.Pods = append(l.Pods, out[i])
		}
	}
	return l, nil
}

// describe returns the pod's state, and reports whether that state is up to date. If the supervisor
// is dead or does not respond, the state is read from disk.
func (r *Runtime) describe(ctx context.Context, p *pod) (container.Pod, bool) {
	out := container.Pod{
		PodRef: p.ref, Namespace: p.rec.Namespace, Name: p.rec.Name, IP: p.rec.IP, FenceSlot: p.rec.FenceSlot,
		CreatedAt: p.rec.Created, Fence: p.sup.Fence, OwnNetwork: p.rec.OwnNetwork,
	}
	p.mu.Lock()
	out.Dead, out.DeadReason = p.dead, p.deadReason
	p.mu.Unlock()
	answered := out.Dead
	var recs []supervisor.ContainerRecord
	if !out.Dead && !p.suspended() {
		ctx, cancel := context.WithTimeout(ctx, stateTimeout)
		defer cancel()
		var err error
		recs, err = p.records(ctx)
		answered = err == nil
		if err != nil {
			r.cfg.Log.Debug("supervisor state request failed", "pod", p.rec.Name, "err", err)
		}
	}
	if !answered || out.Dead {
		var err error
		if recs, err = supervisor.ReadContainerRecords(p.dir); err != nil {
			r.cfg.Log.Warn("container records are unreadable", "pod", p.rec.Name, "err", err)
		}
	}
	for _, c := range recs {
		out.Containers = append(out.Containers, p.container(c))
	}
	return out, answered
}

// suspended reports whether the supervisor process is suspended, for example by SIGSTOP. A result
// of false is cached for suspendCheckInterval.
func (p *pod) suspended() bool {
	p.mu.Lock()
	seenRunning := p.seenRunning
	p.mu.Unlock()
	now := time.Now()
	if now.Sub(seenRunning) < suspendCheckInterval {
		return false
	}
	if p.sup.Stopped() {
		return true
	}
	p.mu.Lock()
	p.seenRunning = now
	p.mu.Unlock()
	return false
}

func (p *pod) container(c supervisor.ContainerRecord) container.Container {
	return container.Container{
		ID: containerID(p.ref.UID, c.Name, c.Instance), Name: c.Name, Attempt: c.Attempt, Running: c.Running,
		StartedAt: c.Started, FinishedAt: c.Finished, ExitCode: c.ExitCode, Signal: c.Signal, Reason: c.Reason, Message: p.message(&c),
	}
}

// records returns the pod's containers from the cache, or from the supervisor if the cache is
// stale.
func (p *pod) records(ctx context.Context) ([]supervisor.ContainerRecord, error) {
	p.mu.Lock()
	last := p.cached
	invalidations := p.invalidations
	valid := p.cacheValidLocked()
	p.mu.Unlock()
	if valid {
		return last, nil
	}
	st, err := p.client.State(ctx)
	if err != nil {
		return nil, err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.cacheLocked(&st)
	p.refreshed = max(p.refreshed, invalidations)
	return p.cached, nil
}

// changed caches the pod state that the supervisor sends after each change.
func (p *pod) changed(st supervisor.State) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.watched = true
	p.cacheLocked(&st)
}

func (p *pod) unwatched() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.watched = false
}

// cacheLocked caches st unless a newer state is already cached.
func (p *pod) cacheLocked(st *supervisor.State) {
	if st.Changes >= p.cachedChange {
		p.cached = st.Containers
		p.cachedChange = st.Changes
		p.latestChange = max(p.latestChange, st.Changes)
	}
}

// cacheValidLocked reports whether the pod's cached state is up to date.
func (p *pod) cacheValidLocked() bool {
	return p.watched && p.cachedChange >= p.latestChange && p.refreshed == p.invalidations
}

// invalidate marks the cache as stale. Call it after a request that may have changed the pod,
// because the supervisor's watch event for that change may arrive later.
func (p *pod) invalidate() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.invalidations++
}

// expectChange marks the pod's cached state as stale until the supervisor reports a state whose
// counter State.Changes is at least the given number.
func (p *pod) expectChange(change int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.latestChange = max(p.latestChange, change)
}
