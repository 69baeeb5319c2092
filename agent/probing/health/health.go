// Package health turns the results of a probe into a verdict. It applies the success and failure
// thresholds and decides when the probe may run, following sections 4 and 5 of
// docs/reference/probes.md.
//
// The package does no I/O. Package agent/probing/prober supplies the results, and package agent/pod
// acts on the verdict.
package health

import (
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// Container is the state of the probed container.
type Container struct {
	// Instance is the ID of the newest instance, or empty before the first start.
	Instance string
	// StartedAt must come from the same clock as the other times passed to the Tracker.
	StartedAt time.Time
	Running   bool
	// Started is true once the container has passed its startup probe, if it has one. Liveness and
	// readiness probes run only from then on.
	Started bool
	// Adopted means that the instance was started before the agent restarted.
	Adopted bool
	// Deferred is true if the liveness probe has failed, but the restart must wait for the
	// coordinator's permission. The probe keeps running during the wait, so the container can
	// recover.
	Deferred bool
}

// Tracker tracks the verdict of one probe. Create it with New. The probe is in one of four states:
//
//	disabled  The container is not running, or this kind of probe does not run at this stage of its startup; see Enabled.
//	delayed   The probe is enabled, but its initial delay has not passed.
//	active    Attempts run. A run of equal results sets the verdict when it reaches its threshold.
//	paused    The verdict is final for this container instance, and results are ignored; see Observe.
type Tracker struct {
	container Container
	// since is the time at which verdict got its value.
	since            time.Time
	delay            time.Duration
	successThreshold int32
	failureThreshold int32
	// consecutive is the number of times in a row that the probe has had its latest result. The
	// field last stores that result.
	consecutive int32
	kind        spec.ProbeKind
	last        spec.Result
	verdict     spec.Result
	paused      bool
}

// New returns a Tracker whose verdict is unknown.
func New(kind spec.ProbeKind, p *spec.Probe) Tracker {
	return Tracker{
		kind: kind, successThreshold: max(1, p.SuccessThreshold), failureThreshold: max(1, p.FailureThreshold), delay: p.InitialDelay,
	}
}

// SetContainer updates the container's state and reports whether the verdict changed.
//
// For a new container instance, it resets the counters, resumes a paused probe, and sets the
// initial verdict for this kind of probe (rules 5.2.4 and 5.3). If the instance was started before
// the agent restarted, the initial verdict is unknown (11.2). If the container has exited, the
// verdict becomes failure, unless the probe is paused (5.2.6).
func (t *Tracker) SetContainer(c Container, now time.Time) (changed bool) {
	before := t.verdict
	if c.Instance != t.container.Instance {
		t.last = spec.ResultUnknown
		t.consecutive = 0
		t.paused = false
		t.verdict = spec.ResultUnknown
		if c.Instance != "" && !c.Adopted {
			t.verdict = initial(t.kind)
		} else if c.Started && t.kind == spec.Startup {
			// The startup probe has passed before the agent restarted, and does not run again.
			t.verdict = spec.ResultSuccess
		}
		t.since = now
	}
	if t.kind == spec.Liveness && t.verdict == spec.ResultFailure && c.Deferred != t.container.Deferred {
		t.paused = !c.Deferred
	}
	t.container = c
	if c.Instance != "" && !c.Running && !t.paused {
		t.set(spec.ResultFailure, now)
	}
	return t.verdict != before
}

func initial(k spec.ProbeKind) spec.Result {
	switch k {
	case spec.Liveness:
		return spec.ResultSuccess
	case spec.Readiness:
		return spec.ResultFailure
	}
	return spec.ResultUnknown
}

func (t *Tracker) set(v spec.Result, now time.Time) {
	if v != t.verdict {
		t.since = now
	}
	t.verdict = v
}

// MayRun reports whether an attempt may run now: the probe is enabled and its initial delay has
// passed (rule 5.2.8 of docs/reference/probes.md).
func (t *Tracker) MayRun(now time.Time) bool {
	return t.Enabled() && now.Sub(t.container.StartedAt) >= t.delay
}

// Enabled reports whether the probe is active. The container must be running, and the probe must
// not be paused after a verdict (rule 5.2.5). A startup probe is active only until
// Container.Started is true, and the other probes only afterwards (5.2.9).
func (t *Tracker) Enabled() bool {
	if t.paused || !t.container.Running || t.container.Instance == "" {
		return false
	}
	return t.container.Started != (t.kind == spec.Startup)
}

// DelayEnd returns the time at which the probe's initial delay ends.
func (t *Tracker) DelayEnd() time.Time { return t.container.StartedAt.Add(t.delay) }

// Observe records a result and reports whether the verdict changed. The verdict changes when the
// number of equal results in a row reaches the threshold (rules 5.2.11 to 5.2.13 of
// docs/reference/probes.md).
//
// A startup probe pauses after any verdict. A liveness probe pauses after a failing verdict, except
// while the restart waits for the coordinator's permission (Container.Deferred). A paused probe
// resumes with the next container instance.
func (t *Tracker) Observe(r spec.Result, now time.Time) (changed bool) {
	if r == spec.ResultUnknown || t.paused {
		return false // the result is discarded (rule 4.3)
	}
	if r != t.last {
		t.last, t.consecutive = r, 0
	}
	t.consecutive++
	if !t.AtThreshold() {
		return false
	}
	changed = t.verdict != r
	t.set(r, now)
	causesRestart := t.kind == spec.Liveness && r == spec.ResultFailure && !t.container.Deferred
	if t.kind == spec.Startup || causesRestart {
		t.paused = true
		t.consecutive = 0
	}
	return changed
}

// AtThreshold reports whether the latest result has occurred often enough in a row to reach
// successThreshold or failureThreshold.
func (t *Tracker) AtThreshold() bool {
	if t.last == spec.ResultFailure {
		return t.consecutive >= t.failureThreshold
	}
	return t.consecutive >= t.successThreshold
}

// Verdict returns the current verdict, or ResultUnknown if there is none yet.
func (t *Tracker) Verdict() spec.Result { return t.verdict }

// Since returns the time at which the current verdict was reached.
func (t *Tracker) Since() time.Time { return t.since }

// RunLength returns how many times in a row the probe has had its latest result. It is reset to 0
// when Observe pauses the probe.
func (t *Tracker) RunLength() int32 { return t.consecutive }

// Instance returns the ID of the newest instance.
func (t *Tracker) Instance() string { return t.container.Instance }
