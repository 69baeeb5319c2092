package proxy

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

const nodePort1, nodePort2 = "192.0.2.1:30080", "192.0.2.2:30080"

// withAndWithoutBridgeFilter runs a test twice: with br_netfilter off, and with it on.
func withAndWithoutBridgeFilter(t *testing.T, test func(*testing.T, *cluster)) {
	t.Parallel()
	for _, on := range []string{"0", "1"} {
		t.Run("br_netfilter="+on, func(t *testing.T) {
			if on == "1" {
				testenv.Slow(t, "runs the same code in seven more network namespaces")
			}
			c := newCluster(t)
			c.n1.do(func() {
				if err := os.WriteFile("/proc/sys/net/bridge/bridge-nf-call-iptables", []byte(on), 0); err != nil && on == "1" {
					t.Skip(err)
				}
			})
			test(t, c)
		})
	}
}

func (m *machine) mustBeRefused(to string) {
	m.t.Helper()
	for _, protocol := range protocols {
		// If the rules reject a datagram from a local sender, the send fails with EPERM.
		if a := m.ask(protocol, to); !errors.Is(a.err, syscall.ECONNREFUSED) && (protocol == "tcp" || !errors.Is(a.err, syscall.EPERM)) {
			m.t.Errorf("%s from %s to %s: %v, want a refusal", protocol, m.ip, to, a)
		}
	}
}

func TestEveryClientReachesEveryKindOfEndpoint(t *testing.T) {
	testenv.Slow(t, "opens many connections through real namespaces")
	withAndWithoutBridgeFilter(t, func(t *testing.T, c *cluster) {
		for _, endpoints := range [][]*machine{{c.a, c.b, c.c}, {c.n1.machine, c.n2.machine, c.outside}} {
			c.set(service(clusterIP, endpoints...))
			for _, client := range []*machine{c.a, c.c, c.n1.machine} {
				client.mustReach(web, endpoints...)
				client.mustReach(nodePort1, endpoints...)
			}
			c.outside.mustReach(nodePort1, endpoints...)
		}
		c.set(service(clusterIP, c.c))
		if a := c.a.ask("tcp", web); a.client != c.a.ip {
			t.Errorf("a pod on another node answers %v, want the client's own address", a)
		}
	})
}

func TestRejectsConnectionsWithoutEndpoint(t *testing.T) {
	withAndWithoutBridgeFilter(t, func(_ *testing.T, c *cluster) {
		c.set(service(clusterIP))
		for _, to := range []string{web, clusterIP + ":8080", "10.96.9.9:80", nodePort1} {
			c.a.mustBeRefused(to)
			c.n1.mustBeRefused(to)
		}
		c.outside.mustBeRefused(nodePort1)
	})
}

func TestLocalPoliciesUseTheNodesOwnEndpoints(t *testing.T) {
	testenv.Slow(t, "opens many connections through real namespaces")
	t.Parallel()
	c := newCluster(t)
	s := service(clusterIP, c.a, c.c)
	s.InternalLocal = true
	c.set(s)
	c.b.mustReach(web, c.a)
	c.outside.mustReach(nodePort2, c.a, c.c)

	s = service(clusterIP, c.c)
	s.ExternalLocal = true
	c.set(s)
	for _, protocol := range protocols {
		if a := c.outside.ask(protocol, nodePort2); a.client != c.outside.ip {
			t.Errorf("%s: %v, want the client's own address", protocol, a)
		}
	}
	c.outside.mustBeRefused(nodePort1)
	c.a.mustReach(nodePort1, c.c)
	c.n1.mustReach(nodePort1, c.c)
}

