package hostgw

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/network"
	"github.com/musterhq/muster/internal/sys/localaddr"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// namespace is a network namespace created by a test. The kernel removes it when its last
// descriptor is closed.
type namespace struct {
	t      *testing.T
	ns     netns.NsHandle
	handle *netlink.Handle
}

func newNamespace(t *testing.T) *namespace {
	t.Helper()
	s := &namespace{t: t}
	done := make(chan error, 1)
	go func() {
		runtime.LockOSThread()
		was, err := netns.Get()
		if err != nil {
			done <- err
			return
		}
		defer was.Close()
		if s.ns, err = netns.New(); err == nil {
			err = netns.Set(was)
		}
		if err == nil {
			runtime.UnlockOSThread()
		}
		done <- err
	}()
	if err := <-done; err != nil {
		testenv.Unprivileged(t, fmt.Sprintf("cannot create a network namespace: %v", err))
	}
	var err error
	if s.handle, err = netlink.NewHandleAt(s.ns, unix.NETLINK_ROUTE); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		s.handle.Close()
		s.ns.Close()
	})
	s.up("lo")
	return s
}

func (s *namespace) path() string { return fmt.Sprintf("/proc/self/fd/%d", int(s.ns)) }

func (s *namespace) link(name string) netlink.Link {
	s.t.Helper()
	l, err := s.handle.LinkByName(name)
	if err != nil {
		s.t.Fatalf("link %s: %v", name, err)
	}
	return l
}

func (s *namespace) up(name string) {
	s.t.Helper()
	if err := s.handle.LinkSetUp(s.link(name)); err != nil {
		s.t.Fatal(err)
	}
}

func (s *namespace) down(name string) {
	s.t.Helper()
	if err := s.handle.LinkSetDown(s.link(name)); err != nil {
		s.t.Fatal(err)
	}
}

func (s *namespace) address(link, cidr string) {
	s.t.Helper()
	if err := s.handle.AddrAdd(s.link(link), &netlink.Addr{IPNet: ipNet(netip.MustParsePrefix(cidr))}); err != nil {
		s.t.Fatal(err)
	}
}

func (s *namespace) route(cidr, via string) {
	s.t.Helper()
	r := &netlink.Route{Dst: ipNet(netip.MustParsePrefix(cidr)), Gw: net.ParseIP(via)}
	if err := s.handle.RouteAdd(r); err != nil {
		s.t.Fatal(err)
	}
}

func (s *namespace) do(f func() error) error { return network.InNamespace(s.ns, f) }

// serveTCP runs a TCP server that replies with the client's IP address, until the test ends.
func (s *namespace) serveTCP(at string) {
	s.t.Helper()
	var l net.Listener
	if err := s.do(func() (err error) {
		l, err = net.Listen("tcp4", at)
		return err
	}); err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { l.Close() })
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			host, _, _ := net.SplitHostPort(c.RemoteAddr().String())
			fmt.Fprint(c, host)
			c.Close()
		}
	}()
}

// echo runs a UDP server that replies with the client's IP address.
func (s *namespace) echo(at string) {
	s.t.Helper()
	var c net.PacketConn
	if err := s.do(func() (err error) {
		c, err = net.ListenPacket("udp4", at)
		return err
	}); err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { c.Close() })
	go func() {
		for b := make([]byte, 1); ; {
			_, from, err := c.ReadFrom(b)
			if err != nil {
				return
			}
			host, _, _ := net.SplitHostPort(from.String())
			_, _ = c.WriteTo([]byte(host), from)
		}
	}()
}

// queryUDP sends a packet to an echo server and returns the source address that the server saw.
func (s *namespace) queryUDP(to string) (from string, err error) { return s.sendUDP(to, 1) }

// sendUDP is like queryUDP for a datagram of the given size.
func (s *namespace) sendUDP(to string, size int) (from string, err error) {
	err = s.do(func() error {
		c, err := net.Dial("udp4", to)
		if err != nil {
			return err
		}
		defer c.Close()
		_ = c.SetDeadline(time.Now().Add(300 * time.Millisecond))
		if _, err := c.Write(make([]byte, size)); err != nil {
			return err
		}
		b := make([]byte, 64)
		n, err := c.Read(b)
		from = string(b[:n])
		return err
	})
	return from, err
}

// queryTCP connects to a TCP server and returns the source address that the server saw.
func (s *namespace) queryTCP(to string) (from string, err error) {
	err = s.do(func() error {
		c, err := net.DialTimeout("tcp4", to, 300*time.Millisecond)
		if err != nil {
			return err
		}
		defer c.Close()
		_ = c.SetDeadline(time.Now().Add(time.Second))
		data, err := io.ReadAll(c)
		from = string(data)
		return err
	})
	return from, err
}

// host is a simulated machine that runs a Network.
type host struct {
	*namespace
	name      string
	address   string // the node's address
	net       *Network
	allocator *network.Allocator
	log       *bytes.Buffer
	dir, id   string // the agent's data directory and ID; the default ID is the host's name
	stop      func()

	mu       sync.Mutex
	problems []string
}

