package rules

import (
	"cmp"
	"slices"
	"time"
)

const (
	// recoveryTime is how long a problem must be absent before its alert ends. flapHold replaces
	// recoveryTime for a problem that is flapping (it disappears and returns).
	recoveryTime, flapHold = 30 * time.Second, 150 * time.Second
	// minBreak is how long a problem must be absent before its return counts as a relapse.
	// maxRelapses is the number of relapses after which the alert begins, even if the problem was
	// present only briefly each time.
	minBreak, maxRelapses = 5 * time.Second, 5
	// notableTime is how long a problem must last before it is taken seriously. An ordinary start
	// or restart causes shorter problems.
	notableTime = 10 * time.Second
	// maxStep limits the time that one evaluation adds to a Wait. Without it, a suspension of the
	// machine between two evaluations would count as time in which the problem was observed.
	maxStep = 5 * time.Second
	// maxSavedWaits limits the result of Cluster.Waits to about 100 kB.
	maxSavedWaits = 500
)

// Wait is the progress of a problem toward the start or the end of its alert. It is stored as JSON.
// Only durations are stored, so the next leader can continue even if its clock differs.
//
// A Wait is in one of four states. The state is not stored, because it follows from Good and from
// whether the alert fires:
//
//	              problem is present   problem is absent
//	no alert      pending              dormant
//	alert fires   firing               recovering
//
// The transitions are:
//
//	(no Wait)  → pending     the problem appears
//	pending    → firing      Bad reaches the problem's wait
//	pending    ⇄ dormant     the problem disappears, or returns; Bad is kept, unless a new version was rolled out, or a machine was back
//	firing     ⇄ recovering  the problem disappears, or returns
//	recovering → dormant     Good reaches the larger of Hold and recoveryTime, and the alert ends
//	dormant    → (no Wait)   Good reaches the larger of Hold and flapHold
//
// There are two exceptions. After a restore from a snapshot, a recovering alert already ends when
// Good reaches minBreak. And a Wait is deleted at once if its alert ends for another reason, such
// as the deletion of its object.
//
// These invariants hold after each evaluation:
//
//   - Each firing alert of [Cluster] has a Wait.
//   - Good is 0 while the problem is present. Only then does Bad grow, and only up to the problem's
//     wait.
//   - Hold never decreases.
type Wait struct {
	Key Key `json:"Key"`
	// Bad is the total time for which the problem was present. Each return of the problem adds an
	// extra 1/maxRelapses of problem.wait. Bad does not grow while another alert already reports
	// the cause. When the alert ends, Bad is set to notableTime, so that a quick return counts as
	// flapping. For a node or a coordinator that is away, Bad is only the time of the current
	// absence.
	Bad time.Duration `json:"Bad"`
	// Good is the time since the problem was last present.
	Good time.Duration `json:"Good"`
	// Hold is how long the problem must be absent before its alert ends. Values below recoveryTime
	// have no effect.
	Hold time.Duration `json:"Hold"`
	// Version is the value of problem.version when the problem was last present. It changes with
	// each rollout of a workload.
	Version string `json:"Version"`
	// Updated is used only for the alerts RolloutStuck and ReplicasMissing. It is the highest value
	// of Rollout.Updated or Shortage.Progress so far.
	Updated int32 `json:"Updated,omitempty"`
	// NamedBy is used only for the alert CoordinatorUnreachable. It is the name of a lost node
	// whose alert NodeLost already mentions the unreachable coordinator.
	NamedBy string `json:"NamedBy"`
	// Absences is used only for the alerts NodeLost and CoordinatorUnreachable.
	Absences Absences `json:"Absences,omitzero"`
	// Drained is used only for the alert NodeLost. It is true if the node was drained during its
	// latest absence.
	Drained bool `json:"Drained,omitzero"`

	// start becomes the StartsAt of the alert. It is zero until the problem is present, and again
	// after the alert has ended.
	start time.Time
	// seen is the time of the last evaluation in which the problem was present.
	seen time.Time
	// reworded is the steady time at which Cluster.reword last updated the alert.
	reworded time.Time
}

// waitState is the state of a [Wait].
type waitState int

const (
	pending waitState = iota
	firing
	recovering
	dormant
)

