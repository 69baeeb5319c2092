package hostgw

import (
	"net/netip"
	"testing"
)

func restricted(c *Cluster) {
	c.Restricted = true
	c.Services = cidr("10.96.0.0/16")
}

func inBothModes(t *testing.T, test func(t *testing.T, mode func(*Cluster))) {
	t.Helper()
	for name, mode := range map[string]func(*Cluster){"direct": func(*Cluster) {}, "vxlan": tunnelOn} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, mode)
		})
	}
}

func (s *namespace) mustReach(addresses ...string) {
	s.t.Helper()
	for _, to := range addresses {
		must(s.t, func() error {
			_, err := s.queryTCP(to)
			return err
		})
	}
}

func (s *namespace) mustNotReach(addresses ...string) {
	s.t.Helper()
	for _, to := range addresses {
		if from, err := s.queryTCP(to); err == nil {
			s.t.Errorf("%s was reached from %s", to, from)
		}
	}
}

// serve gives a pod the cluster IP 10.96.0.80 and the node port 30080 on the host, with rules like
// those of package proxy.
func (h *host) serve(p *pod) {
	h.t.Helper()
	toPod := " dnat to " + p.ip + ":8080"
	h.hook("service", "nat hook prerouting priority -101; ip daddr 10.96.0.80 tcp dport 80"+toPod+"; tcp dport 30080"+toPod)
	h.hook("source", "nat hook postrouting priority 101; meta l4proto tcp ct original proto-dst 30080 masquerade")
}

func TestStrangersReachPodsOnlyAtNodePortsAndHostPorts(t *testing.T) {
	t.Parallel()
	inBothModes(t, func(t *testing.T, mode func(*Cluster)) {
		hosts, stranger := segment(t, 2)
		configure(t, hosts, mode, restricted)
		a, b, connected := twoServers(hosts)
		must(t, func() error { return hosts[0].net.Publish("a", []Port{{"tcp", 81, 8080}}) })
		hosts[0].serve(b)
		hosts[0].serveTCP(":53")
		stranger.route("10.0.0.0/8", "192.0.2.1")
		stranger.serveTCP(":80")
		private := []string{a.ip + ":8080", b.ip + ":8080", "10.96.0.80:80", "10.77.1.1:53"}

		stranger.mustReach("192.0.2.1:81", "192.0.2.1:30080", "192.0.2.1:53")
		stranger.mustNotReach(private...)
		must(t, connected)
		must(t, reaches(a.namespace, "10.96.0.80:80", a.ip))
		a.mustReach("192.0.2.99:80", "10.77.1.1:53")
		hosts[0].mustReach(a.ip+":8080", b.ip+":8080", "10.77.1.1:53")

		for _, network := range []string{"192.0.2.96/28", "0.0.0.0/0"} {
			configure(t, hosts, mode, restricted, func(c *Cluster) { c.AccessFrom = []netip.Prefix{cidr("fd00::/8"), cidr(network)} })
			stranger.mustReach(private...)
		}
		configure(t, hosts, mode)
		stranger.mustReach(a.ip + ":8080")
	})
}

func TestNodeWithTheSecondAddressOfItsCardIsNoStranger(t *testing.T) {
	t.Parallel()
	inBothModes(t, func(t *testing.T, mode func(*Cluster)) {
		hosts, outsider := segment(t, 2)
		hosts[0].moveTo("192.0.2.11")
		configure(t, hosts, mode, restricted)
		a, b, _ := twoServers(hosts)
		hosts[0].serve(b)
		hosts[0].mustReach(b.ip + ":8080")
		for _, client := range []*namespace{outsider, a.namespace, b.namespace} {
			client.mustReach("192.0.2.11:30080")
		}
	})
}

func TestServiceCIDRThatCoversTheMachineDoesNotLockItsUsersOut(t *testing.T) {
	t.Parallel()
	hosts, stranger := segment(t, 1)
	configure(t, hosts, restricted, func(c *Cluster) { c.Services = cidr("192.0.0.0/16") })
	hosts[0].serveTCP(":22")
	stranger.mustReach("192.0.2.1:22")
}
