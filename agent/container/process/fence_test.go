package process_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/container/cgroup"
	"github.com/musterhq/muster/agent/container/containertest"
	"github.com/musterhq/muster/agent/container/process"
	"github.com/musterhq/muster/agent/guard"
	"github.com/musterhq/muster/agent/supervisor"
	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/sys/proc"
	"github.com/musterhq/muster/internal/tools/testenv"
)

const killLead = fence.KillLead

// longLease is long enough for a test's setup, even if the machine stalls for several seconds.
const longLease = 8 * time.Second

// fenced returns a fixture with a guard. It prepares a lease that expires after the given duration,
// for a pod with FenceSlot 3.
// Call ensure to create that pod.
func fenced(t *testing.T, left time.Duration, change ...func(*process.Config)) (*fixture, *guard.Client) {
	t.Helper()
	dir := t.TempDir()
	if err := os.Chmod(filepath.Dir(dir), 0o755); err != nil {
		t.Fatal(err)
	}
	cfg := guard.Config{DataDir: dir, Argv: []string{containertest.BuildSupervisor(t)}, Listen: "127.0.0.1:0"}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	t.Cleanup(cancel)
	g, err := guard.Ensure(ctx, cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		g.Close()
		rec, err := supervisor.ReadProcessRecord(filepath.Join(dir, "guard"))
		if err := errors.Join(err, rec.Kill()); err != nil {
			t.Error(err)
		}
	})
	change = append(change, func(c *process.Config) { c.Fence = g })
	b := &fixture{Runtime: start(t, dir, change...), t: t, ctx: ctx, ref: newRef(), dir: dir}
	g.Page().Assign(3, b.ref.Epoch)
	g.Page().SetDeadline(3, proc.Boottime()+left)
	return b, g
}

func (b *fixture) ensure() (container.Pod, error) {
	b.t.Helper()
	b.t.Cleanup(func() {
		if err := b.RemovePod(context.Background(), b.ref); err != nil {
			b.t.Errorf("remove pod: %v", err)
		}
	})
	return b.EnsurePod(b.ctx, b.adjustPod(container.PodConfig{
		PodRef: b.ref, Namespace: "default", Name: "single", FenceSlot: 3, Grace: time.Second,
	}))
}

// writers starts a container in which the main process and a daemon each write a file every 5 ms.
// The returned function reports the time of the last write.
func (b *fixture) writers() (container.Container, func() time.Time) {
	b.t.Helper()
	dir := b.Dirs(b.ref).Pod
	loop := "while :; do date +%s.%N > $MUSTER_POD_DIR/$1; sleep 0.005; done"
	script := "trap '' TERM; setsid sh -c \"(trap '' TERM; set -- b; " +
		strings.ReplaceAll(loop, "$", "\\$") + ") & exit 0\"; set -- a; " + loop
	c := b.sh(script)
	last := func() (latest time.Time) {
		for _, n := range []string{"a", "b"} {
			if fi, err := os.Stat(filepath.Join(dir, n)); err == nil && fi.ModTime().After(latest) {
				latest = fi.ModTime()
			}
		}
		return latest
	}
	b.until("both writers", func() bool {
		_, e1 := os.Stat(filepath.Join(dir, "a"))
		_, e2 := os.Stat(filepath.Join(dir, "b"))
		return errors.Join(e1, e2) == nil
	})
	return c, last
}

func TestKernelFencesAStoppedSupervisor(t *testing.T) {
	t.Parallel()
	t.Run("Isolated", func(t *testing.T) { testStoppedSupervisor(t, nil) })
	t.Run("SharedPIDs", func(t *testing.T) {
		if os.Geteuid() != 0 {
			testenv.Unprivileged(t, "a shared PID namespace needs root")
		}
		testStoppedSupervisor(t, sharePID)
	})
}

