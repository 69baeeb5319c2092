package check

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"maps"
	"reflect"
	"regexp"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/schedule"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
)

// HandlerPush is the handler of push checks. In a push check, a job such as a backup reports to a
// coordinator with a request, called a ping. No node probes such a check. docs/reference/push.md
// has the rules for users.
const HandlerPush spec.CheckHandler = "push"

const (
	// MaxPushChecks limits the push checks of a cluster, because each of them may write to the
	// store once a minute.
	MaxPushChecks = 5000
	// MaxOpenRuns limits the unfinished runs that a push check pairs by their ID, because they are
	// stored with its state.
	MaxOpenRuns = 100
	// MaxPushPeriod limits the period of a push check.
	MaxPushPeriod = 366 * spec.Day
	// EarlyPing is a tolerance for a job whose clock is a little ahead. If the job's report (ping)
	// arrives at most this long before a scheduled time, it counts as the report for that time.
	EarlyPing = 2 * time.Second
	// SecretKeyToken is the key under which the Secret named by Push.SecretName stores the check's
	// token.
	SecretKeyToken = "token"
)

var pushProtocol = protocol{
	handler:       HandlerPush,
	schemes:       []scheme{{name: "push"}},
	needsSettings: true,
	hasSettings:   func(p *Probe) bool { return p.Push != nil },
	validate:      validatePush,
	ignoresEnv:    true,
	secretKeys:    func(p *Probe) []SecretKeyRef { return []SecretKeyRef{{p.Push.SecretName, SecretKeyToken}} },
}

// Push defines when a job must report to muster. Such a report is an HTTP request, called a ping.
// The API's message of the same name has the defaults and bounds.
type Push struct {
	// Schedule is a line of a crontab. If it is empty, a ping is due Probe.Period after the last
	// one.
	Schedule, TimeZone string
	// Grace is how long after the due time a ping may arrive. It is nil only until the function
	// Default has run.
	Grace      *time.Duration
	SecretName string
	// Methods has the HTTP methods that a ping may use. If it is empty, any method counts.
	Methods []string
}

// pingMethods are the valid items of Push.Methods.
var pingMethods = []string{"GET", "HEAD", "POST", "PUT"}

// Allows reports whether a ping may use an HTTP method.
func (p *Push) Allows(method string) bool {
	return len(p.Methods) == 0 || slices.Contains(p.Methods, method)
}

// PingRecord is the stored state of a push check's job. Package coordinator/checks/push explains
// how the fields relate.
type PingRecord struct {
	// Since is the time from which the next due time is computed. It is usually the end of the last
	// run.
	Since time.Time
	// Attempt is the last report (ping) with which the job ended a run. It is nil until the first
	// run has ended.
	Attempt *Attempt
	// StartTime is when the unfinished run without an ID began, or zero.
	StartTime time.Time
	// Missed is true if the job has missed a deadline for its report since the end of its last run.
	Missed bool
	// OriginalDeadline is the deadline before a gap has extended it, or zero without an extension.
	// A gap is a time in which a coordinator could not receive pings.
	OriginalDeadline time.Time
	// Gaps counts the gaps that have extended the deadline since the end of the last run.
	Gaps int32
	// OpenRuns has the unfinished runs that have an ID, at most MaxOpenRuns.
	OpenRuns []OpenRun
	// Failures has the latest failed or overdue runs, in the order in which the leader learned of
	// them.
	Failures []RunFailure
	// PendingFailures counts the failed or overdue runs that the firing alert counts, or that wait
	// for an alert. It includes those that Failures no longer has.
	PendingFailures int32
	// PauseLimit is set once a pause has moved the deadline since the end of the last run. A pause
	// that begins later moves no deadline.
	PauseLimit time.Time
}

// OpenRun is a run of a job that has reported its start with an ID, and has not ended.
type OpenRun struct {
	ID        string
	StartTime time.Time
	// Gap is true if the end may have been lost in a gap. Paused is true if the check was paused
	// during the run.
	Gap, Paused bool
}

// RunFailure is a run of a job that has failed (ReasonExit) or is overdue (ReasonLate).
type RunFailure struct {
	// Time is when the failure arrived, or the deadline that the run missed.
	Time           time.Time
	Reason         Reason
	Message, RunID string
	// StartTime is when an overdue run began. It is zero if the job has reported no start.
	StartTime time.Time
	// EndTime is when the job stopped being late. It is zero while the job is late, and for
	// ReasonExit.
	EndTime time.Time
	// Pending is true if PingRecord.PendingFailures includes this run.
	Pending bool
}

var pushToken = regexp.MustCompile(`^[\w-]{22,64}$`)

// HashToken returns the key by which the token of a push check is looked up, or "" if the token is
// not valid.
func HashToken(token string) string {
	if !pushToken.MatchString(token) {
		return ""
	}
	sum := sha256.Sum256([]byte(token))
	return string(sum[:])
}

// WhyNoToken returns the explanation for a check whose Secret is missing, or has no valid token.
func (p *Push) WhyNoToken() string {
	return "the Secret " + p.SecretName + ` must exist and have the key "token", with 22 to 64 characters of A-Za-z0-9_- and no newline`
}

