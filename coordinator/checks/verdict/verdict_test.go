package verdict

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/checks/voters"
	"github.com/musterhq/muster/coordinator/uptime"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// healthy returns a world with three nodes without zones, in which the check "web" has been Up for
// a while.
func healthy(t *testing.T, targets int) *world {
	w := newWorld(t, "", "", "")
	w.apply("web", targets)
	w.run(time.Minute)
	w.wantVerdicts("web", "[Up]")
	return w
}

func TestNewTargetIsUpAfterItsFirstAttempts(t *testing.T) {
	w := newWorld(t, "", "", "")
	w.apply("web", 1)
	w.want("web", check.Unknown, check.ReasonNoNodes)
	w.run(2 * time.Second)
	if s := Summarize(w.table.Targets(idOf("web", 0).Check, w.now)); s.Verdict != check.Up || s.PassingVotes != 3 || s.Votes != 3 {
		t.Errorf("status %+v", s)
	}
}

func TestOutageBeginsWithTheFirstFailureOfTheVoteThatCompletesTheQuorum(t *testing.T) {
	w := healthy(t, 1)
	w.failAll()
	w.run(downWithin)
	g := w.want("web", check.Down, check.ReasonTimeout)
	slices.SortFunc(g.Votes, func(a, b check.NodeVote) int { return a.Since.Compare(b.Since) })
	if !g.Since.Equal(g.Votes[1].Since) || g.Message != "no response" || g.Last.Outcome != spec.OutcomeFailure {
		t.Errorf("%+v", g)
	}
	w.fail(nil)
	w.run(40 * time.Second)
	w.wantVerdicts("web", "[Up Down Up]")
}

func TestOneBadRouteIsAWarningAfterAMinuteAndCostsNoUptime(t *testing.T) {
	w := healthy(t, 1)
	w.failFrom("n2")
	w.run(time.Minute)
	w.want("web", check.Up, "")
	w.run(2 * time.Minute)
	if g := w.want("web", check.Warning, check.ReasonPartial); *g.Uptime != 1 || g.Message != "n2 fails: no response" {
		t.Errorf("uptime %v, message %q", *g.Uptime, g.Message)
	}
	w.restart(10 * time.Second)
	w.run(2 * time.Minute)
	w.wantVerdicts("web", "[Up Warning]")
}

func TestNodeThatFailsEverythingIsSuspectAndCausesNoWarnings(t *testing.T) {
	w := newWorld(t, "", "", "", "")
	w.apply("web", 20)
	w.run(time.Minute)
	w.failFrom("n1")
	w.run(5 * time.Minute)
	if suspects := w.table.Suspects(); len(suspects) != 1 || suspects["n1"].IsZero() {
		t.Fatalf("suspects %v", suspects)
	}
	w.wantVerdicts("web", "[Up]")
	if s := Summarize(w.table.Targets(idOf("web", 0).Check, w.now)); s.PassingVotes != 60 {
		t.Errorf("%d passing votes, want 3 for each target", s.PassingVotes)
	}
	w.fail(nil)
	w.run(50 * time.Second)
	if len(w.table.Suspects()) != 1 {
		t.Error("the node was cleared within a minute")
	}
	w.run(time.Minute)
	if s := Summarize(w.table.Targets(idOf("web", 0).Check, w.now)); len(w.table.Suspects()) != 0 || s.Votes != 60 {
		t.Errorf("suspects %v, %d votes", w.table.Suspects(), s.Votes)
	}
}

// While votes change one after the other, a node is outvoted on some targets by chance.
func TestOutageOfManyTargetsMakesNoNodeSuspect(t *testing.T) {
	w := healthy(t, 40)
	w.eachStep = func() {
		if suspects := w.table.Suspects(); len(suspects) > 0 {
			t.Fatalf("suspects %v", suspects)
		}
	}
	for _, first := range []string{"n1", "n2", "n3"} {
		for _, p := range w.agents[first].probes { // this node notices the outage first
			p.due = w.now
		}
		w.failAll()
		w.run(2 * time.Minute)
		for name, a := range w.agents { // and its last attempts are still running when the others pass again
			for _, p := range a.probes {
				p.running = nil
				p.due = w.now.Add(2 * time.Second)
				if name == first {
					p.due = w.now
				}
			}
		}
		w.run(time.Second)
		w.fail(nil)
		w.run(2 * time.Minute)
	}
}

