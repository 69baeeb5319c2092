// Package report reads the report of a month from the API, and formats it for "muster report" and
// for the page. docs/guides/reports.md describes the formats.
package report

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// ErrTooManyChecks means that more checks match than the caller of Read has allowed.
var ErrTooManyChecks = errors.New("too many checks")

// Query selects a report. An empty field selects the running month, all namespaces or all labels.
type Query struct {
	Month, Namespace, Selector string
}

// Report has all checks that match a Query.
type Report struct {
	// Running is the month that it is now, by the coordinator's clock.
	Month, Running check.Month
	Checks         []*musterv1.CheckReport
	Warnings       []string
}

// Read reads all pages of a report. It returns ErrTooManyChecks if the report has more than
// maxChecks checks.
func Read(ctx context.Context, checks musterv1.CheckServiceClient, q Query, maxChecks int) (*Report, error) {
	req := &musterv1.ListCheckReportsRequest{Month: q.Month, Namespace: q.Namespace, LabelSelector: q.Selector}
	r := &Report{}
	for {
		page, err := checks.ListCheckReports(ctx, req)
		if err != nil {
			return nil, err
		}
		r.Checks = append(r.Checks, page.GetReports()...)
		if len(r.Checks) > maxChecks {
			return nil, ErrTooManyChecks
		}
		if page.GetNextPageToken() == "" {
			return r, r.finish(page)
		}
		// The running month may end between two pages, so name the month from now on.
		req.Month, req.PageToken = page.GetMonth(), page.GetNextPageToken()
	}
}

func (r *Report) finish(lastPage *musterv1.ListCheckReportsResponse) error {
	var monthErr, runningErr error
	r.Month, monthErr = check.ParseMonth(lastPage.GetMonth())
	r.Running, runningErr = check.ParseMonth(lastPage.GetRunningMonth())
	r.Warnings = lastPage.GetWarnings()
	return errors.Join(monthErr, runningErr)
}

// Percent returns a check's uptime as a percentage without the sign, or "" if nothing was measured.
// It rounds down to three decimals, or to as many as the objective has. So the text is below the
// objective exactly if the uptime is.
func Percent(c *musterv1.CheckReport) string {
	measured, down := Seconds(c.GetMeasured()), Seconds(c.GetDowntime())
	if measured <= 0 {
		return ""
	}
	_, fraction, _ := strings.Cut(Objective(c), ".")
	scale := int64(math.Pow10(min(max(3, len(fraction)), 9)))
	return formatFloat(float64((measured-down)*100*scale/measured) / float64(scale))
}

// Objective returns a check's objective as a percentage without the sign, or "" if it has none.
func Objective(c *musterv1.CheckReport) string {
	if c.GetObjective() == 0 {
		return ""
	}
	return formatFloat(c.GetObjective())
}

// DependencyNote names the excluded time that is due to spec.dependsOn, or returns "" if there is
// none. The separator is that of Duration.
func DependencyNote(c *musterv1.CheckReport, separator string) string {
	if Seconds(c.GetDependencyDown()) == 0 {
		return ""
	}
	return Duration(c.GetDependencyDown(), separator) + " without an answer while a dependency was down"
}

func formatFloat(x float64) string { return strconv.FormatFloat(x, 'f', -1, 64) }

// Seconds returns a duration of a report, which is always whole seconds.
func Seconds(d *durationpb.Duration) int64 { return int64(d.AsDuration() / time.Second) }

// Duration formats a duration to the second, such as "29d23h5s" or "-4m10s". The separator stands
// between the units.
func Duration(d *durationpb.Duration, separator string) string {
	rest := d.AsDuration().Abs()
	var parts []string
	for i, unit := range []time.Duration{spec.Day, time.Hour, time.Minute, time.Second} {
		if rest >= unit {
			parts = append(parts, fmt.Sprintf("%d%c", rest/unit, "dhms"[i]))
			rest %= unit
		}
	}
	switch {
	case len(parts) == 0:
		return "0s"
	case d.AsDuration() < 0:
		return "-" + strings.Join(parts, separator)
	}
	return strings.Join(parts, separator)
}
