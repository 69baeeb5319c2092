package daemon

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	miekg "github.com/miekg/dns"
	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/dns"
	"github.com/musterhq/muster/agent/supervisor"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/sys/proc"
	"github.com/musterhq/muster/internal/tools/testenv"
)

func TestMain(m *testing.M) {
	if len(os.Args) > 1 && os.Args[1] == Subcommand {
		os.Exit(Main(os.Args[1:]))
	}
	os.Exit(m.Run())
}

// node is a data directory, whose guard is the test's process.
type node struct {
	t       *testing.T
	dir     string
	address atomic.Value // netip.Addr
	clients atomic.Value // netip.Prefix
	reports chan string
	// firstPod is the result of Config.FirstPod. Set it before startAgent.
	firstPod chan struct{}
}

var lastAddress atomic.Int32

// newAddress returns an address that no other test uses, even in another process.
func newAddress() netip.Addr {
	return netip.AddrFrom4([4]byte{127, 1 + byte(os.Getpid()>>8&63), byte(os.Getpid()), byte(lastAddress.Add(1))})
}

func newNode(t *testing.T) *node {
	t.Parallel()
	n := &node{t: t, dir: t.TempDir(), reports: make(chan string, maxReports)}
	n.address.Store(newAddress())
	n.clients.Store(netip.MustParsePrefix("127.0.0.0/8"))
	n.record("guard")
	t.Cleanup(func() {
		n.signal(unix.SIGKILL)
		n.until("the servers exit", func() bool { return len(n.servers()) == 0 })
	})
	return n
}

func (n *node) must(err error) {
	n.t.Helper()
	if err != nil {
		n.t.Fatal(err)
	}
}

// record writes the record of a living process.
func (n *node) record(name string) {
	me, err := proc.ReadStat(os.Getpid())
	n.must(err)
	path := filepath.Join(n.dir, name)
	n.must(os.MkdirAll(filepath.Dir(path), 0o700))
	n.must((&supervisor.ProcessRecord{PID: me.PID, StartTime: me.StartTime, BootID: proc.BootID()}).Write(path))
}

func (n *node) servers() []int {
	return slices.DeleteFunc(proc.PIDs(), func(pid int) bool { return !slices.Contains(proc.Cmdline(pid), n.dir) })
}

func (n *node) signal(s unix.Signal) {
	for _, pid := range n.servers() {
		unix.Kill(pid, s)
	}
}

func (n *node) until(what string, done func() bool) {
	n.t.Helper()
	for end := time.Now().Add(time.Minute); !done(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			n.t.Fatalf("timed out waiting until %s", what)
		}
	}
}

// untilReplaced waits until one server runs, and it is none of the old ones.
func (n *node) untilReplaced(old []int) {
	n.t.Helper()
	n.until("the server is replaced", func() bool {
		now := n.servers()
		return len(now) == 1 && !slices.Contains(old, now[0])
	})
}

type agent struct {
	*Client
	names *dns.Names
	stop  func()
}

// startAgent runs a client without records. program is "" for the test's executable.
func (n *node) startAgent(program string) *agent {
	if program == "" {
		program, _ = os.Executable()
	}
	a := &agent{names: dns.NewNames()}
	a.Client = NewClient(Config{
		DataDir: n.dir, Program: program, Names: a.names, AnyPort: true,
		Address:   func() netip.Addr { return n.address.Load().(netip.Addr) },
		Clients:   func() []netip.Prefix { return []netip.Prefix{n.clients.Load().(netip.Prefix)} },
		Throttled: func(_ netip.Addr, message string) { n.reports <- message },
		FirstPod:  func() <-chan struct{} { return n.firstPod },
	}, slog.New(slog.NewTextHandler(n.t.Output(), nil)))
	ctx, cancel := context.WithCancel(context.Background())
	var done sync.WaitGroup
	done.Go(func() { a.Run(ctx) })
	a.stop = func() {
		cancel()
		done.Wait()
	}
	n.t.Cleanup(a.stop)
	<-a.Tried()
	return a
}

// startServing starts an agent whose Service resolves to 10.0.0.1, and returns the server's address
// too.
func (n *node) startServing() (*agent, netip.AddrPort) {
	a := n.startAgent("")
	n.setAndAwait(a, "10.0.0.1", true)
	return a, a.Bound()
}

func (n *node) setAndAwait(a *agent, ip string, full bool) {
	n.t.Helper()
	a.names.SetVirtual(true)
	a.names.Update(spec.ServiceUpdate{Full: full, Services: map[spec.ObjectName]*spec.ServiceRoute{
		{Namespace: "shop", Name: "web"}: {ClusterIP: netip.MustParseAddr(ip)},
	}})
	n.until("the Service resolves to "+ip, func() bool { return lookUp("udp", a.Bound(), time.Second) == ip })
}

// lookUp sends one query for the Service, and returns the address or the failure.
func lookUp(network string, at netip.AddrPort, timeout time.Duration) string {
	question := new(miekg.Msg).SetQuestion("web.shop.svc.cluster.local.", miekg.TypeA)
	reply, _, err := (&miekg.Client{Net: network, Timeout: timeout}).Exchange(question, at.String())
	if err != nil || len(reply.Answer) != 1 {
		return fmt.Sprint(err, reply)
	}
	return reply.Answer[0].(*miekg.A).A.String()
}

// keepAsking sends queries over UDP and TCP, each only once, until the result is called. All must
// return 10.0.0.1.
func (n *node) keepAsking(at netip.AddrPort) (stop func()) {
	var stopped atomic.Bool
	var askers sync.WaitGroup
	for _, network := range []string{"udp", "tcp"} {
		askers.Go(func() {
			for last := false; !last; time.Sleep(2 * time.Millisecond) {
				last = stopped.Load()
				if got := lookUp(network, at, 30*time.Second); got != "10.0.0.1" {
					n.t.Errorf("%s: %s", network, got)
					return
				}
			}
		})
	}
	return func() {
		stopped.Store(true)
		askers.Wait()
	}
}

