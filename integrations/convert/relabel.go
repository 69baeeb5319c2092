package convert

import (
	"cmp"
	"maps"
	"regexp"
	"slices"
	"strings"
)

// relabelRule is an item of relabel_configs.
type relabelRule struct {
	from                               []string
	to, action, separator, replacement string
	pattern                            *regexp.Regexp
}

// addRule reads a rule, with the defaults of Prometheus.
func (j *job) addRule(n node) {
	const defaultRegex, defaultSeparator, defaultReplacement = "(.*)", ";", "$1"
	var r relabelRule
	// The decoder sets such a pointer to nil for a null.
	regex, separator, replacement := new(defaultRegex), new(defaultSeparator), new(defaultReplacement)
	j.read(n, fields{"source_labels": &r.from, "sourceLabels": &r.from, "target_label": &r.to, "targetLabel": &r.to,
		"action": &r.action, "regex": &regex, "replacement": &replacement, "separator": &separator}.ignoring("modulus"))
	r.action = strings.ToLower(cmp.Or(r.action, "replace"))
	r.separator = j.ruleText(separator, defaultSeparator)
	r.replacement = j.ruleText(replacement, defaultReplacement)
	pattern := j.ruleText(regex, defaultRegex)
	if j.isObject {
		// The operator omits an empty pattern.
		pattern = cmp.Or(pattern, defaultRegex)
	}
	r.pattern, _ = regexp.Compile("^(?s:" + pattern + ")$")
	isKnown := slices.Contains(strings.Fields("replace lowercase uppercase keep drop labeldrop labelkeep labelmap"), r.action)
	if !isKnown || r.pattern == nil {
		j.refuseIf(true, n.path, "the relabeling rule "+untranslated)
		return
	}
	j.rules = append(j.rules, r)
}

// ruleText returns the value of a rule's field, which is nil for a null. Prometheus reads a null as
// the empty text. Kubernetes removes it from a Probe, so the default applies there.
func (j *job) ruleText(value *string, defaultValue string) string {
	switch {
	case value != nil:
		return *value
	case j.isObject:
		return defaultValue
	}
	return ""
}

// apply changes the labels of a target, and reports whether the target stays. As in Prometheus, an
// empty value removes a label.
func (r relabelRule) apply(labels map[string]string) bool {
	var values []string
	for _, name := range r.from {
		values = append(values, labels[name])
	}
	source := strings.Join(values, r.separator)
	matches := r.pattern.MatchString(source)
	switch r.action {
	case "keep":
		return matches
	case "drop":
		return !matches
	case "replace":
		if matches {
			labels[r.pattern.ReplaceAllString(source, r.to)] = r.pattern.ReplaceAllString(source, r.replacement)
		}
	case "lowercase":
		labels[r.to] = strings.ToLower(source)
	case "uppercase":
		labels[r.to] = strings.ToUpper(source)
	case "labeldrop":
		maps.DeleteFunc(labels, func(name, _ string) bool { return r.pattern.MatchString(name) })
	case "labelkeep":
		maps.DeleteFunc(labels, func(name, _ string) bool { return !r.pattern.MatchString(name) })
	case "labelmap":
		before := maps.Clone(labels)
		// If two labels map to the same name, the later one in alphabetical order wins.
		for _, name := range slices.Sorted(maps.Keys(before)) {
			if r.pattern.MatchString(name) {
				labels[r.pattern.ReplaceAllString(name, r.replacement)] = before[name]
			}
		}
	}
	deleteEmpty(labels)
	return true
}

func deleteEmpty(labels map[string]string) {
	maps.DeleteFunc(labels, func(name, value string) bool { return name == "" || value == "" })
}
