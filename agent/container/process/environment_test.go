package process_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/image/imagetest"
	"github.com/musterhq/muster/agent/supervisor"
)

// The tests in this file compare muster's containers with those of containerd 1.6 and runc 1.1,
// driven as the kubelet drives them.

func withAndWithoutImage(t *testing.T, test func(t *testing.T, b *fixture)) {
	t.Parallel()
	t.Run("Image", func(t *testing.T) { test(t, newImageFixture(t, userNamespace)) })
	t.Run("Host", func(t *testing.T) {
		b := newFixture(t)
		b.needs("user")
		test(t, b)
	})
}

// asUser runs a container as a user other than root.
func asUser(c *container.ContainerConfig) {
	if c.Image != "" || os.Geteuid() == 0 {
		c.UID, c.GID = 1000, 1000
	}
}

func TestStandardStreamsCanBeOpenedByName(t *testing.T) {
	withAndWithoutImage(t, func(t *testing.T, b *fixture) {
		const script = "cat /dev/stdin && : > /dev/stderr && test -O /dev/stdout -a -G /dev/stdout && echo out > /dev/stdout"
		b.expect(script, "out", asUser)
		c := b.sh("sleep 3600", asUser)
		if got := b.exec(c.ID, script); got != "out\n" {
			t.Errorf("a probe or hook prints %q", got)
		}
		for _, tty := range []bool{false, true} {
			_, got, err := b.interact(b.ctx, c.ID, script, func(c *container.Interaction) { c.TTY, c.Stdin = tty, strings.NewReader("") })
			if err != nil || strings.TrimSpace(got) != "out" {
				t.Errorf("muster exec, terminal %v, prints %q, %v", tty, got, err)
			}
		}
	})
}

func TestProcess1BelongsToTheContainersUser(t *testing.T) {
	withAndWithoutImage(t, func(t *testing.T, b *fixture) {
		for _, user := range []func(*container.ContainerConfig){asUser, func(*container.ContainerConfig) {}} {
			c := b.sh("trap 'echo reloaded' HUP; trap 'exit 143' TERM; echo ready; while :; do sleep 0.01; done", user)
			b.until("the trap", func() bool { return b.log(c.ID) == "ready\n" })
			if got := b.exec(c.ID, "kill -0 1 && echo note > /proc/1/fd/1 && kill -HUP 1"); got != "" {
				t.Fatal(got)
			}
			b.until("the note and the reload", func() bool { return b.log(c.ID) == "ready\nnote\nreloaded\n" })
			b.Exec(b.ctx, c.ID, container.ExecConfig{Argv: []string{"sh", "-c", "kill 1"}}) // can fail, because it kills the container
			b.until("the container to exit", func() bool { return b.find(c.ID).ExitCode == 143 })
		}
	})
}

func TestProcess1HasNoMoreRightsThanTheCommand(t *testing.T) {
	withAndWithoutImage(t, func(t *testing.T, b *fixture) {
		confined := func(c *container.ContainerConfig) { c.NoNewPrivileges, c.SeccompDefault = true, true }
		const script = `rights() { grep -hE '^(Uid|Gid|Groups|Cap|NoNewPrivs|Seccomp)' "$@" | sort -u; }
			may '[ "$(rights /proc/1/task/*/status)" = "$(rights /proc/$$/status)" ]'; grep -E '^(NoNewPrivs|Seccomp):' /proc/1/status`
		b.expect(script, "yes NoNewPrivs: 1 Seccomp: 2", confined)
		b.expect(script, "yes NoNewPrivs: 1 Seccomp: 2", confined, asUser)
	})
}

