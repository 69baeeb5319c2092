package process_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/musterhq/muster/agent/container"
)

// symlinkTree creates a host directory with the files "run/file" and "own", and the symlinks
// "var-run" -> "run" and "link" -> "run/file". The returned function converts such a name to an
// absolute path.
func symlinkTree(t *testing.T) (at func(name string) string) {
	t.Helper()
	dir, err := os.MkdirTemp("/var/tmp", "muster-test-") // containers cannot see the host's /tmp
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	at = func(name string) string { return filepath.Join(dir, name) }
	if err := errors.Join(os.Chmod(dir, 0o755), os.Mkdir(at("run"), 0o755), os.WriteFile(at("run/file"), []byte("the node's\n"), 0o644),
		os.Symlink("run", at("var-run")), os.Symlink("run/file", at("link")), os.WriteFile(at("own"), []byte("the pod's\n"), 0o644)); err != nil {
		t.Fatal(err)
	}
	return at
}

func TestMountOverSymlinkWhoseTargetIsCovered(t *testing.T) {
	b := newFixture(t)
	b.needs("user")
	at := symlinkTree(t)
	ref := b.addPod(func(c *container.PodConfig) { c.Volumes = []container.PodVolume{{Name: "run", GID: -1}} })
	own := container.Mount{Source: at("own"), Target: at("link")}
	for _, name := range []string{"run", "var-run"} {
		volume := container.Mount{Volume: "run", Target: at(name)}
		for i, mounts := range [][]container.Mount{{volume, own}, {own, volume}} {
			if got := b.runIn(ref, fmt.Sprint(name, i), "cat "+at("link")+"; ls "+at("run"), func(c *container.ContainerConfig) {
				c.Mounts = mounts
			}); got != "the pod's\n" {
				t.Errorf("with a volume at %s, order %d: the container sees %q", name, i, got)
			}
		}
	}
	if text, err := os.ReadFile(at("link")); err != nil || string(text) != "the node's\n" {
		t.Errorf("the node sees %q, %v", text, err)
	}
}

func TestNestedMountThroughSymlinkKeepsOuterVolume(t *testing.T) {
	b := newFixture(t)
	b.needs("user")
	at := symlinkTree(t)
	ref := b.addPod(func(c *container.PodConfig) {
		c.Volumes = []container.PodVolume{{Name: "run", GID: -1}, {Name: "app", GID: -1}}
	})
	inner, outer := container.Mount{Volume: "app", Target: at("run/app")}, container.Mount{Volume: "run", Target: at("var-run")}
	for i, mounts := range [][]container.Mount{{outer, inner}, {inner, outer}} {
		written := fmt.Sprint("by ", i, "\n")
		b.runIn(ref, fmt.Sprint("a", i), "echo by "+fmt.Sprint(i)+" > "+at("var-run/file")+"; echo inner > "+at("var-run/app/file"),
			func(c *container.ContainerConfig) {
				c.Mounts = mounts
			})
		if got := b.runIn(ref, fmt.Sprint("b", i), "cat "+at("var-run/file")+"; ls "+at("var-run/app"), func(c *container.ContainerConfig) {
			c.Mounts = []container.Mount{outer}
		}); got != written {
			t.Errorf("order %d: another container of the pod sees %q, want %q", i, got, written)
		}
	}
}

func TestHiddenDirectoriesAreInvisibleThroughAnyMount(t *testing.T) {
	t.Setenv("TMPDIR", "/var/tmp") // avoid /tmp: containers never see the host's /tmp, so the test would prove nothing
	b := newFixture(t)
	b.needs("user")
	at := symlinkTree(t)
	if err := errors.Join(os.MkdirAll(at("muster/data/member"), 0o755), os.MkdirAll(at("muster/free"), 0o755),
		os.WriteFile(at("muster/data/muster.json"), nil, 0o644),
		os.WriteFile(at("muster/data/member/secret"), nil, 0o644)); err != nil {
		t.Fatal(err)
	}
	show := "cat $MUSTER_POD_DIR/epoch; ls " + b.dir + " " + b.dir + "/pods | grep -v -e : -e ^pods; find " +
		at("muster") + " /muster-test -mindepth 1 | sort"
	for name, x := range map[string]struct{ source, want string }{
		"parent": {
			at("."), "/muster-test/link\n/muster-test/muster\n/muster-test/own\n/muster-test/run\n/muster-test/run/file\n/muster-test/var-run\n",
		},
		"itself":      {at("muster"), ""},
		"what-is-in":  {at("muster/data/member"), ""},
		"file-in-it":  {at("muster/data/member/secret"), ""},
		"not-its-own": {at("run"), "/muster-test/file\n"},
	} {
		if got := b.runIn(b.ref, name, show, func(c *container.ContainerConfig) {
			c.Hidden = []string{at("none"), at("muster"), at("muster/data"), b.dir}
			c.Mounts = []container.Mount{{Source: x.source, Target: "/muster-test"}}
		}); got != "7\n\n"+b.ref.UID+"-7\n"+x.want {
			t.Errorf("with a mount of %s a container sees %q, want %q", x.source, got, x.want)
		}
	}
}

func TestMountSourceCannotEscapeWithin(t *testing.T) {
	b := newFixture(t)
	b.needs("user")
	at := symlinkTree(t)
	if err := os.Symlink("..", at("run/out")); err != nil {
		t.Fatal(err)
	}
	in := func(source, within string) error {
		_, err := b.StartContainer(b.ctx, b.ref, container.ContainerConfig{
			Name: "main", Argv: []string{"/bin/true"}, WorkingDir: "/", UID: -1, GID: -1,
			Mounts: []container.Mount{{Source: source, Within: within, Target: "/muster-test"}},
		})
		b.until("the command to exit", func() bool { return err != nil || !b.listedPod().Containers[0].Running })
		return err
	}
	if err := errors.Join(in(at("run/out"), at(".")), in(at("run/file"), at("run")), in(at("run"), at("run"))); err != nil {
		t.Errorf("a path inside the allowed directory was refused: %v", err)
	}
	if err := in(at("run/out"), at("run")); !errors.Is(err, container.ErrCannotStart) {
		t.Errorf("an escaping symlink: %v", err)
	}
}

func TestShadowDirectoryInheritsReadOnly(t *testing.T) {
	b := newFixture(t)
	b.needs("user")
	ref := b.addPod(func(c *container.PodConfig) { c.Volumes = []container.PodVolume{{Name: "v", GID: -1}} })
	empty := t.TempDir()
	for name, c := range map[string]struct {
		readOnlyRoot bool
		around       []container.Mount
		want         string
	}{
		"root":           {readOnlyRoot: true, want: "no\nno\nyes\nyes\n"},
		"host-directory": {around: []container.Mount{{Source: empty, Target: "/muster-test", ReadOnly: true}}, want: "no\nno\nyes\nyes\n"},
		"writable":       {want: "yes\nyes\nyes\nyes\n"},
	} {
		if got := b.runIn(ref, name,
			"cd /muster-test; for d in . app app/config app/data; do touch $d/file 2>/dev/null && echo yes || echo no; done",
			func(cfg *container.ContainerConfig) {
				cfg.ReadOnlyRoot = c.readOnlyRoot
				cfg.Mounts = append(c.around, container.Mount{Volume: "v", Target: "/muster-test/app/config"},
					container.Mount{Volume: "v", Target: "/muster-test/app/data"})
			}); got != c.want {
			t.Errorf("%s: writable paths: %q, want %q", name, got, c.want)
		}
	}
}
