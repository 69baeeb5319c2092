package dns

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/model/spec"
)

// systemd-resolved 252 writes "search ." if the machine has no domain. With that entry after
// others, musl 1.2.3 finds no outside name.
// The kubelet drops it too (Kubernetes issue 112135).
func TestResolvConfDropsTheRootFromTheNodesSearchList(t *testing.T) {
	p := &spec.Pod{Meta: spec.Meta{Namespace: "shop"}, Spec: &spec.PodSpec{DNSPolicy: spec.DNSClusterFirst}}
	got, _ := ResolvConf(p, "10.77.0.1", "nameserver 127.0.0.53\nsearch . example.com\n")
	const want = "search shop.svc.cluster.local svc.cluster.local cluster.local example.com\nnameserver 10.77.0.1\noptions ndots:5\n"
	if got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestResolvConfFollowsThePodsPolicy(t *testing.T) {
	const (
		node = "# nameserver 192.0.2.7\nnameserver 192.0.2.1\nsearch old.example\nsearch example.org. .\ndomain other.example\n" +
			"options timeout:3 ndots:1\nsortlist 192.0.2.0\n options attempts:5 timeout:1"
		ofNode  = "search example.org\nnameserver 192.0.2.1\noptions ndots:1 attempts:5 timeout:1\n"
		search  = "search shop.svc.cluster.local svc.cluster.local cluster.local example.org"
		cluster = search + "\nnameserver 10.77.1.1\noptions ndots:5\n"
	)
	own := &spec.DNSConfig{
		Nameservers: []string{"10.77.1.1", "192.0.2.9"}, Searches: []string{"a.b", "cluster.local"},
		Options: []spec.DNSOption{{Name: "ndots", Value: "2"}, {Name: "edns0"}},
	}
	const ownServers = "nameserver 10.77.1.1\nnameserver 192.0.2.9\n"
	for name, c := range map[string]struct {
		spec         spec.PodSpec
		server, want string
	}{
		"the default":                      {spec.PodSpec{}, "10.77.1.1", cluster},
		"the default without a DNS server": {spec.PodSpec{}, "", ofNode},
		"hostNetwork":                      {spec.PodSpec{HostNetwork: true}, "10.77.1.1", ofNode},
		"ClusterFirstWithHostNet":          {spec.PodSpec{HostNetwork: true, DNSPolicy: spec.DNSClusterFirstWithHostNet}, "10.77.1.1", cluster},
		"Default":                          {spec.PodSpec{DNSPolicy: spec.DNSDefault}, "10.77.1.1", ofNode},
		"Default with dnsConfig": {
			spec.PodSpec{DNSPolicy: spec.DNSDefault, DNS: own}, "10.77.1.1",
			"search example.org a.b cluster.local\nnameserver 192.0.2.1\n" + ownServers + "options attempts:5 timeout:1 ndots:2 edns0\n",
		},
		"None": {
			spec.PodSpec{DNSPolicy: spec.DNSNone, DNS: own}, "10.77.1.1", "search a.b cluster.local\n" + ownServers + "options ndots:2 edns0\n",
		},
		"ClusterFirst with dnsConfig": {spec.PodSpec{DNS: own}, "10.77.1.1", search + " a.b\n" + ownServers + "options ndots:2 edns0\n"},
	} {
		p := &spec.Pod{Meta: spec.Meta{Namespace: "shop", Name: "p"}, Spec: new(c.spec)}
		if got, omitted := ResolvConf(p, c.server, node); got != c.want || len(omitted) > 0 {
			t.Errorf("%s omits %q:\n%s\nwant:\n%s", name, omitted, got, c.want)
		}
	}
}

func TestResolvConfHasTheKubeletsLimits(t *testing.T) {
	domains := func(n, length int) (all []string) {
		for i := range n {
			all = append(all, fmt.Sprintf("%0*d", length, i))
		}
		return all
	}
	for name, c := range map[string]struct{ kept, omitted []string }{
		"33 domains":      {domains(32, 2), []string{"a"}},
		"a long domain":   {domains(1, 253), domains(1, 254)},
		"2048 characters": {append(domains(8, 253), domains(1, 16)...), []string{"a"}},
	} {
		node := "search " + strings.Join(slices.Concat(c.kept, c.omitted), " ") + "\nnameserver ::1\nnameserver ::2\nnameserver ::3\n"
		got, omitted := ResolvConf(&spec.Pod{Spec: &spec.PodSpec{DNS: &spec.DNSConfig{Nameservers: []string{"::2", "::4"}}}}, "", node)
		want := "search " + strings.Join(c.kept, " ") + "\nnameserver ::1\nnameserver ::2\nnameserver ::3\n"
		if got != want || !slices.Equal(omitted, append([]string{"::4"}, c.omitted...)) {
			t.Errorf("%s: got %q, and omitted %q", name, got, omitted)
		}
	}
}