func testStoppedSupervisor(t *testing.T, shape func(*container.PodConfig)) {
	t.Parallel()
	b, g := fenced(t, longLease)
	b.shape = shape
	if info, _ := b.Info(b.ctx); info.Fence != "kernel" {
		t.Skip("the kernel refuses namespaces")
	}
	p, err := b.ensure()
	if err != nil || p.Fence != "kernel" {
		t.Fatalf("%+v, %v", p, err)
	}
	c, last := b.writers()
	deadline := time.Now().Add(g.Page().Deadline(3, b.ref.Epoch) - proc.Boottime())
	sup := b.supervisor()
	if err := syscall.Kill(sup.PID, syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	b.until("the process to be suspended", func() bool { return sup.Stopped() })
	// Extending the lease has no effect now. A suspended supervisor cannot reset the timer that
	// kills the pod.
	g.Page().SetDeadline(3, proc.Boottime()+time.Hour)
	b.until("the pod's death", func() bool { return b.listedPod().Dead })
	// The container's last write must be shortly before the lease deadline. Allow it to be a few
	// seconds early, because a busy machine may stall the container.
	if lead := deadline.Sub(last()); lead <= 0 || lead > killLead+3*time.Second {
		t.Errorf("last write %v before the deadline, want about %v", lead, killLead)
	} else {
		t.Logf("last write %v before the deadline", lead)
	}
	if p := b.listedPod(); p.DeadReason != "LeaseExpired" || p.Containers[0].ID != c.ID || p.Containers[0].Reason != "LeaseExpired" {
		t.Errorf("got %+v", p)
	}
	written := last()
	for end := time.Now().Add(100 * time.Millisecond); time.Now().Before(end); <-time.After(10 * time.Millisecond) {
		if last() != written {
			t.Fatal("a writer is still running")
		}
	}
}

// After the fence has killed the supervisor, all of the pod's processes must stop within
// fence.KillLead.
func TestThrottledContainerDiesWithSupervisor(t *testing.T) {
	t.Parallel()
	groups := cgroups(t)
	b := newFixture(t, func(c *process.Config) { c.Cgroups = groups(c.DataDir) })
	b.needs("full")
	if info, err := b.Info(b.ctx); err != nil || !info.Limits {
		testenv.Unprivileged(t, fmt.Sprintf("this machine enforces no limits: %+v, %v", info, err))
	}
	beat, group := filepath.Join(b.Dirs(b.ref).Pod, "beat"), groups(b.dir).Pod(cgroup.PodName(b.ref.UID, b.ref.Epoch))
	b.sh(`exec perl -e '
		pipe(R, W);
		for (1..100) { if (!fork) { close(W); <R>; 1 while utime(undef, undef, "$ENV{MUSTER_POD_DIR}/beat") } }
		open(F, ">", "$ENV{MUSTER_POD_DIR}/beat");
		close(W); wait'`, func(c *container.ContainerConfig) { c.Limits = container.Limits{MilliCPU: 100} })
	b.until("100 busy processes", func() bool {
		_, err := os.Stat(beat)
		return err == nil
	})
	time.Sleep(time.Second)
	b.Runtime.Close() // otherwise the runtime would kill the processes itself
	sup, killed := b.supervisor(), time.Now()
	if err := sup.Kill(); err != nil {
		t.Fatal(err)
	}
	b.until("the processes to exit", func() bool {
		left, err := group.Processes()
		return err == nil && len(left) == 0
	})
	fi, err := os.Stat(beat)
	if err != nil {
		t.Fatal(err)
	}
	if after := fi.ModTime().Sub(killed); after > killLead {
		t.Errorf("a process of the container still ran %v after its supervisor was killed, want at most %v", after, killLead)
	}
}

func TestThrottledContainerStopsQuickly(t *testing.T) {
	t.Parallel()
	groups := cgroups(t)
	b := newFixture(t, func(c *process.Config) { c.Cgroups = groups(c.DataDir) })
	b.needs("full")
	if info, err := b.Info(b.ctx); err != nil || !info.Limits {
		testenv.Unprivileged(t, fmt.Sprintf("this machine enforces no limits: %+v, %v", info, err))
	}
	group := groups(b.dir).Pod(cgroup.PodName(b.ref.UID, b.ref.Epoch))
	busy := func() container.Container {
		c := b.sh("cd $MUSTER_POD_DIR; rm -f start; mkfifo start; i=0; while [ $((i += 1)) -le 100 ]; do (read x < start; " +
			"while :; do :; done) & done; : > start; wait")
		b.until("100 processes", func() bool {
			all, err := group.Processes()
			return err == nil && len(all) > 100
		})
		// Set a very low CPU limit. Killed processes need CPU time to exit, which would take over
		// ten seconds under this limit.
		if _, err := groups(b.dir).MakePod(cgroup.PodName(b.ref.UID, b.ref.Epoch), cgroup.Limits{MilliCPU: 10}); err != nil {
			t.Fatal(err)
		}
		return c
	}
	c, begun := busy(), time.Now()
	if err := b.StopContainer(b.ctx, c.ID, 0); err != nil || time.Since(begun) > 10*time.Second {
		t.Errorf("killed after %v, %v", time.Since(begun), err)
	}
	busy()
	if err := b.RemovePod(b.ctx, b.ref); err != nil {
		t.Error(err)
	}
}

func TestPodRunsWhileDeadlineIsExtended(t *testing.T) {
	t.Parallel()
	b, g := fenced(t, longLease)
	if _, err := b.ensure(); err != nil {
		t.Fatal(err)
	}
	c := b.sh("sleep 3600")
	for end := time.Now().Add(longLease + time.Second); time.Now().Before(end); <-time.After(50 * time.Millisecond) {
		g.Page().SetDeadline(3, proc.Boottime()+longLease)
	}
	if got := b.find(c.ID); !got.Running {
		t.Fatalf("got %+v, want running", got)
	}
	if armed := g.Page().Armed(3); armed < proc.Boottime() || armed > g.Page().Deadline(3, b.ref.Epoch) {
		t.Errorf("the timer is armed %v before the deadline, want a time between now and the deadline", g.Page().Deadline(3, b.ref.Epoch)-armed)
	}
}

func TestFenceSendsSIGTERMBeforeKill(t *testing.T) {
	t.Parallel()
	// SIGKILL comes 500 ms after SIGTERM. On a stalled machine, the container may die before it
	// handles SIGTERM, so try up to five times.
	for range 5 {
		if reply := logOfExpiredPod(t); reply == "ready\nasked\n" {
			return
		} else if reply != "ready\n" {
			t.Fatalf("log %q", reply)
		}
	}
	t.Error("no pod received SIGTERM")
}

// logOfExpiredPod lets a pod's lease expire and returns its log. The container prints "asked" on
// SIGTERM.
func logOfExpiredPod(t *testing.T) string {
	t.Helper()
	b, _ := fenced(t, longLease)
	if _, err := b.ensure(); err != nil {
		t.Fatal(err)
	}
	c := b.sh("trap 'echo asked' TERM; echo ready; while :; do sleep 0.01; done")
	b.until("the trap", func() bool { return strings.HasPrefix(b.log(c.ID), "ready") })
	b.until("the container to exit", func() bool { return !b.find(c.ID).Running })
	if got := b.find(c.ID); got.Reason != "LeaseExpired" {
		t.Errorf("got %+v, want LeaseExpired", got)
	}
	_, err := b.StartContainer(b.ctx, b.ref, container.ContainerConfig{Name: "main", Argv: []string{"/bin/true"}, UID: -1, GID: -1})
	if !errors.Is(err, container.ErrFenced) && !errors.Is(err, container.ErrNotRunning) {
		t.Errorf("start after the fence: %v", err)
	}
	b.until("the supervisor to exit", func() bool { return b.listedPod().Dead })
	if p := b.listedPod(); p.DeadReason != "LeaseExpired" {
		t.Errorf("got %+v", p)
	}
	return b.log(c.ID)
}

func TestNothingStartsWithoutValidLease(t *testing.T) {
	t.Parallel()
	b, g := fenced(t, 900*time.Millisecond)
	if _, err := b.ensure(); !errors.Is(err, container.ErrFenced) {
		t.Errorf("with less than a second left: %v, want ErrFenced", err)
	}
	g.Page().Assign(3, b.ref.Epoch+1)
	g.Page().SetDeadline(3, proc.Boottime()+time.Hour)
	if _, err := b.ensure(); !errors.Is(err, container.ErrFenced) {
		t.Errorf("slot of another epoch: %v, want ErrFenced", err)
	}
	g.Page().Assign(3, b.ref.Epoch)
	g.Page().SetDeadline(3, proc.Boottime()+time.Hour)
	if _, err := b.ensure(); err != nil {
		t.Fatal(err)
	}
	b.sh("exec sleep 3600")
	// Shorten the lease. The supervisor's next periodic check of the deadline is half an hour away.
	// The test passes only if the supervisor also checks the deadline when it starts a container.
	g.Page().SetDeadline(3, proc.Boottime()+900*time.Millisecond)
	_, err := b.StartContainer(b.ctx, b.ref, container.ContainerConfig{Name: "late", Argv: []string{"/bin/true"}, UID: -1, GID: -1})
	if !errors.Is(err, container.ErrFenced) {
		t.Errorf("container with less than a second left: %v, want ErrFenced", err)
	}
}

func TestFencedPodNeedsAGuard(t *testing.T) {
	t.Parallel()
	r := start(t, t.TempDir())
	_, err := r.EnsurePod(t.Context(), container.PodConfig{PodRef: newRef(), FenceSlot: 1})
	if !errors.Is(err, container.ErrUnsupported) {
		t.Errorf("got %v, want ErrUnsupported", err)
	}
}

func TestGuardFencesPlainProcesses(t *testing.T) {
	t.Parallel()
	for name, hit := range map[string]func(*fixture){
		"SupervisorStopped": func(b *fixture) { syscall.Kill(b.supervisor().PID, syscall.SIGSTOP) },
		"SupervisorDead":    func(b *fixture) { syscall.Kill(b.supervisor().PID, syscall.SIGKILL) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b, _ := fenced(t, longLease, withoutIsolation)
			p, err := b.ensure()
			if err != nil || p.Fence != "best-effort" {
				t.Fatalf("%+v, %v", p, err)
			}
			sleep := unique()
			b.sh("trap '' TERM; " + daemonise(sleep) + "sleep " + sleep)
			b.until("both sleeps", func() bool { return running("sleep", sleep) == 2 })
			b.Runtime.Close() // leave the cleanup to the guard
			hit(b)
			b.until("the processes to exit", func() bool { return running("sleep", sleep) == 0 })
			b.Runtime = start(t, b.dir)
			b.until("the pod's death", func() bool { return b.listedPod().Dead })
		})
	}
}
