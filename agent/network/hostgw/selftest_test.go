package hostgw

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/tools/testenv"
	"github.com/musterhq/muster/internal/wake"
)

// run executes a program in the namespace and returns its output.
func (s *namespace) run(program string, args ...string) string {
	s.t.Helper()
	testenv.Program(s.t, program)
	var out []byte
	if err := s.do(func() (err error) {
		out, err = exec.Command(program, args...).CombinedOutput()
		return err
	}); err != nil {
		s.t.Fatalf("%s %v: %v\n%s", program, args, err, out)
	}
	return string(out)
}

// selfTest runs the host's self-test, and a stand-in for its DNS server. The returned function
// stops the self-test.
func (h *host) selfTest() (stop func()) {
	h.echo(":53")
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() {
		if err := h.net.RunSelfTest(ctx, func() {}); err != nil {
			h.t.Error(err)
		}
	})
	stop = func() {
		cancel()
		wg.Wait()
	}
	h.t.Cleanup(stop)
	return stop
}

// awaitResult waits until the self-test reports a failure that contains all parts. Without parts,
// it waits for a pass.
func (h *host) awaitResult(parts ...string) {
	h.t.Helper()
	eventually(h.t, time.Minute, func() error {
		wake.Notify(h.net.newCIDR) // skip the pause between two tests
		got := h.net.Unavailable()
		if (got == "") != (len(parts) == 0) || slices.ContainsFunc(parts, func(p string) bool { return !strings.Contains(got, p) }) {
			return fmt.Errorf("the result is %q, want %q", got, parts)
		}
		return nil
	})
}

func TestSelfTestReportsFirewallThatComesAndGoes(t *testing.T) {
	testenv.Slow(t, "waits for the self-test in real time")
	t.Parallel()
	const forwarding, dns = "does not forward", "DNS server at 10.77.1.1"
	for name, tc := range map[string]struct{ chain, want string }{
		"drop policy":        {"type filter hook forward priority 0; policy drop; ct state established accept", forwarding},
		"firewalld's reject": {"type filter hook forward priority 10; reject with icmpx admin-prohibited", forwarding},
		"ufw's input policy": {"type filter hook input priority 0; policy drop; ct state established accept", dns},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			hosts, _ := segment(t, 1)
			h := hosts[0]
			setCluster(t, hosts)
			if h.net.Unavailable() == "" {
				t.Error("the network counts as working before the first test")
			}
			h.selfTest()
			h.awaitResult()
			h.run("nft", "add table inet wall; add chain inet wall c { "+tc.chain+"; }")
			h.awaitResult(tc.want, "ufw allow from 10.77.0.0/16 to any port 53", "--add-source=10.77.0.0/16 --add-source=192.0.2.0/24")
			if err := h.net.Err(); err == nil || !strings.Contains(err.Error(), tc.want) {
				t.Errorf("the health check returns %v", err)
			}
			if got := h.net.OnlyDNSFails(); got != (tc.want == dns) {
				t.Errorf("OnlyDNSFails is %v", got)
			}
			if got := h.net.ForwardingFails(); got != (tc.want == forwarding) {
				t.Errorf("ForwardingFails is %v", got)
			}
			h.run("nft", "delete table inet wall")
			h.awaitResult()
			must(t, func() error {
				h.mu.Lock()
				defer h.mu.Unlock()
				if len(h.problems) != 2 || !strings.Contains(h.problems[0], tc.want) || h.problems[1] != "" {
					return fmt.Errorf("reported %q, want the problem and its end", h.problems)
				}
				return nil
			})
		})
	}
}

func TestSelfTestReportsNetworkThatCannotBeSetUp(t *testing.T) {
	t.Parallel()
	hosts, _ := segment(t, 1)
	hosts[0].namespace.address("eth0", "10.77.1.9/24")
	setCluster(t, hosts)
	hosts[0].selfTest()
	hosts[0].awaitResult("overlaps 10.77.1.0/24 of eth0", "can't be set up")
}

func TestSelfTestSurvivesDeletedBridge(t *testing.T) {
	testenv.Slow(t, "waits for a periodic check in real time")
	t.Parallel()
	hosts, _ := segment(t, 1)
	h := hosts[0]
	setCluster(t, hosts)
	h.selfTest()
	h.awaitResult()
	if err := h.handle.LinkDel(h.link(h.net.names.bridge)); err != nil {
		t.Fatal(err)
	}
	h.run("nft", "add table inet wall; add chain inet wall c { type filter hook input priority 0; policy drop; }")
	h.awaitResult("DNS server") // the forwarding test comes first, and has passed
}

