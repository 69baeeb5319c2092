package runner

import (
	"context"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/pod"
	"github.com/musterhq/muster/internal/spec"
)

// limiterState is how the restart guard stands for one binding, and what was said of it.
type limiterState struct {
	spec.RestartPermit
	on bool
	// releasedAt is when this agent let a held restart go by itself, without a coordinator; zero when it has not.
	releasedAt time.Time
	// sent is the newest word that was returned, of the restart at last; heard whether there is one.
	sent        spec.RestartReport
	sentRestart time.Time
	everSent    bool
	// savedRestart is the restart that was last written to the disk.
	savedRestart time.Time
}

// limiterRecord is what must not be forgotten of a guard: without it an agent that starts without a coordinator would restart
// whatever fails. That a restart is allowed is forgotten.
type limiterRecord struct {
	ReleaseAfter time.Duration
}

func (g *limiterState) wanted() pod.Limiter {
	return pod.Limiter{On: g.on, Allowed: g.on && (g.Allowed || !g.releasedAt.IsZero()), Limiting: g.Limiting}
}

func (g *limiterState) record() *limiterRecord {
	if !g.on {
		return nil
	}
	return &limiterRecord{ReleaseAfter: g.ReleaseAfter}
}

func (g *limiterState) restore(k *limiterRecord) {
	if k != nil {
		g.on, g.ReleaseAfter = true, k.ReleaseAfter
	}
}

// enable turns the guard of a pod on or off by what its assignment says; what it is allowed comes with Guard.
func (g *limiterState) enable(on bool) {
	switch {
	case !on:
		*g = limiterState{}
	case !g.on:
		g.on, g.ReleaseAfter = true, spec.DefaultRestartLimit().ReleaseAfter
	}
}

// SetRestartPermits takes in how the restart guard stands for every pod of the node whose owner has one: others are not guarded.
// It also says that a coordinator is there.
func (r *Runner) SetRestartPermits(all []spec.RestartPermit) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.disconnectedAt = time.Time{}
	by := make(map[container.PodRef]*spec.RestartPermit, len(all))
	for i := range all {
		by[container.PodRef{UID: all[i].UID, Epoch: all[i].Epoch}] = &all[i]
	}
	for ref, pe := range r.pods {
		if pe.machine == nil {
			continue
		}
		g, was := by[ref], pe.limiter
		if pe.limiter.enable(g != nil); g != nil {
			pe.limiter.RestartPermit, pe.limiter.releasedAt = *g, time.Time{}
		}
		if pe.limiter == was {
			continue
		}
		if pe.limiter.on != was.on || pe.limiter.ReleaseAfter != was.ReleaseAfter {
			r.saveLocked(pe)
		}
		r.syncLocked(pe)
	}
}

// Disconnected says that no coordinator is there any more: what is allowed stays so, and held restarts are let go slowly.
func (r *Runner) Disconnected() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.disconnectedAt.IsZero() {
		r.disconnectedAt = time.Now()
	}
}

// releaseDeferredLocked lets one held restart of each owner go when there has been no coordinator for as long as the owner's guard
// holds at most, and one more after as long again.
func (r *Runner) releaseDeferredLocked(now time.Time) {
	if r.disconnectedAt.IsZero() {
		clear(r.releasedAt)
		return
	}
	longest := map[string]*podEntry{} // by owner
	for _, pe := range r.pods {
		if pe.machine == nil || !pe.limiter.on || pe.pod.Owner == nil || !pe.limiter.releasedAt.IsZero() {
			continue
		}
		since, first := pe.machine.Restarts().DeferredSince, longest[pe.pod.Owner.UID]
		if !since.IsZero() && (first == nil || since.Before(first.machine.Restarts().DeferredSince)) {
			longest[pe.pod.Owner.UID] = pe
		}
	}
	for owner := range r.releasedAt {
		if longest[owner] == nil && now.Sub(r.releasedAt[owner]) > 24*time.Hour {
			delete(r.releasedAt, owner)
		}
	}
	for owner, pe := range longest {
		from := r.disconnectedAt
		for _, at := range []time.Time{pe.machine.Restarts().DeferredSince, r.releasedAt[owner]} {
			if at.After(from) {
				from = at
			}
		}
		if now.Sub(from) < pe.limiter.ReleaseAfter {
			continue
		}
		pe.limiter.releasedAt, r.releasedAt[owner] = now, now
		r.deps.Log.Warn("held restart let go without a coordinator", "pod", pe.pod.Key().String(), "epoch", pe.ref.Epoch)
		r.syncLocked(pe)
	}
}

// syncLimiterLocked takes in what a decision has made of a pod's restarts.
func (r *Runner) syncLimiterLocked(pe *podEntry) {
	if !pe.limiter.on {
		return
	}
	if s := pe.machine.Restarts(); s.Last.After(pe.limiter.savedRestart) {
		pe.limiter.savedRestart = s.Last
		r.saveLocked(pe)
		if !pe.limiter.releasedAt.IsZero() && !s.Last.Before(pe.limiter.releasedAt) {
			pe.limiter.releasedAt = time.Time{} // it was for one restart
		}
	}
	if _, _, changed := pe.restartReport(); changed {
		poke(r.restartsReady)
	}
}

// restartReport is what there is to say of a guarded pod, and whether that is new. Its Ago is left out.
func (pe *podEntry) restartReport() (w spec.RestartReport, last time.Time, changed bool) {
	s := pe.machine.Restarts()
	w = spec.RestartReport{
		UID: pe.ref.UID, Epoch: pe.ref.Epoch, Version: pe.limiter.Version, Allowed: pe.limiter.Allowed, Deferred: !s.DeferredSince.IsZero(),
		Restarted: !s.Last.IsZero(), Live: s.Live && !s.Last.IsZero(),
	}
	return w, s.Last, !pe.limiter.everSent || w != pe.limiter.sent || !s.Last.Equal(pe.limiter.sentRestart)
}

// NextRestarts waits until there is something new to say of guarded pods and returns it; with all it returns at once what
// there is to say of every one. It fails only when ctx ends.
func (r *Runner) NextRestarts(ctx context.Context, all bool) ([]spec.RestartReport, error) {
	for {
		if reports := r.takeRestartReports(all); all || len(reports) > 0 {
			return reports, nil
		}
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-r.restartsReady:
		}
	}
}

func (r *Runner) takeRestartReports(all bool) (reports []spec.RestartReport) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	for _, pe := range r.pods {
		if pe.machine == nil || !pe.limiter.on {
			continue
		}
		w, last, changed := pe.restartReport()
		if !changed && !all {
			continue
		}
		pe.limiter.sent, pe.limiter.sentRestart, pe.limiter.everSent = w, last, true
		if w.Restarted {
			w.Ago = max(0, now.Sub(last))
		}
		reports = append(reports, w)
	}
	return reports
}
