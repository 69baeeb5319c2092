package rules

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/uptime"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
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

// editAtRandom adds or replaces a check with random settings. It may depend on one of the names.
func (s *site) editAtRandom(random *rand.Rand, name string, names []string) {
	c := &check.Check{Meta: spec.Meta{Name: name, UID: name, Labels: map[string]string{"severity": pick(random, Critical, Warning)}}}
	c.Spec = check.Spec{
		Targets: []string{"http://" + name + "/"}, DependsOn: pick(random, names...), NoAlert: random.IntN(8) == 0,
		AlertAfter: new(pick(random, 0, 20*time.Second, 3*time.Minute)), Receivers: pick(random, nil, []string{"ops"}, []string{"ops", "web"}),
	}
	check.Default(c)
	end := s.Now.Add(time.Minute)
	c = pick(random, c, c, c.WithPause(end, ""), c.WithRecurringPause(end, "nightly"))
	s.table.SetCheck(c, "", func(verdict.TargetID) *check.TargetRecord { return nil }, s.Now)
	s.table.Reassign(s.Now)
}

func pick[T any](random *rand.Rand, values ...T) T { return values[random.IntN(len(values))] }

// Package promise makes the same comparison for faults of nodes and leaders, but edits few checks.
func TestSkippedTargetsNeedNoEvaluationWhateverIsEdited(t *testing.T) {
	names := []string{"uplink", "shop", "blog"}
	for seed := range uint64(2) {
		random := rand.New(rand.NewPCG(seed, 0))
		s := newSite(t)
		s.set(hangs, names...)
		remove := func(name string) { s.table.RemoveCheck(spec.ObjectName{Namespace: "default", Name: name}, s.Now) }
		for second := range 4000 {
			switch name, event := pick(random, names...), random.IntN(400); {
			case event == 0:
				remove(name)
			case event < 6:
				s.editAtRandom(random, name, names)
			case event < 14:
				s.set(pick(random, passes, passes, hangs, hangs, gets503, isSlow, errs), name)
			case event < 80:
				s.probe(name)
			}
			s.tick()
			if len(s.Changed) > 0 {
				continue
			}
			reference := s.Evaluation
			reference.Now = s.Now.Add(-time.Second) // tick has advanced the time
			reference.Firing = maps.Clone(s.Firing)
			NewChecks().Evaluate(&reference, s.table)
			for key := range reference.Changed {
				t.Fatalf("seed %d, second %d: an evaluation of everything changes %v", seed, second, key)
			}
		}
		for _, name := range names {
			remove(name)
		}
		s.tick()
		s.tick()
		agenda := s.rules.agenda
		kept := fmt.Sprint(agenda.deadlines.TakeDue(s.Now.AddDate(1, 0, 0)), agenda.inputs, agenda.watchers, s.rules.index)
		if kept != "[] map[] map[] "+fmt.Sprint(newAlertIndex()) {
			t.Errorf("seed %d: the rules keep %s without any target", seed, kept)
		}
	}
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