func TestTerminatingPodsGetTrafficOnlyIfNoReadyPodCan(t *testing.T) {
	testenv.Slow(t, "opens many connections through real namespaces")
	t.Parallel()
	c := newCluster(t)
	route := func(local bool, ready ...*machine) *spec.ServiceRoute {
		s := service(clusterIP, ready...)
		s.Terminating = service(clusterIP, c.a).Endpoints
		s.InternalLocal = local
		s.ExternalLocal = local
		return s
	}
	c.set(route(false))
	c.c.mustReach(web, c.a)
	c.outside.mustReach(nodePort2, c.a)

	c.set(route(false, c.c))
	c.b.mustReach(web, c.c)
	c.outside.mustReach(nodePort1, c.c)

	c.set(route(true, c.c))
	c.b.mustReach(web, c.a)
	c.outside.mustReach(nodePort1, c.a)
	c.outside.mustReach(nodePort2, c.c)
}

func sticky(timeout time.Duration, endpoints ...*machine) *spec.ServiceRoute {
	s := service(clusterIP, endpoints...)
	s.Affinity = timeout
	return s
}

func TestAffinityLastsUntilTheEndpointLeaves(t *testing.T) {
	testenv.Slow(t, "waits for the kernel and the proxy in real time")
	withAndWithoutBridgeFilter(t, func(t *testing.T, c *cluster) {
		for _, first := range []*machine{c.b, c.c, c.n1.machine} {
			c.set(sticky(time.Hour, first))
			for client, to := range map[*machine]string{c.a: web, c.n1.machine: web, c.outside: nodePort1} {
				for _, protocol := range protocols {
					eventually(t, "the client moves", func() bool { return client.ask(protocol, to).server == first.ip })
				}
			}
			c.n1.stop()
			c.n1.start()
			c.set(sticky(time.Hour, c.a, first))
			c.a.mustReach(web, first)
			c.n1.mustReach(web, first)
			c.outside.mustReach(nodePort1, first)
		}
		c.set(service(clusterIP, c.a, c.n1.machine))
		eventually(t, "affinity ends with the setting", func() bool { return len(c.a.servers("tcp", web)) == 2 })
	})
}

func TestAffinityTimeoutsThatAreNoLongerUsedLeaveNoChain(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	other := service("10.96.0.99", c.a)
	other.Affinity, other.Ports = time.Hour, other.Ports[:1]
	other.Ports[0].NodePort = 0
	c.n1.set(other)
	for _, timeout := range []time.Duration{time.Hour, time.Minute, time.Second, 0} {
		c.n1.set(sticky(timeout, c.a))
	}
	chains, err := c.n1.model.kernel.conn.ListChains()
	check(t, err)
	var left []string
	for _, chain := range chains {
		if strings.HasPrefix(chain.Name, "remember_") {
			left = append(left, chain.Name)
		}
	}
	if !slices.Equal(left, []string{"remember_3600"}) {
		t.Errorf("the chains are %v, want only that of the other Service", left)
	}
}

func TestAffinityExpiresOnlyForAnIdleClient(t *testing.T) {
	testenv.Slow(t, "waits for the kernel and the proxy in real time")
	t.Parallel()
	c := newCluster(t)
	c.set(sticky(2*time.Second, c.c))
	last := time.Now()
	c.a.open("tcp", web)
	c.b.open("tcp", web)
	endpoints := []*machine{c.c}
	for range 1000 {
		endpoints = append(endpoints, c.outside)
	}
	c.n1.set(sticky(2*time.Second, endpoints...))
	for range 25 {
		now := time.Now()
		if a := c.a.ask("tcp", web); time.Since(last) > 1900*time.Millisecond {
			break // the test stalled for so long that the session affinity may have expired
		} else if a.server != c.c.ip {
			t.Fatalf("an active client moved: %v", a)
		}
		last = now
		time.Sleep(100 * time.Millisecond)
	}
	eventually(t, "the idle client moves", func() bool {
		if c.b.ask("tcp", web).server == c.outside.ip {
			return true
		}
		time.Sleep(2500 * time.Millisecond)
		return false
	})
}

