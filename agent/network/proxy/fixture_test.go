package proxy

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/network"
	"github.com/musterhq/muster/agent/network/hostgw"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/sys/localaddr"
	"github.com/musterhq/muster/internal/tools/testenv"
)

const (
	clusterIP = "10.96.0.10"
	web       = clusterIP + ":80"
)

var (
	quiet     = slog.New(slog.DiscardHandler)
	protocols = []string{"tcp", "udp"}
	clusters  atomic.Int32
)

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func eventually(t testing.TB, what string, cond func() bool) {
	t.Helper()
	for end := time.Now().Add(20 * time.Second); !cond(); time.Sleep(2 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("timed out: %s", what)
		}
	}
}

func newClusterID() string { return fmt.Sprint(os.Getpid(), "/", clusters.Add(1)) }

// machine is a network namespace: a node, a pod or an outside host.
type machine struct {
	t        testing.TB
	ns       netns.NsHandle
	links    *netlink.Handle
	ip, node string
}

// restoringNamespace calls the function f and then restores the thread's network namespace, which f
// may have changed.
func restoringNamespace(t testing.TB, f func()) {
	runtime.LockOSThread()
	was, err := netns.Get()
	check(t, err)
	defer func() {
		check(t, netns.Set(was))
		was.Close()
		runtime.UnlockOSThread()
	}()
	f()
}

func newMachine(t testing.TB, ip string) *machine {
	t.Helper()
	if !hostgw.Permitted() {
		testenv.Unprivileged(t, "network namespaces need root")
	}
	m := &machine{t: t, ip: ip}
	var err error
	restoringNamespace(t, func() { m.ns, err = netns.New() })
	check(t, err)
	m.links, err = netlink.NewHandleAt(m.ns)
	check(t, err)
	t.Cleanup(func() {
		m.links.Close()
		m.ns.Close()
	})
	m.up("lo")
	return m
}

func (m *machine) path() string { return fmt.Sprintf("/proc/self/fd/%d", int(m.ns)) }

func (m *machine) do(f func()) {
	restoringNamespace(m.t, func() {
		check(m.t, netns.Set(m.ns))
		f()
	})
}

func (m *machine) up(name string) netlink.Link {
	l, err := m.links.LinkByName(name)
	check(m.t, err)
	check(m.t, m.links.LinkSetUp(l))
	return l
}

// serve runs TCP and UDP servers on port 8080 of ip. They reply to every byte with the addresses of
// the server and the client.
func (m *machine) serve(ip string) *machine {
	reply := func(from net.Addr) []byte { return []byte(ip + " " + strings.Split(from.String(), ":")[0]) }
	m.do(func() {
		l, err := net.Listen("tcp4", ip+":8080")
		check(m.t, err)
		p, err := net.ListenPacket("udp4", ip+":8080")
		check(m.t, err)
		m.t.Cleanup(func() {
			l.Close()
			p.Close()
		})
		go func() {
			for c, err := l.Accept(); err == nil; c, err = l.Accept() {
				go func() {
					defer c.Close()
					for _, err := c.Read([]byte{0}); err == nil; _, err = c.Read([]byte{0}) {
						_, _ = c.Write(reply(c.RemoteAddr()))
					}
				}()
			}
		}()
		go func() {
			for _, from, err := p.ReadFrom([]byte{0}); err == nil; _, from, err = p.ReadFrom([]byte{0}) {
				_, _ = p.WriteTo(reply(from), from)
			}
		}()
	})
	return &machine{t: m.t, ns: m.ns, links: m.links, ip: ip, node: m.node}
}

type answer struct {
	server, client string
	err            error
}

func exchange(c net.Conn) (a answer) {
	_ = c.SetDeadline(time.Now().Add(3 * time.Second))
	_, a.err = c.Write([]byte{0})
	if a.err == nil {
		b := make([]byte, 64)
		n, err := c.Read(b)
		a.server, a.client, _ = strings.Cut(string(b[:n]), " ")
		a.err = err
	}
	return a
}

// udpFlows counts the UDP sockets that dial has opened.
var udpFlows atomic.Int64

