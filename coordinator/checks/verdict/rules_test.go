package verdict

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/coordinator/checks/voters"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// cast makes the nodes n1, n2 and so on vote on a target now. Each has one letter: Pass, Warn,
// Fail, Timeout or Status (which fail too), Errored, or "-" for no report.
func (w *world) cast(id TargetID, letters string) {
	attempts := map[rune]check.Attempt{
		'P': {Outcome: spec.OutcomeSuccess},
		'W': {Outcome: spec.OutcomeWarning, Reason: check.ReasonSlow},
		'F': {Outcome: spec.OutcomeFailure, Reason: check.ReasonRefused},
		'T': {Outcome: spec.OutcomeFailure, Reason: check.ReasonTimeout},
		'S': {Outcome: spec.OutcomeFailure, Reason: check.ReasonStatus},
		'E': {Outcome: spec.OutcomeErrored},
	}
	for i, letter := range letters {
		if attempt, ok := attempts[letter]; ok {
			attempt.Time = w.now
			report := check.VoteReport{Handle: w.table.target(id).handle, Vote: check.VoteOf(attempt.Outcome), Since: w.now, Attempt: &attempt}
			w.table.Observe(fmt.Sprint("n", i+1), report, w.now)
		}
	}
}

// skip lets time pass without attempts.
func (w *world) skip(d time.Duration) {
	w.now = w.now.Add(d)
	w.table.Tick(w.now)
}

// documented returns what the table in docs/reference/verdicts.md gives for votes that have held
// for some minutes.
func documented(letters string, quorum int) (check.Verdict, check.Reason) {
	failing, warning := strings.Count(letters, "F"), strings.Count(letters, "W")
	passing := strings.Count(letters, "P") + warning
	switch {
	case failing >= quorum:
		return check.Down, check.ReasonRefused
	case passing == 0 && failing > 0:
		return check.Unknown, check.ReasonUnconfirmed
	case passing == 0 && strings.Contains(letters, "E"):
		return check.Unknown, check.ReasonErrored
	case passing == 0:
		return check.Unknown, check.ReasonNoNodes
	case failing > 0:
		return check.Warning, check.ReasonPartial
	case 2*warning > passing:
		return check.Warning, check.ReasonSlow
	}
	return check.Up, ""
}

func TestEveryCombinationOfVotesGetsTheDocumentedVerdict(t *testing.T) {
	maxNodes := 4
	if testing.Short() {
		maxNodes = 3
	}
	var extend func(letters string)
	extend = func(letters string) {
		for quorum := range len(letters) + 1 {
			w := newWorld(t, make([]string, len(letters))...)
			w.apply("web", 1, func(c *check.Check) { c.Spec.From = check.From{Nodes: 4, Quorum: int32(quorum)} })
			for range 6 {
				w.cast(idOf("web", 0), letters)
				w.skip(30 * time.Second)
			}
			verdict, reason := documented(letters, cmp.Or(quorum, len(letters)/2+1))
			w.want("web", verdict, reason)
		}
		if len(letters) < maxNodes {
			for _, letter := range "PWFE-" {
				extend(letters + string(letter))
			}
		}
	}
	extend("")
}

func TestVerdictWaitsOnlyForMissingVotesThatCouldCompleteAQuorum(t *testing.T) {
	for letters, want := range map[string]check.Verdict{"EPF": check.Down, "EEP": check.Down, "EPP": check.Up} {
		w := healthy(t, 1)
		for range 2 { // each outage gets the whole wait
			w.cast(idOf("web", 0), "FFF")
			w.cast(idOf("web", 0), letters)
			w.skip(Grace - time.Second)
			if got := w.target("web", 0).Verdict; got != want {
				t.Errorf("%s: got %s, want %s", letters, got, want)
			}
			w.skip(time.Second)
			w.want("web", check.Up, "")
		}
	}
}

func TestOutageHasTheMostFrequentReason(t *testing.T) {
	w := healthy(t, 1)
	for _, letters := range []string{"TFF", "FTF", "FFT"} {
		w.cast(idOf("web", 0), letters)
		w.want("web", check.Down, check.ReasonRefused)
	}
}

