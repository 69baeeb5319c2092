package leader

import (
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

func TestShutdownMovesOnlyStoppedPodsThatFitElsewhere(t *testing.T) {
	lead(t, 2, func(w *world) {
		info := func(node string, maxPods int32, shuttingDown bool) {
			w.put(infoKey(node), &spec.NodeInfo{GuardAddress: node, MaxPods: maxPods, Images: "ignore", ShuttingDown: shuttingDown})
			time.Sleep(time.Second)
		}
		report := func(name string, sandbox spec.ConditionStatus, stopped bool) {
			conditions := []spec.Condition{{Type: spec.ConditionPodReadyToStart, Status: sandbox}}
			w.report(name, stopped, spec.PodStatus{Phase: spec.PhaseRunning, Conditions: conditions})
		}
		classes := map[string]spec.FailoverClass{"a-runs": spec.Fast, "b-stays": spec.Stay, "c-moves": spec.Fenced, "d-no-room": spec.Fenced}
		mustStop := func(when, want string) {
			t.Helper()
			for name := range classes {
				if p := w.getPod(name); p.Node() != "n0" || (p.Stop != nil) != (name == want) {
					t.Fatalf("%s: %s is on %q with the stop request %v", when, name, p.Node(), p.Stop)
				}
			}
		}
		info("n1", 1, true)
		for name, class := range classes {
			w.pod(name, class)
			report(name, spec.ConditionFalse, false)
		}
		report("a-runs", spec.ConditionTrue, false)
		info("n0", 10, true)
		mustStop("while both nodes shut down", "")
		info("n1", 1, false)
		moves := "c-moves"
		if w.getPod(moves).Stop == nil { // either of the two fenced pods may get the room
			moves = "d-no-room"
		}
		mustStop("with room for one pod", moves)
		report(moves, spec.ConditionFalse, true)
		time.Sleep(time.Second)
		if got := w.getPod(moves).Node(); got != "n1" {
			t.Errorf("%s is on %q after its stop, want n1", moves, got)
		}
		delete(classes, moves)
		mustStop("after the move", "")
	})
}
