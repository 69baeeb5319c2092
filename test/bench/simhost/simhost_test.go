package simhost_test

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/tools/testenv"
	"github.com/musterhq/muster/test/bench/simhost"
	"github.com/musterhq/muster/test/bench/simhost/simhosttest"
)

// network extends simhosttest.Net with helpers for these tests.
type network struct {
	*simhosttest.Net
	t testing.TB
}

func newNetwork(t testing.TB, names ...string) *network {
	t.Helper()
	return &network{simhosttest.New(t, names...), t}
}

func (n *network) check(err error, format string, args ...any) {
	n.t.Helper()
	if err != nil {
		n.t.Fatalf(format+": %v", append(args, err)...)
	}
}

func short(t *testing.T) {
	t.Helper()
	testenv.Slow(t, "starts real processes")
}

// eventually polls until cond returns true, and fails the test on timeout.
func eventually(t testing.TB, within time.Duration, what string, cond func() bool) {
	t.Helper()
	for start := time.Now(); !cond(); time.Sleep(10 * time.Millisecond) {
		if time.Since(start) > within {
			t.Fatalf("not within %v: %s", within, what)
		}
	}
}

// echo starts a server in a host and returns its address. The server responds to each line with the
// client's address.
func (n *network) echo(name string) string {
	n.t.Helper()
	var l net.Listener
	n.check(n.Do(name, func() (err error) {
		l, err = net.Listen("tcp4", n.Address(name)+":0")
		return err
	}), "listen on %s", name)
	n.t.Cleanup(func() { l.Close() })
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go func() {
				defer c.Close()
				in := bufio.NewScanner(c)
				for in.Scan() {
					fmt.Fprintln(c, c.RemoteAddr())
				}
			}()
		}
	}()
	return l.Addr().String()
}

func (n *network) dial(from, addr string, timeout time.Duration) (c net.Conn, err error) {
	err = n.Do(from, func() (err error) {
		c, err = net.DialTimeout("tcp4", addr, timeout)
		return err
	})
	return c, err
}

// canEcho reports whether a host gets a response from an echo server within the timeout.
func (n *network) canEcho(from, addr string, timeout time.Duration) bool {
	c, err := n.dial(from, addr, timeout)
	if err != nil {
		return false
	}
	defer c.Close()
	return roundTrip(c, timeout)
}

// reaches is like canEcho, but retries for 5 s in case the machine is busy.
func (n *network) reaches(from, addr string) bool {
	for end := time.Now().Add(5 * time.Second); ; {
		if n.canEcho(from, addr, time.Second) {
			return true
		}
		if time.Now().After(end) {
			return false
		}
	}
}

func roundTrip(c net.Conn, timeout time.Duration) bool {
	_ = c.SetDeadline(time.Now().Add(timeout)) // cannot fail on an open socket
	fmt.Fprintln(c, "who am I")
	line, err := bufio.NewReader(c).ReadString('\n')
	return err == nil && strings.TrimSpace(line) == c.LocalAddr().String()
}

// wait is the timeout for requests that are expected to fail.
const wait = 300 * time.Millisecond

func TestHostsReachEachOther(t *testing.T) {
	short(t)
	start := time.Now()
	n := newNetwork(t, "a", "b", "c")
	t.Logf("3 hosts in %v", time.Since(start).Round(time.Millisecond))
	for _, to := range []string{"a", "b", "c"} {
		addr := n.echo(to)
		for _, from := range []string{"a", "b", "c"} {
			if !n.reaches(from, addr) {
				t.Errorf("%s has no answer from %s", from, to)
			}
		}
		if c, err := net.DialTimeout("tcp4", addr, wait); err == nil {
			c.Close()
			t.Errorf("the machine itself reaches %s", to)
		}
	}
	if n.Address("a") != "10.80.0.1" || n.Address("c") != "10.80.0.3" {
		t.Errorf("addresses are %s and %s", n.Address("a"), n.Address("c"))
	}
}

