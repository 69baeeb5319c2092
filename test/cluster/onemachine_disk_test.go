package cluster

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/sys/datadir"
)

func init() {
	freed := func(t *testing.T, c *Cluster) {
		c.applyConfigMaps(3)
		c.Eventually(30*time.Second, "the pod's space is free", func() bool {
			space, err := datadir.SpaceOf(c.Dir)
			return err == nil && space.FreeBytes > machineDiskBytes/2
		})
	}
	badPods = append(badPods,
		badPod{
			name: "fills-the-disk", script: "trap '' TERM; while :; do cat /dev/zero >>/data/f; done 2>/dev/null", reason: "Evicted", check: freed,
			container: "volumeMounts: [{name: data, mountPath: /data}]", spec: []string{"volumes: [{name: data, emptyDir: {}}]"},
		},
		badPod{name: "fills-a-deleted-file", script: "exec 3>/f; rm /f; cat /dev/zero >&3; sleep 999", reason: "Evicted", check: freed},
		badPod{
			name: "exceeds-its-storage-limit", script: "head -c 30000000 /dev/zero >/dev/muster/f; sleep 999", reason: "Evicted",
			container: "resources: {limits: {ephemeral-storage: 5Mi}}",
		})
}

// applyConfigMaps creates or changes n ConfigMaps, one after the other.
func (c *Cluster) applyConfigMaps(n int) {
	c.t.Helper()
	var manifest strings.Builder
	for i := range n {
		fmt.Fprintf(&manifest, "---\n{apiVersion: v1, kind: ConfigMap, metadata: {name: c%d}, data: {k: %q}}\n", i, time.Now().String())
	}
	c.Apply(manifest.String())
}

// The agent is down while a pod fills the disk, so the pod wins the race against its eviction.
func TestServersRunAndStartOnADiskThatAPodHasFilled(t *testing.T) {
	c := startSmallMachine(t)
	filler := badPod{name: "filler", script: "until [ -e /dev/muster/go ]; do sleep 0.1; done; " +
		"until [ -e /dev/muster/stop ]; do cat /dev/zero >>/f; done 2>/dev/null; mv /dev/muster/stop /dev/muster/stopped; sleep 999"}
	c.Apply(filler.manifest())
	c.Eventually(30*time.Second, "the pod runs", func() bool {
		p := c.Pod("filler")
		return p.Ready()
	})
	c.Muster("exec", "filler", "--", "touch", "/dev/muster/next")
	signal, err := filepath.Glob(filepath.Join(c.dataDir("node-1"), "pods", "*", "work", "next"))
	if len(signal) != 1 {
		t.Fatal(signal, err)
	}
	tell := func(from, to string) { // a rename needs no space
		if err := os.Rename(filepath.Join(filepath.Dir(signal[0]), from), filepath.Join(filepath.Dir(signal[0]), to)); err != nil {
			t.Fatal(err)
		}
	}
	kill := func(name string) {
		if c.Process(name).exited() {
			t.Fatalf("%s has exited", name)
		}
		c.Process(name).Signal(syscall.SIGKILL)
		c.Process(name).Wait(t, 10*time.Second)
	}
	kill("node-1")
	tell("next", "go")
	c.Eventually(60*time.Second, "the disk is full", func() bool {
		s, _ := datadir.SpaceOf(c.Dir)
		return s.FreeBytes < 64<<10
	})
	c.applyConfigMaps(250) // etcd tries to save two snapshots
	tell("go", "stop")
	c.Eventually(30*time.Second, "the pod has stopped writing", func() bool {
		_, err := os.Stat(filepath.Join(filepath.Dir(signal[0]), "stopped"))
		return err == nil
	})

	kill("coordinator")
	c.start("coordinator", "coordinator", "--data-dir", c.dataDir("coordinator"))
	c.Eventually(30*time.Second, "the coordinator answers", func() bool {
		_, err := c.Try("status")
		return err == nil
	})
	c.Muster("delete", "configmap", "c249")

	kill("coordinator")
	c.start("node-1", "agent", "--data-dir", c.dataDir("node-1"), "--node", "node-1", "--join", c.join)
	c.Eventually(30*time.Second, "the agent frees the space without a coordinator", func() bool {
		s, _ := datadir.SpaceOf(c.Dir)
		return s.FreeBytes > machineDiskBytes/2
	})
	c.start("coordinator", "coordinator", "--data-dir", c.dataDir("coordinator"))
	c.Eventually(30*time.Second, "an event names the pod", func() bool { return c.warning("filler", "Evicted") != "" })
}

// On ext4, a fallocate that fails for lack of space keeps the blocks that it got (seen on Linux
// 7.3). The store's reserve must not take the space for the start in this way.
func TestCoordinatorStartsAgainAndAgainOnAFullDisk(t *testing.T) {
	onlyInSoak(t)
	c := startSmallMachine(t)
	c.Process("node-1").Signal(syscall.SIGKILL)
	value := strings.Repeat("x", 400<<10)
	c.Apply("{apiVersion: v1, kind: ConfigMap, metadata: {name: first}}")
	for round := range 3 {
		fill(t, filepath.Join(c.Dir, fmt.Sprint("filler-", round)))
		for i := range 12 { // more than the reserve accepts
			manifest := fmt.Sprintf("{apiVersion: v1, kind: ConfigMap, metadata: {name: c%d-%d}, data: {k: %s}}", round, i, value)
			_, _ = c.run(manifest, "apply", "-f", "-")
		}
		c.Process("coordinator").Signal(syscall.SIGKILL)
		c.Process("coordinator").Wait(t, 10*time.Second)
		c.start("coordinator", "coordinator", "--data-dir", c.dataDir("coordinator"))
		c.Eventually(30*time.Second, "the coordinator has started", func() bool {
			_, err := os.Stat(filepath.Join(c.dataDir("coordinator"), "reserve", "0"))
			_, unreachable := c.Try("get", "configmap", "first")
			return err == nil && unreachable == nil
		})
	}
}

func TestDeploymentDoesNotReplaceAnEvictedPodAtOnce(t *testing.T) {
	t.Parallel()
	c := Start(t, 1)
	c.Apply(`apiVersion: apps/v1
kind: Deployment
metadata: {name: writer}
spec:
  selector: {matchLabels: {app: writer}}
  template:
    metadata: {labels: {app: writer}}
    spec:
      containers:
      - name: c
        command: [sh, -c, "head -c 2000000 /dev/zero >$MUSTER_POD_DIR/f; sleep 999"]
        resources: {limits: {ephemeral-storage: 1Mi}}
`)
	name := ""
	c.Eventually(30*time.Second, "the pod is evicted", func() bool {
		for _, p := range c.Pods("app=writer") {
			name = p.Metadata.Name
		}
		return c.warning(name, "Evicted") != ""
	})
	time.Sleep(11 * time.Second) // any other failed pod is replaced at the age of 10 s
	if pods := c.Pods("app=writer"); len(pods) != 1 || pods[0].Metadata.Name != name {
		t.Errorf("the pods are %+v, want only %s", pods, name)
	}
}