// Write collects the host's log output.
func (h *host) Write(p []byte) (int, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.log.Write(p)
}

// segment creates a LAN with n hosts at 192.0.2.1 and up, and a machine outside the cluster at
// 192.0.2.99.
func segment(t *testing.T, n int) (hosts []*host, outsider *namespace) {
	t.Helper()
	if os.Geteuid() != 0 {
		testenv.Unprivileged(t, "network namespaces with links between them need root")
	}
	lan := newNamespace(t)
	attrs := netlink.NewLinkAttrs()
	attrs.Name = "lan"
	if err := lan.handle.LinkAdd(&netlink.Bridge{LinkAttrs: attrs}); err != nil {
		t.Fatal(err)
	}
	lan.up("lan")
	join := func(s *namespace, name, cidr string) {
		attrs := netlink.NewLinkAttrs()
		attrs.Name, attrs.MasterIndex, attrs.MTU = name, lan.link("lan").Attrs().Index, 1400
		if err := lan.handle.LinkAdd(&netlink.Veth{LinkAttrs: attrs, PeerName: "eth0", PeerNamespace: netlink.NsFd(s.ns)}); err != nil {
			t.Fatal(err)
		}
		lan.up(name)
		s.address("eth0", cidr)
		s.up("eth0")
	}
	for i := range n {
		h := &host{
			namespace: newNamespace(t), name: fmt.Sprint("n", i+1), address: fmt.Sprint("192.0.2.", i+1), log: &bytes.Buffer{}, dir: t.TempDir(),
		}
		join(h.namespace, h.name, h.address+"/24")
		hosts = append(hosts, h)
		h.start()
	}
	outsider = newNamespace(t)
	join(outsider, "out", "192.0.2.99/24")
	return hosts, outsider
}

// start runs the host's Network, as an agent would.
func (h *host) start() {
	h.t.Helper()
	h.id = cmp.Or(h.id, h.name)
	log := slog.New(slog.NewTextHandler(h, nil))
	var err error
	if h.allocator, err = network.Open(network.Config{Path: filepath.Join(h.dir, "addresses"), Flat: true}, log); err != nil {
		h.t.Fatal(err)
	}
	h.net, err = New(Config{
		ID: h.id, Node: h.name, Path: filepath.Join(h.dir, "network"), Address: netip.MustParseAddr(h.address), NetNS: h.path(),
		Problem: func(text string) {
			h.mu.Lock()
			defer h.mu.Unlock()
			h.problems = append(h.problems, text)
		},
	}, h.allocator, log)
	if err != nil {
		h.t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = h.net.Run(ctx)
	}()
	h.stop = sync.OnceFunc(func() {
		cancel()
		<-done
		h.net.Close()
	})
	h.t.Cleanup(h.stop)
}

// cluster returns the pod CIDRs and nodes that the coordinator would send to host i.
func cluster(hosts []*host, i int) Cluster {
	c := Cluster{All: netip.MustParsePrefix("10.77.0.0/16")}
	for j, h := range hosts {
		cidr := netip.MustParsePrefix(fmt.Sprintf("10.77.%d.0/24", j+1))
		if i == j {
			c.Own = cidr
		} else {
			c.Nodes = append(c.Nodes, Node{Name: h.name, Address: netip.MustParseAddr(h.address), Pods: cidr})
		}
	}
	return c
}

func setCluster(t *testing.T, hosts []*host) {
	t.Helper()
	for i, h := range hosts {
		if err := h.net.Set(cluster(hosts, i)); err != nil {
			t.Fatal(err)
		}
	}
}

// pod is a network namespace with an address from its host's pod CIDR.
type pod struct {
	*namespace
	ref container.PodRef
	ip  string
}

func (h *host) pod(uid string) *pod {
	h.t.Helper()
	p := &pod{namespace: newNamespace(h.t), ref: container.PodRef{UID: uid, Epoch: 1}}
	var err error
	if p.ip, err = h.allocator.Allocate(uid); err != nil {
		h.t.Fatal(err)
	}
	h.attach(p)
	return p
}

func (h *host) attach(p *pod) {
	h.t.Helper()
	if err := h.net.Attach(h.t.Context(), p.ref, p.path(), p.ip); err != nil {
		h.t.Fatal(err)
	}
}

// eventually polls until f has no error, and returns how long that took.
func eventually(t *testing.T, within time.Duration, f func() error) time.Duration {
	t.Helper()
	start := time.Now()
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	for {
		err := f()
		took := time.Since(start)
		if err == nil {
			return took
		}
		if took > within {
			t.Fatalf("not within %v: %v", within, err)
		}
		<-tick.C
	}
}

// reaches returns a function that connects from s to a server, and checks which source address the
// server sees.
func reaches(s *namespace, to, from string) func() error {
	return func() error {
		got, err := s.queryTCP(to)
		if err == nil && got != from {
			err = fmt.Errorf("%s sees the client as %s, want %s", to, got, from)
		}
		return err
	}
}

// must asserts that f succeeds. It retries only because a single attempt can time out on a stalled
// machine.
func must(t *testing.T, f func() error) {
	t.Helper()
	eventually(t, 5*time.Second, f)
}

