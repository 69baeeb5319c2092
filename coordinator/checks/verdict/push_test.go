package verdict

import (
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/checks/push"
	"github.com/musterhq/muster/coordinator/checks/series"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

func addPushCheck(table *Table, name, dependsOn string, now time.Time) TargetID {
	c := &check.Check{Meta: spec.Meta{Name: name, UID: name}, Spec: check.Spec{Targets: []string{"push://job"}, DependsOn: dependsOn}}
	c.Spec.Probe = check.Probe{Period: time.Hour, Push: &check.Push{}}
	check.Default(c)
	table.SetCheck(c, name, func(TargetID) *check.TargetRecord { return nil }, now)
	table.Reassign(now)
	id, _ := table.PushTarget(name)
	return id
}

func TestPingsCountAfterTheClockIsSetBack(t *testing.T) {
	table, now := New(), time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)
	wrong := now.AddDate(1, 0, 0)
	id := addPushCheck(table, "job", "", wrong)
	table.ObservePing(id, push.Ping{Time: wrong}, wrong)
	table.Tick(wrong)
	table.Tick(now)
	now = now.Add(2*time.Hour + time.Second)
	table.Tick(now)
	if table.Target(id, now).Reason != check.ReasonLate {
		t.Errorf("after the deadline: %+v", table.Target(id, now))
	}
	table.ObservePing(id, push.Ping{Time: now}, now)
	if table.Target(id, now).Verdict != check.Up {
		t.Errorf("after a ping: %+v", table.Target(id, now))
	}
}

func TestPingEndsAMissFromAClockThatWasAhead(t *testing.T) {
	for _, ticks := range []bool{false, true} {
		table, now := New(), time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)
		id := addPushCheck(table, "job", "", now.AddDate(1, 0, 0))
		table.Tick(now.AddDate(2, 0, 0))
		if ticks {
			table.Tick(now)
		}
		now = now.Add(time.Second)
		table.ObservePing(id, push.Ping{Time: now}, now)
		if got := table.Target(id, now); got.Verdict != check.Up {
			t.Errorf("with a tick before the ping: %t: got %+v", ticks, got)
		}
	}
}

func TestLateJobIsUnknownWhileItsDependencyIsDown(t *testing.T) {
	table, now := New(), time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)
	uplink, job := addPushCheck(table, "uplink", "", now), addPushCheck(table, "job", "uplink", now)
	table.ObservePing(uplink, push.Ping{Time: now, Failed: true}, now)
	now = now.Add(3 * time.Hour)
	table.Tick(now)
	if table.Target(job, now).Reason != check.ReasonDependency {
		t.Errorf("got %+v", table.Target(job, now))
	}
	table.ObservePing(uplink, push.Ping{Time: now}, now)
	table.Tick(now)
	if table.Target(job, now).Reason != check.ReasonLate {
		t.Errorf("got %+v", table.Target(job, now))
	}
}

func TestSmallStepBackOfTheClockAsksForNoSecondPing(t *testing.T) {
	table, due := New(), time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)
	c := &check.Check{Meta: spec.Meta{Name: "job", UID: "job"}, Spec: check.Spec{Targets: []string{"push://job"}}}
	c.Spec.Probe.Push = &check.Push{Schedule: "@daily"}
	check.Default(c)
	table.SetCheck(c, "job", func(TargetID) *check.TargetRecord { return nil }, due.Add(-time.Hour))
	table.Tick(due)
	id, _ := table.PushTarget("job")
	table.ObservePing(id, push.Ping{Time: due}, due)
	table.Tick(due.Add(-30 * time.Second))
	now := due.Add(2 * time.Hour)
	table.Tick(now)
	if target := table.Target(id, now); target.Verdict != check.Up {
		t.Errorf("got %+v", target)
	}
}

