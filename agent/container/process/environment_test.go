package process_test

import (
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/image/imagetest"
)

// docs/pods.md compares muster's containers with those of runc. The tests in this file check the claims in that comparison.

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
			c := b.sh("trap 'echo reloaded' HUP; echo ready; while :; do sleep 0.01; done", user)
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
				cfg.ReadOnlyRoot, cfg.FallbackToLogs, cfg.Env = true, c.fallback, append(cfg.Env, "F="+cfg.TerminationMessagePath)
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
	c := b.sh(`exec su app -c 'trap "exit 5" PWR; echo ready > /dev/stdout; while :; do sleep 0.01; done'`,
		func(c *container.ContainerConfig) {
			c.StopSignal, c.DropCapabilities = int(syscall.SIGPWR), []string{"KILL"}
		})
	b.until("the trap", func() bool { return b.log(c.ID) == "ready\n" })
	if err := b.StopContainer(b.ctx, c.ID, 20*time.Second); err != nil || b.find(c.ID).ExitCode != 5 {
		t.Errorf("exited with %+v, %v; want exit code 5", b.find(c.ID), err)
	}
}

func TestInitOfAnImageIsProcess1(t *testing.T) {
	t.Parallel()
	b := newImageFixture(t, userNamespace)
	init := imagetest.File{Name: "init", Mode: 0o755, Content: "#!/bin/sh\ntrap 'exit 5' TERM; echo $$; while :; do sleep 0.01; done"}
	b.image = load(t, b.Images(), imagetest.BusyBox(t, imagetest.Config{}, init))
	c := b.sh("", func(c *container.ContainerConfig) { c.Argv = []string{"/init"} })
	b.until("the PID in the log", func() bool { return b.log(c.ID) != "" })
	want := os.Geteuid() == 0 // without root, fencing requires muster's own init process to be PID 1
	if pid, name := b.log(c.ID), b.exec(c.ID, "cat /proc/1/comm"); (pid == "1\n") != want || (name == "init\n") != want {
		t.Errorf("the container's PID is %q, and an exec sees %q as process 1", pid, name)
	}
	if err := b.StopContainer(b.ctx, c.ID, 20*time.Second); err != nil || b.find(c.ID).ExitCode != 5 {
		t.Errorf("exited with %+v, %v; want exit code 5", b.find(c.ID), err)
	}
}

func TestExecWorksAfterItsServerWasKilled(t *testing.T) {
	withAndWithoutImage(t, func(t *testing.T, b *fixture) {
		c := b.sh("cd $MUSTER_POD_DIR; until test -e go; do sleep 0.01; done; p=$(cat server); kill -9 $p; " +
			"while test -e /proc/$p; do sleep 0.01; done; echo killed; sleep 3600")
		b.exec(c.ID, "echo $PPID > $MUSTER_POD_DIR/server")
		if err := os.WriteFile(filepath.Join(b.Dirs(b.ref).Pod, "go"), nil, 0o644); err != nil {
			t.Fatal(err)
		}
		b.until("the kill", func() bool { return b.log(c.ID) == "killed\n" })
		if got := b.exec(c.ID, "echo again"); got != "again\n" {
			t.Errorf("got %q", got)
		}
	})
}

func TestInitKeepsAlmostNoMemory(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	b.needs("user")
	c := b.sh("sleep 3600")
	kib, err := strconv.Atoi(strings.TrimSpace(b.exec(c.ID, "grep ^Anonymous /proc/1/smaps_rollup | tr -cd 0-9")))
	if pages := kib << 10 / os.Getpagesize(); err != nil || pages > 40 {
		t.Errorf("the init has %d pages, %v; a Go runtime has more than 100", pages, err)
	}
}
