package verdict

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// service is a world with the check "db", which has two targets and three nodes.
type service struct{ *world }

// newService makes outposts of the last nodes.
func newService(t *testing.T, outposts int) service {
	s := service{newWorld(t, "a", "a", "a")}
	for i, a := range s.sortedAgents() {
		a.Labels = map[string]string{"probes": "db"}
		a.Outpost = i >= 3-outposts
		s.setReady(a.Name, true)
	}
	s.edit(func(*check.Check) {})
	return s
}

func (s service) edit(change func(*check.Check)) {
	selectAll := func(c *check.Check) { c.Spec.From.NodeSelector = map[string]string{"probes": "db"} }
	s.apply("db", 0, withTargets("http://10.0.0.1/", "http://10.0.0.2/"), selectAll, change)
}

var attemptsByLetter = map[rune]check.Attempt{
	'P': {Outcome: spec.OutcomeSuccess},
	'E': {Outcome: spec.OutcomeErrored, Message: "no Secret"},
	'L': {Outcome: spec.OutcomeFailure, Reason: check.ReasonLogin},
	'Q': {Outcome: spec.OutcomeFailure, Reason: check.ReasonStatus, QueryError: true},
	'A': {Outcome: spec.OutcomeFailure, Reason: check.ReasonContent},
	'T': {Outcome: spec.OutcomeFailure, Reason: check.ReasonTimeout},
}

// attempt reports one attempt of each node at a target, and lets a second pass.
func (s service) attempt(target *targetState, letters string) {
	s.now = s.now.Add(time.Second)
	for i, letter := range strings.Repeat(letters, 3/len(letters)) {
		node := fmt.Sprint("n", i+1)
		attempt := attemptsByLetter[letter]
		attempt.Time = s.now
		report := check.VoteReport{Handle: target.handle, Vote: check.VoteOf(attempt.Outcome), Since: s.now, Attempt: &attempt}
		if vote := target.voteOf(node); vote.reported == report.Vote {
			report.Since = vote.since
		}
		s.table.Observe(node, report, s.now)
	}
	s.table.Tick(s.now)
}

func (s service) targets() []*targetState { return s.table.targetsOf(s.checks["db"].Key()) }

// play runs steps such as "P LLT 12": the attempts at both targets, and then the ready targets. A
// single letter stands for all nodes.
func (s service) play(steps string) {
	s.t.Helper()
	for step := range strings.SplitSeq(steps, ", ") {
		words := strings.Fields(step)
		for range s.checks["db"].Spec.Probe.FailureThreshold {
			for i, target := range s.targets() {
				s.attempt(target, words[i])
			}
		}
		s.wantReady(step, words[2])
	}
}

func (s service) wantReady(when, want string) {
	s.t.Helper()
	got := ""
	for _, last := range []string{"1", "2"} {
		if s.table.Serving(s.checks["db"].Key())[netip.MustParseAddr("10.0.0."+last)] {
			got += last
		}
	}
	if got != strings.Trim(want, "-") {
		s.t.Fatalf("after %q, the ready targets are %q, want %q", when, got, want)
	}
}

// takeOver starts a new Table from the records that the old one has published.
func (s service) takeOver() {
	s.deliver()
	s.table = New()
	for _, a := range s.agents {
		s.table.SetNode(a.Node, s.now)
	}
	s.setCheck(s.checks["db"])
	s.table.Reassign(s.now)
}

func TestAServiceFollowsWhatTheInnerNodesProve(t *testing.T) {
	events := map[string]func(service){
		"nothing":      func(service) {},
		"a new leader": service.takeOver,
		"a new Secret": func(s service) {
			s.table.SetCheck(s.checks["db"], s.now.String(), nil, s.now)
			s.table.Reassign(s.now)
		},
		"new URLs and a new leader": func(s service) {
			s.edit(withTargets(fmt.Sprint("http://10.0.0.1/", s.now.Unix()), fmt.Sprint("http://10.0.0.2/", s.now.Unix())))
			s.takeOver()
		},
	}
	for name, test := range map[string]struct {
		outposts int
		steps    string
	}{
		"a refused login keeps the state":     {0, "P P 12, L P 12, L L 12, E E 12, P A 1, L L 1, P P 12"},
		"a typo makes nothing ready":          {0, "L Q -, P P 12, T A -, Q L -"},
		"a kept target can still die":         {0, "P P 12, L Q 12, T Q 2, L A -"},
		"a wrong query takes no endpoint":     {0, "P P 12, Q Q 12, QQP PQQ 12, Q P 2"},
		"a query error leaves the last one":   {0, "P P 12, Q P 2, Q Q 2, P Q 1"},
		"the other target dies at that time":  {0, "P P 12, Q T 1"},
		"a dropped target does not come back": {0, "P P 12, Q P 2, Q A -"},
		"only a quorum of real failures":      {0, "P P 12, LLT LTP 12, LTT QTL 2"},
		"one outpost":                         {1, "P P 12, TTP PPT 2, PTP LLT 12"},
		"most nodes are outposts":             {2, "PTT TPP 1, TPP PTT 2, EPP ETT 2"},
		"all nodes are outposts":              {3, "P P 12, TTP TPP 2"},
	} {
		for between, event := range events {
			t.Run(name+"/"+between, func(t *testing.T) {
				s := newService(t, test.outposts)
				for step := range strings.SplitSeq(test.steps, ", ") {
					s.play(step)
					event(s)
					s.wantReady(between, strings.Fields(step)[2])
				}
			})
		}
	}
}

func TestOneTimeoutAmongRefusedLoginsOnlyCausesRetries(t *testing.T) {
	s := newService(t, 0)
	s.play("P P 12, L L 12")
	for letter, want := range map[string]int{"T": 3, "L": 0} {
		s.attempt(s.targets()[0], letter)
		s.wantReady(letter, "12")
		s.table.Take()
		s.table.Tick(s.now)
		if got := s.table.Take().Triggers; len(got) != want {
			t.Errorf("after %s, got the triggers %v, want %d", letter, got, want)
		}
	}
}

func TestADependencyKeepsNoDeadTargetInAService(t *testing.T) {
	s := newService(t, 0)
	s.apply("uplink", 1)
	s.edit(func(c *check.Check) { c.Spec.DependsOn = "uplink" })
	s.attempt(s.table.target(idOf("uplink", 0)), "T")
	s.play("P P 12, T P 2")
	if got := s.targets()[0].reason; got != check.ReasonDependency {
		t.Errorf("the reason is %s", got)
	}
}

func TestARecordWithoutReadinessFollowsItsVerdict(t *testing.T) {
	s := newService(t, 0)
	s.play("P T 1")
	s.deliver()
	for _, record := range s.stored {
		record.Ready = nil
	}
	s.takeOver()
	s.wantReady("an upgrade", "1")
}