func TestHostsHaveSeparateNamespaces(t *testing.T) {
	short(t)
	n := newNetwork(t, "a", "b")
	run := func(host, script string) string {
		t.Helper()
		out, err := n.Run(host, "sh", "-c", script)
		if err != nil {
			t.Fatal(err)
		}
		return strings.TrimSpace(out)
	}
	if got := run("a", "cat /proc/sys/kernel/hostname"); got != "a" {
		t.Errorf("its name is %q", got)
	}
	if got := run("a", "tr '\\0' ' ' < /proc/1/cmdline"); !strings.HasSuffix(got, "muster-test-host a") {
		t.Errorf("its first process is %q", got)
	}
	run("a", "mkdir /run/netns/x && mkdir /run/mine && mount -t tmpfs none /run/mine && echo 1 > /proc/sys/net/ipv4/ip_forward")
	if got := run("a", "ls /run/netns; cat /proc/sys/net/ipv4/ip_forward; grep -c /run/mine /proc/self/mounts"); got != "x\n1\n1" {
		t.Errorf("a shows %q", got)
	}
	if got := run("b",
		"ls -d /run/mine 2>/dev/null; ls /run/netns; cat /proc/sys/net/ipv4/ip_forward; grep -c /run/mine "+
			"/proc/self/mounts || true"); got != "0\n0" {
		t.Errorf("b shows %q", got)
	}
	if b, err := os.ReadFile("/proc/self/mounts"); err != nil || bytes.Contains(b, []byte("/run/mine")) {
		t.Errorf("a host's mount is visible outside the host: %v", err)
	}
	if _, err := n.Run("a", "sh", "-c", "echo why; exit 3"); err == nil || !strings.Contains(err.Error(), "exit status 3: why") {
		t.Errorf("a failing command returned %v", err)
	}
}

func TestCutHostIsUnreachableUntilHealed(t *testing.T) {
	short(t)
	n := newNetwork(t, "a", "b", "c")
	a, b, c := n.echo("a"), n.echo("b"), n.echo("c")
	conn, err := n.dial("a", b, 5*time.Second)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	n.Cut("a")
	if n.canEcho("b", a, wait) || n.canEcho("a", b, wait) || roundTrip(conn, wait) {
		t.Error("a is cut off and has an answer")
	}
	if !n.reaches("a", a) || !n.reaches("b", c) {
		t.Error("the cut affects other traffic")
	}
	n.Heal("a")
	if !n.reaches("b", a) || !n.reaches("a", b) {
		t.Error("a is healed and has no answer")
	}
}

func TestCutOneWayBlocksOnlyOneDirection(t *testing.T) {
	short(t)
	n := newNetwork(t, "a", "b", "c")
	n.CutOneWay("a", "b")
	for _, way := range []struct {
		from, to string
		want     int
	}{{"a", "b", 0}, {"b", "a", 100}, {"a", "c", 100}, {"c", "b", 100}} {
		if got := n.datagrams(way.from, way.to, 100); got != way.want {
			t.Errorf("%d of 100 datagrams come from %s to %s, want %d", got, way.from, way.to, way.want)
		}
	}
	n.Heal("b")
	if got := n.datagrams("a", "b", 100); got != 100 {
		t.Errorf("%d of 100 datagrams come from a to b after it is healed", got)
	}
}

func TestFirewallDropsOnlyMatchingPackets(t *testing.T) {
	short(t)
	n := newNetwork(t, "a", "b", "c")
	var in, out net.PacketConn
	n.check(n.Do("b", func() (err error) {
		in, err = net.ListenPacket("udp4", n.Address("b")+":2000")
		return err
	}), "listen on b")
	defer in.Close()
	n.check(n.Do("a", func() (err error) {
		out, err = net.ListenPacket("udp4", n.Address("a")+":1000")
		return err
	}), "listen on a")
	defer out.Close()
	const size, headers = 500, 28
	exact := simhost.Rule{From: "a", To: "b", Protocol: simhost.UDP, Port: 2000, SourcePort: 1000, LargerThan: size - 1}
	for _, tc := range []struct {
		rules   []simhost.Rule
		arrives bool
	}{
		{[]simhost.Rule{{}}, false},
		{[]simhost.Rule{exact}, false},
		{[]simhost.Rule{{From: "b"}, {To: "c"}, {Protocol: simhost.TCP}, {LargerThan: size}}, true},
		{[]simhost.Rule{{Protocol: simhost.UDP, Port: 1000}, {Protocol: simhost.UDP, SourcePort: 2000}}, true},
		{[]simhost.Rule{{To: "b", Allow: true}, exact}, true},
		{[]simhost.Rule{exact, {Allow: true}}, false},
		{nil, true},
	} {
		n.SetFirewall(tc.rules...)
		_, err := out.WriteTo(make([]byte, size-headers), in.LocalAddr())
		n.check(err, "send from a")
		timeout := 100 * time.Millisecond
		if tc.arrives {
			timeout = 10 * time.Second
		}
		_ = in.SetReadDeadline(time.Now().Add(timeout)) // cannot fail on an open socket
		_, _, err = in.ReadFrom(make([]byte, size))
		if arrived := err == nil; arrived != tc.arrives {
			t.Errorf("with the rules %+v, the datagram arrives: %v, want %v", tc.rules, arrived, tc.arrives)
		}
	}
}

