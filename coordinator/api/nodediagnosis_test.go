package api

import (
	"strings"
	"testing"
	"time"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestOnlyPodsThatLeaveDuringACordonMakeItADrain(t *testing.T) {
	for want, during := range map[string]func(*fixture){
		"pod default/a moved to n2": func(w *fixture) { w.movePod("drain") },
		"the node was cordoned for": func(*fixture) { time.Sleep(time.Second) },
	} {
		withNode(t, want, func(w *fixture) {
			w.putPod("", spec.PhaseRunning)
			w.setCordon(true)
			during(w)
			w.setCordon(false)
			w.setCordon(false)
			r, err := w.nodes.GetNodeDiagnosis(w.t.Context(), &musterv1.GetNodeDiagnosisRequest{Name: "n1"})
			if !strings.Contains(r.String(), want) {
				w.t.Errorf("got %v, %v", r, err)
			}
		})
	}
}