func TestManyURLsOfOneHostDoNotMakeANodeSuspect(t *testing.T) {
	w := newWorld(t, "", "", "")
	w.apply("web", 0, func(c *check.Check) {
		for i := range 10 {
			c.Spec.Targets = append(c.Spec.Targets, fmt.Sprint("http://one.test/", i))
		}
	})
	w.failFrom("n1")
	w.run(3 * time.Minute)
	if len(w.table.Suspects()) != 0 {
		t.Errorf("suspects %v", w.table.Suspects())
	}
}

func TestOutagesThatTwoBrokenNodesCausedAreCanceled(t *testing.T) {
	w := newWorld(t, "", "", "", "", "")
	w.apply("web", 100)
	w.run(time.Minute)
	broken := w.nodesOf("web", 0)[:2]
	w.fail(func(node, url string) bool { return slices.Contains(broken, node) && url == urlOf("web", 0) })
	for w.target("web", 0).Verdict != check.Down {
		w.run(time.Second)
	}
	w.failFrom(broken...)
	w.run(3 * time.Minute)
	if len(w.table.Suspects()) != 2 || *w.target("web", 0).Uptime != 1 {
		t.Fatalf("suspects %v, uptime %v", w.table.Suspects(), *w.target("web", 0).Uptime)
	}
	w.wantVerdicts("web", "[Up]")
}

func TestDefaultQuorumMustSpanTwoZones(t *testing.T) {
	w := newWorld(t, "a", "a", "b")
	w.apply("web", 1)
	w.apply("explicit", 1, func(c *check.Check) { c.Spec.From.Quorum = 2 })
	w.run(time.Minute)
	w.failFrom("n1", "n2")
	w.run(3 * time.Minute)
	w.want("web", check.Warning, check.ReasonPartial)
	w.want("explicit", check.Down, check.ReasonTimeout)
	w.addNode("n4", "a")
	w.failAll()
	w.setReady("n3", false) // from zone a, this looks the same as a broken uplink
	w.run(3 * time.Minute)
	if g := w.want("web", check.Unknown, check.ReasonUnconfirmed); !strings.Contains(g.Message, "one zone") {
		t.Error(g.Message)
	}
}

func TestZoneThatCannotVoteHidesNoOutage(t *testing.T) {
	for name, breakZone := range map[string]func(w *world){
		"denied": func(w *world) {
			others := w.outcome
			w.outcome = func(node, url string) spec.Outcome {
				if node == "n4" {
					return spec.OutcomeErrored
				}
				return others(node, url)
			}
		},
		"lost long ago": func(w *world) {
			if w.agents["n4"].Ready {
				w.setReady("n4", false)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t, "", "", "", "home")
			w.apply("web", 1)
			breakZone(w)
			w.run(5 * time.Minute)
			w.want("web", check.Up, "")
			w.failAll()
			breakZone(w)
			w.run(70 * time.Second)
			w.want("web", check.Down, check.ReasonTimeout)
		})
	}
}

func TestOutpostsThatMustNotReachATargetDoNotCount(t *testing.T) {
	for _, real := range []int{1, 3} {
		w := newWorld(t, slices.Repeat([]string{""}, real)...)
		for i := range 20 {
			name := fmt.Sprint("outpost", i)
			w.addNode(name, name)
			w.agents[name].Outpost = true
			w.setReady(name, true)
		}
		w.denied = true
		w.outcome = func(node, _ string) spec.Outcome {
			if strings.HasPrefix(node, "outpost") {
				return spec.OutcomeErrored
			}
			return spec.OutcomeFailure
		}
		w.apply("web", 10)
		w.run(time.Minute)
		for i := range 10 {
			if g := w.target("web", i); g.Verdict != check.Down {
				t.Errorf("with %d other nodes: %+v", real, g)
			}
		}
	}
}

func TestNewRulesDoNotRewriteThePast(t *testing.T) {
	w := healthy(t, 1)
	w.failFrom("n1")
	w.run(time.Hour)
	w.apply("web", 1, func(c *check.Check) { c.Spec.From.Quorum = 1 })
	if g := w.want("web", check.Down, check.ReasonTimeout); !g.Since.Equal(w.now) || *g.Uptime != 1 {
		t.Errorf("Down since %v, at %v; uptime %v", g.Since, w.now, *g.Uptime)
	}
}

func TestQuorumAboveTheNumberOfNodesNeedsAllOfThem(t *testing.T) {
	w := healthy(t, 1)
	w.apply("web", 1, func(c *check.Check) { c.Spec.From = check.From{Nodes: 5, Quorum: 4} })
	w.failFrom("n1", "n2")
	w.run(3 * time.Minute)
	w.want("web", check.Warning, check.ReasonPartial)
	w.failAll()
	w.run(time.Minute)
	w.want("web", check.Down, check.ReasonTimeout)
}

