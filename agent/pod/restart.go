package pod

import (
	"cmp"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// These constants define the restart back-off (rule 8.5 of docs/reference/probes.md) and the
// minimum grace period (rule 8.3). The back-off starts at BackoffFirst, and doubles with each
// restart up to BackoffMax.
const (
	BackoffFirst = 10 * time.Second
	BackoffMax   = 300 * time.Second
	// BackoffReset is how long an instance must run to reset the back-off.
	BackoffReset = 10 * time.Minute
	// MinGrace is the minimum time between SIGTERM and SIGKILL.
	MinGrace = 2 * time.Second
)

// Backoff is a container's restart back-off. It differs from the kubelet's back-off in two ways. It
// survives an agent restart, and it also delays the restart that directly follows a failed probe.
type Backoff struct {
	// Delay is the time between an exit and the next start. It is 0 before the first restart.
	Delay time.Duration `json:"Delay"`
	// Stamp is when the last restart began. After it is loaded from disk, it has only a wall clock
	// reading.
	Stamp time.Time `json:"Stamp"`
	// Attempt is the number of the container's last restart. Retrying a restart does not change its
	// number, and needs no new back-off.
	Attempt int32 `json:"Attempt"`
}

// wait returns the remaining back-off before a container may restart. The argument "ended" is when
// the previous instance exited, and "attempt" is the restart count of the new instance.
func (b *Backoff) wait(now, ended time.Time, attempt int32) time.Duration {
	if b.Delay == 0 || b.Attempt == attempt || ended.Sub(b.Stamp) > BackoffReset {
		return 0
	}
	return max(0, b.Delay-now.Sub(ended))
}

// begin records the start of a container restart, and computes the next delay. It takes the same
// arguments as wait.
func (b *Backoff) begin(now, ended time.Time, attempt int32) {
	switch {
	case b.Delay > 0 && b.Attempt == attempt: // a retry of the same start
	case b.Delay == 0 || ended.Sub(b.Stamp) > BackoffReset:
		b.Delay = BackoffFirst
	default:
		b.Delay = min(2*b.Delay, BackoffMax)
	}
	b.Stamp = now
	b.Attempt = attempt
}

// policy returns the container's restart policy, which defaults to the pod's (rule 8.1).
func policy(p *spec.Pod, c *spec.Container) spec.RestartPolicy {
	return cmp.Or(c.RestartPolicy, p.Spec.RestartPolicy, spec.RestartAlways)
}

// restarts reports whether the container restarts after exiting with exitCode (rule 8.4 of
// docs/reference/probes.md).
func restarts(p *spec.Pod, c *spec.Container, exitCode int32) bool {
	if c.RestartPolicy != "" {
		for _, r := range c.RestartRules {
			if slices.Contains(r.ExitCodes, exitCode) == r.In {
				return true
			}
		}
	}
	switch policy(p, c) {
	case spec.RestartNever:
		return false
	case spec.RestartOnFailure:
		return exitCode != 0
	}
	return true
}

// grace returns the grace period for stopping a container (rule 8.3). killedBy is the kind of probe
// that caused the stop, or 0.
func grace(w *Desired, c *spec.Container, killedBy spec.ProbeKind) time.Duration {
	g := w.Pod.Spec.TerminationGrace
	switch probe := c.Probe(killedBy); {
	case w.Pod.Deleting():
		g = w.Pod.DeleteGrace
	case probe != nil && probe.TerminationGrace != nil:
		g = *probe.TerminationGrace
	}
	if w.Shutdown.MaxGrace != 0 {
		g = min(g, w.Shutdown.MaxGrace)
	}
	return max(g, MinGrace)
}
