package verdict

import (
	"slices"
	"time"

	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// maxOutages limits the outages in a record. maxOutageText limits the message and the URL of each outage, in bytes.
const maxOutages, maxOutageText = 50, 160

// flapWindow is the time within which three outages must begin to share one row of the list of outages.
const flapWindow = 10 * time.Minute

// isOutage reports whether a transition begins or continues an outage.
func isOutage(state check.Transition) bool {
	return state.Verdict == check.Down && !state.Paused
}

// addOutage adds the time from the last transition until end to the record's outages. It does nothing unless the target was Down in that
// time. The short outages of a flapping target are merged into one row. addOutage copies the record's slice, because readers share it.
func addOutage(record *check.TargetRecord, transitions []check.Transition, end time.Time, gaps []Gap) {
	if len(transitions) == 0 || !isOutage(transitions[len(transitions)-1]) {
		return
	}
	state := transitions[len(transitions)-1]
	down, _ := measure(gaps, state, state.Time, end)
	outages := append(slices.Clip(record.Outages), check.Outage{
		StartTime: state.Time, EndTime: end, Duration: down, Count: 1,
		Reason: state.Reason, Message: excerpt.Truncate(state.Message, maxOutageText),
	})
	last := len(outages) - 1
	first := last
	firstOfNewURL := last > 0 && outages[last-1].PreviousTarget != ""
	// The rows from first to last are merged into one.
	switch {
	case last > 0 && continuesOutage(transitions):
		// A pause or the verdict Unknown has only interrupted the previous outage.
		outages[last].Count = 0
		first--
	case down >= flapWindow || firstOfNewURL:
		// A long outage gets its own row, and so does the first one of a new URL.
	case last > 0 && outages[last-1].Count > 1 && state.Time.Sub(outages[last-1].EndTime) < flapWindow:
		// The previous row is a series of short outages, and this one continues it.
		first--
	case last >= 2 && outages[last-2].PreviousTarget == "" && state.Time.Sub(outages[last-2].StartTime) < flapWindow:
		// This is the third outage within flapWindow, so the three begin a series.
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
	record.Outages = outages[:first+1]
}

// dropOutage removes the oldest outage from a record that has more than maxOutages, and returns it.
func dropOutage(record *check.TargetRecord) (oldest check.Outage, dropped bool) {
	if len(record.Outages) <= maxOutages {
		return oldest, false
	}
	oldest = record.Outages[0]
	record.Outages, record.OutagesSince = record.Outages[1:], oldest.EndTime
	return oldest, true
}

// continuesOutage reports whether only pauses and the verdict Unknown are between the last transition and an earlier outage.
func continuesOutage(transitions []check.Transition) bool {
	for _, earlier := range slices.Backward(transitions[:len(transitions)-1]) {
		if isOutage(earlier) || up(earlier.Verdict) || earlier.URLChanged {
			return isOutage(earlier)
		}
	}
	return false
}

// outageGoesOn reports whether the target is still Down in its last outage. A pause does not end that outage, although its time does not
// count. There must be at least one transition.
func outageGoesOn(transitions []check.Transition) bool {
	state := transitions[len(transitions)-1]
	if state.Verdict != check.Down {
		return false
	}
	return !state.Paused || continuesOutage(transitions)
}

// shownSince returns when the current verdict began, for users. Frequent maintenance windows can push the start of a long outage out of
// the transitions. The list of outages still has that start.
func (t *targetState) shownSince() time.Time {
	since := t.verdictSince()
	outages := t.record.Outages
	if t.current().Verdict != check.Down || len(outages) == 0 {
		return since
	}
	last := outages[len(outages)-1]
	mayBeEarlier := !since.After(t.record.Transitions[0].Time)
	if mayBeEarlier && last.Count == 1 && last.EndTime.After(since) {
		return spec.Earlier(since, last.StartTime)
	}
	return since
}