func TestCommandStartsWithTheUsualProcessState(t *testing.T) {
	var files syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files); err != nil {
		t.Fatal(err)
	}
	withAndWithoutImage(t, func(t *testing.T, b *fixture) {
		b.expect("umask; ulimit -n; ls /proc/self/fd", "0022 "+strconv.FormatUint(min(files.Max, 1<<20), 10)+" 0 1 2 3", asUser)
		b.expect("", "SigBlk: 0000000000000000 SigIgn: 0000000000000000", func(c *container.ContainerConfig) {
			c.Argv = []string{"grep", "-E", "^Sig(Blk|Ign)", "/proc/self/status"}
		})
	})
}

func terminationLog(c *container.ContainerConfig) { c.TerminationMessagePath = "/dev/termination-log" }

func TestDevHasTheStandardDevices(t *testing.T) {
	withAndWithoutImage(t, func(t *testing.T, b *fixture) {
		b.expect(`cd /dev; for d in null zero full random urandom tty ptmx; do test -c $d || echo $d; done
			may 'echo > null'; may head -c 1 urandom; may ': < ptmx'; may test -w shm; may ls fd/1`, "yes yes yes yes yes", asUser, terminationLog)
	})
}

func TestDevicesOfAnImageAreItsOwn(t *testing.T) {
	t.Parallel()
	const script = "may touch /dev/null; may chown app /dev/zero; may chmod 600 /dev/zero; may ln -sf /dev/urandom /dev/random"
	b := newImageFixture(t, userNamespace)
	if os.Geteuid() != 0 {
		b.expect("may touch /dev/null", "yes")
		return
	}
	b.expect("stat -c %u:%g /dev/null /dev/pts /dev/mqueue /dev/termination-log | sort -u; "+script, "0:0 yes yes yes yes", terminationLog)
	privileged := newImageFixture(t, nil)
	privileged.expect("may touch /dev/null; may test -O /dev/null", "yes yes")
	privileged.expect("may ln -sf /dev/urandom /dev/random", "yes",
		func(c *container.ContainerConfig) { c.DropCapabilities = []string{"MKNOD"} })
}

// The device is /dev/zero, so the test does no harm if it fails.
func TestContainerCannotUseADeviceThatItCreatesInAnotherContainer(t *testing.T) {
	t.Parallel()
	b := newImageFixture(t, func(c *container.PodConfig) { c.SharePID = os.Geteuid() == 0 })
	b.needs("full")
	b.sh("", func(c *container.ContainerConfig) {
		c.Name = "other"
		c.Argv = []string{"sleep", "3600"}
		c.DropCapabilities = []string{"MKNOD"}
	})
	b.expect("cd /proc/$(pidof sleep)/root/dev && may mknod z c 1 5 && may head -c 1 z", "yes no")
}

// The device is /dev/zero, so the test does no harm if it fails.
func TestContainerThatReachesOtherFileSystemsCreatesDevicesOnlyOnRequest(t *testing.T) {
	t.Parallel()
	b, sleep := newImageFixture(t, nil), unique()
	b.needs("full")
	b.sh("", func(c *container.ContainerConfig) {
		c.Name = "other"
		c.Argv = []string{"sleep", sleep}
		c.DropCapabilities = []string{"MKNOD"}
		c.WorkingDir = "/dev"
	})
	b.until("the command", func() bool { return running("sleep", sleep) == 1 })
	const create = "may 'mknod z c 1 5 && head -c 1 z'; rm -f z"
	dir := t.TempDir()
	b.expect("cd /v && "+create, "no", func(c *container.ContainerConfig) { c.Mounts = []container.Mount{{Source: dir, Target: "/v"}} })

	b = newImageFixture(t, hostPID)
	inOtherPod := fmt.Sprintf("cd /proc/%d/cwd && %s", pids("sleep", sleep)[0], create)
	b.expect(inOtherPod, "no")
	b.expect("may mknod /z c 1 5", "yes", func(c *container.ContainerConfig) { c.AddCapabilities = []string{"MKNOD"} })
}

