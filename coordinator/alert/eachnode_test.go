package alert

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/alert/receiver"
	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/checks/voters"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// fleet runs one check with eachNode on simulated nodes, and the real rules about checks and nodes.
// Its state belongs to the Alerter's goroutine, so tests use the method do.
type fleet struct {
	*fixture
	table *verdict.Table
	rules *rules.Checks
	check *check.Check
	nodes []*simulatedNode
}

// simulatedNode applies the thresholds, retries after 2 s and obeys triggers, like an agent.
type simulatedNode struct {
	voters.Node
	outcome spec.Outcome
	report  check.VoteReport
	due     time.Time
	streak  int32
}

func startFleet(f *fixture, count int, period time.Duration) *fleet {
	w := &fleet{fixture: f, table: verdict.New(), rules: rules.NewChecks(), check: &check.Check{}}
	w.check.Meta = spec.Meta{Name: "disk", Labels: map[string]string{"node": "own"}}
	w.check.Spec = check.Spec{Targets: []string{"http://localhost/"}, Probe: check.Probe{Period: period}, From: check.From{EachNode: true}}
	check.Default(w.check)
	now := time.Now()
	for i := range count {
		n := &simulatedNode{outcome: spec.OutcomeSuccess, due: now.Add(period * time.Duration(i*7919%count) / time.Duration(count))}
		n.Node = voters.Node{
			Name: fmt.Sprintf("n%04d", i), Version: check.Version, Handlers: []spec.CheckHandler{check.HandlerHTTP}, Ready: true,
		}
		n.report.Vote = check.VoteMissing
		w.nodes = append(w.nodes, n)
		w.table.SetNode(n.Node, now)
	}
	w.table.SetCheck(w.check, "", func(verdict.TargetID) *check.TargetRecord { return nil }, now)
	w.table.Reassign(now)
	for _, n := range w.nodes {
		_, targets := w.table.Assignment(n.Name, w.check.Key())
		n.report.Handle = targets[0].Handle
		n.attempt(w, now)
	}
	cluster := rules.NewCluster(nil)
	f.deps.Rules = append(f.deps.Rules, func(e *rules.Evaluation) { w.step(e, cluster) })
	f.restart()
	f.sleep(time.Minute)
	return w
}

func (w *fleet) step(e *rules.Evaluation, cluster *rules.Cluster) {
	facts := rules.ClusterFacts{Nodes: map[string]*rules.Node{}, Resolution: func(rules.Key, *rules.Alert) string { return "" }}
	triggers := w.table.Take().Triggers
	for _, n := range w.nodes {
		if n.Lost {
			facts.Nodes[n.Name] = &rules.Node{Cause: "no answer"}
		} else if !e.Now.Before(n.due) {
			n.due = n.due.Add(w.check.Spec.Probe.Period)
			n.attempt(w, e.Now)
		} else if n.streak > 0 || triggers[n.Name] != nil {
			n.attempt(w, e.Now)
		}
	}
	w.table.Tick(e.Now)
	cluster.Evaluate(e, facts)
	w.rules.Evaluate(e, w.table)
}

func (n *simulatedNode) attempt(w *fleet, now time.Time) {
	if n.streak > 0 && now.Sub(n.report.Attempt.Time) < 2*time.Second {
		return
	}
	n.report.Attempt = &check.Attempt{Time: now, Outcome: n.outcome, Message: "the disk is full"}
	if vote := check.VoteOf(n.outcome); vote != n.report.Vote && vote != check.VoteMissing {
		n.streak++
		if vote == check.VotePass || n.streak == w.check.Spec.Probe.FailureThreshold {
			n.report.Vote = vote
			n.report.Since = now
			n.streak = 0
		}
	}
	w.table.Observe(n.Name, n.report, now)
}

// do calls a function before the next evaluation, and then lets time pass.
func (w *fleet) do(wait time.Duration, action func()) {
	w.steps <- func(*rules.Evaluation) { action() }
	w.sleep(wait)
}

func (w *fleet) setOutcome(count int, outcome spec.Outcome) {
	w.do(w.check.Spec.Probe.Period+4*time.Minute, func() {
		for _, n := range w.nodes[:count] {
			n.outcome = outcome
		}
	})
}

// setLost makes the first node lose or regain its power. After its return, its first attempt takes
// 20 s.
func (w *fleet) setLost(lost bool) {
	w.do(10*time.Minute, func() {
		n := w.nodes[0]
		n.Lost = lost
		n.Ready = !lost
		n.due = time.Now().Add(20 * time.Second)
		w.table.SetNode(n.Node, time.Now())
	})
}

// wantHook fails unless the webhook has got these alerts since the last call, each as its name and
// its resolution.
func (w *fleet) wantHook(want ...string) {
	w.t.Helper()
	var got []string
	for _, r := range w.take("hook") {
		for _, alert := range r.Alerts {
			got = append(got, strings.TrimSpace(alert.Labels["alertname"]+" "+alert.Annotations["resolution"]))
		}
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		w.t.Errorf("the webhook got %q, want %q", got, want)
	}
}

