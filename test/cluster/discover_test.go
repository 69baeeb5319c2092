package cluster

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

// storedCheck has the fields of a check that the tests of discovery use.
type storedCheck struct {
	Metadata struct {
		Name, UID           string
		Labels, Annotations map[string]string
	}
	Spec struct{ Targets []string }
}

func storedChecks(c *Cluster) []storedCheck {
	var list struct{ Items []storedCheck }
	c.noError(c.JSON(&list, "get", "checks"))
	return list.Items
}

// allTargets returns the sorted targets of all checks.
func allTargets(c *Cluster) string {
	var targets []string
	for _, check := range storedChecks(c) {
		targets = append(targets, check.Spec.Targets...)
	}
	slices.Sort(targets)
	return strings.Join(targets, " ")
}

func writeFile(c *Cluster, name, text string) string {
	path := filepath.Join(c.Dir, name)
	c.noError(os.WriteFile(path+".new", []byte(text), 0o600))
	c.noError(os.Rename(path+".new", path))
	return path
}

// editorConfig returns a new client config with the role editor.
func editorConfig(c *Cluster, user string) string {
	c.Muster("config", "export", "--role", "editor", "--user", user, filepath.Join(c.Dir, user))
	return filepath.Join(c.Dir, user, "client.yaml")
}

// startDiscovery runs "muster discover" on the coordinator's host, with a round each 200 ms. It
// returns a function that reads its log.
func startDiscovery(c *Cluster, config string, args ...string) (log func() string) {
	c.hostOf["discover"] = "coordinator"
	p := c.start("discover", slices.Concat([]string{"discover"}, args, []string{"--interval=200ms", "--config", config})...)
	c.t.Cleanup(func() { _ = p.Signal(syscall.SIGKILL) })
	return func() string {
		text, _ := os.ReadFile(p.Log)
		return string(text)
	}
}

func TestDiscoverGivesTheTargetsOfPromtoolAndSurvivesBrokenFiles(t *testing.T) {
	t.Parallel()
	Binary(t)
	needProgram(t, "promtool")
	c := Start(t, 0)
	const whole = "- targets:\n  - a.test:1\n  - a.test:1\n  - 127.0.0.1:1\n  labels: {rack: 7}\n- {}\n- targets: ['[::1]:2']\n"
	files := []string{writeFile(c, "a.yml", whole), writeFile(c, "b.json", `[{"targets": ["b.test:3"], "labels": {"rack": "7"}}]`)}
	config := writeFile(c, "prometheus.yaml", `scrape_configs: [{job_name: j, file_sd_configs: [{files: [a.yml, b.json]}]}]`)
	once := append([]string{"discover", "file", "--name", "hosts", "--once"}, files...)
	c.Muster(once...)
	var want []string
	c.Eventually(time.Minute, "promtool has read both files", func() bool { // It prints what it has found when its time ends.
		out, err := exec.Command("promtool", "check", "service-discovery", "--timeout=1s", config, "j").Output()
		c.noError(err)
		var found []struct{ Labels map[string]string }
		c.noError(json.Unmarshal(out, &found))
		want = nil
		for _, target := range found {
			want = append(want, "tcp://"+target.Labels["__address__"])
		}
		slices.Sort(want)
		want = slices.Compact(want)
		return len(want) == 4
	})
	before := storedChecks(c)
	if got := allTargets(c); got != strings.Join(want, " ") || len(before) != 2 {
		t.Fatalf("got %s in %d checks, want %s in 2", got, len(before), want)
	}
	// Each run is a new process, so it has no earlier list in memory.
	for text, fails := range map[string]bool{"": true, "# comment\n": true, "- targets: [a.te": true, "[]": false, "- targets:": false} {
		writeFile(c, "a.yml", text)
		if _, err := c.Try(once...); (err != nil) != fails || fmt.Sprint(storedChecks(c)) != fmt.Sprint(before) {
			t.Errorf("with %q: got %v and %v", text, err, storedChecks(c))
		}
	}
	writeFile(c, "a.yml", "[]")
	c.Muster(append(once, "--allow-empty", "--dry-run")...)
	if got := storedChecks(c); len(got) != len(before) {
		t.Errorf("after a dry run: got %v", got)
	}
	c.Muster(append(once, "--allow-empty")...)
	if got := allTargets(c); got != "tcp://b.test:3" {
		t.Errorf("with --allow-empty: got %s", got)
	}
}

