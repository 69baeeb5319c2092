// Package excerpt makes untrusted text, such as the output of a probe, fit into a message or a
// table. All results are valid UTF-8, which protobuf requires.
package excerpt

import (
	"fmt"
	"strings"
	"unicode"
)

// Head returns at most the first limit bytes of s. It removes invalid UTF-8, including a character
// that the limit cuts in two.
func Head(s string, limit int) string { return strings.ToValidUTF8(s[:min(len(s), limit)], "") }

// Truncate returns at most limit bytes of s, and marks a cut with an ellipsis. Invalid bytes become
// U+FFFD. limit must be at least 3.
func Truncate(s string, limit int) string {
	s = strings.ToValidUTF8(s, "\uFFFD")
	if len(s) <= limit {
		return s
	}
	return Head(s, limit-len("…")) + "…"
}

// OneLine replaces each run of unprintable characters with a space, so that s cannot break a table
// or send escape sequences.
func OneLine(s string) string {
	// Keep the zero-width joiner and non-joiner. They are not printable, but scripts such as
	// Persian need them.
	isUnprintable := func(r rune) bool { return !unicode.IsPrint(r) && !unicode.Is(unicode.Join_Control, r) }
	parts := strings.FieldsFunc(strings.ToValidUTF8(s, "\uFFFD"), isUnprintable)
	return strings.TrimSpace(strings.Join(parts, " "))
}

// List joins up to five names with commas. If there are more names, it appends a text such as "and
// 3 more". The names must be valid UTF-8.
func List(names []string) string {
	const shown = 5
	if len(names) > shown {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:shown], ", "), len(names)-shown)
	}
	return strings.Join(names, ", ")
}
