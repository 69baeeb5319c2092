package manifest

import "github.com/musterhq/muster/internal/model/silence"

// SilenceForm converts silences to and from manifests. See docs/reference/alerts.md for their
// fields.
var SilenceForm = RegisterOwn("Silence", mapSilence, withDefaults(silence.Default, silence.Validate))

func mapSilence(m *Mapper, s *silence.Silence) {
	m.Ignore("status")
	m = m.Object("spec")
	List(m, "matchers", &s.Spec.Matchers, func(m *Mapper, matcher *silence.Matcher) {
		m.Field("name", &matcher.Name)
		m.Field("matchType", &matcher.MatchType)
		m.Field("value", &matcher.Value)
	})
	m.Field("reason", &s.Spec.Reason)
	m.duration("duration", &s.Spec.Duration)
	m.time("endTime", &s.Spec.EndTime)
	m.Field("createdBy", &s.Spec.CreatedBy)
	Optional(m, "acknowledgement", &s.Spec.Acknowledgement, func(m *Mapper, a *silence.Acknowledgement) {
		m.Field("alertID", &a.AlertID)
		m.Field("title", &a.Title)
	})
}