func TestPodsReachOtherHostsWithoutNAT(t *testing.T) {
	t.Parallel()
	hosts, _ := segment(t, 3)
	setCluster(t, hosts)
	var pods []*pod
	for i, h := range hosts {
		for j := range 2 {
			p := h.pod(fmt.Sprintf("pod-%d-%d", i, j))
			p.serveTCP(p.ip + ":8080")
			pods = append(pods, p)
		}
		h.serveTCP(h.address + ":9090")
	}
	if got := pods[0].link("eth0").Attrs().MTU; got != 1400 {
		t.Errorf("mtu %d, want that of the host's own link, 1400", got)
	}
	must(t, func() error {
		return pods[0].do(func() error {
			for path, want := range podSysctls {
				if data, err := os.ReadFile(path); err != nil || strings.Join(strings.Fields(string(data)), " ") != want {
					return fmt.Errorf("%s is %q, %w; want %q", path, data, err, want)
				}
			}
			return nil
		})
	})
	for _, from := range pods {
		for _, to := range pods {
			eventually(t, 5*time.Second, reaches(from.namespace, to.ip+":8080", from.ip))
		}
		for _, h := range hosts {
			eventually(t, 5*time.Second, reaches(from.namespace, h.address+":9090", from.ip))
		}
	}
	for _, h := range hosts {
		for _, to := range pods {
			must(t, func() error {
				_, err := h.queryTCP(to.ip + ":8080")
				return err
			})
		}
	}
}

func TestOnlyTrafficThatLeavesTheClusterIsMasqueraded(t *testing.T) {
	t.Parallel()
	hosts, outsider := segment(t, 2)
	setCluster(t, hosts)
	a, b := hosts[0].pod("a"), hosts[1].pod("b")
	b.serveTCP(b.ip + ":8080")
	outsider.serveTCP("192.0.2.99:80")
	eventually(t, 5*time.Second, reaches(a.namespace, "192.0.2.99:80", "192.0.2.1"))
	eventually(t, 5*time.Second, reaches(b.namespace, "192.0.2.99:80", "192.0.2.2"))
	eventually(t, 5*time.Second, reaches(a.namespace, b.ip+":8080", a.ip))
}

func TestRoutesAreRestoredAfterLinkFlap(t *testing.T) {
	t.Parallel()
	hosts, _ := segment(t, 3)
	setCluster(t, hosts)
	a := hosts[0].pod("a")
	b := hosts[1].pod("b")
	c := hosts[2].pod("c")
	b.serveTCP(b.ip + ":8080")
	c.serveTCP(c.ip + ":8080")
	for _, to := range []*pod{b, c} {
		eventually(t, 5*time.Second, reaches(a.namespace, to.ip+":8080", a.ip))
	}
	hosts[0].down("eth0")
	eventually(t, 5*time.Second, func() error {
		k, err := openKernel(hosts[0].path())
		if err != nil {
			return err
		}
		defer k.close()
		s, err := k.observe(hosts[0].net.names)
		if err == nil && len(ownRoutes(s)) > 0 {
			err = fmt.Errorf("%d routes are left", len(ownRoutes(s)))
		}
		return err
	})
	hosts[0].up("eth0")
	took := time.Duration(0)
	for _, to := range []*pod{b, c} {
		took += eventually(t, 5*time.Second, reaches(a.namespace, to.ip+":8080", a.ip))
	}
	t.Logf("pods of two other hosts reached %v after the interface came back", took.Round(time.Millisecond))
	if took > 5*time.Second {
		t.Errorf("healed after %v, want 5 s at most", took)
	}
}

func ownRoutes(s *observed) (out []route) {
	for _, r := range s.routes {
		if r.ours {
			out = append(out, r)
		}
	}
	return out
}

func TestReconcileRepairsDamage(t *testing.T) {
	t.Parallel()
	hosts, outsider := segment(t, 2)
	setCluster(t, hosts)
	h := hosts[0]
	a, b := h.pod("a"), hosts[1].pod("b")
	if err := h.net.Publish("a", []Port{{"tcp", 80, 8080}}); err != nil {
		t.Fatal(err)
	}
	a.serveTCP("0.0.0.0:8080")
	b.serveTCP(b.ip + ":8080")
	all := func() error {
		return errors.Join(
			reaches(a.namespace, b.ip+":8080", a.ip)(),
			reaches(outsider, h.address+":80", "192.0.2.99")(),
		)
	}
	eventually(t, 5*time.Second, all)
	heal := func(t *testing.T, harms ...func() error) {
		for _, harm := range harms {
			if err := harm(); err != nil {
				t.Fatal(err)
			}
		}
		t.Logf("healed after %v", eventually(t, 10*time.Second, all).Round(time.Millisecond))
	}
	routes := func() error {
		return h.handle.RouteDel(&netlink.Route{Dst: ipNet(netip.MustParsePrefix("10.77.2.0/24")), Table: unix.RT_TABLE_MAIN})
	}
	for name, harm := range map[string]func() error{
		"the bridge's address": func() error {
			return h.handle.AddrDel(h.link(h.net.names.bridge), &netlink.Addr{IPNet: ipNet(netip.MustParsePrefix("10.77.1.1/24"))})
		},
		"the bridge":                    func() error { return h.handle.LinkDel(h.link(h.net.names.bridge)) },
		"the pod's bridge port":         func() error { return h.handle.LinkSetNoMaster(h.link(h.net.names.link("a 1"))) },
		"the up flag of the pod's link": func() error { return h.handle.LinkSetDown(h.link(h.net.names.link("a 1"))) },
		"the routes":                    routes,
	} {
		t.Run(name, func(t *testing.T) { heal(t, harm) })
	}
	// The following changes do not wake the reconcile loop. The next periodic check repairs them.
	table := &tableClient{ns: h.ns}
	defer table.close()
	forwards := func() error { return h.do(func() error { return os.WriteFile(forwardingFile, []byte("0"), 0) }) }
	t.Run("the ports in the table, and the forwarding", func(t *testing.T) {
		heal(t, func() error {
			w := h.desired()
			w.ports = nil
			return table.set(w)
		}, forwards)
	})
	t.Run("the table, with the routes", func(t *testing.T) {
		heal(t, func() error { return table.remove(h.net.names.table) }, routes)
	})
}

