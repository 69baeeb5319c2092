package handler

import (
	"os"
	"runtime"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/checks/netnstest"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// sysctl changes a setting of the test's own network namespace.
func sysctl(t *testing.T, name, value string) {
	t.Helper()
	if !netnstest.IsInside() {
		t.Fatal("the test has no network namespace")
	}
	if err := os.WriteFile("/proc/sys/net/"+name, []byte(value), 0); err != nil {
		unavailable(t, err)
	}
}

// In a new network namespace of Linux 7.3, even root can't open a ping socket, because
// ping_group_range is empty. On a ping socket, the kernel replaces the ID of an echo request. We
// saw both in a trial; icmp(7) describes the setting.
func TestPingWorksWithRawAndPingSockets(t *testing.T) {
	testenv.Slow(t, "starts a process in a network namespace")
	if !inNamespace(t) {
		return
	}
	for _, tc := range []struct {
		groups string
		kind   int
	}{{"", syscall.SOCK_RAW}, {"0 0", syscall.SOCK_DGRAM}} {
		if tc.groups != "" {
			sysctl(t, "ipv4/ping_group_range", tc.groups)
		}
		fd := must(pingSocket(syscall.AF_INET, syscall.IPPROTO_ICMP))
		kind := must(syscall.GetsockoptInt(fd, syscall.SOL_SOCKET, syscall.SO_TYPE))
		syscall.Close(fd)
		if kind != tc.kind {
			t.Fatalf("got a socket of the type %d, want %d", kind, tc.kind)
		}
		sysctl(t, "ipv4/icmp_echo_ignore_all", "0")
		sysctl(t, "ipv6/icmp/echo_ignore_all", "0")
		var pings sync.WaitGroup
		for host, address := range map[string]string{"site.test": "127.0.0.1", "[::ffff:127.0.0.1]": "127.0.0.1", "[::1]": "::1"} {
			for range 5 { // raw sockets see each other's replies
				pings.Go(func() {
					if r := (testCheck{target: "icmp://" + host}).want(t, "ok: echo reply"); r.Address != address || r.Phases.Processing <= 0 {
						t.Errorf("%s: got %+v", host, r)
					}
				})
			}
		}
		pings.Wait()

		// On loopback, a raw socket also receives its own request.
		sysctl(t, "ipv4/icmp_echo_ignore_all", "1")
		sysctl(t, "ipv6/icmp/echo_ignore_all", "1")
		for _, host := range []string{"127.0.0.1", "[::1]"} {
			pings.Go(func() { testCheck{target: "icmp://" + host}.wantAtTimeout(t, "Timeout: echo: timed out after …") })
		}
		pings.Wait()
	}
}

func TestPingWithoutPermissionIsErrored(t *testing.T) {
	if !inNamespace(t) {
		return
	}
	supported := func() bool { return slices.Contains(newNode(Config{}).Supported(), check.HandlerICMP) }
	if !supported() {
		t.Error("root does not support ICMP")
	}
	runtime.LockOSThread() // capabilities belong to the thread, which ends with the test
	must(0, unix.Capset(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &new([2]unix.CapUserData)[0]))
	if supported() {
		t.Error("a node without capabilities supports ICMP")
	}
	testCheck{target: "icmp://127.0.0.1"}.want(t, "errored: open an ICMP socket, which needs CAP_NET_RAW or net.ipv4.ping_group_range: …")
}

func TestPingCountsLostRequestsAndFailsOnlyWithoutReply(t *testing.T) {
	testenv.Slow(t, "waits for several seconds")
	if !inNamespace(t) {
		return
	}
	firewall(t, "input", `icmp type != echo-request accept; ip daddr 127.0.0.2 icmp sequence { 1, 3 } drop; ip daddr 127.0.0.3 drop
		ip daddr 127.0.0.4 icmp sequence 2 reject with icmpx admin-prohibited`)
	names.Store("half.test", "127.0.0.1 127.0.0.3")
	var pings sync.WaitGroup
	for _, tc := range []struct {
		host        string
		count, lost int32
		want        string
	}{
		{"127.0.0.1", 1, 0, "ok: echo reply"},
		{"[::1]", 8, 0, "ok: 8 of 8 echo replies"},
		{"half.test", 5, 0, "ok: 5 of 5 echo replies"},
		{"127.0.0.2", 5, 2, "ok: 3 of 5 echo replies"},
		{"127.0.0.4", 5, 1, "ok: 4 of 5 echo replies"},
		{"127.0.0.3", 1, 1, "Timeout: echo: timed out after 2s"},
		{"127.0.0.3", 3, 3, "Timeout: echo: timed out after 2s"},
	} {
		c := testCheck{target: "icmp://" + tc.host, Probe: check.Probe{ICMP: &check.ICMP{Count: tc.count}, WarnAfter: time.Second / 2}}
		pings.Go(func() {
			if r := c.wantWithin(t, 2*time.Second, tc.want); r.Requests != tc.count || r.LostRequests != tc.lost {
				t.Errorf("%+v: %d of %d requests are lost", tc, r.LostRequests, r.Requests)
			}
		})
	}
	pings.Wait()
}
