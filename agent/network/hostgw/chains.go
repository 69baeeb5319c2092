package hostgw

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/musterhq/muster/agent/network/nft"
)

const (
	// podsSet has the pod CIDRs of all nodes. After a downgrade, version 0.1.0 can replace the
	// table only if a set has this name.
	podsSet = "inside"
	// nodesSet has the addresses of all nodes of the pod network.
	nodesSet = "nodes"
	// portsMap maps a host port to a pod's address and port.
	portsMap = "ports"
)

// chain is an nftables chain with its rules.
type chain struct {
	*nftables.Chain
	rules []rule
}

type rule struct {
	// purpose is shown by "nft list ruleset".
	purpose string
	exprs   []expr.Any
}

func (c *chain) add(purpose string, parts ...[]expr.Any) {
	c.rules = append(c.rules, rule{purpose, slices.Concat(parts...)})
}

// natChain returns a chain that sees only the first packet of a connection.
func natChain(name string, hook *nftables.ChainHook, priority *nftables.ChainPriority) *chain {
	return &chain{Chain: &nftables.Chain{Name: name, Type: nftables.ChainTypeNAT, Hooknum: hook, Priority: priority}}
}

// filterChain returns a chain that sees each packet.
func filterChain(name string, hook *nftables.ChainHook, priority *nftables.ChainPriority) *chain {
	return &chain{Chain: &nftables.Chain{Name: name, Type: nftables.ChainTypeFilter, Hooknum: hook, Priority: priority}}
}

// plainChain returns a chain that packets reach only by a jump.
func plainChain(name string) *chain { return &chain{Chain: &nftables.Chain{Name: name}} }

// ranges returns the table's sets of address ranges, by name.
func (w *desired) ranges() map[string][]span {
	pods := []span{spanOf(w.cluster.Own)}
	nodes := []span{{w.self, w.self}}
	for _, n := range w.cluster.Nodes {
		pods = append(pods, spanOf(n.Pods))
		nodes = append(nodes, span{n.Address, n.Address})
	}
	var access []span
	for _, p := range w.cluster.AccessFrom {
		access = append(access, spanOf(p))
	}
	return map[string][]span{podsSet: merge(pods), nodesSet: merge(nodes), accessSet: merge(access)}
}

// chains returns the table's chains. The target of a jump comes before the jump.
func (w *desired) chains() []*chain {
	return slices.Concat(w.natChains(), w.refusalChains(), w.tunnelChains(), w.accessChains(), w.routerChains())
}

// natChains forwards the host ports, and masquerades the traffic of pods whose destination has no
// route back to them.
func (w *desired) natChains() []*chain {
	own := w.cluster.Own
	toClusterCIDR := toNet(cmp.Or(w.cluster.All, own))
	leaving := slices.Concat(fromNet(own), not(toSet(podsSet)), not(toSet(nodesSet)))
	// In nft syntax: dnat to meta l4proto . th dport map @ports
	dnat := append([]expr.Any{&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: nft.Register}, nft.Port(nft.Register + 1)}, nft.DNAT(portsMap)...)

	prerouting := natChain("prerouting", nftables.ChainHookPrerouting, nftables.ChainPriorityNATDest)
	for _, m := range w.blocked {
		prerouting.add("cloud metadata", fromLink(w.bridge), toNet(m.Addresses), toPort(m.Port), reset)
	}
	prerouting.add("host ports", nft.ToThisNode, dnat)
	// Refuse pod traffic if its destination is in the cluster CIDR but belongs to no known node. Do
	// this before routing, which fails if there is no default route.
	//
	// Connections to Services skip this NAT chain. So this rule never refuses them, even if the
	// Service's pod is on a node that this agent does not know yet.
	toNoNode := slices.Concat(fromLink(w.bridge), leaving, toClusterCIDR, toUnicast)
	prerouting.add("no such node", toNoNode, reset)
	prerouting.add("no such node", toNoNode, reject)

	// Forward host ports for programs on the node too. Exclude destinations in 127.0.0.0/8: such a
	// connection has a loopback address as its source, and a pod cannot reply to that address.
	output := natChain("output", nftables.ChainHookOutput, nftables.ChainPriorityNATDest)
	output.add("host ports", nft.ToThisNode, not(toNet(netip.MustParsePrefix("127.0.0.0/8"))), dnat)

	postrouting := natChain("postrouting", nftables.ChainHookPostrouting, nftables.ChainPriorityNATSource)
	// Masquerade connections from a pod to a host port of its own node, so that the replies also
	// pass through NAT.
	postrouting.add("hairpin", nft.Translated, fromNet(own), toNet(own), masquerade)
	postrouting.add("leaves the cluster", leaving, not(toClusterCIDR), masquerade)
	if w.cluster.Tunnel == TunnelOn {
		// A reply must take the same way as its request. So only the addresses of pods appear
		// inside the tunnel, and none outside it.
		postrouting.add("enters the tunnel", toLink(w.tunnel), not(fromSet(podsSet)), masqueradeRandomly)
		postrouting.add("from a pod to a node", fromNet(own), toSet(nodesSet), masqueradeRandomly)
	} else if w.cluster.Restricted {
		w.addDirectSourceNAT(postrouting)
	}
	return []*chain{prerouting, output, postrouting}
}

// refusalChains refuses connections to the unused addresses of the node's pod CIDR; see
// attachedSet.
func (w *desired) refusalChains() []*chain {
	forwarded := filterChain("forward", nftables.ChainHookForward, nftables.ChainPriorityFilter)
	local := filterChain("local", nftables.ChainHookOutput, nftables.ChainPriorityFilter)
	for _, c := range []*chain{forwarded, local} {
		c.add("no such pod", w.toUnattached(), reset)
		c.add("no such pod", w.toUnattached(), reject)
	}
	local.add("no redirects", dropRedirects(w.cluster.Own))
	return []*chain{forwarded, local}
}
