package hostgw

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/network"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// fakeAddresses implements Addresses with a map from pod UID to address.
type fakeAddresses map[string]netip.Addr

func (b fakeAddresses) Use(netip.Prefix) error      { return nil }
func (b fakeAddresses) Pods() map[string]netip.Addr { return maps.Clone(b) }

// open returns a Network that has no access to the kernel and is not running.
func open(t *testing.T, dir string, b fakeAddresses, log *slog.Logger) *Network {
	t.Helper()
	n, err := build(Config{ID: "test", Path: filepath.Join(dir, "network"), Address: ip("192.0.2.1")}, b, log)
	if err != nil {
		t.Fatal(err)
	}
	return n
}

func TestSetPersistsAndValidatesCluster(t *testing.T) {
	dir, log := t.TempDir(), slog.New(slog.DiscardHandler)
	n := open(t, dir, fakeAddresses{"a": ip("10.77.1.2")}, log)
	if err := n.Err(); !errors.Is(err, network.ErrNoNetwork) {
		t.Errorf("err %v, want ErrNoNetwork", err)
	}
	if err := n.Attach(t.Context(), container.PodRef{UID: "a"}, "/proc/self/ns/net", "10.77.1.2"); !errors.Is(err, network.ErrNoNetwork) {
		t.Errorf("attached without a network: %v", err)
	}
	want := node1().cluster
	if err := n.Set(want); err != nil {
		t.Fatal(err)
	}
	if err := n.Publish("a", []Port{{"udp", 53, 53}}); err != nil {
		t.Fatal(err)
	}
	for name, bad := range map[string]func(*Cluster){
		"own CIDR too small":                    func(c *Cluster) { c.Own = cidr("10.77.1.0/25") },
		"own CIDR with host bits":               func(c *Cluster) { c.Own = cidr("10.77.1.1/24") },
		"own IPv6":                              func(c *Cluster) { c.Own = cidr("fd00::/24") },
		"cluster CIDR too large":                func(c *Cluster) { c.All = cidr("0.0.0.0/0") },
		"another node has our CIDR":             func(c *Cluster) { c.Nodes = []Node{{"x", ip("192.0.2.2"), cidr("10.77.1.0/24")}} },
		"another node's CIDR covers everything": func(c *Cluster) { c.Nodes = []Node{{"x", ip("192.0.2.2"), cidr("0.0.0.0/0")}} },
		"a node without an address":             func(c *Cluster) { c.Nodes = []Node{{"x", netip.Addr{}, cidr("10.77.9.0/24")}} },
	} {
		c := want
		bad(&c)
		if err := n.Set(c); err == nil {
			t.Errorf("%s was accepted", name)
		}
	}
	again := open(t, dir, fakeAddresses{"a": ip("10.77.1.2")}, log).desired()
	if got := fmt.Sprint(again.cluster, again.ports); got != fmt.Sprint(want, []portMapping{
		{"udp", 53, netip.MustParseAddrPort("10.77.1.2:53")},
	}) {
		t.Errorf("kept %s", got)
	}
	if err := n.Attach(t.Context(), container.PodRef{UID: "a"}, "/proc/self/ns/net", "10.77.2.2"); err == nil ||
		!strings.Contains(err.Error(), "outside the node's pod cidr 10.77.1.0/24") {
		t.Errorf("attached with an address of another node: %v", err)
	}
	if err := n.Attach(t.Context(), container.PodRef{UID: "b"}, "/proc/self/ns/net", "10.77.1.2"); err == nil ||
		!strings.Contains(err.Error(), "now belongs to pod a") {
		t.Errorf("attached with another pod's address: %v", err)
	}
}

func TestHasCoversPodCIDRsOutsideClusterCIDR(t *testing.T) {
	n := open(t, t.TempDir(), nil, slog.New(slog.DiscardHandler))
	if n.Has(ip("10.77.1.2")) {
		t.Error("a pod is known before there is a network")
	}
	c := node1().cluster
	c.All = cidr("10.99.0.0/16") // existing nodes keep their pod CIDRs
	if err := n.Set(c); err != nil {
		t.Fatal(err)
	}
	for from, want := range map[string]bool{"10.77.1.2": true, "10.77.2.2": true, "10.99.0.2": true, "10.77.4.2": false, "192.0.2.2": false} {
		if n.Has(ip(from)) != want {
			t.Errorf("Has(%s) = %v, want %v", from, !want, want)
		}
	}
}

