package route

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"

	"github.com/musterhq/muster/agent/checks/netnstest"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// chainCase is the way to one address through a chain of Linux routers.
type chainCase struct {
	// script has one letter for each host of the chain. One of the last three letters ends it.
	//
	//	r  a router
	//	*  a silent router
	//	2  a router that answers only from the second packet on
	//	T  the target
	//	X  a host that drops the packets
	//	!  the previous router rejects the packets
	script string
	// port is the target's TCP port, or 0 for UDP.
	port int
	ipv6 bool
}

// The hosts of a chain listen on openPort, and refuse connections to closedPort.
const openPort, closedPort = 80, 81

// chainCases crosses routers with all ends, protocols and families. A soak suite gets every subset
// of six routers, and each length of a silent run.
func chainCases() (cases []chainCase) {
	routers := []string{"rrrrr", "r***r", "rr***", "*****", "*r*r*", "r2*2", "***2", "r*******r"}
	if os.Getenv("MUSTER_ROUNDS") != "" {
		for subset := range 1 << 6 {
			routers = append(routers, strings.NewReplacer("0", "r", "1", "*").Replace(fmt.Sprintf("%06b", subset)))
		}
		for length := 5; length <= check.MaxPathHops-3; length++ {
			routers = append(routers, "r"+strings.Repeat("*", length)+"r")
		}
		routers = append(routers, "r***r*****r****r", "222222", "r***2***2")
	}
	ends := map[string][]int{"T": {openPort, closedPort, 0}, "X": {openPort, 0}, "!": {openPort, 0}}
	for _, script := range routers {
		for end, ports := range ends {
			for _, port := range ports {
				cases = append(cases, chainCase{script + end, port, false}, chainCase{script + end, port, true})
			}
		}
	}
	return cases
}

// hostAddress returns the address with which a host of the chain answers. The node is host 0.
func (c chainCase) hostAddress(host int) string {
	if c.ipv6 {
		return fmt.Sprintf("fd00:%d::1", host)
	}
	return fmt.Sprintf("10.0.%d.1", host)
}

// addresses returns the node's and the target's address for the trace with the given number. Linux
// limits its ICMP errors for each receiver, so each trace has a source of its own.
func (c chainCase) addresses(number int) (source, target string) {
	if c.ipv6 {
		return fmt.Sprintf("2001:db8:19::1:%x", number), fmt.Sprintf("2001:db8:18::1:%x", number)
	}
	return fmt.Sprintf("198.19.%d.%d", number/250, 1+number%250), fmt.Sprintf("198.18.%d.%d", number/250, 1+number%250)
}

// want returns the hops that the script gives, and the router after which they end.
func (c chainCase) want(target string) (hops []string, end string) {
	for i, letter := range c.script {
		switch letter {
		case 'r', '2':
			end = c.hostAddress(i + 1)
			hops = append(hops, end)
		case '*':
			hops = append(hops, "*")
		case '!':
			return append(hops, c.hostAddress(i)), c.hostAddress(i)
		case 'T':
			return append(hops, target), ""
		}
	}
	return append(hops, slices.Repeat([]string{"*"}, check.MaxPathHops-len(hops))...), end
}

// firewall has a set of target addresses for each fault and family. The chain "early" sees a packet
// before the host looks at its TTL.
const firewall = `table inet t {
	set silent4 { type ipv4_addr; }; set dropped4 { type ipv4_addr; }; set rejected4 { type ipv4_addr; }
	set silent6 { type ipv6_addr; }; set dropped6 { type ipv6_addr; }; set rejected6 { type ipv6_addr; }
	chain early {
		type filter hook prerouting priority 0
		ip daddr @silent4 ip ttl 1 drop; ip6 daddr @silent6 ip6 hoplimit 1 drop
		ip daddr @dropped4 drop; ip6 daddr @dropped6 drop
	}
	chain passing {
		type filter hook forward priority 0
		ip daddr @rejected4 reject with icmpx admin-prohibited; ip6 daddr @rejected6 reject with icmpx admin-prohibited
	}
}`