func TestHostPortsForwardToPods(t *testing.T) {
	testenv.Slow(t, "waits for a periodic check in real time")
	t.Parallel()
	for name, filtered := range map[string]string{"bridged frames filtered": "1", "bridged frames not filtered": "0"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			hosts, outsider := segment(t, 2)
			err := hosts[0].do(func() error { return os.WriteFile("/proc/sys/net/bridge/bridge-nf-call-iptables", []byte(filtered), 0) })
			if err != nil && filtered == "1" {
				t.Skipf("the kernel does not filter bridged frames: %v", err)
			}
			testPortsReachPods(t, hosts, outsider)
		})
	}
}

func testPortsReachPods(t *testing.T, hosts []*host, outsider *namespace) {
	setCluster(t, hosts)
	h := hosts[0]
	a := h.pod("a")
	b := h.pod("b")
	far := hosts[1].pod("far")
	for _, p := range []*pod{a, b, far} {
		p.serveTCP(p.ip + ":8080")
	}
	if err := h.net.Publish("a", []Port{{"tcp", 80, 8080}, {"tcp", 81, 8080}}); err != nil {
		t.Fatal(err)
	}
	if err := h.net.Publish("b", []Port{{"tcp", 81, 8080}}); !errors.Is(err, ErrPortTaken) {
		t.Errorf("port 81 was published twice: %v", err)
	}
	if err := h.net.Publish("b", []Port{{"tcp", 82, 8080}}); err != nil {
		t.Fatal(err)
	}
	at := h.address + ":80"
	eventually(t, 5*time.Second, reaches(outsider, at, "192.0.2.99"))
	eventually(t, 5*time.Second, reaches(far.namespace, at, far.ip))
	must(t, reaches(h.namespace, at, h.address))              // from the node
	must(t, reaches(a.namespace, at, "10.77.1.1"))            // from the pod to its own host port
	must(t, reaches(b.namespace, at, "10.77.1.1"))            // from another pod on the node
	must(t, reaches(b.namespace, a.ip+":8080", b.ip))         // direct connections are not translated
	must(t, reaches(outsider, h.address+":82", "192.0.2.99")) // pod b's host port
	h.serveTCP("127.0.0.1:80")
	must(t, reaches(h.namespace, "127.0.0.1:80", "127.0.0.1")) // host ports do not apply to loopback
	outsider.serveTCP("192.0.2.99:80")
	must(t, reaches(a.namespace, "192.0.2.99:80", h.address)) // host ports do not apply to other machines
	b.echo(b.ip + ":53")
	if err := h.net.Publish("b", []Port{{"tcp", 82, 8080}, {"udp", 80, 53}}); err != nil {
		t.Fatal(err)
	}
	eventually(t, 5*time.Second, func() error {
		got, err := outsider.queryUDP(at)
		if err == nil && got != "192.0.2.99" {
			err = fmt.Errorf("UDP: the client was seen as %s", got)
		}
		return err
	})
	if _, err := outsider.queryTCP(h.address + ":8080"); err == nil { // only the host port is forwarded
		t.Error("the node answers on the pod's port")
	}
	h.allocator.Release("a")
	eventually(t, 20*time.Second, func() error { // Run notices the released address within checkInterval
		if _, err := outsider.queryTCP(at); err == nil {
			return errors.New("port 80 is still forwarded to a removed pod")
		}
		return nil
	})
	must(t, reaches(outsider, h.address+":82", "192.0.2.99"))
}

// sender is a UDP client that always sends from the same source port.
type sender struct{ net.Conn }

