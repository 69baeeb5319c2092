package hostgw

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"
	"time"

	"github.com/miekg/dns"
	"github.com/vishvananda/netns"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/network"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// selfTestUID is used instead of a pod's UID when RunSelfTest attaches its two test namespaces
	// to the pod network.
	selfTestUID = "self-test"
	// selfTestInterval is the pause between two self-tests.
	selfTestInterval = 5 * time.Second
	// repairEvery is the number of self-tests between two routine repairs of the iptables rules.
	// Such a repair runs even if the test passes.
	repairEvery = 12
	// selfTestPackets is how many packets a self-test sends to one destination at most.
	// selfTestPause is the time between two packets. The test fails if no packet arrives. A failing
	// test thus takes 2 s, so a lost ARP request or a briefly busy DNS server causes no failure.
	selfTestPackets, selfTestPause = 20, 100 * time.Millisecond
)

// forwarding is what a self-test has shown about the packets between pods.
type forwarding uint8

const (
	forwardingUntested forwarding = iota
	forwardingWorks
	forwardingFails
)

// selfTestResult is the result of one self-test. The failure is a message for the user, or "".
type selfTestResult struct {
	failure    string
	forwarding forwarding
}

// ForwardingFails reports whether the node has dropped the last self-test's packets between pods. A
// failure of DNS does not count.
func (n *Network) ForwardingFails() bool { return n.lastForwarding() == forwardingFails }

// OnlyDNSFails reports whether the last self-test has failed, although the node has forwarded its
// packets between pods.
func (n *Network) OnlyDNSFails() bool {
	return n.lastForwarding() == forwardingWorks && n.Unavailable() != ""
}

func (n *Network) lastForwarding() forwarding {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.forwarding
}

// Unavailable returns why pods on this node have no working network, or "" if they have one.
func (n *Network) Unavailable() string {
	n.mu.Lock()
	defer n.mu.Unlock()
	if !n.state.Cluster.Own.IsValid() {
		return network.ErrNoNetwork.Error()
	}
	return n.unavailable
}

// RunSelfTest tests the pod network until ctx is done, and repairs what it can. It creates two
// empty network namespaces, called the ends, and attaches them like pods, with addresses that no
// pod gets. The first end sends packets through the node to the second end, and to the DNS server
// on the gateway.
//
// Probes can't replace this test. Their packets start on the node, so probes succeed even if a
// firewall drops all traffic from pods.
//
// RunSelfTest calls changed whenever the result of Unavailable changes.
func (n *Network) RunSelfTest(ctx context.Context, changed func()) error {
	var ends [2]netns.NsHandle
	for i := range ends {
		if err := network.InNamespace(n.kernel.ns, func() (err error) {
			ends[i], err = netns.New()
			return err
		}); err != nil {
			return fmt.Errorf("create a network namespace to test the pod network: %w", err)
		}
		// Closing the handle destroys the namespace. The kernel then also deletes the namespace's
		// veth pair.
		defer ends[i].Close()
	}
	stopAnswers, err := answerPings(ctx, ends[1])
	if err != nil {
		return err
	}
	defer stopAnswers()
	n.setPingNamespace(&ends[0])
	defer n.setPingNamespace(nil)
	for round := 0; ctx.Err() == nil; round++ {
		if own := n.desired().cluster.Own; own.IsValid() {
			last := n.Unavailable()
			result := selfTestResult{forwarding: forwardingWorks}
			if last != "" || round%repairEvery == 0 || blockedPath(ctx, ends, own).failure != "" {
				result = n.repairAndTest(ctx, ends, own)
			}
			// Confirm a new failure with a second test, because the network may have been changing
			// during the first one.
			if result.failure != "" && (last == "" || last == spec.NetworkUntested) {
				result = n.repairAndTest(ctx, ends, own)
			}
			if ctx.Err() != nil {
				break
			}
			if n.recordSelfTest(result) {
				changed()
			}
		}
		wake.WaitAtMost(ctx, n.newCIDR, selfTestInterval)
	}
	return nil
}

// recordSelfTest stores a result, and reports whether that changes n.unavailable.
func (n *Network) recordSelfTest(result selfTestResult) bool {
	n.kernelMu.Lock()
	defer n.kernelMu.Unlock()
	n.testFailure = result.failure
	n.reportProblems(n.planProblems)
	n.mu.Lock()
	defer n.mu.Unlock()
	before := n.unavailable
	n.unavailable = ""
	n.forwarding = result.forwarding
	if result.failure != "" {
		// Use n.problems instead of only the test's message. It also lists the configuration
		// problems, which may explain the failure.
		n.unavailable = n.problems
	}
	return n.unavailable != before
}