func TestVoteExpiresAfterTwoPeriodsAndTheTimeout(t *testing.T) {
	w := healthy(t, 1)
	w.cast(idOf("web", 0), "PPP")
	w.skip(voteLifetime)
	before := w.target("web", 0).Votes[0]
	w.skip(time.Second)
	if after := w.target("web", 0).Votes[0]; before.Vote != check.VotePass || after.Missing != "no recent attempt" {
		t.Errorf("got %+v, and then %+v", before, after)
	}
}

func TestEachCheckGetsExactlyItsEligibleNodesAfterAnyChange(test *testing.T) {
	rapid.Check(test, func(t *rapid.T) {
		w := newWorld(test)
		nodes := map[string]voters.Node{}
		anyName := rapid.SampledFrom([]string{"a", "b", "c"})
		anyLabels := rapid.SampledFrom([]map[string]string{nil, {"site": "x"}, {"site": "y"}})
		anyURL := rapid.SampledFrom([]string{"https://host/", "tls://host:1"})
		t.Repeat(map[string]func(*rapid.T){
			"set node": func(t *rapid.T) {
				node := voters.Node{
					Name: anyName.Draw(t, "name"), Labels: anyLabels.Draw(t, "labels"), Outpost: rapid.Bool().Draw(t, "outpost"), Ready: true,
					Version: check.Version, Handlers: []spec.CheckHandler{check.HandlerOf(anyURL.Draw(t, "handler"))},
				}
				nodes[node.Name] = node
				w.table.SetNode(node, w.now)
			},
			"remove node": func(t *rapid.T) {
				name := anyName.Draw(t, "name")
				delete(nodes, name)
				w.table.RemoveNode(name)
			},
			"set check": func(t *rapid.T) {
				w.apply(anyName.Draw(t, "name"), 0, func(c *check.Check) {
					c.Spec.Targets = []string{anyURL.Draw(t, "target")}
					c.Spec.From = check.From{NodeSelector: anyLabels.Draw(t, "selector"), SecretsOnOutposts: rapid.Bool().Draw(t, "shared")}
					c.Spec.Probe.TLS = rapid.SampledFrom([]*check.TLS{nil, {SecretName: "s"}}).Draw(t, "tls")
				})
			},
			"": func(t *rapid.T) {
				w.table.Reassign(w.now)
				for _, c := range w.checks {
					for _, name := range []string{"a", "b", "c"} {
						node := nodes[name]
						trusted := !node.Outpost || c.Spec.Probe.TLS == nil || c.Spec.From.SecretsOnOutposts
						selected := c.Spec.From.NodeSelector == nil || maps.Equal(c.Spec.From.NodeSelector, node.Labels)
						want := trusted && selected && slices.Contains(node.Handlers, c.Handler())
						_, targets := w.table.Assignment(name, c.Key())
						_, listed := w.table.AssignedChecks(name)[c.UID]
						tried, _ := w.table.TrialNodes(c, rapid.Bool().Draw(t, "all nodes"))
						tries := slices.Contains(tried[c.Spec.Targets[0]], name)
						if (len(targets) > 0) != want || listed != want || tries != want {
							t.Fatalf("%+v has %v of %+v (listed %t, in a trial %t)", node, targets, c.Spec, listed, tries)
						}
					}
				}
			},
		})
	})
}

func TestLostNodeIsReplacedAtOnceAndAnUnreadyOneAfterAWait(t *testing.T) {
	for _, lost := range []bool{false, true} {
		w := newWorld(t, "", "", "", "")
		w.apply("web", 1)
		w.run(time.Minute)
		name := w.nodesOf("web", 0)[0]
		w.agents[name].Lost = lost
		w.setReady(name, false)
		w.skip(voters.ReplaceAfter - time.Second)
		if slices.Contains(w.nodesOf("web", 0), name) == lost {
			t.Errorf("%s is lost: %t; nodes %v", name, lost, w.nodesOf("web", 0))
		}
	}
}

func TestNewLeaderKnowsThatAZoneWasLostLongAgo(t *testing.T) {
	w := newWorld(t, "a", "a", "b")
	w.agents["n3"].Lost = true
	w.agents["n3"].UnreadySince = w.now.Add(-time.Hour)
	w.setReady("n3", false)
	w.apply("web", 1)
	w.cast(idOf("web", 0), "FF")
	w.want("web", check.Down, check.ReasonRefused)
}

