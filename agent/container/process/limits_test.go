package process_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/container/containertest"
	"github.com/musterhq/muster/agent/container/process"
	"github.com/musterhq/muster/agent/supervisor"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/sys/proc"
	"github.com/musterhq/muster/internal/tools/testenv"
)

func TestAllProcessesOfAContainerHaveItsOOMScore(t *testing.T) {
	withAndWithoutImage(t, func(t *testing.T, b *fixture) {
		c := b.sh("cat /proc/self/oom_score_adj; exec sleep 3600", func(c *container.ContainerConfig) { c.OOMScoreAdj = 1000 })
		b.until("the output", func() bool { return b.log(c.ID) != "" })
		if got := b.log(c.ID) + b.exec(c.ID, "cat /proc/self/oom_score_adj /proc/1/oom_score_adj"); got != "1000\n1000\n1000\n" {
			t.Errorf("command, exec and init have %q, want 1000", got)
		}
		own, _ := os.ReadFile("/proc/self/oom_score_adj")
		if got, err := os.ReadFile(fmt.Sprintf("/proc/%d/oom_score_adj", b.supervisor().PID)); err != nil || string(got) != string(own) {
			t.Errorf("the supervisor has %q, %v; want the agent's %q", got, err, own)
		}
		got := b.output("cat /proc/self/oom_score_adj", func(c *container.ContainerConfig) { c.Name, c.OOMScoreAdj = "low", -997 })
		if got != "-997\n" && got != string(own) {
			t.Errorf("got %q, want -997, or the agent's %q if it may not lower the value", got, own)
		}
	})
}

func (b *fixture) awaitHit(name, reason string) {
	b.t.Helper()
	b.until(reason, func() bool { return b.LimitHits(b.ref)[container.LimitHit{Container: name, Reason: reason}] > 0 })
	if hits := b.LimitHits(b.ref); len(hits) != 1 {
		b.t.Errorf("got the hits %v, want only %s", hits, reason)
	}
}

func TestHitsOfCgroupLimitsAreCounted(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ script, container, reason string }{
		{"tail /dev/zero; exec sleep 3600", "main", spec.ReasonOOMKilled},
		{"for i in $(seq 30); do sleep 3600 & done", "", spec.ReasonPIDLimitReached},
	} {
		groups := cgroups(t)
		b := newFixtureOf(t, func(c *container.PodConfig) { c.Limits.PIDs = 20 }, func(c *process.Config) { c.Cgroups = groups(c.DataDir) })
		b.removeOnCleanup()
		if info, _ := b.Info(b.ctx); !info.Limits {
			testenv.Unprivileged(t, "this user can't create cgroups")
		}
		b.sh(c.script, func(c *container.ContainerConfig) { c.Limits.MemoryBytes = 32 << 20 })
		b.awaitHit(c.container, c.reason)
	}
}

func TestOOMKillOfAChildIsTheReasonOfTheExit(t *testing.T) {
	t.Parallel()
	groups := cgroups(t)
	b := newFixture(t, func(c *process.Config) { c.Cgroups = groups(c.DataDir) })
	b.removeOnCleanup()
	if info, _ := b.Info(b.ctx); !info.Limits {
		testenv.Unprivileged(t, "this user can't create cgroups")
	}
	for _, run := range [][2]string{{"tail /dev/zero; exit 1", "OOMKilled"}, {"exit 1", "Error"}} {
		c := b.sh(run[0], func(c *container.ContainerConfig) { c.Limits.MemoryBytes = 32 << 20 })
		b.until("the exit", func() bool { return !b.find(c.ID).Running })
		if got := b.find(c.ID); got.Reason != run[1] {
			t.Errorf("%s: got %+v, want %s", run[0], got, run[1])
		}
	}
}

func TestLogAboveTheRateIsSlowedAndComplete(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	const lines = (supervisor.LogBurst + 2*supervisor.LogRate) / 48 // an entry has about 48 bytes
	start := time.Now()
	c := b.sh(fmt.Sprintf("seq 1000001 %d", 1000000+lines))
	b.until("the script to exit", func() bool { return !b.find(c.ID).Running })
	if took := time.Since(start); took < time.Second {
		t.Errorf("the log was written in %v, want about 2s", took)
	}
	got := strings.Fields(b.log(c.ID)) // rotation has removed the first lines
	if first, _ := strconv.Atoi(got[0]); first+len(got)-1 != 1000000+lines {
		t.Errorf("the log has %d lines from %s to %s", len(got), got[0], got[len(got)-1])
	}
}

