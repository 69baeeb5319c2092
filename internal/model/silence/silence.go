// Package silence has the kind Silence, which stops the messages of alerts; see
// docs/reference/alerts.md. It has no clock and no I/O.
package silence

import (
	"cmp"
	"fmt"
	"regexp"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
)

const (
	// MaxDuration limits how far in the future a silence may end.
	MaxDuration = 30 * 24 * time.Hour
	// AcknowledgementDuration is the longest time for which an acknowledgement lasts.
	AcknowledgementDuration = 24 * time.Hour
	// MaxSilences limits the silences of a cluster. Acknowledgements have a separate limit of the
	// same size.
	MaxSilences = 1000
	// maxReason limits a reason, in bytes.
	maxReason = 1 << 10
)

// Silence stops the messages and reminders of the alerts that it matches. It has no namespace.
type Silence struct {
	spec.Meta
	Spec Spec
}

// Spec is the desired state of a Silence. The API's message SilenceSpec has the defaults and
// bounds.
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

// AcknowledgementName returns the name of the silence that acknowledges an alert. Each alert has
// only one, so the first of two users wins.
func AcknowledgementName(alertID string) string { return "ack-" + alertID }

// acknowledgementName matches all results of AcknowledgementName.
var acknowledgementName = regexp.MustCompile(`^ack-[0-9a-f]{16}$`)

// identifyingLabels are the labels that an acknowledgement shows as its matchers.
var identifyingLabels = []string{"alertname", "namespace", "check", "instance", "kind", "workload", "node", "coordinator"}

// NewAcknowledgement returns the silence with which a user takes an alert. Its matchers only
// describe the alert, and the ID selects it.
func NewAcknowledgement(alert Acknowledgement, labels map[string]string, user, reason string, now time.Time) *Silence {
	s := &Silence{
		Meta: spec.Meta{Name: AcknowledgementName(alert.AlertID), CreateTime: now, Generation: 1},
		Spec: Spec{Reason: reason, EndTime: now.Add(AcknowledgementDuration), CreatedBy: user, Acknowledgement: &alert},
	}
	for _, name := range identifyingLabels {
		if value := labels[name]; value != "" {
			s.Spec.Matchers = append(s.Spec.Matchers, Matcher{name, Equal, value})
		}
	}
	return s
}

// LongestDuration returns how far in the future this silence may end.
func (s *Silence) LongestDuration() time.Duration {
	if s.Spec.Acknowledgement != nil {
		return AcknowledgementDuration
	}
	return MaxDuration
}

// Default sets the defaults of unset fields.
func Default(s *Silence) {
	for i := range s.Spec.Matchers {
		m := &s.Spec.Matchers[i]
		m.MatchType = cmp.Or(m.MatchType, Equal)
	}
}

// Validate validates a silence that a user writes, after its defaults have been applied.
// [ValidateEnd] has the rules that need the time.
func Validate(s *Silence) []validation.FieldError {
	meta := s.Meta
	meta.Namespace = "default" // a silence has none, but ValidateMeta requires one
	errs := spec.ValidateMeta(&meta)
	if acknowledgementName.MatchString(s.Name) {
		errs.Add("metadata.name", validation.Forbidden, nil, `belongs to an acknowledgement, which only "muster ack" can write`)
	}
	errs = append(errs, ValidateMatchers("spec.matchers", s.Spec.Matchers)...)
	errs = append(errs, ValidateReason("spec.reason", s.Spec.Reason)...)
	switch duration := s.Spec.Duration; {
	case duration == 0 && s.Spec.EndTime.IsZero():
		errs.Add("spec.duration", validation.Required, nil, "a silence needs a duration or spec.endTime")
	case duration == 0:
	case !s.Spec.EndTime.IsZero():
		errs.Add("spec.duration", validation.Forbidden, nil, "may not be set together with spec.endTime")
	case duration < time.Second || duration > MaxDuration:
		errs.Add("spec.duration", validation.Invalid, duration.String(), "must be 1s to 720h (30 days)")
	}
	return errs
}

// ValidateEnd validates the end of a silence at the time of its write.
func ValidateEnd(s *Silence, now time.Time) (errs validation.List) {
	end := s.Spec.EndTime
	clock := "; the coordinator's clock shows " + spec.FormatUTC(now)
	switch {
	case end.IsZero():
	case !end.After(now):
		errs.Add("spec.endTime", validation.Invalid, end.Format(time.RFC3339), "has passed"+clock)
	case end.After(now.Add(MaxDuration)):
		errs.Add("spec.endTime", validation.Invalid, end.Format(time.RFC3339), "must be within 30 days"+clock)
	}
	return errs
}

// ValidateReason validates the reason of a silence or an acknowledgement. The errors have the given
// path.
func ValidateReason(path, reason string) (errs validation.List) {
	if len(reason) > maxReason {
		errs.Add(path, validation.TooLong, nil, fmt.Sprintf("at most %d bytes", maxReason))
	}
	return errs
}