func TestCorruptFileIsLoggedAndIgnored(t *testing.T) {
	for name, text := range map[string]string{
		"cut": `{"cluster`, "nonsense": `{"cluster":{"own":"10.77.1.0/30"}}`, "too large": strings.Repeat(" ", maxFile) + "{}",
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			if err := os.WriteFile(filepath.Join(dir, "network"), []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
			var logged bytes.Buffer
			n := open(t, dir, nil, slog.New(slog.NewTextHandler(&logged, nil)))
			if w := n.desired(); w.cluster.Own.IsValid() || !strings.Contains(logged.String(), "corrupt") {
				t.Errorf("cluster %v, log %q", w.cluster, logged.String())
			}
		})
	}
}

func TestHostPortsAreValidatedAndRemovedWithPod(t *testing.T) {
	b := fakeAddresses{"a": ip("10.77.1.2"), "b": ip("10.77.1.3")}
	n := open(t, t.TempDir(), b, slog.New(slog.DiscardHandler))
	for name, ports := range map[string][]Port{
		"no host port": {{"tcp", 0, 1}}, "no pod port": {{"tcp", 1, 0}}, "another protocol": {{"sctp", 1, 1}},
		"too many": make([]Port, maxPorts+1),
	} {
		if err := n.Publish("a", ports); err == nil {
			t.Errorf("%s was accepted", name)
		}
	}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Error(err)
		}
	}
	must(n.Publish("a", []Port{{"tcp", 80, 1}, {"udp", 80, 1}}))
	if err := n.Publish("b", []Port{{"tcp", 81, 1}, {"udp", 80, 2}}); !errors.Is(err, ErrPortTaken) ||
		!strings.Contains(err.Error(), "80/udp") {
		t.Errorf("err %v, want ErrPortTaken naming 80/udp", err)
	}
	must(n.Publish("a", []Port{{"tcp", 80, 1}}))
	must(n.Publish("b", []Port{{"tcp", 81, 1}, {"udp", 80, 2}}))
	if ports := n.desired().ports; len(ports) != 3 {
		t.Errorf("ports %v, want 3", ports)
	}
	delete(b, "a")
	if ports := n.desired().ports; len(ports) != 2 {
		t.Errorf("ports %v, want b's 2", ports)
	}
	must(n.Publish("b", []Port{{"tcp", 80, 1}})) // port 80 is free because pod a is gone
	must(n.Publish("b", nil))
	if ports := n.desired().ports; len(ports) != 0 {
		t.Errorf("ports %v, want none", ports)
	}
}

func TestFlowDeletionIsRetriedUnlessUnsupported(t *testing.T) {
	var logged bytes.Buffer
	n := open(t, t.TempDir(), nil, slog.New(slog.NewTextHandler(&logged, nil)))
	if err := n.flowsDeleted(unix.ENOBUFS); err == nil || !n.stale {
		t.Errorf("after a failure: %v, stale flows %v", err, n.stale)
	}
	for range 3 {
		n.stale = true
		if err := n.flowsDeleted(unix.EINVAL); err != nil || n.stale {
			t.Errorf("without kernel support: %v, stale flows %v", err, n.stale)
		}
	}
	if warnings := strings.Count(logged.String(), "ctnetlink"); warnings != 1 {
		t.Errorf("logged %d times, want once", warnings)
	}
	n.stale = true
	if err := n.flowsDeleted(nil); err != nil || n.stale {
		t.Errorf("after success: %v, stale flows %v", err, n.stale)
	}
}

// racingAddresses simulates a race with a second pod. Its Pods method lists the pods, calls other()
// to start the second pod, and returns the outdated list. This happens only once, and only while
// Network.mu is unlocked.
type racingAddresses struct {
	fakeAddresses
	net   *Network
	other func()
}

func (c *racingAddresses) Pods() map[string]netip.Addr {
	podIPs := c.fakeAddresses.Pods()
	if other := c.other; other != nil && c.net.mu.TryLock() {
		c.net.mu.Unlock()
		c.other = nil
		other()
	}
	return podIPs
}