// stateOf returns the state of a Wait as of the last evaluation that has updated it.
func (c *Cluster) stateOf(w *Wait) waitState {
	fires := c.Firing[w.Key] != nil
	present := w.Good == 0
	switch {
	case fires && present:
		return firing
	case fires:
		return recovering
	case present:
		return pending
	}
	return dormant
}

// hasAlert reports whether the alert fires in this state.
func (s waitState) hasAlert() bool { return s == firing || s == recovering }

// problem is something that is wrong in this evaluation.
type problem struct {
	key Key
	// wait is how long the problem must last before its alert begins. hold is the minimum time for
	// which the problem must be absent before its alert ends.
	wait, hold time.Duration
	// covered means that another firing alert already reports the cause. The problem's own alert
	// then neither begins nor ends.
	covered bool
	// version changes with each rollout of a workload. New pods are unready while they start, and
	// that must not count as a relapse.
	version string
	// restarts means that the wait begins again with each relapse. isLost sets it, and adds up the
	// earlier times itself.
	restarts bool
	// oftenBrief means that ordinary work causes the problem for short times. A relapse then adds
	// nothing to the time that it lasts.
	oftenBrief bool
}

// due records that a problem is present in this evaluation. It reports whether the problem's alert
// must begin.
func (c *Cluster) due(p problem) bool {
	w := c.waits[p.key]
	rolledOut := w != nil && c.stateOf(w) == dormant && w.Version != p.version
	if w == nil || rolledOut {
		w = &Wait{Key: p.key}
		c.waits[p.key] = w
	}
	step := c.step
	if relapse := w.Good >= minBreak; relapse {
		if w.Bad >= notableTime {
			p.hold = max(p.hold, flapHold)
		}
		if p.restarts {
			w.Bad = 0
			w.Drained = false
			w.start = time.Time{}
		} else if !p.oftenBrief {
			step += p.wait / maxRelapses
		}
	}
	if w.start.IsZero() {
		w.start = c.Now.Add(-w.Bad)
	}
	w.seen = c.Now
	w.Good = 0
	w.Hold = max(w.Hold, p.hold)
	w.Version = p.version
	if p.covered {
		return false
	}
	w.Bad = min(w.Bad+step, p.wait)
	return c.stateOf(w) == pending && w.Bad == p.wait
}

// begin fires the alert about a problem that is due. The caller may add labels.
func (c *Cluster) begin(key Key, severity, title, summary, description string) *Alert {
	alert := New(key.Name, severity, c.waits[key].start, title, summary, description)
	c.Fire(key, alert)
	return alert
}

// countRecoveries updates the waits whose problems are absent in this evaluation. If a problem has
// been absent for long enough, its alert ends.
func (c *Cluster) countRecoveries() {
	for key, w := range c.waits {
		if w.seen.Equal(c.Now) {
			continue
		}
		w.Good += c.step
		stale := c.Restored && w.Good >= minBreak
		if w.Good < max(w.Hold, recoveryTime) && !stale {
			continue
		}
		w.NamedBy = ""
		if c.stateOf(w).hasAlert() {
			c.End(key, "resolved", c.Now.Add(-w.Good))
			w.Bad = notableTime
			w.start = time.Time{}
		}
		if w.Good >= flapHold {
			delete(c.waits, key)
		}
	}
}

// Waits returns the waits that must be stored, so that the next leader can pass them to NewCluster.
// The result stays the same while no problem appears or disappears, even if alerts are firing. So
// it rarely causes a write to the store.
//
// To save writes, it normally leaves out brief problems, and the time since a problem has gone. One
// takeover loses little by that. A series of takeovers would lose it again and again, so the result
// is complete while terms are frequent.
func (c *Cluster) Waits() (waits []Wait) {
	complete := c.facts.Terms.Frequent(c.SteadyNow())
	for _, w := range c.waits {
		// The length of a break decides whether a machine is lost or only flaps.
		breakMatters := w.Absences.Count > 1 || w.Absences.Away >= notableTime
		if saved := *w; complete || breakMatters || c.stateOf(w).hasAlert() {
			waits = append(waits, saved)
		} else if saved.Bad >= notableTime || saved.NamedBy != "" || saved.Drained {
			saved.Good = min(saved.Good, minBreak)
			waits = append(waits, saved)
		}
	}
	slices.SortFunc(waits, func(a, b Wait) int { return cmp.Compare(a.Key.Name+a.Key.Subject, b.Key.Name+b.Key.Subject) })
	return waits[:min(len(waits), maxSavedWaits)]
}
