package dns

import (
	"testing"

	"github.com/musterhq/muster/internal/spec"
)

// systemd-resolved 252 writes "search ." if the machine has no domain. With that entry after others, musl 1.2.3 finds no outside name.
// The kubelet drops it too (Kubernetes issue 112135).
func TestResolvConfDropsTheRootFromTheNodesSearchList(t *testing.T) {
	p := &spec.Pod{Meta: spec.Meta{Namespace: "shop"}, Spec: spec.PodSpec{DNSPolicy: spec.DNSClusterFirst}}
	got := ResolvConf(p, "10.77.0.1", "nameserver 127.0.0.53\nsearch . example.com\n")
	const want = "nameserver 10.77.0.1\nsearch shop.svc.cluster.local svc.cluster.local cluster.local example.com\noptions ndots:5\n"
	if got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
