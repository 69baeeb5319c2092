package rules

import (
	"cmp"
	"slices"
	"time"
)

const (
	// recoveryTime is how long a problem must be absent before its alert ends. steadyTime replaces it after flapping.
	recoveryTime, steadyTime = 30 * time.Second, 150 * time.Second
	// A problem that returns after minBreak or more is a relapse. maxRelapses of them fill a wait, however short they are.
	minBreak, maxRelapses = 5 * time.Second, 5
	// notableTime separates trouble from an ordinary start or restart.
	notableTime = 10 * time.Second
	// maxStep limits the time that one evaluation counts, because the machine may have been suspended.
	maxStep = 5 * time.Second
	// maxSavedWaits limits the result of Cluster.Waits to about 100 kB.
	maxSavedWaits = 500
)

// Wait is the progress of a problem toward the start or end of its alert. It is stored as JSON. It has only durations, so the next
// leader can continue with any clock.
type Wait struct {
	Key Key
	// Bad is the sum of the problem's times, up to its wait. Good is the time since the problem was last seen.
	Bad, Good time.Duration
	// Hold is the value of Good that ends the alert, if it is above recoveryTime.
	Hold    time.Duration
	Version string
	// NamedBy is the node whose NodeLost has named this coordinator.
	NamedBy string

	start, seen time.Time
}

// problem is something that is wrong in this evaluation.
type problem struct {
	key        Key
	wait, hold time.Duration
	// covered means that another firing alert names the cause. The problem's own alert then neither begins nor ends.
	covered bool
	// version changes with each rollout. The start of a new version is no relapse.
	version string
}

// due counts a problem, and reports whether its alert must begin.
func (c *Cluster) due(p problem) bool {
	firing := c.Firing[p.key] != nil
	w := c.waits[p.key]
	rolledOut := w != nil && w.Good > 0 && w.Version != p.version && !firing
	if w == nil || rolledOut {
		w = &Wait{Key: p.key}
		c.waits[p.key] = w
	}
	step := c.step
	if w.Good >= minBreak {
		step += p.wait / maxRelapses
		if w.Bad >= notableTime {
			p.hold = max(p.hold, steadyTime)
		}
	}
	w.start = cmp.Or(w.start, c.Now.Add(-w.Bad))
	w.seen = c.Now
	w.Good = 0
	w.Hold = max(w.Hold, p.hold)
	w.Version = p.version
	if p.covered {
		return false
	}
	w.Bad = min(w.Bad+step, p.wait)
	return !firing && w.Bad == p.wait
}

// begin fires the alert about a problem that is due. The caller may add labels.
func (c *Cluster) begin(key Key, severity, title, summary, description string) *Alert {
	alert := New(key.Name, severity, c.waits[key].start, title, summary, description)
	c.Fire(key, alert)
	return alert
}

// countRecoveries ends the alerts whose problems have been absent for long enough.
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
		if c.Firing[key] != nil {
			c.End(key, "resolved", c.Now.Add(-w.Good))
			w.Bad = notableTime
			w.start = time.Time{}
		}
		if w.Good >= steadyTime {
			delete(c.waits, key)
		}
	}
}

// Waits returns what the next leader needs for NewCluster. The result is constant while the cluster is steady, even if alerts fire.
func (c *Cluster) Waits() (waits []Wait) {
	for key, w := range c.waits {
		if saved := *w; c.Firing[key] != nil {
			waits = append(waits, saved)
		} else if saved.Bad >= notableTime || saved.NamedBy != "" {
			saved.Good = min(saved.Good, minBreak)
			waits = append(waits, saved)
		}
	}
	slices.SortFunc(waits, func(a, b Wait) int { return cmp.Compare(a.Key.Name+a.Key.Subject, b.Key.Name+b.Key.Subject) })
	return waits[:min(len(waits), maxSavedWaits)]
}
