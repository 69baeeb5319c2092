package cluster

import (
	"os"
	"strings"
	"syscall"
	"testing"
	"time"
)

// rebootedMachine simulates a power failure followed by a reboot.
var rebootedMachine = fault{
	deadMachine.begin,
	func(c *Cluster, node string) {
		c.net.Boot(node)
		c.StartAgent(node)
	},
}

// stoppedMachine pauses all processes of a host. Its clock keeps running, so the kernel kills
// fenced pods when the lease expires.
var stoppedMachine = fault{
	func(c *Cluster, node string) { c.net.Signal(node, syscall.SIGSTOP, nil) },
	func(c *Cluster, node string) { c.net.Signal(node, syscall.SIGCONT, nil) },
}

func cut(how func(c *Cluster, node string)) fault {
	return fault{how, func(c *Cluster, node string) { c.net.Heal(node) }}
}

// The faults are tested in parallel, each in a separate cluster.
func TestOnHostsFencedPodMovesWithoutOverlap(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		name string
		fault
	}{
		{"the node is cut off", cut(func(c *Cluster, node string) { c.net.Cut(node) })},
		{"packets to the coordinator are dropped", cut(func(c *Cluster, node string) { c.net.CutOneWay(node, "coordinator") })},
		{"packets from the coordinator are dropped", cut(func(c *Cluster, node string) { c.net.CutOneWay("coordinator", node) })},
		{"the agent hangs", hungAgent},
		{"the machine loses its power", rebootedMachine},
		{"agent and supervisors are paused", stoppedSupervisors},
		{"the whole machine is paused", stoppedMachine},
	} {
		t.Run(tc.name, func(t *testing.T) {
			Binary(t)
			t.Parallel()
			Start(t, 3, OnHosts(t, 3)).mustMove(tc.fault)
		})
	}
}

// The coordinator admits a rebooted node only after all pods from before the reboot have certainly
// stopped.
func TestOnHostsFencedPodRestartsAfterRebootWithoutOverlap(t *testing.T) {
	Binary(t)
	t.Parallel()
	c := Start(t, 3, OnHosts(t, 3))
	w := c.NewWriters("counter")
	c.Apply(w.Manifest("single"))
	c.Eventually(20*time.Second, "the pod writes", func() bool { return len(c.mustHaveOneWriter(w)) == 1 })
	size := func() int64 {
		fi, err := os.Stat(w.path)
		if err != nil {
			t.Fatal(err)
		}
		return fi.Size()
	}
	for i := range rounds(t) {
		node := c.Pod("single").Spec.NodeName
		rebootedMachine.begin(c, node)
		before := size()
		rebootedMachine.end(c, node)
		took := c.Eventually(40*time.Second, "the pod writes again", func() bool { return size() > before })
		c.Eventually(30*time.Second, "all nodes are Ready", func() bool { return len(c.ReadyNodes()) == 3 })
		t.Logf("round %d: %s rebooted; the pod writes again after %v, on %s",
			i+1, node, took.Round(time.Millisecond), c.Pod("single").Spec.NodeName)
		c.Throughout(time.Second, "one writer", func() bool {
			c.mustHaveOneWriter(w)
			return true
		})
	}
}

func TestOnHostsANodeThatLosesATenthOfItsPacketsKeepsItsPods(t *testing.T) {
	Binary(t)
	t.Parallel()
	c := Start(t, 3, OnHosts(t, 3))
	w := c.NewWriters("counter")
	c.Apply(w.Manifest("single"))
	c.Eventually(20*time.Second, "the pod writes and is ready", func() bool { return len(c.mustHaveOneWriter(w)) == 1 && c.running("", 1) })
	before := c.instances("")
	c.net.Drop(c.Pod("single").Spec.NodeName, 0.1)
	c.Throughout(15*time.Second, "the pod's only epoch", func() bool { return len(c.mustHaveOneWriter(w)) == 1 })
	if after := c.instances(""); after != before {
		t.Errorf("the pod was\n%sand is\n%s", before, after)
	}
}

