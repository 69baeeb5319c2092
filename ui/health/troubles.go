package health

import (
	"slices"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/wire"
)

// OfTrouble returns how bad the trouble of a workload was. Since is its start.
func OfTrouble(t *musterv1.Trouble) State {
	s := State{Level: Warning, Word: "Trouble", Reason: t.GetSummary(), Since: t.GetStartTime()}
	isFault := func(c *musterv1.TroubleCause) bool {
		return !slices.Contains([]string{"Drain", "Moved", "Deleted"}, c.GetReason())
	}
	switch {
	case t.GetReadyPods() == 0 && t.GetDesiredPods() > 0:
		s.Level, s.Word = Failing, "Down"
	case len(t.GetCauses()) > 0 && !slices.ContainsFunc(t.GetCauses(), isFault):
		s.Level, s.Word = Neutral, "Planned"
	}
	return s
}

// OfNodeTrouble returns how bad the trouble of a node was. Since is its start. A short silence that
// left the pods ready, as at a takeover or an agent's restart, is no problem.
func OfNodeTrouble(t *musterv1.NodeTrouble) State {
	s := State{Level: Neutral, Word: wire.Text(t.GetVerdict()), Since: t.GetStartTime()}
	switch {
	case t.GetVerdict() == musterv1.NodeVerdict_NODE_VERDICT_LOST, t.GetVerdict() == musterv1.NodeVerdict_NODE_VERDICT_PARTITIONED:
		s.Level = Failing
	case t.GetPodsNotReady():
		s.Level = Warning
	}
	if end := t.GetEndTime(); end != nil {
		s.Reason = "it was not Ready for " + display.Duration(end.AsTime().Sub(s.Since.AsTime()))
	}
	return s
}