// chainHost has the input of "ip -batch" and of nft for one host.
type chainHost struct {
	namespace netns.NsHandle
	ip, nft   []string
}

// do runs a function on a thread in the host's namespace. The thread ends with the function.
func (h *chainHost) do(f func()) {
	var done sync.WaitGroup
	done.Go(func() {
		runtime.LockOSThread()
		if h.namespace == netns.None() {
			h.namespace = must(netns.New())
		}
		must(0, netns.Set(h.namespace))
		f()
	})
	done.Wait()
}

// newChain creates the node and the given number of hosts behind it. The hosts keep Linux's limits
// of ICMP errors.
func newChain(t *testing.T, length int) []*chainHost {
	chain := []*chainHost{{namespace: must(netns.Get())}}
	for range length {
		chain = append(chain, &chainHost{namespace: netns.None()})
	}
	for _, host := range chain {
		host.ip = []string{"link set lo up"}
		host.nft = []string{firewall}
		host.do(func() {
			for name, value := range map[string]string{
				"ipv4/ip_forward": "1", "ipv6/conf/all/forwarding": "1", "ipv6/conf/all/accept_dad": "0", "ipv6/conf/default/accept_dad": "0",
			} {
				if err := os.WriteFile("/proc/sys/net/"+name, []byte(value), 0); err != nil {
					t.Error(err)
				}
			}
		})
	}
	for link := 1; link <= length; link++ {
		near, far := chain[link-1], chain[link]
		near.do(func() {
			veth := &netlink.Veth{LinkAttrs: netlink.NewLinkAttrs(), PeerName: "in", PeerNamespace: netlink.NsFd(far.namespace)}
			veth.Name = "out"
			must(0, netlink.LinkAdd(veth))
		})
		near.ip = append(near.ip, fmt.Sprintf(`link set out up
			address add 10.0.%[1]d.2/24 dev out
			address add fd00:%[1]d::2/64 dev out nodad
			route add 198.18.0.0/16 via 10.0.%[1]d.1
			route add 2001:db8:18::/48 via fd00:%[1]d::1`, link))
		far.ip = append(far.ip, fmt.Sprintf(`link set in up
			address add 10.0.%[1]d.1/24 dev in
			address add fd00:%[1]d::1/64 dev in nodad
			route add default via 10.0.%[1]d.2
			route add default via fd00:%[1]d::2`, link))
	}
	return chain
}

// addTo prepares the hosts of a chain for the trace with the given number.
func (c chainCase) addTo(chain []*chainHost, number int) {
	source, target := c.addresses(number)
	family, expires, noDelay := "4", "ip ttl 1 ip daddr "+target, ""
	if c.ipv6 {
		family, expires, noDelay = "6", "ip6 hoplimit 1 ip6 daddr "+target, "nodad"
	}
	addToSet := func(host *chainHost, set string) {
		host.nft = append(host.nft, "add element inet t "+set+family+" { "+target+" }")
	}
	node := chain[0]
	node.ip = append(node.ip, "address add "+source+" dev lo "+noDelay, "route add "+target+" via "+c.hostAddress(1)+" src "+source)
	for i, letter := range c.script {
		previous, host := chain[i], chain[i+1]
		switch letter {
		case '*':
			addToSet(host, "silent")
		case '2':
			host.nft = append(host.nft, "add rule inet t early "+expires+" numgen inc mod 1000 0 drop")
		case 'X':
			addToSet(host, "dropped")
		case '!':
			addToSet(previous, "rejected")
		case 'T':
			host.ip = append(host.ip, "address add "+target+" dev lo "+noDelay)
		}
	}
}