func TestDNSResolvesPodsOnOtherHosts(t *testing.T) {
	t.Parallel()
	c := Start(t, 2, OnHosts(t, 2))
	c.Apply(`apiVersion: v1
kind: Service
metadata: {name: web}
spec: {clusterIP: None, selector: {app: web}, ports: [{name: http, port: 80}]}
---
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  nodeSelector: {kubernetes.io/hostname: node-1}
  terminationGracePeriodSeconds: 1
  containers: [{name: c, command: [sleep, "1000000"]}]
---
apiVersion: v1
kind: Pod
metadata: {name: asker}
spec:
  nodeSelector: {kubernetes.io/hostname: node-2}
  terminationGracePeriodSeconds: 1
  containers: [{name: c, command: [sleep, "1000000"]}]
---
apiVersion: v1
kind: Pod
metadata: {name: hosted}
spec:
  nodeSelector: {kubernetes.io/hostname: node-2}
  hostNetwork: true
  dnsPolicy: ClusterFirstWithHostNet
  terminationGracePeriodSeconds: 1
  containers: [{name: c, command: [sleep, "1000000"]}]
`)
	for _, pod := range []string{"web", "asker", "hosted"} {
		c.Eventually(30*time.Second, pod+" runs", func() bool {
			p := c.Pod(pod)
			return p.Ready()
		})
	}
	web := c.Pod("web")
	for _, asker := range []string{"asker", "hosted"} {
		// Short names resolve through the search list in the pod's resolv.conf.
		for _, name := range []string{"web", "web.default", "web.default.svc.cluster.local", "web.web.default.svc.cluster.local"} {
			c.Eventually(10*time.Second, asker+" finds "+name, func() bool {
				out, err := c.Try("exec", asker, "--", "getent", "ahostsv4", name)
				return err == nil && strings.HasPrefix(out, web.Status.PodIP+" ")
			})
		}
	}
	c.Muster("delete", "pod", "web")
	if out, err := c.Try("exec", "asker", "--", "getent", "ahostsv4", "web"); err == nil {
		t.Errorf("a Service without pods resolves to %s", out)
	}
}

// The agent and the coordinator share a host. At shutdown, systemd may stop them in either order or
// simultaneously.
func TestOnHostsColocatedServersRecoverSoonAfterGracefulReboot(t *testing.T) {
	for name, order := range map[string][]string{
		"the agent stops first": {"node-1", "coordinator"}, "the coordinator stops first": {"coordinator", "node-1"}, "both at once": nil,
	} {
		t.Run(name, func(t *testing.T) {
			Binary(t)
			t.Parallel()
			c := Start(t, 1, OnHosts(t, 0), WithColocatedAgent("node-1"), WithLease(10*time.Second, 10*time.Second))
			l := instanceLog{c.NewWriters("single")}
			c.Apply(l.manifest("single"))
			c.Eventually(30*time.Second, "the pod writes", func() bool { return l.count(t) == 1 })
			stop := func(name string) {
				if err := c.Process(name).Signal(syscall.SIGTERM); err != nil {
					t.Fatal(err)
				}
			}
			if order == nil {
				stop("coordinator")
				stop("node-1")
			}
			for _, name := range order {
				stop(name)
				c.Process(name).Wait(t, 15*time.Second)
			}
			for _, name := range []string{"coordinator", "node-1"} {
				c.Process(name).Wait(t, 15*time.Second)
			}
			c.net.Kill("coordinator")
			if rounds(t) >= 20 { // in "make soak", keep the cluster down for longer than a lease lasts
				time.Sleep(20 * time.Second)
			}
			c.net.Boot("coordinator")
			begin := time.Now()
			c.StartAgent("node-1")
			c.StartCoordinator()
			c.Eventually(30*time.Second, "the fenced pod writes again", func() bool { return l.count(t) == 2 })
			took := time.Since(begin)
			t.Logf("after %v", took.Round(time.Millisecond))
			if took > 15*time.Second {
				t.Errorf("the node is back after %v, want at most 15s", took)
			}
		})
	}
}