// Docker 20.10 sets the policy DROP if it starts while IP forwarding is off.
func TestPodsWorkDespiteDropPolicyOfIptables(t *testing.T) {
	testenv.Slow(t, "waits for the self-test in real time")
	t.Parallel()
	for _, iptables := range []string{"iptables-nft", "iptables-legacy"} {
		t.Run(iptables, func(t *testing.T) {
			t.Parallel()
			hosts, outsider := segment(t, 2)
			h := hosts[0]
			docker := func() {
				h.run(iptables, "-w", "-P", "FORWARD", "DROP")
				h.run(iptables, "-w", "-F", "FORWARD")
				h.run(iptables, "-w", "-I", "FORWARD", "-p", "tcp", "--dport", "81", "-j", "DROP")
			}
			docker()
			before := h.run(iptables, "-w", "-S")
			setCluster(t, hosts)
			stop := h.selfTest()
			h.awaitResult()
			a := h.pod("a")
			b := h.pod("b")
			far := hosts[1].pod("far")
			for _, s := range []*namespace{b.namespace, far.namespace, outsider} {
				s.serveTCP(":80")
			}
			b.serveTCP(":81")
			if err := h.net.Publish("b", []Port{{"tcp", 8080, 80}}); err != nil {
				t.Fatal(err)
			}
			// Port 30080 acts as a node port with an endpoint on the other node. Port 30099 is not
			// muster's.
			h.run("nft", `add table ip nat2; add chain ip nat2 pre { type nat hook prerouting priority -100;`+
				`tcp dport 30080 dnat to `+far.ip+`:80; tcp dport 30099 dnat to 192.0.2.2:80; };`+
				`add chain ip nat2 post { type nat hook postrouting priority 100; ip saddr 192.0.2.99 oif eth0 masquerade; }`)
			hosts[1].serveTCP(":80")
			works := func() {
				t.Helper()
				eventually(t, time.Minute, func() error {
					wake.Notify(h.net.newCIDR)
					return errors.Join(
						reaches(a.namespace, b.ip+":80", a.ip)(), reaches(a.namespace, far.ip+":80", a.ip)(),
						reaches(far.namespace, b.ip+":80", far.ip)(), reaches(hosts[1].namespace, b.ip+":80", hosts[1].address)(),
						reaches(a.namespace, "192.0.2.99:80", h.address)(), reaches(outsider, h.address+":8080", "192.0.2.99")(),
						reaches(outsider, h.address+":30080", h.address)())
				})
			}
			works()
			docker() // the rules are lost while the agent runs
			works()
			if _, err := a.queryTCP(b.ip + ":81"); err == nil {
				t.Error("an explicit rule no longer drops its packets")
			}
			if _, err := outsider.queryTCP(h.address + ":30099"); err == nil {
				t.Error("the node forwards traffic that does not belong to the pod network")
			}

			wider := cluster(hosts, 0)
			wider.All = netip.MustParsePrefix("10.76.0.0/15")
			if err := h.net.Set(wider); err != nil {
				t.Fatal(err)
			}
			eventually(t, time.Minute, func() error {
				wake.Notify(h.net.newCIDR)
				if rules := h.run(iptables, "-w", "-S"); strings.Count(rules, "ACCEPT\n") != 5 || strings.Count(rules, ":10.76.0.0/15") != 3 {
					return fmt.Errorf("want two policies and three rules for the new cluster CIDR:\n%s", rules)
				}
				return nil
			})

			stop()
			h.stop()
			if err := Clean(Config{ID: h.id, Path: filepath.Join(h.dir, "network"), NetNS: h.path()}); err != nil {
				t.Fatal(err)
			}
			if after := h.run(iptables, "-w", "-S"); after != before {
				t.Errorf("the rules after the cleanup are\n%swant\n%s", after, before)
			}
		})
	}
}

func TestIptablesIsUntouchedWithoutDropPolicy(t *testing.T) {
	t.Parallel()
	hosts, _ := segment(t, 1)
	h := hosts[0]
	setCluster(t, hosts)
	h.selfTest()
	h.awaitResult()
	// iptables-nft prints a warning if a legacy table exists.
	if got, want := h.run("iptables-nft", "-S", "FORWARD"), "-P FORWARD ACCEPT\n"; got != want {
		t.Errorf("iptables prints %q, want %q", got, want)
	}
}
