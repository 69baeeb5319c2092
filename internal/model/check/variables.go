package check

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/model/validation"
)

// EnvVar is a variable of a check. Either Value or Secret is set. As in a container, Value may use
// the variables before it.
type EnvVar struct {
	Name, Value string
	Secret      *SecretKeyRef
}

// Expands reports whether the probe has variables. Only then "$(" has a meaning in its texts, so
// that older checks send what they sent.
func (p *Probe) Expands() bool { return len(p.Env) > 0 || p.extracts() }

func (p *Probe) extracts() bool {
	return slices.ContainsFunc(p.HTTPSteps, func(step Step) bool { return len(step.Extract) > 0 })
}

// IsConfidential reports whether a server could repeat a value that viewers must not see. That is
// so if the probe uses a Secret, extracts a value or logs in. The results of such a probe show no
// text from a server.
func (p *Probe) IsConfidential() bool {
	return p.logsIn() || p.extracts() || len(p.SecretKeys()) > 0
}

func (p *Probe) logsIn() bool {
	hasDatabasePassword := p.Database != nil && p.Database.Password != ""
	return hasDatabasePassword || slices.ContainsFunc(p.requests(), (*HTTP).hasLogin)
}

// sendsPassword reports whether the probe logs in, or sends a value of a Secret. The key of a
// client certificate never leaves the node.
func (p *Probe) sendsPassword() bool {
	withoutTLS := *p
	withoutTLS.TLS = nil
	return p.logsIn() || len(withoutTLS.SecretKeys()) > 0
}

// Segment is a part of a text. It is either literal text, or the name of a variable.
type Segment struct{ Literal, Variable string }

// variableName is the syntax of a variable's name. It is that of Kubernetes before version 1.30.
const variableName = `[-._a-zA-Z][-._a-zA-Z0-9]*`

// reference matches dollar signs before an opening parenthesis. Its groups are the signs, and the
// name with its closing parenthesis.
var reference = regexp.MustCompile(`(\$+)\((` + variableName + `\))?`)

// Segments splits a text of the probe at its references, which have the form $(NAME). Before "(",
// two dollar signs stand for one, so "$$(" is the literal "$(". All other dollar signs are literal.
// If the probe has no variables, the whole text is literal.
func (p *Probe) Segments(text string) []Segment {
	if !p.Expands() {
		return []Segment{{Literal: text}}
	}
	var segments []Segment
	done := 0
	for _, at := range reference.FindAllStringSubmatchIndex(text, -1) {
		start, end := at[0], at[1]
		parenthesis := at[3]
		signs := parenthesis - start
		hasName := at[4] >= 0
		if signs%2 == 1 && hasName {
			literal := text[done:start] + strings.Repeat("$", signs/2)
			segments = append(segments, Segment{Literal: literal}, Segment{Variable: text[parenthesis+1 : end-1]})
		} else {
			literal := text[done:start] + strings.Repeat("$", (signs+1)/2) + text[parenthesis:end]
			segments = append(segments, Segment{Literal: literal})
		}
		done = end
	}
	return append(segments, Segment{Literal: text[done:]})
}

// Variables returns the names of the variables that a text of the probe uses, in order.
func (p *Probe) Variables(text string) (names []string) {
	for _, segment := range p.Segments(text) {
		if segment.Variable != "" {
			names = append(names, segment.Variable)
		}
	}
	return names
}

// An Escape returns a variable's value in the form that its place needs, or an error if the place
// can't have the value. The error must not repeat the value.
type Escape func(value string) (string, error)

// Verbatim is the Escape for a place that can have any value.
func Verbatim(value string) (string, error) { return value, nil }

// Expand replaces each reference in a text of the probe with the escaped value of its variable. It
// never expands a value again. Its errors name the variable, and never its value.
func (p *Probe) Expand(text string, values map[string]string, escape Escape) (string, error) {
	return p.expandByPlace(text, values, maxExpandedText, func(string) Escape { return escape })
}

// expandByPlace is like Expand, for a text whose places need different escapes. It passes each
// literal part to escapeAfter, in order. That function returns the Escape for the reference after
// the part. limit is the largest size of the result, in bytes.
func (p *Probe) expandByPlace(text string, values map[string]string, limit int, escapeAfter func(literal string) Escape) (string, error) {
	var expanded strings.Builder
	var escape Escape
	for _, segment := range p.Segments(text) {
		if segment.Variable == "" {
			expanded.WriteString(segment.Literal)
			escape = escapeAfter(segment.Literal)
			continue
		}
		value, isSet := values[segment.Variable]
		if !isSet {
			return "", fmt.Errorf("$(%s) is not set", segment.Variable)
		}
		escaped, err := escape(value)
		if err != nil {
			return "", fmt.Errorf("$(%s) %w", segment.Variable, err)
		}
		if expanded.Len()+len(escaped) > limit {
			return "", fmt.Errorf("$(%s) makes the text longer than %d KiB", segment.Variable, limit>>10)
		}
		expanded.WriteString(escaped)
	}
	return expanded.String(), nil
}

// envNames returns the names of the variables in Env. It leaves out those beyond the limit, so that
// an invalid check is cheap to refuse.
func (p *Probe) envNames() (names []string) {
	for _, variable := range p.Env[:min(len(p.Env), maxCheckItems)] {
		names = append(names, variable.Name)
	}
	return names
}

// validateVariables rejects a text that uses another variable than the known ones.
func (p *Probe) validateVariables(at, text string, known []string) validation.List {
	var errs validation.List
	for _, name := range p.Variables(text) {
		if !slices.Contains(known, name) {
			message := fmt.Sprintf("the variable $(%s) is not set here: add it to spec.env, or write $$( for the text $(", name)
			errs.Add(at, validation.Invalid, nil, message)
			break
		}
	}
	return errs
}
