package runner_test

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/container/containertest"
	"github.com/musterhq/muster/internal/spec"
)

// configOf returns the runtime configuration of the pod's container, or the event that explains why it was refused.
func configOf(t *testing.T, p *spec.Pod, set func(*fixture)) (cfg container.ContainerConfig, refused string) {
	t.Helper()
	withFixture(t, func(t *testing.T, b *fixture) {
		b.stop()
		if set != nil {
			set(b)
		}
		var mu sync.Mutex
		b.fake.Behave = func(_ container.PodRef, c container.ContainerConfig) containertest.Behaviour {
			mu.Lock()
			defer mu.Unlock()
			cfg = c
			return containertest.Behaviour{}
		}
		b.start()
		b.fullSync(1, fast(p, 5))
		b.settle(100 * time.Millisecond)
		for _, e := range b.recordedEvents() {
			if _, text, ok := strings.Cut(e, "Warning Failed "); ok {
				refused = text
			}
		}
		if s := b.mustStatus(p.UID, 5); refused != "" && (s.Status.Containers[0].State.Waiting == nil ||
			s.Status.Containers[0].State.Waiting.Reason != "CreateContainerConfigError" ||
			!strings.Contains(refused, s.Status.Containers[0].State.Waiting.Message)) {
			t.Errorf("refused with %q, but the status is %+v", refused, s.Status.Containers[0].State)
		}
	})
	return cfg, refused
}

func TestEnvironmentHasOnlyManifestAndDefaultVariables(t *testing.T) {
	t.Setenv("LEAKED", "secret")
	p := pod("u1")
	p.Labels, p.Annotations = map[string]string{"app": "shop"}, map[string]string{"a/b": "c"}
	c := &p.Spec.Containers[0]
	c.Command, c.Args = []string{"/bin/$(NAME)", "$$(NAME)", "$(NONE)", "$(open", "a$"}, []string{"$(POD_IP):$(PORT)"}
	c.Env = []spec.EnvVar{
		{Name: "NAME", Value: "serve"}, {Name: "PORT", Value: "80"},
		{Name: "URL", Value: "http://$(NAME):$(PORT)/$(LATER)"}, {Name: "LATER", Value: "x"},
		{Name: "PORT", Value: "8080"}, {Name: "POD_IP", FieldPath: "status.podIP"}, {Name: "HOST_IP", FieldPath: "status.hostIP"},
		{Name: "N", FieldPath: "metadata.name"}, {Name: "NS", FieldPath: "metadata.namespace"}, {Name: "U", FieldPath: "metadata.uid"},
		{Name: "NODE", FieldPath: "spec.nodeName"}, {Name: "L", FieldPath: "metadata.labels['app']"}, {
			Name: "A", FieldPath: "metadata.annotations['a/b']",
		},
		{Name: "HOME", Value: "/root"}, {Name: "RAW", Value: "$(N)$$x"},
	}
	cfg, refused := configOf(t, p, nil)
	if refused != "" {
		t.Fatal(refused)
	}
	want := []string{"HOSTNAME=pod-u1", "PATH=/bin", "HOME=/root", "TMPDIR=/pods/u1-5/tmp",
		"MUSTER_POD_DIR=/pods/u1-5", "MUSTER_EPOCH=5", "MUSTER_POD_UID=u1",
		"NAME=serve", "PORT=8080", "URL=http://serve:80/$(LATER)", "LATER=x", "POD_IP=127.77.1.1",
		"HOST_IP=127.0.0.1", "N=pod-u1", "NS=default", "U=u1",
		"NODE=n1", "L=shop", "A=c", "RAW=pod-u1$x"}
	if !slices.Equal(cfg.Env, want) {
		t.Errorf("environment\n%q, want\n%q", cfg.Env, want)
	}
	if want := []string{"/bin/serve", "$(NAME)", "$(NONE)", "$(open", "a$", "127.77.1.1:8080"}; !slices.Equal(cfg.Argv, want) {
		t.Errorf("argv %q, want %q", cfg.Argv, want)
	}
	if cfg.WorkingDir != "/" || cfg.UID != -1 || cfg.GID != -1 {
		t.Errorf("config %+v", cfg)
	}
}

