package verdict

import (
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/checks/push"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

func addPushCheck(table *Table, name, dependsOn string, now time.Time) TargetID {
	c := &check.Check{Meta: spec.Meta{Name: name, UID: name}, Spec: check.Spec{Targets: []string{"push://job"}, DependsOn: dependsOn}}
	c.Spec.Probe = check.Probe{Period: time.Hour, Push: &check.Push{}}
	check.Default(c)
	table.SetCheck(c, name, func(string) *check.TargetRecord { return nil }, now)
	table.Reassign(now)
	id, _ := table.PushTarget(name)
	return id
}

func TestPingsCountAfterTheClockIsSetBack(t *testing.T) {
	table, now := New(nil), time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)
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

func TestLateJobIsUnknownWhileItsDependencyIsDown(t *testing.T) {
	table, now := New(nil), time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)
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
	table, due := New(nil), time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)
	c := &check.Check{Meta: spec.Meta{Name: "job", UID: "job"}, Spec: check.Spec{Targets: []string{"push://job"}}}
	c.Spec.Probe.Push = &check.Push{Schedule: "@daily"}
	check.Default(c)
	table.SetCheck(c, "job", func(string) *check.TargetRecord { return nil }, due.Add(-time.Hour))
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
