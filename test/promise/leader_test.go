package promise

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"regexp"
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/alert"
	"github.com/musterhq/muster/coordinator/alert/facts"
	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/coordinator/checks"
	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/clock"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/storetest"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// leader has the parts of a term, connected as in package coordinator.
type leader struct {
	*process
	checks  *checks.Checks
	clock   *clock.Clock
	facts   *facts.Collector
	alerter *alert.Alerter
	store   *storetest.Faults
}

func (c *cluster) startLeader() {
	l := &leader{store: storetest.NewFaults(c.store), clock: c.memory.Continue(checks.StoredClockOffset(c.cache.View()))}
	l.checks = checks.New(checks.Deps{
		Store: l.store, Cache: c.cache, Clock: l.clock, LastRun: c.lastLeader, Log: quiet,
		Caller: func(ctx context.Context) (identity.Principal, error) {
			return ctx.Value(callerKey{}).(identity.Principal), nil
		},
		Register: func(context.Context, string, *spec.NodeInfo) error { return nil },
		Changed:  func(map[spec.ObjectName]bool) {},
	})
	base := "http://" + c.host()
	settings := alert.Config{
		Webhooks: []string{base + "/default", "team=" + base + "/team"}, Chats: []string{"generic+" + base + "/chat"},
		Heartbeats: []string{base + "/heartbeat"}, ClusterAlerts: true,
	}
	checkRules := rules.NewChecks()
	checkRule := func(e *rules.Evaluation) {
		l.checks.Do(func(table *verdict.Table, now time.Time) { c.evaluateAndCompare(checkRules, e, table, now) })
	}
	l.facts = facts.New(facts.Deps{
		Store: l.store, Cache: c.cache, Clock: l.clock, ReportGaps: l.checks.ReportGaps, Log: quiet,
		Control: c.control, Self: c.nextLeader(),
	})
	l.alerter = alert.New(settings, alert.Deps{
		Rules: []func(*rules.Evaluation){l.facts.Rule, checkRule}, Delivered: l.facts.Delivered,
		Flush: l.checks.Flush, Store: l.store, Cache: c.cache, Clock: l.clock, Generation: c.generation, Log: quiet,
	})
	l.alerter.Load()
	l.process = startProcess(l.checks.Run, l.facts.Run, l.alerter.Run)
	c.leader = l
}

// nextLeader returns the coordinator of the term that begins now. It runs on a node's machine if
// that node's reboot will end the term.
func (c *cluster) nextLeader() rules.Coordinator {
	name := "leader"
	endsTerm := func(f fault) bool { return slices.Contains(leaderFaults, f.kind) && f.to > c.now() }
	if i := slices.IndexFunc(c.faults, endsTerm); i >= 0 {
		name = cmp.Or(c.faults[i].leader, name)
	}
	return rules.Coordinator{Name: name, Host: name}
}

// control describes the coordinators. The faults of nodes never cost the quorum, because a majority
// runs on machines of their own.
func (c *cluster) control(context.Context) (control rules.Control) {
	control.Coordinators = []rules.Coordinator{{Name: "leader", Host: "leader"}}
	for _, n := range c.nodes {
		if n.zone != home {
			continue
		}
		coordinator := rules.Coordinator{Name: n.name, Host: n.name}
		if c.powered(n, c.now()) {
			control.FailuresTolerated++
		} else {
			coordinator.Absence = "no answer"
		}
		control.Coordinators = append(control.Coordinators, coordinator, rules.Coordinator{Name: "spare-" + n.name, Host: "spare"})
	}
	return control
}

// stopLeader ends the leader without a last write, like a loss of power. Before a handover, the
// leader only announces its end.
func (c *cluster) stopLeader() {
	if c.leader == nil {
		return
	}
	if c.has(c.now(), "", handover) {
		c.leader.facts.EndInOrder(c.leader.ctx)
	}
	c.leader.store.On(func(storetest.Call) storetest.Fault { return storetest.Fault{Refuse: store.ErrUnknown} })
	c.leader.stop()
	c.lastLeader = c.leader.clock.Read().Steady()
	c.memory.Hear(fmt.Sprint("the term until ", c.now()), c.lastLeader)
	c.leader = nil
	for _, a := range c.agents {
		a.stream.stop()
		a.stream = nil
	}
}

var jsonTime = regexp.MustCompile(`((failed|restored)_at\W+)?[12]\d{3}-\d\d-\d\dT[\d:.]+(Z|[+-]\d\d:\d\d)`)

// shiftStoredTimes leaves the store as if all earlier leaders had had a wrong clock.
func (c *cluster) shiftStoredTimes(offset time.Duration) {
	shift := func(times ...*time.Time) {
		for _, t := range times {
			if !t.IsZero() {
				*t = t.Add(offset)
			}
		}
	}
	for _, record := range c.state() {
		switch value := record.Value.(type) {
		case *spec.NodeStatus:
			shifted := *value
			shift(&shifted.Since)
			c.put(record.Key, &shifted)
		case *check.TargetRecord:
			if value.LastPing != nil {
				continue // a job's deadline is a time of day, so a wrong clock really moves it
			}
			shifted := *value
			shift(&shifted.CreateTime)
			shifted.Transitions = slices.Clone(value.Transitions)
			for i := range shifted.Transitions {
				shift(&shifted.Transitions[i].Time, &shifted.Transitions[i].NotifyTime)
			}
			c.put(record.Key, &shifted)
		case *spec.Blob:
			// The time of a gap is also its name, so it stays. The record of the clock repeats the
			// times of lost nodes.
			isAlert := record.Key.Family == store.Alerts && !bytes.Contains(value.Data, []byte(rules.MonitoringGap))
			if !isAlert && !bytes.Contains(value.Data, []byte(`"Losses"`)) {
				continue
			}
			c.put(record.Key, &spec.Blob{Data: jsonTime.ReplaceAllFunc(value.Data, func(text []byte) []byte {
				stored, err := time.Parse(time.RFC3339Nano, string(text))
				if err != nil {
					return text // these labels are part of an alert's name
				}
				return stored.Add(offset).AppendFormat(nil, time.RFC3339Nano)
			})})
		}
	}
}
