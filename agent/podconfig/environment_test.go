package podconfig

import (
	"slices"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
)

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
		{Name: "HOME", Value: "/root"}, {Name: "RAW", Value: "$(N)$$x"}, {Name: "SA", FieldPath: "spec.serviceAccountName"},
	}
	cfg, refused := configOf(t, p, nil)
	if refused != "" {
		t.Fatal(refused)
	}
	want := []string{"HOSTNAME=pod-u1", "PATH=/bin", "HOME=/root", "TMPDIR=/pods/u1-5/tmp",
		"MUSTER_POD_DIR=/pods/u1-5", "MUSTER_EPOCH=5", "MUSTER_POD_UID=u1",
		"NAME=serve", "PORT=8080", "URL=http://serve:80/$(LATER)", "LATER=x", "POD_IP=127.77.1.1",
		"HOST_IP=127.0.0.1", "N=pod-u1", "NS=default", "U=u1",
		"NODE=n1", "L=shop", "A=c", "RAW=pod-u1$x", "SA=default"}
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
		p.Spec.Hostname = "other"
		p.Spec.HostnameOverride = c.name
		p.Spec.HostNetwork = c.hostNetwork
		errs := spec.ValidatePod(p, spec.Options{})
		if slices.ContainsFunc(errs, func(e validation.FieldError) bool { return e.Path == "spec.hostnameOverride" }) == c.valid {
			t.Errorf("%+v: got the errors %v", c, errs)
		}
		if !c.valid {
			continue
		}
		if cfg, _ := configOf(t, p, nil); !slices.Contains(cfg.Env, "HOSTNAME="+c.name[:min(len(c.name), 63)]) {
			t.Errorf("got the environment %q, want HOSTNAME=%s", cfg.Env, c.name)
		}
	}
}

func TestLocalEnvironmentExpandsKnownVariables(t *testing.T) {
	sc := &spec.Container{
		Env: []spec.EnvVar{
			{Name: "PORT", Value: "80"}, {Name: "IP", FieldPath: "status.podIP"}, {Name: "URL", Value: "http://$(IP):$(PORT)$(NOPE)"},
			{Name: "NODE", FieldPath: "spec.nodeName"}, {Name: "MUSTER_EPOCH", Value: "1"}, {Name: "HOME", Value: "/data"},
			{Name: "TERM", Key: &spec.KeyRef{}}, {Name: "CPUS", Resource: &spec.ResourceRef{}},
		},
		Liveness: &spec.Probe{Handler: spec.Handler{Exec: &spec.ExecAction{Command: []string{"get", "$(PORT)", "$(IP)", "$(NOPE)"}}}},
	}
	env, missing := LocalEnvironment(sc, []string{"HOME=/root", "TERM=dumb"},
		func(path string) (string, bool) { return "127.0.0.1", path == "status.podIP" })
	if want := []string{"HOME=/data", "TERM=dumb", "PORT=80", "IP=127.0.0.1", "URL=http://127.0.0.1:80$(NOPE)"}; !slices.Equal(env, want) {
		t.Errorf("%q, want %q", env, want)
	}
	if want := []string{"NODE", "MUSTER_EPOCH", "TERM", "CPUS"}; !slices.Equal(missing, want) {
		t.Errorf("missing %q, want %q", missing, want)
	}
	if ExpandProbe(sc, spec.Readiness) != nil {
		t.Error("got a probe that the container does not declare")
	}
	if got := ExpandProbe(sc, spec.Liveness).Exec.Command; !slices.Equal(got, []string{"get", "80", "", "$(NOPE)"}) {
		t.Errorf("3.2.1: asked %q", got)
	}
}

func TestStorageVariablesDefaultAsInKubernetes(t *testing.T) {
	for limit, want := range map[int64][]string{0: {"limits=7", "requests=0"}, 3 << 20: {"limits=3", "requests=3"}} {
		p := pod("u1")
		c := &p.Spec.Containers[0]
		c.Resources.EphemeralStorageLimit = limit
		for _, list := range []string{"limits", "requests"} {
			ref := &spec.ResourceRef{Resource: list + ".ephemeral-storage", DivisorMilli: 1000 << 20}
			c.Env = append(c.Env, spec.EnvVar{Name: list, Resource: ref})
		}
		cfg, refused := configOf(t, p, func(b *Builder) { b.Node.Storage = 7 << 20 })
		if refused != "" || !slices.Equal(cfg.Env[len(cfg.Env)-2:], want) {
			t.Errorf("limit %d: got %q, %q; want %q", limit, cfg.Env, refused, want)
		}
	}
}