func newSender(t *testing.T, s *namespace, to string) sender {
	t.Helper()
	var c net.Conn
	if err := s.do(func() (err error) {
		c, err = net.Dial("udp4", to)
		return err
	}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return sender{c}
}

// answered sends a packet and returns an error unless a reply arrives.
func (s sender) answered() error {
	_, err := s.Write([]byte("?"))
	if err == nil {
		_ = s.SetReadDeadline(time.Now().Add(300 * time.Millisecond))
		_, err = s.Read(make([]byte, 64))
	}
	return err
}

// flowsDeleted returns nil once the nftables rules are up to date and the stale conntrack entries
// are deleted. Tests must wait for this before they send packets. Otherwise, a late reply could
// create a new conntrack entry that misdirects later packets.
func (h *host) flowsDeleted() error {
	if err := h.settled(); err != nil {
		return err
	}
	h.net.kernelMu.Lock()
	defer h.net.kernelMu.Unlock()
	if h.net.stale {
		return errors.New("stale flows have not been deleted yet")
	}
	return nil
}

// misses returns a check that packets from s no longer reach pod p. The check sends a packet and
// fails if a reply arrives.
func (s sender) misses(h *host, p *pod) func() error {
	return func() error {
		_, _ = s.Write([]byte("?")) // may fail with ECONNREFUSED from an earlier packet
		// The pod answers packets in order. So if it received the packet above, it replies to s
		// before it answers this query.
		if _, err := h.queryUDP(p.ip + ":53"); err != nil {
			return err
		}
		_ = s.SetReadDeadline(time.Now().Add(300 * time.Millisecond))
		if _, err := s.Read(make([]byte, 64)); err == nil {
			return errors.New("the pod still receives packets on an unpublished port")
		}
		return nil
	}
}

func TestUDPFlowMovesToNewOwnerOfHostPort(t *testing.T) {
	testenv.Slow(t, "waits for the kernel in real time")
	t.Parallel()
	hosts, outsider := segment(t, 1)
	setCluster(t, hosts)
	h := hosts[0]
	first, second := h.pod("first"), h.pod("second")
	first.echo(first.ip + ":53")
	second.echo(second.ip + ":53")
	client := newSender(t, outsider, h.address+":53")
	if err := h.net.Publish("first", []Port{{"udp", 53, 53}}); err != nil {
		t.Fatal(err)
	}
	eventually(t, 20*time.Second, client.answered)
	// Release the pod's IP address, but keep the pod running. If a stale conntrack entry remains,
	// the pod will still reply.
	h.allocator.Release("first")
	eventually(t, 20*time.Second, h.flowsDeleted)
	must(t, client.misses(h, first))
	if err := h.net.Publish("second", []Port{{"udp", 53, 53}}); err != nil {
		t.Fatal(err)
	}
	eventually(t, 20*time.Second, client.answered)
}

func TestRestartedAgentDeletesStaleFlows(t *testing.T) {
	t.Parallel()
	hosts, outsider := segment(t, 1)
	setCluster(t, hosts)
	h := hosts[0]
	p := h.pod("a")
	p.echo(p.ip + ":53")
	if err := h.net.Publish("a", []Port{{"udp", 53, 53}}); err != nil {
		t.Fatal(err)
	}
	client := newSender(t, outsider, h.address+":53")
	eventually(t, 20*time.Second, client.answered)
	h.stop()
	// Release the pod's address, but keep the pod running. A reply from the pod then reveals a
	// stale conntrack entry.
	h.allocator.Release("a")
	table := &tableClient{ns: h.ns}
	defer table.close()
	if err := table.set(h.desired()); err != nil {
		t.Fatal(err)
	}
	must(t, client.answered) // the rule is gone, but the old conntrack entry still leads to the pod
	h.start()
	eventually(t, 20*time.Second, h.flowsDeleted)
	must(t, client.misses(h, p))
}

func TestAttachIsIdempotentAcrossAgentRestart(t *testing.T) {
	t.Parallel()
	hosts, outsider := segment(t, 2)
	setCluster(t, hosts)
	h := hosts[0]
	a, b := h.pod("a"), hosts[1].pod("b")
	if err := h.net.Publish("a", []Port{{"tcp", 80, 8080}}); err != nil {
		t.Fatal(err)
	}
	a.serveTCP(a.ip + ":8080")
	b.serveTCP(b.ip + ":8080")
	eventually(t, 5*time.Second, reaches(a.namespace, b.ip+":8080", a.ip))
	eventually(t, 5*time.Second, reaches(outsider, h.address+":80", "192.0.2.99"))
	before := h.link(h.net.names.link("a 1")).Attrs().Index
	h.attach(a)
	h.stop()
	must(t, reaches(a.namespace, b.ip+":8080", a.ip)) // the network works without an agent
	h.start()                                         // Set is not called, so the routes come from the saved file
	if ip, err := h.allocator.Allocate("a"); err != nil || ip != a.ip {
		t.Errorf("address %s, %v after the restart; want %s", ip, err, a.ip)
	}
	h.attach(a)
	if after := h.link(h.net.names.link("a 1")).Attrs().Index; after != before {
		t.Error("the pod's link was recreated")
	}
	h.down("eth0")
	h.up("eth0")
	eventually(t, 5*time.Second, reaches(a.namespace, b.ip+":8080", a.ip))
	must(t, reaches(outsider, h.address+":80", "192.0.2.99"))
}

func TestAttachReplacesIncompleteAndOutdatedLinks(t *testing.T) {
	t.Parallel()
	hosts, _ := segment(t, 1)
	setCluster(t, hosts)
	h := hosts[0]
	a := h.pod("a")
	// Simulate an agent that was killed during Attach.
	name := h.net.names.link("a 1")
	if err := h.handle.LinkSetAlias(h.link(name), "x"); err != nil {
		t.Fatal(err)
	}
	eth, err := a.handle.LinkByName("eth0")
	if err != nil {
		t.Fatal(err)
	}
	if err := a.handle.AddrDel(eth, &netlink.Addr{IPNet: ipNet(netip.MustParsePrefix(a.ip + "/24"))}); err != nil {
		t.Fatal(err)
	}
	h.attach(a)
	b := h.pod("b")
	b.serveTCP(b.ip + ":8080")
	eventually(t, 5*time.Second, reaches(a.namespace, b.ip+":8080", a.ip))
	// Attach a new epoch of the pod while the old network namespace still exists.
	again := &pod{namespace: newNamespace(t), ref: container.PodRef{UID: "a", Epoch: 2}, ip: a.ip}
	h.attach(again)
	eventually(t, 5*time.Second, reaches(again.namespace, b.ip+":8080", a.ip))
	if _, err := h.handle.LinkByName(name); err == nil {
		t.Error("the old link is still there")
	}
}

func TestTwoAgentsShareAMachine(t *testing.T) {
	testenv.Slow(t, "runs two agents in real namespaces")
	t.Parallel()
	hosts, _ := segment(t, 2)
	one, other := hosts[0], &host{name: "n1b", address: "192.0.2.3", log: &bytes.Buffer{}, dir: t.TempDir()}
	other.namespace = one.namespace // a second agent in the same network namespace, with another address
	one.address = "192.0.2.1"
	one.namespace.address("eth0", "192.0.2.3/24")
	other.start()
	all := []*host{one, hosts[1], other}
	setCluster(t, all)
	a := one.pod("a")
	b := other.pod("b")
	far := hosts[1].pod("far")
	for _, p := range []*pod{a, b, far} {
		p.serveTCP(p.ip + ":8080")
	}
	for _, from := range []*pod{a, b, far} {
		for _, to := range []*pod{a, b, far} {
			eventually(t, 5*time.Second, reaches(from.namespace, to.ip+":8080", from.ip))
		}
	}
	other.stop()
	if err := other.clean(); err != nil {
		t.Fatal(err)
	}
	must(t, reaches(a.namespace, far.ip+":8080", a.ip))
	must(t, reaches(far.namespace, a.ip+":8080", far.ip))
}

func (h *host) clean() error {
	return Clean(Config{ID: h.name, Path: filepath.Join(h.dir, "network"), NetNS: h.path()})
}

// settled returns nil if the host's network needs no more changes and has no problems.
func (h *host) settled() error {
	k, err := openKernel(h.path())
	if err != nil {
		return err
	}
	defer k.close()
	s, err := k.observe(h.net.names)
	if err != nil {
		return err
	}
	w := h.net.desired()
	h.net.kernelMu.Lock()
	h.net.completeLocked(w, s)
	h.net.kernelMu.Unlock()
	if steps, problems := plan(w, s); len(steps)+len(problems) > 0 {
		return fmt.Errorf("remaining steps and problems: %v, %q", steps, problems)
	}
	return nil
}

// listing returns the host's links, addresses, routes and nftables table as text.
func (h *host) listing() string {
	h.t.Helper()
	k, err := openKernel(h.path())
	if err != nil {
		h.t.Fatal(err)
	}
	defer k.close()
	s, err := k.observe(namesOf(h.name))
	// A sync can delete a link or replace the table during the listing. google/nftables 0.3.0
	// returns the table's ENOENT only as text.
	for errors.Is(err, netlink.ErrDumpInterrupted) || err != nil && strings.HasSuffix(err.Error(), unix.ENOENT.Error()) {
		s, err = k.observe(namesOf(h.name))
	}
	if err != nil {
		h.t.Fatal(err)
	}
	return fmt.Sprint(s.links, s.addresses, s.routes, s.table)
}

func TestCleanRemovesOnlyOwnObjects(t *testing.T) {
	t.Parallel()
	hosts, _ := segment(t, 2)
	h := hosts[0]
	// Create objects that belong to other programs: a bridge, an nftables table and two routes into
	// the cluster CIDR. The second route has muster's protocol number, but not this agent's metric.
	attrs := netlink.NewLinkAttrs()
	attrs.Name = "br0"
	if err := h.handle.LinkAdd(&netlink.Bridge{LinkAttrs: attrs}); err != nil {
		t.Fatal(err)
	}
	h.route("10.77.9.0/24", "192.0.2.2")
	if err := h.handle.RouteAdd(&netlink.Route{Dst: ipNet(netip.MustParsePrefix("10.77.8.0/24")),
		Gw: net.ParseIP("192.0.2.2"), Protocol: localaddr.PodRouteProtocol, Priority: 5}); err != nil {
		t.Fatal(err)
	}
	theirs := &tableClient{ns: h.ns}
	defer theirs.close()
	if err := theirs.set(&desired{names: names{table: "theirs"}, cluster: Cluster{Own: cidr("10.9.0.0/24")}}); err != nil {
		t.Fatal(err)
	}
	before := h.listing()
	setCluster(t, hosts)
	p := h.pod("a")
	q := hosts[1].pod("b")
	q.serveTCP(q.ip + ":8080")
	eventually(t, 5*time.Second, reaches(p.namespace, q.ip+":8080", p.ip))
	if h.listing() == before {
		t.Fatal("the kernel's state did not change, so the test proves nothing")
	}
	// Removing a node removes its route.
	if err := h.net.Set(cluster(hosts[:1], 0)); err != nil {
		t.Fatal(err)
	}
	eventually(t, 5*time.Second, func() error {
		k, err := openKernel(h.path())
		if err != nil {
			return err
		}
		defer k.close()
		s, err := k.observe(h.net.names)
		if err == nil && len(ownRoutes(s)) > 0 {
			err = fmt.Errorf("routes %v are left", ownRoutes(s))
		}
		return err
	})
	if err := h.net.Detach(p.ref); err != nil {
		t.Fatal(err)
	}
	if err := h.net.Detach(p.ref); err != nil {
		t.Errorf("detached again: %v", err)
	}
	h.stop()
	if err := h.clean(); err != nil {
		t.Fatal(err)
	}
	if after := h.listing(); after != before {
		t.Errorf("network after:\n%s\nbefore:\n%s", after, before)
	}
	if err := h.clean(); err != nil {
		t.Errorf("cleaned again: %v", err)
	}
	if got, err := theirs.read("theirs"); err != nil || got == nil {
		t.Errorf("an unrelated table: %v, %v", got, err)
	}
}

func TestOldAgentsNetworkIsRemovedAfterItsLastPod(t *testing.T) {
	t.Parallel()
	hosts, outsider := segment(t, 2)
	h := hosts[0]
	setCluster(t, hosts)
	old := h.pod("old")
	if err := h.net.Publish("old", []Port{{"tcp", 80, 8080}}); err != nil {
		t.Fatal(err)
	}
	old.serveTCP(old.ip + ":8080")
	eventually(t, 5*time.Second, reaches(outsider, h.address+":80", "192.0.2.99"))
	h.stop()
	h.id, h.dir = "again", t.TempDir()
	h.start()
	setCluster(t, hosts)
	eventually(t, 5*time.Second, func() error {
		if err := h.net.Err(); err == nil || !strings.Contains(err.Error(), "ip link delete "+namesOf(h.name).bridge) {
			return fmt.Errorf("err %w, want it to explain the fix", err)
		}
		return nil
	})
	must(t, reaches(outsider, h.address+":80", "192.0.2.99"))
	link, err := h.handle.LinkByName(namesOf(h.name).link(podName("old", 1)))
	if err == nil {
		err = h.handle.LinkDel(link) // simulate the pod's exit, at which the kernel deletes the link
	}
	if err != nil {
		t.Fatal(err)
	}
	eventually(t, 5*time.Second, h.settled)
	k, err := openKernel(h.path())
	if err != nil {
		t.Fatal(err)
	}
	defer k.close()
	if s, err := k.observe(namesOf(h.name)); err != nil || s.table != nil || len(ownRoutes(s)) > 0 {
		t.Errorf("left: %+v, %v", s, err)
	}
	p, q := h.pod("new"), hosts[1].pod("far")
	q.serveTCP(q.ip + ":8080")
	eventually(t, 5*time.Second, reaches(p.namespace, q.ip+":8080", p.ip))
}

func TestNodeBehindRouterIsReportedOnce(t *testing.T) {
	t.Parallel()
	hosts, _ := segment(t, 2)
	h := hosts[0]
	h.route("198.51.100.0/24", "192.0.2.2")
	c := cluster(hosts, 0)
	c.Nodes = append(c.Nodes, Node{Name: "far", Address: netip.MustParseAddr("198.51.100.7"), Pods: netip.MustParsePrefix("10.77.7.0/24")})
	if err := h.net.Set(c); err != nil {
		t.Fatal(err)
	}
	eventually(t, 5*time.Second, func() error {
		if err := h.net.Err(); err == nil || !strings.Contains(err.Error(), "node far (198.51.100.7) is behind 192.0.2.2") ||
			!strings.Contains(err.Error(), "(192.0.2.1)") {
			return fmt.Errorf("err %w, want it to name both nodes", err)
		}
		return nil
	})
	for range 3 {
		if err := h.net.reconcile(); err != nil {
			t.Fatal(err)
		}
	}
	if err := h.net.Set(cluster(hosts, 0)); err != nil {
		t.Fatal(err)
	}
	eventually(t, 5*time.Second, h.net.Err)
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.problems) != 2 || h.problems[1] != "" {
		t.Errorf("reported %q, want the problem once and then the recovery", h.problems)
	}
	if n := strings.Count(h.log.String(), `msg="pods are `); n != 2 {
		t.Errorf("%d lines in the log, want 2:\n%s", n, h.log)
	}
}

