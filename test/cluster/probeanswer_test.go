package cluster

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/telemetry/collectortest"
)

// answerMark is in the bodies that must reach only the callers of the API.
const answerMark = "hunter2"

// failingProbe starts a server at a node's address, and returns a probe of it for a pod with
// hostNetwork. Each response has another body.
func (c *Cluster) failingProbe(node string) string {
	l, err := net.Listen("tcp", net.JoinHostPort(c.host(node), "0"))
	c.noError(err)
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, fmt.Sprint(answerMark, " ", time.Now().UnixNano()), http.StatusServiceUnavailable)
	})}
	go func() { _ = server.Serve(l) }()
	c.t.Cleanup(func() { server.Close() })
	return fmt.Sprintf("{periodSeconds: 1, timeoutSeconds: 30, failureThreshold: 1, httpGet: {port: %d}}", l.Addr().(*net.TCPAddr).Port)
}

func TestAnswerOfAProbeReachesOnlyCallersOfTheAPI(t *testing.T) {
	t.Parallel()
	var in inbox
	receiver := httptest.NewServer(&in)
	t.Cleanup(receiver.Close)
	collector := collectortest.New(t)
	wasExported := collector.Watch(answerMark)
	c := Start(t, 1, WithCoordinator("--webhook", receiver.URL+"/hook", "--log-level=debug"),
		WithEnv("OTEL_EXPORTER_OTLP_ENDPOINT="+collector.HTTP, "OTEL_METRIC_EXPORT_INTERVAL=500", "OTEL_BLRP_SCHEDULE_DELAY=100"))
	c.StartAgent("node-2", "--trust-pod-ports", "--log-level=debug")
	const sleep = `command: [sleep, "9999"]`
	probe := c.failingProbe("node-2")
	c.Apply(fastPod("shared", sleep+", readinessProbe: "+c.failingProbe("node-1"), "hostNetwork: true", "nodeName: node-1") +
		fastPod("unready", sleep+", readinessProbe: "+probe, "hostNetwork: true", "nodeName: node-2"))
	c.Apply(fmt.Sprintf(`{apiVersion: batch/v1, kind: Job, metadata: {name: killed}, spec: {backoffLimit: 0, template: {
  metadata: {labels: {app: killed}},
  spec: {hostNetwork: true, nodeName: node-2, restartPolicy: Never, containers: [{name: main, %s, livenessProbe: %s}]}}}}`, sleep, probe))
	alerts := func() string { return strings.Join(in.bodies("hook"), "\n") }
	c.Eventually(time.Minute, "an alert quotes the probe", func() bool { return strings.Contains(alerts(), "statuscode: 503") })

	killed := strings.TrimPrefix(strings.TrimSpace(c.Muster("get", "pods", "-l", "app=killed", "-o", "name")), "pod/")
	for _, command := range []string{"describe pod", "probe history", "probe history --changes", "why"} {
		for pod, want := range map[string]bool{"unready": true, killed: true, "shared": false} {
			var out string
			c.Eventually(time.Minute, fmt.Sprintf("%s %s shows the failure, with the answer: %v", command, pod, want), func() bool {
				out = c.Muster(append(strings.Fields(command), pod)...)
				return strings.Contains(out, "statuscode: 503") && strings.Contains(out, "503: "+answerMark) == want
			})
			t.Log(out)
		}
	}
	for _, name := range []string{"muster.probe.verdict", "muster.probe.duration", "muster.probe.failures"} {
		c.Eventually(time.Minute, "the collector has "+name, func() bool { return collector.Metric(name) != nil })
	}
	if wasExported() {
		t.Error("the answer has reached the collector")
	}
	resp, err := http.Get(c.startPage("public", "--public", "-l", "app=killed"))
	c.noError(err)
	defer resp.Body.Close()
	page, err := io.ReadAll(resp.Body)
	c.noError(err)
	for place, text := range map[string]string{
		"the receiver":    alerts(),
		"the public page": string(page),
		"an event":        c.Muster("get", "events", "-o", "json"),
		"a pod's status":  c.Muster("get", "pods", "-o", "json"),
		"a log":           fmt.Sprint(c.logged("coordinator", answerMark), c.logged("node-2", answerMark)),
	} {
		if strings.Contains(text, answerMark) {
			t.Errorf("the answer has reached %s: %s", place, text)
		}
	}
}
