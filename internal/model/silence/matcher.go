package silence

import (
	"fmt"
	"maps"
	"regexp"
	"regexp/syntax"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
)

const (
	// maxMatchers limits the matchers of a silence. maxText limits the name and the value of each,
	// in bytes.
	maxMatchers, maxText = 32, 1 << 10
	// maxInstructions limits the compiled size of a silence's patterns together. A short pattern
	// with repetitions can be huge.
	maxInstructions = 4000
)

// MatchType is the comparison of a Matcher.
type MatchType string

// The comparisons, spelled as in Alertmanager.
const (
	Equal     MatchType = "="
	NotEqual  MatchType = "!="
	Regexp    MatchType = "=~"
	NotRegexp MatchType = "!~"
)

// Matcher is a condition on one label of an alert. A missing label counts as empty.
type Matcher struct {
	Name      string
	MatchType MatchType
	Value     string
}

// ForCheck returns the matchers for all alerts about the targets of a check.
func ForCheck(check spec.ObjectName) []Matcher {
	return []Matcher{{"namespace", Equal, check.Namespace}, {"check", Equal, check.Name}}
}

// ForNode returns the matchers for the alerts about a node, about the coordinator that is lost with
// it, and about its targets in checks with eachNode. The alerts about pods belong to their
// workloads.
func ForNode(node string) []Matcher {
	return []Matcher{{"node", Equal, node}}
}

// ForWorkload returns the matchers for the alerts about a workload and its pods. kind is spelled as
// in manifests, such as "Deployment".
// A pod without an owner is its own workload, and the Jobs of a CronJob belong to the CronJob.
func ForWorkload(kind string, workload spec.ObjectName) []Matcher {
	return []Matcher{{"namespace", Equal, workload.Namespace}, {"kind", Equal, kind}, {"workload", Equal, workload.Name}}
}

// ForSelector returns the matchers for a selector of labels. They apply to all labels of an alert's
// check, and to the alert's own labels, in all namespaces. A label with an empty value counts as
// missing. It fails if a silence can't have these matchers.
func ForSelector(selector spec.Selector) ([]Matcher, error) {
	var matchers []Matcher
	for _, key := range slices.Sorted(maps.Keys(selector.Labels)) {
		matchers = append(matchers, Matcher{check.RoutingLabelName(key), Equal, selector.Labels[key]})
	}
	for _, expression := range selector.Expressions {
		matchers = append(matchers, forExpression(expression))
	}
	if errs := ValidateMatchers("selector", matchers); len(errs) > 0 {
		return nil, fmt.Errorf("the selector: %s", errs[0].Message)
	}
	return matchers, nil
}

func forExpression(e spec.SelectorExpression) Matcher {
	name := check.RoutingLabelName(e.Key)
	one, several := Equal, Regexp
	switch e.Operator {
	case spec.Exists:
		return Matcher{name, NotEqual, ""}
	case spec.DoesNotExist:
		return Matcher{name, Equal, ""}
	case spec.NotIn:
		one, several = NotEqual, NotRegexp
	case spec.In:
	}
	if len(e.Values) == 1 {
		return Matcher{name, one, e.Values[0]}
	}
	var patterns []string
	for _, value := range e.Values {
		patterns = append(patterns, regexp.QuoteMeta(value))
	}
	return Matcher{name, several, strings.Join(patterns, "|")}
}

// unsilenceable has the alerts which say that muster itself can't alert.
var unsilenceable = []string{"NoLeader", "NotificationsFailing"}

// CanSilence reports whether silences and acknowledgements apply to the alerts with this name.
func CanSilence(alertName string) bool { return !slices.Contains(unsilenceable, alertName) }

// Filter is a list of matchers in compiled form. It is safe for concurrent use.
type Filter []condition

type condition struct {
	Matcher
	// pattern is nil unless the matcher has one.
	pattern *regexp.Regexp
}