func TestMisconfiguredContainersReportTheCause(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	outside := filepath.Join(dir, "allowed", "link")
	if err := os.Mkdir(filepath.Dir(outside), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink("/etc", outside); err != nil {
		t.Fatal(err)
	}
	volume := func(path, kind, at string) func(*spec.Pod) {
		return func(p *spec.Pod) {
			p.Spec.Volumes = []spec.Volume{{Name: "v", HostPath: path, HostPathType: kind}}
			p.Spec.Containers[0].Mounts = []spec.Mount{{Volume: "v", Path: at}}
		}
	}
	env := func(v spec.EnvVar) func(*spec.Pod) {
		return func(p *spec.Pod) { p.Spec.Containers[0].Env = []spec.EnvVar{v} }
	}
	privileged := func(b *fixture) { b.cfg.AllowPrivileged = true }
	for name, tt := range map[string]struct {
		pod  func(*spec.Pod)
		set  func(*fixture)
		want string
	}{
		"no command": {func(p *spec.Pod) { p.Spec.Containers[0].Command = nil }, nil, "no command"},
		"reserved variable": {env(spec.EnvVar{Name: "MUSTER_POD_UID", Value: "x"}), nil,
			"env MUSTER_POD_UID: reserved, because muster sets this variable"},
		"unknown field": {env(spec.EnvVar{Name: "X", FieldPath: "spec.secret"}), nil, `env X: fieldPath "spec.secret"`},
		"zero byte":     {env(spec.EnvVar{Name: "X", Value: "a\x00b"}), nil, "env X: has a zero byte"},
		"undeclared volume": {
			func(p *spec.Pod) { p.Spec.Containers[0].Mounts = []spec.Mount{{Volume: "v", Path: "/x"}} }, nil, `volume "v" is not declared`,
		},
		"no directory":       {volume(dir+"/none", "Directory", dir+"/none"), privileged, "no such file"},
		"file for directory": {volume(file, "Directory", file), privileged, "is not a directory"},
		"directory for file": {volume(dir, "File", dir), privileged, "is not a file"},
		"no file":            {volume(dir+"/none", "File", dir+"/none"), privileged, "no such file"},
		"no socket":          {volume(dir, "Socket", dir), privileged, "is not a socket"},
		"no device":          {volume(file, "BlockDevice", file), privileged, "is not a block device"},
		"unknown type":       {volume(dir, "Tape", dir), privileged, "type Tape is not supported"},
		"root with runAsNonRoot": {func(p *spec.Pod) {
			p.Spec.Security.RunAsNonRoot, p.Spec.Security.RunAsUser = true, new(int64)
		}, privileged, "runAs"},
		"other path without namespaces": {volume(dir, "", "/data"), func(b *fixture) { b.cfg.AllowPrivileged, b.cfg.Isolation = true, "none" },
			"mounting it at /data needs mount namespaces"},
		"emptyDir without namespaces": {func(p *spec.Pod) {
			p.Spec.Volumes = []spec.Volume{{Name: "v", EmptyDir: &spec.EmptyDir{}}}
			p.Spec.Containers[0].Mounts = []spec.Mount{{Volume: "v", Path: "/data"}}
		}, func(b *fixture) { b.cfg.Isolation = "none" }, "mounting it at /data needs mount namespaces"},
		"read-only root without namespaces": {func(p *spec.Pod) { p.Spec.Containers[0].Security.ReadOnlyRootFilesystem = true },
			func(b *fixture) { b.cfg.Isolation = "none" }, "readOnlyRootFilesystem needs mount namespaces"},
		"not allowed": {volume(dir, "", dir), nil, "needs --host-path-allow"},
		"dots":        {volume(dir+"/../x", "", dir+"/../x"), privileged, "must be an absolute path"},
		"escaping symlink": {volume(outside, "", outside), func(b *fixture) { b.cfg.HostPathAllow = []string{dir + "/allowed"} },
			"path escapes from parent"},
		"sibling with the same prefix": {volume(dir+"/allowed-not", "DirectoryOrCreate", dir+"/allowed-not"), func(b *fixture) {
			b.cfg.HostPathAllow = []string{dir + "/allowed"}
		},
			"needs --host-path-allow"},
		"read-only without namespaces": {func(p *spec.Pod) {
			volume(dir, "", dir)(p)
			p.Spec.Containers[0].Mounts[0].ReadOnly = true
		}, func(b *fixture) { b.cfg.AllowPrivileged, b.cfg.Isolation = true, "none" }, "readOnly needs mount namespaces"},
	} {
		t.Run(name, func(t *testing.T) {
			p := pod("u1")
			tt.pod(p)
			if _, refused := configOf(t, p, tt.set); !strings.Contains(refused, tt.want) {
				t.Errorf("refused with %q, want %q", refused, tt.want)
			}
		})
	}
}

func TestHostPathIsCreatedAccordingToItsType(t *testing.T) {
	dir := t.TempDir()
	p := pod("u1")
	p.Spec.Volumes = []spec.Volume{
		{Name: "d", HostPath: dir + "/a/b", HostPathType: "DirectoryOrCreate"}, {
			Name: "f", HostPath: dir + "/file", HostPathType: "FileOrCreate",
		},
	}
	p.Spec.Containers[0].Mounts = []spec.Mount{{Volume: "d", Path: dir + "/a/b/", ReadOnly: true}, {Volume: "f", Path: dir + "/file"}}
	cfg, refused := configOf(t, p, func(b *fixture) { b.cfg.HostPathAllow = []string{dir} })
	if refused != "" {
		t.Fatal(refused)
	}
	if want := []container.Mount{{Source: dir + "/a/b", Within: dir, Target: dir + "/a/b", ReadOnly: true},
		{Source: dir + "/file", Within: dir, Target: dir + "/file"}}; !slices.Equal(cfg.Mounts, want) {
		t.Errorf("mounts %+v, want %+v", cfg.Mounts, want)
	}
	if info, err := os.Stat(dir + "/a/b"); err != nil || !info.IsDir() {
		t.Errorf("directory: %v", err)
	}
	if info, err := os.Stat(dir + "/file"); err != nil || !info.Mode().IsRegular() {
		t.Errorf("file: %v", err)
	}
}

func TestPrivilegedPodGetsNoSandboxUnlessAllowed(t *testing.T) {
	for _, allowed := range []bool{false, true} {
		withFixture(t, func(t *testing.T, b *fixture) {
			b.stop()
			b.cfg.AllowPrivileged = allowed
			b.start()
			p := pod("u1")
			p.Spec.HostNetwork = true
			b.fullSync(1, fast(p, 5))
			b.settle(100 * time.Millisecond)
			said := slices.ContainsFunc(b.recordedEvents(), func(e string) bool {
				return strings.Contains(e, "spec.hostNetwork: needs --allow-privileged-pods")
			})
			list, err := b.fake.List(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			if said == allowed || len(list.Pods) == 0 == allowed {
				t.Errorf("allowed %v: %d sandboxes, events %q", allowed, len(list.Pods), b.recordedEvents())
			}
			if allowed && list.Pods[0].IP != b.cfg.HostIP {
				t.Errorf("a hostNetwork pod has address %s, want the node's", list.Pods[0].IP)
			}
		})
	}
}

func TestPodsShowTheNodesNewAddress(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		b.stop()
		b.cfg.AllowPrivileged = true
		b.start()
		own, hosted := pod("u1"), pod("u2")
		hosted.Spec.HostNetwork = true
		b.fullSync(1, fast(own, 5), fast(hosted, 6))
		b.settle(time.Second)
		was := b.mustStatus("u1", 5).Status.PodIP
		b.r.SetHostIP("192.0.2.8")
		b.settle(time.Second)
		if s := b.mustStatus("u1", 5).Status; s.HostIP != "192.0.2.8" || s.PodIP != was {
			t.Errorf("a regular pod has host IP %s and pod IP %s, want 192.0.2.8 and %s", s.HostIP, s.PodIP, was)
		}
		if s := b.mustStatus("u2", 6).Status; s.HostIP != "192.0.2.8" || s.PodIP != "192.0.2.8" {
			t.Errorf("a hostNetwork pod has host IP %s and pod IP %s, want 192.0.2.8", s.HostIP, s.PodIP)
		}
	})
}