func TestSharedMemoryAndOutputHaveContainerdsModes(t *testing.T) {
	t.Parallel()
	b := newImageFixture(t, userNamespace)
	b.needs("full")
	b.expect("cp /bin/busybox /dev/shm/true; may /dev/shm/true; stat -Lc %a /dev/stdout /dev/stderr", "no 600 600")
}

// runc enters the working directory before it switches the user.
func TestUserStartsInAWorkingDirectoryThatOnlyRootMayEnter(t *testing.T) {
	t.Parallel()
	b := newImageFixture(t, userNamespace)
	b.needs("full")
	b.image = load(t, b.Images(), imagetest.BusyBox(t, imagetest.Config{}, imagetest.File{Name: "closed/", Mode: 0o700}))
	c := b.sh("readlink /proc/self/cwd; exec sleep 3600", asUser, func(c *container.ContainerConfig) { c.WorkingDir = "/closed" })
	b.until("the output", func() bool { return b.log(c.ID) != "" })
	if got := b.log(c.ID) + b.exec(c.ID, "readlink /proc/self/cwd; ls 2>&- || echo denied"); got != "/closed\n/closed\ndenied\n" {
		t.Errorf("the command and an exec print %q", got)
	}
}

func TestWorkingDirectoryCannotLeadOutOfTheImage(t *testing.T) {
	t.Parallel()
	b := newImageFixture(t, func(c *container.PodConfig) { c.SharePID = os.Geteuid() == 0 })
	b.needs("full")
	b.image = load(t, b.Images(), imagetest.BusyBox(t, imagetest.Config{}, imagetest.File{Name: "out -> /proc/1/root/usr"}))
	if _, err := b.trySh("true", func(c *container.ContainerConfig) { c.WorkingDir = "/out" }); !errors.Is(err, container.ErrCannotStart) {
		t.Errorf("got %v, want ErrCannotStart", err)
	}
}

func TestTerminationMessageIsPrivateAndReported(t *testing.T) {
	withAndWithoutImage(t, func(t *testing.T, b *fixture) {
		for _, c := range []struct {
			path     string
			fallback bool
			script   string
			want     string
		}{
			{script: "echo first >> $F; exit 7", want: "first\n"},
			{script: "echo second >> $F", want: "second\n"},
			{path: "/var/muster-test/why", script: `printf 'a\377b' > $F`, want: "a?b"},
			{script: "yes | head -c 9000 > $F; echo z >> $F", want: strings.Repeat("y\n", 2047) + "z\n"},
			{script: "echo log; exit 1"},
			{fallback: true, script: "echo log"},
			{fallback: true, script: "echo log; echo file > $F; exit 1", want: "file\n"},
			{fallback: true, script: "yes | head -n 100; echo z; exit 1", want: strings.Repeat("y\n", 79) + "z\n"},
		} {
			id := b.sh(c.script, asUser, terminationLog, func(cfg *container.ContainerConfig) {
				if c.path != "" {
					cfg.TerminationMessagePath = c.path
				}
				cfg.ReadOnlyRoot = true
				cfg.FallbackToLogs = c.fallback
				cfg.Env = append(cfg.Env, "F="+cfg.TerminationMessagePath)
			}).ID
			b.until("the container to exit", func() bool { return !b.find(id).Running })
			if got := b.find(id).Message; got != c.want {
				t.Errorf("%s: message %q, want %q; log %q", c.script, got, c.want, b.log(id))
			}
		}
	})
}

func TestPathIsSearchedWithTheRightsOfTheUser(t *testing.T) {
	withAndWithoutImage(t, func(t *testing.T, b *fixture) {
		b.needs("full")
		dir := t.TempDir()
		for name, modes := range map[string][2]os.FileMode{"closed": {0o700, 0o755}, "forbidden": {0o755, 0o700}, "open": {0o755, 0o755}} {
			sub := filepath.Join(dir, name)
			if err := errors.Join(os.Mkdir(sub, modes[0]), os.WriteFile(sub+"/tool", []byte("#!/bin/sh\necho "+name), modes[1])); err != nil {
				t.Fatal(err)
			}
		}
		b.expect("", "open", asUser, func(c *container.ContainerConfig) {
			c.Argv, c.Env = []string{"tool"}, []string{"PATH=/opt/closed:/opt/forbidden:/opt/open"}
			c.Mounts = []container.Mount{{Source: dir, Target: "/opt"}}
		})
	})
}

