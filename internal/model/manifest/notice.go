package manifest

import (
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/validation"
)

// NoticeForm converts notices to and from manifests. A notice announces a maintenance or an
// incident for a set of checks. See docs/guides/maintenance.md for its fields.
var NoticeForm = RegisterOwn("Notice", mapNotice, withDefaults(check.DefaultNotice, check.ValidateNotice))

func mapNotice(m *Mapper, n *check.Notice) {
	m.Ignore("status")
	m = m.Object("spec")
	s := &n.Spec
	m.Field("type", &s.Type)
	mapSelector(m.Object("selector"), &s.Selector)
	m.Field("message", &s.Message)
	m.Field("public", &s.Public)
	m.Field("schedule", &s.Schedule)
	m.Field("timeZone", &s.TimeZone)
	m.duration("duration", &s.Duration)
	m.time("startTime", &s.StartTime)
	m.time("endTime", &s.EndTime)
	m.Field("checks", &s.Checks)
	m.Field("allChecks", &s.AllChecks)
	List(m, "updates", &s.Updates, func(m *Mapper, u *check.NoticeUpdate) {
		m.time("time", &u.Time)
		m.Field("message", &u.Message)
	})
}

// time converts between *t and a manifest field that contains a time in RFC 3339 format.
func (m *Mapper) time(name string, t *time.Time) {
	text, _ := timestamp(*t).(string)
	if m.Field(name, &text) {
		parsed, err := time.Parse(time.RFC3339, text)
		if err != nil {
			m.fail(name, validation.Invalid, text, "must be a time such as 2030-01-31T22:00:00+01:00")
		}
		*t = parsed.UTC()
	}
}

// EncodeNotice returns the manifest of a notice with its status.
func EncodeNotice(n *check.Notice, s *check.NoticeStatus) JSON {
	return WithOptional(NoticeForm.Encode(n), JSON{"status": WithOptional(
		JSON{"active": s.Active, "checks": s.Checks}, JSON{"startTime": timestamp(s.StartTime), "endTime": timestamp(s.EndTime)},
	)})
}
