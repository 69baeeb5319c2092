package convert

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/model/check"
)

// This file translates the context of a suite. Gatus replaces [CONTEXT].NAME with a constant of the
// suite, or with a value that an earlier endpoint has stored. A constant becomes a part of the
// text, unless its name is that of a credential. All other values become variables.

const contextPrefix = "[CONTEXT]."

var (
	// contextPlaceholder matches what Gatus replaces in a URL, a header and a body.
	contextPlaceholder = regexp.MustCompile(regexp.QuoteMeta(contextPrefix) + `[\w.-]+`)
	// comparedWithContext matches a condition whose right side is such a placeholder. Its groups
	// are the rest, and the placeholder's name.
	comparedWithContext = regexp.MustCompile(`^(\S+ +\S+ +)` + regexp.QuoteMeta(contextPrefix) + `([\w.-]+)\s*$`)
	// placeholderBeforePath matches a URL with a placeholder in its scheme, user, host or port.
	placeholderBeforePath = regexp.MustCompile(`^(\w+://)?[^/?#]*` + regexp.QuoteMeta(contextPrefix))
)

// A check escapes a variable, and Gatus does not. These patterns match the values for which a
// server sees no difference.
var (
	anyValue   = regexp.MustCompile(``)
	sameInURL  = regexp.MustCompile(`^[^%+&/?#]*$`)
	sameInBody = map[check.BodyFormat]*regexp.Regexp{
		check.JSONBody:  regexp.MustCompile(`^[^"\\]*$`),
		check.FormBody:  regexp.MustCompile(`^[^%+&]*$`),
		check.OtherBody: check.PlainValue,
	}
	// A check refuses a semicolon in the value of a cookie.
	sameInHeader = regexp.MustCompile(`^[^;]*$`)
)

// storedValue is an entry in the mapping "store" of an endpoint.
type storedValue struct {
	// step is the endpoint's position in the suite.
	step int
	// source is a placeholder such as [BODY].token.
	source string
	// replaces is true if the context had this key before.
	replaces bool
}

// constant returns a value of the suite's initial context as Gatus formats it. The dots in name
// separate the keys of nested mappings.
func (s *suite) constant(name string) (text string, exists bool) {
	var value any = s.context
	for key := range strings.SplitSeq(name, ".") {
		mapping, _ := value.(map[string]any)
		value, exists = mapping[key]
		if !exists {
			return "", false
		}
	}
	return fmt.Sprint(value), true
}

// isStored reports whether an earlier endpoint stores the key with which a name begins.
func (s *suite) isStored(name string) bool {
	key, _, _ := strings.Cut(name, ".")
	_, exists := s.stored[key]
	return exists
}

// noteStore adds the mapping "store" of the next endpoint to the context.
func (s *suite) noteStore(path string, store map[string]string) {
	for key, source := range store {
		s.refuseIf(strings.Contains(key, "."), path+"."+key, "a key with a dot "+untranslated)
		_, isConstant := s.context[key]
		s.stored[key] = storedValue{step: len(s.steps), source: strings.TrimSpace(source), replaces: isConstant || s.isStored(key)}
	}
}

// resolveContext replaces the placeholders in the request and in the conditions of an endpoint.
func (s *suite) resolveContext(path string, e *endpoint) {
	s.refuseIf(placeholderBeforePath.MatchString(e.url), path+".url", "[CONTEXT] before the path "+untranslated)
	e.url = s.resolve(path+".url", e.url, sameInURL)
	for _, name := range slices.Sorted(maps.Keys(e.headers)) {
		e.headers[name] = s.resolve(path+".headers", e.headers[name], sameInHeader)
	}
	if e.graphQL {
		// Gatus escapes the whole query as a JSON string, so a check sends the same.
		e.http.Body = s.resolve(path+".body", e.http.Body, anyValue)
	} else {
		e.http.Body = s.resolve(path+".body", e.http.Body, sameInBody[e.bodyFormat()])
	}
	for i, text := range e.conditions {
		e.conditions[i] = s.resolveCondition(path+".conditions", text)
	}
}

// resolve replaces each placeholder in a text with a constant or a mark. allowed matches the values
// that a variable may have there.
func (s *suite) resolve(path, text string, allowed *regexp.Regexp) string {
	return contextPlaceholder.ReplaceAllStringFunc(text, func(placeholder string) string {
		name := strings.TrimPrefix(placeholder, contextPrefix)
		if s.isStored(name) {
			return s.extract(path, name)
		}
		value, exists := s.constant(name)
		s.refuseIf(!exists, path, placeholder+" is not set here")
		s.refuseUnset(path, &value)
		if value == "" || !check.CredentialName.MatchString(name) {
			return value
		}
		s.refuseIf(!allowed.MatchString(value), path, placeholder+" has a character that a check can't send unchanged here")
		s.secretValues[variableName(name)] = value
		return mark(variableName(name))
	})
}

// resolveCondition replaces a constant on the right side of a condition. A condition can't have a
// variable, so all other placeholders stay, and addConditions refuses them.
func (s *suite) resolveCondition(path, text string) string {
	groups := comparedWithContext.FindStringSubmatch(text)
	if groups == nil {
		return text
	}
	name := groups[2]
	value, _ := s.constant(name)
	needsVariable := s.isStored(name) || check.CredentialName.MatchString(name)
	if needsVariable || value == "" || value != strings.TrimSpace(value) {
		return text
	}
	s.refuseUnset(path, &value)
	return groups[1] + value
}

// extract makes an earlier step set the variable for a stored value, and returns the variable's
// mark.
//
// If a response lacks a value, Gatus fails only when an endpoint uses it, but a step fails at once.
// So a step extracts only the values that are used.
func (s *suite) extract(path, name string) string {
	stored := s.stored[name]
	extraction := check.Extraction{Name: variableName(name)}
	field := jsonField.FindStringSubmatch(stored.source)
	switch {
	case stored.replaces:
		// If the response lacks the new value, Gatus goes on with the old one.
		s.refuseIf(true, path, contextPrefix+name+" is set twice, which "+untranslated)
	case stored.source == "[BODY]":
		extraction.Regexp = `(?s)^\s*(.*?)\s*$`
	case field != nil && stored.source == "[BODY]"+field[2]:
		extraction.JSON = field[2]
	default:
		s.refuseIf(true, path, "the source of "+contextPrefix+name+" "+untranslated)
	}
	if step := &s.steps[stored.step]; !slices.Contains(step.extract, extraction) {
		step.extract = append(step.extract, extraction)
	}
	return mark(extraction.Name)
}

// examineVariables gives a hint if it may matter that a check escapes a stored value. Gatus inserts
// it unchanged.
func (e *endpoint) examineVariables(path string) {
	isInText := anyMark.MatchString(e.http.Body) && e.bodyFormat() != check.JSONBody
	if isInText || anyMark.MatchString(e.url) {
		e.hints.add(path + ": a check escapes or refuses special characters in a variable, so make sure that it has a single, plain value")
	}
}
