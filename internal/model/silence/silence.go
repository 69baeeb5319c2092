// Package silence has the kind Silence, which stops the messages of alerts; see docs/alerts.md. It has no clock and no I/O.
package silence

import (
	"cmp"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
)

// MaxDuration limits how far in the future a silence may end.
const MaxDuration = 30 * 24 * time.Hour

// Silence stops the messages and reminders of the alerts that it matches. It has no namespace.
type Silence struct {
	spec.Meta
	Spec Spec
}

// Spec is the desired state of a Silence. The API's message SilenceSpec has the defaults and bounds.
type Spec struct {
	Matchers []Matcher
	Reason   string
	// Duration is set only in a request. The coordinator replaces it with EndTime.
	Duration  time.Duration
	EndTime   time.Time
	CreatedBy string
	// Acknowledgement is nil unless the silence acknowledges an alert.
	Acknowledgement *Acknowledgement
}

// Acknowledgement binds a silence to one firing alert.
type Acknowledgement struct {
	AlertID, Title string
}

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

// ForNode returns the matchers for the alerts about a node.
func ForNode(node string) []Matcher {
	return []Matcher{{"node", Equal, node}}
}

// ForWorkload returns the matchers for the alerts about a workload and its pods. kind is spelled as in manifests, such as "Deployment".
func ForWorkload(kind string, workload spec.ObjectName) []Matcher {
	return []Matcher{{"namespace", Equal, workload.Namespace}, {"kind", Equal, kind}, {"workload", Equal, workload.Name}}
}

// Default sets the defaults of unset fields.
func Default(s *Silence) {
	for i := range s.Spec.Matchers {
		m := &s.Spec.Matchers[i]
		m.MatchType = cmp.Or(m.MatchType, Equal)
	}
}

// Validate validates a silence whose defaults have been applied.
func Validate(s *Silence) []validation.FieldError {
	var errs validation.List
	if len(s.Spec.Matchers) == 0 {
		errs.Add("spec.matchers", validation.Required, nil, "at least one matcher")
	}
	return errs
}