func TestChangedSecretDiscardsTheVotes(t *testing.T) {
	w := healthy(t, 1)
	w.table.SetCheck(w.checks["web"], "changed", nil, w.now)
	w.table.Reassign(w.now)
	if vote := w.target("web", 0).Votes[0]; vote.Vote != check.VoteMissing || w.table.Len() != 1 {
		t.Errorf("got %+v, and %d targets", vote, w.table.Len())
	}
}

func TestRecreatedCheckAndRemovedTargetLeaveNothing(t *testing.T) {
	w := healthy(t, 2)
	w.apply("web", 1)
	w.deliver()
	w.apply("web", 1, func(c *check.Check) { c.UID = "second" })
	w.wantVerdicts("web", "[]")
	if w.stored[idOf("web", 1)] != nil || w.table.Len() != 1 || len(w.table.AssignedChecks("n1")) != 1 {
		t.Errorf("records %v, %d targets, checks %v", w.stored, w.table.Len(), w.table.AssignedChecks("n1"))
	}
}

func TestDependenciesFormChainsWithinTheirNamespace(t *testing.T) {
	w := newWorld(t, "", "", "")
	w.apply("uplink", 1)
	w.apply("db", 1, func(c *check.Check) { c.Spec.DependsOn = "uplink" })
	w.apply("web", 1, func(c *check.Check) { c.Spec.DependsOn = "db" })
	w.apply("foreign", 1, func(c *check.Check) { c.Spec.DependsOn = "uplink" }, func(c *check.Check) { c.Namespace = "other" })
	w.failAll()
	w.run(5 * time.Minute)
	w.want("web", check.Unknown, check.ReasonDependency)
	if got := w.table.Verdicts(); got["Down"] != 2 || got["Unknown"] != 2 {
		t.Errorf("got %v, want only the uplink and the foreign check Down", got)
	}
}

func TestDependencyCoversOnlyErrorsThatBeginWithItsOutage(t *testing.T) {
	w := healthy(t, 1)
	w.apply("uplink", 1)
	for _, name := range []string{"web", "denied"} {
		w.apply(name, 1, func(c *check.Check) { c.Spec.DependsOn = "uplink" })
	}
	hold := func(uplink string) {
		for range 20 {
			w.cast(idOf("uplink", 0), uplink)
			w.cast(idOf("web", 0), "EEE")
			w.cast(idOf("denied", 0), "EEE")
			w.skip(10 * time.Second)
		}
	}
	hold("FFF")
	w.want("web", check.Unknown, check.ReasonDependency)
	w.want("denied", check.Unknown, check.ReasonErrored)
	hold("PPP")
	w.want("web", check.Unknown, check.ReasonErrored)
}

func TestSilentDependencyDelaysAnOutageOnlyForTheGrace(t *testing.T) {
	w := healthy(t, 1)
	w.apply("uplink", 1)
	w.apply("web", 1, func(c *check.Check) { c.Spec.DependsOn = "uplink" })
	began := w.now
	w.cast(idOf("web", 0), "FFF")
	w.skip(Grace - time.Second)
	w.want("web", check.Up, "")
	w.skip(1500 * time.Millisecond)
	if since := w.want("web", check.Down, check.ReasonRefused).Since; !since.Equal(began) {
		t.Errorf("Down since %v, want %v", since, began)
	}
}

func TestSuspectIsOutvotedOnFiveHostsAndHalfOfItsTargets(t *testing.T) {
	for _, c := range []struct{ targets, outvoted, suspects int }{{4, 4, 0}, {5, 5, 1}, {12, 6, 1}, {13, 6, 0}} {
		w := healthy(t, c.targets)
		for i := range c.outvoted {
			w.cast(idOf("web", i), "FPP")
		}
		w.skip(time.Second)
		if got := w.table.Suspects(); len(got) != c.suspects {
			t.Errorf("%+v: got %v", c, got)
		}
	}
}

func TestUndoneOutageLeavesTheCountersUnchanged(t *testing.T) {
	w := healthy(t, 1)
	target := w.table.target(idOf("web", 0))
	w.table.transition(target, check.Unknown, false, w.now)
	w.table.transition(target, check.Down, false, w.now.Add(time.Minute))
	w.table.undoTransition(target)
	w.wantMonthsLikeDays(target.id())
}

