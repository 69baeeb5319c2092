package verdict

import (
	"slices"
	"time"

	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/check"
)

// maxOutages limits the outages of a record, and maxOutageText the bytes of their messages and URLs.
const maxOutages, maxOutageText = 50, 160

// isOutage reports whether a transition begins or continues an outage.
func isOutage(state check.Transition) bool {
	return state.Verdict == check.Down && !state.Paused
}

// addOutage adds an outage that lasts from the last transition until end. It does nothing if that transition is no outage. It merges
// the outages of a flapping target. It replaces the record's slice, because readers share it.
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
	switch {
	case last > 0 && continuesOutage(transitions):
		outages[last].Count = 0
		first--
	case down >= flapWindow || last > 0 && outages[last-1].PreviousTarget != "":
		// A long outage gets its own row, and so does the first one of a new URL.
	case last > 0 && outages[last-1].Count > 1 && state.Time.Sub(outages[last-1].EndTime) < flapWindow:
		first--
	case last >= 2 && outages[last-2].PreviousTarget == "" && state.Time.Sub(outages[last-2].StartTime) < flapWindow:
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
	if first == maxOutages {
		record.OutagesSince = outages[0].EndTime
		record.Outages = record.Outages[1:]
	}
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

// upgrade completes a record of a build that kept no outages.
func upgrade(record *check.TargetRecord, gaps []Gap) {
	if len(record.Outages) > 0 || !record.TransitionsSince.IsZero() {
		return
	}
	if len(record.Transitions) == maxTransitions && record.Slot == 0 { // that build may have dropped transitions
		record.TransitionsSince = record.Transitions[0].Time
		record.OutagesSince = record.TransitionsSince
	}
	for i, next := range record.Transitions {
		addOutage(record, record.Transitions[:i], next.Time, gaps)
	}
}
