package process_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/container/cgroup"
	"github.com/musterhq/muster/agent/container/containertest"
	"github.com/musterhq/muster/agent/container/process"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/sys/proc"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// addPod creates another pod on the fixture's runtime.
func (b *fixture) addPod(change func(*container.PodConfig)) container.PodRef {
	b.t.Helper()
	cfg := container.PodConfig{PodRef: newRef(), Namespace: "default", Name: "shared", Hostname: "shared-host", IP: "127.0.0.1"}
	change(&cfg)
	if _, err := b.EnsurePod(b.ctx, cfg); err != nil {
		b.t.Fatal(err)
	}
	b.t.Cleanup(func() {
		if err := b.RemovePod(context.Background(), cfg.PodRef); err != nil {
			b.t.Errorf("remove pod: %v", err)
		}
	})
	return cfg.PodRef
}

// runIn runs a script as the named container of a pod, waits for it to exit, and returns its
// output.
func (b *fixture) runIn(ref container.PodRef, name, script string, change ...func(*container.ContainerConfig)) string {
	b.t.Helper()
	cfg := container.ContainerConfig{
		Name: name, Argv: []string{"/bin/sh", "-c", script}, WorkingDir: "/", UID: -1, GID: -1,
		Env: []string{"PATH=/usr/sbin:/usr/bin:/sbin:/bin"},
	}
	for _, c := range change {
		c(&cfg)
	}
	c, err := b.StartContainer(b.ctx, ref, cfg)
	if err != nil {
		b.t.Fatal(err)
	}
	b.until("the script to exit", func() bool { return !b.find(c.ID).Running })
	return b.log(c.ID)
}

// removeOnCleanup removes the pod when the test ends, using b.Runtime. The fixture's default
// cleanup creates a new Runtime, which would leave the pod's cgroups behind.
func (b *fixture) removeOnCleanup() {
	b.t.Cleanup(func() {
		if err := b.RemovePod(context.Background(), b.ref); err != nil {
			b.t.Errorf("remove pod: %v", err)
		}
	})
}

func (b *fixture) needs(isolation string) {
	b.t.Helper()
	info, err := b.Info(b.ctx)
	if err != nil {
		b.t.Fatal(err)
	}
	if info.Isolation != "full" && (isolation == "full" || info.Isolation != isolation) {
		testenv.Unprivileged(b.t, fmt.Sprintf("isolation is %s: a pod's own namespaces need %s", info.Isolation, isolation))
	}
}

// fakeNetwork records the attached pods without creating any links.
type fakeNetwork struct {
	mu   sync.Mutex
	pods map[container.PodRef]string
}

func (w *fakeNetwork) Attach(_ context.Context, ref container.PodRef, netns, ip string) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if _, err := os.Readlink(netns); err != nil {
		return err
	}
	w.pods[ref] = ip
	return nil
}

func (w *fakeNetwork) Detach(ref container.PodRef) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.pods, ref)
	return nil
}

func TestContainersOfAPodShareItsNamespacesAndOthersDoNot(t *testing.T) {
	w := &fakeNetwork{pods: map[container.PodRef]string{}}
	b := newFixture(t, func(c *process.Config) { c.Network = w })
	b.needs("full")
	const show = "readlink /proc/self/ns/net /proc/self/ns/uts /proc/self/ns/ipc; hostname; cat /etc/hostname; tail -n 1 /etc/hosts"
	own := func(c *container.PodConfig) { c.OwnNetwork = true }
	ref, other := b.addPod(own), b.addPod(own)
	first, second := b.runIn(ref, "a", show, withHosts("127.0.0.1\tshared-host\n")), b.runIn(ref, "b", show)
	if first != second || !strings.HasSuffix(first, "\nshared-host\nshared-host\n127.0.0.1\tshared-host\n") {
		t.Errorf("two containers of a pod see\n%s and\n%s", first, second)
	}
	host := []string{}
	for _, ns := range []string{"net", "uts", "ipc"} {
		link, err := os.Readlink("/proc/self/ns/" + ns)
		if err != nil {
			t.Fatal(err)
		}
		host = append(host, link)
	}
	third := strings.Split(b.runIn(other, "a", show), "\n")
	for i, line := range strings.Split(first, "\n")[:3] {
		if line == third[i] || line == host[i] {
			t.Errorf("the pod shares its %s namespace with another pod (%s) or the host (%s)", line, third[i], host[i])
		}
	}
	if w.pods[ref] == "" {
		t.Error("the pod was not attached to the network")
	}
	if err := b.RemovePod(b.ctx, ref); err != nil {
		t.Fatal(err)
	}
	if w.pods[ref] != "" {
		t.Error("a pod that is gone is still on the network")
	}
}

