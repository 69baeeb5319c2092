package verdict

import (
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// absence is a check.Absence, prepared for lookups. Its zero value pauses no target.
type absence struct {
	urls  map[string]bool
	until time.Time
	// paused is the check as the alert rules see it for an absent target.
	paused *check.Check
}

func absenceOf(c *check.Check) absence {
	stored := check.ReadAbsence(c.Annotations, c.Spec.Targets)
	if len(stored.Targets) == 0 {
		return absence{}
	}
	a := absence{urls: map[string]bool{}, until: stored.Until, paused: c.WithAbsence(stored.Until)}
	for _, url := range stored.Targets {
		a.urls[url] = true
	}
	return a
}

// pausedUntil returns the end of the target's pause, or zero. A target is paused with its check,
// and while it is absent from its source.
func (t *targetState) pausedUntil() time.Time {
	if t.check.absence.urls[t.url] {
		return spec.Later(t.check.pausedUntil, t.check.absence.until)
	}
	return t.check.pausedUntil
}

// checkAt returns the target's check, with the pause that applies to this target at a time.
func (t *targetState) checkAt(when time.Time) *check.Check {
	if a := &t.check.absence; a.urls[t.url] && when.Before(a.until) {
		return a.paused
	}
	return t.check.Check
}
