// Package jsonassert validates and applies the assertions of checks on JSON bodies and SQL results.
// docs/reference/checks.md has the rules for users.
//
// path.go selects values, and value.go compares them. partial.go handles a list whose end is
// unknown. The package has no clock: its caller limits the time through a [Budget].
//
// # Why no library evaluates the paths
//
// Paths are spelled as in kubectl, so kubectl's parser reads them. A check must also notice an item
// that lacks a field, and must compare integers exactly. We tried github.com/theory/jsonpath
// 0.13.1, which implements RFC 9535. A property-based test compared that library with this package
// on 20,000 random pairs of a path and a document:
//
//   - Alone, the library refused 7,172 paths, such as .a-b and .1, and selected other values in 438
//     cases. For example, it skips an item without the field, so that .nodes[*].state passes
//     although one node has no state.
//   - With kubectl's parser in front, and with our code for missing values after each step, 30
//     cases still differed. All had a filter.
//     The library's filters do not compare "1" with 1, and find that false > true
//     (findings/jsonpath-filter-order.sh). They also compare integers as float64.
//   - With our filters too, no case differed. But the library then only looked up keys and indexes,
//     and the 48 lines that called it replaced only 52 of ours.
package jsonassert

import (
	"cmp"
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/validation"
)

// Budget limits the CPU time of assertions.
type Budget struct {
	// Remains reports whether there is time for more work. Once it has returned false, the result
	// of Judge is meaningless.
	Remains func() bool
	// Match reports whether a pattern matches a text.
	Match func(*regexp.Regexp, string) bool
}

// unlimited is the Budget for validation, which compares only the short values in the assertion
// itself.
var unlimited = Budget{func() bool { return true }, (*regexp.Regexp).MatchString}

// Assertion is a compiled check.JSONAssertion. It is safe for concurrent use.
type Assertion struct {
	spec        check.JSONAssertion
	path        path
	comparisons []comparison
}

type comparison struct {
	// violation is the end of the message for a value that fails the comparison, such as `is not
	// "UP"`.
	violation string
	holds     func(any, Budget) bool
}

// compiler collects the comparisons of an Assertion, and the errors in its definition.
type compiler struct {
	Assertion
	// at is the field path of the comparisons in the manifest. Error messages begin with it.
	at   string
	errs []validation.FieldError
}

// Compile validates an assertion and prepares it for use. It also refuses an assertion that always
// fails or always passes. The parameter at is the assertion's field path in the manifest, which the
// errors name. The Assertion is usable only if there is no error.
// The caller must first limit the sizes with check.Validate.
func Compile(at string, a check.JSONAssertion) (*Assertion, []validation.FieldError) {
	c := &compiler{Assertion: Assertion{spec: a}, at: at}
	var err error
	c.path, err = parsePath(a.Path)
	c.refuseIf(err != nil, ".path", fmt.Sprint(err))
	hasOtherCondition := a.Compares() || a.AllowMissing
	c.refuseIf(a.Absent && hasOtherCondition, ".absent", "excludes the other conditions")
	c.refuseIf(a.Absent && strings.Trim(a.Path, "$@.") == "", ".absent", "the whole body is never absent")
	c.refuseIf(a.AllowMissing && !a.Compares(), ".allowMissing", "needs a comparison, or every body passes")
	if a.OfLength {
		c.at += ".length"
		c.refuseIf(!a.Compares(), "", "needs a comparison, such as {atLeast: 1}")
		c.refuseEmptyRange(new("0"), "<=")
		for _, text := range slices.Concat(listOf(a.Equals), a.In, listOf(a.NotEquals), a.NotIn) {
			c.refuseIf(strings.Trim(text, "0123456789") != "", "", "a length is a whole number, and not negative")
		}
	}
	c.addValues(listOf(a.Equals), true, "is not")
	c.addValues(a.In, true, "is not")
	c.addValues(append(listOf(a.NotEquals), a.NotIn...), false, "must not be")
	c.addPattern(".matches", a.Matches, true, "does not match")
	c.addPattern(".notMatches", a.NotMatches, false, "matches")
	c.addBound(".lessThan", "<", a.LessThan)
	c.addBound(".atMost", "<=", a.AtMost)
	c.addBound(".greaterThan", ">", a.GreaterThan)
	c.addBound(".atLeast", ">=", a.AtLeast)
	c.refuseEmptyRange(a.GreaterThan, "<")
	c.refuseEmptyRange(a.AtLeast, "<=")
	if allowed := append(listOf(a.Equals), a.In...); len(allowed) > 0 && len(c.errs) == 0 {
		passes := func(text string) bool { return c.violation(text, unlimited) == "" }
		c.refuseIf(!slices.ContainsFunc(allowed, passes), "", contradiction)
	}
	return &c.Assertion, c.errs
}

const contradiction = "no value satisfies all conditions"

func listOf(text *string) []string {
	if text == nil {
		return nil
	}
	return []string{*text}
}

func (c *compiler) refuseIf(invalid bool, field, message string) {
	if invalid {
		c.errs = append(c.errs, validation.FieldError{Path: c.at + field, Kind: validation.Invalid, Message: message})
	}
}

// refuseEmptyRange adds an error if no number lies between the given lower bound and the
// assertion's upper bounds, LessThan and AtMost. The lower bound must be less than LessThan. It is
// compared with AtMost by the operator toAtMost, which is "<" or "<=".
func (c *compiler) refuseEmptyRange(lower *string, toAtMost string) {
	violates := func(operator string, upper *string) bool {
		return lower != nil && upper != nil && !operators[operator](json.Number(*lower), *upper)
	}
	c.refuseIf(violates("<", c.spec.LessThan) || violates(toAtMost, c.spec.AtMost), "", contradiction)
}

