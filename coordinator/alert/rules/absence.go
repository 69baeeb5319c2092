package rules

import (
	"fmt"
	"time"
)

// Absences is a series of times in which a node or a coordinator was away. It is part of the [Wait]
// for NodeLost or CoordinatorUnreachable, and so it is forgotten after a break of flapHold. It is
// empty while a critical alert or a drain accounts for the machine.
//
// A long series ends in one of two ways. A machine that is away for most of the time is lost. Any
// other machine only flaps. A new series then begins, so a machine that gets worse is still found
// to be lost.
type Absences struct {
	Count int `json:"Count"`
	// Away is the sum of the absences. Back is the sum of the breaks between them.
	Away time.Duration `json:"Away"`
	Back time.Duration `json:"Back"`
}

// flappingKey returns the key of the warning about short absences, for the key of NodeLost or
// CoordinatorUnreachable.
func flappingKey(lost Key) Key {
	if lost.Name == NodeLost {
		return keyOf(NodeFlapping, lost.Subject)
	}
	return keyOf(CoordinatorFlapping, lost.Subject)
}

// isLost is like due, for a node or a coordinator that is away. The critical alert is due if this
// absence has lasted for the whole wait. It is also due if several absences have lasted that long
// together, and are longer than the breaks between them.
func (c *Cluster) isLost(p problem) bool {
	var lastBreak time.Duration
	if w := c.waits[p.key]; w != nil {
		lastBreak = w.Good
	}
	p.restarts = true
	longAway := c.due(p)

	// A machine that is away for about half of the time must not get both alerts by chance. So
	// after the warning, its absences must be longer than its breaks by a margin.
	var margin time.Duration
	if flapping := flappingKey(p.key); c.Firing[flapping] != nil {
		c.due(problem{key: flapping, hold: flapHold}) // the warning continues
		margin = p.wait
	}
	series := &c.waits[p.key].Absences
	if p.covered || c.covers(p.key.Name, p.key.Subject) {
		*series = Absences{}
		return longAway
	}
	if series.Count == 0 {
		series.Count = 1
	} else if lastBreak >= minBreak {
		series.Count++
		series.Back += lastBreak
	}
	series.Away += c.step
	mostlyAway := series.Away >= p.wait && series.Away >= series.Back+margin && c.Firing[p.key] == nil
	return longAway || mostlyAway
}

// beginLoss fires the critical alert about a node or a coordinator. That alert replaces the warning
// about its short absences.
func (c *Cluster) beginLoss(key Key, title, summary, description string) *Alert {
	flapping := flappingKey(key)
	c.End(flapping, "now lost", c.Now)
	delete(c.waits, flapping)
	c.waits[key].Absences = Absences{}
	return c.begin(key, Critical, title, summary, description)
}

// judgeAbsences is the rule for NodeFlapping and CoordinatorFlapping. A warning begins only while
// its machine is back, because an absence that still lasts may be a real loss.
func (c *Cluster) judgeAbsences() {
	for lost, w := range c.waits {
		series := w.Absences
		longTogether := series.Count > 1 && series.Away >= clusterWait
		frequent := series.Count >= maxRelapses || longTogether
		mostlyBack := w.Good >= minBreak && series.Away < series.Back+w.Good
		if !frequent || !mostlyBack {
			continue
		}
		w.Absences = Absences{}
		key := flappingKey(lost)
		alert := describeAbsences(key, series, c.Now.Add(-w.Good))
		explained := c.expectsAbsence(key.Subject)
		if key.Name == CoordinatorFlapping {
			// Each leader that dies is away for a moment. LeaderFlapping already reports that.
			explained = c.covers(LeaderFlapping, "") || c.drainsCoordinator(key.Subject)
		}
		if explained || c.Firing[key] != nil || c.facts.Resolution(key, alert) != "" {
			continue
		}
		if c.due(problem{key: key, hold: flapHold}) {
			c.Fire(key, alert)
		}
	}
}

// describeAbsences returns the warning about a series whose last absence has ended at the given
// time.
func describeAbsences(key Key, series Absences, end time.Time) *Alert {
	kind, label, page := "Node", "node", "/node?name="+key.Subject
	if key.Name == CoordinatorFlapping {
		kind, label, page = "Coordinator", "coordinator", ""
	}
	span := series.Away + series.Back
	summary := fmt.Sprintf("%s %s was unreachable %d times, for %v in all", kind, key.Subject, series.Count, series.Away.Round(time.Second))
	description := fmt.Sprintf("That was within %v, and it is back now. Look at its network, its load and its log.", span.Round(time.Second))
	alert := New(key.Name, Warning, end.Add(-span), kind+" flapping: "+key.Subject, summary, description)
	alert.Labels[label] = key.Subject
	alert.Page = page
	return alert
}
