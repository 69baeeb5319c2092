package cluster

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/agent/image/imagetest"
)

// leftovers lists the processes, mounts, cgroups and directories that remain from the cluster's
// pods.
func (c *Cluster) leftovers(uids []string) (all []string) {
	c.t.Helper()
	dirs, _ := filepath.Glob("/proc/[0-9]*")
	for _, d := range dirs {
		env, err := os.ReadFile(d + "/environ")
		inCluster := func(variable string) bool { return bytes.Contains(env, []byte(variable+"="+c.Dir+"/")) }
		if err == nil && (inCluster("MUSTER_POD_DIR") || inCluster("MUSTER_SANDBOX")) {
			cmd, _ := os.ReadFile(d + "/cmdline")
			all = append(all, fmt.Sprintf("process %s: %q", filepath.Base(d), cmd))
		}
	}
	for node := range c.procs {
		for _, pid := range c.find(func(argv []string) bool { return mentions(argv, filepath.Join(c.dataDir(node), "pods")) }) {
			all = append(all, fmt.Sprintf("supervisor or init %d", pid))
		}
	}
	mounts, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		c.t.Fatal(err)
	}
	for line := range strings.Lines(string(mounts)) {
		if strings.Contains(line, c.Dir) {
			all = append(all, "mount "+strings.TrimSpace(line))
		}
	}
	for _, uid := range uids {
		for _, root := range []string{"/sys/fs/cgroup/*/muster/*/", "/sys/fs/cgroup/muster/*/"} {
			found, _ := filepath.Glob(root + uid + "-*")
			all = append(all, found...)
		}
	}
	for _, pattern := range []string{c.Dir + "/node-*/pods/*", c.Dir + "/node-*/state/pods/*"} {
		found, _ := filepath.Glob(pattern)
		all = append(all, found...)
	}
	return all
}

// churnCluster is a cluster in which a test creates and deletes pods, and then looks for leaks.
type churnCluster struct{ *Cluster }

// inheritors finds the processes that still have the file c.inherited() open, and returns their
// command lines.
func (c churnCluster) inheritors() (all [][]string) {
	links, _ := filepath.Glob("/proc/[0-9]*/fd/*")
	for _, l := range links {
		if to, err := os.Readlink(l); err == nil && to == c.inherited() {
			cmd, _ := os.ReadFile(filepath.Join(filepath.Dir(filepath.Dir(l)), "cmdline"))
			all = append(all, append(strings.Split(string(cmd), "\x00"), ""))
		}
	}
	return all
}

// mustLeaveNothing deletes every pod and waits until nothing is left of them.
func (c *Cluster) mustLeaveNothing() {
	c.t.Helper()
	var uids []string
	for _, p := range c.Pods("") {
		uids = append(uids, p.Metadata.UID)
	}
	c.Muster("delete", "deployments", "--all")
	c.Muster("delete", "pods", "--all", "--grace-period", "0")
	var left []string
	for range 100 {
		left = c.leftovers(uids)
		if len(left) == 0 {
			return
		}
		time.Sleep(100 * time.Millisecond)
	}
	c.t.Errorf("leftovers 10 s after deleting all pods:\n%s", strings.Join(left, "\n"))
}

// lockingPod returns a pod whose processes share a file lock. If another instance still has the
// lock at startup, the pod appends a line to dir/doubled.
func lockingPod(name, dir string) string {
	return fmt.Sprintf(`apiVersion: v1
kind: Pod
metadata:
  name: %[1]s
  annotations: {muster.dev/failover: fenced}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: main
    command: [sh, -c]
    args:
    - |
      exec 9>%[2]s/%[1]s.lock
      flock -n 9 || echo %[1]s $MUSTER_EPOCH >> %[2]s/doubled
      (setsid sleep 1000000 &) &
      exec sleep 1000000
    livenessProbe:
      exec: {command: [sh, -c, "(setsid sleep 3 &) & exit 0"]}
      periodSeconds: 1
    volumeMounts:
    - {name: shared, mountPath: %[2]s}
  volumes:
  - name: shared
    hostPath: {path: %[2]s, type: Directory}
`, name, dir)
}

