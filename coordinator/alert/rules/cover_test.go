package rules

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/checks/push"
	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/checks/voters"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

var (
	passes  = check.Attempt{Outcome: spec.OutcomeSuccess}
	isSlow  = check.Attempt{Outcome: spec.OutcomeWarning, Reason: check.ReasonSlow}
	gets503 = check.Attempt{Outcome: spec.OutcomeFailure, Reason: check.ReasonStatus}
	hangs   = check.Attempt{Outcome: spec.OutcomeFailure, Reason: check.ReasonTimeout}
	errs    = check.Attempt{Outcome: spec.OutcomeErrored}
)

// site runs the rule for several checks, which the node n1 probes each second.
type site struct {
	*checkFixture
	t        *testing.T
	attempts map[string]check.Attempt
}

func newSite(t *testing.T) *site {
	s := &site{checkFixture: newCheckFixture(0), t: t, attempts: map[string]check.Attempt{}}
	s.Route = orDefault
	return s
}

func noRecord(verdict.TargetID) *check.TargetRecord { return nil }

// add adds a passing check. Its target is on a host of the same name, and its wait is a minute.
func (s *site) add(name, severity string, settings check.Spec) {
	c := &check.Check{Meta: spec.Meta{Name: name, UID: name, Labels: map[string]string{"severity": severity}}, Spec: settings}
	c.Spec.Targets = []string{"http://" + name + "/"}
	check.Default(c)
	s.table.SetCheck(c, "", noRecord, s.Now)
	s.table.Reassign(s.Now)
	s.attempts[name] = passes
	s.expect(time.Second, "")
}

func (s *site) set(attempt check.Attempt, names ...string) {
	for _, name := range names {
		s.attempts[name] = attempt
	}
}

// probe reports an attempt at each of these checks that exists.
func (s *site) probe(names ...string) {
	for _, name := range names {
		_, targets := s.table.Assignment("n1", spec.ObjectName{Namespace: "default", Name: name})
		for _, target := range targets {
			attempt := s.attempts[name]
			attempt.Time = s.Now
			report := check.VoteReport{Handle: target.Handle, Vote: check.VoteOf(attempt.Outcome), Since: s.Now, Attempt: &attempt}
			s.table.Observe("n1", report, s.Now)
		}
	}
}

// tick evaluates the verdicts and the rules, and then lets a second pass.
func (s *site) tick() {
	s.table.Tick(s.Now)
	s.Changed = map[Key]*Alert{}
	s.evaluate()
	s.Now = s.Now.Add(time.Second)
}

// expect lets time pass, and compares the alerts that begin or change, such as "shop>ops,web".
// Those of one evaluation are joined by a plus.
func (s *site) expect(duration time.Duration, want string) {
	s.t.Helper()
	var messages []string
	for range duration / time.Second {
		s.probe(slices.Collect(maps.Keys(s.attempts))...)
		s.tick()
		var alerts []string
		for _, alert := range s.Changed {
			if alert.Firing() {
				alerts = append(alerts, alert.Labels["check"]+">"+strings.Join(orDefault(alert.Receivers), ","))
			}
		}
		if len(alerts) > 0 {
			slices.Sort(alerts)
			messages = append(messages, strings.Join(alerts, "+"))
		}
	}
	if got := strings.Join(messages, " "); got != want {
		s.t.Fatalf("got the alerts %q, want %q", got, want)
	}
}

func TestADependencyCoversOnlyForItsReceiversAndIfItIsAsSevere(t *testing.T) {
	for _, row := range []struct{ dbSeverity, severity, receivers, want string }{
		{"", "", "ops", ""},
		{"page", "critical", "ops", ""},
		{"warning", "info", "ops", ""},
		{"info", "", "ops", "shop>ops"},
		{"warning", "page", "ops", "shop>ops"},
		{"none", "info", "ops", "shop>ops"},
		{"", "", "", "shop>default"},
		{"", "", "ops web", "shop>web"},
		{"info", "", "ops web", "shop>ops,web"},
	} {
		for _, failure := range []check.Attempt{gets503, hangs} {
			t.Run(fmt.Sprint(row, failure.Reason), func(t *testing.T) {
				s := newSite(t)
				s.add("db", row.dbSeverity, check.Spec{Receivers: []string{"dba", "ops"}})
				s.add("shop", row.severity, check.Spec{DependsOn: "db", Receivers: strings.Fields(row.receivers)})
				s.add("cart", row.severity, check.Spec{DependsOn: "shop", Receivers: strings.Fields(row.receivers)})
				s.set(gets503, "db")
				s.expect(10*time.Second, "")
				s.set(failure, "shop", "cart")
				s.expect(55*time.Second, "db>dba,ops")
				s.expect(45*time.Second, row.want)
				s.expect(3*time.Minute, "")
				s.set(passes, "db")
				s.expect(30*time.Second, "")
				s.set(passes, "shop", "cart")
				s.expect(2*time.Minute, "")
			})
		}
	}
}