// A round reads the cluster before its source. So the source's handler can change the cluster in
// the middle of a round.
func TestDiscoverSparesTheChangesOfOthers(t *testing.T) {
	t.Parallel()
	c := Start(t, 0)
	var answer atomic.Pointer[func() string]
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprint(w, (*answer.Load())())
	}))
	defer server.Close()
	round := func(target, wantErr, wantTargets string, during func()) {
		t.Helper()
		answer.Store(new(func() string {
			during()
			return `[{"targets": ["` + target + `"]}]`
		}))
		_, err := c.Try("discover", "http", server.URL, "--name", "s", "--once")
		if c.Process("coordinator").exited() {
			c.StartCoordinator()
		}
		if got := allTargets(c); got != wantTargets || (err == nil) != (wantErr == "") || !strings.Contains(fmt.Sprint(err), wantErr) {
			t.Fatalf("%s: got %s and %v, want %s and %q", target, got, err, wantTargets, wantErr)
		}
	}
	run := func(args ...string) func() { return func() { c.Try(args...) } }
	round("a:1", "", "tcp://a:1", func() {})
	check := "check/" + storedChecks(c)[0].Metadata.Name

	round("a:2", "another client", "tcp://a:1", run("pause", check, "--for=1h", "--reason=move"))
	round("a:2", "", "tcp://a:2", func() {})
	if got := storedChecks(c)[0].Metadata.Annotations; got["muster.dev/pause-reason"] != "move" || got["muster.dev/pause-until"] == "" {
		t.Errorf("the pause is lost: %v", got)
	}
	adopt, giveBack := run("label", check, "muster.dev/source-"), run("label", check, "muster.dev/source=s")
	round("a:3", "another client", "tcp://a:2", adopt)
	round("a:3", "lacks the label", "tcp://a:2", func() {})
	giveBack()
	round("icmp://a", "another client", "icmp://a tcp://a:2", adopt)
	giveBack()

	// The error's text depends on whether the client has noticed the closed connection, but it
	// always names the address.
	round("a:4", c.Address("coordinator", "listen"), "icmp://a tcp://a:2", func() {
		_ = c.Process("coordinator").Signal(syscall.SIGKILL)
		<-c.Process("coordinator").done
	})
	round("a:4", "", "tcp://a:4", func() {})
}

// manyHosts returns a list with n sets of labels.
func manyHosts(c *Cluster, n int) string {
	var list strings.Builder
	for i := range n {
		fmt.Fprintf(&list, "- {targets: [\"h%d.test:80\"], labels: {host: h%[1]d}}\n", i)
	}
	return writeFile(c, "hosts.yml", list.String())
}

func TestDiscoverWritesNothingInAnIdleRoundAndTakesARenewedConfig(t *testing.T) {
	t.Parallel()
	c := Start(t, 0)
	var beats atomic.Int64
	heartbeat := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { beats.Add(1) }))
	defer heartbeat.Close()
	awaitRounds := func(n int64) {
		n += beats.Load()
		c.Eventually(3*time.Minute, "more rounds have ended", func() bool { return beats.Load() >= n })
	}
	revision := func() int64 {
		var status struct{ Revision int64 }
		c.noError(c.JSON(&status, "status"))
		return status.Revision
	}
	n, config := pick(t, 200, 5000), editorConfig(c, "old")
	template := writeFile(c, "template.yaml", "{apiVersion: muster.dev/v1, kind: Check, spec: {periodSeconds: 2, tcp: {}, from: {}}}")
	log := startDiscovery(c, config, "file", manyHosts(c, n), "--name=s", "--heartbeat", heartbeat.URL, "--template", template)
	awaitRounds(1)
	c.Muster("pause", "-l", "host=h1", "--for=1h")
	c.Eventually(time.Minute, "a round leaves the store's revision alone", func() bool { // The leader stores the first verdicts.
		before := revision()
		awaitRounds(2)
		return revision() == before
	})
	if writes, stored := strings.Count(log(), "check written"), len(storedChecks(c)); writes != n || stored != n {
		t.Errorf("got %d calls and %d checks, want %d", writes, stored, n)
	}

	c.Muster("user", "revoke", "old")
	c.Eventually(time.Minute, "a round fails", func() bool { return strings.Contains(log(), "round failed") })
	c.noError(os.Rename(editorConfig(c, "new"), config))
	awaitRounds(2)
	c.noError(c.Process("discover").Signal(syscall.SIGTERM))
	c.Process("discover").Wait(t, time.Minute)
	if state := c.Process("discover").cmd.ProcessState; !state.Success() {
		t.Errorf("after SIGTERM: %v", state)
	}
}

