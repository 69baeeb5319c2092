package cluster

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

// fakeSystemd stands in for systemd's notification socket and for "systemctl is-system-running".
type fakeSystemd struct {
	t      *testing.T
	dir    string
	socket *net.UnixConn
}

func newFakeSystemd(t *testing.T) *fakeSystemd {
	t.Helper()
	dir, err := os.MkdirTemp("", "systemd-") // the path of t.TempDir may be too long for a socket
	if err != nil {
		t.Fatal(err)
	}
	s := &fakeSystemd{t: t, dir: dir}
	if s.socket, err = net.ListenUnixgram("unixgram", &net.UnixAddr{Name: filepath.Join(dir, "notify")}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		s.socket.Close()
		os.RemoveAll(dir)
	})
	if err := os.WriteFile(filepath.Join(dir, "systemctl"), []byte("#!/bin/sh\ncat "+dir+"/state\nexit 1\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	s.setState("degraded")
	return s
}

func (s *fakeSystemd) setState(state string) {
	if err := os.WriteFile(filepath.Join(s.dir, "state"), []byte(state+"\n"), 0o644); err != nil {
		s.t.Fatal(err)
	}
}

// startAgent starts an agent as a service.
func (s *fakeSystemd) startAgent(c *Cluster, node string, flags ...string) {
	c.env = []string{"NOTIFY_SOCKET=" + s.socket.LocalAddr().String(), "PATH=" + s.dir + ":" + os.Getenv("PATH")}
	c.StartAgent(node, flags...)
	c.env = nil
}

// await waits for a notification with the given prefix, and returns it.
func (s *fakeSystemd) await(prefix string) string {
	s.t.Helper()
	_ = s.socket.SetReadDeadline(time.Now().Add(time.Minute))
	for b := make([]byte, 4096); ; {
		n, err := s.socket.Read(b)
		if err != nil {
			s.t.Fatalf("no notification %s: %v", prefix, err)
		}
		if strings.HasPrefix(string(b[:n]), prefix) {
			return string(b[:n])
		}
	}
}

// stopAgent stops an agent while the system is in the given state.
func (s *fakeSystemd) stopAgent(c *Cluster, node, state string) {
	s.setState(state)
	c.signal(syscall.SIGTERM, c.Process(node).Pid())
	c.Process(node).Wait(s.t, time.Minute)
}

// orderlyPod returns a pod that logs its starts, its preStop hook and its SIGTERM to dir/NAME. Each
// start logs how many starts its emptyDir has seen.
func orderlyPod(name, class, dir, more string) string {
	return fmt.Sprintf(`apiVersion: v1
kind: Pod
metadata: {name: %[1]s, labels: {app: orderly}, annotations: {muster.dev/failover: %[2]s}}
spec:
  %[4]s
  volumes: [{name: log, hostPath: {path: %[3]s}}, {name: data, emptyDir: {}}]
  containers:
  - name: main
    command: [sh, -c]
    args:
    - |
      trap 'sleep 0.5; echo term >>%[3]s/%[1]s; exit 0' TERM
      echo >>/mnt/f; echo start $(wc -l </mnt/f) >>%[3]s/%[1]s
      sleep 3600 & wait
    lifecycle: {preStop: {exec: {command: [sh, -c, 'echo hook >>%[3]s/%[1]s']}}}
    volumeMounts: [{name: log, mountPath: %[3]s}, {name: data, mountPath: /mnt}]
`, name, class, dir, more)
}

func awaitLog(c *Cluster, dir, pod, want string) {
	c.t.Helper()
	c.Eventually(time.Minute, fmt.Sprintf("%s has logged %q", pod, want), func() bool {
		got, _ := os.ReadFile(filepath.Join(dir, pod))
		return strings.Join(strings.Fields(string(got)), " ") == want
	})
}

func TestOnHostsShutdownStopsPodsInOrderAndMovesThoseThatCan(t *testing.T) {
	Binary(t)
	t.Parallel()
	// With this lease, a fenced pod can move in time only through a confirmed stop.
	c := Start(t, 0, OnHosts(t, 2), WithLease(10*time.Minute, 10*time.Minute))
	systemd, dir := newFakeSystemd(t), filepath.Dir(c.NewWriters("unused").path)
	systemd.startAgent(c, "node-1", "--shutdown-grace-period=40s")
	if got := systemd.await("READY=1"); !strings.Contains(got, "[+]session ok") {
		t.Errorf("the agent is ready before its first session: %q", got)
	}
	c.Muster("get", "node", "node-1")
	pods := map[string][2]string{
		"fenced": {"fenced", ""}, "fast": {"fast", ""}, "stays": {"stay", "restartPolicy: OnFailure"},
		"pinned": {"fenced", "nodeSelector: {kubernetes.io/hostname: node-1}"}, "once": {"fenced", "restartPolicy: Never"},
	}
	for name, p := range pods {
		c.Apply(orderlyPod(name, p[0], dir, p[1]))
	}
	for name := range pods {
		awaitLog(c, dir, name, "start 1")
	}
	c.StartAgent("node-2")

	systemd.stopAgent(c, "node-1", "degraded") // not a shutdown
	systemd.startAgent(c, "node-1", "--shutdown-grace-period=40s")
	systemd.await("READY=1")
	c.Eventually(time.Minute, "both nodes are Ready", func() bool { return len(c.ReadyNodes()) == 2 })
	for name := range pods {
		awaitLog(c, dir, name, "start 1")
	}

	systemd.stopAgent(c, "node-1", "stopping")
	systemd.await("EXTEND_TIMEOUT_USEC=79000000\n")
	if left := c.Supervisors("node-1"); len(left) > 0 {
		t.Errorf("supervisors %v are left", left)
	}
	awaitLog(c, dir, "fenced", "start 1 hook term start 1")
	awaitLog(c, dir, "fast", "start 1 hook term start 1")
	if p := c.Pod("stays"); p.Ready() || p.Status.Phase != "Running" {
		t.Errorf("the pod that stays has the status %+v", p.Status)
	}
	once := c.Muster("get", "pod", "once", "-o", "jsonpath={.status.phase} {.status.reason}")
	if strings.TrimSpace(once) != "Failed Terminated" {
		t.Errorf("the pod with restartPolicy Never is %q", once)
	}
	if got := c.Muster("get", "nodes"); !strings.Contains(got, ",Shutdown") {
		t.Errorf("the nodes are\n%s", got)
	}

	// The boot ID stays the same, because a new one would have to wait for the long lease.
	c.StartAgent("node-1")
	awaitLog(c, dir, "stays", "start 1 hook term start 2")
	awaitLog(c, dir, "pinned", "start 1 hook term start 2")
	c.Apply(orderlyPod("new", "fast", dir, pods["pinned"][1]))
	awaitLog(c, dir, "new", "start 1")
	awaitLog(c, dir, "once", "start 1 hook term")
}

func TestOnHostsShutdownWithoutCoordinatorKeepsData(t *testing.T) {
	Binary(t)
	t.Parallel()
	c := Start(t, 0, OnHosts(t, 1))
	systemd, dir := newFakeSystemd(t), filepath.Dir(c.NewWriters("unused").path)
	systemd.startAgent(c, onlyNode)
	c.Apply(orderlyPod("db", "stay", dir, ""))
	awaitLog(c, dir, "db", "start 1")
	c.net.Cut(onlyNode)
	systemd.stopAgent(c, onlyNode, "stopping")
	awaitLog(c, dir, "db", "start 1 hook term")
	c.net.Heal(onlyNode)
	rebootedMachine.begin(c, onlyNode)
	rebootedMachine.end(c, onlyNode)
	awaitLog(c, dir, "db", "start 1 hook term start 2")
	c.Eventually(time.Minute, "the pod and the node are Ready", func() bool {
		p := c.Pod("db")
		return p.Ready() && len(c.ReadyNodes()) == 1
	})
}