func TestATargetThatOutlastsItsDependencyReachesAllItsReceivers(t *testing.T) {
	for _, failure := range []check.Attempt{gets503, hangs} {
		s := newSite(t)
		s.add("db", "", check.Spec{Receivers: []string{"ops"}, AlertAfter: new(time.Duration)})
		s.add("shop", "", check.Spec{DependsOn: "db", Receivers: []string{"ops", "web"}})
		s.add("cart", "", check.Spec{DependsOn: "shop", Receivers: []string{"ops"}})
		s.set(failure, "db", "shop", "cart")
		s.expect(5*time.Minute, "db>ops shop>web")
		s.set(passes, "db")
		s.expect(70*time.Second, "shop>ops,web")
		s.expect(3*time.Minute, "")
	}
}

func TestAReceiverThatLosesItsCoverGetsNoOtherTargetOfAGroup(t *testing.T) {
	s := newSite(t)
	s.add("db", "", check.Spec{Receivers: []string{"ops"}})
	s.add("shop", "", check.Spec{DependsOn: "db", Receivers: []string{"ops", "web"}})
	s.add("blog", "", check.Spec{DependsOn: "db", Receivers: []string{"web"}})
	s.set(hangs, "db", "shop", "blog")
	s.expect(3*time.Minute, "db>ops >web")
	muted := *s.table.Check(spec.ObjectName{Namespace: "default", Name: "db"})
	muted.Spec.NoAlert = true
	s.table.SetCheck(&muted, "", noRecord, s.Now)
	s.expect(time.Minute, "shop>ops")
}

func TestAFailedRunIsCoveredLikeAnOutage(t *testing.T) {
	for _, row := range []struct{ severity, want string }{{"", "job>web"}, {"info", "job>ops,web"}} {
		s := newSite(t)
		s.add("db", row.severity, check.Spec{Receivers: []string{"ops"}})
		job := &check.Check{Meta: spec.Meta{Name: "job"}, Spec: check.Spec{
			Targets: []string{"push://job"}, DependsOn: "db", Receivers: []string{"ops", "web"},
			Probe: check.Probe{Period: time.Hour, Push: &check.Push{}},
		}}
		check.Default(job)
		s.table.SetCheck(job, "token", noRecord, s.Now)
		s.set(gets503, "db")
		s.expect(2*time.Minute, "db>ops")
		id, _ := s.table.PushTarget("token")
		s.table.ObservePing(id, push.Ping{Time: s.Now, Failed: true}, s.Now)
		s.expect(3*time.Minute, row.want)
	}
}

func TestAFailedRunGetsItsAlertAlthoughTheTokenIsGone(t *testing.T) {
	s := newSite(t)
	job := &check.Check{Meta: spec.Meta{Name: "job"}}
	job.Spec = check.Spec{Targets: []string{"push://job"}, Probe: check.Probe{Period: time.Hour, Push: &check.Push{}}}
	check.Default(job)
	s.table.SetCheck(job, "token", noRecord, s.Now)
	id, _ := s.table.PushTarget("token")
	s.table.ObservePing(id, push.Ping{Time: s.Now, Failed: true}, s.Now)
	s.table.SetCheck(job, "", noRecord, s.Now)
	s.expect(10*time.Second, "job>default")
	s.table.SetCheck(job, "token", noRecord, s.Now)
	s.table.ObservePing(id, push.Ping{Time: s.Now}, s.Now)
	s.expect(10*time.Second, "")
	if len(s.Firing) > 0 {
		t.Errorf("%v fire after a success", s.Firing)
	}
}

func TestAMissingSecretReachesTheReceiversOfItsChecksInOneMessage(t *testing.T) {
	s := newSite(t)
	s.add("db", "", check.Spec{Receivers: []string{"dba"}})
	s.add("shop", "", check.Spec{Receivers: []string{"dba", "web"}})
	s.set(errs, "db")
	s.expect(20*time.Second, "")
	s.set(errs, "shop")
	s.expect(5*time.Minute, "db>dba+shop>dba,web")
}

func TestALostNodeCoversItsPairsOnlyForTheDefaultReceiver(t *testing.T) {
	for receivers, want := range map[string]string{"": "", "dba": "disk>dba", "dba default": "disk>dba"} {
		s := newSite(t)
		s.add("disk", "", check.Spec{From: check.From{EachNode: true}, Receivers: strings.Fields(receivers)})
		clear(s.attempts)
		s.table.SetNode(voters.Node{Name: "n1", Version: check.Version, Handlers: []spec.CheckHandler{check.HandlerHTTP}, Lost: true}, s.Now)
		s.Fire(keyOf(NodeLost, "n1"), New(NodeLost, Critical, s.Now, "", "", ""))
		s.expect(5*time.Minute, want)
	}
}

func TestADrainHoldsBackEachAlertAboutTheTargetsOnItsMachine(t *testing.T) {
	for name, from := range map[string]check.From{"disk": {EachNode: true}, "localhost": {}, "127.0.0.1": {}} {
		for _, trouble := range []check.Attempt{gets503, hangs, isSlow, errs} {
			s := newSite(t)
			s.add(name, "", check.Spec{From: from})
			s.Drained = map[string]bool{"n1": true}
			s.set(trouble, name)
			s.expect(5*time.Minute, "")
			// The verdict has changed during the drain, so the alert needs no further wait.
			s.Drained = map[string]bool{"n2": true}
			s.expect(time.Second, name+">default")
		}
	}
}
