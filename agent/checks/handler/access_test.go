package handler

import (
	"fmt"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/musterhq/muster/internal/model/check"
)

func TestLongestPrefixDecidesAccess(t *testing.T) {
	t.Parallel()
	list := strings.Fields
	for _, tc := range []struct {
		cfg             Config
		allowed, denied string
	}{
		{
			Config{}, "198.51.100.1 10.0.0.1 100.100.100.201 2001:db8::1 fd12::1 64:ff9b::198.51.100.1",
			"127.0.0.1 127.9.9.9 ::1 0.0.0.0 0.1.2.3 :: 169.254.169.254 fe80::1 fe80::1%lo 224.0.0.1 255.255.255.255 ff02::1 " +
				"100.100.100.200 168.63.129.16 fd00:ec2::254 ::ffff:127.0.0.1 ::ffff:169.254.169.254 64:ff9b::169.254.169.254 203.0.113.7",
		},
		{
			Config{DenyPrivate: true}, "198.51.100.1 172.32.0.1 2001:db8::1",
			"10.0.0.1 172.31.0.1 192.168.1.1 100.64.0.1 fd12::1 ::ffff:10.0.0.1 64:ff9b::10.0.0.1",
		},
		{Config{DenyPrivate: true, Allow: list("10.0.0.0/8 100.64.0.0/10")}, "10.0.0.1 100.64.0.1", "192.168.1.1 100.100.100.200"},
		{Config{Allow: list("0.0.0.0/0 ::/0 203.0.113.0/24")}, "203.0.113.8", "127.0.0.1 ::1 169.254.169.254 203.0.113.7"},
		{Config{Allow: list("127.0.0.0/8 203.0.113.7")}, "127.0.0.1 ::ffff:127.0.0.1 203.0.113.7", "::1 0.0.0.0"},
		{
			Config{Deny: list("0.0.0.0/0 10.1.2.0/24"), Allow: list("10.1.9.9/16 10.1.2.3")}, "10.1.0.1 10.1.2.3 2001:db8::1",
			"198.51.100.1 ::ffff:198.51.100.1 10.1.2.4",
		},
		{Config{Deny: list("10.0.0.0/8"), Allow: list("10.0.0.0/8")}, "198.51.100.1", "10.0.0.1"},
	} {
		a := must(newAccess(tc.cfg))
		a.own, a.listed = []netip.Prefix{netip.MustParsePrefix("203.0.113.7/24")}, time.Now().Add(time.Hour)
		for allowed, addresses := range map[bool]string{true: tc.allowed, false: tc.denied} {
			for _, address := range list(addresses) {
				if err := a.check(netip.MustParseAddr(address)); (err == nil) != allowed {
					t.Errorf("%+v, %s: got %v, want allowed %v", tc.cfg, address, err, allowed)
				}
			}
		}
	}
}

func TestDenialNamesSettingThatLiftsIt(t *testing.T) {
	t.Parallel()
	cfg := Config{DenyPrivate: true, Deny: []string{"198.51.100.0/24"}}
	for address, want := range map[string]string{
		"::ffff:127.0.0.1": "127.0.0.1 is denied, because it is a loopback address: start the agent with --check-allow 127.0.0.1",
		"fd00:ec2::254": "fd00:ec2::254 is denied, because it is a cloud's metadata service: " +
			"start the agent with --check-allow fd00:ec2::254",
		"64:ff9b::169.254.0.1": "169.254.0.1 is denied, because it is a link-local address: start the agent with --check-allow 169.254.0.1",
		"10.0.0.1": "10.0.0.1 is denied, because it is a private address, and this node is an outpost: " +
			"start the agent with --check-allow 10.0.0.1",
		"198.51.100.1": "198.51.100.1 is denied: remove 198.51.100.0/24 from the agent's --check-deny",
	} {
		ip, lifted := netip.MustParseAddr(address), cfg
		if got := fmt.Sprint(must(newAccess(cfg)).check(ip)); got != want {
			t.Errorf("\n got %s\nwant %s", got, want)
		}
		if _, value, ok := strings.Cut(want, "--check-allow "); ok {
			lifted.Allow = []string{value}
		} else {
			lifted.Deny = nil
		}
		if err := must(newAccess(lifted)).check(ip); err != nil {
			t.Errorf("after following the advice: %v", err)
		}
	}
}

// networkChecks returns a check of each scheme that connects to a host.
func networkChecks(address string) (checks []testCheck) {
	for scheme := range strings.FieldsSeq("http https ws wss tcp tls grpc grpcs dns") {
		checks = append(checks, withQuery(scheme+"://"+address, check.DNS{}))
	}
	for _, scheme := range databaseSchemes {
		checks = append(checks, testCheck{target: scheme + "://monitor@" + address})
	}
	return append(checks, testCheck{target: "icmp://" + address[:strings.LastIndex(address, ":")]})
}

func TestEveryHandlerChecksResolvedAddress(t *testing.T) {
	t.Parallel()
	address := serve(t, func(net.Conn) { t.Error("a denied address got a connection") })
	node := newNode(Config{Allow: []string{}})
	for _, host := range []string{"127.0.0.1", "site.test", "both.test", "[::ffff:127.0.0.1]", "0.0.0.0", "[::]"} {
		for _, c := range networkChecks(named(host, address)) {
			c.from(node).want(t, "denied: … is denied, because it is a… address: start the agent with --check-allow …")
		}
	}
}

