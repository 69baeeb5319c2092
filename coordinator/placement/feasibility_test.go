package placement

import (
	"testing"

	"pgregory.net/rapid"
)

func TestFeasiblePodCanBePlaced(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		nodes, pods := drawInterPod(t, rapid.Bool().Draw(t, "eases"))
		s := NewFeasibility(nodes)
		for i := range min(10, len(pods)) {
			if r := Place(nodes, pods[i:i+1])[0]; r.Node == "" && s.Fits(&pods[i]) {
				t.Fatalf("Fits = true, but Place returned %+v", r)
			}
		}
	})
}

func TestFeasibilityIsExactWithoutInterPodRules(t *testing.T) {
	fitted := 0
	property := func(t *rapid.T) {
		nodes, pods := draw(t)
		s := NewFeasibility(nodes)
		for i := range min(10, len(pods)) {
			p := pods[i]
			r := Place(nodes, []Pod{p})[0]
			if got := s.Fits(&p); got != (r.Node != "") {
				t.Fatalf("Fits = %v, but Place returned %+v", got, r)
			} else if got {
				fitted++
			}
		}
	}
	// With -short, a run has only 20 cases, and it may be that no pod fits in any of them. So
	// repeat the run until one has fitted.
	for range 20 {
		rapid.Check(t, property)
		if fitted > 0 {
			break
		}
	}
	if fitted == 0 {
		t.Error("no pod fits anywhere")
	}
}
