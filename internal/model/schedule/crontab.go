package schedule

import (
	"errors"
	"strings"
	"time"

	"github.com/robfig/cron/v3"
)

// SearchLimit is how far ahead Crontab.Next searches. The limit is five years, because the cron library also stops its search there.
const SearchLimit = 5 * 366 * day

// Crontab is a parsed cron expression. It follows the rules of Debian's cron, which differ slightly from those of Kubernetes.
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
	// The cron library uses another rule: it looks for a star anywhere in the field, but does not treat "*/2" as a star. The library records a
	// star in the highest bit of the field. Overwrite that bit to get Debian's behavior.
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
// When the clocks of the zone go back, some local times occur twice. Next returns only the first occurrence. When the clocks go forward,
// some local times do not occur at all. Next skips a scheduled time in that gap.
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
