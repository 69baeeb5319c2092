package checks

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// window is a period in which a notice (a maintenance or an incident) is active. It is the current
// period, or the next one if the notice is not active now.
type window struct {
	notice *check.Notice
	check.NoticeStatus
}

// nextChange returns when the window opens or closes, or zero if it stays open.
func (w window) nextChange() time.Time {
	if w.Active {
		return w.EndTime
	}
	return w.StartTime
}

// calendar caches the windows of all notices. Schedules and selectors are evaluated only when a
// window or a check changes.
type calendar struct {
	// windows is sorted by the start.
	windows []window
	// updated is the time of the last update. expires is when the next window opens or closes. Both
	// use the wall clock.
	updated, expires time.Time
}

// due reports whether a window may have opened or closed since the last update.
func (c *calendar) due(now time.Time) bool { return now.Before(c.updated) || !now.Before(c.expires) }

// update reads the notices, and returns those whose window has changed.
func (c *calendar) update(view *store.View, now time.Time) (changed []*check.Notice) {
	old := map[*check.Notice]window{}
	for _, w := range c.windows {
		old[w.notice] = w
	}
	// Notice.Window looks only five years ahead, so compute the windows again after a year at the
	// latest.
	next := calendar{updated: now.Round(0), expires: now.AddDate(1, 0, 0)}
	for notice := range store.AllOf[*check.Notice](view, store.Notices) {
		w := old[notice]
		if now.Before(c.updated) || !now.Before(w.nextChange()) {
			w = window{notice, notice.Status(now)}
		}
		if w.StartTime.IsZero() { // the notice has no further window
			continue
		}
		if w != old[notice] {
			changed = append(changed, notice)
		}
		delete(old, notice)
		next.windows = append(next.windows, w)
		if change := w.nextChange(); !change.IsZero() {
			next.expires = spec.Earlier(next.expires, change)
		}
	}
	slices.SortFunc(next.windows, func(a, b window) int {
		return cmp.Or(a.StartTime.Compare(b.StartTime), cmp.Compare(a.notice.Name, b.notice.Name))
	})
	*c = next
	return slices.AppendSeq(changed, maps.Keys(old))
}

// pause returns the check with the time until which it is really paused. A check can be paused by a
// user, and by the open maintenance windows that select it. A future window extends the pause if it
// opens no later than the end of the pause.
func (c *calendar) pause(chk *check.Check) *check.Check {
	until, by := chk.PausedUntil(), ""
	onlyRecurring := !until.After(c.updated)
	for _, w := range c.windows {
		opensAfterPause := !w.Active && w.StartTime.After(until)
		if w.notice.Spec.Type != check.NoticeMaintenance || opensAfterPause || !w.notice.Selects(chk) {
			continue
		}
		if w.Active && by == "" {
			by = w.notice.Name
		}
		if w.Active && w.notice.Spec.Schedule == "" {
			onlyRecurring = false
		}
		until = spec.Later(until, w.EndTime)
	}
	if until.IsZero() {
		return chk
	}
	if onlyRecurring {
		return chk.WithRecurringPause(until, by)
	}
	return chk.WithPause(until, by)
}
