package verdict

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/coordinator/checks/voters"
	"github.com/musterhq/muster/coordinator/ordered"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

func eachNode(c *check.Check) { c.Spec.From.EachNode = true }

func inZone(zone string) func(*check.Check) {
	return func(c *check.Check) { c.Spec.From.NodeSelector = map[string]string{voters.ZoneLabel: zone} }
}

func pairOf(name, node string) TargetID {
	id := idOf(name, 0)
	id.Node = node
	return id
}

// wantPairs fails unless a check's targets have these nodes and verdicts, such as "n1=Up n2=Down".
func (w *world) wantPairs(name, want string) []*check.TargetStatus {
	w.t.Helper()
	targets := w.table.Targets(idOf(name, 0).Check, w.now)
	var got []string
	for _, target := range targets {
		got = append(got, fmt.Sprint(target.Node, "=", target.Verdict))
	}
	if strings.Join(got, " ") != want {
		w.t.Fatalf("%s has %v, want %s", name, got, want)
	}
	return targets
}

// changeNode changes a node without a restart.
func (w *world) changeNode(name string, change func(*voters.Node)) {
	change(&w.agents[name].Node)
	w.table.SetNode(w.agents[name].Node, w.now)
	w.run(5 * time.Second)
}

func (w *world) deleteNode(name string) {
	delete(w.agents, name)
	w.table.RemoveNode(name)
	w.run(time.Second)
}

func TestOneVoteDecidesThePairOfItsNode(t *testing.T) {
	w := newWorld(t, "a", "b", "c")
	w.apply("disk", 1, eachNode)
	w.run(time.Minute)
	w.failFrom("n2")
	w.run(time.Minute)
	w.wantPairs("disk", "n1=Up n2=Down n3=Up")
	w.failAll()
	w.run(time.Minute)
	w.wantPairs("disk", "n1=Down n2=Down n3=Down")
}

func TestPairKeepsItsHistoryUntilItsNodeIsDeletedOrUnselected(t *testing.T) {
	w := newWorld(t, "a", "a", "b")
	w.apply("disk", 1, eachNode, inZone("a"))
	w.failFrom("n2")
	w.run(time.Minute)
	w.fail(nil)
	w.setReady("n2", false)
	w.run(5 * time.Minute)
	w.restart(0)
	w.wantPairs("disk", "n1=Up n2=Unknown")
	w.setReady("n2", true)
	w.addNode("n4", "a")
	w.run(5 * time.Second)
	w.wantPairs("disk", "n1=Up n2=Up n4=Up")
	if outages := w.stored[pairOf("disk", "n2")].Outages; len(outages) != 1 {
		t.Errorf("the node that was lost has the outages %v", outages)
	}

	w.changeNode("n2", func(n *voters.Node) { n.Labels = nil })
	w.changeNode("n3", func(n *voters.Node) { n.Labels = map[string]string{voters.ZoneLabel: "a"} })
	w.deleteNode("n1")
	w.wantPairs("disk", "n3=Up n4=Up")
	if w.stored[pairOf("disk", "n1")] != nil || w.stored[pairOf("disk", "n2")] != nil || len(w.agents["n2"].probes) > 0 {
		t.Errorf("removed pairs are still stored or probed: %v", w.stored)
	}
}

func TestReplacedURLKeepsTheHistoryOfEachNode(t *testing.T) {
	w := newWorld(t, "a", "a")
	w.apply("disk", 1, eachNode)
	w.failFrom("n2")
	w.run(time.Minute)
	const url = "http://other.test/"
	w.apply("disk", 1, eachNode, func(c *check.Check) { c.Spec.Targets[0] = url })
	for node, want := range map[string]int{"n1": 0, "n2": 1} {
		if outages, _ := w.table.target(TargetID{idOf("disk", 0).Check, url, node}).past.Outages(w.table.calendar, w.now); len(outages) != want {
			t.Errorf("%s has the outages %v", node, outages)
		}
	}
}

func TestSelectedNodeThatCannotProbeIsUnknownAndNamesTheCause(t *testing.T) {
	for cause, change := range map[string]func(*voters.Node){
		"lacks the handler http": func(n *voters.Node) { n.Handlers = []spec.CheckHandler{check.HandlerTCP} },
		"--checks=false":         func(n *voters.Node) { n.Handlers = nil },
		"upgrade it":             func(n *voters.Node) { n.Version = 0 },
		"secretsOnOutposts":      func(n *voters.Node) { n.Outpost = true },
	} {
		w := newWorld(t, "a")
		w.changeNode("n1", func(n *voters.Node) { n.Version = check.Version })
		w.apply("disk", 1, eachNode, inZone("a"), func(c *check.Check) {
			c.Spec.Probe.TLS = &check.TLS{SecretName: "ca", CertificateOnly: true}
		})
		w.run(5 * time.Second)
		w.wantPairs("disk", "n1=Up")
		w.changeNode("n1", change)
		if got := w.wantPairs("disk", "n1=Unknown")[0].Message; !strings.Contains(got, cause) || len(w.agents["n1"].probes) > 0 {
			t.Errorf("got %q and %d probes, want %q and none", got, len(w.agents["n1"].probes), cause)
		}
	}
}