func TestDiscoverIsNoSlowerThanApply(t *testing.T) {
	if !soak(t) {
		t.Skip(`a benchmark, for "make soak"`)
	}
	times := map[string][]time.Duration{}
	for verb := range strings.FieldsSeq("apply discover discover apply apply discover") {
		t.Run(verb, func(t *testing.T) {
			c := Start(t, 0)
			args := []string{"discover", "file", manyHosts(c, 5000), "--name=s", "--once"}
			manifests := writeFile(c, "checks.yaml", c.Muster(append(args, "--dry-run")...))
			if verb == "apply" {
				args = []string{"apply", "-f", manifests}
			}
			start := time.Now()
			c.Muster(args...)
			times[verb] = append(times[verb], time.Since(start))
		})
	}
	ratio := slices.Min(times["discover"]).Seconds() / slices.Min(times["apply"]).Seconds()
	t.Logf("the first round takes %.2f times as long as apply: %v", ratio, times)
	if ratio > 1 {
		t.Fail()
	}
}

func TestOnHostsTheMeshFindsTheNodeThatLosesPings(t *testing.T) {
	if !soak(t) {
		t.Skip(`six nodes and several minutes, for "make soak"`)
	}
	w := startWorld(t, worldConfig{nodes: 6})
	w.runOn(nodeName(2), "nft", `add table inet mesh; add chain inet mesh input { type filter hook input priority 0; }
		add rule inet mesh input icmp type echo-request numgen random mod 10 < 3 drop`)
	template := w.write("mesh.yaml", "{apiVersion: muster.dev/v1, kind: Check, spec: {periodSeconds: 2}}")
	w.Muster("discover", "nodes", "--name=mesh", "--once", "--template", template)
	w.awaitState("Warning Flaky", "mesh."+nodeName(2))
	for _, i := range []int{0, 1, 3, 4, 5} {
		w.awaitState("Up 5/", "mesh."+nodeName(i)) // The sixth vote, if any, is the errored one of the node itself.
		w.mustHaveHad("mesh."+nodeName(i), "Up")
	}
}

func TestDiscoverNodesLeavesOutOutposts(t *testing.T) {
	t.Parallel()
	c := Start(t, 1)
	token := strings.TrimSpace(c.Muster("token", "create", "--role", "outpost"))
	c.start("outpost", "agent", "--outpost", "--data-dir", c.dataDir("outpost"), "--node", "outpost", "--join", c.join, "--token", token)
	c.Eventually(time.Minute, "the outpost has joined", func() bool { return len(c.ReadyNodes()) == 2 })
	c.Muster("label", "node", nodeName(0), "rack=7")
	c.Muster("discover", "nodes", "--name=mesh", "--once")
	got := c.Muster("get", "checks", "-l", "rack=7", "-o", "jsonpath={.items[*]['metadata.name','spec.from.nodes','spec.icmp.count']}")
	if all := allTargets(c); got != "mesh.node-1 5 5" || all != "icmp://127.0.0.1" {
		t.Errorf("got %q, and the targets %s", got, all)
	}
}
