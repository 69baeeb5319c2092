package ui

import (
	"cmp"
	"fmt"
	"slices"
	"testing"
	"time"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/ui/uitest"
)

// parseAll returns messages by their keys.
func parseAll[T any, M uitest.Message[T]](key func(M) string, texts ...string) map[string]M {
	all := map[string]M{}
	for _, text := range texts {
		m := parse[T, M]("%s", text)
		all[key(m)] = m
	}
	return all
}

func waitingPod(namespace, name, owner, reason string) string {
	return fmt.Sprintf(`meta {namespace: %q name: %q uid: %[2]q owner {kind: "Deployment" name: %q}} node: "a"
		status {phase: 1 containers {state {waiting {reason: %q message: "status"}}}}`, namespace, name, owner, reason)
}

func TestOverviewListsEachKindOfTroubleOnceForEachOwner(t *testing.T) {
	cluster := &copied{
		status:       &musterv1.GetStatusResponse{FrozenReason: "why", Warnings: []string{"one", "two"}},
		coordinators: parse[musterv1.ListCoordinatorsResponse](`coordinators {name: "c1"} coordinators {name: "c2" reachable: true}`),
	}
	cluster.objects = objects{
		nodes: parseAll(objectKey[*musterv1.Node],
			`meta {name: "a"} status {verdict: NODE_VERDICT_READY}`,
			`meta {name: "b"} status {verdict: NODE_VERDICT_READY} info {cannot_start: "full"}`,
			`meta {name: "c"} status {verdict: NODE_VERDICT_UNREACHABLE}`,
			`meta {name: "d"} status {verdict: NODE_VERDICT_AGENT_DOWN}`),
		targets: parseAll(targetKey,
			`check: "a" target: "t0" verdict: CHECK_VERDICT_UP flapping: true paused: true`,
			`check: "a" target: "t1" verdict: CHECK_VERDICT_UP flapping: true`,
			`check: "a" target: "t2" verdict: CHECK_VERDICT_DOWN`,
			`check: "a" target: "t3" verdict: CHECK_VERDICT_DOWN`,
			`check: "a" target: "t4" verdict: CHECK_VERDICT_UNKNOWN`,
			`check: "a" target: "t5" verdict: CHECK_VERDICT_DOWN namespace: "other"`),
		pods: parseAll(objectKey[*musterv1.Pod],
			waitingPod("default", "p1", "web", "ErrImagePull"), waitingPod("default", "p2", "web", "ErrImagePull"),
			waitingPod("default", "p3", "web", "CrashLoopBackOff"), waitingPod("default", "p4", "db", "ErrImagePull"),
			waitingPod("other", "p5", "web", "ErrImagePull")),
		deployments: parseAll(objectKey[*musterv1.Deployment],
			`meta {name: "d1"} status {conditions {type: "Progressing" status: 1} conditions {type: "RestartsDeferred" status: 2}}`,
			`meta {name: "d2"} status {conditions {type: "Progressing" status: 2}}`,
			`meta {name: "d3"} status {conditions {type: "RestartsDeferred" status: 1}}`),
	}
	var got []string
	for _, p := range newSnapshot(cluster, false, time.Now()).Problems {
		got = append(got, fmt.Sprint(p.State.Level, " ", cmp.Or(p.URL, p.Title), " ", p.Count))
	}
	want := []string{
		"failing Failover 1", "failing Store 1", "failing c1 1", "failing c 1", "failing d 1", "failing t2 2", "failing t5 1",
		"failing p1 2", "failing p3 1", "failing p4 1", "failing other/p5 1",
		"warning Cluster 1", "warning Cluster 1", "warning b 1", "warning t1 1", "warning d2 1", "warning d3 1", "unknown t4 1",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got  %q\nwant %q", got, want)
	}
}

func TestOverviewListsPartitionedNodesButLeavesBlockedOnesToTheSharedWarning(t *testing.T) {
	s := newSnapshot(&copied{objects: objects{nodes: parseAll(objectKey[*musterv1.Node],
		`meta {name: "a"} status {verdict: NODE_VERDICT_PARTITIONED cause: "evidence"}`,
		`meta {name: "b"} status {verdict: NODE_VERDICT_READY paths {blocked {} message: "open the port"}}`),
	}}, false, time.Now())
	var got []string
	for _, n := range s.Nodes {
		got = append(got, fmt.Sprint(n.State.Level, " ", n.State.Word, ": ", n.State.Reason))
	}
	want := []string{"failing Partitioned: evidence", "warning Ready,NetworkBlocked: open the port"}
	if !slices.Equal(got, want) || len(s.Problems) != 1 {
		t.Errorf("got %q and %d problems, want %q and 1", got, len(s.Problems), want)
	}
}

func TestOnlyTheFirstProblemsGetADiagnosisAndOnlyForTheirCurrentStatus(t *testing.T) {
	var pods []string
	for i := range 2 * maxExplained {
		pods = append(pods, waitingPod("default", fmt.Sprint(i), fmt.Sprint(i), "ErrImagePull"))
	}
	s := newSnapshot(&copied{
		objects:   objects{pods: parseAll(objectKey[*musterv1.Pod], pods...)},
		diagnoses: map[string]diagnosis{"0": {word: "ErrImagePull", summary: "current"}, "1": {word: "Pending", summary: "old"}},
	}, false, time.Now())
	if len(s.unexplained) != maxExplained || s.Pods[0].State.Reason != "current" || s.Pods[1].State.Reason != "status" {
		t.Errorf("%d pods to explain; states %+v and %+v", len(s.unexplained), s.Pods[0].State, s.Pods[1].State)
	}
}

func TestPublicUptimeIsTheMeanOfTheMeasuredTargetsOfOneCheck(t *testing.T) {
	s := newSnapshot(&copied{objects: objects{
		checks: parseAll(objectKey[*musterv1.Check], `meta {namespace: "a" name: "shop"}`, `meta {namespace: "b" name: "shop"}`),
		targets: parseAll(targetKey, `namespace: "a" check: "shop" target: "1" uptime: 1`, `namespace: "a" check: "shop" target: "2" uptime: 0`,
			`namespace: "a" check: "shop" target: "3"`, `namespace: "b" check: "shop" target: "1" paused: true`),
	}}, true, time.Now())
	if a, b := s.Checks[0], s.Checks[1]; *a.Uptime != 0.5 || b.Uptime != nil || b.State.Word != "Maintenance" {
		t.Errorf("got %+v and %+v", a, b)
	}
}
