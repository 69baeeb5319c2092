package cluster

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

// createPushCheck returns the path for the pings of a new check.
func createPushCheck(c *Cluster, name string, flags ...string) string {
	c.t.Helper()
	out := c.Muster(append([]string{"create", "check", name, "push://" + name}, flags...)...)
	_, path, _ := strings.Cut(strings.TrimSpace(out), "\nping path: ")
	if !strings.HasPrefix(path, "/ping/") || !strings.Contains(out, "Unknown (NoPing") {
		c.t.Fatalf("got %q", out)
	}
	return strings.Fields(path)[0]
}

// awaitCheck waits until the row of a check has all the texts.
func awaitCheck(c *Cluster, name string, texts ...string) {
	c.t.Helper()
	c.Eventually(time.Minute, fmt.Sprint(name, " is ", texts), func() bool {
		row, _ := c.Try("get", "check", name)
		return !slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(row, text) })
	})
}

// pingLikeRunitor repeats a request as runitor 1.4.1 does: three tries within 3 s for 429 and 503,
// and none after other errors. A coordinator keeps a ping for which it responds with 503, so that
// ping is not lost.
func pingLikeRunitor(t *testing.T, url, body string) {
	t.Helper()
	for try := range 3 {
		time.Sleep(time.Duration(try) * time.Second)
		response, err := (&http.Client{Timeout: 5 * time.Second}).Post(url+"?rid=1", "text/plain", strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		response.Body.Close()
		kept := try == 2 && response.StatusCode == http.StatusServiceUnavailable
		if response.StatusCode == http.StatusOK || kept {
			return
		} else if response.StatusCode != http.StatusTooManyRequests && response.StatusCode != http.StatusServiceUnavailable {
			break
		}
	}
	t.Fatal("a ping is lost")
}

func TestJobsReportToAClusterWithoutAgents(t *testing.T) {
	needProgram(t, "curl")
	needProgram(t, "borgmatic")
	needProgram(t, "openssl")
	t.Parallel()
	dir := t.TempDir()
	command := func(argv ...string) (string, error) {
		cmd := exec.Command(argv[0], argv[1:]...)
		cmd.Dir = dir
		cmd.Env = append(os.Environ(), "HOME="+dir, "NO_PROXY=*", "no_proxy=*", "CURL_CA_BUNDLE=cert.pem", "REQUESTS_CA_BUNDLE=cert.pem")
		out, err := cmd.CombinedOutput()
		return string(out), err
	}
	mustRun := func(argv ...string) string {
		t.Helper()
		out, err := command(argv...)
		if err != nil {
			t.Fatalf("%s: %v\n%s", argv, err, out)
		}
		return out
	}
	mustRun("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", "key.pem",
		"-out", "cert.pem", "-subj", "/CN=pings", "-addext", "subjectAltName=IP:127.0.0.1")
	in := &inbox{}
	webhook := httptest.NewServer(in)
	defer webhook.Close()
	c := Start(t, 0, WithCoordinator("--webhook", webhook.URL, "--ping-listen", "127.0.0.1:0",
		"--ping-tls-cert-file", filepath.Join(dir, "cert.pem"), "--ping-tls-key-file", filepath.Join(dir, "key.pem")))
	base := "https://" + c.Address("coordinator", "ping")
	awaitAlerts := func(want ...string) {
		t.Helper()
		c.Eventually(time.Minute, fmt.Sprint(want), func() bool { return slices.Equal(in.alerts("", "cron"), want) })
	}

	// Silence is an outage, and the next ping ends it.
	path := createPushCheck(c, "cron", "--period", "1h", "--grace", "1s")
	if out := mustRun("curl", "-fsS", base+path); out != "OK" {
		t.Errorf("curl got %q", out)
	}
	awaitCheck(c, "cron", " Up ")
	mustRun("curl", "-fsS", base+path+"/start")
	awaitCheck(c, "cron", " Down ", "Late")
	awaitAlerts("firing CheckDown push://cron")
	mustRun("curl", "-fsSI", base+path)
	awaitAlerts("firing CheckDown push://cron", "resolved CheckDown push://cron")

	// The check and its token come and go apart.
	c.Muster("delete", "check", "cron")
	if out, err := command("curl", "-fsS", base+path); err == nil || !strings.Contains(out, "404") {
		t.Errorf("after the deletion, curl got %q", out)
	}
	if again := createPushCheck(c, "cron", "--schedule", "30 2 * * 7", "--time-zone", "Europe/Berlin"); again != path {
		t.Error("the new check has another token")
	}
	if out, err := c.Try("create", "check", "never", "push://never", "--schedule", "0 0 30 2 *"); err == nil ||
		!strings.Contains(out+err.Error(), "--schedule") || strings.Contains(c.Muster("get", "secrets"), "never") {
		t.Errorf("a schedule that never fires: %s, %v", out, err)
	}
	if out, err := c.Try("create", "check", "zoned", "push://zoned", "--period", "1d", "--time-zone", "Europe/Berlin"); err == nil {
		t.Errorf("a zone without a schedule: %s", out)
	}
	if out, err := c.Try("create", "check", "tried", "push://tried", "--try"); err == nil {
		t.Errorf("--try: %s", out)
	}

	// The line for a crontab in the docs sends the status and the output.
	_, line, _ := strings.Cut(repoFile(t, "docs/guides/cron-jobs.md"), "\n30 2 * * * ")
	line, _, _ = strings.Cut(line, "\n")
	job := strings.NewReplacer("/usr/local/bin/backup", "sh -c 'echo disk full >&2; exit 3'", "http://127.0.0.1:7705/ping/TOKEN", base+path)
	mustRun("sh", "-c", job.Replace(line))
	awaitCheck(c, "cron", " Down ", "Exit: exit status 3: disk full")
	description := c.Muster("describe", "check/cron")
	for _, want := range []string{c.Address("coordinator", "ping"), "/ping/$(muster get secret cron-push "} {
		if !strings.Contains(description, want) {
			t.Errorf("describe lacks %q:\n%s", want, description)
		}
	}

	// borgmatic reports a failed run with its log.
	backup := createPushCheck(c, "backup")
	c.noError(os.WriteFile(filepath.Join(dir, "config.yaml"), fmt.Appendf(nil,
		"location: {source_directories: [cert.pem], repositories: [%s/missing]}\nhooks: {healthchecks: {ping_url: '%s/'}}\n",
		dir, base+backup), 0o600))
	if out, err := command("borgmatic", "--config", "config.yaml", "--verbosity", "2", "--monitoring-verbosity", "2", "create"); err == nil {
		t.Fatalf("borgmatic has found its repository:\n%s", out)
	}
	awaitCheck(c, "backup", " Down ", "Exit: the job reported a failure: ")

	seen := c.Muster("why", "check/backup") + c.Muster("get", "checks", "-o", "yaml") + c.Muster("probe", "history", "check/backup") +
		c.Muster("describe", "check/backup") + strings.Join(append(c.logged("coordinator"), in.bodies("")...), "\n")
	if strings.Contains(seen, filepath.Base(backup)) || strings.Contains(seen, filepath.Base(path)) || strings.Contains(seen, "0 of 0") {
		t.Errorf("a token or a count of nodes is in:\n%s", seen)
	}
}

func TestNoPingIsLostWhenTheLeaderDies(t *testing.T) {
	in := &inbox{}
	webhook := httptest.NewServer(in)
	t.Cleanup(webhook.Close)
	listen := []string{"--ping-listen", "127.0.0.1:0"}
	g := startLocalGroup(t, append(listen, "--webhook", webhook.URL, "--cluster-alerts=false")...)
	joinFlags := append(g.joinFlags(0, 2), listen...)
	g.launchCoordinator(1, joinFlags...)
	g.launchCoordinator(2, joinFlags...)
	leader, follower, other := g.roles()
	base := "http://" + g.Address(coordinatorName(follower), "ping")
	steady := base + createPushCheck(g.Cluster, "steady", "--period", "5s", "--grace", "5s")
	once := base + createPushCheck(g.Cluster, "once")
	pingLikeRunitor(t, steady, "")
	pingLikeRunitor(t, once+"/start", "")

	// Without a quorum, the follower can only queue the pings.
	g.kill(leader)
	g.kill(other)
	pingLikeRunitor(t, once+"/3", "no space left\n")
	g.launchCoordinator(other)
	g.useOnly(follower)
	g.awaitServing(other)
	g.await("the new leader knows of the failed run", func() bool {
		pingLikeRunitor(t, steady, "")
		r, _ := callWithin(time.Second, musterv1.NewCheckServiceClient(g.direct[other]).GetCheck, &musterv1.GetCheckRequest{Name: "once"})
		return r.GetCheck().GetStatus().GetDown() == 1
	})
	pingLikeRunitor(t, steady, "")
	if why := g.Muster("why", "check/once"); !strings.Contains(why, "exit status 3: no space left") {
		t.Errorf("got %q", why)
	}
	if alerts := in.alerts("", "steady"); len(alerts) > 0 {
		t.Errorf("got %q", alerts)
	}
	awaitCheck(g.Cluster, "steady", " Down ", "Late")
}