// Compile returns the filter for matchers whose defaults have been applied. It fails if a pattern
// is invalid.
func Compile(matchers []Matcher) (Filter, error) {
	filter := make(Filter, len(matchers))
	for i, m := range matchers {
		filter[i].Matcher = m
		if !m.hasPattern() {
			continue
		}
		pattern, err := regexp.Compile("^(?s:" + m.Value + ")$")
		if err != nil {
			return nil, err
		}
		filter[i].pattern = pattern
	}
	return filter, nil
}

func (m Matcher) hasPattern() bool { return m.MatchType == Regexp || m.MatchType == NotRegexp }

// Matches reports whether labels meet all conditions.
func (f Filter) Matches(labels map[string]string) bool {
	for _, c := range f {
		if !c.accepts(labels[c.Name]) {
			return false
		}
	}
	return true
}

func (c condition) accepts(value string) bool {
	if c.pattern != nil {
		return c.pattern.MatchString(value) == (c.MatchType == Regexp)
	}
	return (value == c.Value) == (c.MatchType == Equal)
}

// typicalNames has names of alerts. A matcher that accepts all of them excludes almost nothing.
var typicalNames = []string{"CheckDown", "CheckWarning", "NodeLost", "StoreAlmostFull", "WorkloadUnavailable"}

// selects reports whether a condition keeps its silence from matching everything. As in
// Alertmanager, it must refuse a missing label. A severity selects nothing, because nearly all
// outages have the same one.
func (c condition) selects() bool {
	if c.accepts("") || c.Name == "severity" {
		return false
	}
	return c.Name != "alertname" || slices.ContainsFunc(typicalNames, func(name string) bool { return !c.accepts(name) })
}

// ValidateMatchers validates matchers whose defaults have been applied. The errors are at the given
// path, or below it.
func ValidateMatchers(path string, matchers []Matcher) (errs validation.List) {
	if len(matchers) == 0 {
		errs.Add(path, validation.Required, nil, "at least one matcher")
	}
	errs.AtMost(path, len(matchers), maxMatchers)
	if len(errs) > 0 {
		return errs
	}
	instructions := 0
	for i, m := range matchers {
		size, wrong := validateMatcher(fmt.Sprintf("%s[%d]", path, i), m)
		instructions += size
		errs = append(errs, wrong...)
	}
	if instructions > maxInstructions {
		errs.Add(path, validation.TooLong, nil, "the patterns are too complex: use fewer or smaller repetitions")
	}
	if len(errs) > 0 {
		return errs
	}
	filter, err := Compile(matchers)
	if err != nil {
		errs.Add(path, validation.Invalid, nil, err.Error())
	} else if !slices.ContainsFunc(filter, condition.selects) {
		errs.Add(path, validation.Forbidden, nil,
			"may not match everything: name a check, a node, a workload or the value of a label other than severity")
	}
	return errs
}

// validateMatcher also returns the number of instructions in the matcher's pattern.
func validateMatcher(path string, m Matcher) (instructions int, errs validation.List) {
	if len(m.Name) > maxText || len(m.Value) > maxText {
		errs.Add(path, validation.TooLong, nil, fmt.Sprintf("a name and a value have at most %d bytes each", maxText))
		return 0, errs
	}
	errs.RequiredSyntax(path+".name", m.Name, checkLabelName)
	errs.OneOf(path+".matchType", string(m.MatchType), string(Equal), string(NotEqual), string(Regexp), string(NotRegexp))
	if m.Name == "alertname" && m.MatchType == Equal && !CanSilence(m.Value) {
		errs.Add(path+".value", validation.Forbidden, nil, "no silence stops "+m.Value)
	}
	if !m.hasPattern() {
		return 0, errs
	}
	// The pattern is parsed without its anchors. Otherwise one such as "a)|(.*" could escape from
	// them.
	parsed, err := syntax.Parse(m.Value, syntax.Perl)
	if err != nil {
		errs.Add(path+".value", validation.Invalid, m.Value, err.Error())
		return 0, errs
	}
	program, _ := syntax.Compile(parsed.Simplify()) // never fails
	return len(program.Inst), errs
}

func checkLabelName(name string) string {
	if inAlerts := check.RoutingLabelName(name); inAlerts != name {
		return fmt.Sprintf("alerts have this label as %q", inAlerts)
	}
	return ""
}
