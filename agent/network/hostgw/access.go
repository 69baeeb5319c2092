package hostgw

import (
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/network/nft"
)

// accessSet has the networks of Cluster.AccessFrom.
const accessSet = "access_from"

// isReply matches the packets that go to the client of a connection.
var isReply = []expr.Any{&expr.Ct{Key: expr.CtKeyDIRECTION, Register: nft.Register}, &expr.Cmp{Register: nft.Register, Data: []byte{1}}}

// accessChains keeps strangers away from pods and cluster IPs. Any neighbor on a segment can add a
// route to them through this node.
//
// The filter runs before NAT. A packet for a node port or a host port still has the node's address
// there, so it passes.
func (w *desired) accessChains() []*chain {
	if !w.cluster.Restricted {
		return nil
	}
	senders := plainChain("access_senders")
	senders.add("from a pod", fromPodNetwork, accept)
	senders.add("from this machine", fromLink(loopbackName), accept)
	senders.add("reply", isReply, accept)
	senders.add("from a node", fromSet(nodesSet), accept)
	senders.add("pod-access-from", fromSet(accessSet), accept)
	if w.cluster.Tunnel != TunnelOn {
		senders.add("from a pod on a direct route", fromSet(podsSet), accept)
	}
	// By mistake, a range of the cluster may include an address of the machine. That must not lock
	// its administrator out.
	senders.add("to this machine", nft.ToThisNode, not(toNet(w.cluster.Own)), accept)
	senders.add("from a stranger", drop)

	access := filterChain("access", nftables.ChainHookPrerouting, nftables.ChainPriorityMangle)
	access.add("to a pod", toSet(podsSet), jump(senders))
	if w.cluster.Services.Addr().Is4() {
		access.add("to a cluster IP", toNet(w.cluster.Services), jump(senders))
	}
	return []*chain{senders, access}
}

// addDirectSourceNAT adds the NAT rules that direct routes need if the other nodes filter
// strangers. The kernel and masquerading take the first address of a card as the source, but the
// others know only the node's address.
func (w *desired) addDirectSourceNAT(postrouting *chain) {
	snat := func(loadSource expr.Any) []expr.Any {
		return []expr.Any{loadSource, &expr.NAT{Type: expr.NATTypeSourceNAT, Family: unix.NFPROTO_IPV4, RegAddrMin: nft.Register}}
	}
	toOtherNode := slices.Concat(toSet(podsSet), not(toPodNetwork))
	// This rule changes nothing, but only the first matching NAT rule applies. A pod thus keeps its
	// address, also at its node's node ports.
	postrouting.add("between pods", toOtherNode, fromNet(w.cluster.Own), snat(nft.Address(nft.Source, nft.Register)))
	asNode := snat(&expr.Immediate{Register: nft.Register, Data: w.self.AsSlice()})
	postrouting.add("through a Service", toOtherNode, nft.Translated, asNode)
	postrouting.add("from this machine", toOtherNode, fromThisMachine, asNode)
}
