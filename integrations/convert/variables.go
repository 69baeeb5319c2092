package convert

import (
	"fmt"
	"maps"
	"regexp"
	"slices"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// The old tools send "$(" as it is, but a check with variables needs "$$(" for it. Only the
// finished check shows whether it has variables.
// So a draft's texts have a mark in the place of each variable, and writeVariables replaces the
// marks at the end.

// markPrefix begins a mark. Neither a URL nor JSON escapes a character of a mark.
const markPrefix = "~muster-variable~"

var (
	// anyMark matches a mark. Its group is the variable's name.
	anyMark = regexp.MustCompile(markPrefix + `([^~]+)~`)
	// ambiguousDollars matches the dollar signs that will stand before "(". Its groups are the
	// signs, and the text that follows.
	ambiguousDollars = regexp.MustCompile(`(\$+)(\(|` + markPrefix + `)`)
)

// mark returns the text that stands for a variable in a draft.
func mark(name string) string { return markPrefix + name + "~" }

// withReferences returns a draft's text as a check with variables needs it.
func withReferences(text string) string {
	text = ambiguousDollars.ReplaceAllString(text, "${1}${1}${2}")
	return anyMark.ReplaceAllString(text, "$$(${1})")
}

// writeVariables applies withReferences to each text of the probe in which a check expands
// variables.
func writeVariables(p *check.Probe) {
	if !p.Expands() {
		return
	}
	for i := range p.HTTPSteps {
		step := &p.HTTPSteps[i]
		step.URL = withReferences(step.URL)
		writeRequestVariables(&step.HTTP)
	}
	writeRequestVariables(p.HTTP)
}

func writeRequestVariables(h *check.HTTP) {
	texts := []*string{&h.Body}
	for i := range h.Headers {
		texts = append(texts, &h.Headers[i].Value)
	}
	if login := h.OAuth2; login != nil {
		texts = append(texts, &login.TokenURL, &login.ClientID, &login.ClientSecret)
		for i := range login.Scopes {
			texts = append(texts, &login.Scopes[i])
		}
		for name, value := range login.EndpointParams {
			login.EndpointParams[name] = withReferences(value)
		}
	}
	for _, text := range texts {
		*text = withReferences(*text)
	}
}

// vault collects the credentials of one check in its Secret. A variable has the name of its key in
// that Secret.
type vault struct {
	secret spec.Secret
	// variables has the keys that the check reads as variables.
	variables map[string]bool
	// extracted has the names of the variables that steps set.
	extracted []string
}

// store puts a value into the Secret, and returns its key. If the wanted key has another meaning
// already, the key gets a number.
func (v *vault) store(wanted, value string) *check.SecretKeyRef {
	key := wanted
	for number := 2; !v.canStore(key, value); number++ {
		key = fmt.Sprintf("%s_%d", wanted, number)
	}
	v.secret.Data[key] = []byte(value)
	return &check.SecretKeyRef{Name: v.secret.Name, Key: key}
}

func (v *vault) canStore(key, value string) bool {
	if stored, exists := v.secret.Data[key]; exists {
		return string(stored) == value
	}
	return !slices.Contains(v.extracted, key)
}

// hide puts a value into the Secret, and returns the mark of a variable that has this value. An
// empty value stays empty.
func (v *vault) hide(name, value string) string {
	if value == "" {
		return ""
	}
	key := v.store(variableName(name), value).Key
	v.variables[key] = true
	return mark(key)
}

// env returns the variables that hide has made.
func (v *vault) env() (env []check.EnvVar) {
	for _, key := range slices.Sorted(maps.Keys(v.variables)) {
		env = append(env, check.EnvVar{Name: key, Secret: &check.SecretKeyRef{Name: v.secret.Name, Key: key}})
	}
	return env
}

// variableName returns a name that a variable can have. It must not begin with a digit.
func variableName(name string) string {
	if name[0] >= '0' && name[0] <= '9' {
		return "_" + name
	}
	return name
}
