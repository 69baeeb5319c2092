// Package problems defines the list of muster's own problems. "muster status", the page, the alerts
// and the metric muster_problems all read this list. Whatever expires, fills or runs on a schedule
// belongs in it.
//
// A component only reports what is wrong now. coordinator/problems.go collects the entries, and
// package rules adds the waits of their alerts. names.go has the kinds of problems, expiry.go
// the rule for credentials, and limit.go the rule for tables and ranges.
//
// The package has no clock, I/O or goroutines.
package problems

import (
	"cmp"
	"slices"
	"time"
)

// Severity decides whether a problem raises an alert.
type Severity int

// The severities, in ascending order. Warning is the zero value.
const (
	// Info raises no alert. It is for advice, and for states that a user may want.
	Info Severity = iota - 1
	Warning
	Critical
)

// String returns "info", "warning" or "critical".
func (s Severity) String() string {
	switch s {
	case Info:
		return "info"
	case Critical:
		return "critical"
	}
	return "warning"
}

// ParseSeverity is the inverse of Severity.String. It returns Warning for an unknown text.
func ParseSeverity(text string) Severity {
	switch text {
	case Info.String():
		return Info
	case Critical.String():
		return Critical
	}
	return Warning
}

// Problem is something that is wrong with muster itself. Every viewer can read it, so it must
// contain no secret.
type Problem struct {
	// Name is one of the constants in names.go.
	Name string
	// Subject distinguishes problems of the same name. It must not change while the problem lasts.
	Subject  string
	Severity Severity
	// Summary says what is wrong, and Remedy what to do. Both begin in lower case, and have no full
	// stop. Remedy is empty if Summary includes it.
	Summary, Remedy string
	// Coordinator is the name of the coordinator that the problem is about, or "".
	Coordinator string
	// Nodes has the nodes that the problem is about. It gets no alert if all of them are drained,
	// silenced or have their alerts turned off. Only the leader's problems can set it.
	Nodes []string
	// Cause is a problem whose alert, while it fires, makes an alert about this one unnecessary.
	// Only the leader's problems can set it.
	Cause Key
	// DetectionTime is how long a new leader may need to find the problem again, if that is more
	// than a few seconds. The alert outlasts the problem by this time. Only the leader's problems
	// can set it.
	DetectionTime time.Duration
}

// Key identifies a problem and its alert.
type Key struct{ Name, Subject string }

// Key returns the key of the problem. Each coordinator's problem has its own.
func (p Problem) Key() Key {
	if p.Coordinator != "" && p.Subject != "" {
		return Key{p.Name, p.Coordinator + "/" + p.Subject}
	}
	return Key{p.Name, p.Coordinator + p.Subject}
}

// String returns the summary and the remedy in one line.
func (p Problem) String() string {
	if p.Remedy == "" {
		return p.Summary
	}
	return p.Summary + ": " + p.Remedy
}

// FromTexts returns a problem for each text that is not empty. Each text must include its remedy.
// The problems have no Subject, so they share one alert.
func FromTexts(name string, severity Severity, texts ...string) (list []Problem) {
	for _, text := range texts {
		if text != "" {
			list = append(list, Problem{Name: name, Severity: severity, Summary: text})
		}
	}
	return list
}

// Merge joins lists, and puts the most severe problems first. Several coordinators may see the same
// problem, so it drops a problem whose key is in an earlier list.
func Merge(lists ...[]Problem) (merged []Problem) {
	earlier := map[Key]bool{}
	for _, list := range lists {
		for _, p := range list {
			if !earlier[p.Key()] {
				merged = append(merged, p)
			}
		}
		for _, p := range list {
			earlier[p.Key()] = true
		}
	}
	slices.SortStableFunc(merged, func(a, b Problem) int { return cmp.Compare(b.Severity, a.Severity) })
	return merged
}
