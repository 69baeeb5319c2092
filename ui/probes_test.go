package ui

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

// setPod makes web-1, a pod of deployment/web with these fields, the cluster's only pod.
func (f *fakeCluster) setPod(fields string) {
	f.responses["WatchPods"] = []proto.Message{parse[musterv1.WatchPodsResponse](
		`type: 1 pod {meta {namespace: "default" name: "web-1" owner {kind: "Deployment" name: "web"}} node: "n000" %s}`, fields)}
}

func TestPodShowsWhatEachProbeAsksAndItsLastFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newCluster(1, "x")
		f.setPod(`spec {containers {name: "main" image: "shop:1.2" env {name: "KEY" value: "hunter2"}
			liveness {exec {command: ["ping", "$(KEY)"]}}
			readiness {http_get {port {number: 8080} path: "/ready" headers {name: "Authorization" value: "hunter2"}}}}}`)
		const readiness, failed = `container: "main" kind: PROBE_KIND_READINESS`, `outcome: PROBE_OUTCOME_FAILURE`
		f.responses["ListProbes"][0] = parse[musterv1.ListProbesResponse](`probes [{%s}, {container: "main" kind: 1}]`, readiness)
		f.responses["ListVerdictChanges"] = []proto.Message{parse[musterv1.ListVerdictChangesResponse](`changes [
			{%[1]s cause {%[2]s time %[3]s output: "503" answer: "<b>no redis"}},
			{%[1]s cause {outcome: PROBE_OUTCOME_SUCCESS time %[4]s output: "elsewhere"}},
			{container: "other" kind: PROBE_KIND_READINESS cause {%[2]s time %[4]s output: "elsewhere"}},
			{container: "main" kind: PROBE_KIND_STARTUP cause {%[2]s time %[4]s output: "elsewhere"}}]`,
			readiness, failed, ago(8*time.Hour), ago(time.Hour))}
		s := f.start(t, Config{})
		wantWords(t, s, "pod?name=web-1", "Image shop:1.2", "HTTP GET :8080/ready Headers: Authorization", "exec ping '$(KEY)'",
			"Last failure at 1999-12-31 16:00:00 UTC : 503 <b>no redis", "!hunter2", "!elsewhere", "!before the restart")

		recent := parse[musterv1.ListProbeResultsResponse](`results {%s %s time %s output: "500" answer: "no disk"}`, readiness, failed, ago(0))
		f.change(func() { f.responses["ListProbeResults"] = []proto.Message{recent} })
		time.Sleep(2 * refreshInterval)
		wantWords(t, s, "pod?name=web-1", "500 no disk", "!no redis")
	})
}

func TestPodShowsTheLastOutputOfTheContainerThatWasRestarted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newCluster(1, "x")
		f.setPod(`spec {containers [{name: "proxy"}, {name: "main"}]} status {containers [{name: "proxy" ready: true},
			{name: "main" ready: true last {terminated {exit_code: 137 reason: "OOMKilled" finished_at ` + ago(time.Hour) + `}}}]}`)
		handle(f, "ReadPodLogs", func(_ context.Context, r *musterv1.ReadPodLogsRequest, send func(any) error) {
			send(parse[musterv1.ReadPodLogsResponse](`data: "%s, previous %t"`, r.GetContainer(), r.GetPrevious()))
		})
		s := f.start(t, Config{})
		wantWords(t, s, "pod?name=web-1", "exit code 137 (OOMKilled). main, previous true", "main, previous false")
		wantWords(t, s, "pod?name=web-1&container=proxy", "!before the restart", "proxy, previous false")
	})
}

func TestUnreachablePodIsAsOldAsTheVerdictOfItsNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newCluster(1, "x")
		f.setPod(`status {conditions {type: "Ready" status: 2 reason: "NodeUnreachable" transition_time ` + ago(time.Hour) + `}}`)
		f.responses["WatchNodes"][0] = parse[musterv1.WatchNodesResponse](
			`type: 1 node {meta {name: "n000"} status {verdict: NODE_VERDICT_LOST since %s}}`, ago(time.Minute))
		wantWords(t, f.start(t, Config{}), "", "Lost since 1999-12-31 23:59", "Unreachable since 1999-12-31 23:59")
	})
}