func (m *machine) dial(protocol, to string) (c net.Conn, err error) {
	dialer := net.Dialer{Timeout: 3 * time.Second}
	if protocol == "udp" {
		// A random port may be that of an earlier flow, whose conntrack entry still leads to the
		// old endpoint. So take the ports in turn.
		const firstPort, ports = 40000, 20000
		dialer.LocalAddr = &net.UDPAddr{Port: firstPort + int(udpFlows.Add(1)%ports)}
	}
	m.do(func() { c, err = dialer.Dial(protocol+"4", to) })
	return c, err
}

// open connects, completes one request, and returns the open connection.
func (m *machine) open(protocol, to string) net.Conn {
	m.t.Helper()
	c, err := m.dial(protocol, to)
	check(m.t, err)
	m.t.Cleanup(func() { c.Close() })
	check(m.t, exchange(c).err)
	return c
}

func (m *machine) ask(protocol, to string) answer {
	c, err := m.dial(protocol, to)
	if err != nil {
		return answer{err: err}
	}
	defer c.Close()
	return exchange(c)
}

// servers makes 60 new connections and returns the servers that answered.
func (m *machine) servers(protocol, to string) []string {
	m.t.Helper()
	seen := map[string]bool{}
	for range 60 {
		a := m.ask(protocol, to)
		if a.err != nil {
			m.t.Fatalf("%s from %s to %s: %v", protocol, m.ip, to, a.err)
		}
		seen[a.server] = true
	}
	return slices.Sorted(maps.Keys(seen))
}

func (m *machine) mustReach(to string, servers ...*machine) {
	m.t.Helper()
	for _, protocol := range protocols {
		if got := m.servers(protocol, to); !slices.EqualFunc(got, servers, func(ip string, s *machine) bool { return ip == s.ip }) {
			m.t.Fatalf("%s from %s to %s reaches %v, want %d servers from %s", protocol, m.ip, to, got, len(servers), servers[0].ip)
		}
	}
}

// service returns a Service that forwards port 80 and node port 30080 to the endpoints, for both
// TCP and UDP.
func service(ip string, endpoints ...*machine) *spec.ServiceRoute {
	s := &spec.ServiceRoute{ClusterIP: netip.MustParseAddr(ip)}
	var ports []spec.EndpointPort
	for _, name := range protocols {
		s.Ports = append(s.Ports, spec.RoutePort{Name: name, Protocol: strings.ToUpper(name), Port: 80, NodePort: 30080})
		ports = append(ports, spec.EndpointPort{Name: name, Protocol: strings.ToUpper(name), Port: 8080})
	}
	for _, e := range endpoints {
		s.Endpoints = append(s.Endpoints, spec.Endpoint{IP: e.ip, Node: e.node, Ports: ports})
	}
	return s
}

// agent runs a Proxy on a machine.
type agent struct {
	*machine
	cfg   Config
	cidr  netip.Prefix
	proxy *Proxy
	// model computes the expected checksum. It gets the same updates as proxy, but does not run.
	model   *Proxy
	stop    func()
	problem atomic.Value
	podNet  *hostgw.Network
}

func newAgent(m *machine, cluster, cidr string, isPod func(netip.Addr) bool) *agent {
	a, ip := &agent{machine: m, cidr: netip.MustParsePrefix(cidr)}, netip.MustParseAddr(m.ip)
	a.cfg = Config{
		Cluster: cluster, Node: m.node, NetNS: m.path(), IsPod: isPod,
		Address: func() netip.Addr { return ip }, Report: func(problem string) {
			a.problem.Store(problem)
			m.t.Log(problem)
		},
	}
	a.start()
	return a
}

func (a *agent) start() {
	k, err := openKernel(a.path(), ownerOf(a.cfg.Cluster))
	check(a.t, err)
	a.t.Cleanup(k.close)
	a.proxy, a.model = New(a.cfg, quiet), New(a.cfg, quiet)
	a.model.kernel, a.stop = k, run(a.t, a.proxy.Run)
}

