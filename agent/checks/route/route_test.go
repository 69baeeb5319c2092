package route

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/net/icmp"
	"golang.org/x/net/ipv4"
	"golang.org/x/net/ipv6"
	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/checks/netnstest"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/tools/testenv"
)

func TestMain(m *testing.M) {
	must(0, netnstest.SetUp())
	os.Exit(m.Run())
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func find(ctx context.Context, finder *Finder, url, address string) *check.Path {
	return finder.Find(ctx, new(must(check.ParseTarget(url))), netip.MustParseAddr(address))
}

// listen listens on a free port of an address. The machine may have no IPv6.
func listen(t *testing.T, ip string) net.Listener {
	l, err := net.Listen("tcp", net.JoinHostPort(ip, "0"))
	if err != nil {
		testenv.Unavailable(t, err)
	}
	t.Cleanup(func() { l.Close() })
	return l
}

// echoOnce starts a UDP server that returns one packet, and returns its address.
func echoOnce(t *testing.T) string {
	server := must(net.ListenPacket("udp", "127.0.0.1:0"))
	t.Cleanup(func() { server.Close() })
	go func() {
		packet := make([]byte, 512)
		if length, from, err := server.ReadFrom(packet); err == nil {
			server.WriteTo(packet[:length], from)
		}
	}()
	return server.LocalAddr().String()
}

// pathText returns the message of a path, or else its hops. A silent hop is "*", and "reached" is
// the last word of a complete path.
func pathText(p *check.Path) string {
	var words []string
	for i, hop := range p.Hops {
		if int(hop.TTL) != i+1 || (hop.RTT > 0) != (hop.Address != "") {
			return fmt.Sprintf("invalid hop %+v", hop)
		}
		words = append(words, cmp.Or(hop.Address, "*"))
	}
	if p.Reached {
		words = append(words, "reached")
	}
	return p.Message + strings.Join(words, " ")
}

// network plays the routers behind a link of the test's network namespace. The kernel handles their
// ICMP errors like real ones.
type network struct {
	mu sync.Mutex
	// scripts has one letter for each hop on the way to an address. All later hops are silent.
	//
	//	r  a router
	//	*  a silent router
	//	2  a router that answers only the second packet
	//	l  a router that answers when the next hop's packet arrives
	//	!  a router that rejects the packet
	//	T  the target, which rejects the packet
	scripts map[netip.Addr]string
	packets map[netip.Addr][][]byte
}

func startNetwork(t *testing.T) *network {
	out, err := exec.Command("sh", "-ec", `"$0" link add out type veth peer name in; "$0" link set out arp off up; "$0" link set in up
		"$0" address add 192.0.2.1/24 dev out; "$0" address add 2001:db8::1/64 dev out nodad`, testenv.Program(t, "ip")).CombinedOutput()
	if err != nil {
		testenv.Unavailable(t, string(out))
	}
	for _, family := range []string{"ipv4", "ipv6"} {
		if err := os.WriteFile("/proc/sys/net/"+family+"/ip_nonlocal_bind", []byte("1"), 0); err != nil {
			testenv.Unavailable(t, err)
		}
	}
	fd := must(unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM, 0))
	all := binary.NativeEndian.Uint16([]byte{0, unix.ETH_P_ALL})
	must(0, unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: all, Ifindex: must(net.InterfaceByName("out")).Index}))
	n := &network{scripts: map[netip.Addr]string{}, packets: map[netip.Addr][][]byte{}}
	go func() { // ends with the process
		for {
			packet := make([]byte, 1500)
			if length, _ := unix.Read(fd, packet); length >= 40 {
				n.forward(packet[:length])
			}
		}
	}()
	return n
}

// headersOf returns a packet's destination and TTL. flow has the fields by which routers choose a
// path.
func headersOf(packet []byte) (to netip.Addr, ttl int, flow string) {
	if packet[0]>>4 == 4 {
		return netip.AddrFrom4([4]byte(packet[16:])), int(packet[8]), fmt.Sprint(packet[9], packet[12:24])
	}
	return netip.AddrFrom16([16]byte(packet[24:])), int(packet[7]), fmt.Sprint(packet[6], packet[1:4], packet[8:44])
}

func (n *network) forward(packet []byte) {
	n.mu.Lock()
	defer n.mu.Unlock()
	to, ttl, _ := headersOf(packet)
	earlier := n.packets[to]
	n.packets[to] = append(earlier, packet)
	script := n.scripts[to] + strings.Repeat("*", 255)
	previous := 0
	if len(earlier) > 0 {
		_, previous, _ = headersOf(earlier[len(earlier)-1])
	}
	if previous > 0 && previous < ttl && script[previous-1] == 'l' {
		sendError(earlier[len(earlier)-1], routerAt(to, previous), false)
	}
	switch letter := script[ttl-1]; {
	case letter == 'T':
		sendError(packet, to, true)
	case letter == 'r', letter == '!', letter == '2' && previous == ttl:
		sendError(packet, routerAt(to, ttl), letter == '!')
	}
}

