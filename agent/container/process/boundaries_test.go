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
	"github.com/musterhq/muster/agent/container/process"
	"github.com/musterhq/muster/internal/tools/testenv"
)

func TestDirectoryInAHostPathIsHiddenAtAnyTarget(t *testing.T) {
	withAndWithoutImage(t, func(t *testing.T, b *fixture) {
		host := t.TempDir()
		if err := os.MkdirAll(filepath.Join(host, "muster/data"), 0o755); err != nil {
			t.Fatal(err)
		}
		for target, seen := range map[string]string{"/tmp/no\u00a0break": "/tmp/no*break", "/": "/.."} {
			b.expect("may ls "+seen+"/muster; may ls "+seen+"/muster/data", "yes no", func(c *container.ContainerConfig) {
				c.Mounts, c.Hidden = []container.Mount{{Source: host, Target: target}}, []string{filepath.Join(host, "muster")}
			})
		}
	})
}

func TestMountPointInAHiddenDirectoryRevealsNothing(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	b.needs("user")
	b.expect("ls /usr/share", "message", func(c *container.ContainerConfig) {
		c.Hidden, c.TerminationMessagePath = []string{"/usr/share"}, "/usr/share/message"
	})
}

func TestLinkInAVolumeCreatesNoMountPointOnTheHost(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	b.needs("user")
	volume, host := t.TempDir(), t.TempDir()
	if err := os.Symlink("/opt", filepath.Join(volume, "link")); err != nil {
		t.Fatal(err)
	}
	_, err := b.trySh("true", func(c *container.ContainerConfig) {
		c.Mounts = []container.Mount{{Source: host, Target: "/opt"}, {Source: volume, Target: "/tmp/v"}}
		c.TerminationMessagePath = "/tmp/v/link/message"
	})
	if made, _ := os.ReadDir(host); len(made) > 0 || !errors.Is(err, container.ErrCannotStart) {
		t.Errorf("the host's directory has %v; got %v, want ErrCannotStart", made, err)
	}
}

func TestMountPointCreatesNoCgroup(t *testing.T) {
	t.Parallel()
	groups := cgroups(t)
	b := newImageFixture(t, userNamespace, func(c *process.Config) { c.Cgroups = groups(c.DataDir) })
	if info, _ := b.Info(b.ctx); !info.Limits {
		testenv.Unprivileged(t, "cgroups are unavailable")
	}
	_, err := b.trySh("true", func(c *container.ContainerConfig) {
		c.Mounts = []container.Mount{{Source: t.TempDir(), Target: "/sys/fs/cgroup/memory/new"}}
	})
	if !errors.Is(err, container.ErrCannotStart) {
		t.Errorf("got %v, want ErrCannotStart", err)
	}
}

func TestNullDeviceOfAnImageIsNotTheHostsAndCannotBeCovered(t *testing.T) {
	t.Parallel()
	b := newImageFixture(t, nil)
	var host syscall.Stat_t
	if err := syscall.Stat(os.DevNull, &host); err != nil {
		t.Fatal(err)
	}
	// chmod keeps the mode, so it does no harm if it reaches the host's device.
	script := fmt.Sprintf("for f in null stdin; do test $(stat -Lc %%d /dev/$f) = %d && chmod 666 /dev/$f 2>&- && echo $f; done; :", host.Dev)
	b.expect(script, "")
	c := b.sh("sleep 3600", func(c *container.ContainerConfig) { c.Name = "other" })
	if _, out, err := b.interact(b.ctx, c.ID, script); err != nil || out+b.exec(c.ID, script) != "" {
		t.Errorf("an exec can change the host's device: %q, %v", out, err)
	}
	_, err := b.trySh("true", func(c *container.ContainerConfig) { c.TerminationMessagePath = "/dev/null" })
	if !errors.Is(err, container.ErrCannotStart) || !strings.Contains(err.Error(), "/dev/null") {
		t.Errorf("got %v, want ErrCannotStart for /dev/null", err)
	}
}

func TestContainerStopsAfterManyUnansweredExecs(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	c := b.sh("sleep 3600")
	if err := syscall.Kill(b.initPID(), syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	for range 800 { // enough to fill the init's socket buffer and reach the supervisor's connection limit
		ctx, cancel := context.WithTimeout(b.ctx, 2*time.Millisecond)
		b.Exec(ctx, c.ID, container.ExecConfig{Argv: []string{"true"}})
		cancel()
	}
	b.until("the stop", func() bool { return b.StopContainer(b.ctx, c.ID, 0) == nil })
}