func TestEtcFilesArePrivateToPod(t *testing.T) {
	b := newFixture(t)
	if info, err := b.Info(b.ctx); err != nil || info.Isolation == "none" {
		t.Skip("there are no mount namespaces")
	}
	if _, err := os.Stat("/etc/resolv.conf"); err != nil {
		t.Skip("this machine has no /etc/resolv.conf")
	}
	const resolv = "nameserver 192.0.2.53\n"
	if got := b.runIn(b.addPod(func(c *container.PodConfig) { c.Resolv = resolv }), "a", "cat /etc/resolv.conf"); got != resolv {
		t.Errorf("the container has %q, want %q", got, resolv)
	}
	b.runIn(b.ref, "b", "for f in hosts hostname resolv.conf; do echo '# mine' >> /etc/$f; done", withHosts("::1 localhost\n"))
	if got := b.runIn(b.ref, "c", "grep -c mine /etc/hosts /etc/hostname /etc/resolv.conf"); strings.Count(got, ":1") != 3 {
		t.Errorf("another container of the pod sees %q", got)
	}
	for _, name := range []string{"hosts", "hostname", "resolv.conf"} {
		if text, err := os.ReadFile("/etc/" + name); err == nil && strings.Contains(string(text), "# mine") {
			t.Errorf("the machine's /etc/%s was written", name)
		}
	}
	if got := b.runIn(b.ref, "d", "cat /etc/hosts", withHosts("::1 a\n")); got != "::1 a\n" {
		t.Errorf("the start of a container left /etc/hosts as %q", got)
	}
}

func withHosts(text string) func(*container.ContainerConfig) {
	return func(c *container.ContainerConfig) { c.Hosts = text }
}

func TestSharedMemoryIsPrivateAndWritable(t *testing.T) {
	b := newFixture(t)
	b.needs("user")
	if _, err := os.Stat("/dev/shm"); err != nil {
		t.Skip("this machine has no shared memory")
	}
	name := "/dev/shm/muster-test-" + unique()
	t.Cleanup(func() { os.Remove(name) })
	readOnly := func(c *container.ContainerConfig) {
		c.ReadOnlyRoot = true
		if os.Geteuid() == 0 {
			c.UID, c.GID = 65534, 65534
		}
	}
	if got := b.runIn(b.ref, "a", "echo mine > "+name+"; cat "+name, readOnly); got != "mine\n" {
		t.Errorf("below a read-only root: %q", got)
	}
	b.needs("full")
	if got := b.runIn(b.ref, "b", "cat "+name+
		"; stat -c %a /dev/shm; df -k --output=size /dev/shm | tail -n 1"); strings.Join(strings.Fields(got), " ") != "mine 1777 65536" {
		t.Errorf("another container of the pod: %q", got)
	}
	if _, err := os.Stat(name); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the file is visible on the host: %v", err)
	}
	if got := b.runIn(b.addPod(func(*container.PodConfig) {}), "a", "test -e "+name+" || echo none"); got != "none\n" {
		t.Errorf("another pod: %q", got)
	}
	if err := os.WriteFile(name, []byte("machine's\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	if got := b.runIn(b.addPod(func(c *container.PodConfig) { c.HostIPC = true }), "a",
		"cat "+name+"; touch "+name+"-not 2>&1 && rm "+name+"-not", readOnly); got != "machine's\n" {
		t.Errorf("a pod with hostIPC: %q", got)
	}
}

