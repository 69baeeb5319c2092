package verdict

import (
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestFailuresFromBeforeTheReturnOfASuspectZoneMakeNoTargetDown(t *testing.T) {
	// breakUplink cuts off zone a for 90 s. The only node of zone b is suspect all the time.
	breakUplink := func(t *testing.T) *world {
		w := newWorld(t, "a", "a", "a", "b")
		w.apply("web", 1)
		w.table.InheritSuspect("n4", 0, w.now)
		w.eachStep = func() { w.table.nodes["n4"].lastDoubt = w.now }
		w.run(time.Minute)
		w.failAll()
		w.setReady("n4", false)
		w.run(90 * time.Second)
		w.want("web", check.Unknown, check.ReasonUnconfirmed)
		return w
	}
	reconnect := func(w *world) {
		w.agents["n4"].Connected = w.now
		w.setReady("n4", true)
	}
	t.Run("the target is healthy", func(t *testing.T) {
		w := breakUplink(t)
		w.fail(nil)
		reconnect(w)
		w.run(time.Minute)
		w.want("web", check.Up, "")
		if got := w.verdicts("web", 0); strings.Contains(got, "Down") {
			t.Errorf("the verdicts were %s", got)
		}
	})
	t.Run("the target still fails", func(t *testing.T) {
		w := breakUplink(t)
		reconnect(w)
		w.run(time.Minute)
		w.want("web", check.Down, check.ReasonTimeout)

		reconnect(w)
		w.run(time.Second)
		w.want("web", check.Down, check.ReasonTimeout)
	})
}

// newWorldWithErroredZone returns a world in which all attempts of n4, the only node of zone b, are
// errored. The attempts of zone a have the outcome that the result points to.
func newWorldWithErroredZone(t *testing.T) (*world, *spec.Outcome) {
	w := newWorld(t, "a", "a", "a", "b")
	inZoneA := spec.OutcomeSuccess
	w.outcome = func(node, _ string) spec.Outcome {
		if node == "n4" {
			return spec.OutcomeErrored
		}
		return inZoneA
	}
	w.apply("web", 1)
	w.run(2 * time.Minute)
	w.want("web", check.Up, "")
	return w, &inZoneA
}

func TestFailuresFromBeforeTheReturnOfAnErroredZoneMakeNoTargetDown(t *testing.T) {
	for afterwards, want := range map[spec.Outcome]bool{spec.OutcomeSuccess: false, spec.OutcomeFailure: true} {
		// The length of the break decides which node makes the first attempt after it.
		for length := 90 * time.Second; length < 150*time.Second; length += 7 * time.Second {
			w, inZoneA := newWorldWithErroredZone(t)
			*inZoneA = spec.OutcomeFailure
			w.setReady("n4", false)
			w.run(length)
			w.want("web", check.Unknown, check.ReasonUnconfirmed)

			*inZoneA = afterwards
			w.now = w.now.Add(time.Second)
			w.agents["n4"].Connected = w.now
			w.setReady("n4", true)
			w.run(2 * time.Minute)
			if got := w.verdicts("web", 0); strings.Contains(got, "Down") != want {
				t.Errorf("a break of %v, and then the outcome %v: the verdicts were %s", length, afterwards, got)
			}
		}
	}
}

func TestErroredNodeThatKeepsReconnectingHidesNoOutage(t *testing.T) {
	w, inZoneA := newWorldWithErroredZone(t)
	w.eachStep = func() {
		w.agents["n4"].Connected = w.now
		w.table.SetNode(w.agents["n4"].Node, w.now)
	}
	*inZoneA = spec.OutcomeFailure
	probe := w.checks["web"].Spec.Probe
	w.run(4*probe.Period + 4*probe.Timeout)
	w.want("web", check.Down, check.ReasonTimeout)
}
