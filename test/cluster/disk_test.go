package cluster

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/tools/testenv"
)

// startWithSmallDisk marks the test as parallel and starts a cluster with two nodes. It also
// returns the data directory of node-2, which is a file system of only 96 MiB.
func startWithSmallDisk(t *testing.T, opts ...Option) (*Cluster, string) {
	t.Helper()
	if os.Geteuid() != 0 {
		testenv.Unprivileged(t, "only root can mount a file system")
	}
	Binary(t)
	t.Parallel()
	c := Start(t, 1, opts...)
	dir := c.dataDir("node-2")
	if err := os.Mkdir(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	if err := unix.Mount("none", dir, "tmpfs", 0, "size=96m,mode=755"); err != nil {
		t.Skipf("this root may not mount a file system: %v", err)
	}
	t.Cleanup(func() {
		c.KillMachine("node-2")
		if err := unix.Unmount(dir, unix.MNT_DETACH); err != nil {
			t.Error(err)
		}
	})
	c.StartAgent("node-2", "--probe-history-mib=0", "--token="+strings.TrimSpace(c.Muster("token", "create")))
	c.Eventually(30*time.Second, "both nodes are Ready", func() bool { return len(c.ReadyNodes()) == 2 })
	return c, dir
}

func TestPodsDoNotWaitForANodeWhoseDiskIsFull(t *testing.T) {
	// The test restarts the only coordinator. The lease must outlast that, or the fence rightly
	// stops the pods.
	c, dir := startWithSmallDisk(t, WithLease(time.Minute, time.Minute))
	pod := func(name, node string) string {
		return fmt.Sprintf(`apiVersion: v1
kind: Pod
metadata: {name: %s, labels: {app: web}}
spec:
  nodeSelector: {%s}
  terminationGracePeriodSeconds: 1
  containers: [{name: c, command: [sleep, "1000000"]}]
---
`, name, node)
	}
	const there = "kubernetes.io/hostname: node-2"
	c.Apply(pod("before", there))
	c.Eventually(30*time.Second, "a pod runs on node-2", func() bool { return c.running("app=web", 1) })
	before := c.instances("app=web")

	filler := filepath.Join(dir, "filler")
	fill(t, filler)
	// Create pods before the agent notices the full disk. The scheduler may still choose node-2,
	// but they must end up on node-1.
	c.Apply(pod("a", "") + pod("b", "") + pod("c", "") + pod("d", ""))
	took := c.Eventually(60*time.Second, "all pods run", func() bool { return c.running("app=web", 5) })
	t.Logf("all pods run %v after they were applied, with node-2's disk full", took.Round(10*time.Millisecond))
	for _, p := range c.Pods("app=web") {
		if want := map[bool]string{true: "node-2", false: "node-1"}[p.Metadata.Name == "before"]; p.Spec.NodeName != want {
			t.Errorf("pod %s is on %s, want %s", p.Metadata.Name, p.Spec.NodeName, want)
		}
	}
	c.Eventually(10*time.Second, "node-2 has DiskPressure", func() bool {
		pressed, _ := nodeState(c, "node-2")
		return pressed
	})
	c.Eventually(10*time.Second, "the status and an event report the full disk", func() bool {
		status, _ := c.Try("status")
		events, _ := c.Try("get", "events", "--for", "node/node-2")
		return strings.Contains(status, "no pod can start on 1 of") && strings.Contains(events, "NodeHasDiskPressure")
	})
	c.Apply(pod("after", there))
	c.Eventually(10*time.Second, "a pod pinned to node-2 shows why it is pending", func() bool {
		out, err := c.Try("describe", "pod", "after")
		return err == nil && strings.Contains(out, "can't start pods: no space left on its data directory")
	})

	// Restart the coordinator to force a new session. The agent must save the new session's number
	// although its disk is full.
	c.Process("coordinator").Signal(syscall.SIGKILL)
	c.Process("coordinator").Wait(t, 10*time.Second)
	c.StartCoordinator()
	c.Eventually(20*time.Second, "node-2 has a session again", func() bool {
		_, session := nodeState(c, "node-2")
		return session == "up"
	})

	if err := os.Remove(filler); err != nil {
		t.Fatal(err)
	}
	c.Eventually(30*time.Second, "the pod that waited runs", func() bool {
		p := c.Pod("after")
		return p.Ready()
	})
	if pressed, _ := nodeState(c, "node-2"); pressed {
		t.Error("node-2 still has DiskPressure")
	}
	if after := c.instances("app=web"); !strings.Contains(after, before) {
		t.Errorf("the pod that ran was\n%sand the pods are\n%s", before, after)
	}
}

// fill writes a file until the disk is full.
func fill(t *testing.T, path string) {
	t.Helper()
	f, err := os.Create(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	for _, size := range []int{1 << 20, 4096, 1} {
		for err = nil; err == nil; {
			_, err = f.Write(make([]byte, size))
		}
		if !errors.Is(err, syscall.ENOSPC) {
			t.Fatal(err)
		}
	}
}

// nodeState returns whether a node has DiskPressure, and its session state ("up" or "down").
func nodeState(c *Cluster, node string) (pressed bool, session string) {
	var n struct {
		Status struct {
			Conditions []Condition
			Muster     struct{ Session string }
		}
	}
	if c.JSON(&n, "get", "node", node) != nil {
		return false, ""
	}
	pressed = slices.ContainsFunc(n.Status.Conditions, func(c Condition) bool { return c.Type == "DiskPressure" && c.Status == "True" })
	return pressed, n.Status.Muster.Session
}
