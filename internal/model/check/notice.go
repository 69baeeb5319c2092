package check

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/model/schedule"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
)

// Notice announces a maintenance or an incident for a set of checks; see
// docs/guides/maintenance.md.
type Notice struct {
	spec.Meta
	Spec NoticeSpec
}

// NoticeType determines the effect of a notice.
type NoticeType string

// The types of notices. NoticeMaintenance pauses the selected checks while the notice is active.
// NoticeIncident only shows a message.
const (
	NoticeMaintenance NoticeType = "Maintenance"
	NoticeIncident    NoticeType = "Incident"
)

// NoticeSpec is the desired state of a Notice. The API's message of the same name has the defaults
// and bounds.
type NoticeSpec struct {
	Type     NoticeType
	Selector spec.Selector
	Message  string
	Public   bool
	// Schedule and TimeZone have the same format as in a push check. At each scheduled time, the
	// notice becomes active for Duration. Such a period is called a window.
	Schedule, TimeZone string
	Duration           time.Duration
	// StartTime and EndTime apply to a notice without a schedule, which is active once, between
	// these times. A zero StartTime means the notice's creation. A zero EndTime means that the
	// notice stays active.
	StartTime, EndTime time.Time
	// Checks selects checks by their names, and AllChecks selects the whole namespace. A notice has
	// exactly one of Selector, Checks and AllChecks.
	Checks    []string
	AllChecks bool
	// Updates are the texts that follow Message, oldest first.
	Updates []NoticeUpdate
}

// NoticeUpdate is a dated text that follows the message of a notice.
type NoticeUpdate struct {
	// Time is zero only in a request; see DateUpdates.
	Time    time.Time
	Message string
}

// NoticeStatus is the state of a notice at one time. StartTime and EndTime are those of its current
// window, or else of the next one.
// Checks is the number of selected checks. The status is computed on demand and never stored.
type NoticeStatus struct {
	Active             bool
	StartTime, EndTime time.Time
	Checks             int32
}

// MaxNotices limits the notices of a namespace.
const MaxNotices = 200

// The limits of one notice. maxNoticeText is in bytes, and applies to the message and to each
// update.
const (
	maxNoticeChecks  = 100
	maxNoticeUpdates = 50
	maxNoticeText    = 4 << 10
)

// maxYear is the last year that a protobuf Timestamp, and so the store, can have.
const maxYear = 9999

// maxJoinedWindows limits how many overlapping windows (periods in which a notice is active)
// Notice.Window merges into one. Without the limit, Window would never return for a schedule whose
// windows always overlap.
const maxJoinedWindows = 1000

// Selects reports whether the notice applies to a check.
func (n *Notice) Selects(c *Check) bool {
	switch {
	case n.Namespace != c.Namespace:
		return false
	case n.Spec.AllChecks:
		return true
	case len(n.Spec.Checks) > 0:
		return slices.Contains(n.Spec.Checks, c.Name)
	}
	return n.Spec.Selector.Matches(c.Labels)
}

// DateUpdates returns the updates of a request, each with a time, and oldest first. stored has the
// notice's updates before the request.
//
// A manifest repeats its undated updates in every apply. So an undated update takes the time of a
// stored update with the same message, unless another update of the request already stands for that
// one. Otherwise it takes now, in whole seconds, as a manifest prints it.
func DateUpdates(requested, stored []NoticeUpdate, now time.Time) []NoticeUpdate {
	unclaimed := slices.Clone(stored)
	for _, u := range requested {
		i := slices.IndexFunc(unclaimed, func(s NoticeUpdate) bool { return s.Message == u.Message && s.Time.Equal(u.Time) })
		if i >= 0 {
			unclaimed = slices.Delete(unclaimed, i, i+1)
		}
	}
	var dated []NoticeUpdate
	for _, u := range requested {
		if u.Time.IsZero() {
			u.Time = now.UTC().Truncate(time.Second)
			if i := slices.IndexFunc(unclaimed, func(s NoticeUpdate) bool { return s.Message == u.Message }); i >= 0 {
				u.Time = unclaimed[i].Time
				unclaimed = slices.Delete(unclaimed, i, i+1)
			}
		}
		dated = append(dated, u)
	}
	slices.SortStableFunc(dated, func(a, b NoticeUpdate) int { return a.Time.Compare(b.Time) })
	return dated
}

