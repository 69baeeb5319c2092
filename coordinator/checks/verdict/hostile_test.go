package verdict

import (
	"maps"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/coordinator/ordered"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// anyTime draws a time that is usually recent.
func anyTime(t *rapid.T, now time.Time) time.Time {
	times := []time.Time{now, now.Add(-time.Second), now.Add(-time.Hour), now.Add(time.Hour), now.AddDate(7000, 0, 0), {}}
	return rapid.SampledFrom(times).Draw(t, "time")
}

var (
	anyVote    = rapid.SampledFrom([]check.Vote{check.VoteFail, check.VotePass, check.VoteWarn, check.VoteMissing, ""})
	anyVerdict = rapid.SampledFrom([]check.Verdict{"", check.Up, check.Warning, check.Down, check.Unknown})
	anyReason  = rapid.SampledFrom([]check.Reason{"", check.ReasonTimeout, check.ReasonDenied, check.ReasonPartial, check.ReasonDependency})
)

func anyReport(t *rapid.T, now time.Time) check.VoteReport {
	attempt := &check.Attempt{
		Time:     anyTime(t, now),
		Duration: time.Duration(rapid.Int64().Draw(t, "duration")),
		Outcome:  spec.Outcome(rapid.IntRange(0, 5).Draw(t, "outcome")),
		Reason:   anyReason.Draw(t, "reason"),
		Message:  rapid.SampledFrom([]string{"", "text"}).Draw(t, "message"),
	}
	report := check.VoteReport{
		Vote: check.VoteOf(attempt.Outcome), Since: anyTime(t, now), Attempt: attempt, Resent: rapid.Bool().Draw(t, "resent"),
	}
	if rapid.Bool().Draw(t, "disagrees") {
		report.Vote = anyVote.Draw(t, "vote")
	}
	return report
}

func anyRecord(t *rapid.T, uid string, now time.Time) *check.TargetRecord {
	record := &check.TargetRecord{CheckUID: uid, CreateTime: anyTime(t, now)}
	for range rapid.IntRange(0, 7).Draw(t, "transitions") {
		record.Transitions = append(record.Transitions, check.Transition{
			Time: anyTime(t, now), Verdict: anyVerdict.Draw(t, "verdict"), Reason: anyReason.Draw(t, "reason"),
			Paused: rapid.Bool().Draw(t, "paused"), Votes: []check.NodeVote{{Vote: anyVote.Draw(t, "vote")}},
		})
		record.Days = append(record.Days, check.DaySummary{Day: dayOf(anyTime(t, now)), Down: time.Duration(rapid.Int64().Draw(t, "down"))})
	}
	return record
}

// The table does not rely on the validation of reports, or on the writer of a record.
func TestEveryVoteHasEvidenceAfterAnyReportsAndRecords(test *testing.T) {
	rapid.Check(test, func(t *rapid.T) {
		w := newWorld(test, rapid.SliceOfN(rapid.SampledFrom([]string{"a", "b"}), 1, 4).Draw(t, "zones")...)
		w.agents["n1"].Outpost = rapid.Bool().Draw(t, "outpost")
		w.setReady("n1", true)
		w.stored[idOf("uplink", 0)] = anyRecord(t, "uid-uplink", w.now)
		w.stored[idOf("web", 0)] = anyRecord(t, "uid-web", w.now)
		w.apply("uplink", 1)
		w.apply("web", suspectHosts, func(c *check.Check) { c.Spec.DependsOn = "uplink" })
		anyNode := rapid.SampledFrom(slices.Sorted(maps.Keys(w.agents)))
		anyID := rapid.SampledFrom([]TargetID{idOf("web", 0), idOf("uplink", 0)})
		t.Repeat(map[string]func(*rapid.T){
			"report": func(t *rapid.T) {
				report := anyReport(t, w.now)
				for _, node := range rapid.SliceOfN(anyNode, 1, 6).Draw(t, "nodes") {
					_, targets := w.table.Assignment(node, anyID.Draw(t, "check").Check)
					for _, target := range targets {
						report.Handle = target.Handle
						w.table.Observe(node, report, w.now)
					}
				}
			},
			"tick": func(t *rapid.T) {
				w.now = w.now.Add(rapid.SampledFrom([]time.Duration{time.Second, Grace}).Draw(t, "wait"))
				w.table.Tick(w.now)
			},
			"ready":  func(t *rapid.T) { w.setReady(anyNode.Draw(t, "node"), rapid.IntRange(0, 3).Draw(t, "ready") < 3) },
			"notify": func(t *rapid.T) { w.table.SetNotified(anyID.Draw(t, "target"), anyVerdict.Draw(t, "verdict"), w.now) },
			"":       func(t *rapid.T) { readEverything(t, w.table, w.now) },
		})
	})
}

func readEverything(t *rapid.T, table *Table, now time.Time) {
	for _, id := range table.IDs(ordered.Range{}) {
		table.IsUnwell(id)
		table.Facts(id)
	}
	table.Verdicts()
	table.Suspects()
	for _, id := range table.IDs(ordered.Range{}) {
		target := table.Target(id, now)
		for _, vote := range target.Votes {
			if vote.Vote == check.VoteMissing && vote.Missing == "" {
				t.Fatalf("a vote is missing without a reason: %+v", vote)
			}
			if vote.Vote != check.VoteMissing && vote.Cause == nil {
				t.Fatalf("a vote counts without an attempt: %+v", vote)
			}
		}
		Summarize([]*check.TargetStatus{target})
		table.Facts(id)
		table.History(id, now)
		table.Results(id, 3)
		table.Serving(id.Check)
	}
}

// liarWorld returns a world with a target that has been Up for a while, and a function with which
// the outpost n1 reports on it.
func liarWorld(t *testing.T, zones ...string) (w *world, lie func(outcome spec.Outcome, since time.Time)) {
	w = newWorld(t, zones...)
	w.agents["n1"].Outpost = true
	w.setReady("n1", true)
	w.apply("web", 1)
	w.run(10 * time.Minute)
	_, targets := w.table.Assignment("n1", idOf("web", 0).Check)
	return w, func(outcome spec.Outcome, since time.Time) {
		attempt := &check.Attempt{Time: w.now, Outcome: outcome}
		w.table.Observe("n1", check.VoteReport{Handle: targets[0].Handle, Vote: check.VoteOf(outcome), Since: since, Attempt: attempt}, w.now)
	}
}

func TestOutpostCannotBackdateAnOutage(t *testing.T) {
	for _, age := range []time.Duration{0, 20 * time.Second, 5 * time.Minute, 1000 * spec.Day} {
		w, lie := liarWorld(t, "a")
		lie(spec.OutcomeFailure, w.now.Add(-age))
		lie(spec.OutcomeFailure, time.Time{})
		target := w.table.checks[idOf("web", 0).Check].targets[0]
		for _, start := range []time.Time{target.current().Time, target.votes[0].since} {
			if got := w.now.Sub(start); got < min(age, Grace) || got > min(age, 2*Grace) {
				t.Errorf("a claim of %v has become %v", age, got)
			}
		}
	}
}

func TestFlippingOutpostTriggersOtherNodesTwicePerPeriod(t *testing.T) {
	for _, other := range []spec.Outcome{spec.OutcomeSuccess, spec.OutcomeWarning, spec.OutcomeErrored} {
		w, lie := liarWorld(t, "a", "b", "c")
		for range 1000 {
			w.now = w.now.Add(31 * time.Millisecond)
			lie(spec.OutcomeFailure, w.now)
			lie(other, w.now)
		}
		if got := len(w.table.Take().Triggers["n2"]); got != 4 {
			t.Errorf("flips to %v cause %d triggers in two periods", other, got)
		}
	}
}
