package guest

import (
	"encoding/json"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/test/cluster"
)

// step returns the shell commands of a numbered step of docs/tutorials/set-up-a-cluster.md.
func (g guest) step(n int) string {
	g.Helper()
	page, err := os.ReadFile("../../docs/tutorials/set-up-a-cluster.md")
	if err != nil {
		g.Fatal(err)
	}
	_, section, _ := strings.Cut(string(page), fmt.Sprintf("\n## %d. ", n))
	section, _, _ = strings.Cut(section, "\n##")
	var script strings.Builder
	for _, m := range regexp.MustCompile("(?ms)^```sh\n(.*?)^```$").FindAllStringSubmatch(section, -1) {
		script.WriteString(m[1])
	}
	if script.Len() == 0 {
		g.Fatalf("docs/tutorials/set-up-a-cluster.md has no commands in step %d", n)
	}
	return script.String()
}

// setUp does steps 1 and 2 of docs/tutorials/set-up-a-cluster.md, and imports the image busybox:1.
// The gateway gets access to the pods.
func (g guest) setUp() {
	begin := time.Now()
	defer g.logStateOnFailure(0)
	g.sh("tar -xf /dev/vdb\n" + g.step(1))
	g.sh(`echo 'pod-access-from: [` + hostIP + `/32]' | install -D -m 644 /dev/stdin /etc/muster/coordinator.yaml.d/access.yaml`)
	g.sh(g.step(2))
	if err := os.WriteFile(g.dir+"/client.yaml", []byte(g.sh("cat ~/.config/muster/config.yaml")), 0o600); err != nil {
		g.Fatal(err)
	}
	if _, err := g.tryMuster("get", "node", "m1"); err != nil {
		g.Errorf("muster init returned before the agent had joined: %v", err)
	}
	g.awaitNode()
	g.sh("muster image import busybox.tar")
	g.Logf("set up in %v", time.Since(begin).Round(time.Second))
}

func documentedSetupRunsACheckAndADeployment(g guest) {
	out := g.sh(strings.Replace(g.step(4), "10.9.0.9", outsideIP, 1))
	g.awaitOutput(" Up ", "get", "check", "shop")
	g.muster("delete", "check", "shop")
	if n := len(regexp.MustCompile(`(?m)^web-\S+ +1/1 +Running `).FindAllString(out, -1)); n != 3 {
		g.Errorf("step 4 shows %d running pods, want 3:\n%s", n, out)
	}
	g.equal("the machine", g.sh("uname -m; stat -f -c %T /sys/fs/cgroup; systemctl is-system-running"), g.uname+"\ncgroup2fs\nrunning")
	g.contains("the node", g.muster("get", "node", "m1", "-o", "json"), `"isolation": "full"`)
}

// forCheck returns the guest for one check. All pods, Deployments and Services are deleted when the
// check ends.
func (g guest) forCheck(t *testing.T) guest {
	g.T = t
	begin := g.uptime()
	t.Cleanup(func() {
		g.logStateOnFailure(begin)
		g.muster("delete", "deployments,services,pods", "--all", "--timeout", commandTimeout.String())
	})
	g.awaitNode()
	return g
}

// logStateOnFailure logs the cluster's objects and the guest's journal since the given uptime, if
// the test has failed.
func (g guest) logStateOnFailure(since time.Duration) {
	if !g.Failed() {
		return
	}
	objects, err := g.tryMuster("get", "nodes,pods", "-o", "wide")
	g.Logf("objects: %v\n%s", err, objects)
	journal, err := g.trySh(fmt.Sprintf(`journalctl -b -o short-monotonic | awk -F '[][]' '$2 >= %d && !/msg=audit|sshd/' | tail -n 60`,
		since/time.Second))
	g.Logf("journal: %v\n%s", err, journal)
}