// datagrams sends the given number of UDP packets from one host to another and returns how many
// arrive.
func (n *network) datagrams(from, to string, count int) int {
	n.t.Helper()
	var in, out net.PacketConn
	n.check(n.Do(to, func() (err error) {
		in, err = net.ListenPacket("udp4", n.Address(to)+":0")
		return err
	}), "listen on %s", to)
	defer in.Close()
	n.check(n.Do(from, func() (err error) {
		out, err = net.ListenPacket("udp4", n.Address(from)+":0")
		return err
	}), "listen on %s", from)
	defer out.Close()
	got := 0
	for i := range count {
		if _, err := out.WriteTo([]byte{1}, in.LocalAddr()); err != nil {
			n.t.Fatalf("send from %s to %s: %v", from, to, err)
		}
		within := time.Second
		if i < count-1 {
			within = 10 * time.Millisecond
			if i%100 < 99 {
				continue // read in batches of 100 packets; one batch fits in the socket buffer
			}
		}
		_ = in.SetReadDeadline(time.Now().Add(within)) // cannot fail on an open socket
		for got <= i {
			if _, _, err := in.ReadFrom(make([]byte, 1)); err != nil {
				break
			}
			got++
		}
	}
	return got
}

func TestDropLosesConfiguredShare(t *testing.T) {
	short(t)
	n := newNetwork(t, "a", "b", "c")
	n.datagrams("a", "b", 1) // warm up both paths before packets are dropped
	n.datagrams("b", "c", 1)
	n.Drop("b", 0.3)
	for _, way := range [][2]string{{"a", "b"}, {"b", "c"}} {
		got := n.datagrams(way[0], way[1], 1000)
		t.Logf("%d of 1000 datagrams came from %s to %s", got, way[0], way[1])
		if got < 600 || got > 800 { // the bounds are seven standard deviations from the mean
			t.Errorf("%d of 1000 datagrams came from %s to %s, want about 700", got, way[0], way[1])
		}
	}
	if got := n.datagrams("a", "c", 200); got != 200 {
		t.Errorf("%d of 200 datagrams came between hosts that lose none", got)
	}
	n.Drop("b", 1)
	if got := n.datagrams("a", "b", 40); got != 0 {
		t.Errorf("%d of 40 datagrams came to a host that loses all", got)
	}
	n.Heal("b")
	if got := n.datagrams("a", "b", 200); got != 200 {
		t.Errorf("%d of 200 datagrams came after b was healed", got)
	}
}

func TestPacedLinkDeliversPacketsOneByOne(t *testing.T) {
	short(t)
	n := newNetwork(t, "a", "b")
	n.check(n.Pace("b", 1_000_000), "pace b")
	var l net.Listener
	n.check(n.Do("a", func() (err error) {
		l, err = net.Listen("tcp4", n.Address("a")+":0")
		return err
	}), "listen on a")
	defer l.Close()
	receiver, err := n.Dial(t.Context(), "b", l.Addr().String())
	n.check(err, "dial from b")
	defer receiver.Close()
	sender, err := l.Accept()
	n.check(err, "accept")
	defer sender.Close()

	const size = 25_000 // 200 ms at this rate
	began := time.Now()
	_, err = sender.Write(make([]byte, size))
	n.check(err, "send")
	n.check(receiver.SetReadDeadline(began.Add(time.Minute)), "set a deadline")
	_, err = io.ReadFull(receiver, make([]byte, size))
	n.check(err, "receive")
	if took := time.Since(began); took < 150*time.Millisecond {
		t.Errorf("%d bytes took %v, want about 200ms", size, took)
	}
	var eth0 netlink.Link
	n.check(n.Do("b", func() (err error) {
		eth0, err = netlink.LinkByName("eth0")
		return err
	}), "find eth0 of b")
	if got := eth0.Attrs().Statistics.RxPackets; got < size/1500 {
		t.Errorf("%d bytes came in %d packets, want at most 1,500 bytes in each", size, got)
	}
}

