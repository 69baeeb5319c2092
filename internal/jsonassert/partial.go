package jsonassert

import (
	"encoding/json"
	"math"
	"slices"
)

// Partial is the beginning of a list. Any number of unknown items may follow. It is allowed only as
// a field of the document's root object.
type Partial []any

// unread stands for the values that a path may select from the unknown items of a [Partial].
type unread struct {
	// mayEndEarly is true if a [missing] can be among these values.
	mayEndEarly bool
}

func isUnread(value any) bool {
	_, is := value.(unread)
	return is
}

func isPartial(value any) bool {
	_, is := value.(Partial)
	return is
}

// hasPartial reports whether the value is a Partial, or an object that contains one.
func hasPartial(value any) bool {
	object, _ := value.(map[string]any)
	for _, field := range object {
		if isPartial(field) {
			return true
		}
	}
	return isPartial(value)
}

// slice selects [from:to:stride]. If to is 0, the slice ends with the list. A negative bound counts
// from that end, which is unknown.
func (p Partial) slice(from, to, stride int) []any {
	switch {
	case min(from, to) < 0, max(from, to) > len(p):
		return []any{unread{mayEndEarly: true}}
	case to == 0:
		return append(everyNth(p[from:], stride), unread{})
	}
	return everyNth(p[from:to], stride)
}

// judgeOpenLength judges a length of which only the lower bound is known. A comparison changes its
// result only at one of its numbers, so it is enough to try the lengths around them.
func (a *Assertion) judgeOpenLength(least int, budget Budget) Judgment {
	s := a.spec
	if s.Matches != nil || s.NotMatches != nil {
		return Judgment{Undecided: true}
	}
	violationAt := func(length float64) string { return a.violation(json.Number(Text(length)), budget) }
	violation := violationAt(float64(least))
	passes := violation == ""
	operands := slices.Concat(s.In, s.NotIn, listOf(s.Equals), listOf(s.NotEquals),
		listOf(s.LessThan), listOf(s.AtMost), listOf(s.GreaterThan), listOf(s.AtLeast))
	for _, operand := range operands {
		value, _ := number(operand)
		for _, length := range []float64{math.Floor(value), math.Floor(value) + 1} {
			wouldPass := violationAt(length) == ""
			if length > float64(least) && wouldPass != passes {
				return Judgment{Undecided: true}
			}
		}
	}
	if passes {
		return Judgment{}
	}
	return Judgment{Violation: "the length of " + s.Path + " " + violation, Seen: "it is at least " + Text(least)}
}