// otherBuild returns a copy of the test's executable.
func (n *node) otherBuild() string {
	text, err := os.ReadFile("/proc/self/exe")
	n.must(err)
	path := filepath.Join(n.t.TempDir(), "next")
	syscall.ForkLock.RLock() // a child that inherits the open file would keep it from being executed
	defer syscall.ForkLock.RUnlock()
	n.must(os.WriteFile(path, text, 0o700))
	return path
}

func TestNextAgentAdoptsTheServer(t *testing.T) {
	n := newNode(t)
	a, at := n.startServing()
	first, stop := n.servers(), n.keepAsking(at)
	a.stop()
	a = n.startAgent("")
	stop()
	n.setAndAwait(a, "10.0.0.2", true)
	if !slices.Equal(n.servers(), first) || a.Bound() != at {
		t.Errorf("the server was %v at %s, and is %v at %s", first, at, n.servers(), a.Bound())
	}
	n.setAndAwait(a, "10.0.0.3", false)
}

func TestUpgradesWithoutRecordsLoseNoQuery(t *testing.T) {
	n := newNode(t)
	a, at := n.startServing()
	defer n.keepAsking(at)()
	for _, program := range []string{n.otherBuild(), "", n.otherBuild()} {
		old := n.servers()
		a.stop()
		a = n.startAgent(program)
		n.untilReplaced(old)
	}
}

func TestOldServerContinuesIfTheNewOneFails(t *testing.T) {
	n := newNode(t)
	a, _ := n.startServing()
	a.stop()
	n.setAndAwait(n.startAgent("/bin/false"), "10.0.0.2", true)
}

func TestAgentWithoutRecordsRestoresThoseOfADeadServer(t *testing.T) {
	n := newNode(t)
	a, at := n.startServing()
	a.stop()
	n.startAgent("")
	for _, s := range []unix.Signal{unix.SIGKILL, unix.SIGTERM} {
		old := n.servers()
		n.signal(s)
		n.untilReplaced(old)
		n.keepAsking(at)()
	}
}

func TestStuckServerIsReplaced(t *testing.T) {
	testenv.Slow(t, "waits 5 s for a reply")
	n := newNode(t)
	a, _ := n.startServing()
	old := n.servers()
	a.stop()
	n.signal(unix.SIGSTOP)
	n.setAndAwait(n.startAgent(""), "10.0.0.2", true)
	n.untilReplaced(old)
}

func TestServerFollowsItsAddress(t *testing.T) {
	n := newNode(t)
	a, _ := n.startServing()
	old, next := n.servers(), newAddress()
	if taken, err := net.ListenPacket("udp4", netip.AddrPortFrom(next, dns.Port).String()); err == nil { // needs root
		defer taken.Close()
	}
	n.address.Store(next)
	a.Refresh()
	n.untilReplaced(old)
	if at := a.Bound(); at.Addr() != next || at.Port() == dns.Port {
		t.Errorf("the server is at %s, want %s with a free port", at, next)
	}
	n.keepAsking(a.Bound())()
	n.address.Store(netip.Addr{})
	a.Refresh()
	n.until("the server exits", func() bool { return len(n.servers()) == 0 })
}

func TestServerRunsAsLongAsTheGuardOrAPod(t *testing.T) {
	n := newNode(t)
	a, at := n.startServing()
	n.record("pods/p/" + supervisor.SupervisorFile)
	n.must(os.Remove(filepath.Join(n.dir, "guard")))
	a.stop()
	time.Sleep(checkInterval * 3 / 2)
	n.keepAsking(at)()
	n.must(os.RemoveAll(filepath.Join(n.dir, "pods")))
	n.until("the server exits", func() bool { return len(n.servers()) == 0 })
}

func TestServerAppliesTheAgentsClientsAndReportsThrottling(t *testing.T) {
	n := newNode(t)
	a, at := n.startServing()
	flood, err := miekg.Dial("udp", at.String())
	n.must(err)
	defer flood.Close()
	for end := time.Now().Add(time.Minute); len(n.reports) == 0; a.Refresh() {
		for range 1000 {
			flood.Write([]byte{0})
		}
		if time.Now().After(end) {
			t.Fatal("no report of the flood")
		}
	}
	if message := <-n.reports; !strings.Contains(message, "queries per second") {
		t.Errorf("got the report %q", message)
	}
	n.until("the client is served again", func() bool { return lookUp("tcp", at, time.Second) == "10.0.0.1" })
	n.clients.Store(netip.MustParsePrefix("192.0.2.0/24"))
	a.Refresh()
	n.until("the client is refused", func() bool { return lookUp("tcp", at, time.Minute) != "10.0.0.1" })
}

func TestIdleClientNoticesADeadServerAndTheFirstPodAtOnce(t *testing.T) {
	n := newNode(t)
	n.firstPod = make(chan struct{}, 1)
	a, at := n.startServing()
	begun := time.Now()
	old := n.servers()
	n.signal(unix.SIGKILL)
	n.untilReplaced(old)
	n.setAndAwait(a, "10.0.0.2", false)

	n.clients.Store(netip.MustParsePrefix("192.0.2.0/24"))
	n.firstPod <- struct{}{}
	n.until("the server has the new clients", func() bool { return lookUp("tcp", at, time.Minute) != "10.0.0.2" })
	if took := time.Since(begun); took >= idlePingInterval-pingInterval {
		t.Errorf("the client has waited for its next ping: %v", took)
	}
}