// repairAndTest attaches the two test namespaces (the parameter ends) like pods, updates the
// iptables rules and sends the test packets.
func (n *Network) repairAndTest(ctx context.Context, ends [2]netns.NsHandle, own netip.Prefix) selfTestResult {
	var err error
	for i, ns := range ends {
		ref := container.PodRef{UID: selfTestUID, Epoch: int64(i)}
		if attachErr := n.Attach(ctx, ref, fmt.Sprint("/proc/self/fd/", int(ns)), selfTestAddress(own, i).String()); err == nil {
			err = attachErr
		}
	}
	n.kernelMu.Lock()
	w := n.desired()
	cluster := cmp.Or(w.cluster.All, w.cluster.Own)
	if err := n.kernel.syncForwardRules(w.bridge, cluster); err != nil {
		n.log.Warn("cannot add the pod network to iptables", "err", err)
	}
	if n.tunnelErr != nil && w.cluster.Tunnel == TunnelOn {
		err = n.tunnelErr
	}
	if n.rulesErr != nil {
		err = n.rulesErr
	}
	n.kernelMu.Unlock()
	if err != nil {
		return selfTestResult{failure: "the pod network can't be set up (--network none runs pods without it): " + err.Error()}
	}
	result := blockedPath(ctx, ends, own)
	if result.failure == "" {
		return result
	}
	result.failure = fmt.Sprintf(`%s, probably because of a firewall. For ufw, run "ufw route allow from %[2]s; ufw route allow to %[2]s; `+
		`ufw allow from %[2]s to any port 53". For firewalld, run "firewall-cmd --permanent --zone=trusted --add-source=%[2]s `+
		`--add-source=%s; firewall-cmd --reload". For others, accept packets from and to %[2]s in the forward chain, `+
		`and those from %[2]s to port 53 in the input chain`, result.failure, cluster, n.segment(w.self))
	return result
}

// segment returns the local network that contains the node's own address, which is the parameter
// self.
func (n *Network) segment(self netip.Addr) netip.Prefix {
	n.kernelMu.Lock()
	defer n.kernelMu.Unlock()
	segment := netip.PrefixFrom(self, 32)
	if s, err := n.kernel.observe(n.names); err == nil {
		at, _ := s.overlap(segment)
		return cmp.Or(at.net, segment)
	}
	return segment
}

// selfTestAddress returns the address of one of the self-test's two network namespaces in the given
// pod CIDR. The parameter end selects the namespace, and is 0 or 1. Both addresses are higher than
// the addresses that pods get.
func selfTestAddress(own netip.Prefix, end int) netip.Addr {
	b := own.Addr().As4()
	b[3] = byte(network.MaxPods + 2 + end)
	return netip.AddrFrom4(b)
}

// blockedPath sends test packets from the first test namespace to the second one, and then to the
// node's DNS server. The result names the first of these paths that fails.
//
// Each call uses new ports. A firewall that has just been enabled still lets established flows
// pass, so a test with the old ports would not detect the firewall.
func blockedPath(ctx context.Context, ends [2]netns.NsHandle, own netip.Prefix) selfTestResult {
	var conns [2]*net.UDPConn
	for i, ns := range ends {
		if err := network.InNamespace(ns, func() (err error) {
			conns[i], err = net.ListenUDP("udp4", nil)
			return err
		}); err != nil {
			return selfTestResult{failure: "the test packets can't be sent (" + err.Error() + ")"}
		}
		defer conns[i].Close()
	}
	query, _ := new(dns.Msg).SetQuestion("cluster.local.", dns.TypeSOA).Pack() // Pack fails only for an invalid name
	arrives := func(to netip.AddrPort, at *net.UDPConn) bool {
		for i := 0; i < selfTestPackets && ctx.Err() == nil; i++ {
			_, _ = conns[0].WriteToUDPAddrPort(query, to) // a failure counts as a lost packet
			_ = at.SetReadDeadline(time.Now().Add(selfTestPause))
			if _, err := at.Read(make([]byte, 1)); err == nil {
				return true
			}
		}
		return false
	}
	switch {
	case !arrives(netip.AddrPortFrom(selfTestAddress(own, 1), conns[1].LocalAddr().(*net.UDPAddr).AddrPort().Port()), conns[1]):
		return selfTestResult{"the node does not forward the packets of pods", forwardingFails}
	case !arrives(netip.AddrPortFrom(gatewayOf(own), 53), conns[0]):
		return selfTestResult{"pods get no response from the node's DNS server at " + gatewayOf(own).String(), forwardingWorks}
	}
	return selfTestResult{forwarding: forwardingWorks}
}
