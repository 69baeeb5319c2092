package process_test

import (
	"errors"
	"fmt"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/container"
)

// Decision 90 names the tests in this file.

// The test looks from the node, and writes nothing.
func TestProgramThatStartsAnImageCannotBeChanged(t *testing.T) {
	t.Parallel()
	b := newImageFixture(t, nil)
	b.needs("full")
	b.sh("sleep 3600")
	var mount unix.Statfs_t
	if err := unix.Statfs(fmt.Sprintf("/proc/%d/exe", b.initPID()), &mount); err != nil || mount.Flags&unix.ST_RDONLY == 0 {
		t.Errorf("the program's mount has the flags %#x, %v; want it read-only", mount.Flags, err)
	}
	file, err := os.OpenFile(fmt.Sprintf("/proc/%d/exe", b.supervisor().PID), os.O_WRONLY, 0)
	if !errors.Is(err, unix.ETXTBSY) {
		file.Close()
		t.Errorf("opening the running supervisor for writing gives %v, want ETXTBSY", err)
	}
}

func TestNoVolumeCoversProc(t *testing.T) {
	t.Parallel()
	b := newImageFixture(t, userNamespace)
	for _, target := range []string{"/proc", "/proc/empty"} {
		_, err := b.trySh("true", func(c *container.ContainerConfig) {
			c.Mounts = []container.Mount{{Source: t.TempDir(), Target: target}}
		})
		if !errors.Is(err, container.ErrCannotStart) {
			t.Errorf("a volume at %s: got %v, want ErrCannotStart", target, err)
		}
	}
	b.expect("stat -fc %T /proc; may ls /proc/empty", "proc no", func(c *container.ContainerConfig) {
		c.ReadOnlyRoot = true
		c.ImageVolumes = []string{"/proc", "/proc/empty"}
	})
}

func TestEveryMountBelowSysIsReadOnly(t *testing.T) {
	t.Parallel()
	b := newImageFixture(t, userNamespace)
	b.expect(`grep -E '^[^ ]+ /sys[ /]' /proc/mounts | cut -d' ' -f4 | cut -d, -f1 | sort -u`, "ro")
}

func TestOnlyAddedCapabilitiesAreInheritable(t *testing.T) {
	t.Parallel()
	const show = "grep CapInh /proc/self/status | cut -f2"
	add := func(c *container.ContainerConfig) { c.AddCapabilities = []string{"CHOWN"} }
	b := newImageFixture(t, userNamespace)
	b.expect(show, "0000000000000000", add)
	b.expect(show, "0000000000000000", asUser)
	if os.Geteuid() == 0 {
		b.expect(show, "0000000000000001", asUser, add)
	}
}
