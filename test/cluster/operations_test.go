package cluster

import (
	"crypto/tls"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/telemetry/collectortest"
)

var (
	metricInText = regexp.MustCompile("`((?:muster|prober|process|go)_[a-z_]+)`")
	metricServed = regexp.MustCompile(`(?m)^# TYPE ([a-z_]+) `)
)

// scrape returns a server's metrics. The server must run with --metrics-auth=none.
func (c *Cluster) scrape(name string) string {
	c.t.Helper()
	return c.scrapePath(name, "/metrics")
}

// scrapePath returns the body of a path. With values for the header Accept, the metrics must parse.
func (c *Cluster) scrapePath(name, path string, accept ...string) string {
	c.t.Helper()
	transport := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}} //nolint:gosec // on loopback
	defer transport.CloseIdleConnections()
	req, err := http.NewRequest(http.MethodGet, "https://"+c.Address(name, "http")+path, nil)
	c.noError(err)
	req.Header["Accept"] = accept
	resp, err := (&http.Client{Transport: transport, Timeout: 5 * time.Second}).Do(req)
	if err != nil {
		c.t.Fatal(err)
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode != http.StatusOK {
		c.t.Fatalf("metrics of %s: %v %s", name, err, resp.Status)
	}
	if len(accept) > 0 {
		c.noError(collectortest.Decode(resp.Header, strings.NewReader(string(b))))
	}
	return string(b)
}

func TestDocsListExactlyTheServedMetrics(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile(filepath.Join(root(), "docs/reference/monitoring.md"))
	if err != nil {
		t.Fatal(err)
	}
	named := map[string]bool{}
	for _, m := range metricInText.FindAllStringSubmatch(string(page), -1) {
		named[m[1]] = true
	}
	if len(named) < 20 {
		t.Fatalf("the page names %d metrics, %v: is it read?", len(named), slices.Sorted(maps.Keys(named)))
	}

	collector := collectortest.New(t)
	c := Start(t, 2, WithCoordinator("--snapshot-every=1h"), WithEnv(
		"MUSTER_COORDINATOR_METRICS_AUTH=none", "MUSTER_AGENT_METRICS_AUTH=none", "MUSTER_AGENT_CHECK_ALLOW=127.0.0.1",
		"OTEL_EXPORTER_OTLP_PROTOCOL=grpc", "OTEL_EXPORTER_OTLP_ENDPOINT="+collector.GRPC, "OTEL_METRIC_EXPORT_INTERVAL=500",
	))
	c.Apply(sleepers("web", 2))
	c.Eventually(30*time.Second, "the pods are ready", func() bool { return c.running("app=web", 2) })
	c.Apply(podOn("node-1", "crashing", `command: ["false"]`))
	c.Apply(`apiVersion: apps/v1
kind: Deployment
metadata: {name: stuck}
spec:
  progressDeadlineSeconds: 1
  selector: {matchLabels: {app: stuck}}
  template:
    metadata: {labels: {app: stuck}}
    spec:
      nodeSelector: {kubernetes.io/hostname: node-1}
      terminationGracePeriodSeconds: 1
      containers:
      - {name: main, command: [sleep, "3600"], readinessProbe: {periodSeconds: 1, exec: {command: [no-such-command]}}}
`)
	c.Apply(strings.Replace(ledger, "\nspec:\n", "\nspec:\n  replicas: 0\n", 1))
	noNodes := strings.Replace(daemonSetOf("logs"), "      containers:", "      nodeName: none\n      containers:", 1)
	c.Apply(noNodes + cronJobOf("yearly", `schedule: "@yearly",`) +
		jobOf("name: late", "activeDeadlineSeconds: 0,", "true") + jobOf("name: waiting", "suspend: true,", "true"))
	// A check without a receiver is an entry of muster_problems.
	c.Apply(checkManifest("self", quickly, "tcp://"+c.Address("coordinator", "http")))
	c.KillMachine("node-2")
	// This metric appears only if the scraper has a client certificate, which this test does not
	// use. TestAlertsFireInPrometheus checks the metric.
	served := map[string]bool{"muster_scraper_certificate_not_after_timestamp_seconds": true}
	var missing []string
	defer func() {
		if len(missing) > 0 {
			t.Errorf("named by docs/reference/monitoring.md and not served: %v", missing)
		}
	}()
	// Poll, because the failover histograms appear only after the first failover.
	c.Eventually(30*time.Second, "what the page names is served", func() bool {
		for _, name := range []string{"coordinator", "node-1"} {
			for _, m := range metricServed.FindAllStringSubmatch(c.scrape(name), -1) {
				served[m[1]] = true
			}
		}
		missing = nil
		for name := range named {
			if !served[name] {
				missing = append(missing, name)
			}
		}
		return len(missing) == 0
	})
	c.Eventually(30*time.Second, "both kinds of server export their logs", func() bool {
		return collector.Log("snapshot saved")["service.name"] == "muster-coordinator" &&
			collector.Log("joined")["service.name"] == "muster-agent"
	})
	c.requireTableOfExporters(collector, "coordinator", "node-1")
	for name := range served {
		if (strings.HasPrefix(name, "muster_") || strings.HasPrefix(name, "prober_")) && !named[name] {
			t.Errorf("%s is served, and docs/reference/monitoring.md does not say what it is for", name)
		}
	}
	for server, lines := range map[string][]string{
		"coordinator": {
			"muster_failover_frozen 0", `muster_nodes{verdict="Ready"} 1`, `muster_nodes{verdict="Lost"} 1`, `muster_pods{phase="Running"} 4`,
		},
		"node-1": {"muster_session_up 1"},
	} {
		got := c.scrape(server)
		for _, line := range lines {
			if !strings.Contains(got, line) {
				t.Errorf("%s does not show %s", server, line)
			}
		}
		until := regexp.MustCompile(`muster_certificate_not_after_timestamp_seconds ([0-9.e+]+)`).FindStringSubmatch(got)
		seconds := 0.0
		if until != nil {
			_, _ = fmt.Sscan(until[1], &seconds)
		}
		if days := time.Until(time.Unix(int64(seconds), 0)).Hours() / 24; days < 29 || days > 91 {
			t.Errorf("the certificate of %s ends in %.0f days (%v)", server, days, until)
		}
	}
}