func run(t testing.TB, f func(context.Context) error) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() { _ = f(ctx) })
	stop = func() {
		cancel()
		wg.Wait()
	}
	t.Cleanup(stop)
	return stop
}

// send passes Services to the proxy. It uses each Service's cluster IP as its name.
func (a *agent) send(services ...*spec.ServiceRoute) {
	u := spec.ServiceUpdate{Full: !a.model.cidr.IsValid(), CIDR: a.cidr, Services: map[spec.ObjectName]*spec.ServiceRoute{}}
	for _, s := range services {
		u.Services[spec.ObjectName{Name: s.ClusterIP.String()}] = s
	}
	a.proxy.Update(u)
	a.model.merge(u)
}

// set calls send and waits until the rules are in the kernel.
func (a *agent) set(services ...*spec.ServiceRoute) {
	a.t.Helper()
	a.send(services...)
	eventually(a.t, "the rules are written", func() bool { return a.model.hasChecksum(a.model.sum) && a.routes() > 0 })
}

func (a *agent) routes() int {
	filter := &netlink.Route{Protocol: localaddr.ServiceRouteProtocol}
	routes, _ := a.links.RouteListFiltered(netlink.FAMILY_V4, filter, netlink.RT_FILTER_PROTOCOL)
	return len(routes)
}

// cluster consists of two nodes and an outside host. Pods a and b are on the first node, and pod c
// is on the second. The nodes have no default route.
type cluster struct {
	n1, n2           *agent
	a, b, c, outside *machine
}

func newCluster(t testing.TB) *cluster {
	lan, id := newMachine(t, ""), newClusterID()
	check(t, lan.links.LinkAdd(&netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: "lan"}}))
	host := func(n int) *machine {
		m := newMachine(t, fmt.Sprint("192.0.2.", n))
		m.node = fmt.Sprint("n", n)
		attrs := netlink.LinkAttrs{Name: m.node, MasterIndex: lan.up("lan").Attrs().Index}
		check(t, lan.links.LinkAdd(&netlink.Veth{LinkAttrs: attrs, PeerName: "eth0", PeerNamespace: netlink.NsFd(m.ns)}))
		lan.up(m.node)
		check(t, m.links.AddrAdd(m.up("eth0"), &netlink.Addr{IPNet: &net.IPNet{IP: net.ParseIP(m.ip), Mask: net.CIDRMask(24, 32)}}))
		return m.serve(m.ip)
	}
	describe := func(n byte) hostgw.Node {
		return hostgw.Node{Address: netip.AddrFrom4([4]byte{192, 0, 2, n}), Pods: netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 77, n}), 24)}
	}
	node := func(n byte, pods ...**machine) *agent {
		m, dir := host(int(n)), t.TempDir()
		addresses, err := network.Open(network.Config{Path: filepath.Join(dir, "addresses"), Flat: true}, quiet)
		check(t, err)
		cfg := hostgw.Config{ID: m.node, Path: filepath.Join(dir, "network"), Address: describe(n).Address, NetNS: m.path()}
		flat, err := hostgw.New(cfg, addresses, quiet)
		check(t, err)
		t.Cleanup(flat.Close)
		check(t, flat.Set(hostgw.Cluster{Own: describe(n).Pods, Nodes: []hostgw.Node{describe(3 - n)}}))
		for i, into := range pods {
			ip, err := addresses.Allocate(fmt.Sprint(i))
			check(t, err)
			pod := newMachine(t, ip)
			pod.node = m.node
			check(t, flat.Attach(t.Context(), container.PodRef{UID: fmt.Sprint(i)}, pod.path(), ip))
			*into = pod.serve(ip)
		}
		a := newAgent(m, id, "10.96.0.0/16", flat.Has)
		a.podNet = flat
		return a
	}
	c := &cluster{outside: host(99)}
	c.n1, c.n2 = node(1, &c.a, &c.b), node(2, &c.c)
	return c
}

func (c *cluster) set(s *spec.ServiceRoute) {
	c.n1.t.Helper()
	c.n1.set(s)
	c.n2.set(s)
}
