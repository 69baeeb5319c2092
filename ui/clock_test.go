package ui

import (
	"net/http"
	"testing"
	"testing/synctest"
	"time"
)

func TestPageAndItsActionsUseTheCoordinatorsTime(t *testing.T) {
	for _, offset := range []time.Duration{-30 * time.Hour, 30 * time.Minute} {
		synctest.Test(t, func(t *testing.T) {
			f := newTeam()
			f.clockOffset = offset
			s := f.start(t, Config{})
			tapTwice(t, s, "incidents", "post-incident", "message", "Cards fail", "checks", "n001")
			page := tapTwice(t, s, "incidents", "resolve-incident")
			times := map[string]time.Time{"snapshot": s.mirror.current.Load().Time}
			times["header"], _ = http.ParseTime(page.Header().Get("Date"))
			f.change(func() { times["incident's end"] = f.notices.Notices[0].GetSpec().GetEndTime().AsTime() })
			for name, got := range times {
				if want := time.Now().Add(offset); got.Sub(want).Abs() > time.Minute {
					t.Errorf("the %s has the time %v, want %v", name, got, want)
				}
			}
		})
	}
}