func TestLocalhostAndPortsArePrivateToPod(t *testing.T) {
	w := &fakeNetwork{pods: map[container.PodRef]string{}}
	b := newFixture(t, func(c *process.Config) { c.Network = w })
	b.needs("full")
	own := func(c *container.PodConfig) { c.OwnNetwork = true }
	const serve = `exec perl -e 'use Socket; socket(S,PF_INET,SOCK_STREAM,0); bind(S,sockaddr_in(8080,INADDR_ANY)) or die ` +
		`"bind: $!\n"; listen(S,5); print "listens\n"; $|=1; print ""; while(accept(C,S)){print C "hello\n"; close C}'`
	listener := func(ref container.PodRef, name string) container.Container {
		c, err := b.StartContainer(b.ctx, ref, container.ContainerConfig{
			Name: name, Argv: []string{"/bin/sh", "-c", serve}, WorkingDir: "/", UID: -1, GID: -1, Env: []string{"PATH=/usr/bin:/bin"},
		})
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	ref, other := b.addPod(own), b.addPod(own)
	first := listener(ref, "a")
	connect := `perl -e 'use Socket; for(1..200){socket(S,PF_INET,SOCK_STREAM,0); ` +
		`if(connect(S,sockaddr_in(8080,inet_aton("127.0.0.1")))){print scalar <S>; exit} select(undef,undef,undef,0.02)} print "no answer\n"'`
	if got := b.runIn(ref, "b", connect); got != "hello\n" {
		t.Errorf("localhost in the same pod returned %q", got)
	}
	if got := b.runIn(other, "b", strings.Replace(connect, "1..200", "1..2", 1)); got != "no answer\n" {
		t.Errorf("localhost in another pod returned %q", got)
	}
	conflict := listener(ref, "c")
	b.until("the second listener to exit", func() bool { return !b.find(conflict.ID).Running })
	if got := b.log(conflict.ID); got != "bind: Address already in use\n" {
		t.Errorf("the same port twice in a pod: %q", got)
	}
	second := listener(other, "a")
	if got := b.runIn(other, "b", connect); got != "hello\n" || !b.find(first.ID).Running || !b.find(second.ID).Running {
		t.Errorf("the same port in two pods: %q", got)
	}
}

func TestVolumesAreSharedAndRemovedWithPod(t *testing.T) {
	b := newFixture(t)
	b.needs("user")
	info, err := b.Info(b.ctx)
	if err != nil {
		t.Fatal(err)
	}
	full := info.Isolation == "full"
	ref := b.addPod(func(c *container.PodConfig) {
		c.Volumes = []container.PodVolume{{Name: "disk", GID: -1}}
		if full {
			c.Volumes = append(c.Volumes, container.PodVolume{Name: "memory", Memory: true, SizeLimit: 1 << 20, GID: -1})
		}
	})
	before, err := os.ReadDir("/")
	if err != nil {
		t.Fatal(err)
	}
	with := func(mounts ...container.Mount) func(*container.ContainerConfig) {
		return func(c *container.ContainerConfig) {
			c.Mounts = mounts
			if full {
				c.UID, c.GID = 65534, 65534
			}
		}
	}
	disk := container.Mount{Volume: "disk", Target: "/muster-test/data"}
	if got := b.runIn(ref, "a", "echo hello > /muster-test/data/file && stat -c %a /muster-test/data; ls /usr >/dev/null && echo sees",
		with(disk)); got != "777\nsees\n" {
		t.Errorf("the first container: %q", got)
	}
	disk.ReadOnly = true
	if got := b.runIn(ref, "b", "cat /muster-test/data/file; echo x 2>/dev/null > /muster-test/data/file || echo refused",
		with(disk)); got != "hello\nrefused\n" {
		t.Errorf("the second one, read-only: %q", got)
	}
	sub := container.Mount{Volume: "disk", SubPath: "deep/er", Target: "/muster-test"}
	if got := b.runIn(ref, "c", "touch /muster-test/in && echo made", with(sub)); got != "made\n" {
		t.Errorf("a sub-path: %q", got)
	}
	if got := b.runIn(ref, "d", "find /usr/lib/muster-test -type f | sort; ls -d /usr/lib/os-release",
		with(container.Mount{Volume: "disk", Target: "/usr/lib/muster-test"})); got !=
		"/usr/lib/muster-test/deep/er/in\n/usr/lib/muster-test/file\n/usr/lib/os-release\n" {
		t.Errorf("below a directory that lacks the mount point: %q", got)
	}
	if full {
		memory := with(container.Mount{Volume: "memory", Target: "/muster-test"})
		if got := b.runIn(ref, "e",
			"stat -f -c %T /muster-test; head -c 2000000 /dev/zero 2>/dev/null > /muster-test/big; stat -c %s /muster-test/big",
			memory); got != "tmpfs\n1048576\n" {
			t.Errorf("memory of 1 MiB: %q", got)
		}
		if got := b.runIn(ref, "f", "ls /muster-test", memory); got != "big\n" {
			t.Errorf("memory is shared: %q", got)
		}
	}
	after, err := os.ReadDir("/")
	if err != nil || fmt.Sprint(before) != fmt.Sprint(after) {
		t.Errorf("the host's / has %v now, was %v, %v", after, before, err)
	}
	if err := b.RemovePod(b.ctx, ref); err != nil {
		t.Fatal(err)
	}
	left, _ := filepath.Glob(filepath.Join(b.dir, "pods", ref.UID+"*"))
	mounts, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil || len(left) > 0 || strings.Contains(string(mounts), ref.UID) {
		t.Errorf("files or mounts remain after the pod's removal: %v, %v", left, err)
	}
}

func TestNestedMountDoesNotShadowOuterVolume(t *testing.T) {
	b := newFixture(t)
	b.needs("user")
	ref := b.addPod(func(c *container.PodConfig) {
		c.Volumes = []container.PodVolume{{Name: "outer", GID: -1}, {Name: "inner", GID: -1}}
	})
	host := t.TempDir()
	const inner, outer = "/muster-test/data/deep/inner", "/muster-test/data"
	for i, c := range []struct {
		around   container.Mount
		readOnly bool
	}{
		{container.Mount{Volume: "outer"}, false},
		{container.Mount{Volume: "outer"}, true},
		{container.Mount{Source: host}, false},
	} {
		c.around.Target = outer
		n := strconv.Itoa(i)
		if got := b.runIn(ref, "a"+n, "cd "+outer+" && echo outer > file"+n+" && echo inner > deep/inner/file"+n+" && ls file* deep/inner",
			func(cfg *container.ContainerConfig) {
				cfg.Mounts = []container.Mount{{Volume: "inner", Target: inner}, c.around} // deliberately list the inner mount first
				cfg.ReadOnlyRoot = c.readOnly
				if os.Geteuid() == 0 && c.around.Volume != "" {
					cfg.UID, cfg.GID = 65534, 65534
				}
			}); !strings.Contains(got, "file"+n+"\n") {
			t.Errorf("%+v: %q", c, got)
		}
		if got := b.runIn(ref, "b"+n, "cat "+outer+"/file"+n+" /muster-inner/file"+n, func(cfg *container.ContainerConfig) {
			cfg.Mounts = []container.Mount{c.around, {Volume: "inner", Target: "/muster-inner"}}
		}); got != "outer\ninner\n" {
			t.Errorf("%+v: another container sees the written data as %q", c, got)
		}
	}
	if got := b.runIn(ref, "file", "cat "+outer+"/deep/one; echo more > "+outer+"/more; ls -A "+outer+"/deep",
		func(cfg *container.ContainerConfig) {
			cfg.Mounts = []container.Mount{{Volume: "outer", Target: outer}, {Volume: "inner", SubPath: "file0", Target: outer + "/deep/one"}}
		}); got != "inner\ninner\none\n" {
		t.Errorf("a file in a volume: %q", got)
	}
	empty := t.TempDir()
	if got := b.runIn(ref, "only", "cat "+outer+"/deep/inner/file0; touch "+outer+"/x 2>/dev/null || echo refused",
		func(cfg *container.ContainerConfig) {
			cfg.Mounts = []container.Mount{{Source: empty, Target: outer, ReadOnly: true}, {Volume: "inner", Target: inner}}
		}); got != "inner\nrefused\n" {
		t.Errorf("in a directory of the host that is mounted read-only: %q", got)
	}
	if made, err := os.ReadDir(empty); err != nil || len(made) > 0 {
		t.Errorf("created %v, %v", made, err)
	}
}

func TestEmptyMountLeavesItsVolumeAlone(t *testing.T) {
	b := newFixture(t)
	b.needs("user")
	ref := b.addPod(func(c *container.PodConfig) { c.Volumes = []container.PodVolume{{Name: "files", Files: true, GID: -1}} })
	for _, key := range []string{"other", "conf"} {
		if err := b.WriteFiles(b.ctx, ref, "files", []container.File{{Path: key, Data: []byte("text\n"), Mode: 0o644}}); err != nil {
			t.Fatal(err)
		}
		const script = "ls -A /muster-empty; stat -c %A /muster-empty; ls /muster-test; cat /muster-test/*"
		got := b.runIn(ref, key, script, func(c *container.ContainerConfig) {
			c.Mounts = []container.Mount{{Volume: "files", Target: "/muster-test"}, {Volume: "files", Empty: true, Target: "/muster-empty"}}
		})
		if want := "drwxrwxrwx\n" + key + "\ntext\n"; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestWriteFilesKeepsNestedMounts(t *testing.T) {
	b := newFixture(t)
	b.needs("user")
	ref := b.addPod(func(c *container.PodConfig) {
		c.Volumes = []container.PodVolume{{Name: "files", Files: true, GID: -1}, {Name: "data", GID: -1}}
	})
	write := func(text string) {
		t.Helper()
		if err := b.WriteFiles(b.ctx, ref, "files", []container.File{{Path: "conf", Data: []byte(text), Mode: 0o644}}); err != nil {
			t.Fatal(err)
		}
	}
	write("old\n")
	c, err := b.StartContainer(b.ctx, ref, container.ContainerConfig{
		Name: "a", Argv: []string{"/bin/sh", "-c", "echo kept > /muster-test/data/file; exec sleep 100"},
		WorkingDir: "/", UID: -1, GID: -1, Env: []string{"PATH=/usr/bin:/bin"},
		Mounts: []container.Mount{{Volume: "files", Target: "/muster-test", ReadOnly: true}, {Volume: "data", Target: "/muster-test/data"}},
	})
	if err != nil {
		t.Fatal(err)
	}
	shows := func(want string) {
		t.Helper()
		b.until(want, func() bool {
			res, err := b.Exec(b.ctx, c.ID, container.ExecConfig{
				Argv: []string{"cat", "/muster-test/conf", "/muster-test/data/file"}, Timeout: 10 * time.Second,
			})
			return err == nil && string(res.Stdout) == want
		})
	}
	shows("old\nkept\n")
	write("new\n")
	shows("new\nkept\n")
}

func TestNewFilesInheritVolumeGroup(t *testing.T) {
	b := newFixture(t)
	b.needs("full")
	ref := b.addPod(func(c *container.PodConfig) {
		c.Volumes = []container.PodVolume{{Name: "disk", GID: 2000}, {Name: "memory", Memory: true, GID: 2000}}
	})
	for _, m := range []container.Mount{
		{Volume: "disk"}, {Volume: "disk", SubPath: "a/b"}, {Volume: "memory"}, {Volume: "memory", SubPath: "a/b"},
	} {
		m.Target = "/muster-test"
		as := func(uid int) func(*container.ContainerConfig) {
			return func(c *container.ContainerConfig) {
				c.UID = uid
				c.GID = uid
				c.Groups = []int{2000}
				c.Mounts = []container.Mount{m}
			}
		}
		name := m.Volume + strconv.Itoa(len(m.SubPath))
		b.runIn(ref, name+"-writer", "umask 007; mkdir /muster-test/dir; echo shared > /muster-test/dir/file", as(1001))
		if got := b.runIn(ref, name+"-reader",
			"cat /muster-test/dir/file; echo more >> /muster-test/dir/file && stat -c %g /muster-test/dir/file", as(1002)); got != "shared\n2000\n" {
			t.Errorf("%+v: another user of the group: %q", m, got)
		}
	}
}

func TestNoPodSeesTheFilesOfAnother(t *testing.T) {
	t.Setenv("TMPDIR", "/var/tmp") // avoid /tmp: containers never see the host's /tmp, so the test would prove nothing
	b := newFixture(t)
	b.needs("user")
	withVolume := func(c *container.PodConfig) { c.Volumes = []container.PodVolume{{Name: "v", GID: -1}} }
	ref, other := b.addPod(withVolume), b.addPod(withVolume)
	pods, own := filepath.Join(b.dir, "pods"), b.Dirs(other)
	b.runIn(ref, "a", "echo secret | tee "+b.Dirs(ref).Home+"/file /tmp/file /v/file", func(c *container.ContainerConfig) {
		c.Mounts = []container.Mount{{Volume: "v", Target: "/v"}}
	})
	for i, readOnly := range []bool{false, true} {
		name := "b" + strconv.Itoa(i)
		got := b.runIn(other, name, "echo mine > "+own.Home+"/"+name+"; find "+pods+" -type f | sort", func(c *container.ContainerConfig) {
			c.ReadOnlyRoot = readOnly
		})
		want := own.Pod + "/epoch\n" + own.Home + "/b0\n"
		if readOnly {
			want += own.Home + "/b1\n"
		}
		if got != want {
			t.Errorf("a container sees\n%s want\n%s", got, want)
		}
	}
	if text, err := os.ReadFile(filepath.Join(own.Home, "b0")); err != nil || string(text) != "mine\n" {
		t.Errorf("the container's own file is %q, %v", text, err)
	}
}

func TestSubPathCannotEscapeVolume(t *testing.T) {
	b := newFixture(t)
	b.needs("user")
	ref := b.addPod(func(c *container.PodConfig) { c.Volumes = []container.PodVolume{{Name: "v", GID: -1}} })
	b.runIn(ref, "a", "ln -s /etc /v/out; ln -s ../../.. /v/up; mkdir /v/in; ln -s in /v/link", func(c *container.ContainerConfig) {
		c.Mounts = []container.Mount{{Volume: "v", Target: "/v"}}
	})
	for _, sub := range []string{"out", "up", "out/ssl", "../x", "link/../../x"} {
		_, err := b.StartContainer(b.ctx, ref, container.ContainerConfig{
			Name: "b", Argv: []string{"true"}, WorkingDir: "/", UID: -1, GID: -1,
			Mounts: []container.Mount{{Volume: "v", SubPath: sub, Target: "/v"}},
		})
		if !errors.Is(err, container.ErrCannotStart) || !strings.Contains(err.Error(), "subPath "+sub) {
			t.Errorf("sub-path %s: %v", sub, err)
		}
	}
	if got := b.runIn(ref, "c", "touch /v/here; echo $?", func(c *container.ContainerConfig) {
		c.Mounts = []container.Mount{{Volume: "v", SubPath: "link", Target: "/v"}}
	}); got != "0\n" {
		t.Errorf("a symlink within the volume: %q", got)
	}
}

func TestReadOnlyRootKeepsTmpAndVolumesWritable(t *testing.T) {
	b := newFixture(t)
	b.needs("user")
	ref := b.addPod(func(c *container.PodConfig) { c.Volumes = []container.PodVolume{{Name: "v", GID: -1}} })
	d := b.Dirs(ref)
	host := t.TempDir()
	script := fmt.Sprintf(`for d in %s /var/tmp /tmp %s /muster-v /; do touch $d/muster-file 2>/dev/null && echo yes $d || `+
		`echo no $d; done`, host, d.Tmp)
	want := fmt.Sprintf("no %s\nno /var/tmp\nyes /tmp\nyes %s\nyes /muster-v\nno /\n", host, d.Tmp)
	if strings.HasPrefix(host, "/tmp/") { // the container cannot see the host's /tmp
		host = "/var"
		script = strings.Replace(script, strings.Fields(script)[3], host, 1)
		want = fmt.Sprintf("no %s\nno /var/tmp\nyes /tmp\nyes %s\nyes /muster-v\nno /\n", host, d.Tmp)
	}
	if got := b.runIn(ref, "a", script, func(c *container.ContainerConfig) {
		c.ReadOnlyRoot = true
		c.Mounts = []container.Mount{{Volume: "v", Target: "/muster-v"}}
	}); got != want {
		t.Errorf("can be written in:\n%s want\n%s", got, want)
	}
}

func TestContainersRunWithTheirGroupsAndWithoutNewPrivileges(t *testing.T) {
	b := newFixture(t)
	const show, want = "grep NoNewPrivs /proc/self/status", "NoNewPrivs:\t1"
	c := b.sh(show+"; exec sleep 3600", func(c *container.ContainerConfig) { c.NoNewPrivileges = true })
	b.until("the container's output", func() bool { return b.log(c.ID) != "" })
	if got := b.log(c.ID); got != want+"\n" {
		t.Errorf("a container has %q, want %q", got, want)
	}
	res, err := b.Exec(b.ctx, c.ID, container.ExecConfig{Argv: []string{"/bin/sh", "-c", show}, Env: []string{"PATH=/usr/bin:/bin"}})
	if err != nil || string(res.Stdout) != want+"\n" {
		t.Errorf("the command of a probe or a hook has %q, %v, want %q", res.Stdout, err, want)
	}
	for _, tty := range []bool{false, true} {
		_, out, err := b.interact(b.ctx, c.ID, show, func(c *container.Interaction) { c.TTY = tty })
		if err != nil || strings.TrimRight(out, "\r\n") != want {
			t.Errorf("an interactive command, terminal %v, has %q, %v, want %q", tty, out, err, want)
		}
	}
	if os.Geteuid() != 0 {
		return
	}
	if got := b.runIn(b.ref, "b", "id -u; id -g; id -G", func(c *container.ContainerConfig) {
		c.UID = 1234
		c.GID = 5678
		c.Groups = []int{42, 43}
	}); got != "1234\n5678\n5678 42 43\n" {
		t.Errorf("user and groups: %q", got)
	}
}

func TestContainersHaveTheCapabilitiesTheyAreGiven(t *testing.T) {
	testCapabilities(t, newFixture(t))
}

func TestCapabilitiesWithCgoSupervisor(t *testing.T) {
	t.Parallel()
	if os.Getenv(envNonRoot) != "" {
		t.Skip("this user has no build cache")
	}
	argv := []string{containertest.BuildSupervisorWithC(t)}
	testCapabilities(t, newFixture(t, func(c *process.Config) { c.SupervisorArgv = argv }))
}

func testCapabilities(t *testing.T, b *fixture) {
	t.Helper()
	const show = "grep -E '^Cap(Bnd|Eff|Amb)' /proc/self/status | cut -f2"
	if os.Geteuid() != 0 {
		if got := b.runIn(b.ref, "a", show, func(c *container.ContainerConfig) {
			c.DropCapabilities = []string{"ALL"}
		}); strings.Fields(got)[0] != "0000000000000000" {
			t.Errorf("a non-root user's container has capabilities: %s", got)
		}
		_, err := b.StartContainer(b.ctx, b.ref, container.ContainerConfig{
			Name: "b", Argv: []string{"true"}, UID: -1, GID: -1, AddCapabilities: []string{"CHOWN"},
		})
		if !errors.Is(err, container.ErrUnsupported) || !strings.Contains(err.Error(), "capabilities.add") {
			t.Errorf("adding a capability as a non-root user: %v", err)
		}
		return
	}
	const (
		usual = 0xa80425fb // the 14 default capabilities
		bind  = 1 << 10
		admin = 1 << 21
	)
	all := proc.Capabilities() & uint64(spec.CapabilitiesOf([]string{"ALL"}))
	for i, x := range []struct {
		name                string
		uid                 int
		add, drop           []string
		bound, has, ambient uint64
	}{
		{"as user 0", -1, nil, nil, usual, usual, 0},
		{"all dropped", -1, nil, []string{"ALL"}, 0, 0, 0},
		{"one dropped", -1, nil, []string{"NET_BIND_SERVICE"}, usual &^ bind, usual &^ bind, 0},
		{"one added", -1, []string{"SYS_ADMIN"}, nil, usual | admin, usual | admin, 0},
		{"all dropped but one", -1, []string{"NET_BIND_SERVICE"}, []string{"ALL"}, bind, bind, 0},
		{"as another user", 1234, nil, nil, usual, 0, 0},
		{"added for another user", 1234, []string{"NET_BIND_SERVICE"}, []string{"ALL"}, bind, bind, bind},
		{"all for another user", 1234, []string{"ALL"}, nil, all, all, all},
	} {
		started := time.Now()
		got := b.runIn(b.ref, "c"+strconv.Itoa(i), show, func(c *container.ContainerConfig) {
			c.AddCapabilities, c.DropCapabilities = x.add, x.drop
			if x.uid > 0 {
				c.UID, c.GID = x.uid, x.uid
			}
		})
		t.Logf("%s: %v", x.name, time.Since(started))
		// /proc/self/status lists CapEff, CapBnd and CapAmb in this order.
		if want := fmt.Sprintf("%016x\n%016x\n%016x\n", x.has, x.bound, x.ambient); got != want {
			t.Errorf("%s: effective, bounding, ambient\n%swant\n%s", x.name, got, want)
		}
	}
	// Execs have the same bounding set as the container.
	c, err := b.StartContainer(b.ctx, b.ref, container.ContainerConfig{
		Name: "long", Argv: []string{"/bin/sleep", "100"}, UID: -1, GID: -1, DropCapabilities: []string{"ALL"},
	})
	if err != nil {
		t.Fatal(err)
	}
	res, err := b.Exec(b.ctx, c.ID, container.ExecConfig{
		Argv: []string{"/bin/grep", "CapBnd", "/proc/self/status"}, Timeout: 10 * time.Second, OutputLimit: 1 << 10,
	})
	if err != nil || !strings.Contains(string(res.Stdout), "0000000000000000") {
		t.Errorf("exec: %v, %q", err, res.Stdout)
	}
}

func TestErrorNamesUnsupportedFeature(t *testing.T) {
	b := newFixture(t)
	for want, cfg := range map[string]container.PodConfig{
		"a pod network namespace": {OwnNetwork: true},
	} {
		cfg.PodRef = newRef()
		if _, err := b.EnsurePod(b.ctx, cfg); !errors.Is(err, container.ErrUnsupported) || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", want, err)
		}
	}
}

func TestSharedPIDNamespaceShowsOnlyThePod(t *testing.T) {
	t.Parallel()
	if os.Geteuid() != 0 {
		testenv.Unprivileged(t, "a shared PID namespace needs root")
	}
	b := newFixtureOf(t, sharePID)
	sleep := unique()
	c := b.sh("echo $$; exec sleep "+sleep, func(c *container.ContainerConfig) { c.Name = "main" })
	b.until("the PID in the log", func() bool { return b.log(c.ID) != "" && running("sleep", sleep) == 1 })
	pid := strings.TrimSpace(b.log(c.ID))
	const show = "tr '\\0' ' ' < /proc/"
	got := b.runIn(b.ref, "second", show+pid+"/cmdline; echo; "+show+"1/cmdline; echo; ls /proc | grep -c '^[0-9]'; "+
		"grep -q pause /proc/1/cmdline && { kill 1; kill -9 1; kill -TERM "+pid+"; }")
	lines := strings.Split(got, "\n")
	if n, _ := strconv.Atoi(lines[2]); lines[0] != "sleep "+sleep+" " || lines[1] != "/pause " || n < 3 || n > 12 {
		t.Errorf("the second container sees %q", got)
	}
	b.until("the signalled process to exit", func() bool { return !b.find(c.ID).Running })
	if got := b.find(c.ID); got.Signal != int32(syscall.SIGTERM) {
		t.Errorf("%+v", got)
	}
	b.sh("sleep 3600")
	if b.listedPod().Dead {
		t.Error("the pod has died of signals to PID 1")
	}
}

func TestExitInASharedPIDNamespaceKillsOnlyTheContainersDaemons(t *testing.T) {
	t.Parallel()
	if os.Geteuid() != 0 {
		testenv.Unprivileged(t, "a shared PID namespace needs root")
	}
	groups := cgroups(t)
	for _, change := range [][]func(*process.Config){nil, {func(c *process.Config) { c.Cgroups = groups(c.DataDir) }}} {
		b := newFixtureOf(t, sharePID, change...)
		b.removeOnCleanup()
		stays, ends := unique(), unique()
		b.sh(daemonise(stays)+"sleep 3600", func(c *container.ContainerConfig) { c.Name = "other" })
		c := b.sh(daemonise(ends) + "sleep 3600")
		b.until("both daemons", func() bool { return running("sleep", stays)+running("sleep", ends) == 2 })
		if err := b.StopContainer(b.ctx, c.ID, time.Minute); err != nil || running("sleep", stays) != 1 || running("sleep", ends) != 0 {
			t.Errorf("%v; the other container has %d daemons, and the stopped one has %d", err, running("sleep", stays), running("sleep", ends))
		}
	}
}

func TestKilledHolderIsRestarted(t *testing.T) {
	t.Parallel()
	if os.Geteuid() != 0 {
		testenv.Unprivileged(t, "a shared PID namespace needs root")
	}
	b := newFixtureOf(t, sharePID)
	sleep := unique()
	c := b.sh(daemonise(sleep) + "sleep " + sleep)
	b.until("both sleeps", func() bool { return running("sleep", sleep) == 2 })
	files, err := filepath.Glob("/proc/[0-9]*/stat")
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range files {
		pid, _ := strconv.Atoi(filepath.Base(filepath.Dir(f)))
		line, _ := os.ReadFile(filepath.Join(filepath.Dir(f), "cmdline"))
		if st, err := proc.ReadStat(pid); err == nil && st.PPID == b.supervisor().PID && string(line) == "/pause\x00" {
			if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
				t.Error(err)
			}
		}
	}
	b.until("the container to exit", func() bool { return !b.find(c.ID).Running })
	if n := running("sleep", sleep); n != 0 {
		t.Errorf("%d processes outlive their namespace", n)
	}
	if got := b.runIn(b.ref, "again", "tr '\\0' ' ' < /proc/1/cmdline"); strings.TrimSpace(got) != "/pause" {
		t.Errorf("the next container: %q", got)
	}
}

func TestHostPIDShowsHostProcesses(t *testing.T) {
	t.Parallel()
	b := newFixtureOf(t, hostPID)
	got := b.runIn(b.ref, "look", "readlink /proc/self/ns/pid; cat /proc/"+strconv.Itoa(os.Getpid())+"/comm")
	own, err := os.Readlink("/proc/self/ns/pid")
	if err != nil {
		t.Fatal(err)
	}
	if !strings.HasPrefix(got, own+"\n") || !strings.HasSuffix(got, "test\n") {
		t.Errorf("%q, want %s and this program's name", got, own)
	}
}

func TestSeccompAppliesToContainerAndExecs(t *testing.T) {
	b := newFixture(t)
	const show = "grep ^Seccomp: /proc/self/status; unshare --user true 2>/dev/null || echo refused"
	for i, x := range []struct {
		name string
		set  func(*container.ContainerConfig)
	}{
		{"as the agent's user", func(*container.ContainerConfig) {}},
		{"as another user with groups", func(c *container.ContainerConfig) {
			c.UID = 1234
			c.GID = 1234
			c.Groups = []int{7}
		}},
		{"without new privileges", func(c *container.ContainerConfig) { c.NoNewPrivileges = true }},
		{"without capabilities", func(c *container.ContainerConfig) { c.DropCapabilities = []string{"ALL"} }},
	} {
		if os.Geteuid() != 0 && i == 1 {
			continue // a non-root agent cannot switch users
		}
		got := b.runIn(b.ref, "c"+strconv.Itoa(i), show, func(c *container.ContainerConfig) {
			c.SeccompDefault = true
			x.set(c)
		})
		if got != "Seccomp:\t2\nrefused\n" {
			t.Errorf("%s: %q", x.name, got)
		}
	}
	c, err := b.StartContainer(b.ctx, b.ref, container.ContainerConfig{
		Name: "long", Argv: []string{"/bin/sleep", "100"}, UID: -1, GID: -1, SeccompDefault: true,
	})
	if err != nil {
		t.Fatal(err)
	}
	res, err := b.Exec(b.ctx, c.ID, container.ExecConfig{
		Argv: []string{"/bin/sh", "-c", show}, Env: []string{"PATH=/usr/bin:/bin"}, Timeout: 10 * time.Second, OutputLimit: 1 << 10,
	})
	if err != nil || string(res.Stdout) != "Seccomp:\t2\nrefused\n" {
		t.Errorf("exec: %v, %q", err, res.Stdout)
	}
	if got := b.runIn(b.ref, "free", "grep ^Seccomp: /proc/self/status"); got != "Seccomp:\t0\n" {
		t.Errorf("a container without a seccomp profile: %q", got)
	}
}

// Root has no cgroups below "ip netns exec", for example.
func TestContainersRunWithoutLimitsIfNoCgroupsAreMounted(t *testing.T) {
	t.Parallel()
	none, err := cgroup.New(cgroup.Config{DataDir: t.TempDir(), Mountinfo: os.DevNull})
	if err != nil {
		t.Fatal(err)
	}
	b := newFixture(t, func(c *process.Config) { c.Cgroups = none })
	b.needs("full")
	if info, err := b.Info(b.ctx); err != nil || info.Limits {
		t.Errorf("the runtime claims to enforce limits: %+v, %v", info, err)
	}
	ref := b.addPod(func(c *container.PodConfig) { c.Limits = container.Limits{PIDs: 64} })
	if got := b.runIn(ref, "main", "echo runs"); got != "runs\n" {
		t.Errorf("output %q", got)
	}
	if err := b.RemovePod(b.ctx, ref); err != nil {
		t.Error(err)
	}
}

func TestLimitsAreEnforced(t *testing.T) {
	t.Parallel()
	groups := cgroups(t)
	b := newFixture(t, func(c *process.Config) { c.Cgroups = groups(c.DataDir) })
	b.needs("full")
	if info, err := b.Info(b.ctx); err != nil || !info.Limits {
		testenv.Unprivileged(t, fmt.Sprintf("this machine enforces no limits: %+v, %v", info, err))
	}
	ref := b.addPod(func(c *container.PodConfig) { c.Limits = container.Limits{PIDs: 64} })
	limited := func(l container.Limits) func(*container.ContainerConfig) {
		return func(c *container.ContainerConfig) { c.Limits = l }
	}
	// Cause some OOM kills first. They must not affect the exit reason of later instances of this
	// container.
	for range 2 {
		c, err := b.StartContainer(b.ctx, ref, container.ContainerConfig{
			Name: "memory", Argv: []string{"/bin/sh", "-c", "exec head -c 200m /dev/zero | tail"}, WorkingDir: "/", UID: -1, GID: -1,
			Env: []string{"PATH=/usr/bin:/bin"}, Limits: container.Limits{MemoryBytes: 32 << 20},
		})
		if err != nil {
			t.Fatal(err)
		}
		b.until("the command to exit", func() bool { return !b.find(c.ID).Running })
	}
	c, err := b.StartContainer(b.ctx, ref, container.ContainerConfig{
		Name: "memory", Argv: []string{"perl", "-e", "$x = 'x' x 200_000_000; sleep 100"}, WorkingDir: "/", UID: -1, GID: -1,
		Env: []string{"PATH=/usr/bin:/bin"}, Limits: container.Limits{MemoryBytes: 32 << 20},
	})
	if err != nil {
		t.Fatal(err)
	}
	b.until("the OOM kill", func() bool { return !b.find(c.ID).Running })
	if got := b.find(c.ID); got.Reason != "OOMKilled" || got.ExitCode != 137 {
		t.Errorf("a container over its memory limit exited with %+v", got)
	}
	if got := b.runIn(ref, "memory", "kill -9 $$", limited(container.Limits{MemoryBytes: 32 << 20})); got != "" {
		t.Errorf("got %q", got)
	}
	l, err := b.List(b.ctx)
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range l.Pods {
		for _, c := range p.Containers {
			if p.PodRef == ref && c.Name == "memory" && c.Reason != "Error" {
				t.Errorf("an instance that killed itself after an earlier OOM kill exited with %+v", c)
			}
		}
	}
	if got := b.runIn(ref, "pids", "for i in $(seq 100); do sleep 5 & done 2>&1 | tail -n 1; wait",
		limited(container.Limits{})); !strings.Contains(got, "fork") {
		t.Errorf("100 processes with a PID limit of 64: %q", got)
	}
	if got := b.runIn(ref, "cpu", "perl -e '$end = time + 1.5; 1 while time < $end; print((times)[0] < 1 ? \"held\\n\" : \"free\\n\")'",
		limited(container.Limits{MilliCPU: 100})); got != "held\n" {
		t.Errorf("with a CPU limit of 100m: %q", got)
	}
	run, err := b.StartContainer(b.ctx, ref, container.ContainerConfig{
		Name: "exec", Argv: []string{"sleep", "100"}, WorkingDir: "/", UID: -1, GID: -1, Env: []string{"PATH=/usr/bin:/bin"},
	})
	if err != nil {
		t.Fatal(err)
	}
	res, err := b.Exec(b.ctx, run.ID, container.ExecConfig{Argv: []string{"cat", "/proc/self/cgroup"}})
	if err != nil || !strings.Contains(string(res.Stdout), ref.UID+"-7/exec") {
		t.Errorf("a command in a container runs in %s, %v", res.Stdout, err)
	}
	for _, ref := range []container.PodRef{ref, b.ref} {
		if err := b.RemovePod(b.ctx, ref); err != nil {
			t.Fatal(err)
		}
	}
	if left, err := groups(b.dir).List(); err != nil || len(left) > 0 {
		t.Errorf("groups %v are left, %v", left, err)
	}
}

// cgroups returns a function that creates the cgroup manager for a data directory. The manager is
// closed when the test ends.
func cgroups(t testing.TB) func(dir string) *cgroup.Manager {
	return func(dir string) *cgroup.Manager {
		m, err := cgroup.New(cgroup.Config{DataDir: dir})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(m.Close)
		return m
	}
}
