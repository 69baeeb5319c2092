package check

import (
	"cmp"
	"time"

	"github.com/musterhq/muster/internal/model/schedule"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
)

// Notice announces a maintenance or an incident for a set of checks; see docs/maintenance.md.
type Notice struct {
	spec.Meta
	Spec NoticeSpec
}

// NoticeType determines the effect of a notice.
type NoticeType string

// The types of notices. NoticeMaintenance pauses the selected checks while the notice is active. NoticeIncident only shows a message.
const (
	NoticeMaintenance NoticeType = "Maintenance"
	NoticeIncident    NoticeType = "Incident"
)

// NoticeSpec is the desired state of a Notice. The API's message of the same name has the defaults and bounds.
type NoticeSpec struct {
	Type     NoticeType
	Selector spec.Selector
	Message  string
	Public   bool
	// Schedule and TimeZone have the same format as in a push check. At each scheduled time, the notice becomes
	// active for Duration. Such a period is called a window.
	Schedule, TimeZone string
	Duration           time.Duration
	// StartTime and EndTime apply to a notice without a schedule, which is active once, between these times. A zero StartTime means the
	// notice's creation. A zero EndTime means that the notice stays active.
	StartTime, EndTime time.Time
	// Checks and AllChecks select the checks of a notice without a Selector.
	Checks    []string
	AllChecks bool
	// Updates are the texts that follow Message, oldest first.
	Updates []NoticeUpdate
}

// NoticeUpdate is a dated text that follows the message of a notice.
type NoticeUpdate struct {
	Time    time.Time
	Message string
}

// NoticeStatus is the state of a notice at one time. StartTime and EndTime are those of its current window, or else of the next one.
// Checks is the number of selected checks. The status is computed on demand and never stored.
type NoticeStatus struct {
	Active             bool
	StartTime, EndTime time.Time
	Checks             int32
}

// MaxNotices limits the notices of a namespace.
const MaxNotices = 200

// maxJoinedWindows limits how many overlapping windows (periods in which a notice is active) Notice.Window merges into one. Without the
// limit, Window would never return for a schedule whose windows always overlap.
const maxJoinedWindows = 1000

// Selects reports whether the notice applies to a check.
func (n *Notice) Selects(c *Check) bool {
	return n.Namespace == c.Namespace && n.Spec.Selector.Matches(c.Labels)
}

// Window returns the window (a period in which the notice is active) that contains the given time, or else the next
// window. It reports false if there is no window within five years. A window includes its start, but not its end.
// The end is zero for an Incident without an end time.
//
// If later windows of a schedule overlap or touch the window, Window merges them into the result. It merges at most 1,000 windows.
func (n *Notice) Window(at time.Time) (start, end time.Time, ok bool) {
	s := &n.Spec
	if s.Schedule == "" {
		if !s.EndTime.IsZero() && !at.Before(s.EndTime) {
			return start, end, false
		}
		return cmp.Or(s.StartTime, n.CreateTime), s.EndTime, true
	}
	// Search for the first window (active period) that began less than one Duration ago, because that window is still open. But a user can end
	// a maintenance early by resuming the checks. Then skip the windows that began before the user did so.
	after := at.Add(-s.Duration)
	if resumed := n.AnnotatedTime(spec.AnnotationResumed); resumed.After(after) {
		after = resumed
	}
	crontab, err := schedule.ParseStoredCrontab(s.Schedule)
	zone, zoneErr := time.LoadLocation(s.TimeZone)
	if err != nil || zoneErr != nil {
		return start, end, false
	}
	next := crontab.Timetable(zone)
	start = next(after)
	if start.IsZero() {
		return start, end, false
	}
	opens := start
	for range maxJoinedWindows {
		end = opens.Add(s.Duration)
		opens = next(opens)
		if opens.IsZero() || opens.After(end) {
			break
		}
	}
	return start, end, true
}

// Status returns the status at a time, without the number of checks.
func (n *Notice) Status(at time.Time) NoticeStatus {
	start, end, ok := n.Window(at)
	return NoticeStatus{Active: ok && !at.Before(start), StartTime: start, EndTime: end}
}

// DefaultNotice sets the defaults of unset fields.
func DefaultNotice(n *Notice) {
	n.Namespace = cmp.Or(n.Namespace, "default")
	n.Spec.Type = cmp.Or(n.Spec.Type, NoticeMaintenance)
}

// ValidateNotice validates a notice whose defaults have been applied.
func ValidateNotice(n *Notice) []validation.FieldError {
	s := &n.Spec
	errs := spec.ValidateMeta(&n.Meta)
	errs = append(errs, spec.ValidateTimeAnnotation(&n.Meta, spec.AnnotationResumed)...)
	if dialect, ok := n.Annotations[spec.AnnotationScheduleDialect]; ok {
		errs.OneOf("metadata.annotations["+spec.AnnotationScheduleDialect+"]", dialect, spec.DialectDebian)
	}
	errs.OneOf("spec.type", string(s.Type), string(NoticeIncident), string(NoticeMaintenance))
	errs = append(errs, spec.ValidateSelector("spec.selector", &s.Selector)...)
	if s.Selector.Empty() {
		errs.Add("spec.selector", validation.Required, nil, "at least one label or expression")
	}
	if len(s.Message) > 4<<10 {
		errs.Add("spec.message", validation.TooLong, nil, "at most 4096 bytes")
	}
	switch {
	case s.Schedule != "":
		errs = append(errs, validateNoticeSchedule(s)...)
		if !errs.HasErrors() && s.neverCloses() {
			errs.Warn("spec.duration", "each window lasts until the next one opens, so the notice never ends")
		}
	case s.Duration != 0 || s.TimeZone != "":
		errs.Add("spec.schedule", validation.Required, nil, "spec.duration and spec.timeZone apply only to a schedule")
	case s.EndTime.IsZero() && s.Type == NoticeMaintenance:
		errs.Add("spec.endTime", validation.Required, nil, "a Maintenance needs an end, or a schedule with a duration")
	case !s.EndTime.IsZero() && !s.EndTime.After(s.StartTime):
		errs.Add("spec.endTime", validation.Invalid, s.EndTime.Format(time.RFC3339), "must be after spec.startTime")
	}
	return errs
}

func validateNoticeSchedule(s *NoticeSpec) validation.List {
	crontab, errs := schedule.ValidateCrontab("spec.schedule", s.Schedule)
	if !errs.HasErrors() && !crontab.HasDay() {
		errs.Warn("spec.schedule", "this date does not exist, so no window will open")
	}
	errs = append(errs, schedule.ValidateTimeZone("spec.timeZone", s.TimeZone)...)
	if s.Duration < time.Minute || s.Duration > 168*time.Hour {
		errs.Add("spec.duration", validation.Invalid, s.Duration.String(), "must be 1m to 168h")
	}
	if !s.StartTime.IsZero() || !s.EndTime.IsZero() {
		errs.Add("spec.schedule", validation.Forbidden, nil, "may not be set together with spec.startTime or spec.endTime")
	}
	return errs
}

// neverCloses reports whether the schedule keeps the notice active without a gap. It tests 32 days, so that the test
// includes every day of the month and every weekday.
func (s *NoticeSpec) neverCloses() bool {
	notice := Notice{Spec: *s}
	first := time.Date(2030, 1, 31, 0, 0, 0, 0, time.UTC)
	status := notice.Status(first)
	for status.Active && status.EndTime.Before(first.AddDate(0, 0, 32)) {
		status = notice.Status(status.EndTime)
	}
	return status.Active
}
