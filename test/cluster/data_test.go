package cluster

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/tools/testenv"
)

// onlyNode is the name of the node in a cluster of one node.
const onlyNode = "node-1"

// A restart makes the only pod of a cluster restart in place, in a new sandbox.
type restart struct {
	name  string
	cause func(c *Cluster)
	// reboots is true if the node's memory is lost.
	reboots bool
	// forgets is true if the pod's status no longer names the previous instance of its container.
	forgets bool
}

// restartsInPlace lists the ways in which a fenced pod restarts on its node. The coordinator and
// the network stay down for at least the given time, and until the lease has expired.
func restartsInPlace(outage time.Duration) []restart {
	expire := func(c *Cluster) {
		time.Sleep(outage)
		c.Eventually(time.Minute, "the lease expires", func() bool { return len(c.Supervisors(onlyNode)) == 0 })
	}
	return []restart{
		{name: "a coordinator outage", cause: func(c *Cluster) {
			killServer(c, "coordinator")
			expire(c)
			c.StartCoordinator()
		}},
		{name: "a cut network", cause: func(c *Cluster) {
			c.net.Cut(onlyNode)
			expire(c)
			c.net.Heal(onlyNode)
		}},
		{name: "a sealed lease", cause: func(c *Cluster) {
			killServer(c, onlyNode)
			c.Eventually(2*time.Minute, "the coordinator looks for another node", func() bool {
				return strings.Contains(c.Muster("get", "events"), "FailedScheduling")
			})
			c.StartAgent(onlyNode)
		}},
		{name: "a killed supervisor", cause: func(c *Cluster) { c.signal(syscall.SIGKILL, c.Supervisors(onlyNode)...) }},
		{name: "a reboot", reboots: true, cause: func(c *Cluster) {
			rebootedMachine.begin(c, onlyNode)
			rebootedMachine.end(c, onlyNode)
		}},
		// The simulated hosts share the page cache, so the test itself empties the files that
		// muster writes without fsync.
		{name: "a power failure", reboots: true, forgets: true, cause: func(c *Cluster) {
			rebootedMachine.begin(c, onlyNode)
			for _, pattern := range []string{"pods/*/pod", "pods/*/supervisor", "pods/*/c/*/state", "state/pods/*.json"} {
				files, _ := filepath.Glob(filepath.Join(c.dataDir(onlyNode), pattern))
				if len(files) == 0 {
					c.t.Fatalf("no file matches %s", pattern)
				}
				for _, f := range files {
					if err := os.Truncate(f, 0); err != nil {
						c.t.Fatal(err)
					}
				}
			}
			rebootedMachine.end(c, onlyNode)
			c.Eventually(time.Minute, "the agent sets the empty state file aside", func() bool {
				damaged, _ := filepath.Glob(filepath.Join(c.dataDir(onlyNode), "state/pods/*.damaged"))
				return len(damaged) == 1 && os.Remove(damaged[0]) == nil // mustLeaveNothing would report it
			})
		}},
	}
}

// restoreAfterExpiry restores the coordinator after the pod's lease has expired. The pod gets a new
// epoch after 2 min 24 s.
var restoreAfterExpiry = restart{name: "a restore", forgets: true, cause: func(c *Cluster) {
	file := filepath.Join(c.Dir, "a.snapshot")
	c.Muster("snapshot", "save", file)
	killServer(c, "coordinator")
	c.Eventually(time.Minute, "the lease expires", func() bool { return len(c.Supervisors(onlyNode)) == 0 })
	c.restore(file)
	c.StartCoordinator()
}}

func killServer(c *Cluster, name string) {
	c.t.Helper()
	c.signal(syscall.SIGKILL, c.Process(name).Pid())
	c.Process(name).Wait(c.t, time.Minute)
}