func TestAThousandPortsAndNodesFitTheTable(t *testing.T) {
	testenv.Slow(t, "writes a large table to the kernel")
	hosts, _ := segment(t, 1)
	h := hosts[0]
	want := &desired{names: names{table: "big"}, cluster: Cluster{Own: cidr("10.77.1.0/24")}}
	for i := range 5000 {
		a := netip.AddrFrom4([4]byte{172, 16, byte(i >> 7), byte(i << 1)})
		want.cluster.Nodes = append(want.cluster.Nodes, Node{Address: a})
	}
	for i := range 1000 {
		want.ports = append(want.ports, portMapping{"udp", uint16(i + 1), netip.AddrPortFrom(netip.MustParseAddr("10.77.1.5"), uint16(60000-i))})
	}
	k := h.net.kernel
	h.net.kernelMu.Lock()
	defer h.net.kernelMu.Unlock()
	start := time.Now()
	if err := k.rules.set(want); err != nil {
		t.Fatal(err)
	}
	set := time.Since(start)
	got, err := k.rules.read("big")
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("5,000 nodes and 1,000 ports: set in %v, read in %v",
		set.Round(time.Millisecond), (time.Since(start) - set).Round(time.Millisecond))
	if len(got.ranges[nodesSet]) != 5000 || len(got.ports) != 1000 || !want.content().equal(got) {
		t.Errorf("read %d ranges, %d ports, tags %q", len(got.ranges[nodesSet]), len(got.ports), got.tags)
	}
}