func (c *compiler) add(violation string, holds func(any, Budget) bool) {
	c.comparisons = append(c.comparisons, comparison{violation, holds})
}

// addValues adds a comparison of the selected JSON value with a list of texts. If the parameter
// allowed is true, the value must equal one of the texts. Otherwise it must equal none of them. If
// the value is a string, it is compared with the texts as they are. For any other value, the texts
// are first parsed as JSON. A decimal number may also have a form that JSON lacks, such as +5, .5
// or 007.
func (c *compiler) addValues(texts []string, allowed bool, violation string) {
	if len(texts) == 0 {
		return
	}
	var values []any
	for _, text := range texts {
		if value, valid := Parse(text); valid {
			values = append(values, value)
		} else if _, isNumber := number(text); isNumber {
			values = append(values, json.Number(text))
		}
	}
	c.add(fmt.Sprintf(`%s "%.100s"`, violation, strings.Join(texts, `" or "`)), func(got any, _ Budget) bool {
		if text, isString := got.(string); isString {
			return slices.Contains(texts, text) == allowed
		}
		return slices.ContainsFunc(values, func(value any) bool { return equal(got, value) }) == allowed
	})
}

func (c *compiler) addPattern(field string, text *string, required bool, violation string) {
	if text != nil {
		pattern, err := regexp.Compile(*text)
		c.refuseIf(err != nil, field, fmt.Sprint(err))
		c.add(fmt.Sprintf("%s %#.100q", violation, *text), func(got any, b Budget) bool { return b.Match(pattern, Text(got)) == required })
	}
}

func (c *compiler) addBound(field, operator string, text *string) {
	if text != nil {
		bound := json.Number(*text)
		c.refuseIf(compare(bound, bound) == unordered, field, "must be a number")
		c.add(fmt.Sprintf("is not %s %.40s", operator, bound), func(got any, _ Budget) bool { return operators[operator](got, bound) })
	}
}

// violation describes the first comparison that does not hold, or returns "".
func (a *Assertion) violation(value any, budget Budget) string {
	for _, c := range a.comparisons {
		if budget.Remains() && !c.holds(value, budget) {
			return c.violation
		}
	}
	return ""
}

// Judgment is the result of an assertion. The zero value means that the assertion holds.
type Judgment struct {
	// Violation describes a failure without quoting the document.
	Violation string
	// Seen describes the part of the document that failed, and may be long.
	Seen string
	// MissingPath is the assertion's path, if the failure is that the document lacks it.
	MissingPath string
	// Undecided is true if the result depends on the unknown items of a [Partial].
	Undecided bool
}

// Judge applies the assertion to a document. Its values must have the types that Parse returns, or
// the type [Partial].
func (a *Assertion) Judge(document any, budget Budget) Judgment {
	values := a.path.selectFrom(document)
	if a.spec.OfLength && a.path.endsInList {
		return a.judgeCount(values, document, budget)
	}
	if len(values) == 0 {
		values = []any{missing{document}}
	}
	// Without a known value, the path may select nothing.
	undecided := len(values) == 1 && isUnread(values[0])
	for _, value := range values {
		judgment := a.judgeValue(value, budget)
		if judgment.Violation != "" {
			return judgment
		}
		undecided = undecided || judgment.Undecided
	}
	return Judgment{Undecided: undecided}
}

// judgeCount judges a length for a path that can select several values. The length is then the
// number of selected values.
func (a *Assertion) judgeCount(values []any, document any, budget Budget) Judgment {
	present := []any{}
	var hasMissing, hasUnread, mayEndEarly bool
	for _, value := range values {
		switch value := value.(type) {
		case missing:
			hasMissing = true
		case unread:
			hasUnread = true
			mayEndEarly = mayEndEarly || value.mayEndEarly
		default:
			present = append(present, value)
		}
	}
	allowsPart := a.spec.AllowMissing && len(present) > 0
	switch {
	case mayEndEarly && !allowsPart:
		return Judgment{Undecided: true}
	case hasMissing && !allowsPart:
		return a.judgeValue(missing{document}, budget)
	case hasUnread:
		return a.judgeOpenLength(len(present), budget)
	}
	return a.judgeValue(present, budget)
}

func (a *Assertion) judgeValue(value any, budget Budget) Judgment {
	subject := a.spec.Path
	mayBeMissing := a.spec.Absent || a.spec.AllowMissing
	violation := ""
	switch {
	case isMissing(value) && mayBeMissing:
	case isMissing(value):
		return Judgment{Violation: "the JSON body has no " + subject, Seen: "found only " + Text(value.(missing).parent), MissingPath: subject}
	case isUnread(value):
		return Judgment{Undecided: a.spec.Absent || a.spec.Compares() || value.(unread).mayEndEarly}
	case a.spec.Absent:
		violation = "must be absent"
	case a.spec.OfLength && isPartial(value):
		return a.judgeOpenLength(len(value.(Partial)), budget)
	case a.spec.OfLength && lengthOf(value) < 0:
		violation = "has no length"
	case a.spec.OfLength:
		subject = "the length of " + subject
		value = json.Number(Text(lengthOf(value)))
		violation = a.violation(value, budget)
	case hasPartial(value):
		return Judgment{Undecided: a.spec.Compares()}
	default:
		violation = a.violation(value, budget)
	}
	if violation == "" {
		return Judgment{}
	}
	return Judgment{Violation: subject + " " + violation, Seen: "it is " + cmp.Or(Text(value), "empty")}
}