func TestOutpostHasPairsOnlyIfASelectorMatchesIt(t *testing.T) {
	w := newWorld(t, "a", "home")
	w.changeNode("n2", func(n *voters.Node) { n.Outpost = true })
	w.apply("all", 1, eachNode)
	w.apply("home", 1, eachNode, inZone("home"))
	w.apply("none", 1, eachNode, inZone("moon"))
	w.run(5 * time.Second)
	w.wantPairs("all", "n1=Up")
	w.wantPairs("home", "n2=Up")
	if got := w.wantPairs("none", "=Unknown")[0].Message; got != "no node matches from.nodeSelector" {
		t.Errorf("a check without nodes has the message %q", got)
	}
}

func TestPairsNeitherCauseNorPreventNorFeelSuspicion(t *testing.T) {
	w := newWorld(t, "a", "b", "c")
	w.apply("disk", 30, eachNode)
	w.apply("web", 6)
	w.fail(func(node, url string) bool { return node == "n1" && strings.Contains(url, "disk") })
	w.run(5 * time.Minute)
	if suspects := w.table.Suspects(); len(suspects) > 0 {
		t.Errorf("failing pairs have made suspects: %v", suspects)
	}
	w.fail(func(node, url string) bool {
		broken := strings.Contains(url, "web") || url == urlOf("disk", 0)
		return node == "n1" && broken
	})
	w.run(5 * time.Minute)
	if len(w.table.Suspects()) != 1 {
		t.Error("passing pairs have hidden the node's broken network")
	}
	if got := w.table.Target(pairOf("disk", "n1"), w.now); got.Verdict != check.Down {
		t.Errorf("the pair of the suspect node is %s", got.Verdict)
	}
}

func TestPairDependsOnlyOnThePairsOfItsOwnNode(t *testing.T) {
	w := newWorld(t, "a", "a", "a")
	w.apply("daemon", 1, eachNode)
	w.apply("app", 1, eachNode, func(c *check.Check) { c.Spec.DependsOn = "daemon" })
	w.run(time.Minute)
	w.fail(func(node, url string) bool {
		onlyApp := node == "n2" && url == urlOf("app", 0)
		return node == "n1" || onlyApp
	})
	w.run(2 * time.Minute)
	if got := w.wantPairs("app", "n1=Unknown n2=Down n3=Up")[0].Reason; got != check.ReasonDependency {
		t.Errorf("the reason is %s", got)
	}
}

func TestNodesBeyondTheLimitOfTargetsAreCountedAndWaitForRoom(t *testing.T) {
	w := newWorld(t, "a", "a")
	w.table.maxTargets = 3
	w.apply("web", 1)
	w.apply("disk", 1, eachNode)
	w.addNode("n0", "a")
	w.run(5 * time.Second)
	if got := w.wantPairs("disk", "=Unknown n1=Up n2=Up")[0].Message; !strings.Contains(got, "at most 3 targets") {
		t.Errorf("the message is %q", got)
	}
	if _, grows := w.table.LenWith(w.checks["disk"]); grows {
		t.Error("the unchanged check counts as growth, so it could not even be paused")
	}
	more := *w.checks["disk"]
	more.Spec.Targets = []string{urlOf("disk", 0), urlOf("disk", 1)}
	if total, grows := w.table.LenWith(&more); total != 7 || !grows {
		t.Errorf("another URL gives %d targets, grows = %t", total, grows)
	}

	// The next leader keeps the stored pairs, although n0 comes first.
	w.table = New()
	w.table.maxTargets = 3
	for _, a := range w.agents {
		w.table.SetNode(a.Node, w.now)
	}
	w.setCheck(w.checks["disk"])
	w.setCheck(w.checks["web"])
	w.table.Reassign(w.now)
	w.wantPairs("disk", "=Unknown n1=Up n2=Up")

	w.table.RemoveCheck(w.checks["web"].Key(), w.now)
	w.run(5 * time.Second)
	w.wantPairs("disk", "n0=Up n1=Up n2=Up")
}

