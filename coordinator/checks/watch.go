package checks

import (
	"context"
	"errors"
	"maps"
	"time"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

// maxTail limits the probe attempts that are buffered for one caller of Tail.
const maxTail = 2000

// ErrTooSlow means that a Watch has fallen behind by more targets than a cluster can have.
var ErrTooSlow = errors.New("the watch has fallen behind")

// Watch collects the targets that were added or removed, or whose verdict, reason or votes changed.
// It keeps only their IDs, so a slow reader skips states instead of delaying others.
type Watch struct {
	checks *Checks
	match  func(spec.ObjectName) bool
	woken  chan struct{}
	// changed is the result of the next call of Take. It is nil if the
	// reader has fallen too far behind. Checks.mu guards it.
	changed map[verdict.TargetID]time.Time
}

// Watch returns a Watch of the checks whose names match. match must be quick. Read the current
// targets after this call, and close the Watch after use.
func (c *Checks) Watch(match func(spec.ObjectName) bool) *Watch {
	watch := &Watch{checks: c, match: match, woken: make(chan struct{}, 1), changed: map[verdict.TargetID]time.Time{}}
	c.Do(func(*verdict.Table, time.Time) { c.watches[watch] = true })
	return watch
}

func (w *Watch) add(id verdict.TargetID) {
	if w.changed == nil || !w.match(id.Check) {
		return
	}
	w.changed[id] = time.Now()
	if len(w.changed) > 2*check.MaxClusterTargets {
		w.changed = nil
	}
	wake.Notify(w.woken)
}

// Next waits for a change, and then calls Take. It also fails when ctx ends.
func (w *Watch) Next(ctx context.Context) (map[verdict.TargetID]time.Time, error) {
	if !wake.Wait(ctx, w.woken) {
		return nil, ctx.Err()
	}
	return w.Take()
}

// Take returns the targets that have changed since its last call, each with the time.Now of its
// last change. It fails with ErrTooSlow.
func (w *Watch) Take() (map[verdict.TargetID]time.Time, error) {
	w.checks.mu.Lock()
	defer w.checks.mu.Unlock()
	changed := w.changed
	if changed == nil {
		return nil, ErrTooSlow
	}
	w.changed = map[verdict.TargetID]time.Time{}
	return changed, nil
}

// Close ends the Watch.
func (w *Watch) Close() {
	w.checks.mu.Lock()
	defer w.checks.mu.Unlock()
	delete(w.checks.watches, w)
}

// reportChanges informs Deps.Changed and the watches of checks, until ctx ends.
func (c *Checks) reportChanges(ctx context.Context) {
	for {
		if !wake.Wait(ctx, c.transitioned) {
			return
		}
		c.mu.Lock()
		changed := c.unreported
		c.unreported = map[spec.ObjectName]bool{}
		c.mu.Unlock()
		c.deps.Changed(changed)
		// Notify the watchers of these checks now. A store write would notify them too, but the
		// write for a flapping target is delayed by up to flapPause.
		c.deps.Cache.Touch(store.Checks, maps.Keys(changed))
	}
}

// Tail passes each new attempt at the selected targets to send, until ctx ends or send fails; see
// verdict.TargetID.Selects. If send is slow, attempts are dropped and counted.
func (c *Checks) Tail(ctx context.Context, id verdict.TargetID, send func(results []check.Result, dropped uint64) error) error {
	return c.live.Follow(ctx, maxTail, id.Selects, func(results []check.Result, dropped uint64) error {
		if len(results) == 0 {
			return nil
		}
		return send(results, dropped)
	})
}
