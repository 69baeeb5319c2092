package cluster

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

// instanceLog detects instances of a container that run at the same time. Each instance repeatedly
// writes its own random ID to a shared file. Unlike Writers, instanceLog can distinguish two
// instances with the same epoch.
type instanceLog struct{ *Writers }

func (l instanceLog) manifest(name string) string {
	dir := filepath.Dir(l.path)
	return fmt.Sprintf(`apiVersion: v1
kind: Pod
metadata: {name: %s, annotations: {muster.dev/failover: fenced}}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: writer
    command: [sh, -c, "id=$(cat /proc/sys/kernel/random/uuid); while :; do echo $id >> %s; sleep 0.05; done"]
    volumeMounts: [{name: shared, mountPath: %s}]
  volumes: [{name: shared, hostPath: {path: %s, type: Directory}}]
`, name, l.path, dir, dir)
}

// count returns the number of instances so far. It fails the test if two of them overlapped.
func (l instanceLog) count(t testing.TB) int {
	t.Helper()
	b, err := os.ReadFile(l.path)
	if err != nil && !os.IsNotExist(err) {
		t.Fatal(err)
	}
	seen, last := map[string]bool{}, ""
	for id := range strings.Lines(string(b)) {
		if id == last || !strings.HasSuffix(id, "\n") {
			continue
		}
		if seen[id] {
			t.Fatalf("two instances write at the same time (%d instances so far)", len(seen))
		}
		seen[id], last = true, id
	}
	return len(seen)
}

func TestAgentOnCopiedDirectoryIsRejectedUntilOriginalStops(t *testing.T) {
	Binary(t)
	t.Parallel()
	c := Start(t, 1)
	copied := func(name string) {
		t.Helper()
		// Tolerate errors from cp, because the directory contains sockets and files that are
		// changing.
		if out, err := exec.Command("cp", "-a", c.dataDir("node-1"), c.dataDir(name)).CombinedOutput(); err != nil {
			t.Logf("cp: %v: %s", err, out)
		}
	}
	copied("older") // this copy is made before the pod exists
	l := instanceLog{c.NewWriters("single")}
	c.Apply(l.manifest("single"))
	c.Eventually(20*time.Second, "the pod writes", func() bool { return l.count(t) == 1 })
	copied("newer")

	for _, name := range []string{"older", "newer"} {
		p := c.StartAgent(name, "--node", "node-1")
		c.Eventually(20*time.Second, name+" is refused", func() bool {
			b, err := os.ReadFile(p.Log)
			return err == nil && strings.Contains(string(b), "node name is taken")
		})
	}
	c.Throughout(c.LeaseTTL+2*time.Second, "no new instance starts", func() bool { return l.count(t) == 1 })

	for _, name := range []string{"older", "node-1"} {
		p := c.Process(name)
		if err := p.Signal(syscall.SIGTERM); err != nil {
			t.Fatal(err)
		}
		p.Wait(t, 10*time.Second)
	}
	took := c.Eventually(40*time.Second, "the pod writes from the copied directory", func() bool { return l.count(t) == 2 })
	t.Logf("after %v", took.Round(time.Millisecond))
	c.Throughout(2*time.Second, "no new instance starts", func() bool { return l.count(t) == 2 })
}
