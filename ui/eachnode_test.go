package ui

import (
	"strings"
	"testing"
	"testing/synctest"

	"google.golang.org/protobuf/proto"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/scalein"
)

func TestEachPairHasItsOwnViewAndThePublicPageNamesNoNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newCluster(0, "")
		f.responses["WatchChecks"] = []proto.Message{parse[musterv1.WatchChecksResponse](`type: 1 check {meta {namespace: "default" name: "disk"}
			spec {targets: "exec://localhost" from {each_node: true}} status {verdict: CHECK_VERDICT_DOWN node: "secret-1"}}`)}
		for _, node := range []string{"secret-1", "secret-2"} {
			f.responses["WatchCheckTargets"] = append(f.responses["WatchCheckTargets"], parse[musterv1.WatchCheckTargetsResponse](
				`type: 1 target {namespace: "default" check: "disk" target: "exec://localhost" node: %q verdict: CHECK_VERDICT_DOWN}`, node))
		}
		f.responses["ListOutages"] = []proto.Message{parse[musterv1.ListOutagesResponse](
			`outages {namespace: "default" check: "disk" target: "exec://localhost" node: "secret-2"}`)}
		s := f.start(t, Config{})
		for view, want := range map[string]int{"": 2, "checks": 2, "target?name=disk": 2, "target?name=disk&node=secret-2": 1, "outages": 1} {
			body := get(s, view).Body.String()
			if !strings.Contains(body, "on secret-2") || strings.Contains(body, "on secret-1") != (want == 2) {
				t.Errorf("%q must show %d pairs:\n%s", view, want, body)
			}
		}
		s = f.start(t, Config{Public: true})
		for _, view := range []string{"", "status.json", "feed.atom", "badge/disk.svg"} {
			if body := get(s, view).Body.String(); strings.Contains(body, "secret") || !strings.Contains(body, "disk") {
				t.Errorf("%q:\n%s", view, body)
			}
		}
	})
}

func TestOnlyACleanScaleInLeavesThePageWell(t *testing.T) {
	for _, c := range []struct{ info, cause, owner, want string }{
		{"ephemeral: true shutting_down: true", scalein.Cause, "DaemonSet", "Nothing is wrong"},
		{"ephemeral: true shutting_down: true", scalein.Cause, "Deployment", "1 pod is not ready"},
		{"ephemeral: true", "", "DaemonSet", "1 node is lost"},
		{"shutting_down: true", "", "DaemonSet", "1 node is lost"},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := newCluster(0, "")
			f.responses["WatchNodes"] = []proto.Message{parse[musterv1.WatchNodesResponse](`type: 1 node {meta {name: "m2"} info {%s}
				status {verdict: NODE_VERDICT_LOST cause: %q troubles {verdict: NODE_VERDICT_LOST cause: "has not answered"}}}`, c.info, c.cause)}
			f.responses["WatchPods"] = []proto.Message{parse[musterv1.WatchPodsResponse](`type: 1 pod {meta {name: "p" owner {kind: %q}}
				node: "m2" status {phase: POD_PHASE_RUNNING conditions {type: "Ready" reason: "NodeUnreachable"}}}`, c.owner)}
			f.responses["WatchCheckTargets"] = []proto.Message{parse[musterv1.WatchCheckTargetsResponse](`type: 1 target {check: "disk"
				node: "m2" verdict: CHECK_VERDICT_UNKNOWN reason: CHECK_REASON_NO_NODES message: "its ephemeral node is gone"}`)}
			body := get(f.start(t, Config{}), "").Body.String()
			if !strings.Contains(body, c.want) || strings.Contains(body, "has not answered") != strings.Contains(c.want, "lost") {
				t.Errorf("%+v:\n%s", c, body)
			}
		})
	}
}
