package process_test

import (
	"errors"
	"net"
	"os"
	"path/filepath"
	"testing"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/container/containertest"
	"github.com/musterhq/muster/agent/image/imagetest"
)

// The modes and owners are those of kubelet 1.34 with containerd 1.6.
func TestVolumesHaveTheKubeletsModesAndOwners(t *testing.T) {
	t.Parallel()
	b := newImageFixture(t, func(c *container.PodConfig) {
		userNamespace(c)
		if c.UserNamespace {
			c.Volumes = []container.PodVolume{
				{Name: "memory", Memory: true, Sticky: true, GID: -1}, {Name: "disk", GID: -1}, {Name: "config", Files: true, GID: -1},
				{Name: "secret", Files: true, Memory: true, Sticky: true, GID: 50},
			}
		}
	})
	b.needs("full")
	files := []container.File{{Path: "dir/key", Mode: 0o440}}
	if err := errors.Join(b.WriteFiles(b.ctx, b.ref, "secret", files), b.WriteFiles(b.ctx, b.ref, "config", files)); err != nil {
		t.Fatal(err)
	}
	mounts := func(c *container.ContainerConfig) {
		c.Mounts = []container.Mount{
			{Volume: "memory", Target: "/m"}, {Volume: "memory", SubPath: "part", Target: "/part"}, {Volume: "disk", Target: "/d"},
			{Volume: "config", Target: "/d/parent/c", ReadOnly: true}, {Volume: "secret", Target: "/s", ReadOnly: true},
		}
	}
	b.expect("stat -c %a /m /part /d /d/parent /d/parent/c /d/parent/c/dir/", "1777 1777 777 755 777 755", mounts)
	b.expect("cd /s; stat -c %a:%u:%g . ..data ..data/ dir dir/ dir/key", "3777:0:50 777:0:50 2755:0:50 777:0:50 2755:0:50 440:0:50", mounts)
	b.expect("grep -E ' /(m|s|dev/shm) .*nosuid' /proc/mounts | cut -d' ' -f2", "/dev/shm", mounts)
	volumes, _ := filepath.Glob(filepath.Join(b.dir, "pods", "*", "volumes"))
	if info, err := os.Stat(volumes[0]); err != nil || info.Mode().Perm() != 0o700 {
		t.Errorf("the node's users can reach the volumes: %v, %v", info, err)
	}
}

func TestReadOnlyRootCoversTheEtcFilesExceptHosts(t *testing.T) {
	t.Parallel()
	newImageFixture(t, userNamespace).expect("for f in hosts hostname resolv.conf; do may \": >> /etc/$f\"; done", "yes no no",
		func(c *container.ContainerConfig) { c.ReadOnlyRoot, c.Hosts = true, "127.0.0.1 localhost\n" })
}

func TestEscalationInAUserNamespaceNeverGivesTheNodesRoot(t *testing.T) {
	t.Parallel()
	b := newImageFixture(t, userNamespace)
	b.needs("full")
	files, host := imagetest.BusyBoxFiles(t), t.TempDir()
	setuid := files[1]
	setuid.Name, setuid.Mode = "setuid/sh", 0o4755
	b.image = load(t, b.Images(), imagetest.BusyBox(t, imagetest.Config{}, setuid))
	program := filepath.Join(host, "sh")
	containertest.WriteProgram(t, program, []byte(setuid.Content))
	if err := os.Chmod(program, 0o755|os.ModeSetuid); err != nil {
		t.Fatal(err)
	}
	// BusyBox gives up its raised user at once. But the kernel has then taken the process's files
	// in /proc from their user.
	const script = `for sh in /setuid/sh /host/sh; do $sh -c 'true </proc/$$/environ' 2>/dev/null && echo same || echo raised; done`
	for noNewPrivileges, want := range map[bool]string{false: "raised same", true: "same same"} {
		b.expect(script, want, asUser, func(c *container.ContainerConfig) {
			c.NoNewPrivileges, c.Mounts = noNewPrivileges, []container.Mount{{Source: program, Target: "/host/sh"}}
		})
	}
}

// Placement relies on these results: see namespacedCapabilities in internal/model/spec.
func TestAddedCapabilitiesInAUserNamespaceActOnlyOnTheContainer(t *testing.T) {
	t.Parallel()
	b := newImageFixture(t, userNamespace)
	b.needs("full")
	for name, x := range map[string]struct{ command, want string }{
		"CHOWN": {"chown 5 /bin", "yes"}, "DAC_OVERRIDE": {"touch /bin/new", "yes"}, "FOWNER": {"chmod 700 /etc", "yes"},
		"SYS_CHROOT": {"chroot / true", "yes"}, "MKNOD": {"mknod /tmp/zero c 1 5", "no"},
		"NET_RAW": {"ping -c 1 127.0.0.1", "no"},
	} {
		b.expect("may '"+x.command+"'", x.want, asUser, func(c *container.ContainerConfig) {
			c.AddCapabilities, c.DropCapabilities = []string{name}, []string{"ALL"}
		})
	}
}

func TestFileSocketAndDeviceOfTheHostCanBeMounted(t *testing.T) {
	withAndWithoutImage(t, func(t *testing.T, b *fixture) {
		host := t.TempDir()
		l, err := net.Listen("unix", filepath.Join(host, "s"))
		if err := errors.Join(err, os.WriteFile(filepath.Join(host, "f"), []byte("text "), 0o644)); err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		b.expect("cat /tmp/f; may test -S /tmp/s; head -c 3 /tmp/z | wc -c", "text yes 3", func(c *container.ContainerConfig) {
			c.Mounts = []container.Mount{
				{Source: host + "/f", Target: "/tmp/f", ReadOnly: true}, {Source: host + "/s", Within: host, Target: "/tmp/s"},
				{Source: "/dev/zero", Target: "/tmp/z"},
			}
		})
	})
}