func TestPathReachesMountsOfHost(t *testing.T) {
	short(t)
	n := newNetwork(t, "a")
	_, err := n.Run("a", "touch", "/run/only-in-a")
	n.check(err, "create a file")
	if path, err := n.Path("a", "/run/only-in-a"); err != nil || !exists(path) {
		t.Errorf("got %q, %v, want the path of an existing file", path, err)
	}
	n.Kill("a")
	if path, err := n.Path("a", "/run"); err == nil {
		t.Errorf("got %q for a host that is powered off, want an error", path)
	}
}

func TestLinkUpDoesNotRestoreRoutes(t *testing.T) {
	short(t)
	n := newNetwork(t, "a", "b")
	b := n.echo("b")
	n.check(n.Do("a", func() error {
		return netlink.RouteAdd(&netlink.Route{
			Dst: &net.IPNet{IP: net.IPv4(10, 99, 0, 0), Mask: net.CIDRMask(16, 32)}, Gw: net.ParseIP(n.Address("b")),
		})
	}), "add a route")
	n.LinkDown("a")
	if n.canEcho("a", b, wait) {
		t.Error("a has an answer without its link")
	}
	n.LinkUp("a")
	if !n.reaches("a", b) {
		t.Error("a has no answer with its link up again")
	}
	if out, err := n.Run("a", "cat", "/proc/net/route"); err != nil || strings.Count(out, "eth0") != 1 {
		t.Errorf("%v; want the route to its own network alone:\n%s", err, out)
	}
}

func TestSetAddressMovesHostAndFreesOldAddress(t *testing.T) {
	short(t)
	n := newNetwork(t, "a", "b", "c")
	was, old := n.Address("a"), n.echo("a")
	n.SetAddress("a", "10.80.0.33")
	if n.canEcho("b", old, wait) {
		t.Error("a answers at its old address")
	}
	if !n.reaches("b", n.echo("a")) {
		t.Error("a does not answer at its new address")
	}
	n.SetAddress("c", was)
	if c := n.echo("c"); !strings.HasPrefix(c, was+":") || !n.reaches("b", c) || !n.reaches("a", c) {
		t.Errorf("c does not answer at %s, which a had", c)
	}
}

// sleeper starts three sleep processes in a host: a direct child, one detached with setsid, and one
// in a nested PID namespace.
func (n *network) sleeper(name string) *exec.Cmd {
	n.t.Helper()
	cmd := exec.Command("sh", "-c", "(setsid sleep 86400 &) & unshare --pid --fork sleep 86400 & exec sleep 86400")
	n.check(n.Start(name, cmd), "start on %s", name)
	eventually(n.t, 5*time.Second, "three sleep", func() bool { return n.sleeping(name) == 3 })
	return cmd
}

// sleeping counts the sleep processes in a host.
func (n *network) sleeping(name string) (count int) {
	n.t.Helper()
	for _, p := range n.Processes(name) {
		if p.Argv[0] == "sleep" {
			count++
		}
	}
	return count
}

func TestKilledHostIsSilentAndCanReboot(t *testing.T) {
	short(t)
	n := newNetwork(t, "a", "b")
	addr := n.echo("b")
	conn, err := n.dial("a", addr, 5*time.Second)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	bootID := func() string {
		id, err := n.Run("b", "cat", "/proc/sys/kernel/random/boot_id")
		n.check(err, "read the boot's id")
		return id
	}
	boot := bootID()
	victim, other := n.sleeper("b"), n.sleeper("a")
	processes := n.Processes("b")
	wait := make(chan error, 1)
	go func() { wait <- victim.Wait() }()
	start := time.Now()
	n.Kill("b")
	t.Logf("killed in %v", time.Since(start).Round(time.Millisecond))
	for _, p := range processes {
		if err := unix.Kill(p.PID, 0); !errors.Is(err, unix.ESRCH) {
			t.Errorf("process %d, %q, still lives: %v", p.PID, p.Argv, err)
		}
	}
	if err := <-wait; err == nil || victim.ProcessState.ExitCode() != -1 {
		t.Errorf("its process ended with %v", err)
	}
	_ = conn.SetReadDeadline(time.Now().Add(100 * time.Millisecond)) // cannot fail on an open socket
	if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("read from the killed host: %v", err)
	}
	if _, err := n.Run("b", "true"); err == nil || !strings.Contains(err.Error(), "powered off") {
		t.Errorf("run on a dead host: %v", err)
	}
	if got := n.sleeping("a"); got != 3 {
		t.Errorf("%d of 3 processes live on the other host", got)
	}
	n.Boot("b")
	if again := bootID(); again == boot || len(again) != len(boot) || again != bootID() {
		t.Errorf("the boot's id was %s and is %s", boot, again)
	}
	if got := n.sleeping("b"); got != 0 {
		t.Errorf("%d processes outlived the host", got)
	}
	if !n.reaches("a", n.echo("b")) {
		t.Error("no answer from a host that has booted")
	}
	n.Signal("a", unix.SIGKILL, nil)
	_ = other.Wait() // the error only reports the kill
	eventually(t, 5*time.Second, "nothing is left", func() bool { return len(n.Processes("a")) == 0 })
}