func TestFailedStartIsNeverListed(t *testing.T) {
	withAndWithoutImage(t, func(t *testing.T, b *fixture) {
		for range 10 {
			failed := make(chan error, 1)
			go func() {
				_, err := b.trySh("", func(c *container.ContainerConfig) { c.Argv = []string{"no-such-program"} })
				failed <- err
			}()
			b.until("the failure", func() bool {
				if l, err := b.List(b.ctx); err != nil || l.Complete && len(l.Pods[0].Containers) > 0 {
					t.Errorf("listed %+v, %v", l, err)
				}
				return len(failed) > 0
			})
			if err := <-failed; !errors.Is(err, container.ErrCannotStart) || !strings.Contains(err.Error(), "not found in $PATH") {
				t.Errorf("got %v", err)
			}
		}
	})
}

func TestStopSignalReachesACommandThatSwitchedItsUser(t *testing.T) {
	t.Parallel()
	b := newImageFixture(t, userNamespace)
	b.needs("full")
	c := b.sh(`exec su app -c 'trap "exit 5" PWR; echo ready; while :; do sleep 0.01; done'`,
		func(c *container.ContainerConfig) {
			c.StopSignal, c.DropCapabilities = int(syscall.SIGPWR), []string{"KILL"}
		})
	b.until("the trap", func() bool { return b.log(c.ID) == "ready\n" })
	if err := b.StopContainer(b.ctx, c.ID, 20*time.Second); err != nil || b.find(c.ID).ExitCode != 5 {
		t.Errorf("exited with %+v, %v; want exit code 5", b.find(c.ID), err)
	}
}

func TestCommandOfAnImageIsProcess1(t *testing.T) {
	t.Parallel()
	b := newImageFixture(t, userNamespace)
	b.expect(`printf '#!/bin/sh\necho $$ $PPID' > /init; chmod +x /init; exec /init`, "1 0")
	b.expect(`kill -9 $$; kill -USR1 1; (sleep 9 & echo $! > /pid); grep PPid /proc/$(cat /pid)/status`, "PPid: 1")

	sleep := unique()
	c := b.sh("exec /bin/sleep " + sleep)
	b.until("the command", func() bool { return running("/bin/sleep", sleep) == 1 })
	if err := b.StopContainer(b.ctx, c.ID, 100*time.Millisecond); err != nil || b.find(c.ID).ExitCode != 137 {
		t.Errorf("without a handler, the command ended with %+v, %v; want exit code 137", b.find(c.ID), err)
	}
}

func TestExecSeesOnlyItsReaperOrPauseOfMuster(t *testing.T) {
	// The script lists the name and command line of all processes but itself, without forking.
	const list = `for p in /proc/[0-9]*; do [ $p = /proc/$$ ] || { read n < $p/comm; read c < $p/cmdline; echo $n $c; }; done`
	for name, c := range map[string]struct {
		image, shared bool
		want          string
	}{
		"Image":       {true, false, "-\nsleep sleep3600\n"},
		"Host":        {false, false, "pause /pause\nsleep sleep3600\n"},
		"SharedImage": {true, true, "pause /pause\nsleep sleep3600\n"},
		"SharedHost":  {false, true, "pause /pause\nsleep sleep3600\n"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := newImageFixture(t, func(p *container.PodConfig) {
				userNamespace(p)
				p.SharePID = c.shared && os.Geteuid() == 0
			})
			if c.shared {
				b.needs("full")
			}
			if !c.image {
				b.image = ""
			}
			id := b.sh("", func(c *container.ContainerConfig) { c.Argv = []string{"sleep", "3600"} }).ID
			var got string
			defer func() { t.Logf("the container sees %q", got) }()
			b.until("only the expected processes", func() bool {
				got = b.exec(id, list)
				return slices.Equal(slices.Sorted(strings.Lines(got)), slices.Collect(strings.Lines(c.want)))
			})
		})
	}
}

