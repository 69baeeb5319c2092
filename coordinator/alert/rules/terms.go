package rules

import (
	"fmt"
	"time"
)

const (
	// flappingTerms is the number of unplanned terms within termWindow from which the leader flaps.
	flappingTerms, termWindow = 4, 10 * time.Minute
	// termsHold is how long there must be no unplanned term before the flapping is over. It is
	// longer than the mean length of the terms that begin the alert, so that a steady rate of
	// takeovers gives only one alert.
	termsHold = 4*time.Minute + 30*time.Second
	// frequentTerms is the number of terms within termWindow, planned or not, from which a leader
	// expects to be replaced soon.
	frequentTerms = 3
	// maxTerms limits Terms.Recent.
	maxTerms = 100
)

// Terms is the recent history of the leadership. Each leader stores it as JSON. The zero value
// belongs to a new cluster.
// All its times, and those that its methods get, are in steady time.
type Terms struct {
	// Recent has the terms that began within termWindow before the current one, oldest first. The
	// current term is the last.
	Recent []Term `json:"Recent"`
	// Leader has the addresses of the current term's coordinator.
	Leader Coordinator `json:"Leader"`
	// EndsInOrder is true if that coordinator is about to end its term on purpose.
	EndsInOrder bool `json:"EndsInOrder"`
	// Flapping is true if the leader was flapping at the start of the current term.
	Flapping bool `json:"Flapping"`
}

// Term is one period of leadership.
type Term struct {
	Start time.Time `json:"Start"`
	// Planned is true if the term before it has ended on purpose, or on a drained machine.
	Planned bool `json:"Planned"`
	// StaysOnDrained is true if the leader before it has died on a drained machine, and this term's
	// leader runs on a drained machine too.
	// In a rolling reboot, the leadership moves to a machine without a drain instead.
	StaysOnDrained bool `json:"StaysOnDrained,omitzero"`
}

// Begin returns the history with a new term of the given leader.
func (t Terms) Begin(leader Coordinator, drains Drains, now time.Time) Terms {
	// A start in the future comes from a clock that was ahead. Move all starts back, and keep the
	// times between them.
	var ahead time.Duration
	if len(t.Recent) > 0 {
		ahead = max(0, t.Recent[len(t.Recent)-1].Start.Sub(now))
	}
	next := Terms{Leader: leader}
	for _, term := range t.Recent[max(0, len(t.Recent)-maxTerms+1):] {
		term.Start = term.Start.Add(-ahead)
		if now.Sub(term.Start) <= termWindow {
			next.Recent = append(next.Recent, term)
		}
	}
	_, lastUnplanned := next.unplanned()
	continues := t.Flapping && now.Sub(lastUnplanned) < termsHold

	leftDrained := len(t.Recent) > 0 && drains.hasCoordinator(t.Leader)
	next.Recent = append(next.Recent, Term{
		Start:          now,
		Planned:        t.EndsInOrder || leftDrained,
		StaysOnDrained: leftDrained && !t.EndsInOrder && drains.hasCoordinator(leader),
	})
	count, _ := next.unplanned()
	next.Flapping = continues || count >= flappingTerms
	return next
}

// unplanned returns the number of recent terms that were not planned, and the start of the last
// one.
func (t Terms) unplanned() (count int, last time.Time) {
	for _, term := range t.Recent {
		if !term.Planned {
			count++
			last = term.Start
		}
	}
	return count, last
}

// Frequent reports whether so many terms have begun recently that the current one may be short too.
func (t Terms) Frequent(now time.Time) bool {
	return len(t.Recent) >= frequentTerms && now.Sub(t.Recent[len(t.Recent)-frequentTerms].Start) <= termWindow
}

// Flaps reports whether the leader changes too often.
func (t Terms) Flaps(now time.Time) bool {
	_, last := t.unplanned()
	return t.Flapping && now.Sub(last) < termsHold
}

// ChangesTooOften is like Flaps, but it is also true for a leader that dies again and again on a
// drained machine. The drain prevents the alert about that machine. But such a leader hardly judges
// the checks of the whole cluster, so the heartbeat must still stop.
func (t Terms) ChangesTooOften(now time.Time) bool {
	if t.Flaps(now) {
		return true
	}
	count, last := t.forced()
	return count >= flappingTerms && now.Sub(last) < termsHold
}

// forced is like unplanned, but it includes the terms that have stayed on a drained machine.
func (t Terms) forced() (count int, last time.Time) {
	for _, term := range t.Recent {
		if !term.Planned || term.StaysOnDrained {
			count++
			last = term.Start
		}
	}
	return count, last
}

// Summary returns a sentence about a leader that changes too often, in lower case.
func (t Terms) Summary() string {
	count, _ := t.forced()
	return fmt.Sprintf("the leader changes too often: %d terms began within 10 minutes", count)
}

// judgeTerms is the rule for LeaderFlapping. It has no wait, because the term may end at any
// moment.
func (c *Cluster) judgeTerms() {
	terms := c.facts.Terms
	if key := keyOf(LeaderFlapping, ""); terms.Flaps(c.SteadyNow()) && c.due(problem{key: key}) {
		c.begin(key, Critical, "Leader flapping", "In this cluster, "+terms.Summary(),
			"Alerts and failovers can be late. Look in the coordinators' logs for crashes, and for a slow disk, CPU or network.")
	}
}
