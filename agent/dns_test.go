package agent

import (
	"net/netip"
	"testing"

	"github.com/musterhq/muster/agent/network/hostgw"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestDNSDefaultUsesResolversReachableFromPod(t *testing.T) {
	node := func(ownNetwork bool) string {
		if ownNetwork {
			return "nameserver 192.0.2.1\n"
		}
		return "nameserver 127.0.0.53\n"
	}
	for name, c := range map[string]struct {
		podNet      *hostgw.Network
		hostNetwork bool
		want        string
	}{
		"pod network":                  {&hostgw.Network{}, false, "nameserver 192.0.2.1\noptions edns0\n"},
		"hostNetwork":                  {&hostgw.Network{}, true, "nameserver 127.0.0.53\noptions edns0\n"},
		"a node without a pod network": {nil, false, "nameserver 127.0.0.53\noptions edns0\n"},
	} {
		p := &spec.Pod{
			Spec: &spec.PodSpec{
				HostNetwork: c.hostNetwork, DNSPolicy: spec.DNSDefault, DNS: &spec.DNSConfig{Options: []spec.DNSOption{{Name: "edns0"}}},
			},
		}
		if got := (&Agent{podNet: c.podNet}).resolvConf(p, netip.AddrPort{}, node); got != c.want {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
	}
}
