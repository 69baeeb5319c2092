package ui

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"google.golang.org/protobuf/proto"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/tools/testenv"
)

func pair(field, key, value string) string {
	return fmt.Sprintf("%s {key: %q value: %q} ", field, key, value)
}

func TestGroupsHaveTitlesAndCountsAndProblemsComeFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newCluster(1, "x")
		shop := pair("labels", "group", "My-Shop")
		f.addCheck("a", shop+pair("annotations", "muster.dev/display-name", "Wish list"), "url")
		f.addCheck("b", shop+pair("annotations", "group", "My Shop"), "url")
		f.addCheck("c", pair("labels", "group", "moved")+pair("annotations", "group", "Former group"), "url")
		f.addCheck("d", pair("labels", "group", "moved-too"), "url")
		s := f.start(t, Config{})
		wantWords(t, s, "", "Other 1 Down n000", "moved 1 Up c", "moved-too 1 Up d", "My Shop 2 Up b - Wish list", "!Former")
		wantWords(t, s, "checks?q=group%3Dmoved", "moved 1 Up", "!moved-too", "!n000")
		wantWords(t, s, "checks?q=group%3D", "n000", "!moved")
		wantWords(t, s, "checks?q=wish", "My-Shop 1 Up", "Up Wish list")
		wantWords(t, f.start(t, Config{Public: true}), "", "My Shop 2 Up b Up", "Wish list Up")
	})
}

func TestEveryTargetIsOnExactlyOnePageOfItsGroup(t *testing.T) {
	testenv.Slow(t, "renders many views")
	synctest.Test(t, func(t *testing.T) {
		f := newCluster(0, "x")
		for i := range 250 {
			f.addCheck(fmt.Sprint("c", i), pair("labels", "group", fmt.Sprint("g", i%3)), fmt.Sprint("url-", i, "."))
		}
		s := f.start(t, Config{})
		pages := words(s, "checks") + words(s, "checks?page=2") + words(s, "checks?page=3")
		for i := range 250 {
			if n := strings.Count(pages, fmt.Sprint("url-", i, ".")); n != 1 {
				t.Fatalf("target %d is on %d pages", i, n)
			}
		}
		wantWords(t, s, "checks?page=2", "g1 83 Up", "g2 83 Up", "!g0")
		if n := strings.Count(get(s, "").Body.String(), "./target?"); n != 99 {
			t.Errorf("the overview has %d targets, want 33 of each group", n)
		}
	})
}

func TestNodesShowTheirTargetsAndEmptyViewsAreHidden(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newCluster(2, "refused")
		f.responses["WatchPods"], f.responses["ListFailovers"] = nil, nil
		for _, r := range f.responses["WatchCheckTargets"] {
			r.(*musterv1.WatchCheckTargetsResponse).Target.Votes[0].Node = "n001"
		}
		s := f.start(t, Config{})
		wantWords(t, s, "nodes", "n000 no targets", "n001 2 targets 1 failing vote", "!Pods", "!Failovers")
		wantWords(t, s, "node?name=n001", "Fail n000 refused refused Down", "Pass n001", "!Pods")
		wantWords(t, s, "checks?q=node%3Dn001", "n000", "n001")
	})
}

func TestOverviewFoldsHealthyGroupsUnlessItIsShortOrFiltered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newCluster(1, "x")
		for i := range maxUnfolded - 1 {
			f.addCheck(fmt.Sprint("c", i), pair("labels", "group", "fine"), "url")
		}
		wantText(t, f.start(t, Config{}), "", `id="group-fine" open>`)
		f.change(func() { f.addCheck("more", pair("labels", "group", "fine"), "url") })
		s := f.start(t, Config{})
		wantText(t, s, "", `id="group-fine">`)
		wantText(t, s, "", `id="group-" open>`)
		wantText(t, s, "?q=more", `id="group-fine" open>`)
	})
}

func TestListsHaveTheFactsOfNodesAndTheWorkloadsAndProbesOfPods(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newCluster(2, "x")
		proto.Merge(f.responses["WatchNodes"][0], parse[musterv1.WatchNodesResponse](`node {meta {%s}
			info {address: "10.0.0.1" version: "1.2" capacity {milli_cpu: 4000 memory_bytes: 0x200000000}}}`, pair("labels", labelZone, "eu")))
		proto.Merge(f.responses["WatchPods"][0], parse[musterv1.WatchPodsResponse](`pod {meta {owner {kind: "Deployment" name: "web"}}}`))
		f.responses["ListNodeUsages"] = []proto.Message{parse[musterv1.ListNodeUsagesResponse](
			`nodes {name: "n000" machine {micro_cpu: 1000000 memory_bytes: 0x100000000}}`)}
		f.responses["ListProbes"] = []proto.Message{parse[musterv1.ListProbesResponse](
			`probes {pod {namespace: "default" name: "n000"} recent [{outcome: PROBE_OUTCOME_FAILURE}, {outcome: PROBE_OUTCOME_SUCCESS}]}`)}
		s := f.start(t, Config{})
		wantWords(t, s, "nodes", "n000 eu 10.0.0.1 1.2 25% of 4 cores 50% of 8 GiB")
		wantWords(t, s, "pods?q=workload%3Ddeployment/web", "deployment/web 1 Ready", "!n001")
		wantText(t, s, "pods", "1 of 2 recent attempts failed")
		wantText(t, s, "node?name=n000", "1 of 2 recent attempts failed")
	})
}