func TestResultsAreTheNewestOfAllTargets(t *testing.T) {
	w := healthy(t, 50)
	w.run(10 * time.Minute)
	times := func(limit int) (all []time.Time) {
		for _, r := range w.table.Results(TargetID{Check: idOf("web", 0).Check}, limit) {
			all = append(all, r.Attempt.Time)
		}
		return all
	}
	if all, some := times(1e6), times(7); len(all) != 50*3*maxRecent || !slices.Equal(some, all[len(all)-7:]) {
		t.Errorf("got %v of %d", some, len(all))
	}
}

func TestConfirmedOutageOutlastsTheSecondZone(t *testing.T) {
	w := newWorld(t, "a", "a", "b")
	w.failAll()
	w.apply("web", 1)
	w.run(time.Minute)
	w.setReady("n3", false)
	w.run(5 * time.Minute)
	w.want("web", check.Down, check.ReasonTimeout)
}

func TestLastNodeCanProveUpButNotDown(t *testing.T) {
	w := healthy(t, 1)
	w.setReady("n1", false)
	w.setReady("n2", false)
	w.run(3 * time.Minute)
	w.want("web", check.Up, "")
	w.failAll()
	w.run(time.Minute)
	w.want("web", check.Unknown, check.ReasonUnconfirmed)
	w.table.RemoveNode("n1")
	w.table.RemoveNode("n2")
	delete(w.agents, "n1")
	delete(w.agents, "n2")
	w.table.Reassign(w.now)
	w.run(time.Second)
	w.want("web", check.Down, check.ReasonTimeout)
}

func TestVerdictOutlastsItsVotesOnlyForTheGrace(t *testing.T) {
	w := healthy(t, 1)
	for name := range w.agents {
		w.setReady(name, false)
	}
	w.run(Grace)
	w.want("web", check.Up, "")
	w.run(time.Second)
	w.want("web", check.Unknown, check.ReasonNoNodes)
}

func TestFailuresOfDisconnectedNodesDoNotCountWhenTheyReturn(t *testing.T) {
	for _, nodes := range [][]string{{"n1"}, {"n1", "n2"}, {"n1", "n2", "n3"}} {
		for _, outage := range []time.Duration{12 * time.Second, 40 * time.Second, 50 * time.Second} {
			w := healthy(t, 20)
			w.cutOff(outage, nodes...)
			w.run(8 * time.Second) // one attempt may still be running
			s := Summarize(w.table.Targets(idOf("web", 0).Check, w.now))
			if suspects := w.table.Suspects(); s.PassingVotes != 60 || len(suspects) > 0 {
				t.Errorf("%v were away for %v: %d of 60 votes pass, and the suspects are %v", nodes, outage, s.PassingVotes, suspects)
			}
			w.wantVerdicts("web", "[Up]")
		}
	}
}

func TestErroredAttemptsProveNothingAndAddNodes(t *testing.T) {
	w := newWorld(t, "", "", "", "", "", "", "", "")
	w.outcome = func(string, string) spec.Outcome { return spec.OutcomeErrored }
	w.apply("web", 1)
	w.run(10 * time.Second)
	if g := w.want("web", check.Unknown, check.ReasonErrored); len(g.Votes) != 6 || !strings.HasSuffix(g.Message, "the address is denied") {
		t.Errorf("%d votes, message %q", len(g.Votes), g.Message)
	}
	w.fail(nil)
	w.run(time.Minute)
	if g := w.want("web", check.Up, ""); len(g.Votes) != 3 {
		t.Errorf("%d votes", len(g.Votes))
	}
}

func TestBrokenUplinkIsBlamedOnlyOnTheDependency(t *testing.T) {
	outages := []int{12, 16, 20, 31, 45, 300}
	if testing.Short() {
		outages = []int{20, 300}
	}
	for _, outage := range outages {
		t.Run(fmt.Sprint(outage, "s"), func(t *testing.T) {
			w := newWorld(t, "", "", "")
			w.apply("uplink", 3)
			w.apply("web", 50, func(c *check.Check) { c.Spec.DependsOn = "uplink" })
			w.run(5 * time.Minute)
			w.failAll()
			w.run(time.Duration(outage) * time.Second)
			if outage == 300 {
				w.want("uplink", check.Down, check.ReasonTimeout)
				w.want("web", check.Unknown, check.ReasonDependency)
			}
			w.fail(nil)
			w.run(3 * time.Minute)
			for i := range 50 {
				if got := w.verdicts("web", i); got != "[Up]" && got != "[Up Unknown Up]" {
					t.Fatalf("target %d had the verdicts %s", i, got)
				}
			}
		})
	}
}