func TestAReusedSourcePortDoesNotLeadToAnUnreachablePod(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	// On a busy machine, a dial can time out although the kernel has connected. Without a reset,
	// that socket would keep the port.
	closeWithReset := func(_, _ string, socket syscall.RawConn) error {
		return socket.Control(func(fd uintptr) {
			_ = syscall.SetsockoptLinger(int(fd), syscall.SOL_SOCKET, syscall.SO_LINGER, &syscall.Linger{Onoff: 1})
		})
	}
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{Port: 20000}, Timeout: 200 * time.Millisecond, Control: closeWithReset}
	connects := func() (ok bool) {
		c.a.do(func() {
			conn, err := dialer.Dial("tcp4", web)
			ok = err == nil && conn.Close() == nil
		})
		return ok
	}
	c.set(service(clusterIP, c.b))
	open := c.a.open("tcp", web)
	c.set(service(clusterIP, &machine{ip: "192.0.2.200"}))
	if connects() {
		t.Fatal("an unused address answers")
	}
	s := service(clusterIP, c.c)
	s.Unreachable = 1
	c.set(s)
	eventually(t, "the same port connects", connects)
	check(t, exchange(open).err)
}

func TestARemovedEndpointKeepsTCPConnectionsAndLosesUDPFlows(t *testing.T) {
	testenv.Slow(t, "waits for the kernel and the proxy in real time")
	t.Parallel()
	c := newCluster(t)
	for client, to := range map[*machine]string{c.a: web, c.n1.machine: web, c.outside: nodePort1} {
		c.set(service(clusterIP, c.b))
		tcp, udp := client.open("tcp", to), client.open("udp", to)
		c.set(service(clusterIP, c.c))
		eventually(t, "the flow moves", func() bool { return exchange(udp).server == c.c.ip })
		for range 3 {
			c.set(service(clusterIP, c.a, c.c))
			c.set(service(clusterIP, c.a, c.c, c.outside))
			if a := exchange(udp); a.server != c.c.ip {
				t.Fatalf("a valid flow moved: %v", a)
			}
		}
		c.n1.proxy.Update(spec.ServiceUpdate{Services: map[spec.ObjectName]*spec.ServiceRoute{{Name: clusterIP}: nil}})
		eventually(t, "the flow ends with its Service", func() bool { return exchange(udp).err != nil })
		if a := exchange(tcp); a.server != c.b.ip {
			t.Errorf("the open connection: %v", a)
		}
	}
}

func TestNoConnectionFailsDuringUpdatesAndRestarts(t *testing.T) {
	testenv.Slow(t, "opens many connections through real namespaces")
	t.Parallel()
	c := newCluster(t)
	c.set(service(clusterIP, c.b))
	open := c.a.open("tcp", web)
	for i := range 100 {
		if i%20 == 0 {
			c.n1.stop()
			c.n1.start()
			check(t, c.a.ask("tcp", web).err)
		}
		c.n1.send(service(clusterIP, []*machine{c.a, c.b, c.c}[i%3:]...))
		for end := time.Now().Add(20 * time.Second); !c.n1.model.hasChecksum(c.n1.model.sum) && time.Now().Before(end); {
			check(t, c.a.ask("tcp", web).err)
		}
	}
	// Changing the service CIDR changes the rules, so the agent replaces the whole table. The same
	// can happen in an upgrade.
	c.n1.stop()
	c.n1.cidr = netip.MustParsePrefix("10.96.0.0/15")
	c.n1.start()
	c.n1.set(service("10.97.0.1", c.c))
	c.a.mustReach("10.97.0.1:80", c.c)
	c.a.mustBeRefused(web)
	check(t, exchange(open).err)
}

func TestARestartWithTheSameServicesWritesNothing(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	c.set(sticky(time.Hour, c.a, c.c))
	c.n1.stop()
	next := c.n1.model
	before, err := next.kernel.conn.Generation()
	check(t, errors.Join(err, next.repair()))
	if after, err := next.kernel.conn.Generation(); after != before || before == 0 {
		t.Errorf("generation %d became %d (%v)", before, after, err)
	}
}

