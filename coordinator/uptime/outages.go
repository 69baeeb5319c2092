package uptime

import (
	"cmp"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// MaxOutages limits the outages in a Past. MaxOutageText limits the message and the URL of each
// outage, in bytes.
const MaxOutages, MaxOutageText = 50, 160

// FlapWindow is the time within which three outages must begin to share one row of the list of
// outages.
const FlapWindow = 10 * time.Minute

// IsOutage reports whether a transition begins or continues an outage.
func IsOutage(state check.Transition) bool {
	return state.Verdict == check.Down && !state.Paused
}

// Outages returns the outages up to now, oldest first, and the time from which that list is
// complete. That time is zero if no outage was dropped. An outage that still lasts has no EndTime.
func (p *Past) Outages(cal Calendar, now time.Time) (outages []check.Outage, since time.Time) {
	shown := *p
	shown.addOutage(cal, now)
	shown.dropOutage()
	if len(shown.outages) > 0 && outageGoesOn(p.transitions) {
		shown.outages = slices.Clone(shown.outages)
		shown.outages[len(shown.outages)-1].EndTime = time.Time{}
	}
	return shown.outages, shown.outagesSince
}

// OutageStarts returns each time at which a row of Outages can begin, until the Past changes. The
// outage that lasts may share a row now, and get its own later.
func (p *Past) OutageStarts() (starts []time.Time) {
	for _, outage := range p.outages {
		starts = append(starts, outage.StartTime)
	}
	if state := p.Current(); IsOutage(state) {
		starts = append(starts, state.Time)
	}
	return starts
}

// addOutage adds the time from the last transition until end to the outages. It does nothing unless
// the target was Down in that time.
func (p *Past) addOutage(cal Calendar, end time.Time) {
	state := p.Current()
	if !IsOutage(state) {
		return
	}
	down, _ := measure(cal.Gaps, state, state.Time, end)
	next := check.Outage{
		StartTime: state.Time, EndTime: end, Duration: down, Count: 1,
		Reason: state.Reason, Message: excerpt.Truncate(state.Message, MaxOutageText),
	}
	if len(p.outages) > 0 && continuesOutage(p.transitions) {
		// A pause or the verdict Unknown has only interrupted the previous outage.
		next.Count = 0
		p.outages = AppendOutage(p.outages, next)
		return
	}
	// A new outage joins no row of a past month, because that would change the month's report.
	monthStart := check.MonthOf(end).Start()
	past := len(p.outages)
	for past > 0 && !p.outages[past-1].StartTime.Before(monthStart) {
		past--
	}
	p.outages = slices.Concat(p.outages[:past], AppendOutage(p.outages[past:], next))
}

// AppendOutage returns a new list that ends with next. Short outages in quick succession are merged
// into one row. next.Count is 1, or 0 if next is a further part of the last row.
func AppendOutage(earlier []check.Outage, next check.Outage) []check.Outage {
	outages := append(slices.Clip(earlier), next)
	last := len(outages) - 1
	first := last
	firstOfNewURL := last > 0 && outages[last-1].PreviousTarget != ""
	// The rows from first to last are merged into one.
	switch {
	case last > 0 && next.Count == 0:
		first--
	case next.Duration >= FlapWindow || firstOfNewURL:
		// A long outage gets its own row, and so does the first one of a new URL.
	case last > 0 && outages[last-1].Count > 1 && next.StartTime.Sub(outages[last-1].EndTime) < FlapWindow:
		// The previous row is a series of short outages, and this one continues it.
		first--
	case last >= 2 && outages[last-2].PreviousTarget == "" && next.StartTime.Sub(outages[last-2].StartTime) < FlapWindow:
		// This is the third outage within FlapWindow, so the three begin a series.
		first -= 2
	}
	for _, part := range outages[first+1:] {
		if part.Count > 0 && part.Duration > outages[first].Duration {
			outages[first].Reason, outages[first].Message = part.Reason, part.Message
		}
		outages[first].EndTime = part.EndTime
		outages[first].Duration += part.Duration
		outages[first].Count += part.Count
	}
	return outages[:first+1]
}

// subtractOutage is the reverse of addOutage. Rows that were merged stay one row.
func (p *Past) subtractOutage(cal Calendar, end time.Time) {
	state := p.Current()
	last := len(p.outages) - 1
	if !IsOutage(state) || last < 0 {
		return
	}
	row := p.outages[last]
	p.outages = p.outages[:last]
	down, _ := measure(cal.Gaps, state, state.Time, end)
	row.Duration -= down
	if !continuesOutage(p.transitions) {
		row.Count--
	}
	// The row now ends with the previous state that was an outage.
	row.EndTime = state.Time
	for i, earlier := range p.transitions[:len(p.transitions)-1] {
		if IsOutage(earlier) {
			row.EndTime = p.transitions[i+1].Time
		}
	}
	hasEarlierPart := row.Count > 0 && !row.EndTime.Before(row.StartTime)
	if hasEarlierPart || row.Duration > 0 {
		row.Count = max(1, row.Count)
		row.EndTime = spec.Later(row.EndTime, row.StartTime.Add(row.Duration))
		p.outages = append(slices.Clip(p.outages), row)
	}
}

// restoreOutageTexts completes the rows that a correction has built again. An old transition has no
// message and no URL, so these come from the rows before the correction.
func (p *Past) restoreOutageTexts(before []check.Outage) {
	p.outages = slices.Clone(p.outages)
	for i := range p.outages {
		row := &p.outages[i]
		var source check.Outage
		for _, old := range before {
			if !old.StartTime.After(row.StartTime) && !old.EndTime.Before(row.StartTime) {
				source = old
			}
		}
		row.PreviousTarget = cmp.Or(row.PreviousTarget, source.PreviousTarget)
		if row.Reason == source.Reason {
			row.Message = cmp.Or(row.Message, source.Message)
		}
	}
}

// dropOutage removes the oldest outage from a Past that has more than MaxOutages, and returns it.
func (p *Past) dropOutage() (oldest check.Outage, dropped bool) {
	if len(p.outages) <= MaxOutages {
		return oldest, false
	}
	oldest = p.outages[0]
	p.outages, p.outagesSince = p.outages[1:], oldest.EndTime
	return oldest, true
}

// continuesOutage reports whether only pauses and the verdict Unknown are between the last
// transition and an earlier outage.
func continuesOutage(transitions []check.Transition) bool {
	for _, earlier := range slices.Backward(transitions[:len(transitions)-1]) {
		if IsOutage(earlier) || IsUp(earlier.Verdict) || earlier.URLChanged {
			return IsOutage(earlier)
		}
	}
	return false
}

// outageGoesOn reports whether the target is still Down in its last outage. A pause does not end
// that outage, although its time does not count. There must be at least one transition.
func outageGoesOn(transitions []check.Transition) bool {
	state := transitions[len(transitions)-1]
	if state.Verdict != check.Down {
		return false
	}
	return !state.Paused || continuesOutage(transitions)
}

// ShownSince returns when the current verdict began, for users. Frequent maintenance windows can
// push the start of a long outage out of the transitions. The list of outages still has that start.
func (p *Past) ShownSince() time.Time {
	since := p.VerdictSince()
	outages := p.outages
	if p.Current().Verdict != check.Down || len(outages) == 0 {
		return since
	}
	last := outages[len(outages)-1]
	mayBeEarlier := !since.After(p.transitions[0].Time)
	if mayBeEarlier && last.Count == 1 && last.EndTime.After(since) {
		return spec.Earlier(since, last.StartTime)
	}
	return since
}