func TestTokenBelongsToTheOldestCheckAndThenToTheFirstName(t *testing.T) {
	now := time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)
	for later, want := range map[time.Duration]string{0: "a", time.Second: "b"} {
		table := New()
		first := addPushCheck(table, "b", "", now)
		table.ObservePing(first, push.Ping{Time: now}, now)
		table.Tick(now)
		second := *table.Check(first.Check)
		second.Name, second.UID = "a", "a"
		table.SetCheck(&second, "b", func(TargetID) *check.TargetRecord { return nil }, now.Add(later))
		table.Tick(now.Add(later))
		owner, _ := table.PushTarget("b")
		if lost := table.Target(first, now).Reason == check.ReasonErrored; owner.Check.Name != want || lost != (want == "a") {
			t.Errorf("created %v later: the token belongs to %v; the first check has lost it: %t", later, owner, lost)
		}
		table.RemoveCheck(owner.Check, now)
		table.Tick(now.Add(5 * time.Hour))
		heir, found := table.PushTarget("b")
		if !found || heir == owner || table.PushChecks() != 1 || table.Target(heir, now).PingDeadline.Sub(now) != 7*time.Hour {
			t.Errorf("after the owner was removed: %+v", table.Target(heir, now))
		}
	}
}

func TestDependencyChangesNoVerdictOfAJobThatReports(t *testing.T) {
	for _, c := range []struct {
		jobFails, uplinkFails bool
		want                  check.Reason
	}{{true, true, check.ReasonExit}, {true, false, check.ReasonExit}, {false, true, ""}} {
		table, now := New(), time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)
		uplink, job := addPushCheck(table, "uplink", "", now), addPushCheck(table, "job", "uplink", now)
		table.ObservePing(uplink, push.Ping{Time: now, Failed: c.uplinkFails}, now)
		table.ObservePing(job, push.Ping{Time: now, Failed: c.jobFails}, now)
		if got := table.Target(job, now); got.Reason != c.want || got.PingDeadline.IsZero() != c.jobFails {
			t.Errorf("%+v: got %+v", c, got)
		}
	}
}

func TestJobIsStoredWithANewVerdictAndWithALongRun(t *testing.T) {
	table, now := New(), time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)
	id := addPushCheck(table, "job", "", now)
	for _, step := range []struct{ failed, stored bool }{{false, true}, {false, false}, {true, true}, {true, true}, {false, true}} {
		now = now.Add(time.Second)
		table.ObservePing(id, push.Ping{Time: now, Failed: step.failed}, now)
		if got := table.Record(id).LastPing; got.Since.Equal(now) != step.stored {
			t.Errorf("%+v at %v: the record has %+v", step, now, got)
		}
	}
	table.ObservePing(id, push.Ping{Time: now, Start: true}, now)
	table.Tick(now)
	table.Tick(now.Add(61 * time.Second))
	if got := table.Record(id).LastPing; !got.StartTime.Equal(now) || len(table.Results(id, 10)) != 5 {
		t.Errorf("during a long run, the record has %+v", got)
	}
}

func TestGapMakesAnIdleJobUnknownAtItsOriginalDeadline(t *testing.T) {
	table, now := New(), time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)
	id := addPushCheck(table, "job", "", now)
	table.ObservePing(id, push.Ping{Time: now}, now)
	table.Tick(now)
	due := now.Add(time.Hour)
	table.NotePingGap(push.Gap{From: due, To: due})
	table.Tick(due)
	stored := table.Record(id).LastPing
	table.Tick(due.Add(time.Hour + time.Second))
	if got := table.Target(id, now); stored.Gaps != 1 || got.Reason != check.ReasonGap {
		t.Errorf("got %+v, after the record %+v", got, stored)
	}
}

func TestOnlyRunsOfAtMostAMinuteGetASeries(t *testing.T) {
	for length, want := range map[time.Duration]int32{0: 0, maxLatency: 1, maxLatency + 1: 0} {
		table, now := New(), time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)
		table.Series = series.New(series.Defaults, func(int) []byte { return nil }, func(int) {})
		id := addPushCheck(table, "job", "", now)
		table.ObservePing(id, push.Ping{Time: now, Start: true}, now)
		table.ObservePing(id, push.Ping{Time: now.Add(length)}, now.Add(length))
		if got := table.Record(id).Slot; got != want {
			t.Errorf("after a run of %v: got the slot %d, want %d", length, got, want)
		}
	}
}
