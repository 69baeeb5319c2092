package process_test

import (
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/supervisor"
	"github.com/musterhq/muster/internal/tools/testenv"
)

func inVolume(c *container.ContainerConfig) {
	c.Mounts = []container.Mount{{Volume: "v", Target: "/mnt"}}
}

// newSandbox replaces the sandbox of the fixture's pod.
func (b *fixture) newSandbox() {
	b.t.Helper()
	if err := b.StopPod(b.ctx, b.ref); err != nil {
		b.t.Fatal(err)
	}
	b.pod(b.ref)
}

// PostgreSQL 15 refuses to start unless it owns its data directory, and the mode is 0700 or 0750.
func TestVolumeKeepsItsOwnerAndModeInANewSandbox(t *testing.T) {
	if os.Geteuid() != 0 {
		testenv.Unprivileged(t, "a container can change owners only under a root agent")
	}
	for name, v := range map[string]container.PodVolume{
		"on disk": {GID: -1}, "on disk with a group": {GID: 2000}, "in memory with a group": {Memory: true, GID: 2000},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			v.Name = "v"
			b := newImageFixture(t, func(c *container.PodConfig) {
				userNamespace(c)
				c.Volumes = []container.PodVolume{v}
			})
			b.expect("echo kept >/mnt/f; chown 70:71 /mnt /mnt/f; chmod 00700 /mnt", "", inVolume)
			b.newSandbox()
			b.expect("stat -c %u:%g:%a /mnt /mnt/f; cat /mnt/f", "70:71:700 70:71:644 kept", inVolume)
		})
	}
}

func TestVolumeSurvivesTheLossOfThePodsRecords(t *testing.T) {
	for _, lost := range []string{supervisor.PodFile, supervisor.SupervisorFile} {
		t.Run(lost, func(t *testing.T) {
			t.Parallel()
			b := newFixture(t)
			b.needs("user")
			b.shape = func(c *container.PodConfig) { c.Volumes = []container.PodVolume{{Name: "v", GID: -1}} }
			b.newSandbox()
			b.output("echo kept >/mnt/f", inVolume)
			b.Runtime.Close()
			sup := b.supervisor()
			if err := sup.Kill(); err != nil {
				t.Fatal(err)
			}
			b.until("the supervisor to die", func() bool { return !sup.Alive() && !locked(t, filepath.Join(b.dir, "pods", b.ref.UID+"-7")) })
			if err := os.Truncate(filepath.Join(b.dir, "pods", b.ref.UID+"-7", lost), 0); err != nil { // as after a power failure
				t.Fatal(err)
			}
			start(t, b.dir).Close()
			b.Runtime = start(t, b.dir) // this runtime finds the directory that the previous one has renamed
			if l, err := b.List(b.ctx); err != nil || len(l.Pods) != 0 || !slices.Equal(l.Retained, []container.PodRef{b.ref}) {
				t.Fatalf("List: %+v, %v, want only the retained pod", l, err)
			}
			b.pod(b.ref)
			b.expect("cat /mnt/f", "kept", inVolume)
		})
	}
}

// locked reports whether a supervisor still holds the lock of a pod's directory.
func locked(t *testing.T, dir string) bool {
	t.Helper()
	f, err := os.Open(filepath.Join(dir, supervisor.LockFile))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	return syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB) != nil
}

func TestNewSandboxesKeepOneLogPerContainer(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	for range 3 {
		b.output("echo x")
		b.newSandbox()
	}
	kept, _ := filepath.Glob(filepath.Join(b.dir, "pods", "*", "last_*", "*"))
	if len(kept) != 2 || filepath.Base(kept[0]) != supervisor.LogFile || filepath.Base(kept[1]) != supervisor.StateFile {
		t.Errorf("kept %q, want one log and its state file", kept)
	}
}
