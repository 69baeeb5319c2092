package podconfig

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestHostNameAndHostsFileAreTheKubelets(t *testing.T) {
	machine, err := os.Hostname()
	nodeFile := filepath.Join(t.TempDir(), "hosts")
	if err != nil || os.WriteFile(nodeFile, []byte("192.0.2.7 nas"), 0o600) != nil {
		t.Fatal("cannot set up the node", err)
	}
	const own = "# Kubernetes-managed hosts file.\n" + standardHosts + "10.77.0.2\t"
	const added = "\n# Entries added by HostAliases.\n192.0.2.1\ta\tb.example\n::2\tc\n"
	aliases := []spec.HostAlias{{IP: "192.0.2.1", Hostnames: []string{"a", "b.example"}}, {IP: "::2", Hostnames: []string{"c"}}}
	const fqdn = "web.db.shop.svc.cluster.local"
	long := strings.Repeat("a", 61)
	for _, c := range []struct {
		pod         string
		spec        spec.PodSpec
		name, hosts string
	}{
		{"web", spec.PodSpec{}, "web", own + "web\n"},
		{long + "bcd", spec.PodSpec{}, long + "bc", own + long + "bc\n"},
		{long + "--" + long, spec.PodSpec{}, long, own + long + "\n"},
		{"web", spec.PodSpec{Subdomain: "db"}, "web", own + "web.db.shop.svc.cluster.local\tweb\n"},
		{"web", spec.PodSpec{SetHostnameAsFQDN: true}, "web", own + "web\n"},
		{"web", spec.PodSpec{Subdomain: "db", SetHostnameAsFQDN: true}, fqdn, own + fqdn + "\tweb\n"},
		{"web", spec.PodSpec{Hostname: "h", Subdomain: "db", HostAliases: aliases}, "h", own + "h.db.shop.svc.cluster.local\th\n" + added},
		{"web", spec.PodSpec{Hostname: "h", Subdomain: "db", HostnameOverride: "o.example"}, "o.example", own + "o.example\n"},
		{
			"web", spec.PodSpec{HostNetwork: true, Hostname: "h", Subdomain: "db", HostAliases: aliases},
			machine, "# Kubernetes-managed hosts file (host network).\n192.0.2.7 nas" + added,
		},
	} {
		p := &spec.Pod{Meta: spec.Meta{Namespace: "shop", Name: c.pod}, Spec: new(c.spec)}
		if got, err := hosts(Pod{Pod: p, IP: "10.77.0.2"}, nodeFile); err != nil || got != c.hosts || hostname(p) != c.name {
			t.Errorf("%s %+v: got %q, %q, %v; want %q, %q", c.pod, c.spec, hostname(p), got, err, c.name, c.hosts)
		}
	}
}

func TestContainerWithHostNetworkGetsTheNodesNameAndHosts(t *testing.T) {
	machine, _ := os.Hostname()
	node, _ := os.ReadFile("/etc/hosts")
	p := pod("u1")
	p.Spec.HostNetwork = true
	cfg, _ := configOf(t, p, func(b *Builder) { b.Node.AllowPrivileged = true })
	if !slices.Contains(cfg.Env, "HOSTNAME="+machine) || !strings.HasSuffix(cfg.Hosts, "(host network).\n"+string(node)) {
		t.Errorf("got the environment %q and the file %q", cfg.Env, cfg.Hosts)
	}
}

func TestFQDNAsHostNameMayHave64Bytes(t *testing.T) {
	b := &Builder{HostIP: func() string { return "127.0.0.1" }}
	for _, size := range []int{64, 65} {
		p := pod("u1")
		p.Spec.Hostname, p.Spec.Subdomain = strings.Repeat("h", size-len(".db.default.svc.cluster.local")), "db"
		p.Spec.SetHostnameAsFQDN = true
		if cfg, err := b.Sandbox(p, container.PodRef{}); (err == nil) != (size == 64) || err == nil && len(cfg.Hostname) != size {
			t.Errorf("%d bytes: got %q, %v", size, cfg.Hostname, err)
		}
	}
}
