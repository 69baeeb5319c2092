package cluster

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/grpc"

	"github.com/musterhq/muster/agent/image/imagetest"
	"github.com/musterhq/muster/client"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/tools/testenv"
	"github.com/musterhq/muster/test/bench/simhost/simhosttest"
)

// The size of the machine in TestBadPodHurtsOnlyItself.
const (
	machineDiskBytes   = 600 << 20
	machineMemoryBytes = 768 << 20
	machinePIDs        = 1024
)

// machineImage is a BusyBox image that the machine has.
const machineImage = "registry.example.com/busybox:1"

// badPod is one case of TestBadPodHurtsOnlyItself.
type badPod struct {
	// name is the name of the pod and of the subtest.
	name string
	// script is the pod's shell command. It runs in machineImage.
	script string
	// container has further fields of the container in YAML flow style, such as "ports:
	// [{containerPort: 80}]".
	container string
	// spec has further lines of the pod's spec.
	spec []string
	// reason is the reason of the warning event that must name the pod.
	reason string
	// before, if set, runs before the pod is created.
	before func(t *testing.T, c *Cluster)
	// check, if set, runs after the event has appeared, while the pod still exists.
	check func(t *testing.T, c *Cluster)
}

// badPods lists the cases. To add some, append to it in an init function.
var badPods = []badPod{{name: "crashes", script: "exit 1", reason: "BackOff"}}

// One machine runs the coordinator, an agent and two harmless pods. It gets one bad pod after the
// other.
func TestBadPodHurtsOnlyItself(t *testing.T) {
	onlyInSoak(t)
	machine := startSmallMachine(t)
	machine.Apply(bystander("fast") + bystander("fenced") + `---
apiVersion: v1
kind: Service
metadata: {name: bystanders}
spec: {selector: {role: bystander}, ports: [{port: 8080}]}
`)
	machine.Eventually(30*time.Second, "the bystanders are ready", func() bool { return machine.running("role=bystander", 2) })
	instances := machine.instances("role=bystander")
	helpers := append(machine.Supervisors("node-1"), machine.Guard("node-1"))

	for _, bad := range badPods {
		passed := t.Run(bad.name, func(t *testing.T) {
			c := new(*machine)
			c.t = t
			defer pollAPI(c)()
			if bad.before != nil {
				bad.before(t, c)
			}
			c.Apply(bad.manifest())
			c.Eventually(30*time.Second, "a warning "+bad.reason+" names the pod", func() bool { return c.warning(bad.name, bad.reason) != "" })
			t.Log(c.warning(bad.name, bad.reason))
			if bad.check != nil {
				bad.check(t, c)
			}
			c.Muster("delete", "pod", bad.name, "--ignore-not-found")

			for _, p := range c.procs {
				if p.exited() {
					t.Errorf("%s has exited: %s", p.Name, p.cmd.ProcessState)
				}
			}
			now := append(c.Supervisors("node-1"), c.Guard("node-1"))
			if slices.ContainsFunc(helpers, func(pid int) bool { return !slices.Contains(now, pid) }) {
				t.Errorf("the supervisors and the guard were %v and are %v", helpers, now)
			}
			if got := c.instances("role=bystander"); got != instances {
				t.Errorf("the bystanders were\n%sand are\n%s", instances, got)
			}
		})
		if !passed {
			return // the machine may be damaged, so later cases would fail for no reason of their own
		}
	}
}

func (b *badPod) manifest() string {
	container := fmt.Sprintf("image: %s, command: [sh, -c, %q], %s", machineImage, b.script, b.container)
	return fastPod(b.name, container, b.spec...)
}

// bystander returns a pod that is named after its failover class. It restarts if it can't serve
// HTTP or start a process.
func bystander(class string) string {
	return fmt.Sprintf(`---
apiVersion: v1
kind: Pod
metadata: {name: %[1]s, labels: {role: bystander}, annotations: {muster.dev/failover: %[1]s}}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: main
    image: %[2]s
    command: [httpd, -f, -p, "8080", -h, /etc]
    resources: {requests: {cpu: 100m, memory: 16Mi}}
    livenessProbe: {exec: {command: [wget, -qO-, "127.0.0.1:8080/passwd"]}, periodSeconds: 1, timeoutSeconds: 10, failureThreshold: 2}
`, class, machineImage)
}

