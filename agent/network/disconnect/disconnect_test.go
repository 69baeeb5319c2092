package disconnect

import (
	"errors"
	"io"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"strconv"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/checks/netnstest"
	"github.com/musterhq/muster/agent/network"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

var (
	server     = netip.MustParseAddrPort("127.0.0.2:80")
	neighbor   = netip.MustParseAddrPort("127.0.0.2:81")
	serverDead = spec.DeadEndpoints{Dead: []netip.AddrPort{server}}
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// start runs the test in its own network namespace with two echo servers. It returns nil in the
// parent process. If inPod is true, the namespace also counts as that of the client's pod.
func start(t *testing.T, inPod bool) *Closer {
	if os.Geteuid() != 0 {
		testenv.Unprivileged(t, "conntrack needs root")
	}
	if !netnstest.Enter(t) {
		return nil
	}
	check(t, netnstest.SetUp())
	pods := map[string]netns.NsHandle{}
	if inPod {
		pods["client"] = netns.None() // the current namespace
	}
	c := New(Config{Pods: maps.All(pods), IsPod: netip.Addr.IsValid}, slog.Default())
	check(t, c.apply(spec.DeadEndpoints{}, later())) // the rules turn conntrack on
	for _, address := range []netip.AddrPort{server, neighbor} {
		l, err := net.Listen("tcp4", address.String())
		check(t, err)
		go func() {
			for {
				conn, err := l.Accept()
				if err != nil {
					return
				}
				go io.Copy(conn, conn)
			}
		}()
	}
	return c
}

func later() time.Time { return time.Now().Add(time.Minute) }

func open(t *testing.T, address netip.AddrPort) net.Conn {
	t.Helper()
	conn, err := net.Dial("tcp4", address.String())
	check(t, err)
	check(t, echo(conn))
	return conn
}

func wait(conn net.Conn) error {
	conn.SetDeadline(time.Now().Add(10 * time.Second))
	_, err := conn.Read([]byte{0})
	return err
}

func echo(conn net.Conn) error {
	conn.SetDeadline(later())
	if _, err := conn.Write([]byte{0}); err != nil {
		return err
	}
	return wait(conn)
}

func mustFail(t *testing.T, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func firewall(t *testing.T, rules string) {
	t.Helper()
	table := "table ip firewall { chain input { type filter hook input priority 0; " + rules + "; }; }"
	if out, err := exec.Command(testenv.Program(t, "nft"), table).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
}

// openMapped begins to connect to the server with an IPv6 socket, as Java does.
func openMapped(t *testing.T) net.Conn {
	t.Helper()
	fd, err := unix.Socket(unix.AF_INET6, unix.SOCK_STREAM|unix.SOCK_NONBLOCK, 0)
	check(t, err)
	mustFail(t, unix.Connect(fd, &unix.SockaddrInet6{Addr: server.Addr().As16(), Port: int(server.Port())}), unix.EINPROGRESS)
	conn, err := net.FileConn(os.NewFile(uintptr(fd), "socket"))
	check(t, err)
	return conn
}

func TestEachKindOfSocketInAPodIsClosed(t *testing.T) {
	c := start(t, true)
	if c == nil {
		return
	}
	plain := open(t, server)
	mapped := openMapped(t)
	check(t, echo(mapped))
	other := open(t, neighbor)
	firewall(t, "tcp dport 80 drop")
	opening := openMapped(t)
	check(t, c.apply(serverDead, later()))
	for _, conn := range []net.Conn{plain, mapped, opening} {
		mustFail(t, wait(conn), unix.ECONNABORTED)
	}
	check(t, echo(other))
}

func TestASocketInAPodIsClosedAlthoughConntrackHasForgottenIt(t *testing.T) {
	c := start(t, true)
	if c == nil {
		return
	}
	conn := open(t, server)
	other := open(t, neighbor)
	c.closeSockets(nil, serverDead.Dead, time.Now())
	check(t, echo(conn))
	c.closeSockets(nil, serverDead.Dead, later())
	mustFail(t, wait(conn), unix.ECONNABORTED)
	check(t, echo(other))
}

func TestAConnectionFromADeadAddressStaysOpen(t *testing.T) {
	c := start(t, true)
	if c == nil {
		return
	}
	conn := open(t, server)
	client := netip.MustParseAddrPort(conn.LocalAddr().String())
	check(t, c.apply(spec.DeadEndpoints{Dead: []netip.AddrPort{client}}, later()))
	check(t, echo(conn))
}

func TestAWaitingClientGetsAResetIfItsSocketCannotBeClosed(t *testing.T) {
	c := start(t, false)
	if c == nil {
		return
	}
	conn := open(t, server)
	check(t, c.apply(serverDead, later()))
	mustFail(t, wait(conn), unix.ECONNRESET)
}

func TestASocketOfTheNodeIsClosedIfItHasLostItsRoute(t *testing.T) {
	c := start(t, false)
	if c == nil {
		return
	}
	conn := open(t, server)
	check(t, netlink.RouteAdd(&netlink.Route{
		Dst: netlink.NewIPNet(server.Addr().AsSlice()), Table: unix.RT_TABLE_LOCAL, Type: unix.RTN_UNREACHABLE,
	}))
	check(t, c.apply(serverDead, later()))
	mustFail(t, wait(conn), unix.ECONNABORTED)
}

func TestBehindAStrictFirewallTheNextPacketGetsAResetEvenAfterTheAddressIsReused(t *testing.T) {
	c := start(t, false)
	if c == nil {
		return
	}
	check(t, os.WriteFile("/proc/sys/net/netfilter/nf_conntrack_tcp_loose", []byte("0"), 0o644))
	firewall(t, "ct state invalid drop; tcp flags syn tcp sequence 0 drop")
	old := open(t, server)
	check(t, c.apply(serverDead, later()))
	check(t, c.apply(spec.DeadEndpoints{Reusable: serverDead.Dead}, later()))
	check(t, forgetResetFlows())
	fresh := open(t, server)
	_, err := old.Write([]byte{0})
	check(t, err)
	mustFail(t, wait(old), unix.ECONNRESET)
	check(t, echo(fresh))
}

func TestADeadAddressIsRefusedOnlyUntilTheDeadline(t *testing.T) {
	c := start(t, false)
	if c == nil {
		return
	}
	whole := spec.DeadEndpoints{Dead: []netip.AddrPort{netip.AddrPortFrom(server.Addr(), 0)}}
	check(t, c.apply(whole, later()))
	_, err := net.Dial("tcp4", server.String())
	mustFail(t, err, unix.ECONNREFUSED)
	c.apply(whole, time.Now().Add(200*time.Millisecond))
	time.Sleep(500 * time.Millisecond)
	open(t, server)
}

func TestALiveConnectionSurvivesAReusableAddressAndAnOutdatedList(t *testing.T) {
	c := start(t, true)
	if c == nil {
		return
	}
	conn := open(t, server)
	check(t, c.apply(spec.DeadEndpoints{Reusable: serverDead.Dead}, later()))
	mustFail(t, c.apply(serverDead, time.Now()), errOutdated)
	check(t, echo(conn))
	open(t, server)
}

// See findings/sock-destroy-listener.sh.
func TestAListenerSurvivesOnThePortOfAConnectionThatIsGone(t *testing.T) {
	c := start(t, true)
	if c == nil {
		return
	}
	c.closeSockets([]flow{{connection: connection{client: neighbor, dialed: server}}}, serverDead.Dead, later())
	open(t, neighbor)
}

func TestAWaitingClientGetsAResetAlthoughItsPromptAndTheRulesWereLost(t *testing.T) {
	testenv.Slow(t, "waits for the second prompt")
	c := start(t, false)
	if c == nil {
		return
	}
	conn := open(t, server)
	other := open(t, neighbor)
	firewall(t, "tcp flags syn tcp sequence 0 drop")
	check(t, c.apply(serverDead, later()))
	go c.Run(t.Context())
	c.Announce(1, func(int64) (spec.DeadEndpoints, error) { return spec.DeadEndpoints{Revision: 1}, nil })
	time.Sleep(closeTimeout / 2)
	check(t, exec.Command(testenv.Program(t, "nft"), "flush ruleset").Run())
	time.Sleep(closeTimeout / 2)
	mustFail(t, wait(conn), unix.ECONNRESET)
	check(t, echo(other))
}

// With br_netfilter, Linux 7.3 sends the reset of a reject rule straight to the bridge, without
// reversing DNAT (nf_send_reset in net/ipv4/netfilter/nf_reject_ipv4.c). The client ignores a reset
// from an address that it has not dialed.
func TestAPodOnAFilteredBridgeIsRefusedAtTheAddressOfAService(t *testing.T) {
	c := start(t, false)
	if c == nil {
		return
	}
	for _, program := range []string{"ip", "nft", "nsenter"} {
		testenv.Program(t, program)
	}
	pod := exec.CommandContext(t.Context(), "sleep", "60")
	pod.SysProcAttr = &unix.SysProcAttr{Cloneflags: unix.CLONE_NEWNET, Pdeathsig: unix.SIGKILL}
	check(t, pod.Start())
	const script = `
		ip link add pods up type bridge
		ip link add port up master pods type veth peer name eth0 netns $0
		ip address add 10.1.0.1/24 dev pods
		ip link add out up type veth
		ip address add 10.2.0.1/24 dev out
		echo 1 >/proc/sys/net/ipv4/ip_forward
		nft 'table ip proxy { chain services { type nat hook prerouting priority dstnat; dnat to 10.2.0.2; }; }'
		nsenter -t $0 -n sh -ec 'ip address add 10.1.0.2/24 dev eth0; ip link set eth0 up; ip route add default via 10.1.0.1'`
	if out, err := exec.Command("sh", "-ec", script, strconv.Itoa(pod.Process.Pid)).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	check(t, c.apply(spec.DeadEndpoints{Dead: []netip.AddrPort{netip.MustParseAddrPort("10.2.0.2:0")}}, later()))
	ns, err := netns.GetFromPid(pod.Process.Pid)
	check(t, err)
	err = network.InNamespace(ns, func() error {
		_, err := net.DialTimeout("tcp4", "10.96.0.1:80", 10*time.Second)
		return err
	})
	mustFail(t, err, unix.ECONNREFUSED)
}
