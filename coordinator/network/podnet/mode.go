package podnet

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// maxTests limits the tests of a round, but each node runs at least one. It is enough for all
	// pairs of 64 nodes.
	maxTests = 2048
)

// Servers describes the servers of a cluster, without its outposts. Both lists are sorted by name.
type Servers struct {
	Coordinators []Coordinator
	Agents       []Agent
}

// Coordinator is a coordinator as the leader sees it.
type Coordinator struct {
	Name string
	// Answered is true if the coordinator has reported its Capability to this leader.
	Answered   bool
	Capability spec.Capability
}

// Agent is a node as the leader sees it.
type Agent struct {
	Name       string
	Capability spec.Capability
	// Connected is true if the agent has a session.
	Connected bool
	// Address and CIDR are zero unless the node is part of the pod network.
	Address netip.Addr
	CIDR    netip.Prefix
}

// members returns the nodes of the pod network.
func (s Servers) members() []Agent {
	return slices.DeleteFunc(slices.Clone(s.Agents), func(a Agent) bool { return !a.CIDR.IsValid() })
}

// older returns the names of the servers that are known to lack spec.CapabilityTunnel.
func (s Servers) older() (names []string) {
	for _, c := range s.Coordinators {
		if c.Answered && c.Capability < spec.CapabilityTunnel {
			names = append(names, c.Name)
		}
	}
	for _, a := range s.Agents {
		if a.Capability < spec.CapabilityTunnel {
			names = append(names, a.Name)
		}
	}
	return names
}

// Disconnected returns the names of the nodes of the pod network that have no session.
func (s Servers) Disconnected() (names []string) {
	for _, a := range s.members() {
		if !a.Connected {
			names = append(names, a.Name)
		}
	}
	return names
}

// CheckReady returns why the servers can't change to VXLAN now, or nil. The change also waits for a
// Lost node. Its pods may still run, and would lose their network.
func (s Servers) CheckReady() error {
	if older := s.older(); len(older) > 0 {
		return fmt.Errorf("an older version of muster runs on %s: upgrade or delete these servers", excerpt.List(older))
	}
	for _, c := range s.Coordinators {
		if !c.Answered {
			return fmt.Errorf(`coordinator %s does not answer, so its version is unknown: start it, or run "muster delete coordinator %[1]s"`,
				c.Name)
		}
	}
	if absent := s.Disconnected(); len(absent) > 0 {
		return fmt.Errorf(`no agent is connected to test UDP port %d on %s: start it, or run "muster delete node"`,
			spec.TunnelPort, excerpt.List(absent))
	}
	return nil
}

// Test is a test of the tunnel from one node to another and back.
type Test struct{ From, To Agent }

// Tests returns the tests that must pass before a change to VXLAN. The nodes form a ring, and each
// one tests some of its successors.
// That covers all pairs in a small cluster. In a large one, it still finds each node and each group
// that is cut off from the rest.
// A lone node tests itself, because its kernel may lack VXLAN.
func (s Servers) Tests() (tests []Test) {
	ring := s.members()
	n := len(ring)
	if n == 0 {
		return nil
	}
	successors := max(1, min(n/2, maxTests/n))
	for distance := 1; distance <= successors; distance++ {
		for i, from := range ring {
			tests = append(tests, Test{From: from, To: ring[(i+distance)%n]})
		}
	}
	return tests
}

// Result is the result of a Test. Err is nil if it has passed.
type Result struct {
	Test
	Err error
}

// CheckResults returns nil if all tests have passed. Otherwise the error names the nodes that take
// part in the most failed tests.
func CheckResults(results []Result) error {
	failed := slices.DeleteFunc(slices.Clone(results), func(r Result) bool { return r.Err == nil })
	if len(failed) == 0 {
		return nil
	}
	count := map[string]int{}
	for _, r := range failed {
		count[r.From.Name]++
		count[r.To.Name]++
	}
	// Quote a test that such a node has run itself, because only that node knows a local cause.
	example := slices.MaxFunc(failed, func(a, b Result) int { return cmp.Compare(count[a.From.Name], count[b.From.Name]) })
	most := slices.Max(slices.Collect(maps.Values(count)))
	maps.DeleteFunc(count, func(_ string, n int) bool { return n < most })
	return fmt.Errorf("the tunnel fails on %s, and needs UDP port %d open between all nodes (from %s to %s: %w)",
		excerpt.List(slices.Sorted(maps.Keys(count))), spec.TunnelPort, example.From.Name, example.To.Name, example.Err)
}

// Status describes the pod network for "muster status".
type Status struct {
	// Mode is the mode that is in effect.
	Mode spec.PodNetworkMode
	// Problems are warnings about faults. Exposures are warnings about a network that works, but
	// that strangers may reach or read.
	Problems, Exposures []string
}

// Status describes the pod network. The result is empty if no node is part of it.
func (s Servers) Status(mode spec.PodNetworkMode, restricted bool) Status {
	members := s.members()
	if len(members) == 0 {
		return Status{}
	}
	status := Status{Mode: mode}
	unfiltered := Servers{Agents: members}.older()
	if !restricted {
		status.Exposures = append(status.Exposures, "pods and cluster IPs are open to each machine that routes to them: "+
			`set --pod-access-from on a coordinator to the networks that need this, or to "" for none ([] in coordinator.yaml)`)
	} else if len(unfiltered) > 0 {
		status.Exposures = append(status.Exposures, "pod-access-from has no effect on "+excerpt.List(unfiltered)+": upgrade these nodes")
	}
	if mode != spec.PodNetworkVXLAN {
		return status
	}
	if older := s.older(); len(older) > 0 {
		status.Problems = append(status.Problems, "the version of muster on "+excerpt.List(older)+" is too old for pod-network vxlan: upgrade it")
	}
	var addresses []netip.Addr
	for _, a := range members {
		addresses = append(addresses, a.Address)
	}
	if warning := spec.PublicTunnelWarning(addresses); warning != "" {
		status.Exposures = append(status.Exposures, warning)
	}
	return status
}

// HostPrefix returns the /32 of an IPv4 address. It returns false for a loopback address, and for
// any other text.
func HostPrefix(address string) (netip.Prefix, bool) {
	ip, _ := netip.ParseAddr(address)
	return netip.PrefixFrom(ip, ip.BitLen()), ip.Is4() && !ip.IsLoopback()
}
