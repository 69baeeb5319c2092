package checks

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// The tests of this file begin with one case, and then change one part of a key or of a condition
// at a time.

// idleVoter returns a Voter that does not run, with an open stream and the check "t". The check's
// only target has the handle 1.
func idleVoter(t *testing.T) (*Voter, *target) {
	pass := func(context.Context, *check.Target) *check.Attempt {
		return &check.Attempt{Time: time.Now(), Outcome: spec.OutcomeSuccess}
	}
	v := New(Config{MaxInFlight: 1, Seed: 1, Compile: func(spec.CheckHandler, *check.Probe, map[string][]byte) AttemptFunc { return pass }})
	t.Cleanup(func() {
		v.cancel()
		close(v.jobs)
	})
	v.setOutbox(&outbox{})
	v.setCheckLocked(assignment("t", 1, 1, false))
	return v, v.handles[1]
}

// recordAll records one attempt for each letter: success, failure or errored. It reports whether
// the last report is urgent.
func recordAll(v *Voter, target *target, letters string) (urgent bool) {
	outcomes := map[rune]spec.Outcome{'s': spec.OutcomeSuccess, 'f': spec.OutcomeFailure, 'e': spec.OutcomeErrored}
	for _, letter := range letters {
		v.out.due = time.Time{}
		v.record(target, &check.Attempt{Time: time.Now(), Outcome: outcomes[letter]})
	}
	return !v.out.due.After(time.Now())
}

func TestReportIsUrgentOnlyForAChangeOrATrigger(t *testing.T) {
	for letters, want := range map[string]bool{
		"f": true, "ff": false, "ss": false, "sff": false, "sfff": true, "sffff": false, "se": true, "see": false, "ses": true,
	} {
		if v, target := idleVoter(t); recordAll(v, target, letters) != want {
			t.Errorf("%s: want urgent %t", letters, want)
		}
	}
	v, target := idleVoter(t)
	recordAll(v, target, "s")
	v.hurryLocked(target)
	if first, second := recordAll(v, target, "s"), recordAll(v, target, "s"); !first || second {
		t.Errorf("after a trigger: urgent is %t and then %t, want only the first", first, second)
	}
}

func TestRetryComesAfterTwoSecondsOrAShorterPeriod(t *testing.T) {
	for period, want := range map[time.Duration]time.Duration{time.Minute: 2 * time.Second, time.Second: time.Second} {
		synctest.Test(t, func(t *testing.T) {
			v, target := idleVoter(t)
			target.settings.probe.Period = period
			attempt := &check.Attempt{Time: time.Now(), Outcome: spec.OutcomeFailure}
			time.Sleep(time.Second / 2) // The attempt's duration must not delay the retry.
			v.record(target, attempt)
			if target.due != want {
				t.Errorf("period %v: the retry is due after %v, want %v", period, target.due, want)
			}
		})
	}
}

func TestTriggerMovesOnlyAQueuedAttemptThatIsLater(t *testing.T) {
	for name, tc := range map[string]struct {
		change func(*Voter, *target)
		want   time.Duration
	}{
		"queued":                {func(*Voter, *target) {}, time.Second},
		"running":               {func(_ *Voter, target *target) { target.running = true }, time.Minute},
		"overdue":               {func(_ *Voter, target *target) { target.due = time.Second / 2 }, time.Second / 2},
		"after another trigger": {func(v *Voter, _ *target) { v.hurryLocked(v.handles[2]) }, time.Second + hurryGap},
	} {
		synctest.Test(t, func(t *testing.T) {
			v, target := idleVoter(t)
			v.setCheckLocked(assignment("u", 1, 2, false))
			target.due, v.handles[2].due = time.Minute, time.Minute
			time.Sleep(time.Second)
			tc.change(v, target)
			v.hurryLocked(target)
			if target.due != tc.want || !target.awaited {
				t.Errorf("%s: due after %v, want %v; awaited is %t", name, target.due, tc.want, target.awaited)
			}
		})
	}
}

func TestAttemptBeginsOnlyForAQueuedTargetThatIsDue(t *testing.T) {
	for name, change := range map[string]func(*Voter, *target){
		"due":     func(*Voter, *target) {},
		"not due": func(_ *Voter, target *target) { target.due = 1 },
		"running": func(_ *Voter, target *target) { target.running = true },
		"removed": func(v *Voter, _ *target) { v.Clear() },
		"stopped": func(v *Voter, _ *target) { v.cancel() },
	} {
		synctest.Test(t, func(t *testing.T) {
			v, target := idleVoter(t)
			target.due = 0
			change(v, target)
			v.begin(target)
			synctest.Wait()
			if got := target.last != nil; got != (name == "due") {
				t.Errorf("%s: an attempt is recorded: %t", name, got)
			}
		})
	}
}

func TestLoadFollowsTheHandlerTLSAndRemovals(t *testing.T) {
	for url, cost := range map[string]time.Duration{
		"http://a": plainCost, "tcp://a:1": plainCost, "https://a": otherCost, "tls://a:1": otherCost, "grpc://a:1": otherCost,
	} {
		v, _ := idleVoter(t)
		v.Clear()
		pb := assignment("u", 1, 2, false)
		pb.Targets[0].Url = url
		v.setCheckLocked(pb)
		if want := float64(cost) / float64(30*time.Second); v.load != want {
			t.Errorf("%s: got the load %v, want %v", url, v.load, want)
		}
	}
}