func TestOneDeadHostOfTheDependencySuppressesNothing(t *testing.T) {
	w := newWorld(t, "", "", "")
	w.apply("uplink", 3)
	w.apply("web", 1, func(c *check.Check) { c.Spec.DependsOn = "uplink" })
	w.run(time.Minute)
	w.fail(func(_, url string) bool { return url == urlOf("uplink", 0) || url == urlOf("web", 0) })
	w.run(downWithin + 10*time.Second)
	w.wantVerdicts("web", "[Up Down]")
}

func TestRestartChangesNoVerdictAndWritesNothing(t *testing.T) {
	w := newWorld(t, "a", "b", "c", "a", "b")
	w.outcome = func(_, url string) spec.Outcome {
		return []spec.Outcome{spec.OutcomeSuccess, spec.OutcomeWarning, spec.OutcomeFailure}[voters.Hash(url)%3]
	}
	w.apply("web", 30)
	w.run(2 * time.Minute)
	writes := w.writes
	w.restart(10 * time.Second)
	w.run(5 * time.Minute)
	w.restart(5 * time.Minute)
	w.setReady("n1", false)
	w.run(5 * time.Minute)
	if w.writes != writes {
		t.Errorf("%d writes", w.writes-writes)
	}
	if days := w.table.History(idOf("web", 0), w.now).Days; days[0].NotMeasured+days[len(days)-1].NotMeasured < 5*time.Minute {
		t.Errorf("the downtime was measured: %v", days)
	}
}

func TestKilledNodeIsReplacedWithinAPeriodAndOnlyItsTargetsMove(t *testing.T) {
	w := newWorld(t, "", "", "", "", "")
	w.apply("web", 200)
	w.run(time.Minute)
	var before [][]string
	for i := range 200 {
		before = append(before, w.nodesOf("web", i))
	}
	w.setReady("n3", false)
	w.run(voters.ReplaceAfter + 31*time.Second)
	for i, old := range before {
		now := w.nodesOf("web", i)
		if slices.ContainsFunc(old, func(n string) bool { return slices.Contains(now, n) == (n == "n3") }) {
			t.Fatalf("target %d moved from %v to %v", i, old, now)
		}
	}
	if s := Summarize(w.table.Targets(idOf("web", 0).Check, w.now)); s.PassingVotes != 600 {
		t.Errorf("%d passing votes", s.PassingVotes)
	}
	w.wantVerdicts("web", "[Up]")
}

func TestTargetsAreSpreadEvenlyAndAcrossZones(t *testing.T) {
	w := newWorld(t, slices.Repeat([]string{"a", "b", "c", "d"}, 10)...)
	w.apply("web", 1000)
	load := map[string]int{}
	for i := range 1000 {
		zones := map[string]bool{}
		for _, v := range w.target("web", i).Votes {
			load[v.Node], zones[v.Zone] = load[v.Node]+1, true
		}
		if len(zones) != 3 {
			t.Fatalf("target %d is probed from the zones %v", i, zones)
		}
	}
	for name := range w.agents {
		if load[name] < 45 || load[name] > 105 {
			t.Errorf("%s has %d targets, want about 75", name, load[name])
		}
	}
}

func TestOnlyMatchingNodesGetACheck(t *testing.T) {
	w := newWorld(t, "a", "b", "b")
	w.agents["n3"].Outpost = true
	w.setReady("n3", true)
	secret := func(c *check.Check) { c.Spec.Probe.TLS = &check.TLS{SecretName: "s"} }
	for want, changes := range map[string][]func(*check.Check){
		"[n1]":       {func(c *check.Check) { c.Spec.From.NodeSelector = map[string]string{voters.ZoneLabel: "a"} }},
		"[n1 n2]":    {secret},
		"[n1 n2 n3]": {secret, func(c *check.Check) { c.Spec.From.SecretsOnOutposts = true }},
	} {
		w.apply("web", 1, changes...)
		if fmt.Sprint(w.nodesOf("web", 0)) != want {
			t.Errorf("nodes %v, want %s", w.nodesOf("web", 0), want)
		}
	}
	for _, tc := range []struct {
		env   []check.EnvVar
		login *check.BasicAuth
		want  string
	}{
		{env: []check.EnvVar{{Name: "A", Secret: &check.SecretKeyRef{Name: "s", Key: "k"}}}, want: "[n1 n2]"},
		{env: []check.EnvVar{{Name: "PASSWORD", Value: "a"}}, want: "[n1 n2]"},
		{login: &check.BasicAuth{Username: "a", Password: "b"}, want: "[n1 n2]"},
		{env: []check.EnvVar{{Name: "REGION", Value: "a"}}, want: "[n1 n2 n3]"},
	} {
		w.apply("web", 1, func(c *check.Check) { c.Spec.Probe.Env, c.Spec.Probe.HTTP = tc.env, &check.HTTP{BasicAuth: tc.login} })
		if fmt.Sprint(w.nodesOf("web", 0)) != tc.want {
			t.Errorf("nodes %v for %+v", w.nodesOf("web", 0), tc)
		}
	}
	w.apply("plugin", 0, func(c *check.Check) { c.Spec.Targets = []string{"exec://host.test"} })
	w.run(time.Second)
	if g := w.table.Targets(idOf("plugin", 0).Check, w.now)[0]; len(g.Votes) != 0 || !strings.Contains(g.Message, "--check-plugins") {
		t.Errorf("%+v", g)
	}
}