func TestViewerCanMonitorButNotReadSecretsOrWrite(t *testing.T) {
	t.Parallel()
	c := Start(t, 1)
	token := func(flags ...string) string {
		return strings.TrimSpace(c.Muster(append([]string{"token", "create"}, flags...)...))
	}
	mustOpenOnly := func(bearer string, servers ...string) {
		t.Helper()
		cfg := &tls.Config{InsecureSkipVerify: true} //nolint:gosec // on loopback
		for _, server := range []string{"coordinator", "node-1"} {
			_, err := getHTTPS(cfg, "https://"+c.Address(server, "http")+"/metrics", bearer)
			if slices.Contains(servers, server) {
				c.noError(err)
			} else if !regexp.MustCompile(`^401 .*muster token create --api`).MatchString(fmt.Sprint(err)) {
				t.Errorf("%s: got %v, want a refusal that names the command", server, err)
			}
		}
	}
	mustOpenOnly(token("--api", "--name", "prom", "--role", "viewer"), "coordinator", "node-1")
	admin := token("--api", "--name", "root", "--role", "admin")
	mustOpenOnly(admin, "coordinator")
	c.Muster("token", "revoke", strings.TrimSpace(c.Muster("token", "list", "-o", `jsonpath={.items[?(@.role=="admin")].id}`)))
	mustOpenOnly(admin)
	mustOpenOnly(token("--role", "viewer"))
	mustOpenOnly(token("--role", "node"))
	mustOpenOnly("invalid")

	dir := t.TempDir()
	c.Muster("config", "export", "--role", "viewer", dir)
	read := func(name string) string {
		b, err := os.ReadFile(filepath.Join(dir, name+".pem"))
		c.noError(err)
		return string(b)
	}
	config := &clientconfig.Config{CurrentContext: "viewer"}
	config.Set(clientconfig.Context{Name: "viewer", Server: c.join, CA: read("ca"), Certificate: read("cert"), Key: read("key")})
	c.noError(config.Save(dir + "/config"))
	c.Muster("get", "nodes", "--config", dir+"/config")
	for _, command := range []string{"get secrets", "cordon node-1", "token create", "snapshot save " + dir + "/snapshot"} {
		_, err := c.Try(append(strings.Fields(command), "--config", dir+"/config")...)
		if err == nil || !strings.Contains(err.Error(), "viewer") {
			t.Errorf("%s: got %v, want an error that names the role", command, err)
		}
	}
}
