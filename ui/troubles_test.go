package ui

import (
	"context"
	"fmt"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

// endedTrouble returns the text form of a trouble of three pods that lasted a minute.
func endedTrouble(workload string, age time.Duration, ready int, cause string) string {
	return fmt.Sprintf(`troubles {namespace: "default" workload: %q start_time %s end_time %s causes {%s}
		desired_pods: 3 ready_pods: %d summary: "%[5]d of 3 pods were ready"}`, workload, ago(age+time.Minute), ago(age), cause, ready)
}

// afterABadNight returns a cluster whose pods and nodes have recovered. more has further troubles.
func afterABadNight(more string) *fakeCluster {
	f := newCluster(2, "x")
	f.setPod(`spec {containers {name: "main"}} status {conditions {type: "Ready" status: 1}}`)
	f.responses["ListTroubles"] = []proto.Message{parse[musterv1.ListTroublesResponse]("%s %s %s %s %s", more,
		endedTrouble("deployment/web", time.Hour, 2, `reason: "Crashed" message: "it crashed"`),
		endedTrouble("deployment/api", 2*time.Hour, 2, `reason: "OOMKilled" message: "out of memory"`),
		endedTrouble("deployment/web", 8*time.Hour, 0, `reason: "Unready" message: "<i>503" answer: "<b>no redis" pods: "web-0"`),
		endedTrouble("deployment/old", 2*day, 0, `reason: "Liveness" message: "it hung"`))}
	for i, verdict := range []string{"LOST", "AGENT_DOWN"} {
		f.responses["WatchNodes"][i] = parse[musterv1.WatchNodesResponse](`type: 1 node {meta {name: "n00%d"} status {verdict: 1
			troubles {verdict: NODE_VERDICT_%s start_time %s end_time %s cause: "silent"}}}`, i, verdict, ago(4*time.Hour), ago(3*time.Hour))
	}
	f.responses["GetNodeDiagnosis"] = []proto.Message{parse[musterv1.GetNodeDiagnosisResponse](
		`diagnosis {summary: "the node was Lost" steps {text: "db-0 moved to n001"}}`)}
	return f
}

func TestOverviewNamesTheWorstTroubleOfEachWorkloadInTheLastDay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		drained := ""
		for i := range 20 {
			drained += endedTrouble(fmt.Sprint("deployment/d", i), time.Minute, 2, `reason: "Drain"`)
		}
		wantWords(t, afterABadNight(drained).start(t, Config{}), "",
			"15:59:00 UTC to 1999-12-31 16:00:00 UTC deployment/web 0 of 3 pods were ready <i>503 <b>no redis 1 other trouble : it crashed",
			"deployment/api 2 of 3 pods were ready out of memory", "node/n000 it was not Ready for",
			"15 more had trouble", "deployment/d19", "!deployment/old", "!node/n001")
	})
}

func TestEndedTroubleIsInTheViewsOfItsWorkloadPodsAndNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := afterABadNight("").start(t, Config{})
		for _, view := range []string{"pods?q=web", "pods?q=workload%3Ddeployment/web", "pod?name=web-1", "troubles?q=web"} {
			wantWords(t, s, view, "no redis", "it crashed", "!out of memory")
		}
		wantWords(t, s, "pod?name=web-0", "Not found", "no redis", "!it crashed")
		wantWords(t, s, "pods?q=deployment/old", "it hung", "!Nothing matches")
		wantWords(t, s, "troubles", "it hung", "node/n000", "Was down", "Had trouble", "Was Lost")
		wantWords(t, s, "node?name=n000", "the node was Lost", "db-0 moved to n001")
	})
}

func TestOnlyTheTeamSeesTheOutagesOfWorkloads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := afterABadNight("")
		handle(f, "ListOutages", func(_ context.Context, r *musterv1.ListOutagesRequest, send func(any) error) {
			list := parse[musterv1.ListOutagesResponse](`outages {namespace: "shop" workload: "deployment/n000" message: "it crashed"}`)
			if !r.GetChecksOnly() {
				list.NextPageToken = "more workloads"
			}
			send(list)
		})
		wantWords(t, f.start(t, Config{}), "outages?q=workload%3Ddeployment/shop/n000",
			"deployment/shop/n000 no ready pod it crashed Latest troubles")
		public := f.start(t, Config{Public: true})
		wantWords(t, public, "", "There was no outage", "!deployment", "!no redis")
		if code := get(public, "troubles").Code; code != http.StatusNotFound {
			t.Errorf("the public page has troubles: status %d", code)
		}
	})
}

func TestPageWorksWithACoordinatorThatRecordsNoTroubles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newCluster(1, "x")
		f.unknown = []string{"ListTroubles"}
		wantWords(t, f.start(t, Config{}), "troubles", "1 target is down", "too old", "!No trouble is recorded")
	})
}

func TestIncompleteFailoverIsNotReadyOnlyWhileItsPodWaits(t *testing.T) {
	for _, test := range []struct{ failover, pod, want string }{
		{`pod: "web-1" to: "n000"`, ``, "not ready yet"},
		{`pod: "web-1" to: "n000"`, `status {conditions {type: "Ready" status: 1}}`, "end not measured"},
		{`pod: "web-1" to: "n000"`, `status {phase: POD_PHASE_SUCCEEDED}`, "end not measured"},
		{`pod: "web-1" to: "n000" uid: "earlier"`, ``, "end not measured"},
		{`pod: "web-1" to: "n001"`, ``, "end not measured"},
		{`pod: "deleted"`, ``, "!still without a node"},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := newCluster(1, "x")
			f.setPod(test.pod)
			f.responses["ListFailovers"][0] = parse[musterv1.ListFailoversResponse](`failovers {namespace: "default" %s}`, test.failover)
			wantWords(t, f.start(t, Config{}), "failovers", test.want)
		})
	}
}