func routerAt(to netip.Addr, ttl int) netip.Addr {
	if to.Is4() {
		return netip.AddrFrom4([4]byte{10, 0, 0, byte(ttl)})
	}
	return netip.AddrFrom16([16]byte{0xfd, 15: byte(ttl)})
}

// sendError sends "time exceeded" or "port unreachable" for a packet.
func sendError(packet []byte, from netip.Addr, rejects bool) {
	protocol, node := "ip4:icmp", packet[12:16]
	message := icmp.Message{Type: ipv4.ICMPTypeTimeExceeded, Body: &icmp.RawBody{Data: append(make([]byte, 4), packet...)}}
	if rejects {
		message.Type, message.Code = ipv4.ICMPTypeDestinationUnreachable, 3
	}
	if from.Is6() {
		protocol, node = "ip6:ipv6-icmp", packet[8:24]
		message.Type = ipv6.ICMPTypeTimeExceeded
		if rejects {
			message.Type, message.Code = ipv6.ICMPTypeDestinationUnreachable, 4
		}
	}
	socket := must(net.ListenPacket(protocol, from.String()))
	defer socket.Close()
	must(0, must(socket.(*net.IPConn).SyscallConn()).Control(func(fd uintptr) {
		_ = unix.SetsockoptInt(int(fd), unix.SOL_IP, unix.IP_TRANSPARENT, 1) // only IPv4 needs it for a foreign source address
	}))
	must(socket.WriteTo(must(message.Marshal(nil)), &net.IPAddr{IP: node}))
}

// Linux 7.3 gives each IPv6 socket its own flow label, and its routers choose among several paths
// by that label (ip-sysctl.rst: auto_flowlabels, fib_multipath_hash_policy). So one source port
// does not keep a trace on one path.
func TestTraceWithoutPrivilegesNamesEachRouterWithinItsBounds(t *testing.T) {
	if !netnstest.Enter(t) {
		return
	}
	n := startNetwork(t)
	var traces sync.WaitGroup
	for _, last := range []netip.Addr{netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("2001:db8::1")} {
		for url, protocol := range map[string]int{
			"https://site.test/": unix.IPPROTO_TCP, "icmp://site.test": unix.IPPROTO_UDP, "dns://site.test": unix.IPPROTO_UDP,
		} {
			for script, shown := range map[string]string{
				"rrT": "rrT", "r!r": "rr", "r2T": "rrT", "rl2T": "r*rT", "r**rT": "r**rT", "r***rT": "r***rT", "": strings.Repeat("*", 30),
				strings.Repeat("r", 31): strings.Repeat("r", 30),
			} {
				if testing.Short() && strings.Contains(shown, "**") { // Each silent hop takes 2 s.
					continue
				}
				last = last.Next()
				to := last
				n.mu.Lock()
				n.scripts[to] = script
				n.mu.Unlock()
				var want []string
				for i, letter := range shown {
					want = append(want, map[rune]string{'r': routerAt(to, i+1).String(), '*': "*", 'T': to.String() + " reached"}[letter])
				}
				traces.Go(func() {
					runtime.LockOSThread() // capabilities belong to the thread, which ends with the goroutine
					must(0, unix.Capset(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &new([2]unix.CapUserData)[0]))
					path := find(t.Context(), NewFinder(), url, to.String())
					if got := pathText(path); got != strings.Join(want, " ") {
						t.Errorf("%s at %s behind %q: got %s, want %s", url, to, script, got, want)
					}
					n.mu.Lock()
					defer n.mu.Unlock()
					flows := map[string]bool{}
					firstSilent := strings.Index(shown, "***") + 1
					for _, packet := range n.packets[to] {
						_, ttl, flow := headersOf(packet)
						looksAhead := firstSilent > 0 && ttl >= firstSilent+maxSilentHops
						if !looksAhead {
							flows[flow] = true
						}
						if !strings.HasPrefix(flow, fmt.Sprint(protocol, " ")) {
							t.Errorf("%s: got the flow %s, want the protocol %d", url, flow, protocol)
						}
					}
					if len(flows) != 1 {
						t.Errorf("%s at %s: got the flows %v, want one", url, to, flows)
					}
				})
			}
		}
	}
	traces.Wait()
}