// Window returns the window (a period in which the notice is active) that contains the given time,
// or else the next window. It reports false if there is no window within five years. A window
// includes its start, but not its end.
// The end is zero for an Incident without an end time.
//
// If later windows of a schedule overlap or touch the window, Window merges them into the result.
// It merges at most 1,000 windows.
func (n *Notice) Window(at time.Time) (start, end time.Time, ok bool) {
	s := &n.Spec
	if s.Schedule == "" {
		if !s.EndTime.IsZero() && !at.Before(s.EndTime) {
			return start, end, false
		}
		return cmp.Or(s.StartTime, n.CreateTime), s.EndTime, true
	}
	// Search for the first window (active period) that began less than one Duration ago, because
	// that window is still open. But a user can end a maintenance early by resuming the checks.
	// Then skip the windows that began before the user did so.
	after := at.Add(-s.Duration)
	if resumed := n.AnnotatedTime(spec.AnnotationResumed); resumed.After(after) {
		after = resumed
	}
	crontab, err := schedule.ParseCrontab(s.Schedule)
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

// DefaultNotice sets the defaults of unset fields. It replaces a duration that follows a start time
// by the end time, so that a single window has only one stored form.
func DefaultNotice(n *Notice) {
	n.Namespace = cmp.Or(n.Namespace, "default")
	s := &n.Spec
	s.Type = cmp.Or(s.Type, NoticeMaintenance)
	hasOnlyStart := s.Schedule == "" && !s.StartTime.IsZero() && s.EndTime.IsZero()
	if hasOnlyStart && s.Duration >= time.Second {
		s.EndTime = s.StartTime.Add(s.Duration).Truncate(time.Second)
		s.Duration = 0
	}
}

// ValidateNotice validates a notice whose defaults have been applied.
func ValidateNotice(n *Notice) []validation.FieldError {
	s := &n.Spec
	errs := spec.ValidateMeta(&n.Meta)
	errs = append(errs, spec.ValidateTimeAnnotation(&n.Meta, spec.AnnotationResumed)...)
	errs.OneOf("spec.type", string(s.Type), string(NoticeIncident), string(NoticeMaintenance))
	errs = append(errs, validateNoticeChecks(s)...)
	errs = append(errs, validateNoticeTexts(s)...)
	switch {
	case s.Schedule != "":
		errs = append(errs, validateNoticeSchedule(s)...)
		if !errs.HasErrors() && s.neverCloses() {
			errs.Warn("spec.duration", "each window lasts until the next one opens, so the notice never ends")
		}
	case s.TimeZone != "":
		errs.Add("spec.schedule", validation.Required, nil, "spec.timeZone applies only to a schedule; a time has its own offset")
	case s.Duration != 0 && !s.EndTime.IsZero():
		errs.Add("spec.duration", validation.Forbidden, nil, "may not be set together with spec.endTime")
	case s.Duration != 0 && s.StartTime.IsZero():
		errs.Add("spec.startTime", validation.Required, nil, "spec.duration counts from spec.startTime, or from each time of spec.schedule")
	case s.Duration != 0:
		errs.Add("spec.duration", validation.Invalid, s.Duration.String(), "must be at least 1s")
	case s.EndTime.UTC().Year() > maxYear:
		errs.Add("spec.endTime", validation.Invalid, s.EndTime.Format(time.RFC3339), fmt.Sprint("must not be after the year ", maxYear))
	case s.EndTime.IsZero() && s.Type == NoticeMaintenance:
		errs.Add("spec.endTime", validation.Required, nil, "a Maintenance needs an end, or a duration with a start or a schedule")
	case !s.EndTime.IsZero() && !s.EndTime.After(s.StartTime):
		errs.Add("spec.endTime", validation.Invalid, s.EndTime.Format(time.RFC3339), "must be after spec.startTime")
	}
	return errs
}

func validateNoticeChecks(s *NoticeSpec) (errs validation.List) {
	hasSelector := !s.Selector.Empty()
	hasNames := len(s.Checks) > 0
	switch {
	case hasNames && hasSelector:
		errs.Add("spec.checks", validation.Forbidden, nil, "may not be set together with spec.selector")
	case !hasNames && !hasSelector && !s.AllChecks:
		errs.Add("spec.selector", validation.Required, nil, "at least one label or expression, or else spec.checks or spec.allChecks")
	case s.AllChecks && hasNames, s.AllChecks && hasSelector:
		errs.Add("spec.allChecks", validation.Forbidden, nil, "may not be set together with spec.selector or spec.checks")
	}
	errs = append(errs, spec.ValidateSelector("spec.selector", &s.Selector)...)
	errs.AtMost("spec.checks", len(s.Checks), maxNoticeChecks)
	for i, name := range s.Checks[:min(len(s.Checks), maxNoticeChecks)] {
		errs.RequiredSyntax(fmt.Sprintf("spec.checks[%d]", i), name, validation.CheckSubdomain)
	}
	return errs
}

func validateNoticeTexts(s *NoticeSpec) (errs validation.List) {
	tooLong := fmt.Sprintf("at most %d bytes", maxNoticeText)
	if len(s.Message) > maxNoticeText {
		errs.Add("spec.message", validation.TooLong, nil, tooLong)
	}
	errs.AtMost("spec.updates", len(s.Updates), maxNoticeUpdates)
	for i, u := range s.Updates[:min(len(s.Updates), maxNoticeUpdates)] {
		path := fmt.Sprintf("spec.updates[%d].message", i)
		switch {
		case strings.TrimSpace(u.Message) == "":
			errs.Add(path, validation.Required, nil, "an update needs a text")
		case len(u.Message) > maxNoticeText:
			errs.Add(path, validation.TooLong, nil, tooLong)
		}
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

// neverCloses reports whether the schedule keeps the notice active without a gap. It tests 32 days,
// so that the test includes every day of the month and every weekday.
func (s *NoticeSpec) neverCloses() bool {
	notice := Notice{Spec: *s}
	first := time.Date(2030, 1, 31, 0, 0, 0, 0, time.UTC)
	status := notice.Status(first)
	for status.Active && status.EndTime.Before(first.AddDate(0, 0, 32)) {
		status = notice.Status(status.EndTime)
	}
	return status.Active
}