// startChain applies the hosts' settings, and waits until packets of both families can pass all
// links.
func startChain(t *testing.T, chain []*chainHost) {
	ip, nft := testenv.Program(t, "ip"), testenv.Program(t, "nft")
	run := func(input []string, program string, args ...string) {
		cmd := exec.Command(program, args...)
		cmd.Stdin = strings.NewReader(strings.Join(input, "\n") + "\n")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("%s: %v\n%s", program, err, out)
		}
	}
	for _, host := range chain {
		host.do(func() {
			run(host.ip, ip, "-batch", "-")
			run(host.nft, nft, "-f", "-")
			listener := must(net.Listen("tcp", fmt.Sprint(":", openPort)))
			t.Cleanup(func() { listener.Close() })
		})
	}
	for i, host := range chain[:len(chain)-1] {
		for _, family := range []chainCase{{ipv6: false}, {ipv6: true}} {
			next := net.JoinHostPort(family.hostAddress(i+1), fmt.Sprint(openPort))
			host.do(func() { must(net.DialTimeout("tcp", next, 30*time.Second)).Close() })
		}
	}
	if t.Failed() {
		t.FailNow()
	}
}

// traceroute returns the hops that the program finds.
func (c chainCase) traceroute(program, target string) (hops []string, _ error) {
	args := []string{"-n", "-q", "2", "-w", "2", "-N", "16", target}
	if c.port != 0 {
		args = append(args, "-T", "-p", fmt.Sprint(c.port))
	}
	out, err := exec.Command(program, args...).CombinedOutput()
	if err != nil {
		return nil, fmt.Errorf("%w: %s", err, out)
	}
	for _, line := range strings.Split(strings.TrimSpace(string(out)), "\n")[1:] {
		addresses := slices.DeleteFunc(strings.Fields(line), func(word string) bool { return net.ParseIP(word) == nil })
		hops = append(hops, append(addresses, "*")[0])
	}
	return hops, nil
}

func TestTraceFindsTheSameHopsAsTraceroute(t *testing.T) {
	testenv.Slow(t, "waits for silent routers")
	if !netnstest.Enter(t) {
		return
	}
	program, cases := testenv.Program(t, "traceroute"), chainCases()
	longest := slices.MaxFunc(cases, func(a, b chainCase) int { return len(a.script) - len(b.script) })
	chain := newChain(t, len(longest.script))
	for i, c := range cases {
		c.addTo(chain, 2*i)
		c.addTo(chain, 2*i+1)
	}
	startChain(t, chain)
	var traces sync.WaitGroup
	for i, c := range cases {
		time.Sleep(40 * time.Millisecond) // Linux also limits the sum of its ICMP errors.
		traces.Go(func() {
			_, target := c.addresses(2 * i)
			want, _ := c.want(target)
			// traceroute 2.1.2 does not always print a reply at the TTL that has caused it. After a
			// silent hop, it guesses the distance of the final reply from that reply's own TTL
			// (traceroute.c, check_expired). So a rejecting router replaces its silent hop.
			if strings.HasSuffix(c.script, "*!") {
				want = slices.Delete(want, len(want)-2, len(want)-1)
			}
			if got, err := c.traceroute(program, target); !slices.Equal(got, want) {
				t.Errorf("%+v: traceroute has found %v, %v; want %v", c, got, err, want)
			}
		})
		traces.Go(func() {
			_, target := c.addresses(2*i + 1)
			hops, end := c.want(target)
			if strings.HasSuffix(c.script, "T") {
				hops = append(hops, "reached")
			}
			url := "icmp://site.test"
			if c.port != 0 {
				url = "tcp://" + netip.AddrPortFrom(netip.MustParseAddr(target), uint16(c.port)).String()
			}
			path := find(t.Context(), NewFinder(), url, target)
			if got := pathText(path); got != strings.Join(hops, " ") || path.End() != end {
				t.Errorf("%+v: got %s with the end %q; want %v with %q", c, got, path.End(), hops, end)
			}
		})
	}
	traces.Wait()
	t.Logf("%d cases", len(cases))
}