func TestNoServiceFollowsACheckWithEachNode(t *testing.T) {
	w := newWorld(t, "a")
	w.apply("db", 1, eachNode, func(c *check.Check) { c.Spec.Targets[0] = "http://192.0.2.1/" })
	w.run(5 * time.Second)
	if serving := w.table.Serving(w.checks["db"].Key()); len(serving) > 0 {
		t.Errorf("got %v", serving)
	}
}

func TestFlappingNodesMakeTheOthersProbeEarlyOnlyRarely(t *testing.T) {
	for flapping, limit := range map[int]int{1: 13, 2: 3 * 13} {
		w := newWorld(t, "a", "a", "a")
		w.apply("disk", 1, eachNode, func(c *check.Check) { c.Spec.Probe.Period = 5 * time.Minute })
		attempts := 0
		w.outcome = func(node, _ string) spec.Outcome {
			if node == "n3" {
				attempts++
			}
			return spec.OutcomeSuccess
		}
		w.eachStep = func() {
			for _, a := range w.sortedAgents()[:flapping] {
				attempt := &check.Attempt{Time: w.now, Outcome: spec.OutcomeFailure}
				for _, vote := range []check.Vote{check.VotePass, check.VoteFail} {
					w.table.Observe(a.Name, check.VoteReport{Handle: a.ordered[0].Handle, Vote: vote, Since: w.now, Attempt: attempt}, w.now)
				}
			}
		}
		w.run(time.Hour)
		if attempts > limit {
			t.Errorf("with %d flapping nodes, another one made %d attempts in an hour", flapping, attempts)
		}
	}
}

func TestTargetsAndRecordsFollowAnyChangesOfNodesAndTheCheck(t *testing.T) {
	rapid.Check(t, func(r *rapid.T) {
		w := newWorld(t, "a")
		w.apply("disk", 1, eachNode)
		zones := rapid.SampledFrom([]string{"a", "b"})
		nodes := rapid.SampledFrom([]string{"n1", "n2", "n3"})
		r.Repeat(map[string]func(*rapid.T){
			"join":     func(r *rapid.T) { w.addNode(nodes.Draw(r, "node"), zones.Draw(r, "zone")) },
			"delete":   func(r *rapid.T) { w.deleteNode(nodes.Draw(r, "node")) },
			"takeover": func(*rapid.T) { w.restart(0) },
			"select": func(r *rapid.T) {
				w.apply("disk", rapid.IntRange(1, 3).Draw(r, "URLs"), eachNode, inZone(zones.Draw(r, "zone")))
			},
			"turn off": func(*rapid.T) { w.apply("disk", 2) },
			"": func(r *rapid.T) {
				w.run(2 * time.Second)
				c := w.checks["disk"]
				var selected []string
				for _, a := range w.sortedAgents() {
					if c.Spec.From.EachNode && (spec.Selector{Labels: c.Spec.From.NodeSelector}).Matches(a.Labels) {
						selected = append(selected, a.Name)
					}
				}
				if selected == nil {
					selected = []string{noNode}
				}
				want := targetIDs(c, selected)
				if got := ordered.Values(w.table.IDs(ordered.Range{})); !slices.Equal(got, want) || w.table.Len() != len(want) {
					r.Fatalf("got %d targets %v, want %v", w.table.Len(), got, want)
				}
				for id, record := range w.stored {
					if record != nil && !slices.Contains(want, id) {
						r.Fatalf("%v is still stored", id)
					}
				}
				for _, id := range want {
					if got := w.table.Target(id, w.now); id.Node != noNode && got.Verdict != check.Up {
						r.Fatalf("got %+v", got)
					}
				}
			},
		})
	})
}

func TestPairOfARetiringNodeDoesNotDecideItsCheck(t *testing.T) {
	w := newWorld(t, "a", "b")
	w.apply("disk", 1, eachNode)
	w.run(time.Minute)
	retire := func(node string) {
		w.changeNode(node, func(n *voters.Node) { n.Ephemeral, n.Retiring = true, true })
		w.setReady(node, false)
		w.run(3 * time.Minute)
	}
	retire("n2")
	if got := Summarize(w.wantPairs("disk", "n1=Up n2=Unknown")); got.Verdict != check.Up {
		t.Errorf("got %+v, want Up", got)
	}
	retire("n1")
	w.table.UpdateGroups()
	w.deleteNode("n1")
	w.deleteNode("n2")
	w.run(time.Minute)
	if got := Summarize(w.wantPairs("disk", "=Unknown")); got.Verdict != check.Unknown || got.Message != "its ephemeral node is gone" {
		t.Errorf("without nodes, got %+v", got)
	}
}
