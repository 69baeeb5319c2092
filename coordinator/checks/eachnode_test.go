package checks

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/ordered"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

func eachNode(c *check.Check) { c.Spec.From.EachNode = true }

// storedPairs returns the stored records of all targets, by node.
func (f *fixture) storedPairs() map[string]*check.TargetRecord {
	records := map[string]*check.TargetRecord{}
	for record := range store.AllOf[*check.TargetRecord](f.cache.View(), store.CheckStates) {
		records[record.Node] = record
	}
	return records
}

func TestEachOf1000NodesHasAStoredVerdict(t *testing.T) {
	testenv.Slow(t, "opens 1,000 streams")
	synctest.Test(t, func(t *testing.T) {
		var nodes []string
		for i := range 1000 {
			nodes = append(nodes, fmt.Sprint("n", i))
		}
		f := start(t, nodes...)
		f.apply(eachNode)
		f.sleep(5 * time.Second)
		if status := verdict.Summarize(f.Targets(shop)); status.Up != 1000 || status.Votes != 1000 || len(f.storedPairs()) != 1000 {
			t.Errorf("got %+v and %d records", status, len(f.storedPairs()))
		}
	})
}

func TestStatusCountsTheTargetsOfAllBatches(t *testing.T) {
	testenv.Slow(t, "has 1,100 targets")
	synctest.Test(t, func(t *testing.T) {
		f := start(t, "n1", "n2")
		var applied *check.Check
		f.apply(func(c *check.Check) {
			eachNode(c)
			c.Spec.Targets = nil
			for i := range 550 {
				c.Spec.Targets = append(c.Spec.Targets, fmt.Sprint("https://shop.example/", i))
			}
			applied = c
		})
		if status := f.Status(applied); status.Up+status.Unknown != 1100 {
			t.Errorf("got %+v, want 1,100 targets", status)
		}
	})
}

func TestNextLeaderKeepsTheRecordsOfPairsAndDeletesThoseOfDeletedNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, "n1", "n2", "n3")
		f.apply(eachNode)
		f.fail(true)
		f.stop()
		f.put(store.Key{Family: store.NodeInfo, Name: "n3"}, nil)
		f.startCoordinator()
		f.sleep(3 * time.Second)
		records := f.storedPairs()
		if status := verdict.Summarize(f.Targets(shop)); status.Down != 2 || len(records) != 2 || len(records["n2"].Transitions) != 2 {
			t.Errorf("got %+v and the records %v", status, records)
		}
	})
}

func TestAnEphemeralNodeStopsVotingWhenItsShutdownBegins(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, "n1", "n2")
		f.apply(eachNode)
		f.put(store.Key{Family: store.NodeInfo, Name: "n2"}, &spec.NodeInfo{
			CheckHandlers: []spec.CheckHandler{check.HandlerHTTP}, CheckVersion: check.Version, Ephemeral: true, ShuttingDown: true,
		})
		f.sleep(time.Second)
		f.fail(true)
		if status := verdict.Summarize(f.Targets(shop)); status.Down != 1 {
			t.Errorf("got %+v, want only the pair of n1 Down", status)
		}
		if ids := ordered.Values(f.exportedTargets()); len(ids) != 1 || ids[0].Node != "n1" {
			t.Errorf("%v have metrics, want only the pair of n1", ids)
		}
	})
}

func TestACheckWithoutNodesIsQuietOnlyIfItsGroupHasScaledToZero(t *testing.T) {
	for _, ephemeral := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			f := start(t)
			expect := func(when string, quiet bool) {
				t.Helper()
				f.sleep(3 * time.Second)
				var unwell []verdict.TargetID
				f.Do(func(table *verdict.Table, _ time.Time) {
					isWell := func(id verdict.TargetID) bool { return !table.IsUnwell(id) }
					unwell = slices.DeleteFunc(ordered.Values(table.IDs(ordered.Range{})), isWell)
				})
				if exported := ordered.Values(f.exportedTargets()); (len(unwell) == 0) != quiet || len(exported) != len(unwell) {
					t.Errorf("ephemeral %t, %s: %d targets are unwell, and %d have metrics", ephemeral, when, len(unwell), len(exported))
				}
			}
			f.apply(eachNode)
			expect("before the first node", false)
			node := store.Key{Family: store.NodeInfo, Name: "n1"}
			f.put(node, &spec.NodeInfo{Ephemeral: ephemeral})
			expect("with a node that can't probe", false)
			f.put(node, nil)
			expect("after the last node", ephemeral)
			f.stop()
			f.startCoordinator()
			expect("after a takeover", ephemeral)
			f.apply(eachNode, func(c *check.Check) { c.Spec.From.NodeSelector = map[string]string{"pool": "typo"} })
			expect("with another selector", false)
		})
	}
}

func TestEachSeriesOfAPairHasTheLabelNodeOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, "n1", "n2")
		f.apply(eachNode, func(c *check.Check) { c.Labels = map[string]string{"node": "own"} })
		var text bytes.Buffer
		f.writeMetrics(&text)
		for line := range strings.Lines(text.String()) {
			isLabeled := strings.Count(line, `,node="n`) == 1 && strings.Contains(line, `exported_node="own"`)
			if !isLabeled && !strings.HasPrefix(line, "#") {
				t.Errorf("got %s", line)
			}
		}
		parser := expfmt.NewTextParser(model.UTF8Validation)
		if families, err := parser.TextToMetricFamilies(&text); err != nil || len(families["probe_success"].GetMetric()) != 2 {
			t.Errorf("got %v, %v", families["probe_success"], err)
		}
		f.ReportMetrics(t.Context(), func(name string, _ float64, labels ...string) {
			if strings.Count(fmt.Sprintf("%q", labels), `"node"`) != 1 {
				t.Errorf("%s has the labels %q for OTLP", name, labels)
			}
		})
	})
}

func TestTrialWithEachNodeHasAResultOfEverySelectedNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, "n1", "n2", "n3", "n4", "n5")
		f.put(store.Key{Family: store.NodeInfo, Name: "n5"}, &spec.NodeInfo{
			CheckVersion: check.Version, CheckHandlers: []spec.CheckHandler{check.HandlerTCP},
		})
		f.sleep(time.Second)
		results, err := f.Try(t.Context(), newCheck(eachNode), TryOptions{})
		if err != nil || len(results) != 5 {
			t.Fatalf("got %v, %v", results, err)
		}
		if results[3].Attempt.Outcome != spec.OutcomeSuccess || !strings.Contains(results[4].Attempt.Message, "lacks the handler") {
			t.Errorf("got %+v and %+v", results[3].Attempt, results[4].Attempt)
		}
	})
}
