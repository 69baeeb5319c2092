package handler

import (
	"net"
	"net/http"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/musterhq/muster/agent/checks/netnstest"
	"github.com/musterhq/muster/agent/checks/race"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

func atAll(target string) testCheck {
	return testCheck{target: target, Probe: check.Probe{Addresses: check.AllAddresses}}
}

// firewall replaces the rules of the test's own network namespace. hook is "input" or "output".
func firewall(t *testing.T, hook, rules string) {
	t.Helper()
	if !netnstest.IsInside() {
		t.Fatal("the test has no network namespace")
	}
	script := "flush ruleset; table inet test { chain test { type filter hook " + hook + " priority 0; " + rules + "; }; }"
	if out, err := exec.Command(program(t, "nft"), script).CombinedOutput(); err != nil {
		unavailable(t, string(out))
	}
}

// everyHandler starts servers at 127.0.0.1, and returns their checks for the name site.test.
func everyHandler(t *testing.T) []testCheck {
	checks := append(healthyChecks(t, "127.0.0.1"), testCheck{target: "icmp://127.0.0.1"})
	for i := range checks {
		checks[i].target = strings.Replace(checks[i].target, "127.0.0.1", "site.test", 1)
	}
	return checks
}

// The dialer of Go 1.26 gives each address at least 2 s (partialDeadline in net/dial.go), and a UDP
// socket connects to any address.
func TestOneLiveAddressPassesAnyAndWarnsAll(t *testing.T) {
	testenv.Slow(t, "waits for the timeouts of every handler")
	if !inNamespace(t) {
		return
	}
	firewall(t, "input", "ip daddr 127.0.1.0/24 drop; ip6 daddr ::1 drop")
	checks := everyHandler(t)
	for _, tc := range []struct{ addresses, wantAny, wantAll string }{
		{"::1 127.0.0.1", "ok: …", "warning Address: 1 of 2 addresses fails: ::1: …timed out after 1s"},
		{
			"127.0.1.3 127.0.1.2 169.254.0.1 2001:db8::1 127.0.1.1 127.0.0.1", "ok: …",
			"warning Address: 3 of 4 addresses fail: 127.0.1.1: …; probed 4 of 6 addresses; failing: 127.0.1.1, 127.0.1.2, 127.0.1.3",
		},
		{"169.254.0.1 127.0.1.1 127.0.1.2", "Timeout: …", "Timeout: 2 of 2 addresses fail: 127.0.1.1: …"},
		{"2001:db8::1 127.0.0.1 127.0.0.1", "ok: …", "ok: 127.0.0.1: …; probed 1 of 2 addresses"},
		{"169.254.0.1 2001:db8::1", "denied: 169.254.0.1 …", "denied: 169.254.0.1 …"},
		{"NXDOMAIN", "DNS: resolve: no such host", "DNS: resolve: no such host"},
	} {
		names.Store("site.test", tc.addresses)
		var attempts sync.WaitGroup
		for mode, want := range map[check.Addresses]string{check.AnyAddress: tc.wantAny, check.AllAddresses: tc.wantAll} {
			for _, c := range checks {
				c.Addresses = mode
				attempts.Go(func() {
					r := c.wantWithin(t, time.Second, want)
					if r.Outcome != spec.OutcomeFailure && r.LostRequests > 0 || r.Outcome == spec.OutcomeSuccess && r.Address != "127.0.0.1" {
						t.Errorf("%s at %s: got %+v", c.target, tc.addresses, r)
					}
				})
			}
		}
		attempts.Wait()
	}
}

func TestEachAddressIsJudgedUnderTheNameOfTarget(t *testing.T) {
	if !inNamespace(t) { // the servers need the same port
		return
	}
	for ip, life := range map[string]time.Duration{"127.0.0.1": 90 * day, "127.0.0.2": 10 * day, "127.0.0.3": 5*day + time.Hour} {
		cfg := testCA.issue("site", life, "site.test").config()
		serveHTTPOn(t, must(net.Listen("tcp", ip+":443")), cfg, func(w http.ResponseWriter, r *http.Request) {
			if r.Host != "site.test" || r.TLS.ServerName != "site.test" || r.URL.RawQuery == ip {
				w.WriteHeader(http.StatusServiceUnavailable)
			}
		})
		serveHTTPOn(t, must(net.Listen("tcp", ip+":80")), nil, redirectTo("https://site.test/?127.0.0.2"))
	}
	names.Store("site.test", "127.0.0.1 127.0.0.2 127.0.0.3")
	testCheck{target: "http://site.test"}.want(t, redirected200)
	atAll("https://site.test").want(t, "warning CertificateExpires: 127.0.0.3: the certificate expires in 5 days…")
	r := atAll("http://SITE.test").want(t, "warning Address: 1 of 3 addresses fails: 127.0.0.2: got 503, want 2xx…")
	if time.Until(r.CertificateExpiry) > 6*day {
		t.Errorf("got the expiry %v, want the earliest", r.CertificateExpiry)
	}
	atAll("http://second.test").want(t, redirected200) // the redirect leaves 127.0.0.2, because it names another host
}

func TestProxyMakesChoiceOfAddressesErrored(t *testing.T) {
	t.Parallel()
	node := newNode(Config{Proxy: "http://" + closedPort(t), NoProxy: []string{"other.test"}})
	for _, settings := range []check.Probe{{Addresses: check.AllAddresses}, {Nameservers: []string{nameServer}}} {
		for _, scheme := range []string{"http", "https", "ws", "wss"} {
			testCheck{target: scheme + "://missing.test", Probe: settings, node: node}.want(t, "errored: a proxy ignores addresses…")
		}
		for _, direct := range []string{"http://other.test", "tcp://site.test"} {
			testCheck{target: named(direct, serveHTTP(t, nil, page(""))), Probe: settings, node: node}.want(t, "ok: …")
		}
	}
}

func TestFamilyFallsBackOnlyForNameWithoutSuchAddress(t *testing.T) {
	testenv.Slow(t, "starts a process in a network namespace")
	if !inNamespace(t) {
		return
	}
	for _, tc := range []struct {
		host    string
		family  check.IPFamily
		address string
	}{
		{"both.test", "", "::1"}, {"both.test", check.IPv4, "127.0.0.1"}, {"both.test", check.IPv6, "::1"},
		{"six.test", check.IPv4, "::1"}, {"site.test", check.IPv6, "127.0.0.1"}, {"127.0.0.1", check.IPv6, "127.0.0.1"},
	} {
		for _, c := range networkChecks(tc.host + ":1") {
			c.IPFamily, c.IPFamilyFallback = tc.family, true
			if r := c.run(); r.Address != tc.address {
				t.Errorf("%s with %s: got the address %q, want %s", c.target, tc.family, r.Address, tc.address)
			}
		}
	}
	onlySix := "tcp://" + named("both.test", serveOn(t, listen(t, "::1"), drain))
	testCheck{target: onlySix, Probe: check.Probe{IPFamily: check.IPv4, IPFamilyFallback: true}}.want(t, "Refused: …")
}

// Linux also reports EACCES for the ICMPv6 error "administratively prohibited" of another machine
// (icmpv6_err_convert).
func TestOnlyPolicyOfNodeIsErrored(t *testing.T) {
	testenv.Slow(t, "starts a process in a network namespace")
	if !inNamespace(t) {
		return
	}
	const forbidden = "errored: …: the node's own firewall or security policy forbids it"
	must(0, netlink.RouteAdd(&netlink.Route{Dst: netlink.NewIPNet(net.ParseIP("192.0.2.1")), Type: syscall.RTN_PROHIBIT}))
	for _, c := range networkChecks("192.0.2.1:1") {
		c.want(t, forbidden)
	}
	firewall(t, "output", "ip daddr 127.0.0.2 drop")
	testCheck{target: "icmp://127.0.0.2"}.want(t, forbidden)
	withQuery("dns://127.0.0.2", check.DNS{}).want(t, forbidden)
	firewall(t, "input", "tcp dport 1 reject with icmpx admin-prohibited")
	testCheck{target: "tcp://[::1]:1"}.want(t, "Unreachable: connect: permission denied")
}

func TestUnjudgedResponseOfOneAddressIsNoPass(t *testing.T) {
	testenv.Slow(t, "starts a process in a network namespace")
	if !inNamespace(t) { // the servers need the same port
		return
	}
	serveHTTPOn(t, must(net.Listen("tcp", "127.0.0.1:80")), nil, page("well"))
	serveHTTPOn(t, must(net.Listen("tcp", "127.0.0.2:80")), nil, page(strings.Repeat(" ", 2<<20)+"Fatal"))
	c := atAll("http://site.test")
	c.HTTP = &check.HTTP{FailIfBodyMatchesRegexp: []string{"Fatal"}}
	for addresses, want := range map[string]string{
		"127.0.0.1 127.0.0.2":           "errored: 127.0.0.2: … is undecided…",
		"127.0.0.2 127.0.0.3":           "warning Address: 1 of 2 addresses fails: 127.0.0.3: …",
		"127.0.0.1 127.0.0.2 127.0.0.3": "warning Address: 1 of 3 addresses fails: 127.0.0.3: …",
	} {
		names.Store("site.test", addresses)
		c.want(t, want)
	}
}

func TestAllAddressesWaitForSlowIPv6Answer(t *testing.T) {
	t.Parallel()
	node := nodeAsking("", serveNames(t, ifQuestionHas(" AAAA", answersAfter(3*race.HeadStart), answerFromNames)))
	atAll("tcp://"+named("both.test", serve(t, drain))).from(node).wantWithin(t, 10*time.Second, "…1 of 2 addresses…")
}