func defaultPush(p *Probe) {
	// Change a copy, because another copy of the check may point to the same settings.
	push := *p.Push
	push.TimeZone = cmp.Or(push.TimeZone, "UTC")
	push.Grace = cmp.Or(push.Grace, new(time.Hour))
	p.Push = &push
	if push.Schedule == "" {
		p.Period = cmp.Or(p.Period, spec.Day)
	}
}

// validateNoNodeSettings validates the fields of a push check that are outside of spec.push. No
// node probes a push check, so it rejects the settings for probing.
func validateNoNodeSettings(s *Spec) validation.List {
	var errs validation.List
	errs.AtMost("spec.targets", len(s.Targets), 1)
	p := &s.Probe
	unused := map[string]any{
		"from": s.From, "timeoutSeconds": p.Timeout, "failureThreshold": p.FailureThreshold, "successThreshold": p.SuccessThreshold,
		"warnAfter": p.WarnAfter, "certificateWarningDays": p.CertificateWarningDays, "warnFailurePercent": p.WarnFailurePercent,
		"ipFamily": p.IPFamily, "ipFamilyFallback": p.IPFamilyFallback, "addresses": p.Addresses, "dnsConfig.nameservers": p.Nameservers,
	}
	for _, field := range slices.Sorted(maps.Keys(unused)) {
		if !reflect.ValueOf(unused[field]).IsZero() {
			errs.Add("spec."+field, validation.Forbidden, nil, "no node probes a push:// target")
		}
	}
	return errs
}

func validatePush(at string, p *Probe) validation.List {
	push := p.Push
	var errs validation.List
	errs.RequiredSyntax(at+".secretName", push.SecretName, validation.CheckSubdomain)
	errs.WholeSeconds(at+".graceSeconds", *push.Grace, time.Second, 7*spec.Day)
	errs = append(errs, validateMethods(at+".methods", push.Methods)...)
	zoneErrs := schedule.ValidateTimeZone(at+".timeZone", push.TimeZone)
	errs = append(errs, zoneErrs...)
	if push.Schedule == "" {
		errs.WholeSeconds("spec.periodSeconds", p.Period, time.Second, MaxPushPeriod)
		return errs
	}
	if p.Period != 0 {
		errs.Add("spec.periodSeconds", validation.Forbidden, nil, "a push check has either a period or a schedule")
	}
	// Check that the schedule has a next time. Validation must not read the clock, so search from a
	// fixed date. The date is recent enough that the time zones have their present rules for
	// daylight saving time.
	recent := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	crontab, scheduleErrs := schedule.ValidateCrontab(at+".schedule", push.Schedule)
	canSearch := len(zoneErrs) == 0 && !scheduleErrs.HasErrors()
	if canSearch && !p.Timetable()(recent).Before(recent.Add(schedule.SearchLimit)) {
		errs.Add(at+".schedule", validation.Invalid, push.Schedule, "this time does not occur in five years, so no ping would be due")
		return errs
	}
	// A notice may use these additions freely. But the schedule of a push check must agree with the
	// program that starts the job.
	if crontab.HasAdditions() {
		errs.Warn(at+".schedule",
			`Debian's cron runs a weekday with "#" every week, and refuses "L"; make sure that the job's scheduler knows them`)
	}
	return append(errs, scheduleErrs...)
}

func validateMethods(at string, methods []string) validation.List {
	var errs validation.List
	errs.AtMost(at, len(methods), len(pingMethods))
	for i, method := range methods[:min(len(methods), len(pingMethods))] {
		item := fmt.Sprintf("%s[%d]", at, i)
		errs.OneOf(item, method, pingMethods...)
		if slices.Contains(methods[:i], method) {
			errs.Add(item, validation.Duplicate, method, "")
		}
	}
	return errs
}

// Timetable returns a function that computes when the job of a push check must report next. The
// check must be valid. The function takes the time of a report (ping), and returns a time at most
// five years later. Daylight saving time can repeat or skip a local time. If a scheduled time is
// repeated, only its first occurrence is due. If it is skipped, it is not due.
func (p *Probe) Timetable() func(t time.Time) time.Time {
	crontab, err := schedule.ParseCrontab(p.Push.Schedule)
	zone, zoneErr := time.LoadLocation(p.Push.TimeZone)
	if err != nil || zoneErr != nil {
		// The check has a period instead of a schedule, or this machine lacks the time zone.
		return func(t time.Time) time.Time { return t.Add(cmp.Or(p.Period, schedule.SearchLimit)) }
	}
	return func(t time.Time) time.Time { return crontab.Next(t.Add(EarlyPing), zone) }
}

// GraceStart returns a function that computes when the grace begins for a result of Timetable. If
// a scheduled time is repeated, some schedulers run the job only at its second occurrence. So the
// grace begins there. In all other cases, it begins at the due time.
func (p *Probe) GraceStart() func(due time.Time) time.Time {
	zone, err := time.LoadLocation(p.Push.TimeZone)
	if err != nil || p.Push.Schedule == "" {
		zone = time.UTC
	}
	return func(due time.Time) time.Time { return schedule.LastOccurrence(due, zone) }
}
