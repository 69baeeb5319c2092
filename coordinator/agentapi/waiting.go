package agentapi

import (
	"fmt"
	"slices"

	"github.com/musterhq/muster/coordinator/podresults/probes"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/model/wire"
)

// waitingAgent is an agent that waits for its turn on one ResumeLease stream.
//
// A new leader has the stored verdicts of all probes, but they are stale. A waiting agent confirms
// them with digests. It then sends the states that differ, and each later change.
type waitingAgent struct {
	node string
	// compared is true once the leader has accepted the agent's digests. Only the stream's handler
	// uses it.
	compared bool
	// reported is true once the leader has had the current verdicts of all the agent's probes.
	// Sessions.mu guards it.
	reported bool
}

// acceptVerdicts handles the report of a waiting agent. It returns nil if there is no report, or if
// the agent must send it again.
func (d *Dispatch) acceptVerdicts(w *waitingAgent, report *agentv1.VerdictReport) *agentv1.VerdictReceipt {
	// Run holds d.mu while it builds the indexes, and the renewal of the lease must not wait for
	// that.
	if report == nil || !d.turns.indexed.Load() {
		return nil
	}
	digests, changes := len(report.GetDigests()), len(report.GetChanges())
	if digests > wire.MaxReportDigests || changes > wire.MaxReportChanges {
		d.logInvalidFrom(w.node, "verdicts",
			fmt.Errorf("%d digests and %d changes, at most %d and %d", digests, changes, wire.MaxReportDigests, wire.MaxReportChanges))
		return nil
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	// The messages of two streams can overtake each other, and an old verdict must not replace a
	// newer one. So only one stream of a node counts: its session if it has one, and otherwise the
	// stream that has sent its digests last.
	replaced := w.compared && d.waiting[w.node] != w
	if replaced || d.sessions[w.node] != nil {
		return nil
	}
	receipt := &agentv1.VerdictReceipt{}
	if w.compared {
		d.setVerdicts(w.node, report.GetChanges())
	} else {
		w.compared = true
		d.waiting[w.node] = w
		known := d.deps.Probes.NamedDigests(d.podsOnLocked(w.node))
		receipt.UnknownDigests = slices.DeleteFunc(report.GetDigests(), func(digest uint64) bool {
			_, found := slices.BinarySearch(known, digest)
			return found
		})
	}
	if !w.reported {
		w.reported = len(receipt.GetUnknownDigests()) == 0 && !report.GetMore()
		d.updateStaleLocked(w.node)
	}
	return receipt
}

// setVerdicts records the states that a node has sent. It ignores those of other nodes' pods and of
// ended bindings.
func (d *Dispatch) setVerdicts(node string, changes []*agentv1.NamedProbeChange) {
	for _, pb := range changes {
		state, epoch, err := wire.NamedProbeChangeFromProto(pb)
		if err != nil {
			d.logInvalidFrom(node, "verdicts", err)
			continue
		}
		d.deps.Probes.SetVerdict(d.deps.Probes.HandleOn(node, probes.Key{ProbeID: state.ID, Epoch: epoch}), &state)
	}
}

// endWait makes the node's verdicts stale, unless a session or a later stream has replaced w.
func (d *Dispatch) endWait(w *waitingAgent) {
	if !w.compared {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.waiting[w.node] == w {
		delete(d.waiting, w.node)
		d.updateStaleLocked(w.node)
	}
}