func TestAccessIsCheckedForEachAttemptAndRedirect(t *testing.T) {
	t.Parallel()
	node := newNode(Config{Allow: []string{"127.0.0.1"}})
	denied := serveOn(t, listen(t, "127.0.0.2"), func(net.Conn) { t.Error("a denied address got a connection") })
	for _, to := range []string{denied, named("second.test", denied), named("[::ffff:127.0.0.2]", denied)} {
		testCheck{target: "http://" + serveHTTP(t, nil, redirectTo("http://"+to))}.from(node).
			want(t, "denied: 127.0.0.2 is denied…--check-allow 127.0.0.2 (after a redirect to http://"+to+")")
	}
	attempt := testCheck{target: "tcp://" + named("moving.test", serve(t, drain))}.from(node).compile()
	for address, want := range map[string]string{
		"127.0.0.1": "ok: connected", "127.0.0.2": "denied: 127.0.0.2 is denied…", "::1 127.0.0.2 127.0.0.1": "ok: connected",
	} {
		names.Store("moving.test", address)
		wantResult(t, attempt(t.Context()), want)
	}
}

func TestNoCheckSendsToTheTunnelsPort(t *testing.T) {
	t.Parallel()
	withQuery("dns://127.0.0.1:7708", check.DNS{}).want(t, "denied: UDP port 7708 is denied…")
}

func TestNodesOwnAddressesAreDenied(t *testing.T) {
	if !inNamespace(t) {
		return
	}
	node := newNode(Config{Allow: []string{"192.0.2.0/24", "2001:db8::/32"}})
	for ip, host := range map[string]string{"192.0.2.1": "192.0.2.1", "2001:db8::1": "[2001:db8::1]"} {
		must(0, netlink.AddrAdd(must(netlink.LinkByName("lo")), &netlink.Addr{IPNet: netlink.NewIPNet(net.ParseIP(ip))}))
		node.access.listed = node.access.listed.Add(-ownAddressesFor)
		c := testCheck{target: "tcp://" + host + ":1"}
		c.from(node).want(t, "denied: "+ip+" is denied, because it is the node's own address: start the agent with --check-allow "+ip)
		lifted := c.from(newNode(Config{Allow: []string{ip}}))
		waitFor(t, "a refusal", func() bool { return fits(lifted.run(), "Refused: …") }) // a new IPv6 address takes a moment
	}
}

func TestOutpostDeniesTheNetworksOfItsInterfaces(t *testing.T) {
	if !inNamespace(t) {
		return
	}
	running := must(newAccess(Config{DenyPrivate: true}))
	for _, tc := range []struct{ own, neighbor, stranger, wider string }{
		{"192.0.2.1/25", "192.0.2.99", "192.0.2.200", "192.0.0.0/16"},
		{"198.51.100.1/24", "::ffff:198.51.100.9", "203.0.113.9", "198.51.100.0/24"},
		{"203.0.113.1/30", "64:ff9b::203.0.113.2", "203.0.113.4", "203.0.113.2"},
		{"2001:db8:1::1/64", "2001:db8:1::ffff:0:0:2", "2001:db8:1:1::2", "2001:db8::/32"},
		{"2001:db8:2::1/128", "2001:db8:2::ffff:0:0:2%lo", "2001:db8:2:1::2", "2001:db8:2::/64"},
		{"2001:db8:3::1/56", "2001:db8:3:ff::2", "2001:db8:3:100::2", "2001:db8:3:ff::2"},
	} {
		want := func(who string, a *access, address string, allowed bool) {
			t.Helper()
			if err := a.check(netip.MustParseAddr(address)); (err == nil) != allowed {
				t.Errorf("%s with %s, to %s: got %v, want allowed %v", who, tc.own, address, err, allowed)
			}
		}
		want("an outpost not yet", running, tc.neighbor, true)
		must(0, netlink.AddrAdd(must(netlink.LinkByName("lo")), must(netlink.ParseAddr(tc.own))))
		running.listed = running.listed.Add(-ownAddressesFor)
		want("an outpost", running, tc.neighbor, false)
		want("an outpost", running, tc.stranger, true)
		want("a node", must(newAccess(Config{})), tc.neighbor, true)
		want("--check-allow", must(newAccess(Config{DenyPrivate: true, Allow: []string{tc.wider}})), tc.neighbor, true)
		want("--check-allow of /0", must(newAccess(Config{DenyPrivate: true, Allow: []string{"::/0", "0.0.0.0/0"}})), tc.neighbor, false)
	}
}

func TestNewNamesInvalidFlag(t *testing.T) {
	t.Parallel()
	file := writeFile(t.TempDir(), "file", "text")
	for want, cfg := range map[string]Config{
		"--check-allow site.test: want a network":       {Allow: []string{"site.test"}},
		"--check-deny 10.0.0.0/33: want a network":      {Deny: []string{"10.0.0.0/33"}},
		"--check-deny ::ffff:10.0.0.1: want a network":  {Deny: []string{"::ffff:10.0.0.1"}},
		"--check-ca: open ":                             {CAFile: file + "x"},
		"--check-ca " + file + ": the file has no cert": {CAFile: file},
		"--check-proxy: want http://":                   {Proxy: "socks5://me:hidden@proxy.test"},
		"--check-plugins " + file + ": not a directory": {PluginDir: file},
	} {
		if _, err := New(cfg); err == nil || !strings.HasPrefix(err.Error(), want) || strings.Contains(err.Error(), "hidden") {
			t.Errorf("got %v, want %s…", err, want)
		}
	}
}