func TestTraceEndsAtATargetThatAnswersInAnyWay(t *testing.T) {
	for _, url := range []string{
		"tcp://" + listen(t, "127.0.0.1").Addr().String(), "tcp://" + listen(t, "::1").Addr().String(), "tcp://127.0.0.1:1",
		"icmp://127.0.0.1", "icmp://[::1]", "dns://" + echoOnce(t),
	} {
		host := must(check.ParseTarget(url)).Host
		if got := pathText(find(t.Context(), NewFinder(), url, host)); got != host+" reached" {
			t.Errorf("%s: got %s", url, got)
		}
	}
}

func TestPacketsGoToThePortOfTheTarget(t *testing.T) {
	if !netnstest.Enter(t) {
		return
	}
	n := startNetwork(t)
	to := netip.MustParseAddr("192.0.2.2")
	for url, want := range map[string]uint16{"https://site.test": 443, "https://site.test:8443": 8443, "icmp://site.test": 33434} {
		n.mu.Lock()
		n.scripts[to] = "T"
		clear(n.packets)
		n.mu.Unlock()
		find(t.Context(), NewFinder(), url, to.String())
		n.mu.Lock()
		if got := binary.BigEndian.Uint16(n.packets[to][0][22:]); got != want {
			t.Errorf("%s: got the port %d, want %d", url, got, want)
		}
		n.mu.Unlock()
	}
}

func TestSearchWithoutARouteOrWithAnEndedContextHasNoHops(t *testing.T) {
	if !netnstest.Enter(t) {
		return
	}
	if got := pathText(find(t.Context(), NewFinder(), "icmp://site.test", "192.0.2.2")); got != "the node has no route to the address" {
		t.Errorf("without a route: got %q", got)
	}
	startNetwork(t)
	ctx, cancel := context.WithCancel(t.Context())
	time.AfterFunc(replyTimeout/2, cancel)
	if got := pathText(find(ctx, NewFinder(), "icmp://site.test", "192.0.2.2")); got != context.Canceled.Error() {
		t.Errorf("with an ended context: got %q", got)
	}
}

func TestSearchLeavesNoSocketOpen(t *testing.T) {
	if !netnstest.Enter(t) { // Other tests would open sockets at the same time.
		return
	}
	silent := must(net.ListenPacket("udp", "127.0.0.1:0"))
	defer silent.Close()
	openAfterSearches := func() int {
		find(t.Context(), NewFinder(), "icmp://site.test", "127.0.0.1")
		// This search ends while it awaits its second packet.
		ctx, cancel := context.WithTimeout(t.Context(), replyTimeout*11/10)
		defer cancel()
		find(ctx, NewFinder(), "dns://"+silent.LocalAddr().String(), "127.0.0.1")
		return len(must(os.ReadDir("/proc/self/fd")))
	}
	if first, second := openAfterSearches(), openAfterSearches(); second != first {
		t.Errorf("got %d descriptors after one round of searches, and %d after two", first, second)
	}
}

// Between fork and exec, a child process has a copy of each descriptor, also of those with
// close-on-exec (Linux 7.3, fork(2)). A closed socket then keeps its addresses and ports, and a
// second connect with them fails with EADDRNOTAVAIL.
func TestTraceGoesOnWhileAChildProcessHasACopyOfItsSocket(t *testing.T) {
	if !netnstest.Enter(t) {
		return
	}
	n := startNetwork(t)
	to := netip.MustParseAddr("192.0.2.2")
	n.mu.Lock()
	n.scripts[to] = "*T"
	n.mu.Unlock()
	time.AfterFunc(replyTimeout/2, func() {
		for fd := range 100 {
			_, _ = unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 100)
		}
	})
	if got := pathText(find(t.Context(), NewFinder(), "https://site.test", to.String())); got != "* 192.0.2.2 reached" {
		t.Errorf("got %s", got)
	}
}

func TestStalledNodeStillSeesAReplyThatHasArrived(t *testing.T) {
	testenv.Slow(t, "stops the process for two seconds")
	if !netnstest.Enter(t) {
		return
	}
	// The reply arrives while the process is stopped, and the deadline passes too. A second packet
	// would get no reply.
	server := must(net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)}))
	defer server.Close()
	var stall sync.WaitGroup
	defer stall.Wait()
	stall.Go(func() {
		_, client, _ := server.ReadFromUDPAddrPort(make([]byte, 512))
		must(0, must(server.SyscallConn()).Control(func(fd uintptr) {
			_, address := SocketAddress(client)
			must(0, syscall.Connect(int(fd), address))
		}))
		script := exec.Command("sh", "-c", "kill -STOP $PPID; sleep 1.5; echo reply; sleep 0.5; kill -CONT $PPID")
		script.Stdout = must(server.File())
		must(0, script.Run())
	})
	if got := pathText(find(t.Context(), NewFinder(), "dns://"+server.LocalAddr().String(), "127.0.0.1")); got != "127.0.0.1 reached" {
		t.Errorf("got %s", got)
	}
}

