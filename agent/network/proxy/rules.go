package proxy

import (
	"net/netip"
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/network/nft"
)

const (
	endpointsMap = "endpoints"  // maps a frontend (a Service address and port) and an index to an endpoint
	nodePortsSet = "node_ports" // the frontends that are node ports
	largeSet     = "large"      // the frontends with more than fewEndpoints endpoints
	timeoutsMap  = "timeouts"   // maps a Service address to the chain for its session affinity timeout
	clientsMap   = "clients"    // for session affinity: the endpoint of each client and destination; filled by the kernel
	checksumSet  = "checksum"   // stores a checksum of the sets and maps above, except clientsMap

	// rememberChain is the format for the names of the chains that record session affinity in
	// clientsMap. There is one chain per affinity timeout, and %d is that timeout in seconds.
	rememberChain = "remember_%d"
	// masqueradeChain is the only chain that runs after those of the pod network, which may need a
	// certain source address.
	masqueradeChain = "masquerading"
	// maxClients is the maximum number of entries in clientsMap. When the map is full, new clients
	// get no session affinity.
	maxClients = 65535
	// maxEndpoints is the maximum number of endpoints per frontend that receive traffic.
	maxEndpoints = 10000
	// fewEndpoints is the largest number of endpoints for which a Service counts as small.
	// Connections to a small Service pass through fewer rules; see [balance].
	fewEndpoints = 8

	reg = nft.Register
)

var (
	loopbackNet = netip.MustParsePrefix("127.0.0.0/8")
	// loopbackNodes is the range of loopback addresses on which node ports are open. The rest of
	// loopbackNet belongs to pods and other programs.
	loopbackNodes = netip.MustParsePrefix("127.0.0.0/24")
)

func setsOf(t *nftables.Table) map[string]*nftables.Set {
	concat, addr, port := nftables.MustConcatSetType, nftables.TypeIPAddr, nftables.TypeInetService
	protocol, number := nftables.TypeInetProto, nftables.TypeMark
	sets := map[string]*nftables.Set{}
	for i, s := range []*nftables.Set{
		{Name: endpointsMap, KeyType: concat(addr, protocol, port, number), IsMap: true, DataType: concat(addr, port)},
		{Name: nodePortsSet, KeyType: concat(addr, protocol, port)},
		{Name: largeSet, KeyType: concat(addr, protocol, port)},
		{Name: timeoutsMap, KeyType: concat(addr, protocol, port), IsMap: true, DataType: nftables.TypeVerdict},
		{
			Name: clientsMap, KeyType: concat(addr, protocol, port, addr), IsMap: true, DataType: concat(addr, port),
			Dynamic: true, HasTimeout: true, Size: maxClients,
		},
		{Name: checksumSet, KeyType: concat(number, number)},
	} {
		s.Table, s.ID = t, uint32(i+1) // the nftables library's own ID counter is not safe for concurrent use
		sets[s.Name] = s
	}
	return sets
}

type rule = []expr.Any

// chain is an nftables NAT chain, which sees only the first packet of each connection. hook is nil
// if the chain is reached by a jump.
type chain struct {
	name  string
	hook  *nftables.ChainHook
	rules []rule
}

var (
	loadProtocol = &expr.Meta{Key: expr.MetaKeyL4PROTO, Register: reg + 1}
	// dialed loads the packet's destination address, protocol and port into registers, as the key
	// for a lookup.
	dialed = rule{nft.Address(nft.Destination, reg), loadProtocol, nft.Port(reg + 2)}
	// originallyDialed is like [dialed], but loads the destination that the packet had before DNAT.
	originallyDialed = rule{nft.OriginalDestination, loadProtocol, &expr.Ct{Key: expr.CtKeyPROTODST, Register: reg + 2}}
)

// nodePort returns a rule that loads the lookup key of a node port. A node port is open on all
// addresses of the node, so the key has a placeholder instead of the packet's destination address.
// The argument load must be one of the variables [dialed] and [originallyDialed].
func nodePort(load rule, placeholder netip.Addr) rule {
	return slices.Concat(load[:1], rule{nft.Mask(make([]byte, 4), placeholder.AsSlice())}, load[1:])
}

func jump(name string) rule { return rule{&expr.Verdict{Kind: expr.VerdictJump, Chain: name}} }