func TestPodChangesNeitherCauseNorHideARepair(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	c.set(service(clusterIP, c.c))
	c.n1.stop()
	p := c.n1.model
	podNet := c.n1.podNet
	pod := container.PodRef{UID: "0"}
	p.cfg.Exempt = podNet.Transactions()
	check(t, p.audit())
	attach := func() error { return podNet.Attach(t.Context(), pod, c.a.path(), c.a.ip) }

	// Damage the nftables table without the proxy noticing: empty the endpoints map in a
	// transaction that the proxy ignores. The map then stays empty until the proxy checks the whole
	// table.
	p.kernel.conn.FlushSet(p.kernel.sets[endpointsMap])
	check(t, p.cfg.Exempt.Flush(p.kernel.conn))
	check(t, errors.Join(podNet.Detach(pod), attach(), p.audit()))
	if c.n1.ask("tcp", web).err == nil {
		t.Fatal("restarting a pod caused a check of the whole table")
	}

	// Damage the nftables table, as another program might. Then attach the pod again, which changes
	// nothing. The proxy ignores transactions that attach pods, but it must still notice the
	// damage.
	p.kernel.conn.FlushSet(p.kernel.sets[nodePortsSet])
	check(t, errors.Join(p.kernel.conn.Flush(), attach(), p.audit()))
	c.n1.mustReach(web, c.c)
}

func TestRepairsWhatOthersRemove(t *testing.T) {
	t.Parallel()
	agents := map[string]*agent{}
	for name, damage := range map[string]func(*kernel){
		"ruleset":         func(k *kernel) { k.conn.FlushRuleset() },
		"rules":           func(k *kernel) { k.conn.FlushTable(k.table) },
		"map":             func(k *kernel) { k.conn.FlushSet(k.sets[endpointsMap]) },
		"table and route": func(k *kernel) { check(t, k.remove(k.owner)) },
	} {
		if testing.Short() && name != "table and route" {
			continue // each case needs a cluster of seven network namespaces
		}
		c := newCluster(t)
		c.set(service(clusterIP, c.c))
		damage(c.n1.model.kernel)
		check(t, c.n1.model.kernel.conn.Flush())
		agents[name] = c.n1
	}
	time.Sleep(auditInterval)
	for name, a := range agents {
		eventually(t, name, func() bool { return a.ask("tcp", web).err == nil })
	}
}

func TestProxyWithoutATableRepairsItAfterTheFirstService(t *testing.T) {
	t.Parallel()
	m := newMachine(t, "127.0.0.1")
	a := newAgent(m, newClusterID(), "127.128.0.0/19", nil)
	first := service("127.128.0.1", m.serve("127.77.1.1"))
	a.set(first)
	a.proxy.Update(spec.ServiceUpdate{Services: map[spec.ObjectName]*spec.ServiceRoute{{Name: "127.128.0.1"}: nil}})
	eventually(t, "the table is removed", func() bool { return a.routes() == 0 })

	a.set(first)
	check(t, a.model.kernel.remove(a.model.kernel.owner))
	time.Sleep(auditInterval)
	eventually(t, "the table is repaired", func() bool { return a.ask("tcp", "127.128.0.1:80").err == nil })
}

