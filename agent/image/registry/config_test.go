package registry

import (
	"errors"
	"strings"
	"testing"

	"github.com/musterhq/muster/agent/container"
)

func TestInvalidNamesAreRefused(t *testing.T) {
	digest := "@sha256:" + strings.Repeat("a", 64)
	for _, name := range []string{"a", "a__b/c--d.e:_V1", "[::1]:5000/a", "Host/a", "a:1" + digest} {
		if _, err := ParseReference(name); err != nil {
			t.Error(err)
		}
	}
	for _, name := range []string{"", "App", "a:", "a:-1", "a//b", "a/../b", "../a", "a b", "http://h/a", "a@sha256:1", "a:1:2", digest} {
		if _, err := ParseReference(name); !errors.Is(err, container.ErrInvalidImageName) {
			t.Errorf("%q: got %v, want an invalid name", name, err)
		}
	}
}

func TestKeyringMatchesLikeKubernetes(t *testing.T) {
	ring, err := parseSecrets([]container.DockerConfig{
		[]byte(`{"auths": {
			"*.example.com": {"username": "glob"},
			"https://registry.example.com/v2/": {"username": "host"},
			"registry.example.com/team": {"username": "team"},
			"registry.example.com:5000": {"username": "port"},
			"[::1]:5000": {"username": "ipv6"}}}`),
		[]byte(`{"https://index.docker.io/v1/": {"auth": "aHViOnB3"}, "docker.io/library": {"username": "library"}}`),
	})
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]string{
		"registry.example.com/team/app":    "team host glob",
		"registry.example.com/other/app":   "host glob",
		"registry.example.com:5000/app":    "port",
		"a.b.example.com/app":              "",
		"example.com/app":                  "",
		"registry.example.com.test/app":    "",
		"[::1]:5000/app":                   "ipv6",
		"registry-1.docker.io/library/app": "library hub",
	} {
		host, path, _ := strings.Cut(name, "/")
		var users []string
		for _, c := range ring.lookup(host, path) {
			users = append(users, c.auth.Username)
		}
		if got := strings.Join(users, " "); got != want {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
	}
}

func TestBadSettingsAreRefusedByName(t *testing.T) {
	hosts := func(text string) Config { return Config{HostsDir: writeFiles(t, "docker.io/hosts.toml", text)} }
	auth := func(text string) Config { return Config{AuthFile: writeFiles(t, "config.json", text) + "/config.json"} }
	for want, cfg := range map[string]Config{
		"unknown key sever":            hosts(`sever = "https://example.com"`),
		`"example.com".skipverify`:     hosts("[host.'example.com']\nskipverify = true"),
		`unknown value "pul"`:          hosts(`capabilities = ["pul"]`),
		"ca: open":                     hosts(`ca = "missing.crt"`),
		"no PEM certificate":           hosts(`ca = ["hosts.toml"]`),
		"client: want":                 hosts(`client = [[]]`),
		"dial_timeout":                 hosts(`dial_timeout = "soon"`),
		"line 1":                       hosts(`server = `),
		"--insecure-registry 10.0.0.1": hosts(`[host."http://10.0.0.1"]`),
		"in a subdirectory":            {HostsDir: writeFiles(t, "hosts.toml", "")},
		"--registry-config: open":      {HostsDir: t.TempDir() + "/missing"},
		`unknown key "auth"`:           auth(`{"auth": {}}`),
		`unknown key "pasword"`:        auth(`{"auths": {"example.com": {"pasword": "x"}}}`),
		`auths["example.com"]`:         auth(`{"auths": {"example.com": {"auth": "?"}}}`),
		`"credsStore": credential`:     auth(`{"credsStore": "desktop"}`),
		`"credHelpers": credential`:    auth(`{"credHelpers": {"example.com": "x"}}`),
		"want HOST or HOST:PORT":       {Insecure: []string{"10.0.0.0/8"}},
	} {
		if _, err := New(cfg); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got error %v, want one with %q", err, want)
		}
	}
}
