package rules

import (
	"maps"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/musterhq/muster/coordinator/problems"
)

// rewordPause is the shortest time between two updates of an alert about one of muster's own
// problems. Each update is a message, and a summary may quote an error that keeps changing.
const rewordPause = time.Hour

// comesFromList reports whether judgeProblem is the rule for an alert.
func comesFromList(key Key) bool { return problems.Key{Name: key.Name}.Title() != "" }

// judgeProblems runs the rule for each of muster's own problems.
//
// A new leader can't learn the problems of a coordinator that is away. That does not show their
// end, so their alerts stay until the coordinator answers or is deleted.
func (c *Cluster) judgeProblems() {
	for _, p := range c.facts.Problems {
		c.judgeProblem(p)
	}
	for key := range c.waits {
		alert := c.Firing[key]
		if alert == nil || !comesFromList(key) {
			continue
		}
		isAway := func(about Coordinator) bool { return about.Name == alert.Labels["coordinator"] && about.Absence != "" }
		if slices.ContainsFunc(c.facts.Coordinators, isAway) {
			c.due(problem{key: key, covered: true})
		}
	}
}

// judgeProblem is the rule for an entry in the list of muster's own problems.
func (c *Cluster) judgeProblem(p problems.Problem) {
	key := keyOf(p.Name, p.Key().Subject)
	if p.Severity == problems.Info || !comesFromList(key) {
		return
	}
	// Several entries may share an alert. Only the first one counts for the wait.
	if w := c.waits[key]; w != nil && w.seen.Equal(c.Now) {
		return
	}
	wait := clusterWait
	if p.Cause.Name != "" {
		wait = effectWait
	}
	covered := c.covers(p.Cause.Name, p.Cause.Subject) || c.isDrained(p)
	if c.due(problem{key: key, wait: wait, hold: p.DetectionTime, covered: covered}) {
		c.beginProblem(key, p)
	} else if c.Firing[key] != nil {
		c.reword(key, p)
	}
}

// isDrained reports whether a problem is only about drained machines.
func (c *Cluster) isDrained(p problems.Problem) bool {
	if p.Coordinator != "" {
		return c.drainsCoordinator(p.Coordinator)
	}
	// A drain postpones the deletion itself, and a node that is only Retiring must not hide it.
	if p.Name == problems.NodeNotDeleted {
		return false
	}
	inService := func(node string) bool { return !c.expectsAbsence(node) }
	return len(p.Nodes) > 0 && !slices.ContainsFunc(p.Nodes, inService)
}

func (c *Cluster) beginProblem(key Key, p problems.Problem) {
	title := p.Key().Title()
	if key.Subject != "" && p.Key() != problems.StoreReadOnly {
		title += ": " + key.Subject
	}
	alert := c.begin(key, p.Severity.String(), title, asSentence(p.Summary), asSentence(p.Remedy))
	if p.Coordinator != "" {
		alert.Labels["coordinator"] = p.Coordinator
	}
	if slices.Contains(p.Nodes, p.Subject) {
		alert.Labels["node"] = p.Subject
		return
	}
	alert.Nodes = p.Nodes
	if p.Subject != "" {
		alert.Labels["subject"] = p.Subject
	}
}

// reword updates a firing alert if the words of its summary have changed, as from "expires" to
// "expired". A new number alone is not worth a message. A further node is, because a silence of
// the earlier nodes must not hide it.
func (c *Cluster) reword(key Key, p problems.Problem) {
	alert := *c.Firing[key]
	w := c.waits[key]
	summary := asSentence(p.Summary)
	sameWords := slices.Equal(wordsOf(summary), wordsOf(alert.Annotations["summary"]))
	isNew := func(node string) bool { return node != alert.Labels["node"] && !slices.Contains(alert.Nodes, node) }
	unchanged := sameWords && !slices.ContainsFunc(p.Nodes, isNew)
	if unchanged || c.SteadyNow().Sub(w.reworded) < rewordPause {
		return
	}
	w.reworded = c.SteadyNow()
	alert.Annotations = maps.Clone(alert.Annotations)
	alert.Annotations["summary"] = summary
	alert.Annotations["description"] = asSentence(p.Remedy)
	if alert.Nodes != nil {
		alert.Nodes = p.Nodes
	}
	c.Fire(key, &alert)
}

// wordsOf returns the words of a text that have no digit.
func wordsOf(text string) []string {
	return slices.DeleteFunc(strings.Fields(text), func(word string) bool { return strings.ContainsFunc(word, unicode.IsDigit) })
}

// asSentence returns the text with its first letter in upper case.
func asSentence(text string) string {
	letters := []rune(text)
	if len(letters) > 0 {
		letters[0] = unicode.ToUpper(letters[0])
	}
	return string(letters)
}
