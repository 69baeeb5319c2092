package cluster

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

func init() {
	badPods = append(badPods,
		badPod{
			// Each worker is smaller than the agent and the coordinator. Together, they are larger
			// than the machine.
			name: "fills-memory", script: "for i in $(seq 40); do dd if=/dev/zero bs=20M count=1 | sleep 1000 & done; wait", reason: "OOMKilled",
			check: func(t *testing.T, c *Cluster) {
				want := fmt.Sprint(machineMemoryBytes>>20, "Mi 474Mi")
				if got := c.Muster("get", "node", "node-1", "-o", "jsonpath={.status.capacity.memory} {.status.allocatable.memory}"); got != want {
					t.Errorf("capacity and allocatable memory are %q, want %q", got, want)
				}
				// Without a limit for all pods, the scores alone would pick the right victim. But
				// the whole machine would have run out.
				c.runOn("coordinator", "sh", "-c", "grep -x $((474 << 20)) /sys/fs/cgroup/memory/muster/*/memory.limit_in_bytes")
				c.eventuallyPrints("out of memory", "why", "fills-memory")
				mustHaveLowOOMScores(c)
			},
		},
		badPod{
			name: "fills-memory-volume", script: "cat /dev/zero > /v/f; tail /dev/zero; sleep 1000", reason: "OOMKilled",
			container: "volumeMounts: [{name: v, mountPath: /v}]", spec: []string{"volumes: [{name: v, emptyDir: {medium: Memory}}]"},
		},
		badPod{
			// A shell exits when it can't fork. Its children remain, so the pod stays at its limit.
			name: "forks", script: "(while :; do sleep 1000 & done) & exec sleep 1000", reason: "PIDLimitReached",
			check: func(_ *testing.T, c *Cluster) {
				c.Muster("exec", "fenced", "--", "sh", "-c", "for i in $(seq 50); do sleep 1 & done")
			},
		},
		badPod{
			name: "floods-dns", script: "for i in $(seq 100); do while :; do nslookup $i.example.org. >/dev/null; done & done; wait",
			reason: "DNSThrottled", before: silenceResolver,
			check: func(_ *testing.T, c *Cluster) {
				c.Muster("exec", "fenced", "--", "sh", "-ec", "for i in $(seq 30); do nslookup bystanders.default.svc.cluster.local.; done")
			},
		},
		badPod{name: "floods-log", script: `yes ""`, reason: "LogThrottled"},
	)
}

// silenceResolver gives the machine a resolver that never answers.
func silenceResolver(t *testing.T, c *Cluster) {
	var silent net.PacketConn
	if err := c.net.Do("outside", func() (err error) {
		silent, err = net.ListenPacket("udp4", ":53")
		return err
	}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { silent.Close() })
	file := filepath.Join(c.Dir, "resolv.conf")
	if err := os.WriteFile(file, []byte("nameserver "+c.net.Address("outside")+"\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	c.runOn("coordinator", "mount", "--bind", file, "/etc/resolv.conf")
}

// mustHaveLowOOMScores checks the agent, the guard and the supervisors. Without the right to lower
// a score, they have the test's.
func mustHaveLowOOMScores(c *Cluster) {
	c.t.Helper()
	want, err := exec.Command("sh", "-c", "echo -999 > /proc/self/oom_score_adj; cat /proc/self/oom_score_adj").Output()
	if err != nil {
		c.t.Fatal(err)
	}
	for _, pid := range append(c.Supervisors("node-1"), c.Guard("node-1"), c.Process("node-1").Pid()) {
		if got, err := os.ReadFile(fmt.Sprintf("/proc/%d/oom_score_adj", pid)); err != nil || string(got) != string(want) {
			c.t.Errorf("process %d has the oom_score_adj %q, %v; want %q", pid, got, err, want)
		}
	}
}