func TestPodsAreRefusedOutsideThePodCIDRsOfNodes(t *testing.T) {
	t.Parallel()
	hosts, _ := segment(t, 2)
	setCluster(t, hosts)
	h := hosts[0]
	client := hosts[0].pod("client")
	server := hosts[1].pod("server")
	client.serveTCP(client.ip + ":8080")
	server.serveTCP(server.ip + ":8080")
	must(t, reaches(client.namespace, server.ip+":8080", client.ip))

	c := cluster(hosts, 0)
	c.Nodes = nil // the second node is deleted
	if err := errors.Join(h.net.Set(c), h.net.reconcile()); err != nil {
		t.Fatal(err)
	}
	must(t, func() error {
		for range 20 { // enough connections to exceed the kernel's rate limit for ICMP errors
			if _, err := client.queryTCP(server.ip + ":8080"); !errors.Is(err, unix.ECONNREFUSED) {
				return fmt.Errorf("got %w, want a refused connection", err)
			}
		}
		return nil
	})

	// Simulate an unrelated network that overlaps the cluster CIDR. The server pod now acts as a
	// machine in that network.
	h.route("10.0.0.0/8", hosts[1].net.self.String())
	must(t, reaches(h.namespace, server.ip+":8080", h.net.self.String()))
	must(t, reaches(server.namespace, client.ip+":8080", server.ip))
}