// tryMuster runs the client on this machine. In an emulated guest, each start of the client would
// take seconds.
func (g guest) tryMuster(args ...string) (string, error) {
	out, err := g.host("", os.Getenv("MUSTER_BIN"), args...)
	if err != nil {
		return out, fmt.Errorf("muster %s: %w", strings.Join(args, " "), err)
	}
	return out, nil
}

func (g guest) muster(args ...string) string {
	g.Helper()
	return g.must(g.tryMuster(args...))
}

// exec runs a shell script in a pod's container.
func (g guest) exec(pod, script string) string {
	g.Helper()
	return g.muster("exec", pod, "--", "sh", "-ec", script)
}

func (g guest) apply(manifests ...string) {
	g.Helper()
	g.must(g.host(strings.Join(manifests, "\n---\n"), os.Getenv("MUSTER_BIN"), "apply", "-f", "-"))
}

// pod is a bare pod with the label app=NAME. Its container runs a script in busybox, and has an
// emptyDir at /data.
type pod struct {
	name, script string
	class        string // the failover class; default fenced
	grace        int    // terminationGracePeriodSeconds
	container    string // more fields of the container, in YAML's flow style
}

func (p pod) manifest() string {
	if p.class == "" {
		p.class = "fenced"
	}
	return fmt.Sprintf(`apiVersion: v1
kind: Pod
metadata: {name: %[1]s, labels: {app: %[1]s}, annotations: {muster.dev/failover: %s}}
spec:
  terminationGracePeriodSeconds: %d
  volumes: [{name: data, emptyDir: {}}]
  containers: [{name: main, image: "busybox:1", command: [sh, -c, %q], volumeMounts: [{name: data, mountPath: /data}], %s}]
`, p.name, p.class, p.grace, strings.ReplaceAll(p.script, "$", "$$"), p.container)
}

// start creates the pods, and waits until they are ready.
func (g guest) start(pods ...pod) {
	g.Helper()
	var manifests []string
	for _, p := range pods {
		manifests = append(manifests, p.manifest())
	}
	g.apply(manifests...)
	for _, p := range pods {
		g.awaitReady(p.name, 0)
	}
}

// awaitPod waits until check accepts the named pod.
func (g guest) awaitPod(name, want string, check func(*cluster.Pod) bool) (p cluster.Pod) {
	g.Helper()
	g.eventually(func() error {
		out, err := g.tryMuster("get", "pod", name, "-o", "json")
		if err != nil {
			return err
		}
		p = cluster.Pod{}
		if err := json.Unmarshal([]byte(out), &p); err != nil || check(&p) {
			return err
		}
		status, _ := json.Marshal(p.Status)
		return fmt.Errorf("pod %s: want %s, got %s", name, want, status)
	})
	return p
}

func (g guest) awaitReady(name string, restarts int) {
	g.Helper()
	g.awaitPod(name, fmt.Sprintf("ready after %d restarts", restarts), func(p *cluster.Pod) bool {
		return p.Ready() && p.Restarts() == restarts
	})
}

// awaitOutput repeats a command of the client until it succeeds and prints the wanted text.
func (g guest) awaitOutput(want string, args ...string) {
	g.Helper()
	g.eventually(func() error {
		out, err := g.tryMuster(args...)
		if err == nil && !strings.Contains(out, want) {
			return fmt.Errorf("muster %s: want %q in\n%s", strings.Join(args, " "), want, out)
		}
		return err
	})
}

// awaitNode waits until the node is Ready and reports no problem.
func (g guest) awaitNode() {
	g.Helper()
	g.awaitOutput(" Ready ", "get", "node", "m1")
}

func (g guest) equal(what, got, want string) {
	g.Helper()
	if got != want {
		g.Errorf("%s: got\n%s\nwant\n%s", what, got, want)
	}
}

func (g guest) contains(what, got, want string) {
	g.Helper()
	if !strings.Contains(got, want) {
		g.Errorf("%s: want %q in\n%s", what, want, got)
	}
}
