package podconfig

import (
	"cmp"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

func TestContainerSecurityContextOverridesPod(t *testing.T) {
	yes, no := true, false
	p := pod("u1")
	p.Spec.Security = spec.PodSecurity{RunAsNonRoot: true, Seccomp: "RuntimeDefault"}
	c := &p.Spec.Containers[0]
	c.Security = spec.ContainerSecurity{
		RunAsNonRoot: &no, AddCapabilities: []string{"NET_BIND_SERVICE"}, DropCapabilities: []string{"ALL"},
		ReadOnlyRootFilesystem: true, AllowPrivilegeEscalation: &no,
	}
	c.Resources = spec.Resources{Limits: spec.ResourceList{MilliCPU: 200, MemoryBytes: 1 << 20}, Requests: spec.ResourceList{MilliCPU: 100}}
	cfg, refused := configOf(t, p, nil)
	if refused != "" {
		t.Fatal(refused)
	}
	if !slices.Equal(cfg.AddCapabilities, []string{"NET_BIND_SERVICE"}) || !slices.Equal(cfg.DropCapabilities, []string{"ALL"}) ||
		!cfg.ReadOnlyRoot || !cfg.NoNewPrivileges || !cfg.SeccompDefault {
		t.Errorf("config %+v lacks the pod's settings", cfg)
	}
	if cfg.Limits.MilliCPU != 200 || cfg.Limits.CPURequest != 100 || cfg.Limits.MemoryBytes != 1<<20 {
		t.Errorf("limits %+v", cfg.Limits)
	}
	c.Security = spec.ContainerSecurity{Seccomp: "Unconfined", AllowPrivilegeEscalation: &yes, RunAsNonRoot: &no}
	if cfg, refused := configOf(t, p, func(b *Builder) { b.Node.AllowPrivileged = true }); refused != "" ||
		cfg.SeccompDefault || cfg.NoNewPrivileges {
		t.Errorf("config %+v, %s: has a setting that the container disabled", cfg, refused)
	}
}

func TestOnlyNodesThatAllowPrivilegedPodsAllowPrivilegeEscalation(t *testing.T) {
	yes := true
	for _, allowed := range []bool{false, true} {
		for _, requests := range []*bool{nil, &yes} {
			container, init := pod("u1"), pod("u1")
			container.Spec.Containers[0].Security.AllowPrivilegeEscalation = requests
			init.Spec.InitContainers = []spec.Container{container.Spec.Containers[0]}
			init.Spec.InitContainers[0].Name = "init"
			for name, p := range map[string]*spec.Pod{"container": container, "init container": init} {
				cfg, refused := configOf(t, p, func(b *Builder) { b.Node.AllowPrivileged = allowed })
				if refused != "" || cfg.NoNewPrivileges == allowed {
					t.Errorf("%s, privileged pods allowed %v: no_new_privs is %v, %s", name, allowed, cfg.NoNewPrivileges, refused)
				}
			}
		}
	}
}

func TestPodCannotRunAsOwnerOfMusterDirectory(t *testing.T) {
	if os.Geteuid() != 0 {
		testenv.Unprivileged(t, "only root can run containers as another user")
	}
	dirs := []string{filepath.Join(t.TempDir(), "missing"), t.TempDir(), t.TempDir()}
	admins := filepath.Join(dirs[2], "client.yaml")
	if err := errors.Join(os.Chown(dirs[1], 1234, 5678), os.WriteFile(admins, nil, 0o600), os.Chown(admins, 2345, 0)); err != nil {
		t.Fatal(err)
	}
	id := func(n int64) *int64 { return &n }
	for name, x := range map[string]struct {
		pod       spec.PodSecurity
		container spec.ContainerSecurity
		runAs     int
		want      string
	}{
		"others":              {pod: spec.PodSecurity{RunAsUser: id(5678), RunAsGroup: id(1234), FSGroup: id(1), SupplementalGroups: []int64{2}}},
		"user":                {pod: spec.PodSecurity{RunAsUser: id(1234)}, want: "runAsUser: user 1234 owns " + dirs[1]},
		"user of a container": {container: spec.ContainerSecurity{RunAsUser: id(2345)}, want: "runAsUser: user 2345 owns " + admins},
		"default user":        {runAs: 1234, want: "--run-as: user 1234 owns " + dirs[1]},
		"group":               {pod: spec.PodSecurity{RunAsGroup: id(5678)}, want: "runAsGroup: group 5678 owns " + dirs[1]},
		"supplemental group": {
			pod: spec.PodSecurity{SupplementalGroups: []int64{1, 5678}}, want: "supplementalGroups: group 5678 owns " + dirs[1],
		},
		"fsGroup": {pod: spec.PodSecurity{FSGroup: id(5678)}, want: "fsGroup: group 5678 owns " + dirs[1]},
	} {
		for _, allowed := range []bool{false, true} {
			p := pod("u1")
			p.Spec.Security, p.Spec.Containers[0].Security = x.pod, x.container
			cfg, refused := configOf(t, p, func(b *Builder) {
				b.Node.RunAsUID, b.Node.RunAsGID = cmp.Or(x.runAs, 65534), 65534
				b.Node.MusterDirs, b.Node.AllowPrivileged = func() []string { return dirs }, allowed
			})
			if want := x.want != "" && !allowed; want != (refused != "") || want && !strings.Contains(refused, x.want) {
				t.Errorf("%s, privileged pods allowed %v: refused with %q, want %q", name, allowed, refused, x.want)
			}
			if refused == "" && slices.Equal(cfg.Hidden, dirs) == allowed {
				t.Errorf("%s, privileged pods allowed %v: hides %q", name, allowed, cfg.Hidden)
			}
		}
	}
}

func TestOnlyRootAgentCanSwitchUser(t *testing.T) {
	user, group, other := int64(12345), int64(54321), int64(777)
	p := pod("u1")
	p.Spec.Security = spec.PodSecurity{
		RunAsUser: &other, RunAsGroup: &group, RunAsNonRoot: true, SupplementalGroups: []int64{5}, FSGroup: &group,
	}
	p.Spec.Containers[0].Security.RunAsUser = &user
	cfg, refused := configOf(t, p, func(b *Builder) { b.Node.RunAsUID, b.Node.RunAsGID = 65534, 65533 })
	if os.Geteuid() != 0 {
		if !strings.Contains(refused, "this agent is not root") {
			t.Errorf("refused with %q", refused)
		}
		return
	}
	if refused != "" || cfg.UID != 12345 || cfg.GID != 54321 || !slices.Equal(cfg.Groups, []int{5, 54321}) {
		t.Errorf("runs as %d:%d with groups %d, %s", cfg.UID, cfg.GID, cfg.Groups, refused)
	}
	p.Spec.Security.RunAsGroup = nil
	if cfg, refused := configOf(t, p, func(b *Builder) { b.Node.RunAsUID, b.Node.RunAsGID = 65534, 65533 }); refused != "" ||
		cfg.GID != 65533 {
		t.Errorf("a user that this machine does not know runs in group %d, want that of --run-as; %s", cfg.GID, refused)
	}
	p.Spec.Containers[0].Security.RunAsUser = new(int64)
	if _, refused := configOf(t, p,
		func(b *Builder) { b.Node.AllowPrivileged = true }); !strings.Contains(refused, "runAsNonRoot: it would run as user 0") {
		t.Errorf("user 0 is refused with %q", refused)
	}
}

func TestOwnerOfAStoppedServerIsRefusedOnlyIfItsDirectoryCannotBeHidden(t *testing.T) {
	if os.Geteuid() != 0 {
		testenv.Unprivileged(t, "only root can run containers as another user")
	}
	dir := t.TempDir()
	if err := os.Chown(dir, 65534, 65534); err != nil {
		t.Fatal(err)
	}
	for isolation, want := range map[string]bool{"full": false, "none": true} {
		cfg, refused := configOf(t, pod("u1"), func(b *Builder) {
			b.Node.RunAsUID = 65534
			b.Node.RunAsGID = 65534
			b.Node.Isolation = isolation
			b.Node.MusterDirs, b.Node.ServerStopped = func() []string { return []string{dir} }, func(string) bool { return true }
		})
		if (refused != "") != want || !want && !slices.Contains(cfg.Hidden, dir) {
			t.Errorf("isolation %s: refused with %q, hides %q", isolation, refused, cfg.Hidden)
		}
	}
}

// The pod may have been placed before the agent got its settings.
func TestAgentEnforcesItsPolicyForHostPrograms(t *testing.T) {
	p := pod("u1")
	p.Spec.Security.SupplementalGroups = []int64{42}
	for want, policy := range map[string]spec.HostPolicy{"--host-group-allow": {Groups: []int64{1}}, "--require-image": {RequireImage: true}} {
		if _, refused := configOf(t, p, func(b *Builder) { b.Node.HostPolicy = policy }); !strings.Contains(refused, want) {
			t.Errorf("refused with %q, want %s", refused, want)
		}
	}
}

func TestImageOnADefaultNodeCanEscalateOnlyOnRequest(t *testing.T) {
	for _, request := range []*bool{nil, new(false), new(true)} {
		p := pod("u1")
		p.Spec.Containers[0].Image, p.Spec.Containers[0].Security.AllowPrivilegeEscalation = "app", request
		for _, runsImages := range []bool{false, true} {
			cfg, refused := configOf(t, p, func(b *Builder) { b.RunsImages = runsImages })
			if want := runsImages && request != nil && *request; refused != "" || cfg.NoNewPrivileges == want {
				t.Errorf("request %v, images %v: no_new_privs is %v, %s", request != nil && *request, runsImages, cfg.NoNewPrivileges, refused)
			}
		}
	}
}

// An older coordinator may have placed the pod.
func TestContainerStartsWithAWarningIfARightHasNoEffect(t *testing.T) {
	p := pod("u1")
	c := &p.Spec.Containers[0]
	c.Image, c.Security.AddCapabilities = "app", []string{"NET_RAW"}
	for _, privileged := range []bool{false, true} {
		var builder *Builder
		cfg, refused := configOf(t, p, func(b *Builder) {
			builder = b
			b.RunsImages = true
			b.Node.AllowPrivileged = privileged
		})
		got := builder.Warnings(p, c, nil, &cfg)
		if warns := len(got) == 1 && strings.Contains(got[0].Message, "NET_RAW"); refused != "" || warns == privileged {
			t.Errorf("privileged %v: refused with %q, warnings %v", privileged, refused, got)
		}
	}
}

func TestHighOwnerInAnImageWarnsOnlyInAUserNamespace(t *testing.T) {
	p := pod("u1")
	c := &p.Spec.Containers[0]
	c.Image = "app"
	img := &container.Image{HighOwner: `"/app" belongs to 197609:197121`}
	for _, privileged := range []bool{false, true} {
		b := &Builder{RunsImages: true, Node: Node{Isolation: container.IsolationFull}}
		b.Node.AllowPrivileged = privileged
		got := b.Warnings(p, c, img, &container.ContainerConfig{})
		warns := len(got) == 1 && strings.Contains(got[0].Message, img.HighOwner) && strings.Contains(got[0].Message, "hostUsers: true")
		if warns == privileged {
			t.Errorf("privileged %v: warnings %v", privileged, got)
		}
	}
}
