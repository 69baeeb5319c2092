package hostgw

import (
	"os"
	"slices"
	"strings"
	"sync"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/musterhq/muster/agent/network"
	"github.com/musterhq/muster/agent/network/nft"
	"github.com/musterhq/muster/internal/sys/proc"
)

// Pods need IP forwarding, but the kernel then forwards between all links. A machine with a public
// and a private card would become a router between the two networks. So an agent that turns
// forwarding on also drops what goes from one card to another. If forwarding was on already, the
// administrator may want a router.

// These are NFT_META_SECPATH and NFT_RT_XFRM. They tell whether a packet has come out of IPsec, and
// whether it will enter IPsec.
const metaIPsec, routeIPsec = 25, 4

// kernelHasIPsec reports whether the kernel accepts rules about IPsec.
var kernelHasIPsec = sync.OnceValue(func() bool {
	_, err := os.Stat("/proc/sys/net/ipv4/xfrm4_gc_thresh")
	return err == nil
})

// cardsToSeparate returns the machine's cards if forwarding is on only because of this agent, or
// will be. Otherwise it returns nil.
func (n *Network) cardsToSeparate(s *observed) []string {
	n.mu.Lock()
	defer n.mu.Unlock()
	turnsItOn := !s.forwarding && n.state.Cluster.Own.IsValid()
	if turnsItOn && n.state.ForwardingBoot != proc.BootID() {
		n.state.ForwardingBoot = proc.BootID()
		n.state.FirstLinks = s.linksWithAddress()
		// A full disk must not keep the pods from their network. After a failure, Run saves the
		// state later and logs the error.
		n.unsaved = true
		_ = n.storeLocked(n.state)
	}
	if n.state.ForwardingBoot != proc.BootID() {
		return nil
	}
	return s.cards(n.state.FirstLinks)
}

func (s *observed) linksWithAddress() (links []string) {
	for _, a := range s.addresses {
		links = append(links, a.link)
	}
	return slices.Compact(links)
}

// restoreForwarding turns forwarding off again if the agent with this state has turned it on.
// Without the agent's rules, the machine would be a router. Forwarding stays on if the machine has
// a link of Docker, a VPN or another agent, which may have come to rely on it.
func (k *kernel) restoreForwarding(n names, stored state) error {
	if stored.ForwardingBoot != proc.BootID() {
		return nil
	}
	s, err := k.observe(n)
	if err != nil {
		return err
	}
	needNoForwarding := append(s.cards(stored.FirstLinks), loopbackName, n.bridge, n.tunnel)
	if len(without(s.linksWithAddress(), needNoForwarding)) > 0 {
		return nil
	}
	return network.InNamespace(k.ns, func() error { return writeSysctl(forwardingFile, "0") })
}

// cards returns the names of the links that connect the machine to a network. The links of VPNs and
// of local containers are no cards.
//
// A veth usually leads to a local container. But a machine without another card is a container
// itself. Its cards are the veths that it had before it could forward (firstLinks), and those with
// the usual name of a card.
func (s *observed) cards(firstLinks []string) (cards []string) {
	var veths []string
	for _, l := range s.links {
		switch l.kind {
		case "device", "bond", "team", "vlan", "macvlan", "ipvlan", "ipoib":
			if l.master != "" {
				cards = append(cards, l.master) // a bridge or a bond stands for its cards
			} else if l.name != loopbackName {
				cards = append(cards, l.name)
			}
		case "veth":
			if slices.Contains(firstLinks, l.name) || strings.HasPrefix(l.name, "eth") {
				veths = append(veths, l.name)
			}
		}
	}
	if len(cards) == 0 {
		cards = veths
	}
	slices.Sort(cards)
	return slices.Compact(cards)
}

// routerChains drops what the machine would route between the cards in w.separated.
func (w *desired) routerChains() []*chain {
	if len(w.separated) < 2 {
		return nil
	}
	fromCard := plainChain("no_router_from_card")
	fromCard.add("a node port or another forwarded port", nft.Translated, accept)
	fromCard.add("to a pod on a direct route", toSet(podsSet), accept)
	fromCard.add("reply", isReply, accept)
	if kernelHasIPsec() {
		// Unlike other VPNs, IPsec needs no link of its own.
		entersIPsec := []expr.Any{&expr.Rt{Key: routeIPsec, Register: nft.Register}, &expr.Cmp{Register: nft.Register, Data: []byte{1}}}
		fromCard.add("into IPsec", entersIPsec, accept)
		fromCard.add("out of IPsec", meta(metaIPsec, []byte{1}), accept)
	}
	forwarded := filterChain("no_router", nftables.ChainHookForward, nftables.ChainPriorityFilter)
	for _, card := range w.separated {
		// With br_netfilter, the packets that a bridge passes between its own ports come here too.
		forwarded.add("from a card", fromLink(card), not(toLink(card)), jump(fromCard))
		fromCard.add("to another card", toLink(card), drop)
	}
	return []*chain{fromCard, forwarded}
}