func TestPhaseFollowsTheSeedAndTheHost(t *testing.T) {
	phase := func(seed uint64, url string) time.Duration {
		v, _ := idleVoter(t)
		v.cfg.Seed = seed
		return v.newTargetLocked(v.checks["t"], "", url).phase
	}
	base := phase(1, "http://a")
	if phase(1, "http://a") != base || phase(2, "http://a") == base || phase(1, "http://b") == base {
		t.Error("the phase must change if the seed or the host changes, and only then")
	}
}

func TestUpdateKeepsTheVoteAndResendsItOnlyForANewHandle(t *testing.T) {
	for name, tc := range map[string]struct {
		change func(*agentv1.CheckAssignment)
		// want has the handles, the vote of the first one, the number of resent reports, and
		// whether an attempt is awaited.
		want string
	}{
		"nothing":     {func(*agentv1.CheckAssignment) {}, "[1] Pass 0 false"},
		"handle":      {func(pb *agentv1.CheckAssignment) { pb.Targets[0].Handle = 2 }, "[2] Pass 1 false"},
		"urgent":      {func(pb *agentv1.CheckAssignment) { pb.Targets[0].Urgent = true }, "[1] Pass 0 false"},
		"new target":  {func(pb *agentv1.CheckAssignment) { pb.Targets = assignment("t", 2, 1, false).Targets }, "[1 2] Pass 0 false"},
		"other URL":   {func(pb *agentv1.CheckAssignment) { pb.Targets = assignment("u", 1, 2, false).Targets }, "[2] Missing 0 false"},
		"urgent URL":  {func(pb *agentv1.CheckAssignment) { pb.Targets = assignment("u", 1, 2, true).Targets }, "[2] Missing 0 true"},
		"other path":  {func(pb *agentv1.CheckAssignment) { pb.Targets[0].Url, pb.Targets[0].Handle = "http://t0/a", 2 }, "[2] Missing 0 false"},
		"other check": {func(pb *agentv1.CheckAssignment) { pb.Uid, pb.Targets[0].Handle = "u", 2 }, "[1 2] Pass 0 false"},
	} {
		v, target := idleVoter(t)
		recordAll(v, target, "s")
		v.out.reports = nil
		pb := assignment("t", 1, 1, false)
		tc.change(pb)
		v.setCheckLocked(pb)
		handles := slices.Sorted(maps.Keys(v.handles))
		first := v.handles[handles[0]]
		if got := fmt.Sprint(handles, " ", first.vote, " ", len(v.out.reports), " ", first.awaited); got != tc.want {
			t.Errorf("%s: got %s, want %s", name, got, tc.want)
		}
	}
}

func TestOnlyTheEndOfAFullUpdateRemovesUnlistedChecks(t *testing.T) {
	only := func(uid string) []*agentv1.CheckAssignment {
		return []*agentv1.CheckAssignment{assignment(uid, 0, 0, false)}
	}
	for _, tc := range []struct {
		updates []*agentv1.CheckAssignments
		want    string
	}{
		{[]*agentv1.CheckAssignments{{Full: true, Checks: only("a")}}, "[a]"},
		{[]*agentv1.CheckAssignments{{Checks: only("a")}}, "[a t]"},
		{[]*agentv1.CheckAssignments{{Full: true, More: true, Checks: only("a")}}, "[a t]"},
		{[]*agentv1.CheckAssignments{{Full: true, More: true, Checks: only("a")}, {Full: true, Checks: only("b")}}, "[a b]"},
		{[]*agentv1.CheckAssignments{{Full: true, Checks: only("a")}, {Full: true, Checks: only("b")}}, "[b]"},
		{[]*agentv1.CheckAssignments{{Checks: only("a")}, {Full: true, Checks: only("b")}}, "[b]"},
	} {
		v, _ := idleVoter(t)
		listed := map[string]bool{}
		for _, update := range tc.updates {
			v.assignLocked(update, listed)
		}
		if got := fmt.Sprint(slices.Sorted(maps.Keys(v.checks))); got != tc.want {
			t.Errorf("%v: got %s, want %s", tc.updates, got, tc.want)
		}
	}
}

func TestEachPartOfASecretChangesTheKeyOfTheSettings(t *testing.T) {
	key := func(name, value string) settingsKey {
		pb := assignment("t", 1, 1, false)
		pb.Secrets = map[string][]byte{name: []byte(value)}
		return keyOf(pb)
	}
	if base := key("a/b", "1"); key("a/b", "1") != base || key("a/c", "1") == base || key("a/b", "2") == base {
		t.Error("the key must change if a Secret's name or value changes, and only then")
	}
}

func TestFailingVoteGetsExtraRetriesOnlyAtAFlakyTargetThatMostlyPasses(t *testing.T) {
	probe := &check.Probe{FailureThreshold: 3}
	for name, change := range map[string]func(*tally){
		"nothing":       func(*tally) {},
		"not flaky":     func(s *tally) { s.flakiness.flaky = false },
		"many failures": func(s *tally) { s.last.FailureRatio = 0.4 },
		"another vote":  func(s *tally) { s.vote = check.VoteWarn },
		"a long run":    func(s *tally) { s.run.length++ },
	} {
		s := tally{vote: check.VoteFail, last: &check.Attempt{FailureRatio: 0.39}, run: run{length: 7}, flakiness: flakiness{flaky: true}}
		change(&s)
		if got := s.mayFailByChance(probe); got != (name == "nothing") {
			t.Errorf("%s: got %t", name, got)
		}
	}
}
