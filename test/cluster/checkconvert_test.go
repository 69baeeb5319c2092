package cluster

import (
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

// The configurations in testdata are rebuilt from public ones. The nodes have no IPv6 route.
func TestOnHostsChecksThatAreConvertedFromOtherTools(t *testing.T) {
	w := startWorld(t, worldConfig{
		nodes: 3,
		names: `192.0.2.1 router.example.test
192.0.2.10 nas.example.test
2001:db8::10 nas.example.test
192.0.2.53 ns.example.test
192.0.2.80 maps.example.test
`,
		locations: `
			location = / {
				if ($host = nas.example.test) { return 302 /nowhere; }
				return 200 '<html>\n<title>Example Maps</title>\n</html>';
			}
			location = /planet.pmtiles { }
			location = /tiles.json { }
			location = /search { return 200 '{"features": [{"properties": {"name": "$arg_q"}}]}'; }
			location = /login { return 401; }
			location = /nowhere { return 404; }`,
	})
	w.run(t, "the Gatus file of a map server", testGatusFile)
	w.run(t, "the blackbox modules of a home network", testBlackboxModules)
}

// applyConverted runs "muster convert" and applies its output. Outside "make soak", it shortens the
// periods.
func applyConverted(w *world, from string, files ...string) (status int, stderr string) {
	args := []string{"convert", "--from", from}
	for _, file := range files {
		path, err := filepath.Abs(filepath.Join("testdata", file)) // a simulated host has another working directory
		w.noError(err)
		args = append(args, path)
	}
	status, manifest, stderr := w.runWithStatus("", args...)
	if !soak(w.t) {
		manifest = regexp.MustCompile(`(?m)^  (period|timeout)Seconds: \d+\n`).ReplaceAllString(manifest, "")
		manifest = strings.ReplaceAll(manifest, "\nspec:\n", "\nspec:\n  periodSeconds: 4\n")
	}
	w.Apply(manifest)
	return status, stderr
}

func mustHaveTargets(w *world, want ...string) {
	w.t.Helper()
	var got []string
	for _, g := range w.targets(nil) {
		got = append(got, g.GetTarget())
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		w.t.Errorf("the targets are %q, want %q", got, want)
	}
}

func testGatusFile(t *testing.T, w *world) {
	const site = "https://maps.example.test/"
	w.certify("maps.example.test", 15*day)
	w.write("tiles.json", `{"minzoom": 0, "maxzoom": 14}`)
	w.noError(os.Truncate(w.write("planet.pmtiles", ""), 60e9)) // a sparse file
	status, stderr := applyConverted(w, "gatus", "gatus.yaml")
	defer w.Muster("delete", "checks", "--all")
	problems := lines(stderr, "")
	if status != 1 || len(problems) != 2 || !strings.Contains(problems[0], "left out") || !strings.Contains(problems[1], "DOMAIN_EXPIRATION") {
		t.Errorf("convert exits with %d, want 1 and only the domain's expiry:\n%s", status, stderr)
	}
	mustHaveTargets(w, "dns://ns.example.test", site, site+"planet.pmtiles", site+"search?q=Berlin", site+"tiles.json")
	w.awaitState("Up 3/3")
	w.mustPrint("get checks -l group=DNS", "dns-address")

	t.Log("the conditions can fail")
	w.write("tiles.json", `{"minzoom": 0, "maxzoom": 140}`)
	w.certify("maps.example.test", 13*day)
	want := map[string]string{site: "Warning CertificateExpires 3/3", site + "tiles.json": "Down Content 0/3"}
	w.await(w.patience(), "a wrong field is Down, and a certificate with less than 336 h gives a warning", func() bool {
		return !slices.ContainsFunc(w.targets(nil), func(g *musterv1.CheckTarget) bool {
			return !strings.HasPrefix(stateOf(g), want[g.GetTarget()])
		})
	})
}

// Source: also prometheus/blackbox_exporter#567.
func testBlackboxModules(t *testing.T, w *world) {
	const ssh = "tcp://nas.example.test:22"
	needProgram(t, "prometheus")
	sshd := w.listen(internet, "192.0.2.10:22")
	go func() {
		for conn, err := sshd.Accept(); err == nil; conn, err = sshd.Accept() {
			_, _ = io.WriteString(conn, "SSH-2.0-OpenSSH_9.2p1\r\n") // a failure fails the check
			conn.Close()
		}
	}()
	w.startAlertmanager(t)
	w.Muster("config", "export", "--role", "viewer", w.files+"/viewer")
	w.write("rules.yml",
		`groups: [{name: home, rules: [{alert: ProbeFailed, expr: 'probe_success{group="home", exported_node="nas"} == 0'}]}]`)
	w.daemon("coordinator", "prometheus", "--storage.tsdb.path", w.files+"/prometheus", "--config.file", w.write("prometheus.yml", `
global: {scrape_interval: `+pick(t, "2s", "15s")+`, evaluation_interval: `+pick(t, "1s", "15s")+`}
rule_files: [rules.yml]
alerting: {alertmanagers: [{static_configs: [{targets: ["`+strings.TrimPrefix(alertmanagerURL, "http://")+`"]}]}]}
scrape_configs:
  - job_name: checks
    scheme: https
    metrics_path: /metrics/checks
    honor_labels: true
    tls_config: {ca_file: viewer/ca.pem, cert_file: viewer/cert.pem, key_file: viewer/key.pem}
    static_configs: [{targets: ["`+w.Address("coordinator", "http")+`"]}]`))

	if status, stderr := applyConverted(w, "blackbox", "blackbox.yaml", "prometheus.yaml"); status != 0 {
		t.Errorf("convert exits with %d:\n%s", status, stderr)
	}
	mustHaveTargets(w, "dns://ns.example.test", "http://nas.example.test/", "http://router.example.test/login",
		"icmp://nas.example.test", "icmp://router.example.test", ssh)
	w.awaitState("Up 3/3")
	const query = `count(probe_success == 1) == 6 and count(probe_http_status_code{instance="http://nas.example.test/"} == 302)`
	w.await(w.patience(), "Prometheus has all targets", func() bool {
		w.Throughout(time.Second, "Alertmanager sends nothing", func() bool { return len(w.inbox.bodies("alertmanager")) == 0 })
		out, _ := tryOn(w.Cluster, "coordinator", "curl", "-s", "--noproxy", "*", "--data-urlencode", "query="+query,
			"127.0.0.1:9090/api/v1/query")
		return strings.Contains(out, `"value"`)
	})
	w.noError(sshd.Close())
	w.mustBeNotified("alertmanager", "", "firing ProbeFailed "+ssh)
}