func TestCutPersistsAcrossBoot(t *testing.T) {
	short(t)
	n := newNetwork(t, "a", "b")
	n.Kill("b")
	n.Cut("b")
	n.Boot("b")
	addr := n.echo("b")
	if n.canEcho("a", addr, wait) {
		t.Error("an answer from a host that is cut off")
	}
	n.Heal("b")
	if !n.reaches("a", addr) {
		t.Error("no answer from a host that is healed")
	}
}

func TestSignalAffectsOnlyMatchingProcesses(t *testing.T) {
	short(t)
	n := newNetwork(t, "a", "b")
	a, b := n.sleeper("a"), n.sleeper("b")
	state := func(pid int) string {
		stat, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/stat")
		if err != nil {
			t.Fatal(err)
		}
		return strings.Fields(string(stat))[2]
	}
	sleeps := func(argv []string) bool { return argv[0] == "sleep" }
	if got := n.Signal("a", unix.SIGSTOP, sleeps); got != 3 {
		t.Errorf("%d processes were stopped, want 3", got)
	}
	eventually(t, 5*time.Second, "it is stopped", func() bool { return state(a.Process.Pid) == "T" })
	if got := state(b.Process.Pid); got != "S" {
		t.Errorf("the other host's process is in state %s", got)
	}
	n.Signal("a", unix.SIGCONT, sleeps)
	eventually(t, 5*time.Second, "it resumes", func() bool { return state(a.Process.Pid) == "S" })
	for name, cmd := range map[string]*exec.Cmd{"a": a, "b": b} {
		n.Signal(name, unix.SIGKILL, nil)
		_ = cmd.Wait() // the error only reports the kill
	}
}