// startSmallMachine runs a coordinator and the root agent node-1 on the simulated host
// "coordinator", with the settings of a standard installation. The host has its own small disk and
// its own limits, which protect the real machine. The host "outside" is empty.
func startSmallMachine(t *testing.T) *Cluster {
	t.Helper()
	Binary(t)
	if os.Geteuid() != 0 {
		testenv.Unprivileged(t, "only root can mount a file system")
	}
	archive := imagetest.Archive(t, machineImage, imagetest.BusyBox(t, sleepForever))
	disk := mountSmallDisk(t) // a host sees only the mounts that exist when it boots
	hosts := simhosttest.New(t, "coordinator", "outside")
	for file, limit := range map[string]int{"memory.limit_in_bytes": machineMemoryBytes, "pids.max": machinePIDs} {
		dirs := hosts.Cgroups("coordinator")
		i := slices.IndexFunc(dirs, func(dir string) bool {
			_, err := os.Stat(filepath.Join(dir, file))
			return err == nil
		})
		if i < 0 {
			skipUnlessCI(t, "a simulated host has limits only with cgroup v1: its cgroups have no file %s", file)
		}
		if err := os.WriteFile(filepath.Join(dirs[i], file), []byte(strconv.Itoa(limit)), 0); err != nil {
			t.Fatal(err)
		}
	}
	logs := t.TempDir() // the logs must survive a full disk
	c := create(t, disk, WithColocatedAgent("node-1"), func(c *Cluster) { c.net = hosts })
	for _, log := range []string{"coordinator.log", "node-1.log"} {
		if err := os.Symlink(filepath.Join(logs, log), filepath.Join(c.Dir, log)); err != nil {
			t.Fatal(err)
		}
	}
	c.join = c.host("coordinator") + ":7700"
	c.start("coordinator", "coordinator", "--data-dir", c.dataDir("coordinator"))
	c.Eventually(30*time.Second, "the coordinator answers", func() bool {
		_, err := c.Try("status")
		return err == nil
	})
	c.start("node-1", "agent", "--data-dir", c.dataDir("node-1"), "--node", "node-1", "--join", c.join,
		"--token", strings.TrimSpace(c.Muster("token", "create")))
	c.Eventually(30*time.Second, "the node is Ready", func() bool { return len(c.ReadyNodes()) == 1 })
	if _, err := c.run(string(archive), "image", "import", "-"); err != nil {
		t.Fatal(err)
	}
	return c
}

// mountSmallDisk mounts an empty file system until the test ends, and returns its path. A tmpfs
// would not do, because its files count as memory.
func mountSmallDisk(t *testing.T) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "disk-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.Remove(dir) })
	file := dir + ".ext4"
	defer os.Remove(file) // the kernel frees the file when the file system is unmounted
	for _, argv := range [][]string{
		{"mkfs.ext4", "-q", "-m0", "-O", "^has_journal", file, strconv.Itoa(machineDiskBytes>>10) + "k"},
		{"mount", "-o", "loop,nobarrier,noinit_itable", file, dir},
	} {
		if out, err := exec.Command(argv[0], argv[1:]...).CombinedOutput(); err != nil {
			skipUnlessCI(t, "%s: %v: %s", argv[0], err, out)
		}
	}
	t.Cleanup(func() {
		if err := unix.Unmount(dir, unix.MNT_DETACH); err != nil {
			t.Error(err)
		}
	})
	return dir
}

func skipUnlessCI(t *testing.T, format string, args ...any) {
	t.Helper()
	if os.Getenv("CI") != "" {
		t.Fatalf(format, args...)
	}
	t.Skipf(format, args...)
}

// pollAPI calls the API from the host "outside" until stop is called, each time on a new
// connection. A failed call fails the test.
func pollAPI(c *Cluster) (stop func()) {
	dial := grpc.WithContextDialer(func(ctx context.Context, _ string) (conn net.Conn, err error) {
		err = c.net.Do("outside", func() error {
			conn, err = new(net.Dialer).DialContext(ctx, "tcp4", c.join)
			return err
		})
		return conn, err
	})
	call := func() error {
		api, err := client.FromConfig(filepath.Join(c.dataDir("coordinator"), "client.yaml"), "muster", dial)
		if err != nil {
			return err
		}
		defer api.Close()
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		_, err = api.Pods.ListPods(ctx, &musterv1.ListPodsRequest{})
		return err
	}
	done := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		for last := false; !last; {
			select {
			case <-done:
				last = true
			case <-time.After(100 * time.Millisecond):
			}
			if err := call(); err != nil {
				c.t.Errorf("the API does not answer: %v", err)
				return
			}
		}
	})
	return func() {
		close(done)
		wg.Wait()
	}
}

// warning returns the message of a warning event about the pod that has the given reason, or "" if
// there is none.
func (c *Cluster) warning(pod, reason string) string {
	var events struct {
		Items []struct {
			Type, Reason, Message string
			InvolvedObject        struct{ Kind, Name string }
		}
	}
	if c.JSON(&events, "get", "events") != nil {
		return ""
	}
	for _, e := range events.Items {
		if e.Type == "Warning" && e.Reason == reason && e.InvolvedObject.Kind == "Pod" && e.InvolvedObject.Name == pod {
			return e.Message
		}
	}
	return ""
}