func TestLateRepliesHideNoReplyFromAStalledNode(t *testing.T) {
	if !netnstest.Enter(t) {
		return
	}
	n := startNetwork(t)
	to := netip.MustParseAddr("192.0.2.2")
	s := must(openSockets(syscall.SOCK_DGRAM, Source(to), netip.AddrPortFrom(to, traceroutePort)))
	defer s.close()
	must(0, s.send(1, sharedPort))
	s.forget(1)
	must(0, s.send(2, sharedPort))
	var packets [][]byte
	for len(packets) < 2 {
		time.Sleep(time.Millisecond)
		n.mu.Lock()
		packets = n.packets[to]
		n.mu.Unlock()
	}
	for _, ttl := range []int{1, 1, 2} {
		sendError(packets[ttl-1], routerAt(to, ttl), false)
	}
	deadline := time.Now()
	time.Sleep(replyTimeout / 2) // the stall
	if got := must(s.receive(t.Context(), deadline)); len(got) != 1 || got[0].from != routerAt(to, 2) {
		t.Errorf("got %+v, want the reply of the second router", got)
	}
}

func TestTraceSendsANameServerAValidQuery(t *testing.T) {
	server := must(net.ListenPacket("udp", "127.0.0.1:0"))
	defer server.Close()
	ctx, cancel := context.WithCancel(t.Context())
	var tracing sync.WaitGroup
	defer tracing.Wait()
	defer cancel()
	tracing.Go(func() {
		find(ctx, NewFinder(), "dns://"+server.LocalAddr().String(), "127.0.0.1")
	})
	packet, query := make([]byte, 512), new(dns.Msg)
	must(0, server.SetDeadline(time.Now().Add(30*time.Second)))
	length, _, _ := server.ReadFrom(packet)
	if err := query.Unpack(packet[:length]); err != nil || len(query.Question) != 1 {
		t.Errorf("got %v, %v", query, err)
	}
}

// mustOpenNoConnection calls reach with the address of a server, which must then have no connection
// to accept. reach reports whether the server has replied. Linux delays the last ACK for 200 ms at
// most, so a stalled test may complete a handshake, and tries again.
func mustOpenNoConnection(t *testing.T, reach func(server netip.AddrPort) bool) {
	for range 5 {
		l := listen(t, "127.0.0.1").(*net.TCPListener)
		reached := reach(l.Addr().(*net.TCPAddr).AddrPort())
		must(0, l.SetDeadline(time.Now().Add(300*time.Millisecond)))
		if _, err := l.Accept(); err != nil && reached {
			return
		}
	}
	t.Error("the server has accepted a connection of each trace")
}

func TestTraceOpensNoConnectionThatAServerSees(t *testing.T) {
	mustOpenNoConnection(t, func(server netip.AddrPort) bool {
		return find(t.Context(), NewFinder(), "tcp://"+server.String(), "127.0.0.1").Reached
	})
}

// TCP_QUICKACK=0 also delays the last ACK, but Linux 7.3 forgets that option when a socket
// disconnects (net/ipv4/tcp.c, tcp_disconnect).
// It keeps TCP_DEFER_ACCEPT.
func TestRetryOpensNoConnectionThatAServerSees(t *testing.T) {
	mustOpenNoConnection(t, func(server netip.AddrPort) bool {
		s := must(openSockets(syscall.SOCK_STREAM, server.Addr(), server))
		defer s.close()
		for range packetsPerHop {
			must(0, s.send(1, sharedPort))
		}
		return len(must(s.receive(t.Context(), time.Now().Add(replyTimeout)))) == 1
	})
}

func TestNodeStartsOneTraceASecondAndRefusesALongQueue(t *testing.T) {
	node := NewFinder()
	synctest.Test(t, func(t *testing.T) {
		start, paths := time.Now(), make([]*check.Path, 100)
		var traces sync.WaitGroup
		for i := range paths {
			traces.Go(func() { paths[i] = find(t.Context(), node, "icmp://site.test", "127.0.0.1") })
		}
		traces.Wait()
		paths = slices.DeleteFunc(paths, func(p *check.Path) bool {
			return p.Message == "too many traces are waiting on the node" && p.Time.Equal(start)
		})
		if len(paths) < 40 || len(paths) > 41 {
			t.Errorf("%d traces have run, want those of 40 s", len(paths))
		}
		slices.SortFunc(paths, func(a, b *check.Path) int { return a.Time.Compare(b.Time) })
		for i, path := range paths {
			if path.Time.Sub(start) != time.Duration(i)*time.Second || !path.Reached {
				t.Errorf("trace %d has started after %v: %s", i, path.Time.Sub(start), pathText(path))
			}
		}
	})
}