func TestCgroupsArePrivateAndRemovedByKill(t *testing.T) {
	short(t)
	found, err := simhost.Hierarchies()
	if err != nil || len(found) == 0 {
		testenv.Unprivileged(t, fmt.Sprintf("no cgroups here: %v", err))
	}
	n := newNetwork(t, "a", "b")
	for _, h := range found {
		script := fmt.Sprintf("cd %s && mkdir -p of-a/below && cat cgroup.procs && grep -v ':/$' /proc/self/cgroup", h.Mount)
		if out, err := n.Run("a", "sh", "-c", script); err == nil || strings.TrimSpace(strings.Split(out, "\n")[0]) != "1" {
			t.Errorf("in %s: %v; want process 1 in its root, and the root wherever it is:\n%s", h.Mount, err, out)
		}
		if dir := filepath.Join(h.Own, "of-a"); exists(dir) {
			t.Errorf("%s is the machine's", dir)
		}
		if out, err := n.Run("b", "ls", h.Mount+"/of-a"); err == nil {
			t.Errorf("the other host has it: %s", out)
		}
	}
	left := func() (all []string) {
		for _, h := range found {
			dirs, err := filepath.Glob(fmt.Sprintf("%s/%s%d-*-a", h.Own, simhost.CgroupPrefix, os.Getpid()))
			n.check(err, "look for cgroups")
			all = append(all, dirs...)
		}
		return all
	}
	if got := left(); len(got) != len(found) {
		t.Errorf("its cgroups are %v, want one in each of %d hierarchies", got, len(found))
	}
	n.Kill("a")
	if got := left(); len(got) > 0 {
		t.Errorf("%v are left", got)
	}
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

func TestNoThreadStaysInHostNamespace(t *testing.T) {
	short(t)
	n := newNetwork(t, "a")
	var all sync.WaitGroup
	for range 200 { // start many goroutines, so that some of them run on the main thread
		all.Go(func() {
			if err := n.Do("a", func() error { return nil }); err != nil {
				t.Error(err)
			}
		})
	}
	all.Wait()
	own, err := os.Readlink("/proc/self/ns/net")
	if err != nil {
		t.Fatal(err)
	}
	eventually(t, 5*time.Second, "every thread is in the machine's network", func() bool {
		threads, err := filepath.Glob("/proc/self/task/*/ns/net")
		if err != nil {
			t.Fatal(err)
		}
		return !slices.ContainsFunc(threads, func(path string) bool {
			net, err := os.Readlink(path)
			return err == nil && net != own // an error means that the thread has exited
		})
	})
}

// The test starts a copy of itself as a subprocess. The subprocess creates hosts, prints the PIDs
// of their processes, and waits to be killed.
func TestHostsExitWhenCreatorIsKilled(t *testing.T) {
	short(t)
	if os.Getenv("MUSTER_TEST_VICTIM") != "" {
		beVictim(t)
	}
	if os.Geteuid() != 0 {
		testenv.Unprivileged(t, "simulated hosts require root")
	}
	// The test kills a child process. Become a subreaper, so that the test can reap the orphans
	// without depending on init.
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		t.Fatal(err)
	}
	defer unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)
	victim := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
	victim.Env = append(os.Environ(), "MUSTER_TEST_VICTIM=1")
	out, err := victim.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	var problems bytes.Buffer
	victim.Stderr = &problems
	if err := victim.Start(); err != nil {
		t.Fatal(err)
	}
	left := map[int]int{} // the pidfd of each PID
	for in := bufio.NewScanner(out); in.Scan() && in.Text() != "ready"; {
		text, ok := strings.CutPrefix(in.Text(), "pid ")
		if !ok {
			continue
		}
		pid, err := strconv.Atoi(text)
		if err != nil {
			t.Fatal(err)
		}
		if fd, err := unix.PidfdOpen(pid, 0); err == nil { // an error means that the process has exited
			left[pid] = fd
		}
	}
	if err := victim.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	start, all := time.Now(), len(left)
	_, _ = io.Copy(io.Discard, out) // returns when all writers have closed the pipe
	_ = victim.Wait()               // the error only reports the kill
	if all < 2*5 {
		t.Fatalf("the victim had only %d processes\n%s", all, &problems)
	}
	eventually(t, 5*time.Second, "every process of its hosts has ended", func() bool {
		for pid, fd := range left {
			_, _ = unix.Wait4(pid, nil, unix.WNOHANG, nil) // fails if the process is not our child
			if n, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0); err == nil && n == 1 {
				unix.Close(fd)
				delete(left, pid)
			}
		}
		return len(left) == 0
	})
	t.Logf("%d processes had ended after %v", all, time.Since(start).Round(time.Millisecond))
	if err := simhost.Sweep(); err != nil {
		t.Error(err)
	}
	found, err := simhost.Hierarchies()
	if err != nil {
		t.Fatal(err)
	}
	for _, h := range found {
		if dirs, err := filepath.Glob(fmt.Sprintf("%s/%s%d-*", h.Own, simhost.CgroupPrefix, victim.Process.Pid)); err != nil || len(dirs) > 0 {
			t.Errorf("cgroups %v are left, %v", dirs, err)
		}
	}
}

func beVictim(t *testing.T) {
	n := newNetwork(t, "a", "b")
	n.Drop("a", 0.1)
	for _, name := range []string{"a", "b"} {
		n.sleeper(name)
		if _, err := n.Run(name, "sh", "-c", "mkdir -p $(awk '/^cgroup2? / {print $2 \"/agent/pod\"}' /proc/self/mounts)"); err != nil {
			t.Fatal(err)
		}
		processes := n.Processes(name)
		fmt.Println("pid", n.InitPID(name))
		for _, p := range processes {
			fmt.Println("pid", p.PID)
		}
	}
	fmt.Println("ready")
	select {}
}

func TestProcessesDoesNotLeakFileDescriptors(t *testing.T) {
	short(t)
	n := newNetwork(t, "a")
	open := func() int {
		files, err := os.ReadDir("/proc/self/fd")
		n.check(err, "list open files")
		return len(files)
	}
	const calls = 20
	before := open()
	for range calls {
		n.Processes("a")
	}
	if leaked := open() - before; leaked >= calls/2 {
		t.Errorf("%d calls left %d more files open", calls, leaked)
	}
}
