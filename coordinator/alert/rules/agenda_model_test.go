package rules

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"reflect"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/checks/push"
	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/checks/voters"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

var (
	randomChecks = []string{"uplink", "shop", "blog", "job"}
	randomNodes  = []string{"n1", "n2", "n3"}
)

// randomSite gets random edits, faults, drains and silences. They depend only on its seed.
type randomSite struct {
	*checkFixture
	*rand.Rand
	// attempts has the results by check and node.
	attempts map[[2]string]check.Attempt
	expiry   time.Time
	// silenced is the name of a check, a node or an alert.
	silenced string
	affected map[Key]bool
}

func newRandomSite(seed uint64) *randomSite {
	s := &randomSite{checkFixture: newCheckFixture(0), Rand: rand.New(rand.NewPCG(seed, 0)), attempts: map[[2]string]check.Attempt{}}
	s.Route = orDefault
	s.Silences = s
	s.TermStart = s.Now
	s.affected = map[Key]bool{}
	for _, node := range randomNodes {
		s.setNode(node, true)
	}
	for _, name := range randomChecks {
		s.edit(name)
	}
	return s
}

func pick[T any](s *randomSite, values ...T) T { return values[s.IntN(len(values))] }

func inDefault(name string) spec.ObjectName { return spec.ObjectName{Namespace: "default", Name: name} }

func (s *randomSite) Matching(map[string]string) []string { return nil }

func (s *randomSite) Withholds(key Key, _ *Alert, id verdict.TargetID) bool {
	return s.silenced != "" && slices.Contains([]string{key.Name, key.Subject, id.Check.Name}, s.silenced)
}

func (s *randomSite) TakeAffected() map[Key]bool {
	taken := s.affected
	s.affected = map[Key]bool{}
	return taken
}

func (s *randomSite) silence(name string) {
	s.silenced = name
	for key := range s.Firing {
		s.affected[key] = true
	}
}

func (s *randomSite) setNode(name string, ready bool) {
	handlers := []spec.CheckHandler{check.HandlerHTTP}
	s.table.SetNode(voters.Node{Name: name, Version: check.Version, Handlers: handlers, Ready: ready, Lost: !ready}, s.Now)
}

// edit adds, changes or recreates a check.
func (s *randomSite) edit(name string) {
	c := &check.Check{Meta: spec.Meta{Name: name, UID: name + pick(s, "", "", "", "2")}}
	c.Labels = map[string]string{"severity": pick(s, Critical, Warning)}
	c.Spec = check.Spec{
		DependsOn: pick(s, "", "uplink", pick(s, randomChecks...)), NoAlert: s.IntN(8) == 0,
		AlertAfter: new(pick(s, 0, 20*time.Second, 3*time.Minute)), Receivers: pick(s, nil, []string{"ops"}, []string{"ops", "web"}),
	}
	token := ""
	if name == "job" {
		c.Spec.Targets = []string{"push://job"}
		c.Spec.Probe = check.Probe{Period: time.Minute, Push: &check.Push{Grace: new(time.Minute)}}
		token = pick(s, "", "token", "token", "token")
	} else {
		c.Spec.Targets = []string{"http://" + name + pick(s, "/", "/", "/", "/new")}
		c.Spec.From.EachNode = s.IntN(4) == 0
	}
	check.Default(c)
	end := s.Now.Add(pick(s, time.Minute, 5*time.Minute))
	s.table.SetCheck(pick(s, c, c, c.WithPause(end, ""), c.WithRecurringPause(end, "nightly")), token, noRecord, s.Now)
}

