package rules

import (
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/coordinator/uptime"
	"github.com/musterhq/muster/internal/model/check"
)

func TestAnAttemptVisitsOnlyItsOwnTargetWhileNothingChanges(t *testing.T) {
	for name, tc := range map[string]struct {
		settings check.Spec
		attempt  check.Attempt
		alerts   int
	}{
		"Down":       {check.Spec{}, hangs, 3},
		"Warning":    {check.Spec{}, isSlow, 3},
		"in a group": {check.Spec{}, errs, 2},
		"covered":    {check.Spec{DependsOn: "uplink"}, hangs, 1},
		"muted":      {check.Spec{NoAlert: true}, hangs, 1},
		"waiting":    {check.Spec{AlertAfter: new(time.Hour)}, hangs, 1},
	} {
		s := newSite(t)
		s.add("uplink", Critical, check.Spec{})
		s.add("shop", Critical, tc.settings)
		s.add("blog", Critical, tc.settings)
		s.set(hangs, "uplink")
		s.set(tc.attempt, "shop", "blog")
		for range 300 {
			s.probe("uplink", "shop", "blog")
			s.tick()
		}
		s.probe("uplink", "shop")
		due := s.rules.takeWork()
		for key := range due.alerts {
			if due.targets[key.Target] == nil {
				t.Errorf("%s: the alert %v is due", name, key)
			}
		}
		if len(due.targets) != 2 || len(s.Firing) != tc.alerts {
			t.Errorf("%s: %d targets are due, and %d alerts fire", name, len(due.targets), len(s.Firing))
		}
	}
}

func TestASecondOutageSleepsThroughItsWait(t *testing.T) {
	s := newSite(t)
	s.add("shop", Critical, check.Spec{AlertAfter: new(10 * time.Minute)})
	s.set(hangs, "shop")
	s.expect(8*time.Minute, "")
	s.set(passes, "shop")
	s.expect(20*time.Minute, "")
	s.set(hangs, "shop")
	s.expect(8*time.Minute, "")
	if due := s.rules.takeWork(); len(due.targets) > 0 {
		t.Error("the target is due")
	}
	s.expect(3*time.Minute, "shop>default")
}

func TestNoAlertIsDueBeforeTheTimeThatWasLeft(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		seconds := func(high int) time.Duration { return time.Duration(rapid.IntRange(1, high).Draw(t, "s")) * time.Second }
		wait, elapsed := seconds(300), seconds(300)
		before, after := badTime{window: time.Hour}, badTime{window: time.Hour}
		for end := time.Duration(0); end < time.Hour; {
			start := end + seconds(100)
			before.spells = append(before.spells, uptime.Spell{Start: start, End: end})
			after.spells = append(after.spells, uptime.Spell{Start: start + elapsed, End: end + elapsed})
			end = start + seconds(2000)
		}
		after.spells[0].End = 0
		if left := before.untilMostlyBad(wait); left > elapsed && after.untilMostlyBad(wait) <= 0 {
			t.Errorf("%v were left until it is mostly bad", left)
		}
		if left := before.untilOftenBad(wait); left > elapsed && after.untilOftenBad(wait) <= 0 {
			t.Errorf("%v were left until it is often bad", left)
		}
	})
}
