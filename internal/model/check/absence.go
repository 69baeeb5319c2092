package check

import (
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// Absence pauses those targets of a check that their source no longer lists. "muster discover"
// stores it in the annotations spec.AnnotationAbsentUntil and spec.AnnotationAbsentTargets. It is
// independent of the pauses of users and notices.
type Absence struct {
	// Targets are URLs. The absence has no effect if there are none.
	Targets []string
	// Until is the end of the pause, in wall time.
	Until time.Time
}

// ReadAbsence returns the absence in the annotations of a check that has the given targets.
func ReadAbsence(annotations map[string]string, targets []string) Absence {
	meta := spec.Meta{Annotations: annotations}
	until := meta.AnnotatedTime(spec.AnnotationAbsentUntil)
	if until.IsZero() {
		return Absence{}
	}
	if list, isPartial := annotations[spec.AnnotationAbsentTargets]; isPartial {
		return Absence{Targets: strings.Fields(list), Until: until}
	}
	return Absence{Targets: slices.Clone(targets), Until: until}
}

// Write replaces the absence in the annotations of a check that has the given targets. The map must
// not be nil.
func (a Absence) Write(annotations map[string]string, targets []string) {
	delete(annotations, spec.AnnotationAbsentUntil)
	delete(annotations, spec.AnnotationAbsentTargets)
	absent := slices.DeleteFunc(slices.Clone(a.Targets), func(url string) bool { return !slices.Contains(targets, url) })
	if len(absent) == 0 {
		return
	}
	annotations[spec.AnnotationAbsentUntil] = a.Until.UTC().Format(time.RFC3339)
	if len(absent) < len(targets) {
		annotations[spec.AnnotationAbsentTargets] = strings.Join(absent, " ")
	}
}

// WithAbsence returns a copy of the check as it applies to a target that is absent until the given
// time. The copy is paused at least until then, and its pause does not recur. Use the copy only in
// memory, and never store it.
func (c *Check) WithAbsence(until time.Time) *Check {
	paused := c.WithPause(spec.Later(until, c.PausedUntil()), "")
	delete(paused.Annotations, annotationRecurring)
	return paused
}