func (s *randomSite) disturb() {
	name, node := pick(s, randomChecks...), pick(s, randomNodes...)
	switch s.IntN(24) {
	case 0:
		s.table.RemoveCheck(inDefault(name), s.Now)
	case 1, 2, 3, 4:
		s.edit(name)
	case 5:
		s.table.RemoveNode(node)
	case 6:
		s.setNode(node, false)
	case 7:
		s.setNode(node, false)
		s.Fire(keyOf(NodeLost, node), New(NodeLost, Critical, s.Now, "", "", ""))
	case 8, 9:
		for _, node := range randomNodes {
			s.setNode(node, true)
			s.End(keyOf(NodeLost, node), "resolved", s.Now)
		}
	case 10:
		s.Drained = pick(s, nil, map[string]bool{node: true})
	case 11, 12:
		s.silence(pick(s, "", name, node, CheckDown))
	case 13:
		s.expiry = pick(s, time.Time{}, s.Now.Add(spec.Day))
	case 14, 15:
		s.attempts[[2]string{name, node}] = hangs
	default:
		attempt := pick(s, passes, passes, passes, hangs, hangs, gets503, isSlow, errs)
		for _, node := range randomNodes {
			s.attempts[[2]string{name, node}] = attempt
		}
	}
}

func (s *randomSite) probe(name, node string) {
	attempt, found := s.attempts[[2]string{name, node}]
	if !found {
		attempt = passes
	}
	if attempt == passes && !s.expiry.IsZero() {
		attempt = check.Attempt{Outcome: spec.OutcomeWarning, Reason: check.ReasonCertificateExpires, CertificateExpiry: s.expiry}
	}
	attempt.Time = s.Now
	_, targets := s.table.Assignment(node, inDefault(name))
	for _, target := range targets {
		report := check.VoteReport{Handle: target.Handle, Vote: check.VoteOf(attempt.Outcome), Since: s.Now, Attempt: &attempt}
		s.table.Observe(node, report, s.Now)
	}
}

// step plays one second. Attempts are rare, because each would hide a missing deadline.
func (s *randomSite) step() {
	s.Now = s.Now.Add(time.Second)
	s.Changed = map[Key]*Alert{}
	if s.IntN(20) == 0 {
		s.disturb()
	}
	s.table.Reassign(s.Now)
	if name := pick(s, randomChecks...); s.IntN(5) == 0 {
		for _, node := range randomNodes {
			s.probe(name, node)
		}
	}
	if id, found := s.table.PushTarget("token"); found && s.IntN(80) == 0 {
		s.table.ObservePing(id, push.Ping{Time: s.Now, Failed: s.IntN(3) == 0}, s.Now)
	}
	s.table.Tick(s.Now)
	s.evaluate()
}

func (s *randomSite) wantNothingKeptWithoutChecks(t *testing.T) {
	t.Helper()
	for _, name := range randomChecks {
		s.table.RemoveCheck(inDefault(name), s.Now)
	}
	for range 2 {
		clear(s.Changed)
		s.evaluate()
	}
	agenda := s.rules.agenda
	kept := fmt.Sprint(agenda.deadlines.TakeDue(s.Now.AddDate(1, 0, 0)), agenda.inputs, agenda.watchers, s.rules.index)
	if kept != "[] map[] map[] "+fmt.Sprint(newAlertIndex()) {
		t.Errorf("the rules keep %s without any target", kept)
	}
}

// Package promise makes a similar comparison for faults of nodes and leaders, but edits few checks.
func TestLazyRulesEqualAnEvaluationOfEverythingInEverySecond(t *testing.T) {
	histories := 2
	if n, err := strconv.Atoi(os.Getenv("MUSTER_MODEL_HISTORIES")); err == nil {
		histories = n / 10_000
	}
	for seed := range uint64(histories) {
		lazy, eager := newRandomSite(seed), newRandomSite(seed)
		for second := range 2000 {
			lazy.step()
			eager.table.WakeAll()
			eager.rules = NewChecks()
			eager.step()
			for _, key := range slices.AppendSeq(slices.Collect(maps.Keys(lazy.Changed)), maps.Keys(eager.Changed)) {
				if got, want := lazy.Changed[key], eager.Changed[key]; !reflect.DeepEqual(got, want) {
					t.Fatalf("seed %d, second %d: %v:\n got %+v\nwant %+v", seed, second, key, got, want)
				}
			}
		}
		lazy.wantNothingKeptWithoutChecks(t)
	}
}