func TestRandomKillsCauseNoDuplicatesOrLeaks(t *testing.T) {
	const pods = 8
	length := 10 * time.Second
	if rounds(t) >= 20 {
		length = 5 * time.Minute
	}
	c := churnCluster{Start(t, 2)}
	dir := filepath.Dir(c.NewWriters("doubled").path)
	for i := range pods {
		c.Apply(lockingPod("locked-"+strconv.Itoa(i), dir))
	}
	c.Eventually(30*time.Second, "the pods run", func() bool { return c.running("", pods) })
	for _, argv := range c.inheritors() {
		if argv[1] != "coordinator" && argv[1] != "agent" {
			t.Errorf("%q has a descriptor of the servers' parent", argv)
		}
	}
	kill := func(pid int) {
		if err := syscall.Kill(pid, syscall.SIGKILL); err != nil && err != syscall.ESRCH {
			t.Fatal(err)
		}
	}
	var killed [3]int
	for end := time.Now().Add(length); time.Now().Before(end); time.Sleep(time.Duration(rand.IntN(300)) * time.Millisecond) {
		node := []string{"node-1", "node-2"}[rand.IntN(2)]
		what := rand.IntN(len(killed))
		switch what {
		case 0:
			p := c.Process(node)
			kill(p.Pid())
			p.Wait(t, 10*time.Second)
			c.StartAgent(node)
		case 1:
			if guard := c.Guard(node); guard != 0 {
				kill(guard)
			}
		case 2:
			if all := c.Supervisors(node); len(all) > 0 {
				kill(all[rand.IntN(len(all))])
			}
		}
		killed[what]++
	}
	t.Logf("killed in %v: %d agents, %d guards, %d supervisors", length, killed[0], killed[1], killed[2])
	c.Eventually(time.Minute, "all nodes are Ready and the pods run", func() bool {
		return len(c.ReadyNodes()) == 2 && len(c.Pods("")) == pods && c.allRunning()
	})
	if b, err := os.ReadFile(filepath.Join(dir, "doubled")); err == nil {
		t.Errorf("two instances at a time:\n%s", b)
	}
	c.mustLeaveNothing()
}

// allRunning reports whether every pod is in phase Running. A pod in this phase may still have
// containers in restart backoff.
func (c churnCluster) allRunning() bool {
	for _, p := range c.Pods("") {
		if p.Status.Phase != "Running" {
			return false
		}
	}
	return true
}

func TestPodChurnLeaksNothing(t *testing.T) {
	onlyInSoak(t)
	const pods = 200
	churnCluster{Start(t, 2)}.churn(sleepers("many", pods), pods)
}

func TestImagePodChurnLeaksNothing(t *testing.T) {
	Binary(t)
	pods := 20
	if rounds(t) >= 20 {
		pods = 200
	}
	// Each container creates three things that are hard to clean up: a directory with mode 0 in its
	// writable layer, a file in a volume that the image declares, and a process that is detached
	// with setsid.
	image := imagetest.NewRegistry(t).Push(t, "app:1", imagetest.BusyBox(t, imagetest.Config{
		Cmd:     []string{"sh", "-ec", "mkdir -p /a/b; chmod 0 /a; touch /data/f; setsid sleep 1000000 & touch /ready; exec sleep 1000000"},
		Volumes: map[string]struct{}{"/data": {}},
	}))
	c := churnCluster{Start(t, 2, WithImages("--allow-privileged-pods=false", "--run-as="))}
	withImage := strings.NewReplacer(`command: [sleep, "1000000"]`, "image: "+image, `["true"]`, "[test, -e, /ready]")
	c.churn(withImage.Replace(sleepers("many", pods)), pods)

	// If a pod leaked its reference to the image, the image would stay in use and could not be
	// removed.
	c.Eventually(30*time.Second, "the image's layers are removed", func() bool {
		_, _ = c.Try("image", "remove", image)
		layers, _ := filepath.Glob(c.Dir + "/node-*/images/layers/*/bin")
		return len(layers) == 0 && len(c.nodesWith(image)) == 0
	})
}

// churn creates and deletes a Deployment and checks that its pods leak nothing. "make soak" repeats
// this 10 times.
func (c churnCluster) churn(manifest string, pods int) {
	c.t.Helper()
	times := 1
	if rounds(c.t) >= 20 {
		times = 10
	}
	if pods > 100 { // probing every pod once per second would overload small machines
		manifest = strings.Replace(manifest, "periodSeconds: 1", "periodSeconds: 5", 1)
	}
	for i := range times {
		c.Apply(manifest)
		up := c.Eventually(2*time.Minute, "the pods run", func() bool { return c.running("", pods) })
		start := time.Now()
		c.mustLeaveNothing()
		c.t.Logf("round %d: %d pods ready after %.1fs, gone after %.1fs", i+1, pods, up.Seconds(), time.Since(start).Seconds())
	}
}
