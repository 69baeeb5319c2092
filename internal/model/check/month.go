package check

import (
	"fmt"
	"time"

	"github.com/musterhq/muster/internal/model/validation"
)

// KeptMonths is the number of months before the running one whose totals are kept.
const KeptMonths = 25

// monthLayout is the text form of a Month.
const monthLayout = "2006-01"

// Month is a calendar month in UTC, counted from January 1970.
type Month int32

// MonthOf returns the month that contains a time.
func MonthOf(t time.Time) Month {
	year, month, _ := t.UTC().Date()
	return Month((year-1970)*12 + int(month-time.January))
}

// ParseMonth parses a text such as "2026-11".
func ParseMonth(text string) (Month, error) {
	start, err := time.Parse(monthLayout, text)
	if err != nil {
		return 0, fmt.Errorf("%.20q is not a month: want YYYY-MM, such as 2026-11", text)
	}
	return MonthOf(start), nil
}

// Start returns the first moment of the month.
func (m Month) Start() time.Time {
	return time.Date(1970, time.January+time.Month(m), 1, 0, 0, 0, 0, time.UTC)
}

// End returns the first moment of the next month.
func (m Month) End() time.Time { return (m + 1).Start() }

// String returns a text such as "2026-11".
func (m Month) String() string { return m.Start().Format(monthLayout) }

// MonthSummary has the counters of a target for one month. The API's message CheckMonth explains
// the fields.
type MonthSummary struct {
	Month                 Month
	Outages               int32
	Down, Paused, Unknown time.Duration
	DependencyDown        time.Duration
}

func validateObjective(percent float64) validation.List {
	const path = "spec.objective"
	var errs validation.List
	inRange := percent >= 0 && percent < 100 // false for NaN
	switch {
	case !inRange:
		errs.Add(path, validation.Invalid, fmt.Sprint(percent), "must be a percentage above 0 and below 100, such as 99.9")
	case percent > 0 && percent <= 1:
		message := fmt.Sprintf("this is a percentage, so it promises an uptime of only %v%%: write 99.9 for 99.9%%", percent)
		errs = append(errs, validation.FieldError{Path: path, Warning: true, Message: message})
	}
	return errs
}