func TestPodsThatStartTogetherKeepTheirPorts(t *testing.T) {
	c := &racingAddresses{fakeAddresses: fakeAddresses{"a": ip("10.77.1.2")}}
	n := open(t, t.TempDir(), c.fakeAddresses, slog.New(slog.DiscardHandler))
	n.addresses, c.net = c, n
	c.other = func() {
		c.fakeAddresses["b"] = ip("10.77.1.3")
		if err := n.Publish("b", []Port{{"tcp", 81, 1}}); err != nil {
			t.Error(err)
		}
	}
	if err := n.Publish("a", []Port{{"tcp", 80, 1}}); err != nil {
		t.Error(err)
	}
	n.desired() // triggers c.other, unless Publish has already done so
	if ports := n.desired().ports; len(ports) != 2 {
		t.Errorf("ports %v, want those of both", ports)
	}
}

func cpu() time.Duration {
	var r unix.Rusage
	_ = unix.Getrusage(unix.RUSAGE_SELF, &r)
	return time.Duration(r.Utime.Nano() + r.Stime.Nano())
}

func TestManyPodsComeAndGoAndLeaveNothing(t *testing.T) {
	testenv.Slow(t, "attaches many pods")
	hosts, _ := segment(t, 1)
	setCluster(t, hosts)
	h := hosts[0]
	eventually(t, 5*time.Second, h.settled)
	before := h.listing()
	pods := make([]*pod, 110)
	for i := range pods {
		uid := fmt.Sprint("pod-", i)
		address, err := h.allocator.Allocate(uid)
		if err != nil {
			t.Fatal(err)
		}
		pods[i] = &pod{namespace: newNamespace(t), ref: container.PodRef{UID: uid, Epoch: 1}, ip: address}
	}
	spent, start := cpu(), time.Now()
	var attaching sync.WaitGroup
	for at := range 4 {
		attaching.Go(func() {
			for i := at; i < len(pods); i += 4 {
				if err := h.net.Attach(t.Context(), pods[i].ref, pods[i].path(), pods[i].ip); err != nil {
					t.Error(err)
				}
			}
		})
	}
	attaching.Wait()
	t.Logf("attached %d pods, each in %v, %v CPU", len(pods), (time.Since(start) / time.Duration(len(pods))).Round(10*time.Microsecond),
		((cpu() - spent) / time.Duration(len(pods))).Round(10*time.Microsecond))
	pods[100].serveTCP(pods[100].ip + ":8080")
	eventually(t, 5*time.Second, reaches(pods[3].namespace, pods[100].ip+":8080", pods[3].ip))
	const reconciles = 10
	spent = cpu()
	for range reconciles {
		if err := h.net.reconcile(); err != nil {
			t.Fatal(err)
		}
	}
	t.Logf("a sync with %d pods costs %v CPU", len(pods), ((cpu() - spent) / reconciles).Round(10*time.Microsecond))
	// As long as nothing changes, reconcile does not need to run.
	eventually(t, 5*time.Second, h.settled)
	eventually(t, 5*time.Second, func() error {
		if h.net.due(time.Now()) {
			return errors.New("another sync is due")
		}
		return nil
	})
	spent = cpu()
	for range reconciles {
		if h.net.due(time.Now()) {
			t.Error("another sync is due without a change")
		}
	}
	t.Logf("checking whether a sync is due costs %v CPU", ((cpu() - spent) / reconciles).Round(time.Microsecond))
	if !h.net.due(time.Now().Add(-resyncInterval)) {
		t.Errorf("no sync is due %v after the last", resyncInterval)
	}
	for i, p := range pods {
		// Detach only half of the pods. The kernel deletes the links of the other pods together
		// with their network namespaces.
		if i%2 == 0 {
			if err := h.net.Detach(p.ref); err != nil {
				t.Error(err)
			}
		}
		p.handle.Close()
		p.ns.Close()
		h.allocator.Release(p.ref.UID)
	}
	took := eventually(t, 20*time.Second, func() error {
		if after := h.listing(); after != before {
			return fmt.Errorf("network after:\n%s\nbefore:\n%s", after, before)
		}
		return nil
	})
	t.Logf("cleanup finished %v after the pods were removed", took.Round(time.Millisecond))
}
