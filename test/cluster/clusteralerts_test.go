package cluster

import (
	"encoding/json"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

func TestBrokenPodsAndNodesReachAReceiverAndPlannedWorkDoesNot(t *testing.T) {
	t.Parallel()
	var in inbox
	server := httptest.NewServer(&in)
	t.Cleanup(server.Close)
	c := Start(t, 4, WithCoordinator("--webhook", server.URL+"/hook"))
	c.Apply(sleepers("web", 4))
	c.Muster("rollout", "status", "deployment/web")
	c.Muster("drain", "node-4")
	c.Muster("rollout", "restart", "deployment/web")
	c.Muster("rollout", "status", "deployment/web")
	c.KillMachine("node-4")
	c.Apply(`{apiVersion: v1, kind: Pod, metadata: {name: db},
  spec: {nodeName: node-3, containers: [{name: main, command: [sleep, "9999"]}]}}`)
	c.Muster("wait", "pod/db", "--for=condition=Ready")
	c.Muster("cordon", "node-3")
	c.Apply(strings.Replace(sleepers("crash", 2), `[sleep, "1000000"]`, `[sh, -c, "exit 7"]`, 1))
	c.Apply(`{apiVersion: batch/v1, kind: Job, metadata: {name: once}, spec: {backoffLimit: 0,
  template: {spec: {restartPolicy: Never, containers: [{name: main, command: [sh, -c, "exit 9"]}]}}}}`)
	c.KillMachine("node-3")

	var got []string
	c.Eventually(3*time.Minute, "three alerts arrive", func() bool {
		got = nil
		for _, body := range in.bodies("hook") {
			var message struct {
				Alerts []struct{ Labels, Annotations map[string]string }
			}
			c.noError(json.Unmarshal([]byte(body), &message))
			for _, a := range message.Alerts {
				got = append(got, a.Labels["alertname"]+" "+a.Annotations["summary"]+": "+a.Annotations["description"])
			}
		}
		return len(got) >= 3
	})
	slices.Sort(got)
	text := strings.Join(got, "\n")
	t.Log(text)
	want := `^JobFailed job/once .*code 9.*\nNodeLost Node node-3 .*moved to node-.*db waits.*\nPodCrashLooping deployment/crash .*code 7.*$`
	if !regexp.MustCompile(want).MatchString(text) {
		t.Errorf("want %s", want)
	}
}
