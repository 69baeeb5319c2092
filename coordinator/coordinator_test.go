package coordinator

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/coordinator/peers"
	"github.com/musterhq/muster/coordinator/trust"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/sys/datadir"
	"github.com/musterhq/muster/internal/sys/proc"
	"github.com/musterhq/muster/internal/tools/testenv"
)

func TestADiskThatFillsUpIsReportedInTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		const mib = 1 << 20
		space := []int64{2000 * mib, 511 * mib, 500 * mib, 200 * mib, 200 * mib, 600 * mib, 300 * mib}
		ctx, cancel := context.WithTimeout(t.Context(), time.Duration(len(space))*10*time.Second-time.Second)
		defer cancel()
		free := func() (int64, error) {
			now := space[0]
			space = space[1:]
			return now, nil
		}
		if err := watchDisk(ctx, free, slog.New(slog.NewTextHandler(&log, nil))); err != nil {
			t.Fatal(err)
		}
		var warned []string
		for line := range strings.Lines(log.String()) {
			_, mib, _ := strings.Cut(strings.TrimSpace(line), "free_mib=")
			warned = append(warned, mib)
		}
		if want := []string{"511", "200", "300"}; !slices.Equal(warned, want) {
			t.Errorf("warned at %v MiB, want %v", warned, want)
		}
	})
}

func TestBridgeAddressIsNotAdvertisedDuringNetworkOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		runtime.LockOSThread() // never unlocked, so the thread exits together with its network namespace
		if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
			testenv.Unprivileged(t, "no network namespace: "+err.Error())
		}
		machine, err := netlink.NewHandle(unix.NETLINK_ROUTE)
		if err != nil {
			t.Fatal(err)
		}
		defer machine.Close()
		link, err := machine.LinkByName("lo")
		if err != nil {
			t.Fatal(err)
		}
		address := func(ip string) *netlink.Addr {
			return &netlink.Addr{IPNet: &net.IPNet{IP: net.ParseIP(ip).To4(), Mask: net.CIDRMask(24, 32)}}
		}
		route := func(ip string) *netlink.Route {
			return &netlink.Route{LinkIndex: link.Attrs().Index, Scope: netlink.SCOPE_LINK, Src: net.ParseIP(ip).To4()}
		}
		const before, after, bridge = "198.51.100.7", "198.51.100.8", "172.17.0.1"
		if err := errors.Join(machine.LinkSetUp(link), machine.AddrAdd(link, address(before)), machine.RouteAdd(route(before))); err != nil {
			t.Fatal(err)
		}
		time.AfterFunc(10*time.Second, func() {
			if err := errors.Join(machine.RouteDel(route(before)), machine.AddrDel(link, address(before)),
				machine.AddrAdd(link, address(bridge))); err != nil {
				t.Error(err)
			}
		})
		time.AfterFunc(time.Minute, func() {
			if err := errors.Join(machine.AddrAdd(link, address(after)), machine.RouteAdd(route(after))); err != nil {
				t.Error(err)
			}
		})
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
		defer cancel()
		start := time.Now()
		err = watchAddress(ctx, netip.MustParseAddr(before))
		if took := time.Since(start); !errors.Is(err, errAddressChanged) || !strings.Contains(err.Error(), after) || took < time.Minute {
			t.Errorf("after %v: %v, want %s after a minute", took, err, after)
		}
	})
}

