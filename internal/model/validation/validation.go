// Package validation has the errors about the fields of an object, and the rules that all kinds
// share, such as the syntax of names.
// The field paths and the error messages are the same as in Kubernetes. The rules for a single kind
// of object are next to that kind's type, in the packages spec and check.
package validation

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
)

// ErrorKind classifies a FieldError. The kinds match Kubernetes' field error types, except for
// NotBuilt.
type ErrorKind string

// The kinds of field errors.
const (
	Required     ErrorKind = "Required"
	Invalid      ErrorKind = "Invalid"
	NotSupported ErrorKind = "NotSupported"
	Forbidden    ErrorKind = "Forbidden"
	Duplicate    ErrorKind = "Duplicate"
	TooLong      ErrorKind = "TooLong"
	TooMany      ErrorKind = "TooMany"
	NotFound     ErrorKind = "NotFound"
	// NotBuilt marks a valid Kubernetes feature that muster does not implement yet.
	NotBuilt ErrorKind = "NotBuilt"
)

// FieldError is a problem with a field of an object. If Warning is set, the object is still
// accepted.
type FieldError struct {
	// Path is the field's Kubernetes path, such as spec.containers[0].livenessProbe.periodSeconds.
	Path    string
	Kind    ErrorKind
	Value   any
	Message string
	Warning bool
	// Immutable is true if the error is about an update to a field that can't be changed. The same
	// value may be valid in a new object.
	Immutable bool
	// Remedy tells the user how to change an immutable field in another way. If Remedy is empty,
	// the method Detail advises the user to replace the object.
	Remedy string
	// MissingKind and MissingName are set in a warning that the field refers to an object that does
	// not exist.
	MissingKind, MissingName string
}

// ReasonImmutable is the reason of an error about an immutable field.
const ReasonImmutable = "Immutable"

// Reason returns the machine-readable cause of the error, as the API reports it: ReasonImmutable,
// or else the error's kind.
func (f *FieldError) Reason() string {
	if f.Immutable {
		return ReasonImmutable
	}
	return string(f.Kind)
}

// Detail formats the error without its path.
func (f *FieldError) Detail() string {
	words := map[ErrorKind]string{
		Required: "Required value", Invalid: "Invalid value", NotSupported: "Unsupported value", Forbidden: "Forbidden",
		Duplicate: "Duplicate value", TooLong: "Too long", TooMany: "Too many", NotFound: "Not found", NotBuilt: "Not built yet",
	}[f.Kind]
	if f.Warning {
		words = "Warning"
	}
	if f.Value != nil {
		switch v := f.Value.(type) {
		case string:
			words += fmt.Sprintf(": %q", v)
		default:
			words += fmt.Sprintf(": %v", v)
		}
	}
	if f.Message != "" {
		words += ": " + f.Message
	}
	if f.Immutable {
		words += "; " + cmp.Or(f.Remedy, "delete it first, or apply with --replace")
	}
	return words
}

// String formats the path and the detail on one line.
func (f *FieldError) String() string {
	if f.Path == "" {
		return f.Detail()
	}
	return f.Path + ": " + f.Detail()
}

// SplitWarnings separates warnings from errors and formats the warnings as text.
func SplitWarnings(all []FieldError) (warnings []string, errs []FieldError) {
	for i := range all {
		if all[i].Warning {
			warnings = append(warnings, all[i].Path+": "+all[i].Message)
		} else {
			errs = append(errs, all[i])
		}
	}
	return warnings, errs
}

// List collects the validation errors and warnings of one object. In its methods, the parameters
// "at" and "path" are the Kubernetes path of a field, such as spec.replicas.
type List []FieldError

// HasErrors reports whether the list has an entry that is not a warning.
func (l *List) HasErrors() bool {
	return slices.ContainsFunc(*l, func(f FieldError) bool { return !f.Warning })
}

// Add records an error. A nil value is left out of the message.
func (l *List) Add(path string, kind ErrorKind, value any, message string) {
	*l = append(*l, FieldError{Path: path, Kind: kind, Value: value, Message: message})
}

// Warn records a warning.
func (l *List) Warn(path, message string) {
	*l = append(*l, FieldError{Path: path, Message: message, Warning: true})
}

// Syntax records an error if the given function, such as CheckDNSLabel, rejects the value.
func (l *List) Syntax(at, value string, check func(string) string) {
	if why := check(value); why != "" {
		l.Add(at, Invalid, value, why)
	}
}

// RequiredSyntax records an error if the value is empty, or if the given function rejects the
// value.
func (l *List) RequiredSyntax(at, value string, check func(string) string) {
	if value == "" {
		l.Add(at, Required, nil, "")
		return
	}
	l.Syntax(at, value, check)
}

// OneOf records an error unless the value is one of the supported ones.
func (l *List) OneOf(at, value string, supported ...string) {
	if !slices.Contains(supported, value) {
		l.Add(at, NotSupported, value, `supported values: "`+strings.Join(supported, `", "`)+`"`)
	}
}

// OneOfIfSet is like OneOf, but accepts the empty value.
func (l *List) OneOfIfSet(at, value string, supported ...string) {
	if value != "" {
		l.OneOf(at, value, supported...)
	}
}

// NonNegative records an error if n is negative.
func (l *List) NonNegative(at string, n int64) {
	if n < 0 {
		l.Add(at, Invalid, n, "must be greater than or equal to 0")
	}
}

// AtMost records an error if n, the length of a list, exceeds the limit.
func (l *List) AtMost(path string, n, limit int) {
	if n > limit {
		l.Add(path, TooMany, n, fmt.Sprintf("at most %d", limit))
	}
}

// Between records an error if n is outside the given range. The parameters "least" and "most" are
// the lowest and highest valid values.
func (l *List) Between(at string, n, least, most int64) {
	if n < least || n > most {
		l.Add(at, Invalid, n, fmt.Sprintf("must be between %d and %d", least, most))
	}
}

// WholeSeconds is like Between, for a duration that must be a whole number of seconds.
func (l *List) WholeSeconds(at string, d, least, most time.Duration) {
	if d%time.Second != 0 {
		l.Add(at, Invalid, d, "must be a whole number of seconds")
	} else {
		l.Between(at, int64(d/time.Second), int64(least/time.Second), int64(most/time.Second))
	}
}