// newInstance waits until a pod is Ready with a container other than old, and accepts commands. It
// returns the container's ID.
func newInstance(c *Cluster, pod, old string) (id string) {
	c.t.Helper()
	c.Eventually(4*time.Minute, pod+" is Ready with a new container", func() bool {
		p := c.Pod(pod)
		if !p.Ready() {
			return false
		}
		id = p.Status.ContainerStatuses[0].ContainerID
		if id == old {
			return false
		}
		_, err := c.Try("exec", pod, "--", "true")
		return err == nil
	})
	return id
}

// diary is a pod that appends a line to a file in each of its volumes at every start. It is ready
// once it has done that.
const diary = `apiVersion: v1
kind: Pod
metadata: {name: diary}
spec:
  terminationGracePeriodSeconds: 1
  volumes: [{name: disk, emptyDir: {}}, {name: part, emptyDir: {}}, {name: memory, emptyDir: {medium: Memory}}]
  containers:
  - name: main
    command: [sh, -c]
    args: ['for v in disk part memory; do echo x >>/mnt/$v/f; done; echo start $(wc -l </mnt/disk/f); touch /tmp/up; exec sleep 3600']
    startupProbe: {exec: {command: [test, -e, /tmp/up]}, periodSeconds: 1, timeoutSeconds: 30, failureThreshold: 30}
    volumeMounts:
    - {name: disk, mountPath: /mnt/disk}
    - {name: part, mountPath: /mnt/part, subPath: a/b}
    - {name: memory, mountPath: /mnt/memory}
`

// mustHaveStarts checks how many starts the pod "diary" finds in its volumes on disk and in memory.
func mustHaveStarts(c *Cluster, when string, disk, memory int) {
	c.t.Helper()
	got := c.Muster("exec", "diary", "--", "sh", "-c", "echo $(for v in disk part memory; do wc -l </mnt/$v/f; done)")
	if want := fmt.Sprintln(disk, disk, memory); got != want {
		c.t.Fatalf("%s: the volumes disk, part and memory have %q lines, want %q", when, got, want)
	}
}

func TestOnHostsVolumesAndLastLogSurviveRestartsInPlace(t *testing.T) {
	t.Parallel()
	all := restartsInPlace(0)
	if rounds(t) >= 20 {
		all = append(all, restoreAfterExpiry)
	}
	for _, r := range all {
		t.Run(r.name, func(t *testing.T) {
			Binary(t)
			t.Parallel()
			c := Start(t, 1, OnHosts(t, 1))
			c.Apply(diary)
			first := newInstance(c, "diary", "")
			r.cause(c)
			newInstance(c, "diary", first)
			inMemory := 2
			if r.reboots {
				inMemory = 1
			}
			mustHaveStarts(c, "after the restart", 2, inMemory)
			if log, err := c.Try("logs", "diary", "--previous"); !r.forgets && log != "start 1\n" {
				t.Errorf("the previous log is %q, %v, want the first start", log, err)
			}
			c.mustLeaveNothing()
		})
	}
}

