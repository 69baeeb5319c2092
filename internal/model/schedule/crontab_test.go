package schedule

import (
	"testing"
	"time"
)

func TestCrontabFollowsDebiansCron(t *testing.T) {
	berlin, err := time.LoadLocation("Europe/Berlin")
	if err != nil {
		t.Fatal(err)
	}
	// All times are in UTC. 2026-06-01 is a Monday.
	for name, c := range map[string]struct{ expression, after, want string }{
		"either day field matches":      {"0 12 1-31/2 * 2", "2026-06-01 12:00:00", "2026-06-02 10:00:00"},
		"a star requires both fields":   {"0 12 */2 * 2", "2026-06-01 12:00:00", "2026-06-09 10:00:00"},
		"a skipped time does not count": {"30 2 * * *", "2026-03-28 12:00:00", "2026-03-30 00:30:00"},
		"a repeated time counts once":   {"30 2 * * *", "2026-10-25 00:30:00", "2026-10-26 01:30:00"},
		"a date that does not exist":    {"0 0 30 2 *", "2026-01-01 00:00:00", "2031-01-05 00:00:00"},
	} {
		crontab, err := ParseCrontab(c.expression)
		if err != nil {
			t.Fatal(err)
		}
		after, _ := time.Parse(time.DateTime, c.after)
		if got := crontab.Next(after, berlin).UTC().Format(time.DateTime); got != c.want {
			t.Errorf("%s: got %s, want %s", name, got, c.want)
		}
	}
	for _, expression := range []string{"", "@every 1h", "0 0 ? * *"} {
		if _, err := ParseCrontab(expression); err == nil {
			t.Errorf("%q is accepted", expression)
		}
	}
}