func TestNewSuspectCancelsOnlyRecentOutagesThatNeededIt(t *testing.T) {
	w := healthy(t, 10)
	w.cast(idOf("web", 0), "FFP")
	w.skip(cancelWithin)
	w.cast(idOf("web", 1), "FFF")
	w.cast(idOf("web", 2), "FFP")
	began := w.now
	for i := 3; i < 10; i++ {
		w.cast(idOf("web", i), "FPP")
	}
	w.skip(time.Second)
	got := w.verdicts("web", 0) + w.verdicts("web", 1) + w.verdicts("web", 2)
	if since := w.target("web", 1).Since; got != "[Up Down][Up Down][Up]" || !since.Equal(began) {
		t.Errorf("got %s; the second is Down since %v, want %v", got, since, began)
	}
}

func TestAddressServesWhileAllItsTargetsWereLastSeenUp(t *testing.T) {
	w := newWorld(t, "")
	urls := []string{"http://10.0.0.1/a", "http://10.0.0.1/b", "http://[2001:db8::1]/", "http://name/"}
	w.apply("db", 0, func(c *check.Check) { c.Spec.Targets = urls })
	name := w.checks["db"].Key()
	for step := range strings.SplitSeq("P- false,PW true,EE true,FP false,EP false,PF false", ",") {
		w.cast(TargetID{Check: name, URL: urls[0]}, step[:1])
		w.cast(TargetID{Check: name, URL: urls[1]}, step[1:2])
		w.skip(Grace)
		if got := fmt.Sprint(w.table.Serving(name)); got != "map[10.0.0.1:"+step[3:]+"]" {
			t.Errorf("%s: got %s", step, got)
		}
	}
}

func TestEveryChangeIsPublishedAndNoPublishedRecordChanges(t *testing.T) {
	steps := 400
	if testing.Short() {
		steps = 100
	}
	w := healthy(t, 1)
	id := idOf("web", 0)
	visible := func() string {
		target := w.target("web", 0)
		return fmt.Sprint(target.Verdict, target.Reason, target.Votes[0].Vote, target.Votes[1].Vote, target.Votes[2].Vote)
	}
	random := rand.New(rand.NewPCG(1, 1))
	for step := range steps {
		record := w.table.Record(id)
		wasStored, wasVisible := fmt.Sprint(record), visible()
		switch random.IntN(4) {
		case 0:
			w.skip(10 * time.Second)
		case 1:
			w.table.SetNotified(id, check.Down, w.now)
		default:
			w.cast(id, strings.Repeat("-", random.IntN(3))+string("PWFTE"[random.IntN(5)]))
		}
		w.table.History(id, w.now)
		mustStore, published := w.table.Take().Targets[id]
		if fmt.Sprint(record) != wasStored {
			t.Fatalf("step %d has modified a record that a reader holds", step)
		}
		changed := fmt.Sprint(w.table.Record(id)) != wasStored
		if mustStore != changed || published != (changed || visible() != wasVisible) {
			t.Fatalf("step %d, from %s to %s: published %t, stored %t, changed %t", step, wasVisible, visible(), published, mustStore, changed)
		}
	}
}

func TestOnlyTheFirstNotificationOfTheCurrentVerdictIsRecorded(t *testing.T) {
	w := healthy(t, 1)
	w.cast(idOf("web", 0), "FFF")
	w.table.SetNotified(idOf("web", 0), check.Warning, w.now.Add(-time.Second))
	w.table.SetNotified(idOf("web", 0), check.Down, w.now)
	w.table.SetNotified(idOf("web", 0), check.Down, w.now.Add(time.Second))
	if got := w.table.Record(idOf("web", 0)).Transitions[1].NotifyTime; !got.Equal(w.now) {
		t.Errorf("got %v, want %v", got, w.now)
	}
}

func TestUptimeForgetsAnOutageAfterThirtyDays(t *testing.T) {
	w := healthy(t, 1)
	w.cast(idOf("web", 0), "FFF")
	w.skip(time.Minute)
	w.cast(idOf("web", 0), "PPP")
	after := func(d time.Duration) float64 { return *w.table.Target(idOf("web", 0), w.now.Add(d)).Uptime }
	if after(29*spec.Day) == 1 || after(30*spec.Day) != 1 {
		t.Errorf("got %v, and then %v", after(29*spec.Day), after(30*spec.Day))
	}
}

