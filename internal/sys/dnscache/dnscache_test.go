package dnscache

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"
)

// These tests run in real time, because Go's resolver has global channels that can't be shared with
// a synctest bubble.

// behaviour is what the fake DNS server does with a query.
type behaviour string

const (
	answers     behaviour = "answers"
	slow        behaviour = "answers slowly"
	hangs       behaviour = "hangs"
	notFound    behaviour = "does not know the name"
	fails       behaviour = "fails"
	unreachable behaviour = "is unreachable"
)

// fakeDNS is a DNS server on loopback. It has the same addresses for every name.
type fakeDNS struct {
	t       *testing.T
	address string

	mu        sync.Mutex
	behaviour behaviour
	addresses []netip.Addr
}

func startDNS(t *testing.T, addresses ...string) *fakeDNS {
	conn, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	f := &fakeDNS{t: t, address: conn.LocalAddr().String()}
	f.set(answers, addresses...)
	go func() { _ = dns.ActivateAndServe(nil, conn, f) }()
	return f
}

func (f *fakeDNS) set(b behaviour, addresses ...string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.behaviour = b
	f.addresses = nil
	for _, a := range addresses {
		f.addresses = append(f.addresses, netip.MustParseAddr(a))
	}
}

func (f *fakeDNS) ServeDNS(w dns.ResponseWriter, query *dns.Msg) {
	f.mu.Lock()
	b := f.behaviour
	response := respond(query, f.addresses)
	f.mu.Unlock()
	switch b {
	case hangs:
		return
	case slow:
		time.Sleep(2 * maxWait)
	case notFound:
		response.Rcode = dns.RcodeNameError
	case fails:
		response.Rcode = dns.RcodeServerFailure
	default:
	}
	_ = w.WriteMsg(response)
}

// dial ignores the servers in this machine's resolv.conf.
func (f *fakeDNS) dial(ctx context.Context, _, _ string) (net.Conn, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.behaviour == unreachable {
		return nil, syscall.ENETUNREACH
	}
	return dialServer(ctx, "udp", f.address)
}

// keep returns a cache in which the host has resolved, although nothing has dialed it.
func (f *fakeDNS) keep(path, host string) *Cache {
	c := f.open(path)
	c.Set(host + ":7700")
	await(f.t, "the name resolves in the background", func() bool { return len(c.snapshot()[host]) > 0 })
	return c
}

func (f *fakeDNS) open(path string) *Cache {
	c := openWith(path, slog.New(slog.DiscardHandler), f.dial)
	f.t.Cleanup(c.Close)
	return c
}

// lookUp returns the addresses or the error. Its timeout is below the 5 s after which Go's resolver
// repeats a query.
func (f *fakeDNS) lookUp(network, host string) string {
	ctx, cancel := context.WithTimeout(f.t.Context(), 3*time.Second)
	defer cancel()
	found, err := resolverWith(f.dial).LookupNetIP(ctx, network, host)
	if err != nil {
		return err.Error()
	}
	return fmt.Sprint(found)
}

func (f *fakeDNS) mustResolve(host, want string) {
	f.t.Helper()
	if got := f.lookUp("ip4", host); got != "["+want+"]" {
		f.t.Errorf("%s: got %s, want %s", host, got, want)
	}
}

func await(t *testing.T, what string, ok func() bool) {
	t.Helper()
	for start := time.Now(); !ok(); time.Sleep(5 * time.Millisecond) {
		if time.Since(start) > 20*time.Second {
			t.Fatalf("timed out waiting until %s", what)
		}
	}
}

func TestNameThatHasResolvedWorksWithoutDNS(t *testing.T) {
	for _, b := range []behaviour{hangs, notFound, fails, unreachable} {
		t.Run("the server "+string(b), func(t *testing.T) {
			f := startDNS(t, "192.0.2.1", "2001:db8::1")
			f.keep("", "muster-0")
			f.set(b)
			f.mustResolve("muster-0", "192.0.2.1")
			if got := f.lookUp("ip6", "muster-0"); got != "[2001:db8::1]" {
				t.Errorf("got %s, want the IPv6 address", got)
			}
		})
	}
}