func TestServiceLinksOutliveTheAgent(t *testing.T) {
	const link = "DB_SERVICE_PORT=5432"
	withFixture(t, func(t *testing.T, b *fixture) {
		b.stop()
		b.cfg.ServiceLinks = func(string) ([]string, bool) { return []string{link}, true }
		b.start()
		without := pod("b")
		without.Spec.DisableServiceLinks = true
		b.fullSync(1, fast(pod("a"), 1), fast(without, 2))
		b.settle(time.Second)
		b.stop()
		b.cfg.ServiceLinks = func(string) ([]string, bool) { return nil, false }
		for _, id := range b.running() {
			b.fake.Exit(id, 1)
		}
		b.start()
		b.settle(time.Second)
		for uid, want := range map[string]bool{"a": true, "b": false} {
			if cfg, _ := b.fake.Config(uid, "web"); cfg.Attempt != 1 || slices.Contains(cfg.Env, link) != want {
				t.Errorf("pod %s, attempt %d: %q", uid, cfg.Attempt, cfg.Env)
			}
		}
	})
}

func TestHostnameOverrideIsValidatedAndReplacesHostname(t *testing.T) {
	for _, c := range []struct {
		name               string
		hostNetwork, valid bool
	}{
		{name: "db.example.org", valid: true},
		{name: strings.Repeat("a", 64), valid: true},
		{name: strings.Repeat("a", 65)},
		{name: "two words"},
		{name: "db", hostNetwork: true},
	} {
		p := pod("u1")
		p.Spec.Hostname, p.Spec.HostnameOverride, p.Spec.HostNetwork = "other", c.name, c.hostNetwork
		errs := spec.ValidatePod(p, spec.Options{})
		if slices.ContainsFunc(errs, func(e spec.FieldError) bool { return e.Path == "spec.hostnameOverride" }) == c.valid {
			t.Errorf("%+v: got the errors %v", c, errs)
		}
		if !c.valid {
			continue
		}
		if cfg, _ := configOf(t, p, nil); !slices.Contains(cfg.Env, "HOSTNAME="+c.name) {
			t.Errorf("got the environment %q, want HOSTNAME=%s", cfg.Env, c.name)
		}
	}
}
