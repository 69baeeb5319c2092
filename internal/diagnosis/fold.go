package diagnosis

import (
	"fmt"

	"github.com/musterhq/muster/internal/model/spec"
)

// fold replaces each run of equal steps by one step, whose text ends with their number.
func fold(steps []Step) (folded []Step) {
	for _, step := range steps {
		previous := len(folded) - 1
		// A probe goes on failing after it has changed the state. That is still one run.
		if step.Kind == Attempt && previous > 0 && folded[previous].Kind == State {
			previous--
		}
		if previous < 0 || !step.repeats(&folded[previous]) {
			folded = append(folded, step)
			continue
		}
		run := &folded[previous]
		step.Repeats = run.Repeats + 1
		step.span = step.Time.Sub(run.Time)
		step.Time = run.Time
		*run = step
	}
	for i := range folded {
		switch step := &folded[i]; {
		case step.span > 0:
			step.Text += fmt.Sprintf(" [%d times in %s]", step.Repeats+1, durationText(step.span))
		case step.Repeats > 0:
			step.Text += fmt.Sprintf(" [%d times]", step.Repeats+1)
		}
	}
	return folded
}

// repeats reports whether s adds nothing to an earlier step. Attempts may differ in their durations
// and in the bodies of their responses, which often contain a time.
func (s *Step) repeats(earlier *Step) bool {
	if s.Kind != earlier.Kind || s.Container != earlier.Container {
		return false
	}
	if s.Kind != Attempt {
		return s.Text == earlier.Text
	}
	a, b := s.Attempt, earlier.Attempt
	sameMessage := a.Outcome == spec.OutcomeSuccess || a.Output == b.Output
	return a.ID.Kind == b.ID.Kind && a.Outcome == b.Outcome && sameMessage
}