func TestChatGetsAtMostThreeMessagesIf300Of1000NodesFailTogether(t *testing.T) {
	testenv.Slow(t, "simulates 1,000 nodes for half an hour")
	for _, period := range []time.Duration{30 * time.Second, 5 * time.Minute} {
		run(t, func(f *fixture) {
			w := startFleet(f, 1000, period)
			for _, step := range []struct {
				outcome  spec.Outcome
				verdicts string
			}{
				{spec.OutcomeFailure, "map[Down:300 Up:700]"}, {spec.OutcomeSuccess, "map[Up:1000]"},
			} {
				w.setOutcome(300, step.outcome)
				var verdicts string
				w.do(2*time.Second, func() { verdicts = fmt.Sprint(w.table.Verdicts()) })
				nodes := map[string]bool{}
				for _, r := range f.take("hook") {
					for _, alert := range r.Alerts {
						nodes[alert.Labels["node"]] = true
					}
				}
				messages := len(f.take("chat"))
				if verdicts != step.verdicts || len(nodes) != 300 || messages < 1 || messages > 3 {
					t.Errorf("period %v, %s: verdicts %s, alerts about %d nodes, %d messages", period, step.outcome, verdicts, len(nodes), messages)
				}
			}
		})
	}
}

func TestAlertAboutAPairNamesItsNodeAndKeepsTheLabelOfItsCheck(t *testing.T) {
	run(t, func(f *fixture) {
		w := startFleet(f, 2, 30*time.Second)
		w.setOutcome(1, spec.OutcomeFailure)
		if labels := f.take("hook")[0].Alerts[0].Labels; labels["node"] != "n0000" || labels["exported_node"] != "own" {
			t.Errorf("the labels are %v", labels)
		}
		w.setOutcome(1, spec.OutcomeSuccess)
		messages := f.take("chat")
		for i, want := range []string{"http://localhost/ on n0000 is Down", "http://localhost/ on n0000 is now Up"} {
			if !strings.Contains(messages[i].body, want) {
				t.Errorf("got %s, want %q", messages[i].body, want)
			}
		}
	})
}

func TestLostNodeGivesNoAlertAboutItsPairsAndEndsNone(t *testing.T) {
	run(t, func(f *fixture) {
		w := startFleet(f, 2, 30*time.Second)
		w.setLost(true)
		w.wantHook("NodeLost")
		w.setLost(false)
		w.wantHook("NodeLost resolved")

		w.setOutcome(1, spec.OutcomeFailure)
		w.setLost(true)
		w.wantHook("CheckDown", "NodeLost")
		w.setLost(false)
		w.wantHook("NodeLost resolved")
		w.do(time.Minute, func() { w.table.RemoveNode(w.nodes[0].Name) })
		w.wantHook("CheckDown no longer checked")
	})
}

func TestPairsThatAReadyNodeCannotJudgeGetAnAlert(t *testing.T) {
	run(t, func(f *fixture) {
		w := startFleet(f, 3, 30*time.Second)
		w.setOutcome(1, spec.OutcomeErrored)
		w.wantHook("ChecksUnknown")
		// The node renews its lease, so no other alert would name it.
		w.do(5*time.Minute, func() {
			w.nodes[1].Ready = false
			w.table.SetNode(w.nodes[1].Node, time.Now())
		})
		w.wantHook("ChecksUnknown")
	})
}

func TestAlertsKeepTheStoredNamesOfEarlierBuilds(t *testing.T) {
	key := rules.Key{Name: rules.CheckDown, Subject: "s"}
	key.Target = verdict.TargetID{Check: spec.ObjectName{Namespace: "default", Name: "shop"}, URL: "http://shop/"}
	type oldID struct {
		Check spec.ObjectName
		URL   string
	}
	type oldKey struct {
		Name    string
		Target  oldID
		Subject string
	}
	for _, key := range []rules.Key{key, healthKey} {
		old := oldKey{key.Name, oldID{key.Target.Check, key.Target.URL}, key.Subject}
		pair := key
		pair.Target.Node = "n1"
		if want := receiver.ShortHash(fmt.Sprintf("%q", old)); storedName(key) != want || storedName(pair) == want {
			t.Errorf("%v has the name %s, and %s with a node; it had %s", key, storedName(key), storedName(pair), want)
		}
	}
}

func TestANodeWhoseAlertIsWithheldDoesNotCoverItsTargets(t *testing.T) {
	for label, value := range map[string]string{"alertname": rules.NodeLost, "node": "n0000"} {
		run(t, func(f *fixture) {
			w := startFleet(f, 3, 30*time.Second)
			f.silence(label, value, time.Hour)
			w.setLost(true)
			if label == "node" {
				f.want(0, "hook")
			} else {
				f.want(0, "hook", rules.ChecksUnknown)
			}
		})
	}
}