// The container sees an exec's process from its fork on. The test stretches that moment with a long
// search in PATH.
func TestStartingExecRevealsNothingOfMuster(t *testing.T) {
	t.Parallel()
	b := newImageFixture(t, userNamespace)
	c := b.sh(`while :; do for p in /proc/[0-9]*; do
		read pid name state parent rest < $p/stat && [ $parent -gt 1 ] && kill -STOP $pid || continue
		until grep -q '^State:.[TZ]' $p/status || [ ! -e $p ]; do :; done
		if grep -q '^State:.T' $p/status; then
			echo "$(cat $p/comm $p/cmdline $p/environ | tr -d '\0')" $(readlink $p/exe; readlink $p/fd/1) end; exec sleep 3600
		fi
	done; done 2>/dev/null`)
	path := "PATH=" + strings.Repeat("/bin/../x:", 50_000)
	ctx, cancel := context.WithCancel(b.ctx)
	var execs sync.WaitGroup
	defer execs.Wait()
	defer cancel()
	execs.Go(func() {
		for ctx.Err() == nil { // each exec fails, until the container suspends one
			b.Exec(ctx, c.ID, container.ExecConfig{Argv: []string{"missing"}, Env: []string{path}})
		}
	})
	b.until("the container to catch an exec", func() bool { return b.log(c.ID) != "" })
	if got := b.log(c.ID); got != "- end\n" {
		t.Errorf("the container sees %q, want only the name -", got)
	}
}

func TestExecHasTheRightsAndNamespacesOfTheCommand(t *testing.T) {
	withAndWithoutImage(t, func(t *testing.T, b *fixture) {
		const script = `grep -E '^(Uid|Gid|Groups|Cap|NoNewPrivs|Seccomp|Sig(Blk|Ign)|Umask)' /proc/self/status
			cat /proc/self/limits /proc/self/cgroup; for n in /proc/self/ns/*; do readlink $n; done; echo end`
		confined := func(c *container.ContainerConfig) {
			c.Name = "confined"
			c.NoNewPrivileges = true
			c.SeccompDefault = true
		}
		for _, change := range [][]func(*container.ContainerConfig){nil, {confined, asUser}} {
			c := b.sh(script+"; exec sleep 3600", change...)
			b.until("the output", func() bool { return strings.HasSuffix(b.log(c.ID), "end\n") })
			if got := b.exec(c.ID, script); got != b.log(c.ID) {
				t.Errorf("an exec has\n%s\nthe command has\n%s", got, b.log(c.ID))
			}
		}
	})
}

func TestHostCommandEndsAtSIGTERMWithoutAHandler(t *testing.T) {
	t.Parallel()
	eachMode(t, func(t *testing.T, b *fixture) {
		c := b.sh("exec sleep 3600")
		if err := b.StopContainer(b.ctx, c.ID, time.Minute); err != nil || b.find(c.ID).Signal != int32(syscall.SIGTERM) {
			t.Errorf("got %+v, %v", b.find(c.ID), err)
		}
	})
}

func TestExecThatDiesWithItsContainerReportsTheEnd(t *testing.T) {
	withAndWithoutImage(t, func(t *testing.T, b *fixture) {
		c := b.sh("until test -e $MUSTER_POD_DIR/go; do sleep 0.01; done")
		r, err := b.Exec(b.ctx, c.ID, container.ExecConfig{Argv: []string{"sh", "-c", ": > $MUSTER_POD_DIR/go; exec sleep 3600"}})
		if !errors.Is(err, container.ErrNotRunning) {
			t.Errorf("got %+v, %v; want ErrNotRunning", r, err)
		}
	})
}