func TestOnlyAChangeOfTheProbeDiscardsVotes(t *testing.T) {
	w := healthy(t, 1)
	old := w.agents["n1"].probes[idOf("web", 0)].VoteReport
	w.apply("web", 2, func(c *check.Check) { c.Spec.NoAlert = true })
	if _, ok := w.table.Observe("n1", old, w.now); !ok || w.target("web", 0).Votes[1].Vote != check.VotePass {
		t.Error("a new target discarded the votes")
	}
	if _, ok := w.table.Observe("stranger", old, w.now); ok {
		t.Error("a node voted on a target that it does not have")
	}
	w.apply("web", 2, func(c *check.Check) { c.Spec.Probe.Period = time.Minute })
	if _, ok := w.table.Observe("n1", old, w.now); ok || w.target("web", 0).Votes[1].Vote != check.VoteMissing {
		t.Error("a vote for the old probe counts")
	}
}

func TestPausedTimeIsNotMeasured(t *testing.T) {
	w := healthy(t, 1)
	until := w.now.Add(5 * time.Minute).Format(time.RFC3339)
	w.apply("web", 1, func(c *check.Check) { c.Annotations = map[string]string{spec.AnnotationPauseUntil: until} })
	w.failAll()
	w.run(4 * time.Minute)
	g := w.want("web", check.Down, check.ReasonTimeout)
	if !g.Paused || *g.Uptime != 1 {
		t.Errorf("paused %v, uptime %v", g.Paused, *g.Uptime)
	}
	w.run(2 * time.Minute)
	if after := w.target("web", 0); after.Paused || !after.Since.Equal(g.Since) || *after.Uptime < 0.4 || *after.Uptime > 0.6 {
		t.Errorf("paused %v, since %v, uptime %v", after.Paused, after.Since, *after.Uptime)
	}
}

func TestHistoryIsBounded(t *testing.T) {
	w := newWorld(t, "")
	w.apply("web", 1, func(c *check.Check) { c.Spec.Probe.Period, c.Spec.Probe.FailureThreshold = time.Second, 1 })
	w.fail(func(string, string) bool { return w.now.Unix()/5%2 == 0 })
	w.run(10 * time.Minute)
	w.failAll()
	w.run(5 * time.Second)
	if !w.target("web", 0).Flapping {
		t.Error("the target is not flapping")
	}
	history := w.table.History(idOf("web", 0), w.now.Add(200*spec.Day))
	explained := slices.IndexFunc(history.Transitions, func(t check.Transition) bool { return t.Votes != nil })
	if len(history.Transitions) != uptime.MaxTransitions || explained != uptime.MaxTransitions-uptime.ExplainedTransitions ||
		len(history.Days) != check.KeptDays {
		t.Errorf("%d transitions, explained from %d, %d days", len(history.Transitions), explained, len(history.Days))
	}
	if results := w.table.Results(idOf("web", 0), 100); len(results) != RecentAttempts ||
		!results[0].Attempt.Time.Before(results[1].Attempt.Time) {
		t.Errorf("%d results", len(results))
	}
}

func TestNodesThatWaitForTheirTurnKeepTheirTargets(t *testing.T) {
	w := newWorld(t, "", "", "", "", "", "")
	w.apply("web", 1)
	w.run(time.Minute)
	before := w.nodesOf("web", 0)
	for _, name := range before {
		w.setReady(name, false)
	}
	dead := before[0]
	w.eachStep = func() { w.table.Await(func(node string) bool { return node != dead }, w.now) }
	w.run(6 * voters.ReplaceAfter)
	after := w.nodesOf("web", 0)
	for _, name := range before {
		if slices.Contains(after, name) == (name == dead) {
			t.Errorf("the target moved from %v to %v, want only %s replaced", before, after, dead)
		}
	}
	w.wantVerdicts("web", "[Up]")
}