func TestAgentsAndClustersShareLoopback(t *testing.T) {
	testenv.Slow(t, "waits for the kernel and the proxy in real time")
	t.Parallel()
	m, id := newMachine(t, "127.0.0.1"), newClusterID()
	x, y := m.serve("127.77.1.1"), m.serve("127.77.2.1")
	first, second := newAgent(m, id, "127.128.0.0/19", nil), newAgent(m, id, "127.128.0.0/19", nil)
	first.set(service("127.128.0.1", x))
	second.set(service("127.128.0.1", x))
	m.mustReach("127.0.0.1:30080", x)
	other := newAgent(m, newClusterID(), "10.96.0.0/16", nil)
	other.set(service(clusterIP, x))

	second.set(service("127.128.0.1", y)) // the first agent misses this update, as if it were disconnected
	for end := time.Now().Add(auditInterval * 5 / 4); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		if a := m.ask("tcp", "127.128.0.1:80"); a.server != y.ip {
			t.Fatalf("an outdated agent undid a change: %v", a)
		}
	}
	second.stop()
	first.set(service("127.128.0.1", x, y))
	m.mustReach("127.128.0.1:80", x, y)
	m.mustReach(web, x)

	other.stop()
	check(t, Clean(other.cfg.Cluster, m.path()))
	first.proxy.Update(spec.ServiceUpdate{Services: map[spec.ObjectName]*spec.ServiceRoute{{Name: "127.128.0.1"}: nil}})
	eventually(t, "nothing is left", func() bool {
		tables, err := first.model.kernel.conn.ListTables()
		return err == nil && len(tables) == 0 && first.routes() == 0
	})
}

func TestLeavesAddressesInUseAlone(t *testing.T) {
	testenv.Slow(t, "waits for the kernel and the proxy in real time")
	t.Parallel()
	c := newCluster(t)
	c.set(service(clusterIP, c.a))
	for _, ip := range []string{c.outside.ip, clusterIP} {
		late := newAgent(c.n1.machine, newClusterID(), netip.MustParsePrefix(ip+"/25").Masked().String(), nil)
		late.send(service(ip, c.b))
		eventually(t, "the overlap is reported", func() bool { return strings.Contains(fmt.Sprint(late.problem.Load()), "overlaps") })
	}
	c.n1.mustReach(web, c.a)
	c.n1.mustReach(c.outside.ip+":8080", c.outside)
	c.n1.stop()
	c.n2.stop()
	eventually(t, "the rules of a stopped cluster are replaced", func() bool {
		time.Sleep(100 * time.Millisecond)
		return c.n1.ask("tcp", web).server == c.b.ip
	})
}

func TestEveryEndpointOfALargeServiceGetsTraffic(t *testing.T) {
	t.Parallel()
	m := newMachine(t, "127.0.0.1")
	var endpoints []*machine
	for i := range 3 * fewEndpoints {
		endpoints = append(endpoints, m.serve(fmt.Sprint("127.77.1.", i+1)))
	}
	newAgent(m, newClusterID(), "10.96.0.0/16", nil).set(service(clusterIP, endpoints...))
	seen := map[string]bool{}
	eventually(t, "all endpoints answer", func() bool {
		a := m.ask("tcp", web)
		check(t, a.err)
		seen[a.server] = true
		return len(seen) == len(endpoints)
	})
}

func TestEndpointsGetEqualShares(t *testing.T) {
	for n := uint32(1); n <= maxEndpoints/4; n++ {
		// Each nftables rule picks a random index below its bound, and misses if no endpoint has
		// that index. Only rules with bound >= n can pick the last endpoint. Compute the
		// probability that all of them miss.
		missed := 1.0
		for _, bound := range bounds() {
			if bound >= n && (n > fewEndpoints || bound <= fewEndpoints) {
				missed *= 1 - float64(n)/float64(bound)
			}
		}
		if missed > 0.01 {
			t.Fatalf("the last of %d endpoints misses %.1f%% of its share", n, 100*missed)
		}
	}
}

func TestTheNftToolListsTheRules(t *testing.T) {
	testenv.Slow(t, "runs nft in real namespaces")
	t.Parallel()
	c := newCluster(t)
	testenv.Program(t, "nft")
	c.set(sticky(time.Hour, c.a))
	c.n1.do(func() {
		out, err := exec.Command("nft", "list", "ruleset").CombinedOutput()
		if err != nil || !strings.Contains(string(out), "update @clients { ct original ip daddr") {
			t.Errorf("%v\n%s", err, out)
		}
	})
}