func TestExecWorksAfterTheContainerHasKilledAllItCan(t *testing.T) {
	withAndWithoutImage(t, func(t *testing.T, b *fixture) {
		c := b.sh("sleep 3600 & kill -9 -1; echo killed; exec sleep 3600")
		b.until("the kill", func() bool { return b.log(c.ID) == "killed\n" })
		if got := b.exec(c.ID, "echo again"); got != "again\n" {
			t.Errorf("got %q", got)
		}
	})
}

// runc 1.1 reports a start, prints "exec PATH: CAUSE" and exits with 1.
func TestUnusableProgramStartsAndExitsWith1(t *testing.T) {
	t.Parallel()
	b := newImageFixture(t, userNamespace)
	b.image = load(t, b.Images(), imagetest.BusyBox(t, imagetest.Config{},
		imagetest.File{Name: "bin/plain", Mode: 0o755, Content: "echo hello"},
		imagetest.File{Name: "bin/orphan", Mode: 0o755, Content: "#!/none"}))
	other := b.sh("sleep 3600", func(c *container.ContainerConfig) { c.Name = "other" })
	for name, want := range map[string]string{
		"plain": "exec /bin/plain: exec format error\n", "orphan": "exec /bin/orphan: no such file or directory\n",
	} {
		c := b.sh("", func(c *container.ContainerConfig) { c.Argv = []string{name} })
		b.until("the exit", func() bool { return !b.find(c.ID).Running })
		if got := b.find(c.ID); got.ExitCode != 1 || got.Reason != "Error" || b.log(c.ID) != want {
			t.Errorf("got %+v with the log %q, want exit code 1 and %q", got, b.log(c.ID), want)
		}
		r, err := b.Exec(b.ctx, other.ID, container.ExecConfig{Argv: []string{name}})
		if err != nil || r.ExitCode != 1 || string(r.Stderr) != want {
			t.Errorf("exec: %+v, %v; want exit code 1 and %q", r, err, want)
		}
	}
}

func TestBackgroundJobOfAHookKeepsItsOutput(t *testing.T) {
	withAndWithoutImage(t, func(t *testing.T, b *fixture) {
		c := b.sh("cd $MUSTER_POD_DIR; until test -e done; do sleep 0.01; done")
		b.exec(c.ID, "cd $MUSTER_POD_DIR; (until test -e go; do sleep 0.01; done; seq 50000 && echo more >&2 && touch done) &")
		if err := os.WriteFile(filepath.Join(b.Dirs(b.ref).Pod, "go"), nil, 0o644); err != nil {
			t.Fatal(err)
		}
		b.until("the job's end", func() bool { return !b.find(c.ID).Running })
	})
}

// initPID returns the PID of the init process of the pod's only container.
func (b *fixture) initPID() int {
	b.t.Helper()
	client := supervisor.Client{Dir: filepath.Join(b.dir, "pods", b.ref.UID+"-7")}
	state, err := client.State(b.ctx)
	if err != nil || state.Containers[0].PID == 0 {
		b.t.Fatalf("got %+v, %v", state, err)
	}
	return state.Containers[0].PID
}

func TestInitAndPauseKeepAlmostNoMemory(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	b.needs("user")
	pause := b.exec(b.sh("sleep 3600").ID, "cat /proc/1/smaps_rollup")
	init, err := os.ReadFile("/proc/" + strconv.Itoa(b.initPID()) + "/smaps_rollup")
	for name, text := range map[string]string{"init": string(init), "pause": pause} {
		var kib int
		_, rest, _ := strings.Cut(text, "Anonymous:")
		fmt.Sscan(rest, &kib)
		if kib == 0 || kib<<10/os.Getpagesize() > 40 {
			t.Errorf("%s has %d KiB, %v; a Go runtime has more than 100 pages", name, kib, err)
		}
	}
}
