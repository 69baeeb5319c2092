// Package simhosttest wraps package simhost for Go tests. Errors fail the test, and the hosts are
// removed when the test ends.
package simhosttest

import (
	"cmp"
	"errors"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/tools/testenv"
	"github.com/musterhq/muster/test/bench/simhost"
)

// initArg is the argument that runs a test binary as a host's init process.
const initArg = "muster-test-host"

// Each simulated host runs the test binary as its PID 1. That process must call simhost.Init
// instead of running the tests. This init function makes the call, so test packages need no
// TestMain.
func init() {
	if len(os.Args) == 3 && os.Args[1] == initArg {
		os.Exit(simhost.Init(os.Args[2]))
	}
}

// Net wraps simhost.Net with methods that call t.Fatal on error. Call them only from the test's
// goroutine.
type Net struct {
	*simhost.Net
	t testing.TB
}

// New creates and boots the named hosts, and removes them when the test ends. If hosts can't be
// created, it skips the test. When running as root in CI, it fails the test instead.
func New(t testing.TB, names ...string) *Net {
	t.Helper()
	return NewOn(t, simhost.Fabric{}, names...)
}

// NewOn is like New, on the given fabric. The default shape is Filtered, because few rented
// networks pass more.
func NewOn(t testing.TB, fabric simhost.Fabric, names ...string) *Net {
	t.Helper()
	fabric.Shape = cmp.Or(fabric.Shape, simhost.Filtered)
	if err := errors.Join(simhost.CheckSupport(), fabric.CheckPrograms()); err != nil {
		if os.Geteuid() == 0 {
			testenv.Unavailable(t, err)
		}
		testenv.Unprivileged(t, err)
	}
	program, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	net, err := simhost.New([]string{program, initArg}, fabric, names...)
	if err != nil {
		t.Fatal(err)
	}
	n := &Net{net, t}
	t.Cleanup(func() {
		if err := net.Close(); err != nil {
			t.Error(err)
		}
	})
	for _, name := range names {
		n.Boot(name)
	}
	return n
}

func (n *Net) check(err error) {
	n.t.Helper()
	if err != nil {
		n.t.Fatal(err)
	}
}

// Boot powers a host on.
func (n *Net) Boot(name string) {
	n.t.Helper()
	n.check(n.Net.Boot(name))
}

// Kill powers a host off.
func (n *Net) Kill(name string) {
	n.t.Helper()
	n.check(n.Net.Kill(name))
}

// Cut disconnects a host from all other hosts.
func (n *Net) Cut(name string) {
	n.t.Helper()
	n.check(n.Net.Cut(name))
}

// CutOneWay drops all packets from one host to another.
func (n *Net) CutOneWay(from, to string) {
	n.t.Helper()
	n.check(n.Net.CutOneWay(from, to))
}

// Drop drops the given fraction of a host's packets.
func (n *Net) Drop(name string, share float64) {
	n.t.Helper()
	n.check(n.Net.Drop(name, share))
}

// SetDelay delays and drops the frames that a host sends.
func (n *Net) SetDelay(name string, d simhost.Delay) {
	n.t.Helper()
	n.check(n.Net.SetDelay(name, d))
}

// SetFirewall replaces the rules of the fabric's firewall.
func (n *Net) SetFirewall(rules ...simhost.Rule) {
	n.t.Helper()
	n.check(n.Net.SetFirewall(rules...))
}

// Heal undoes Cut, CutOneWay and Drop.
func (n *Net) Heal(name string) {
	n.t.Helper()
	n.check(n.Net.Heal(name))
}

// LinkDown sets eth0 down inside a host.
func (n *Net) LinkDown(name string) {
	n.t.Helper()
	n.check(n.Net.LinkDown(name))
}

// LinkUp undoes LinkDown.
func (n *Net) LinkUp(name string) {
	n.t.Helper()
	n.check(n.Net.LinkUp(name))
}

// SetAddress changes a host's IP address.
func (n *Net) SetAddress(name, to string) {
	n.t.Helper()
	n.check(n.Net.SetAddress(name, to))
}

// Signal signals the matching processes of a host and returns their number.
func (n *Net) Signal(name string, s unix.Signal, match func(argv []string) bool) int {
	n.t.Helper()
	sent, err := n.Net.Signal(name, s, match)
	n.check(err)
	return sent
}
