package ui

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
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
		wantWords(t, s, "", "Other 1 Down moved 1 Up moved-too 1 Up My Shop 2 Up", "b - · 100% Wish list", "!Former")
		wantWords(t, s, "checks?q=group%3Dmoved", "moved 1 Up", "!moved-too", "!n000")
		wantWords(t, s, "checks?q=group%3D", "n000", "!moved")
		wantWords(t, s, "checks?q=wish", "My-Shop 1 Up Up Wish list")
		wantWords(t, f.start(t, Config{Public: true}), "", "My Shop 2 Up b Up", "Wish list Up")
	})
}

func TestEveryTargetIsOnExactlyOnePageOfItsGroup(t *testing.T) {
	if testing.Short() {
		t.Skip("renders many views")
	}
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
