package process_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/container/containertest"
	"github.com/musterhq/muster/agent/container/process"
	"github.com/musterhq/muster/agent/image"
	"github.com/musterhq/muster/agent/image/imagetest"
	"github.com/musterhq/muster/internal/tools/testenv"
)

func openStore(t testing.TB, dir string) *image.Store {
	t.Helper()
	store, err := image.New(image.Config{Dir: dir, Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	return store
}

// load imports an image and returns its ID.
func load(t testing.TB, store container.Images, img v1.Image) string {
	t.Helper()
	loaded, err := store.Import(t.Context(), bytes.NewReader(imagetest.Archive(t, "test:"+unique(), img)))
	if err != nil {
		t.Fatal(err)
	}
	return loaded[0].ID
}

// needsImages skips the test if the machine cannot run images. In CI, it fails the test instead.
func needsImages(t testing.TB, r container.Runtime) {
	t.Helper()
	if info, _ := r.Info(t.Context()); info.NoImages != "" {
		testenv.Unavailable(t, info.NoImages)
	}
}

// userNamespace gives the pod a user namespace if the test runs as root, as an agent does by
// default.
func userNamespace(c *container.PodConfig) { c.UserNamespace = os.Geteuid() == 0 }

// newImageFixture returns a fixture whose containers run as root in a BusyBox image.
func newImageFixture(t testing.TB, shape func(*container.PodConfig), change ...func(*process.Config)) *fixture {
	t.Helper()
	b := newFixtureOf(t, shape, append(change, func(c *process.Config) { c.Images = openStore(t, filepath.Join(c.DataDir, "images")) })...)
	b.removeOnCleanup()
	needsImages(t, b)
	b.image = load(t, b.Images(), imagetest.BusyBox(t, imagetest.Config{}))
	return b
}

// expect runs a script as a container and compares its output with want, ignoring differences in
// white space. The script can call "may COMMAND", which prints yes if the command succeeds and no
// otherwise.
func (b *fixture) expect(script, want string, change ...func(*container.ContainerConfig)) {
	b.t.Helper()
	got := b.output(`may() { (eval "$*") >/dev/null 2>&1 && echo yes || echo no; }; `+script, change...)
	got = strings.Join(strings.Fields(got), " ")
	if got != want {
		b.t.Errorf("%s\nprints %q\nwant   %q", script, got, want)
	}
}

// inImage wraps a runtime so that every container uses the image with the given ID.
type inImage struct {
	container.Runtime
	id string
}

func (r inImage) EnsurePod(ctx context.Context, c container.PodConfig) (container.Pod, error) {
	userNamespace(&c)
	return r.Runtime.EnsurePod(ctx, c)
}

func (r inImage) StartContainer(ctx context.Context, pod container.PodRef, c container.ContainerConfig) (container.Container, error) {
	c.Image = r.id
	c.UID = max(c.UID, 0)
	c.GID = max(c.GID, 0)
	return r.Runtime.StartContainer(ctx, pod, c)
}

func TestImagesConform(t *testing.T) {
	t.Parallel()
	groups, store := cgroups(t), openStore(t, t.TempDir())
	settings := func(c *process.Config) { c.Images, c.UserNamespaces, c.Cgroups = store, true, groups(c.DataDir) }
	needsImages(t, start(t, t.TempDir(), settings))
	id := load(t, store, imagetest.BusyBox(t, imagetest.Config{}))
	containertest.Run(t, func(t *testing.T) (container.Runtime, containertest.Programs) {
		return inImage{start(t, t.TempDir(), settings), id}, containertest.Shell
	})
}

func TestRootOfAnImageCannotChangeTheNode(t *testing.T) {
	t.Parallel()
	for name, shape := range map[string]func(*container.PodConfig){"DefaultNode": userNamespace, "PrivilegedNode": nil} {
		t.Run(name, func(t *testing.T) {
			b := newImageFixture(t, func(c *container.PodConfig) {
				c.Volumes = []container.PodVolume{{Name: "v", GID: -1}}
				if shape != nil {
					shape(c)
				}
			})
			// These commands should fail, but they do no harm if they succeed. The device is
			// /dev/zero, and the sysctl affects only the pod.
			b.expect(`for d in / /dev /dev/shm /v $MUSTER_POD_DIR; do may "mknod $d/z c 1 5 && head -c 1 $d/z"; done; find /dev -type b`,
				"no no no no no", func(c *container.ContainerConfig) { c.Mounts = []container.Mount{{Volume: "v", Target: "/v"}} })
			b.expect(`may 'echo x > /proc/sys/kernel/domainname'; may cat /proc/sys/kernel/domainname`, "no yes")
			b.expect(`may umount /proc/sys; may mount -t tmpfs x /tmp; may ': >> /proc/1/exe'`, "no no no")
			b.expect(`cat /proc/interrupts /proc/timer_list /proc/keys 2>/dev/null; ls /sys/firmware; grep -c ' /sys sysfs ro' /proc/mounts`, "1")
			b.expect(`may ls `+b.dir+`; may ls /proc/1/root/`+b.dir+`; for f in /proc/1/fd/*; do test -d $f && echo $f; done`, "no no")
		})
	}
}

func TestUserNamespaceHasAllIDsOfAnImageAndNoOthers(t *testing.T) {
	t.Parallel()
	b := newImageFixture(t, func(c *container.PodConfig) {
		userNamespace(c)
		if c.UserNamespace {
			c.Volumes = []container.PodVolume{{Name: "data", GID: -1}, {Name: "secret", Files: true, Memory: true, GID: 50}}
		}
	})
	b.needs("full")
	b.expect(`cat /proc/self/uid_map /proc/self/gid_map`, "0 2000000000 65536 0 2000000000 65536")
	b.expect(`stat -c %u:%g / /bin/busybox /etc/resolv.conf /dev /dev/shm; may chown 65535 /bin; may chown 65536 /bin; su app -c 'id -u'`,
		"0:0 0:0 0:0 0:0 0:0 yes no 1000")
	if err := b.WriteFiles(b.ctx, b.ref, "secret", []container.File{{Path: "key", Data: []byte("text"), Mode: 0o440}}); err != nil {
		t.Fatal(err)
	}
	b.expect(`stat -Lc %u:%g /a /a/data /part /secret/key; may chown app /a/data /part; cat /secret/key`, "0:0 0:0 0:0 0:50 yes text",
		func(c *container.ContainerConfig) {
			c.Mounts = []container.Mount{
				{Volume: "data", Target: "/a/data"}, {Volume: "data", SubPath: "x/y", Target: "/part"},
				{Volume: "secret", Target: "/secret", ReadOnly: true},
			}
		})
}

func TestHostPathRemapsOnlyRoot(t *testing.T) {
	t.Parallel()
	b := newImageFixture(t, userNamespace)
	b.needs("full")
	host := t.TempDir()
	at := func(name string) string { return filepath.Join(host, name) }
	if err := errors.Join(os.Chmod(host, 0o777), os.WriteFile(at("private"), nil, 0o600), os.MkdirAll(at("muster/data"), 0o755)); err != nil {
		t.Fatal(err)
	}
	b.expect(`cd /host; may cat private; may chown 0 private; touch by-root /part/file; su app -c 'touch by-app'; ls muster`, "no no",
		func(c *container.ContainerConfig) {
			c.Mounts = []container.Mount{{Source: host, Target: "/host"}, {Source: host, SubPath: "part", Target: "/part"}}
			c.Hidden = []string{at("muster")}
		})
	for name, want := range map[string]uint32{"by-root": container.FirstMappedID, "part": container.FirstMappedID, "by-app": 1000} {
		var st syscall.Stat_t
		if err := syscall.Stat(at(name), &st); err != nil || st.Uid != want {
			t.Errorf("%s belongs to %d, %v; want %d", name, st.Uid, err, want)
		}
	}
}

func TestImageIsRefusedInAPodWithoutItsUserNamespace(t *testing.T) {
	t.Parallel()
	b := newImageFixture(t, nil, func(c *process.Config) { c.UserNamespaces = true })
	b.needs("full")
	if _, err := b.trySh("true"); !errors.Is(err, container.ErrUnsupported) {
		t.Errorf("got %v, want ErrUnsupported", err)
	}
}

func TestImageIsInUseUntilItsPodIsRemoved(t *testing.T) {
	t.Parallel()
	b := newImageFixture(t, userNamespace)
	b.sh("sleep 3600")
	for _, agent := range []string{"first", "restarted"} {
		if err := b.Images().Remove(b.ctx, b.image); !errors.Is(err, container.ErrImageInUse) {
			t.Fatalf("%s agent: got %v, want ErrImageInUse", agent, err)
		}
		b.Close()
		b.Runtime = start(t, b.dir, func(c *process.Config) { c.Images = openStore(t, filepath.Join(b.dir, "images")) })
	}
	if err := errors.Join(b.RemovePod(b.ctx, b.ref), b.Images().Remove(b.ctx, b.image)); err != nil {
		t.Error(err)
	}
}

func TestWritableLayerBelongsToOneInstanceAndIsMeasured(t *testing.T) {
	t.Parallel()
	b := newImageFixture(t, userNamespace)
	c := b.sh("sleep 3600")
	if out := b.exec(c.ID, "mkdir /locked; head -c 1048576 /dev/zero > /locked/file; chmod 555 /locked; rm /etc/passwd"); out != "" {
		t.Fatal(out)
	}
	used := func() int64 {
		u, err := b.DiskUsage(b.ctx, b.listedPod().PodRef)
		if err != nil {
			t.Fatal(err)
		}
		return u.Instances[c.ID]
	}
	if n := used(); n < 1<<20 || n > 3<<19 {
		t.Errorf("the container uses %d bytes, want a little more than 1 MiB", n)
	}
	if err := b.StopContainer(b.ctx, c.ID, 0); err != nil {
		t.Fatal(err)
	}
	b.until("the removal of the layer", func() bool { return used() < 1<<20 })
	b.expect("may ls /locked; may ls /etc/passwd", "no yes")
}

func TestVolumesOfAnImageStayWritableUnderAReadOnlyRoot(t *testing.T) {
	t.Parallel()
	b := newImageFixture(t, userNamespace)
	b.image = load(t, b.Images(), imagetest.BusyBox(t, imagetest.Config{}, imagetest.File{Name: "data/seed", Content: "seed"}))
	b.expect("pwd; for d in / /tmp /data /missing /dev/shm; do may touch $d/x; done; cat /data/seed", "/new/dir no no yes yes yes seed",
		func(c *container.ContainerConfig) {
			c.ReadOnlyRoot = true
			c.ImageVolumes = []string{"/data", "/missing"}
			c.WorkingDir = "/new/dir"
		})
}

func TestSymlinksResolveInsideImage(t *testing.T) {
	t.Parallel()
	b := newImageFixture(t, userNamespace)
	host, base := t.TempDir(), imagetest.Layer(t, imagetest.BusyBoxFiles(t)...)
	use := func(names ...string) {
		var files []imagetest.File
		for _, name := range names {
			files = append(files, imagetest.File{Name: name})
		}
		b.image = load(t, b.Images(), imagetest.Image(t, imagetest.Config{}, base, imagetest.Layer(t, files...)))
	}
	use("only-a-file")
	b.expect("cat /etc/hostname; stat -c %a /tmp /; ls -d /proc/1 /sys/kernel /dev/null", "web-host 1777 755 /dev/null /proc/1 /sys/kernel")
	use("usr/etc/", "etc -> usr/etc", "usr/etc/hostname -> ../run/name")
	b.expect("cat /etc/hostname /usr/run/name", "web-host web-host")
	use("etc -> " + host)
	b.expect("cat /etc/hostname", "web-host")
	if made, err := os.ReadDir(host); err != nil || len(made) > 0 {
		t.Errorf("the host's directory has %v, %v", made, err)
	}
	for _, dir := range []string{"proc", "dev", "sys"} {
		use(dir + " -> bin")
		if _, err := b.trySh("true"); !errors.Is(err, container.ErrCannotStart) || !strings.Contains(err.Error(), "/"+dir+" of the image") {
			t.Errorf("/%s as a link: %v", dir, err)
		}
	}
}

func TestWhiteoutsAndOpaqueDirectoriesHideLowerLayers(t *testing.T) {
	t.Parallel()
	b := newImageFixture(t, userNamespace)
	layers := []v1.Layer{imagetest.Layer(t, imagetest.BusyBoxFiles(t)...)}
	for _, names := range []string{
		"d/kept d/file d/tree/old d/opaque/old d/opaque/sub/old d/again/old d/replaced/old",
		"d/.wh.file d/.wh.tree d/opaque/.wh..wh..opq d/opaque/sub/new d/.wh.again d/.wh.replaced d/replaced/new",
		"d/again/new",
	} {
		var files []imagetest.File
		for name := range strings.FieldsSeq(names) {
			files = append(files, imagetest.File{Name: name})
		}
		layers = append(layers, imagetest.Layer(t, files...))
	}
	b.image = load(t, b.Images(), imagetest.Image(t, imagetest.Config{}, layers...))
	b.expect("cd /d; find . ! -type d | sort; for f in file tree opaque/old replaced/old; do may stat $f; done",
		"./again/new ./kept ./opaque/sub/new ./replaced/new no no no no")
	b.expect("cd /d; rm -r opaque kept && mkdir opaque tree && find opaque tree; may stat kept", "opaque tree no")
}

// manyLayers is an image store that adds empty layers until each image has 500, the limit of
// overlayfs. The names of the added layers have the maximum length.
type manyLayers struct{ process.ImageStore }

func (s manyLayers) Acquire(id string) (container.Layers, func(), error) {
	layers, release, err := s.ImageStore.Acquire(id)
	for err == nil && len(layers.Names) < 500 {
		name := fmt.Sprintf("x%05d", len(layers.Names))
		layers.Names, err = append(layers.Names, name), os.Mkdir(filepath.Join(layers.Dir, name), 0o755)
	}
	return layers, release, err
}

func TestImageOf500LayersRunsInAnyDataDirectory(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "a, b:c")
	r := start(t, dir, func(c *process.Config) { c.Images = manyLayers{openStore(t, filepath.Join(dir, "images"))} })
	needsImages(t, r)
	b := &fixture{Runtime: r, t: t, ctx: t.Context(), ref: newRef(), dir: dir, shape: userNamespace}
	b.image = load(t, b.Images(), imagetest.BusyBox(t, imagetest.Config{}))
	b.pod(b.ref)
	b.expect("echo runs", "runs")
}

func TestBuildWithCRunsAnImageWithoutLibraries(t *testing.T) {
	t.Parallel()
	if os.Getenv(envNonRoot) != "" {
		t.Skip("this user has no build cache")
	}
	b := newImageFixture(t, userNamespace, func(c *process.Config) { c.SupervisorArgv = []string{containertest.BuildSupervisorWithC(t)} })
	if got := b.exec(b.sh("sleep 3600").ID, "test -e /lib || ls /proc/self/fd$LD_PRELOAD"); got != "0\n1\n2\n3\n" {
		t.Errorf("an exec prints %q", got)
	}
}

func TestImageSeesItsOwnLimits(t *testing.T) {
	t.Parallel()
	groups := cgroups(t)
	b := newImageFixture(t, userNamespace, func(c *process.Config) { c.Cgroups = groups(c.DataDir) })
	if info, _ := b.Info(b.ctx); !info.Limits {
		testenv.Unprivileged(t, "cgroups are unavailable")
	}
	b.expect(`cd /sys/fs/cgroup; f=$(ls memory.max memory/memory.limit_in_bytes 2>/dev/null); cat $f; may "echo 67108864 > $f"
		cut -d: -f3 /proc/self/cgroup | sort -u`, "67108864 no /", func(c *container.ContainerConfig) { c.Limits.MemoryBytes = 64 << 20 })
}

func TestAnyUserBindsLowPortsInThePodsNetwork(t *testing.T) {
	t.Parallel()
	b := newImageFixture(t, func(c *container.PodConfig) {
		userNamespace(c)
		c.OwnNetwork = c.UserNamespace
	},
		func(c *process.Config) { c.Network = &fakeNetwork{pods: map[container.PodRef]string{}} })
	b.needs("full")
	b.expect("may httpd -p 80", "yes", asUser)
	if got := b.runIn(b.ref, "host", "cat /proc/sys/net/ipv4/ping_group_range"); got != "0\t2147483647\n" {
		t.Errorf("the groups %q may ping, want all", got)
	}
}

func TestImageEndsWithItsSupervisor(t *testing.T) {
	t.Parallel()
	b := newImageFixture(t, userNamespace)
	sleep := unique()
	b.sh("setsid /bin/sleep "+sleep+" & exec /bin/sleep "+sleep, asUser)
	b.until("both sleeps", func() bool { return running("/bin/sleep", sleep) == 2 })
	record := b.supervisor()
	// Close the runtime first. Otherwise, it could kill the container's processes itself when the
	// supervisor dies.
	if err := errors.Join(b.Close(), record.Kill()); err != nil {
		t.Fatal(err)
	}
	b.until("the processes to exit", func() bool { return running("/bin/sleep", sleep) == 0 })
}

func TestInfoExplainsWhyImagesAreUnavailable(t *testing.T) {
	t.Parallel()
	r := start(t, t.TempDir(), withoutIsolation, func(c *process.Config) { c.Images = openStore(t, t.TempDir()) })
	if info, _ := r.Info(t.Context()); r.Images() != nil || !strings.Contains(info.NoImages, "namespaces") {
		t.Errorf("images %v, reason %q", r.Images(), info.NoImages)
	}
}