func TestACertificateIsReplacedSoonAfterTheClockWasSet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		authority, err := trust.New(nil)
		if err != nil {
			t.Fatal(err)
		}
		fresh, err := authority.IssueCoordinator("c", nil)
		if err != nil {
			t.Fatal(err)
		}
		h := &identity.Holder{}
		h.Set(fresh.TLS())
		go func() {
			_ = rotateCertificate(ctx, h, nil, func() error {
				h.Set(must(authority.IssueCoordinator("c", nil)).TLS())
				return nil
			})
		}()
		time.Sleep(time.Hour)
		synctest.Wait()
		if !h.Get().Leaf.Equal(fresh.Certificate) {
			t.Error("a fresh certificate was replaced")
		}
		// The fake clock cannot jump, so simulate a clock change with certificates that have a
		// shifted validity period.
		for name, distance := range map[string]time.Duration{"forward": -80 * 24 * time.Hour, "back": 24 * time.Hour} {
			begin := time.Now().Add(distance)
			h.Set(&tls.Certificate{Leaf: &x509.Certificate{NotBefore: begin, NotAfter: begin.Add(90 * 24 * time.Hour)}})
			time.Sleep(time.Minute)
			synctest.Wait()
			if len(h.Get().Certificate) == 0 {
				t.Errorf("set %s: the certificate was not replaced within a minute", name)
			}
		}
	})
}

// On Kubernetes, the operator renews all other credentials with client.yaml.
func TestTheAdminsConfigIsRenewedWithoutARestart(t *testing.T) {
	dir := must(datadir.Lock(t.TempDir(), datadir.Coordinator, ""))
	defer dir.Close()
	_, authority := serveTest(t)
	r := &run{cfg: &Config{Name: "c"}, dir: dir, authority: authority, peers: &peers.Peers{}, host: "127.0.0.1"}
	if err := r.renewCredentials(); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(r.path(clientFile)); err != nil {
		t.Error(err)
	}
}

func TestCopiedDataDirectoryHasDifferentIdentity(t *testing.T) {
	dir, elsewhere := t.TempDir(), t.TempDir()
	name := func(dir, boot string) string {
		t.Helper()
		is, err := directoryIdentity(dir, boot)
		if err != nil {
			t.Fatal(err)
		}
		return is
	}
	first := name(dir, "here")
	if again := name(dir, "here"); again != first {
		t.Errorf("identity after a restart = %q, want %q", again, first)
	}
	if err := os.CopyFS(elsewhere, os.DirFS(dir)); err != nil {
		t.Fatal(err)
	}
	if name(elsewhere, "here") == first {
		t.Errorf("a copy on this machine has the same identity %q", first)
	}
	if name(dir, "there") == first { // simulates a cloned disk image, where only the boot ID differs
		t.Errorf("a copy on another machine has the same identity %q", first)
	}
	if is, err := directoryIdentity(dir, proc.UnknownBoot); err == nil {
		t.Errorf("got the identity %q without a boot ID", is)
	}
}

func TestOnlyAddressesOfThisMachineAreLocal(t *testing.T) {
	local := localAddresses()
	for address, want := range map[string]bool{
		"127.0.0.1:7704": true, "127.77.3.1:7704": true, "[::1]:7704": true, "192.0.2.1:7704": false,
		"[2001:db8::1]:7704": false, "": false, "m2:7704": false,
	} {
		if local(address) != want {
			t.Errorf("%q is local: %v, want %v", address, !want, want)
		}
	}
	own, err := net.InterfaceAddrs()
	if err != nil {
		t.Fatal(err)
	}
	for _, a := range own {
		if at := net.JoinHostPort(a.(*net.IPNet).IP.String(), "7704"); !local(at) {
			t.Errorf("the local address %s is not recognized", at)
		}
	}
}

func TestDefaultNameIsValidForAnyHostName(t *testing.T) {
	for host, want := range map[string]string{
		"m1.Example.com": "coordinator-m1.example.com", "a--b": "coordinator-a--b", "my_host": "coordinator-my-host",
		"(none)": "coordinator--none", "a._._b_.": "coordinator-a.x.b", "": "coordinator",
	} {
		if got := defaultName(host); got != want {
			t.Errorf("%q: got %q, want %q", host, got, want)
		}
	}
}

func TestInvalidNameIsRefusedWithItsFlag(t *testing.T) {
	_, err := New(Config{DataDir: t.TempDir(), Settings: DefaultSettings(), Name: "my_host"})
	if !strings.Contains(fmt.Sprint(err), "--name") {
		t.Errorf("got %v", err)
	}
}