// chainsOf returns the table's chains, ordered so that jump targets come first. The chains do not
// depend on the Services.
func chainsOf(cidr netip.Prefix, loopback bool) []chain {
	and := slices.Concat[rule]
	exists := rule{&expr.Lookup{SourceRegister: reg, SetName: nodePortsSet}}
	missing := rule{&expr.Lookup{SourceRegister: reg, SetName: nodePortsSet, Invert: true}}
	toNode := and(nft.InNet(nft.Destination, loopbackNet, expr.CmpOpNeq), nft.ToThisNode)
	if loopback {
		toNode = nft.InNet(nft.Destination, loopbackNodes, expr.CmpOpEq)
	}
	notFromPod := rule{
		&expr.Meta{Key: expr.MetaKeyIIFNAME, Register: reg}, &expr.Cmp{Op: expr.CmpOpNeq, Register: reg, Data: []byte(nft.BridgePrefix)},
	}
	toClusterIP := and(nft.InNet(nft.Destination, cidr, expr.CmpOpEq), jump("cluster_ip"))
	toNodePort := and(nodePort(dialed, anyClient), exists, toNode, jump("node_port"))
	toLocalPort := and(nodePort(dialed, externalClient), exists, notFromPod, toNode, jump("node_port_local"))

	timeout := rule{&expr.Lookup{SourceRegister: reg, SetName: timeoutsMap, IsDestRegSet: true, DestRegister: unix.NFT_REG_VERDICT}}
	notClusterIP := and(originallyDialed[:1], nft.InNet(nft.Destination, cidr, expr.CmpOpNeq)[1:])
	viaNodePort := and(nft.Translated, notClusterIP, nodePort(originallyDialed, anyClient))
	affinity := []rule{and(nft.Translated, originallyDialed, timeout), and(viaNodePort, timeout)}
	// Masquerade node port traffic, so that replies from endpoints on other nodes return through
	// this node.
	masquerade := []rule{and(viaNodePort, exists, nodePort(originallyDialed, externalClient), missing, rule{&expr.Masq{FullyRandom: true}})}
	chains := slices.Concat(balance("cluster_ip", dialed), balance("node_port", nodePort(dialed, anyClient)), []chain{
		{"output", nftables.ChainHookOutput, []rule{toClusterIP, toNodePort}},
		{"postrouting", nftables.ChainHookPostrouting, affinity},
		{masqueradeChain, nftables.ChainHookPostrouting, masquerade},
	})
	if loopback {
		return chains
	}
	return slices.Concat(chains, balance("node_port_local", nodePort(dialed, externalClient)), []chain{
		{"prerouting", nftables.ChainHookPrerouting, []rule{toClusterIP, toLocalPort, toNodePort}},
		{"input", nftables.ChainHookInput, affinity},
	})
}

// balance returns chains that send a connection to the client's previous endpoint or to a random
// endpoint. The chains reject the connection if there is no endpoint.
//
// In nftables, the upper bound of a random number must be a constant, but Services have different
// numbers of endpoints. One chain per Service would be slow, because the kernel validates all
// chains on every change. Instead, all Services share a list of rules. Each rule draws a random
// index and looks it up. If the Service has no endpoint with that index, the next rule tries a
// smaller upper bound.
func balance(name string, frontend rule) []chain {
	large := chain{name: name + "_large"}
	rules := []rule{
		slices.Concat(dialed, rule{nft.Address(nft.Source, reg+3)}, nft.DNAT(clientsMap)),
		slices.Concat(frontend, rule{&expr.Lookup{SourceRegister: reg, SetName: largeSet}}, jump(large.name)),
	}
	for _, bound := range bounds() {
		draw := slices.Concat(frontend, rule{&expr.Numgen{Register: reg + 3, Type: unix.NFT_NG_RANDOM, Modulus: bound}}, nft.DNAT(endpointsMap))
		if bound > fewEndpoints {
			large.rules = append(large.rules, draw)
		} else {
			rules = append(rules, draw)
		}
	}
	rules = append(rules,
		rule{loadProtocol, &expr.Cmp{Register: reg + 1, Data: []byte{unix.IPPROTO_TCP}}, &expr.Reject{Type: unix.NFT_REJECT_TCP_RST}},
		rule{nft.RejectWithICMP})
	return []chain{large, {name, nil, rules}}
}

// bounds returns the upper bounds for choosing a random endpoint index, in decreasing order. The
// function balance creates one rule per bound. With up to maxEndpoints/4 endpoints, each endpoint
// gets an equal share of the connections, within 1%.
func bounds() (out []uint32) {
	for n := uint32(maxEndpoints); n > 0; n -= max(1, n/5) {
		out = append(out, n)
	}
	// A bound of 1 always selects the first endpoint. Try it twice, because a lookup can miss an
	// endpoint that is being replaced.
	return append(out, 1)
}

// remember returns the session affinity rules. They record which endpoint a client was sent to, or
// restart the timeout of that record.
func remember(timeout time.Duration) []rule {
	return []rule{slices.Concat(originallyDialed, rule{
		nft.Address(nft.Source, reg+3), nft.Address(nft.Destination, reg+4), nft.Port(reg + 5),
		&expr.Dynset{SetName: clientsMap, SrcRegKey: reg, SrcRegData: reg + 4, Operation: unix.NFT_DYNSET_OP_UPDATE, Timeout: timeout},
	})}
}
