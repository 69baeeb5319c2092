package checks

import (
	"context"
	"errors"
	"maps"
	"slices"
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
	// changed has the targets that have changed since the last call of Next. It is nil if the
	// reader has fallen too far behind. Checks.mu guards it.
	changed map[verdict.TargetID]bool
}

// Watch returns a Watch of the checks whose names match, and their current targets. match must be
// quick. Close the Watch after use.
func (c *Checks) Watch(match func(spec.ObjectName) bool) (watch *Watch, current []verdict.TargetID) {
	watch = &Watch{checks: c, match: match, woken: make(chan struct{}, 1), changed: map[verdict.TargetID]bool{}}
	c.Do(func(table *verdict.Table, _ time.Time) {
		c.watches[watch] = true
		current = table.IDs(match)
	})
	return watch, current
}

func (w *Watch) add(id verdict.TargetID) {
	if w.changed == nil || !w.match(id.Check) {
		return
	}
	w.changed[id] = true
	if len(w.changed) > 2*check.MaxClusterTargets {
		w.changed = nil
	}
	wake.Notify(w.woken)
}

// Next waits for changed targets and returns them. It fails with ErrTooSlow, or when ctx ends.
func (w *Watch) Next(ctx context.Context) ([]verdict.TargetID, error) {
	if !wake.Wait(ctx, w.woken) {
		return nil, ctx.Err()
	}
	w.checks.mu.Lock()
	defer w.checks.mu.Unlock()
	changed := w.changed
	if changed == nil {
		return nil, ErrTooSlow
	}
	w.changed = map[verdict.TargetID]bool{}
	return slices.Collect(maps.Keys(changed)), nil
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