func TestPostgreSQLOnAnEmptyDirKeepsItsRows(t *testing.T) {
	images := os.Getenv("MUSTER_IMAGES")
	if images == "" {
		t.Skip("needs images of real servers: make soak SUITE=images runs it")
	}
	db := realServer{name: "db", image: "postgres", port: 5432, volume: "emptyDir: {}", dataPath: "/var/lib/postgresql/data"}
	c := Start(t, 0, OnHosts(t, 1), WithLease(10*time.Second, 10*time.Second))
	registry := c.host("coordinator") + ":5000"
	c.serveImages(registry, images, []realServer{db})
	c.agentFlags = []string{"--images=", "--run-as=", "--allow-privileged-pods=false", "--insecure-registry", registry} // a default node
	c.StartAgent(onlyNode)
	c.Eventually(time.Minute, "the node is Ready", func() bool { return len(c.ReadyNodes()) == 1 })
	c.Apply(db.manifest(registry))
	query := func(sql string) (out string) {
		t.Helper()
		c.Eventually(time.Minute, "PostgreSQL has recovered", func() bool {
			_, err := c.Try("exec", "db", "--", "pg_isready")
			return err == nil
		})
		return c.Muster("exec", "db", "--", "psql", "-U", "postgres", "-Atq", "-c", sql)
	}
	id := newInstance(c, "db", "")
	query("create table t (n int)")
	for i, r := range append(restartsInPlace(30*time.Second), restoreAfterExpiry) {
		query("insert into t select generate_series(1, 1000)")
		begin := time.Now()
		r.cause(c)
		id = newInstance(c, "db", id)
		if got, want := query("select count(*) from t"), fmt.Sprintln(1000*(i+1)); got != want {
			t.Fatalf("after %s: %q rows, want %q", r.name, got, want)
		}
		if log, err := c.Try("logs", "db", "--previous"); !r.forgets && !strings.Contains(log, "ready to accept connections") {
			t.Errorf("after %s: the previous log is %q, %v", r.name, log, err)
		}
		t.Logf("%s: %d rows after %v", r.name, 1000*(i+1), time.Since(begin).Round(time.Second))
	}
	c.mustLeaveNothing()
}

func TestOnHostsAMoveEmptiesAnEmptyDirAndSaysSo(t *testing.T) {
	Binary(t)
	t.Parallel()
	c := Start(t, 2, OnHosts(t, 2))
	c.Apply(diary)
	id := newInstance(c, "diary", "")
	home := c.Pod("diary").Spec.NodeName

	killServer(c, home) // the agent misses the move
	id = newInstance(c, "diary", id)
	mustHaveStarts(c, "after the failover", 1, 1)
	c.Eventually(20*time.Second, "an event names the volume", func() bool {
		return strings.Contains(c.Muster("get", "events"), `the emptyDir "disk" starts empty`)
	})
	c.StartAgent(home)
	c.Eventually(30*time.Second, "the old node deletes the data", func() bool {
		left, _ := filepath.Glob(filepath.Join(c.dataDir(home), "pods", "*"))
		return len(left) == 0 && len(c.ReadyNodes()) == 2
	})

	c.Muster("move", "diary")
	newInstance(c, "diary", id)
	mustHaveStarts(c, "back on "+home, 1, 1)
	c.mustLeaveNothing()
}

func TestBarePodStaysWithItsHostPath(t *testing.T) {
	t.Parallel()
	c := Start(t, 2)
	w := c.NewWriters("counter")
	c.Apply(strings.Replace(w.Manifest("db"), "  annotations: {muster.dev/failover: fenced}\n", "", 1))
	id := newInstance(c, "db", "")
	home := c.Pod("db").Spec.NodeName

	deadMachine.begin(c, home)
	c.Eventually(30*time.Second, "the pod waits for its node", func() bool {
		return strings.Contains(c.Muster("why", "db"), "leaves its data in "+filepath.Dir(w.path)+" behind")
	})
	deadMachine.end(c, home)
	id = newInstance(c, "db", id)
	if _, err := c.Try("drain", home); err == nil || !strings.Contains(err.Error(), "--force to override): default/db") {
		t.Errorf("drain without --force: %v", err)
	}
	if epochs := c.epochs(w); len(epochs) != 1 {
		t.Fatalf("the pod has moved: its epochs are %v", epochs)
	}
	c.Muster("drain", home, "--force")
	newInstance(c, "db", id)
	if c.Pod("db").Spec.NodeName == home {
		t.Errorf("the pod is still on %s", home)
	}
}

func TestCleanupUnmountsMemoryVolumes(t *testing.T) {
	if os.Geteuid() != 0 {
		testenv.Unprivileged(t, "an emptyDir in memory needs a root agent")
	}
	t.Parallel()
	c := Start(t, 1) // when the test ends, Cluster.stop runs "muster dev cleanup", which fails on a mount point
	c.Apply(diary)
	newInstance(c, "diary", "")
}