func TestOnlyTheFirstLookupWaitsWhileDNSHangs(t *testing.T) {
	f := startDNS(t, "192.0.2.1")
	f.keep("", "muster-0")
	f.set(hangs)
	const lookups = 40
	start := time.Now()
	for range lookups {
		f.mustResolve("muster-0", "192.0.2.1")
	}
	if took := time.Since(start); took > lookups*maxWait/2 {
		t.Errorf("%d lookups took %v", lookups, took)
	}
}

func TestFreshAnswerWins(t *testing.T) {
	for _, b := range []behaviour{answers, slow} {
		t.Run("the server "+string(b), func(t *testing.T) {
			f := startDNS(t, "192.0.2.1")
			f.keep("", "muster-0")
			f.set(b, "192.0.2.2")
			await(t, "the name has its new address", func() bool { return f.lookUp("ip4", "muster-0") == "[192.0.2.2]" })
			f.set(notFound)
			f.mustResolve("muster-0", "192.0.2.2")
		})
	}
}

func TestRefreshWaitsForASlowAnswer(t *testing.T) {
	f := startDNS(t, "192.0.2.1")
	c := f.keep("", "muster-0")
	f.set(slow, "192.0.2.2")
	c.Refresh(t.Context(), "muster-0")
	f.mustResolve("muster-0", "192.0.2.2")
}

func TestAddressesSurviveARestart(t *testing.T) {
	path := filepath.Join(t.TempDir(), File)
	if err := os.WriteFile(path, []byte("damaged"), 0o600); err != nil {
		t.Fatal(err)
	}
	f := startDNS(t, "192.0.2.1")
	c := f.keep(path, "muster-0")
	await(t, "the file has the address", func() bool {
		data, _ := os.ReadFile(path)
		return strings.Contains(string(data), "192.0.2.1")
	})
	c.Close()
	f.set(hangs)
	f.open(path).Set("muster-0:7700")
	f.mustResolve("muster-0", "192.0.2.1")
}

func TestOtherNamesGoToTheDNSServer(t *testing.T) {
	f := startDNS(t, "192.0.2.1")
	c := f.keep("", "removed")
	f.mustResolve("other", "192.0.2.1")
	c.Set("db")
	c.Refresh(t.Context(), "db")
	f.set(notFound)
	for _, host := range []string{"removed", "other", "db.example.test"} {
		_, err := resolverWith(f.dial).LookupNetIP(t.Context(), "ip", host)
		if dnsErr, ok := errors.AsType[*net.DNSError](err); !ok || !dnsErr.IsNotFound {
			t.Errorf("%s: got %v, want the server's error", host, err)
		}
	}
}

// With "options use-vc" in resolv.conf, Go's resolver dials TCP.
func TestQueryOverTCPGetsTheLastAddresses(t *testing.T) {
	f := startDNS(t, "192.0.2.1")
	f.keep("", "muster-0")
	f.set(unreachable)
	overTCP := &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, _, server string) (net.Conn, error) {
		return resolverWith(f.dial).Dial(ctx, "tcp", server)
	}}
	if got, err := overTCP.LookupHost(t.Context(), "muster-0"); fmt.Sprint(got) != "[192.0.2.1]" {
		t.Errorf("got %v, %v, want 192.0.2.1", got, err)
	}
}

func TestNamesAndAddressesAreLimited(t *testing.T) {
	var addresses []string
	names := []string{"", "192.0.2.1:7700", "[2001:db8::1]:7700"}
	for i := range maxAddresses + 1 {
		addresses = append(addresses, fmt.Sprint("192.0.2.", i))
	}
	c := startDNS(t, addresses...).keep("", "muster-0")
	if got := len(c.snapshot()["muster-0"]); got != maxAddresses {
		t.Errorf("%d addresses, want %d", got, maxAddresses)
	}
	c.Set(names...)
	if got := c.snapshot(); len(got) > 0 {
		t.Errorf("the cache keeps %v, which are no names", got)
	}
	for i := range 2 * maxNames {
		names = append(names, fmt.Sprint("muster-", i))
	}
	c.Set(names...)
	if got := len(c.snapshot()); got != maxNames {
		t.Errorf("%d names, want %d", got, maxNames)
	}
}
