package schedule

import (
	"errors"
	"strings"
	"time"

	"github.com/robfig/cron/v3"
)

// SearchLimit is how far Crontab.Next looks ahead. The library gives up after five years too.
const SearchLimit = 5 * 366 * day

// Crontab is a schedule with the meaning that Debian's cron gives it.
type Crontab struct{ fields *cron.SpecSchedule }

// ParseCrontab reads the five time fields of a crontab line, or a macro such as "@daily".
func ParseCrontab(expression string) (Crontab, error) {
	parsed, err := parse(expression)
	if err != nil {
		return Crontab{}, err
	}
	fields, hasFields := parsed.(*cron.SpecSchedule)
	if !hasFields || strings.Contains(expression, "?") {
		return Crontab{}, errors.New("cron knows neither @every nor ?: use a period, or *")
	}
	// A schedule has two day fields: the day of the month and the weekday. If one of them begins with a star, Debian's cron requires
	// that a day matches both. Otherwise one match is enough.
	//
	// The library decides this differently: it looks for a star in the whole field, and does not count "*/2". It stores its decision
	// in the highest bit of the fields, so replace that bit.
	if words := strings.Fields(expression); len(words) == 5 {
		const starBit = 1 << 63
		fields.Dom &^= starBit
		fields.Dow &^= starBit
		if words[2][0] == '*' || words[4][0] == '*' {
			fields.Dom |= starBit
		}
	}
	return Crontab{fields}, nil
}

// Next returns the first time of the schedule after t. If there is none within SearchLimit, it returns t plus SearchLimit.
//
// When the clocks of the zone go back, a local time occurs twice, and only the first one counts. When they go forward, the local
// times that they skip do not count.
func (c Crontab) Next(t time.Time, zone *time.Location) time.Time {
	limit := t.Add(SearchLimit)
	for clock := c.fields.Next(readClock(t, zone)); !clock.IsZero() && clock.Before(limit); clock = c.fields.Next(clock) {
		at := firstReach(clock, zone)
		skipped := !readClock(at, zone).Equal(clock)
		if at.After(t) && !skipped {
			return at
		}
	}
	return limit
}