func TestLogFloodIsReportedAndCanBeStopped(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	c := b.sh(`yes ""`)
	b.awaitHit("main", spec.ReasonLogThrottled)
	if err := b.StopContainer(b.ctx, c.ID, 0); err != nil {
		t.Error(err)
	}
}

func TestDiscardedOutputOfExecsIsSlowed(t *testing.T) {
	t.Parallel()
	const size = (supervisor.LogBurst + 2*supervisor.LogRate) * supervisor.DiscardFactor
	for name, format := range map[string]string{"Command": "%s", "BackgroundJob": "(%s) &"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := newFixture(t)
			c := b.sh("sleep 3600")
			start := time.Now()
			b.exec(c.ID, fmt.Sprintf(format, fmt.Sprintf("dd if=/dev/zero bs=64k count=%d && touch $MUSTER_POD_DIR/done", size>>16)))
			b.until("the end of the output", func() bool {
				_, err := os.Stat(filepath.Join(b.Dirs(b.ref).Pod, "done"))
				return err == nil
			})
			if took := time.Since(start); took < 1900*time.Millisecond {
				t.Errorf("the output was discarded in %v, want at least 2s", took)
			}
		})
	}
}

// inotifyArg makes the test binary open inotify instances until it is refused. It then prints their
// number and sleeps.
const inotifyArg = "use-up-inotify"

func init() {
	if len(os.Args) == 2 && os.Args[1] == inotifyArg {
		n := 0
		for _, err := unix.InotifyInit(); err == nil; _, err = unix.InotifyInit() {
			n++
		}
		fmt.Println(n)
		time.Sleep(time.Hour)
	}
}

func TestEachPodHasItsOwnInotifyInstances(t *testing.T) {
	t.Parallel()
	b := newImageFixture(t, userNamespace)
	b.needs("full")
	limit, err := os.ReadFile("/proc/sys/fs/inotify/max_user_instances")
	if n, _ := strconv.Atoi(strings.TrimSpace(string(limit))); err != nil || n > 10000 {
		t.Skipf("the limit is %q, %v", limit, err)
	}
	// Check the owner first. If it were root, this test would use up the instances of the machine's
	// root.
	b.sh("exec sleep 3600")
	for _, s := range proc.Stats() {
		if s.PPID != b.supervisor().PID {
			continue
		}
		if ids, _ := os.ReadFile(fmt.Sprintf("/proc/%d/uid_map", s.PID)); strings.Contains(string(ids), "2000000000") {
			ns, err := os.Open(fmt.Sprintf("/proc/%d/ns/user", s.PID))
			if err != nil {
				t.Fatal(err)
			}
			owner, err := unix.IoctlGetUint32(int(ns.Fd()), unix.NS_GET_OWNER_UID)
			ns.Close()
			if err != nil || owner == 0 {
				t.Fatalf("the pod's user namespace belongs to user %d, %v", owner, err)
			}
		}
	}
	self, err := os.ReadFile("/proc/self/exe")
	if err != nil {
		t.Fatal(err)
	}
	if maps, _ := os.ReadFile("/proc/self/maps"); strings.Contains(string(maps), "/ld-") {
		t.Skip("the rest needs a static test binary")
	}
	program := t.TempDir() + "/program"
	containertest.WriteProgram(t, program, self)
	useUp := func(name string, uid int) string {
		c := b.sh("exec /program "+inotifyArg, func(c *container.ContainerConfig) {
			c.Name = name
			c.UID = uid
			c.Mounts = []container.Mount{{Source: program, Target: "/program", ReadOnly: true}}
		})
		b.until("the output", func() bool { return b.log(c.ID) != "" })
		return b.log(c.ID)
	}
	first, otherUser := useUp("first", 0), useUp("other-user", 1000)
	defer func(ref container.PodRef) { b.ref = ref }(b.ref)
	b.ref = b.addPod(userNamespace)
	if otherPod := useUp("first", 0); first != string(limit) || otherUser != "0\n" || otherPod != string(limit) {
		t.Errorf("a pod got %q, its second user %q, and another pod %q; want %q for each pod", first, otherUser, otherPod, limit)
	}
	fd, err := unix.InotifyInit()
	if err != nil {
		t.Fatalf("root can't use inotify: %v", err)
	}
	unix.Close(fd)
}
