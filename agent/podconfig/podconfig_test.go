package podconfig

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/internal/model/spec"
)

func pod(uid string) *spec.Pod {
	return &spec.Pod{
		Meta: spec.Meta{Namespace: "default", Name: "pod-" + uid, UID: uid},
		Spec: &spec.PodSpec{RestartPolicy: spec.RestartAlways, Containers: []spec.Container{{Name: "web", Command: []string{"serve"}}}},
	}
}

// configOf returns the configuration of the pod's first container, or the reason why it is refused.
// set may change the builder.
func configOf(t *testing.T, p *spec.Pod, set func(*Builder)) (cfg container.ContainerConfig, refused string) {
	t.Helper()
	b := &Builder{
		Node:   Node{Name: "n1", Path: "/bin", RunAsUID: -1, RunAsGID: -1, Isolation: container.IsolationFull},
		HostIP: func() string { return "127.0.0.1" },
	}
	if set != nil {
		set(b)
	}
	var img *container.Image
	if b.RunsImages && p.Spec.HasImage() {
		img = &container.Image{ID: "id", Config: container.ImageConfig{Cmd: []string{"serve"}}}
	}
	dir := "/pods/" + p.UID + "-5"
	dirs := container.Dirs{Pod: dir, Home: dir + "/home", Tmp: dir + "/tmp"}
	in := Pod{Pod: p, Ref: container.PodRef{UID: p.UID, Epoch: 5}, IP: "127.77.1.1", Dirs: dirs}
	cfg, _, err := b.Container(in, p.Spec.AllContainers()[0], img)
	if err != nil {
		return container.ContainerConfig{}, err.Error()
	}
	return cfg, ""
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
	privileged := func(b *Builder) { b.Node.AllowPrivileged = true }
	for name, tt := range map[string]struct {
		pod  func(*spec.Pod)
		set  func(*Builder)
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
		"unknown volume type": {volume("", "", "/x"), privileged, `volume "v": this agent does not support its type`},
		"no directory":        {volume(dir+"/none", "Directory", dir+"/none"), privileged, "no such file"},
		"file for directory":  {volume(file, "Directory", file), privileged, "is not a directory"},
		"directory for file":  {volume(dir, "File", dir), privileged, "is not a file"},
		"no file":             {volume(dir+"/none", "File", dir+"/none"), privileged, "no such file"},
		"no socket":           {volume(dir, "Socket", dir), privileged, "is not a socket"},
		"no device":           {volume(file, "BlockDevice", file), privileged, "is not a block device"},
		"unknown type":        {volume(dir, "Tape", dir), privileged, "type Tape is not supported"},
		"root with runAsNonRoot": {func(p *spec.Pod) {
			p.Spec.Security.RunAsNonRoot, p.Spec.Security.RunAsUser = true, new(int64)
		}, privileged, "runAs"},
		"other path without namespaces": {volume(dir, "", "/data"), func(b *Builder) { b.Node.AllowPrivileged, b.Node.Isolation = true, "none" },
			"mounting it at /data needs mount namespaces"},
		"emptyDir without namespaces": {func(p *spec.Pod) {
			p.Spec.Volumes = []spec.Volume{{Name: "v", EmptyDir: &spec.EmptyDir{}}}
			p.Spec.Containers[0].Mounts = []spec.Mount{{Volume: "v", Path: "/data"}}
		}, func(b *Builder) { b.Node.Isolation = "none" }, "mounting it at /data needs mount namespaces"},
		"read-only root without namespaces": {func(p *spec.Pod) { p.Spec.Containers[0].Security.ReadOnlyRootFilesystem = true },
			func(b *Builder) { b.Node.Isolation = "none" }, "readOnlyRootFilesystem needs mount namespaces"},
		"not allowed": {volume(dir, "", dir), nil, "needs --host-path-allow"},
		"dots":        {volume(dir+"/../x", "", dir+"/../x"), privileged, "must be an absolute path"},
		"escaping symlink": {volume(outside, "", outside), func(b *Builder) { b.Node.HostPathAllow = []string{dir + "/allowed"} },
			"a symbolic link leads to /etc, which needs --host-path-allow"},
		"sibling with the same prefix": {volume(dir+"/allowed-not", "DirectoryOrCreate", dir+"/allowed-not"), func(b *Builder) {
			b.Node.HostPathAllow = []string{dir + "/allowed"}
		},
			"needs --host-path-allow"},
		"read-only without namespaces": {func(p *spec.Pod) {
			volume(dir, "", dir)(p)
			p.Spec.Containers[0].Mounts[0].ReadOnly = true
		}, func(b *Builder) { b.Node.AllowPrivileged, b.Node.Isolation = true, "none" }, "readOnly needs mount namespaces"},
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
