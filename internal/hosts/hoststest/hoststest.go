// Package hoststest makes hosts for Go's tests: what cannot be done fails the test, and they go with it.
package hoststest

import (
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/hosts"
)

// initArg says to a test's program that it is a host's first process.
const initArg = "muster-test-host"

// Such a process goes its own way before main, so that no test's author has to think of it: a test binary that ran its tests in
// there would make hosts without end.
func init() {
	if len(os.Args) == 3 && os.Args[1] == initArg {
		os.Exit(hosts.Init(os.Args[2]))
	}
}

// Net is hosts.Net, but a method that cannot do what it says fails the test: those are for the test's own goroutine.
type Net struct {
	*hosts.Net
	t testing.TB
}

// New makes a bridge and hosts of these names with power. They are gone when the test ends. The test is skipped for an ordinary
// user, and where root may not make namespaces unless CI is set.
func New(t testing.TB, names ...string) *Net {
	t.Helper()
	if err := hosts.Possible(); err != nil {
		if os.Geteuid() == 0 && os.Getenv("CI") != "" {
			t.Fatal(err)
		}
		t.Skip(err)
	}
	program, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	net, err := hosts.New([]string{program, initArg}, names...)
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

// Boot gives a host power.
func (n *Net) Boot(name string) { n.t.Helper(); n.check(n.Net.Boot(name)) }

// Kill takes it away.
func (n *Net) Kill(name string) { n.t.Helper(); n.check(n.Net.Kill(name)) }

// Cut pulls a host's cable.
func (n *Net) Cut(name string) { n.t.Helper(); n.check(n.Net.Cut(name)) }

// CutOneWay loses what goes from one host to another.
func (n *Net) CutOneWay(from, to string) { n.t.Helper(); n.check(n.Net.CutOneWay(from, to)) }

// Drop loses a share of a host's packets.
func (n *Net) Drop(name string, share float64) { n.t.Helper(); n.check(n.Net.Drop(name, share)) }

// Heal undoes all that.
func (n *Net) Heal(name string) { n.t.Helper(); n.check(n.Net.Heal(name)) }

// LinkDown takes a host's eth0 down from inside.
func (n *Net) LinkDown(name string) { n.t.Helper(); n.check(n.Net.LinkDown(name)) }

// LinkUp undoes LinkDown.
func (n *Net) LinkUp(name string) { n.t.Helper(); n.check(n.Net.LinkUp(name)) }

// SetAddress gives a host another address.
func (n *Net) SetAddress(name, to string) { n.t.Helper(); n.check(n.Net.SetAddress(name, to)) }

// Signal signals processes of a host, and returns how many.
func (n *Net) Signal(name string, s unix.Signal, match func(argv []string) bool) int {
	n.t.Helper()
	sent, err := n.Net.Signal(name, s, match)
	n.check(err)
	return sent
}
