package runner

import (
	"context"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/pod"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/wake"
)

// limiterState is the agent's side of the restart limiter for one pod. It holds the coordinator's decision whether the pod may
// restart, and what the agent last reported about the pod's restarts.
type limiterState struct {
	spec.RestartPermit
	on bool
	// releasedAt is when the agent allowed this pod one restart, because no coordinator was connected to decide. It is zero if
	// that has not happened, or if the pod has restarted since.
	releasedAt time.Time
	// sent is the last report that was sent to the coordinator. It is valid only if everSent is true.
	sent spec.RestartReport
	// sentRestart is the time of the last restart that was reported to the coordinator.
	sentRestart time.Time
	everSent    bool
	// savedRestart is the time of the last restart that was saved to disk.
	savedRestart time.Time
}

// limiterRecord is the persisted part of limiterState. It keeps the limiter on if the agent restarts without a coordinator. The
// permission to restart is deliberately not persisted.
type limiterRecord struct {
	ReleaseAfter time.Duration
}

func (g *limiterState) desired() pod.Limiter {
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

// enable turns the restart limiter on or off for the pod. Permission to restart arrives separately, through SetRestartPermits.
func (g *limiterState) enable(on bool) {
	switch {
	case !on:
		*g = limiterState{}
	case !g.on:
		g.on, g.ReleaseAfter = true, spec.DefaultRestartLimit().ReleaseAfter
	}
}

// SetRestartPermits applies the coordinator's decisions about which pods may restart after a liveness failure. Pods that are not
// in the list may restart without limit. The call also marks the coordinator as connected.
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

// Disconnected records that the session has ended. A pod that had the coordinator's permission to restart keeps it. Until the
// next session, the Runner itself allows deferred restarts, at a slow rate.
func (r *Runner) Disconnected() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.disconnectedAt.IsZero() {
		r.disconnectedAt = time.Now()
	}
}

// releaseDeferredLocked allows deferred restarts while no coordinator is connected. It allows one restart per Deployment in each
// ReleaseAfter interval, and chooses the pod that has waited longest.
func (r *Runner) releaseDeferredLocked(now time.Time) {
	if r.disconnectedAt.IsZero() {
		clear(r.releasedAt)
		return
	}
	longest := map[string]*podEntry{} // the longest-waiting pod of each Deployment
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
		r.deps.Log.Warn("deferred restart released without a coordinator", "pod", pe.pod.Key().String(), "epoch", pe.ref.Epoch)
		r.syncLocked(pe)
	}
}

// syncLimiterLocked saves a new liveness restart of the pod to disk. It also wakes NextRestarts if there is anything new to report.
func (r *Runner) syncLimiterLocked(pe *podEntry) {
	if !pe.limiter.on {
		return
	}
	if s := pe.machine.Restarts(); s.Last.After(pe.limiter.savedRestart) {
		pe.limiter.savedRestart = s.Last
		r.saveLocked(pe)
		if !pe.limiter.releasedAt.IsZero() && !s.Last.Before(pe.limiter.releasedAt) {
			pe.limiter.releasedAt = time.Time{} // the agent's permission for one restart has been used
		}
	}
	if _, _, changed := pe.restartReport(); changed {
		wake.Notify(r.restartsReady)
	}
}

// restartReport returns what the coordinator's restart limiter needs to know about the pod, and the time of the pod's last
// liveness restart. The third result is true if either has changed since it was last sent. The report's Ago field is not set.
func (pe *podEntry) restartReport() (w spec.RestartReport, last time.Time, changed bool) {
	s := pe.machine.Restarts()
	w = spec.RestartReport{
		UID: pe.ref.UID, Epoch: pe.ref.Epoch, Version: pe.limiter.Version, Allowed: pe.limiter.Allowed, Deferred: !s.DeferredSince.IsZero(),
		Restarted: !s.Last.IsZero(), Live: s.Live && !s.Last.IsZero(),
	}
	return w, s.Last, !pe.limiter.everSent || w != pe.limiter.sent || !s.Last.Equal(pe.limiter.sentRestart)
}

// NextRestarts returns the next reports to send to the coordinator's restart limiter. It waits until some pods' reports have
// changed, and returns only those. With all=true, it immediately returns the reports of all pods that use the limiter. It fails
// only when ctx ends.
func (r *Runner) NextRestarts(ctx context.Context, all bool) ([]spec.RestartReport, error) {
	for {
		if reports := r.takeRestartReports(all); all || len(reports) > 0 {
			return reports, nil
		}
		if !wake.Wait(ctx, r.restartsReady) {
			return nil, ctx.Err()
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
