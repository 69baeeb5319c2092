package paths

import "github.com/musterhq/muster/internal/model/check"

// MoveTimes moves all times in the Tracker and in the evidence of all votes, after a step of the
// clock.
func (t *Tracker) MoveTimes(move check.Move, evidence []*Evidence) {
	// Votes share their traces with each other and with the Tracker, and each trace must move only
	// once.
	traces := map[*trace]bool{}
	for _, recent := range t.recent {
		for _, trace := range recent {
			traces[trace] = true
		}
	}
	for _, e := range evidence {
		if e.trace != nil {
			traces[e.trace] = true
			e.path = move.Path(e.path)
		}
	}
	for trace := range traces {
		trace.started = move(trace.started)
		trace.path = move.Path(trace.path)
	}
}