func TestLeftoverTableOfAnotherAgentRefusesNothing(t *testing.T) {
	testenv.Slow(t, "runs two agents in real namespaces")
	t.Parallel()
	hosts, _ := segment(t, 2)
	setCluster(t, hosts)
	client := hosts[0].pod("client")
	near := hosts[0].pod("near")
	far := hosts[1].pod("far")
	old, tables := hosts[0].net.desired(), tableClient{ns: hosts[0].ns}
	defer tables.close()
	old.names, old.cluster.Nodes = namesOf("old"), nil
	if err := tables.set(old); err != nil {
		t.Fatal(err)
	}
	for _, server := range []*pod{near, far} {
		server.serveTCP(server.ip + ":8080")
		must(t, reaches(client.namespace, server.ip+":8080", client.ip))
	}
}

func TestConnectionsToUnusedPodAddressesAreRefused(t *testing.T) {
	testenv.Slow(t, "opens many connections through real namespaces")
	t.Parallel()
	hosts, _ := segment(t, 2)
	setCluster(t, hosts)
	server := hosts[0].pod("server")
	target := server.ip + ":8080"
	server.serveTCP(target)
	clients := map[string]*namespace{
		"pod on the same node": hosts[0].pod("near").namespace, "pod on another node": hosts[1].pod("far").namespace,
		"same node": hosts[0].namespace, "another node": hosts[1].namespace,
	}
	expect := func(address string, want error) {
		t.Helper()
		for name, client := range clients {
			must(t, func() error {
				for range 20 { // enough connections to exceed the kernel's rate limit for ICMP errors
					if _, err := client.queryTCP(address); !errors.Is(err, want) {
						return fmt.Errorf("%s to %s: got %w, want %w", name, address, err, want)
					}
				}
				return nil
			})
		}
	}
	expect(target, nil)
	expect(server.ip[:strings.LastIndex(server.ip, ".")]+".200:8080", unix.ECONNREFUSED)
	if err := hosts[0].net.Detach(server.ref); err != nil {
		t.Fatal(err)
	}
	expect(target, unix.ECONNREFUSED)
	hosts[0].attach(server)
	expect(target, nil)
}

func (h *host) desired() *desired {
	h.net.kernelMu.Lock()
	defer h.net.kernelMu.Unlock()
	w := h.net.desired()
	w.attached = h.net.attachedLocked()
	return w
}