func TestResultsHaveEachAttemptOfTheirTargetOnce(t *testing.T) {
	w := newWorld(t, "")
	w.apply("web", 2)
	for _, letter := range "PPFTP" {
		w.cast(idOf("web", 0), string(letter))
		w.cast(idOf("web", 1), "W")
		w.skip(time.Second)
	}
	w.table.Observe("n1", check.VoteReport{Handle: 1, Vote: check.VotePass, Attempt: w.target("web", 0).Last, Resent: true}, w.now)
	var got []check.Reason
	for _, result := range w.table.Results(idOf("web", 0), 100) {
		got = append(got, result.Attempt.Reason)
	}
	if !slices.Equal(got, []check.Reason{"", "", check.ReasonRefused, check.ReasonTimeout, ""}) {
		t.Errorf("got %q", got)
	}
}

func TestSummaryNamesTheOldestOfTheWorstTargetsInAnyOrder(t *testing.T) {
	at := func(second int64) time.Time { return time.Unix(second, 0) }
	votes := func(vote check.Vote, n int64) []check.NodeVote {
		return []check.NodeVote{{Vote: vote, Cause: &check.Attempt{Duration: time.Duration(n), CertificateExpiry: at(n)}}}
	}
	targets := []*check.TargetStatus{
		{Verdict: check.Up, Since: at(9), Uptime: new(1.0), Votes: votes(check.VotePass, 10)},
		{Verdict: check.Unknown, Since: at(1), Votes: votes(check.VoteMissing, 1)},
		{Verdict: check.Warning, Since: at(2), Votes: votes(check.VoteWarn, 20)},
		{Verdict: check.Down, Since: at(3), Target: "oldest", Uptime: new(0.5), Votes: votes(check.VoteFail, 5)},
		{Verdict: check.Down, Since: at(4)},
	}
	want := check.Status{
		Verdict: check.Down, Target: "oldest", Since: at(4), Up: 1, Warning: 1, Down: 2, Unknown: 1, PassingVotes: 2, Votes: 4, Duration: 15,
		Uptime: new(0.75), CertificateExpiry: at(5),
	}
	for i, worst := range targets {
		if got := Summarize(targets[:i+1]).Verdict; got != worst.Verdict {
			t.Errorf("got %s, want %s", got, worst.Verdict)
		}
	}
	rapid.Check(t, func(t *rapid.T) {
		if got := Summarize(rapid.Permutation(targets).Draw(t, "targets")); !reflect.DeepEqual(got, want) {
			t.Fatalf("got %+v, want %+v", got, want)
		}
	})
}

func TestFailedAttemptRevivesNoExpiredPass(t *testing.T) {
	w := newWorld(t, "a", "a", "a")
	w.apply("web", 1)
	w.run(time.Minute)
	w.outcome = func(string, string) spec.Outcome { return spec.OutcomeErrored }
	w.run(5 * time.Minute)
	w.failAll()
	w.run(2 * time.Minute)
	w.wantVerdicts("web", "[Up Unknown Unknown Down]")
}

func TestSingleOutpostClearsNoTargetAndTakesNoUptime(t *testing.T) {
	for _, zones := range [][]string{{"o", ""}, {"o", "", "", ""}, {"o", "a", "a", "a", "a"}} {
		w := newWorld(t, zones...)
		w.agents["n1"].Outpost = true
		w.setReady("n1", true)
		w.apply("web", 1, func(c *check.Check) { c.Spec.From.Nodes = 5 })
		w.run(time.Minute)
		w.fail(func(node, _ string) bool { return node != "n1" })
		w.run(5 * time.Minute)
		w.restart(3 * time.Second)
		w.run(5 * time.Minute)
		w.wantVerdicts("web", "[Up Unknown]")
		if got := w.want("web", check.Unknown, check.ReasonUnconfirmed); *got.Uptime != 1 {
			t.Errorf("the uptime is %v", *got.Uptime)
		}
	}
}

func TestSeriesOfEditsHoldsNoVerdictWithoutEnd(t *testing.T) {
	w := newWorld(t, "a", "a", "a")
	w.apply("web", 1)
	w.run(time.Minute)
	w.failAll()
	for i := range time.Duration(10) {
		w.apply("web", 1, func(c *check.Check) { c.Spec.Probe.Period = (10 + i) * time.Second })
		w.run(10 * time.Second)
	}
	w.wantVerdicts("web", "[Up Unknown]")
}
