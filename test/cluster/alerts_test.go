package cluster

import (
	"bytes"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/backup/snapshot"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// prometheusHost is the simulated host that runs Prometheus. It has no agent, so the failures that
// the test injects do not affect it.
const prometheusHost = "node-4"

// The test uses the Prometheus configuration and alert rules in deploy/. It only shortens their
// intervals and "for" durations.
func TestAlertsFireInPrometheus(t *testing.T) {
	Binary(t)
	testenv.Program(t, "prometheus")
	t.Parallel()
	c := Start(t, 2, OnHosts(t, 4), WithCoordinator("--snapshot-every=2s", "--snapshot-keep=2"))
	c.runOn("node-3", "sh", "-c", `mkdir "$0" && mount -t tmpfs -o size=48m,mode=755 none "$0"`, c.dataDir("node-3"))
	c.StartAgent("node-3", "--probe-history-mib=0", "--token="+strings.TrimSpace(c.Muster("token", "create")))
	p := startPrometheus(c)
	c.Apply(sleepers("web", 2) + podOn("node-2", "database", `command: [sleep, "1000000"], resources: {requests: {cpu: 500m}}`))
	p.await(`count(up == 1) == 5 and sum(muster_pods_by_state{state="Ready"}) == 3`)
	// No alert may be active. Ignore the alerts about the test machine's real disk and load, which
	// the test can't control.
	p.await(`absent(ALERTS{alertname!="MusterProbesLate"} unless ALERTS{alertname="MusterDiskAlmostFull", node!="node-3"})`)

	t.Log("a lost node, a full disk, broken workloads, failing snapshots and expiring certificates")
	expireSoon(c, filepath.Join(c.dataDir("node-1"), "identity.pem"), filepath.Join(p.dir, "muster", "cert.pem"))
	c.Process("node-1").Signal(syscall.SIGTERM)
	c.Process("node-1").Wait(t, 15*time.Second)
	c.StartAgent("node-1") // the agent reads its certificate only at start-up
	p.awaitAlerts(`CertificateExpiring node="node-1"`, "ScraperCertificateExpiring")
	c.KillMachine("node-2")
	p.awaitAlerts(`NodeLost node="node-2"`, `AgentDown node="node-2"`, `PodNotReady pod="database"`)
	c.runOn("node-3", "sh", "-c", `! cat /dev/zero >"$0/filler"`, c.dataDir("node-3"))
	c.runOn("coordinator", "mount", "--bind", "-o", "ro", c.dataDir("coordinator/snapshots"), c.dataDir("coordinator/snapshots"))
	failing := `{exec: {command: ["false"]}, periodSeconds: 1, failureThreshold: 1}`
	c.Apply(strings.Replace(sleepers("cart", 4), alwaysReady, "readinessProbe: "+failing+"\n        livenessProbe: "+failing, 1) +
		podOn("node-1", "importer", `command: ["false"]`) + podOn("node-3", "backup", `command: [sleep, "1000000"]`) +
		podOn("no-such-node", "trainer", `command: ["true"]`))
	c.Apply(strings.Replace(ledger, "      containers:", "      nodeName: no-such-node\n      containers:", 1))
	c.Apply(strings.Replace(daemonSetOf("logs"), alwaysReady, "readinessProbe: "+failing, 1) +
		jobOf("name: migrate", "activeDeadlineSeconds: 0,", "true"))
	c.Muster("create", "check", "untrusted", "https://"+c.Address("coordinator", "http")+"/", "--period=1s") // no node trusts its CA
	p.awaitAlerts(
		`DiskAlmostFull node="node-3"`, `NodeDiskPressure node="node-3"`, `PodCrashLooping pod="importer"`, `PodUnschedulable pod="trainer"`,
		`DeploymentReplicasMissing deployment="cart"`, `DeploymentUnavailable deployment="cart"`, "RestartsDeferred", "SnapshotTooOld",
		`StatefulSetReplicasMissing statefulset="ledger"`, `DaemonSetReplicasMissing daemonset="logs"`, `JobFailed job_name="migrate"`,
		`CheckDown check="untrusted"`)
	for command, want := range map[string]string{
		"status": `CrashLooping, .*Ready, .*1 Unreachable, \d Unschedulable`, "get pod database": `0/1 +Unreachable`,
		"get pod trainer": "Pending,Unschedulable",
		"why database":    "fits on no other node: .*nodeSelector", "describe node node-2": `(?s)Member: +dead.*Requested: +cpu 500m`,
	} {
		c.Eventually(30*time.Second, "muster "+command+" shows "+want, func() bool {
			return regexp.MustCompile(want).MatchString(c.Muster(strings.Fields(command)...))
		})
	}
	p.checkDashboards()

	t.Log("the coordinator loses contact with the remaining nodes, and then dies")
	c.net.CutOneWay("node-1", "coordinator")
	c.net.CutOneWay("node-3", "coordinator")
	p.awaitAlerts("FailoverFrozen", `NodeNotReady node="node-3"`)
	c.Process("coordinator").Signal(syscall.SIGKILL)
	p.awaitAlerts("CoordinatorDown")

	tested := p.fired + repoFile(t, "deploy/prometheus/muster-alerts-test.yml")
	for _, m := range regexp.MustCompile(`alert: (\w+)`).FindAllStringSubmatch(repoFile(t, "deploy/prometheus/muster-alerts.yml"), -1) {
		if !strings.Contains(tested, m[1]) || !strings.Contains(repoFile(t, "docs/reference/monitoring.md"), "### "+m[1]) {
			t.Errorf("%s needs a test and a runbook", m[1])
		}
	}
}

func podOn(node, name, container string) string {
	return fmt.Sprintf(`---
apiVersion: v1
kind: Pod
metadata: {name: %s}
spec: {nodeSelector: {kubernetes.io/hostname: %s}, containers: [{name: main, %s}]}
`, name, node, container)
}

func repoFile(t testing.TB, path string) string {
	t.Helper()
	b, err := os.ReadFile(filepath.Join(root(), path))
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

func (c *Cluster) noError(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

// tryOn runs a command on a host and returns its combined output.
func tryOn(c *Cluster, host string, argv ...string) (string, error) {
	var out bytes.Buffer
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Stdout, cmd.Stderr = &out, &out
	c.noError(c.launch(host, cmd))
	err := cmd.Wait()
	return out.String(), err
}

func (c *Cluster) runOn(host string, argv ...string) {
	c.t.Helper()
	if out, err := tryOn(c, host, argv...); err != nil {
		c.t.Fatalf("%v: %v\n%s", argv, err, out)
	}
}

// expireSoon replaces the first certificate in each PEM file with a certificate that expires in
// three days. To sign the new certificates, it reads the CA's key from a snapshot of the store.
func expireSoon(c *Cluster, paths ...string) {
	file := filepath.Join(c.Dir, "ca.snapshot")
	c.Muster("snapshot", "save", file)
	var stored struct{ Certificate, Key []byte }
	_, err := snapshot.Read(file, func(r snapshot.Record) error {
		if r.Key != "config/ca" {
			return nil
		}
		blob, err := wire.Codec{}.Decode("config", r.Value)
		c.noError(err)
		return json.Unmarshal(blob.(*spec.Blob).Data, &stored)
	})
	c.noError(err)
	ca, err := x509.ParseCertificate(stored.Certificate)
	c.noError(err)
	key, err := x509.ParsePKCS8PrivateKey(stored.Key)
	c.noError(err)
	for _, path := range paths {
		data, err := os.ReadFile(path)
		c.noError(err)
		_, from, _ := bytes.Cut(data, []byte("-----BEGIN CERTIFICATE"))
		block, _ := pem.Decode(append([]byte("-----BEGIN CERTIFICATE"), from...))
		old := pem.EncodeToMemory(block)
		cert, err := x509.ParseCertificate(block.Bytes)
		c.noError(err)
		cert.NotAfter = time.Now().Add(72 * time.Hour)
		block.Bytes, err = x509.CreateCertificate(nil, cert, ca, cert.PublicKey, key)
		c.noError(err)
		c.noError(os.WriteFile(path, bytes.Replace(data, old, pem.EncodeToMemory(block), 1), 0o600))
	}
}

// prometheus is a Prometheus server that scrapes a cluster.
type prometheus struct {
	c     *Cluster
	dir   string
	fired string // one PromQL query for each alert that the test has seen firing
}

func startPrometheus(c *Cluster) *prometheus {
	p := &prometheus{c: c, dir: filepath.Join(c.Dir, "prometheus")}
	c.Muster("config", "export", "--role", "viewer", p.dir+"/muster")
	// The one coordinator takes all three places. Prometheus must still scrape each server only
	// once.
	config := regexp.MustCompile(`COORDINATOR\d:7701`).ReplaceAllString(
		strings.ReplaceAll(repoFile(c.t, "deploy/prometheus/prometheus.yml"), "15s", "1s"), c.Address("coordinator", "http"))
	rules := regexp.MustCompile(`for: \w+`).ReplaceAllString(repoFile(c.t, "deploy/prometheus/muster-alerts.yml"), "for: 1s")
	c.noError(os.WriteFile(p.dir+"/prometheus.yml", []byte(config), 0o600))
	c.noError(os.WriteFile(p.dir+"/muster-alerts.yml", []byte(rules), 0o600))
	cmd := exec.Command("prometheus", "--config.file", p.dir+"/prometheus.yml", "--storage.tsdb.path", p.dir+"/data", "--log.level=error")
	cmd.Stderr = c.t.Output()
	c.noError(c.launch(prometheusHost, cmd))
	c.t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	c.runOn(prometheusHost, "promtool", "check", "config", "--lint-fatal", p.dir+"/prometheus.yml")
	unitTests, err := filepath.Abs(filepath.Join(root(), "deploy/prometheus/muster-alerts-test.yml"))
	c.noError(err)
	c.runOn(prometheusHost, "promtool", "test", "rules", unitTests)
	return p
}

// await waits until every query returns a time series. It combines the queries into one, because
// each request starts a promtool process.
func (p *prometheus) await(queries ...string) {
	p.c.t.Helper()
	ask := func(query string) string {
		out, _ := tryOn(p.c, prometheusHost, "promtool", "query", "instant", "http://127.0.0.1:9090", query) // out includes the error
		return out
	}
	all := "count(" + strings.Join(queries, ") and count(") + ")"
	for start := time.Now(); !strings.Contains(ask(all), " => "); time.Sleep(time.Second) {
		if time.Since(start) > time.Minute {
			for _, query := range append(queries, "up", "ALERTS") {
				p.c.t.Logf("%s:\n%s", query, ask(query))
			}
			p.c.t.Fatal("a query has no result")
		}
	}
}

// awaitAlerts waits until all the given alerts fire. Each argument is an alert name without the
// prefix "Muster". A label matcher may follow the name.
func (p *prometheus) awaitAlerts(alerts ...string) {
	p.c.t.Helper()
	var queries []string
	for _, alert := range alerts {
		name, matcher, _ := strings.Cut(alert, " ")
		queries = append(queries, fmt.Sprintf(`ALERTS{alertstate="firing", alertname="Muster%s", %s}`, name, matcher))
	}
	p.await(queries...)
	p.fired += strings.Join(queries, " ")
}

// checkDashboards checks that every query of the Grafana dashboards returns data.
func (p *prometheus) checkDashboards() {
	variables := strings.NewReplacer("$__rate_interval", "1m", "$node", ".*", "$namespace", ".*", "$check", ".*")
	var queries []string
	for _, name := range []string{"cluster", "probes", "checks"} {
		var dashboard struct {
			Panels []struct{ Targets []struct{ Expr string } }
		}
		p.c.noError(json.Unmarshal([]byte(repoFile(p.c.t, "deploy/grafana/"+name+".json")), &dashboard))
		for _, panel := range dashboard.Panels {
			for _, target := range panel.Targets {
				queries = append(queries, variables.Replace(target.Expr))
			}
		}
	}
	p.await(queries...)
}
