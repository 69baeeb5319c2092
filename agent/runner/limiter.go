package runner

import (
	"context"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/pod"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

// limiterState is one pod's state in the restart limiter, which keeps liveness probes from
// restarting too many pods of a Deployment at once. It records whether the coordinator allows the
// pod to restart. It also keeps the agent's last report to the coordinator.
type limiterState struct {
	spec.RestartPermit
	on bool
	// releasedAt is when the agent allowed this pod to restart once, because no coordinator was
	// connected. It is zero if the pod has no such permission, or has already used it.
	releasedAt time.Time
	// sent is the last report that was sent to the coordinator. It is valid only if everSent is
	// true.
	sent spec.RestartReport
	// sentRestart is the time of the last restart that was reported to the coordinator.
	sentRestart time.Time
	everSent    bool
	// savedRestart is the time of the last restart that was saved to disk.
	savedRestart time.Time
}

// limiterRecord is the part of limiterState that is saved to disk. It keeps the restart limiter
// enabled if the agent restarts while the coordinator is unreachable. A pod's permission to restart
// is deliberately not saved.
type limiterRecord struct {
	ReleaseAfter time.Duration `json:"ReleaseAfter"`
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
		g.on = true
		g.ReleaseAfter = k.ReleaseAfter
	}
}

// enable turns the restart limiter on or off for the pod. Permission to restart arrives separately,
// through SetRestartPermits.
func (g *limiterState) enable(on bool) {
	switch {
	case !on:
		*g = limiterState{}
	case !g.on:
		g.on = true
		g.ReleaseAfter = spec.DefaultRestartLimit().ReleaseAfter
	}
}

// SetRestartPermits applies the coordinator's decisions about which pods may restart after a
// liveness failure. Pods that are not in the list may restart without limit.
func (r *Runner) SetRestartPermits(all []spec.RestartPermit) {
	r.mu.Lock()
	defer r.mu.Unlock()
	by := make(map[container.PodRef]*spec.RestartPermit, len(all))
	for i := range all {
		by[container.PodRef{UID: all[i].UID, Epoch: all[i].Epoch}] = &all[i]
	}
	for ref, pe := range r.pods {
		if pe.machine == nil {
			continue
		}
		g := by[ref]
		was := pe.limiter
		pe.limiter.enable(g != nil)
		if g != nil {
			pe.limiter.RestartPermit = *g
			pe.limiter.releasedAt = time.Time{}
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

// Disconnected records that the connection to the coordinator has ended. Pods that already have
// permission to restart after a liveness failure keep it. Until the next connection, the Runner
// itself gives that permission to other waiting pods, at a slow rate.
func (r *Runner) Disconnected() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.disconnectedAt.IsZero() {
		r.disconnectedAt = time.Now()
	}
}

// releaseDeferredLocked handles the pods that have failed a liveness probe and wait for the
// coordinator's permission to restart. While no coordinator is connected, it gives that permission
// itself. It allows one restart per Deployment in each ReleaseAfter interval, and chooses the pod
// that has waited longest.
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
		since := pe.machine.Restarts().DeferredSince
		first := longest[pe.pod.Owner.UID]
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
		pe.limiter.releasedAt = now
		r.releasedAt[owner] = now
		r.deps.Log.Warn("deferred restart released without a coordinator", "pod", pe.pod.Key().String(), "epoch", pe.ref.Epoch)
		r.syncLocked(pe)
	}
}

// syncLimiterLocked saves the pod's state to disk if a liveness probe has caused a new restart. If
// there is anything new to report to the coordinator, it wakes the caller of NextRestarts.
func (r *Runner) syncLimiterLocked(pe *podEntry) {
	if !pe.limiter.on {
		return
	}
	if s := pe.machine.Restarts(); s.Last.After(pe.limiter.savedRestart) {
		pe.limiter.savedRestart = s.Last
		r.saveLocked(pe)
		if !pe.limiter.releasedAt.IsZero() && !s.Last.Before(pe.limiter.releasedAt) {
			pe.limiter.releasedAt = time.Time{} // the pod has used the one restart that the agent allowed without a coordinator
		}
	}
	if _, _, changed := pe.restartReport(); changed {
		wake.Notify(r.restartsReady)
	}
}

// restartReport builds the pod's report for the coordinator's restart limiter. It leaves the
// report's field Ago unset.
// Instead, the second result is the time of the last restart after a liveness failure. The third
// result is true if the report or that time has not been sent to the coordinator yet.
func (pe *podEntry) restartReport() (w spec.RestartReport, last time.Time, changed bool) {
	s := pe.machine.Restarts()
	w = spec.RestartReport{
		UID: pe.ref.UID, Epoch: pe.ref.Epoch, Version: pe.limiter.Version, Allowed: pe.limiter.Allowed, Deferred: !s.DeferredSince.IsZero(),
		Restarted: !s.Last.IsZero(), Live: s.Live && !s.Last.IsZero(),
	}
	return w, s.Last, !pe.limiter.everSent || w != pe.limiter.sent || !s.Last.Equal(pe.limiter.sentRestart)
}

// NextRestarts waits until the RestartReport of any pod changes, and returns the changed reports.
// The caller sends them to the coordinator's restart limiter. With all=true, NextRestarts
// immediately returns a report for every pod that uses the limiter. It fails only when ctx ends.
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
		pe.limiter.sent = w
		pe.limiter.sentRestart = last
		pe.limiter.everSent = true
		if w.Restarted {
			w.Ago = max(0, now.Sub(last))
		}
		reports = append(reports, w)
	}
	return reports
}
