// Package podnet allocates pod CIDRs. Each node gets a /24 from the cluster's pool and keeps it
// until the node is deleted. The package is deterministic and does no I/O: the leader stores the
// allocations, and the agents configure the network.
// mode.go decides when the pod network may change to VXLAN. Package netmode applies that.
package podnet

import (
	"fmt"
	"net/netip"
	"slices"
)

const (
	// Bits is the prefix length of a node's pod CIDR.
	Bits = 24
	// Default is the default address pool for pod CIDRs. It is enough for 256 nodes.
	Default = "10.77.0.0/16"
	// minBits is the shortest prefix length of a pool. Such a pool is enough for 65,536 nodes.
	minBits = 8
)

// reserved lists the special-purpose ranges that a pool must not overlap.
var reserved = []netip.Prefix{
	netip.MustParsePrefix("0.0.0.0/8"), netip.MustParsePrefix("127.0.0.0/8"), netip.MustParsePrefix("169.254.0.0/16"),
	netip.MustParsePrefix("224.0.0.0/3"),
}

// Check validates the address pool from which nodes get their pod CIDRs.
func Check(pool netip.Prefix) error {
	switch {
	case !pool.IsValid() || !pool.Addr().Is4():
		return fmt.Errorf("pod cidr %s: must be an IPv4 network such as %s", pool, Default)
	case pool.Bits() < minBits || pool.Bits() > Bits:
		return fmt.Errorf("pod cidr %s: must be a /%d to /%d, of which each node gets a /%d", pool, minBits, Bits, Bits)
	case pool != pool.Masked():
		return fmt.Errorf("pod cidr %s: has host bits set: did you mean %s?", pool, pool.Masked())
	}
	for _, r := range reserved {
		if r.Overlaps(pool) {
			return fmt.Errorf("pod cidr %s: overlaps %s, which is reserved", pool, r)
		}
	}
	return nil
}

// Node is the information about a node that is needed to allocate pod CIDRs.
type Node struct {
	Name string
	// Address is the node's IP address, if known. A CIDR that contains it is never allocated.
	Address netip.Addr
	// CIDR is the node's current pod CIDR, if any. It may be outside the pool, if --pod-cidr has
	// changed.
	CIDR netip.Prefix
	// NeedsCIDR is true if the node is part of the pod network.
	NeedsCIDR bool
}

// Allocation is a new pod CIDR for a node.
type Allocation struct {
	Node string
	CIDR netip.Prefix
}

// maxFreed limits Freed to about 20 kB. An older CIDR counts as never used.
const maxFreed = 1024

// Freed has the pod CIDRs of the nodes that were deleted. They are reused last, because a
// machine that is only cut off still has pods with these addresses.
type Freed struct {
	// CIDRs is sorted by the time of the deletion, oldest first. An entry may be in use again.
	CIDRs []netip.Prefix `json:"cidrs"`
}

// With returns a copy in which the given CIDRs are the newest.
func (f Freed) With(cidrs []netip.Prefix) Freed {
	all := slices.DeleteFunc(slices.Clone(f.CIDRs), func(p netip.Prefix) bool { return slices.Contains(cidrs, p) })
	all = append(all, cidrs...)
	return Freed{CIDRs: all[max(0, len(all)-maxFreed):]}
}

// Decide allocates a CIDR to each node that needs one. It visits the nodes in name order and takes
// the lowest free CIDR that is not in freed, or else the oldest one that is. If the pool runs out,
// the second result is a message for the user.
func Decide(pool netip.Prefix, nodes []Node, freed Freed) (allocated []Allocation, shortage string) {
	var wanting []string
	var large []netip.Prefix         // used ranges larger than a /24
	taken := map[netip.Prefix]bool{} // the /24 ranges that are partly or fully in use
	take := func(p netip.Prefix) {
		if p.Bits() < Bits {
			large = append(large, p)
		} else if p.Addr().Is4() {
			taken[netip.PrefixFrom(p.Addr(), Bits).Masked()] = true
		}
	}
	for _, n := range nodes {
		if n.CIDR.IsValid() {
			take(n.CIDR)
		} else if n.NeedsCIDR {
			wanting = append(wanting, n.Name)
		}
		if n.Address.IsValid() {
			take(netip.PrefixFrom(n.Address, n.Address.BitLen()))
		}
	}
	if len(wanting) == 0 {
		return nil, ""
	}
	slices.Sort(wanting)
	offer := func(at netip.Prefix) {
		if !taken[at] && !slices.ContainsFunc(large, at.Overlaps) {
			taken[at] = true
			allocated = append(allocated, Allocation{wanting[0], at})
			wanting = wanting[1:]
		}
	}
	wasFreed := map[netip.Prefix]bool{}
	for _, at := range freed.CIDRs {
		wasFreed[at] = true
	}
	for at := netip.PrefixFrom(pool.Addr(), Bits); len(wanting) > 0 && pool.Contains(at.Addr()); at = next(at) {
		if !wasFreed[at] {
			offer(at)
		}
	}
	for _, at := range freed.CIDRs {
		if len(wanting) > 0 && pool.Contains(at.Addr()) {
			offer(at)
		}
	}
	if len(wanting) > 0 {
		who := "node " + wanting[0]
		if n := len(wanting) - 1; n > 0 {
			who += fmt.Sprintf(" and %d more", n)
		}
		shortage = fmt.Sprintf("no pod CIDR is free for %s: every /%d of %s is taken; "+
			"delete unused nodes, or give the coordinator a larger --pod-cidr (nodes keep their CIDRs)", who, Bits, pool)
	}
	return allocated, shortage
}

// next returns the /24 after p. The address cannot overflow, because a valid pool never includes
// the highest IPv4 addresses.
func next(p netip.Prefix) netip.Prefix {
	b := p.Addr().As4()
	for i := 2; i >= 0; i-- {
		b[i]++
		if b[i] != 0 {
			break
		}
	}
	return netip.PrefixFrom(netip.AddrFrom4(b), Bits)
}
