package session

import (
	"slices"

	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// waitingReport reports the probe verdicts on one ResumeLease stream, so that they don't wait for
// the agent's turn.
//
// A new leader has most verdicts from the store. So the agent sends only digests, until the leader
// has compared them. It then sends the states that differ, and each later change. An older leader
// ignores the digests, and gets all verdicts in the next session.
type waitingReport struct {
	results *Results
	probes  Probes
	// epochs has the epoch of each assigned pod, by UID.
	epochs map[string]int64
	// compared is true once the leader has accepted the digests.
	compared bool
	// reported is true once the leader has had the current verdicts of all probes.
	reported bool
	// differing has the probes whose states the leader lacks, until next has queued them.
	differing map[spec.ProbeID]bool

	// These fields describe the last request. digests has the probe of each digest, and taken has
	// the states from the queue.
	digests map[uint64]spec.ProbeID
	taken   []spec.ProbeState
	more    bool
}

// next returns the report for the next request, or nil. The caller must then call answered.
func (w *waitingReport) next() *agentv1.VerdictReport {
	if w.compared {
		return w.nextChanges()
	}
	states := w.probes.States()
	if len(states) > wire.MaxReportDigests {
		return nil
	}
	report := &agentv1.VerdictReport{}
	w.digests = make(map[uint64]spec.ProbeID, len(states))
	for i := range states {
		s := &states[i]
		if epoch, assigned := w.epochs[s.ID.PodUID]; assigned {
			digest := wire.NamedVerdictDigest(s, epoch)
			w.digests[digest] = s.ID
			report.Digests = append(report.Digests, digest)
		}
	}
	return report
}

func (w *waitingReport) nextChanges() *agentv1.VerdictReport {
	if len(w.differing) > 0 {
		w.results.resync(func() []spec.ProbeState {
			return slices.DeleteFunc(slices.Clone(w.probes.States()), func(s spec.ProbeState) bool { return !w.differing[s.ID] })
		})
		w.differing = nil
	}
	w.taken, w.more = w.results.takeVerdicts(wire.MaxReportChanges)
	if len(w.taken) == 0 && w.reported {
		return nil
	}
	report := &agentv1.VerdictReport{More: w.more}
	for i := range w.taken {
		s := &w.taken[i]
		if epoch, assigned := w.epochs[s.ID.PodUID]; assigned {
			report.Changes = append(report.Changes, wire.NamedProbeChangeToProto(s, epoch))
		}
	}
	return report
}

// answered handles the leader's receipt for the last request. It is nil if the leader has not
// accepted a report, or has not responded.
func (w *waitingReport) answered(receipt *agentv1.VerdictReceipt) {
	switch {
	case receipt == nil:
		w.results.putBack(w.taken)
	case w.compared:
		w.reported = w.reported || !w.more
	default:
		w.compared = true
		w.reported = len(receipt.GetUnknownDigests()) == 0
		w.differing = map[spec.ProbeID]bool{}
		for _, digest := range receipt.GetUnknownDigests() {
			w.differing[w.digests[digest]] = true
		}
	}
	w.digests = nil
	w.taken = nil
}
