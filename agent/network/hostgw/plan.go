package hostgw

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/agent/network/nft"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// staleAfter is how long to wait before deleting a veth interface that belongs to no known pod.
	// The delay gives a restarted agent time to find its running pods.
	staleAfter = time.Minute
)

// Cluster is the complete layout of the pod network, as sent by the coordinator.
type Cluster struct {
	// Own is this node's pod CIDR, or the zero Prefix if it has none.
	Own netip.Prefix `json:"own,omitzero"`
	// All is the cluster CIDR, from which pod CIDRs are allocated.
	All netip.Prefix `json:"all,omitzero"`
	// Nodes are the other nodes of the network.
	Nodes []Node `json:"nodes"`
	// ProbeHosts lists the networks from the coordinator's flag --allow-probe-host. The list is
	// saved on disk with the rest of Cluster, so that it applies after an agent restart even before
	// the agent has reconnected.
	ProbeHosts []netip.Prefix `json:"probeHosts,omitempty"`
	// Tunnel says whether the node has a VXLAN tunnel, and whether the traffic of pods uses it.
	Tunnel TunnelState `json:"tunnel,omitempty"`
	// Services is the range of cluster IPs.
	Services netip.Prefix `json:"services,omitzero"`
	// Restricted is true if only pods, Nodes and AccessFrom may connect to pods and cluster IPs.
	// Node ports and host ports are always open.
	Restricted bool `json:"restricted,omitempty"`
	// AccessFrom has the networks of the setting pod-access-from. It also has the addresses of the
	// coordinators, and of the nodes that are not part of the pod network. IPv6 networks are
	// ignored.
	AccessFrom []netip.Prefix `json:"accessFrom,omitempty"`
}

// TunnelState is the state of the VXLAN tunnel between the nodes.
type TunnelState string

const (
	// TunnelOff means that there is no tunnel. The traffic of pods takes direct routes.
	TunnelOff TunnelState = ""
	// TunnelStandby means that the tunnel exists and can be tested. The traffic of pods still takes
	// direct routes.
	TunnelStandby TunnelState = "standby"
	// TunnelOn means that the traffic of pods takes the tunnel.
	TunnelOn TunnelState = "on"
)

// Node is another node and its pod CIDR.
type Node struct {
	Name    string       `json:"name"`
	Address netip.Addr   `json:"address"`
	Pods    netip.Prefix `json:"pods"`
}

// Port forwards a host port to a port of a pod.
type Port struct {
	// Protocol is tcp or udp.
	Protocol string `json:"protocol"`
	// Host is the port number on the node, from 1 to 65535.
	Host uint16 `json:"host"`
	// Pod is the port number in the pod, from 1 to 65535.
	Pod uint16 `json:"pod"`
}

// names identifies one agent's kernel objects, so that several agents can share a network
// namespace.
type names struct {
	// bridge is the name of the bridge interface.
	bridge string
	// tunnel is the name of the VXLAN device.
	tunnel string
	// podLinkPrefix is the name prefix for the pods' network interfaces.
	podLinkPrefix string
	// table is the name of the nftables table.
	table string
	// metric is the route metric by which the agent recognizes its own routes.
	metric int
	// mac is the bridge's MAC address. It is set explicitly, because the kernel would otherwise
	// change it when bridge ports are added or removed.
	mac [6]byte
}

func namesOf(id string) names {
	sum := sha256.Sum256([]byte(id))
	text := hex.EncodeToString(sum[:4])
	return names{
		bridge: nft.BridgePrefix + text, tunnel: tunnelName(text), podLinkPrefix: "mu" + text[:5], table: "muster_" + text,
		metric: 1000 + int(binary.BigEndian.Uint16(sum[4:]))%30000,
		mac:    [6]byte{0x0a, 0x77, sum[0], sum[1], sum[2], sum[3]},
	}
}

// tunnelName returns the name of the tunnel that belongs to the bridge with the given suffix. It
// has at most 15 bytes.
func tunnelName(suffix string) string { return fmt.Sprintf("%sv%.7s", nft.BridgePrefix, suffix) }

// link returns the name of a pod's link. It fits the kernel's limit of 15 bytes.
func (n names) link(pod string) string {
	sum := sha256.Sum256([]byte(pod))
	return n.podLinkPrefix + hex.EncodeToString(sum[:4])
}

// alias identifies the pod that a network interface belongs to. It is stored in the kernel, as the
// interface's alias.
type alias struct {
	uid   string
	epoch int64
	ip    netip.Addr
}

func (a alias) String() string { return fmt.Sprintf("muster %s %d %s", a.uid, a.epoch, a.ip) }

func parseAlias(s string) (alias, bool) {
	var a alias
	var ip string
	if n, err := fmt.Sscanf(s, "muster %s %d %s", &a.uid, &a.epoch, &ip); n != 3 || err != nil {
		return alias{}, false
	}
	var err error
	a.ip, err = netip.ParseAddr(ip)
	return a, err == nil && a.String() == s
}

// bridgeAlias identifies the agent and the node that own a bridge. It is stored as the bridge's
// interface alias. An agent whose ID has changed uses the alias to find the node's old bridge.
type bridgeAlias struct{ id, node string }

// bridgeAliasOf returns the alias of an agent's bridge. The node's identifier is hashed to keep the
// alias short.
func bridgeAliasOf(id, node string) bridgeAlias {
	sum := sha256.Sum256([]byte(node))
	return bridgeAlias{id, hex.EncodeToString(sum[:8])}
}

func (m bridgeAlias) String() string { return "muster " + m.id + " " + m.node }

func parseBridgeAlias(s string) (m bridgeAlias, ok bool) {
	_, err := fmt.Sscanf(s, "muster %s %s", &m.id, &m.node)
	return m, err == nil && m.String() == s
}

// link is an observed network interface.
type link struct {
	name, kind, alias string
	// master is the name of the link's bridge, if any.
	master string
	up     bool
	mtu    int
	// vxlan is the zero value for other kinds of links.
	vxlan vxlan
	// unclaimedFor is how long ago the pod that uses this interface lost its IP address. It is 0
	// while the pod has the address.
	unclaimedFor time.Duration
}

type address struct {
	link string
	net  netip.Prefix // the IP address and its prefix length, such as 10.77.1.1/24
}

type route struct {
	net  netip.Prefix
	via  netip.Addr // the gateway, or the zero Addr if the network is directly connected
	link string
	// ours is true if this agent added the route, as shown by its protocol number and metric.
	ours bool
	// mtu is 0 if the link's MTU applies.
	mtu int
}

// span is an inclusive range of addresses.
type span struct{ from, to netip.Addr }

// portMapping forwards a host port to a pod's address and port.
type portMapping struct {
	protocol string
	host     uint16
	to       netip.AddrPort
}

// desired is the state that the kernel should have.
type desired struct {
	names
	bridgeAlias bridgeAlias
	cluster     Cluster
	// self is the node's own address.
	self netip.Addr
	// ports lists the host ports that are forwarded to pods. withheld lists the host ports that
	// pods have requested, but that are not forwarded because they are reserved for a program on
	// the node.
	ports, withheld []portMapping
	// podIPs are the addresses of the node's pods.
	podIPs []netip.Addr
	// attached lists the addresses of the pods on the bridge, sorted.
	attached []netip.Addr
	// blocked lists the destinations that pods must not connect to.
	blocked []spec.MetadataService
	// carrierMTU is the MTU of the link over which the node reaches other nodes, or 0 if it is
	// unknown.
	carrierMTU int
	// separated lists the network cards between which the machine must not route.
	separated []string
}

// observed is the state that was read from the kernel.
type observed struct {
	forwarding bool
	links      []link
	addresses  []address
	// routes lists the IPv4 routes of the main routing table.
	routes []route
	// neighbors lists the entries of the agent's tunnel.
	neighbors []neighbor
	// table is the agent's nftables table. It is nil if the table is missing.
	table *table
	// hasStaleFlows is true if outdated conntrack entries may exist, because the host ports changed
	// or the agent has just started.
	hasStaleFlows bool
}

// stepKind is the kind of a step, as shown in logs.
type stepKind string

const (
	cleanOldAgent  stepKind = "remove earlier agent's network"
	addBridge      stepKind = "add bridge"
	addTunnel      stepKind = "add tunnel"
	setAlias       stepKind = "set alias"
	setMTU         stepKind = "set mtu"
	setUp          stepKind = "set up"
	addAddress     stepKind = "add address"
	removeAddress  stepKind = "remove address"
	forward        stepKind = "forward"
	enslave        stepKind = "add to the bridge"
	deleteLink     stepKind = "delete link"
	setRoute       stepKind = "set route"
	deleteRoute    stepKind = "delete route"
	setNeighbor    stepKind = "set neighbor"
	deleteNeighbor stepKind = "delete neighbor"
	setRules       stepKind = "set rules"
	deleteFlows    stepKind = "delete stale flows"
)

// step is one idempotent change to the kernel.
type step struct {
	do       stepKind
	link     string
	net      netip.Prefix
	via      netip.Addr
	mtu      int
	vxlan    vxlan
	neighbor neighbor
}

func (s step) String() string {
	var b strings.Builder
	b.WriteString(string(s.do))
	if s.net.IsValid() {
		b.WriteString(" " + s.net.String())
	}
	if s.via.IsValid() {
		b.WriteString(" " + s.via.String())
	}
	if s.neighbor.ip.IsValid() {
		b.WriteString(" " + s.neighbor.ip.String())
	}
	if s.mtu != 0 {
		fmt.Fprintf(&b, " %d", s.mtu)
	}
	if s.link != "" {
		b.WriteString(" " + s.link)
	}
	return b.String()
}

// plan returns the steps, in order, that turn the observed state into the desired state. It also
// returns messages about problems that only the user can fix. It returns nothing if the node has no
// pod CIDR.
func plan(w *desired, s *observed) (steps []step, problems []string) {
	own := w.cluster.Own
	if !own.IsValid() {
		return nil, nil
	}
	if steps := planOldAgents(w, s); len(steps) > 0 {
		return steps, nil // reconcile applies these steps, then calls plan again for the rest
	}
	if at, ok := s.overlap(own, w.bridge, w.tunnel); ok {
		if id, ok := strings.CutPrefix(at.link, "muster-"); ok {
			return nil, []string{fmt.Sprintf("pod cidr %s is in use on this machine by another agent, whose bridge is %s: "+
				"if that agent will not return, stop its pods and remove its network "+
				"(ip link delete %s; ip link delete %s; nft delete table ip muster_%s; ip route flush proto 77); "+
				"otherwise give the coordinator another --pod-cidr", own, at.link, at.link, tunnelName(id), id)}
		}
		return nil, []string{fmt.Sprintf("pod cidr %s overlaps %s of %s: give the coordinator another --pod-cidr", own, at.net, at.link)}
	}
	bridge, ok := s.link(w.bridge)
	switch {
	case !ok:
		steps = append(steps, step{do: addBridge, link: w.bridge})
	case bridge.kind != "bridge":
		return nil, []string{fmt.Sprintf("link %s is a %s, but this agent needs the name for its bridge: delete the link", w.bridge, bridge.kind)}
	}
	if bridge.alias != w.bridgeAlias.String() {
		steps = append(steps, step{do: setAlias, link: w.bridge})
	}
	steps = append(steps, planAddress(s, w.bridge, netip.PrefixFrom(gatewayOf(own), own.Bits()))...)
	bridgeMTU, podRoutes := planMTUs(w, s)
	if bridgeMTU != 0 && bridge.mtu != bridgeMTU {
		steps = append(steps, step{do: setMTU, link: w.bridge, mtu: bridgeMTU})
	}
	if !bridge.up {
		steps = append(steps, step{do: setUp, link: w.bridge})
	}
	steps = append(steps, planLinks(w, s)...)
	more, peerRoutes, problems := planPeers(w, s)
	steps = append(steps, more...)
	steps = append(steps, planRoutes(s, slices.Concat(peerRoutes, podRoutes))...)
	steps = append(steps, planRules(w, s)...)
	// Forwarding opens the machine, so it begins only after the kernel has the filters.
	if !s.forwarding && s.hasRules(w) {
		steps = append(steps, step{do: forward})
	}
	return steps, problems
}

// podMTU returns the MTU of new pods, or 0 if it is unknown.
func (w *desired) podMTU() int {
	if w.cluster.Tunnel == TunnelOn {
		return tunnelMTU(w.carrierMTU)
	}
	return w.carrierMTU
}

// planMTUs returns the MTU of the bridge, and the routes that some pods need. A pod keeps the MTU
// with which it has started, so a node can have several after a change of the mode or of its card.
// The bridge gets the largest. It silently drops a packet that is too large for a pod, so each
// smaller pod gets a route with its MTU.
func planMTUs(w *desired, s *observed) (bridgeMTU int, routes []route) {
	bridgeMTU = w.podMTU()
	for _, l := range s.links {
		if pod, ok := parseAlias(l.alias); ok && l.master == w.bridge {
			bridgeMTU = max(bridgeMTU, l.mtu)
			routes = append(routes, route{net: singleIP(pod.ip), link: w.bridge, ours: true, mtu: l.mtu})
		}
	}
	return bridgeMTU, slices.DeleteFunc(routes, func(r route) bool { return r.mtu == bridgeMTU })
}

// planAddress makes want the only address of a link. It adds before it removes, because a link
// without an address loses its routes.
func planAddress(s *observed, link string, want netip.Prefix) (steps []step) {
	if !slices.Contains(s.addresses, address{link, want}) {
		steps = append(steps, step{do: addAddress, link: link, net: want})
	}
	for _, a := range s.addresses {
		if a.link == link && a.net != want {
			steps = append(steps, step{do: removeAddress, link: link, net: a.net})
		}
	}
	return steps
}

// planRules keeps the nftables table up to date, and deletes the conntrack entries that a change
// makes stale.
func planRules(w *desired, s *observed) (steps []step) {
	stale := s.hasStaleFlows
	if want := w.content(); !want.equal(s.table) {
		steps = append(steps, step{do: setRules})
		stale = stale || s.table == nil || !slices.Equal(udpOf(s.table.ports), udpOf(want.ports))
	}
	if stale {
		steps = append(steps, step{do: deleteFlows})
	}
	return steps
}

// planOldAgents returns steps that remove this node's old pod networks. An old network remains if
// the agent restarts with a new data directory. It is removed only when no pods are attached to its
// bridge.
func planOldAgents(w *desired, s *observed) (steps []step) {
	for _, l := range s.links {
		of, ok := parseBridgeAlias(l.alias)
		if !ok || l.kind != "bridge" || of.node != w.bridgeAlias.node || of.id == w.bridgeAlias.id {
			continue
		}
		if !slices.ContainsFunc(s.links, func(port link) bool { return port.master == l.name }) {
			steps = append(steps, step{do: cleanOldAgent, link: l.name})
		}
	}
	return steps
}

// planLinks keeps the pods' links up and attached to the bridge, and deletes the links of pods that
// are gone.
func planLinks(w *desired, s *observed) (steps []step) {
	for _, l := range s.links {
		if _, ok := parseAlias(l.alias); !ok || !strings.HasPrefix(l.name, w.podLinkPrefix) || l.kind != "veth" {
			continue
		}
		if l.unclaimedFor >= staleAfter {
			steps = append(steps, step{do: deleteLink, link: l.name})
			continue
		}
		if l.master != w.bridge {
			steps = append(steps, step{do: enslave, link: l.name})
		}
		if !l.up {
			steps = append(steps, step{do: setUp, link: l.name})
		}
	}
	return steps
}

// planPeers maintains the tunnel, and returns the routes to the pods of other nodes.
func planPeers(w *desired, s *observed) (steps []step, routes []route, problems []string) {
	var peers []Node
	for _, n := range w.cluster.Nodes {
		if n.Address == w.self || s.local(n.Address) {
			continue // that node runs on this machine, so its pods are reachable without a route
		}
		if at, ok := s.overlap(n.Pods); ok {
			problems = append(problems, fmt.Sprintf("pods of node %s are unreachable: their network %s overlaps %s of %s",
				n.Name, n.Pods, at.net, at.link))
			continue
		}
		peers = append(peers, n)
	}
	steps, hasTunnel := planTunnel(w, s, peers)
	if hasTunnel {
		routes = tunnelRoutes(w, peers)
	}
	if w.cluster.Tunnel != TunnelOn {
		direct, behindRouter := directRoutes(w, s, peers)
		routes = append(routes, direct...)
		problems = append(problems, behindRouter...)
	}
	return steps, routes, problems
}

// directRoutes returns a route to the pod CIDR of each peer on a directly connected network. The
// other peers are a problem.
func directRoutes(w *desired, s *observed, peers []Node) (routes []route, problems []string) {
	var behind []string
	for _, n := range peers {
		through, ok := s.routeTo(n.Address, w.bridge)
		switch {
		case !ok: // there is no route to the node, perhaps because the local interface is down; skip the node
		case through.via.IsValid():
			behind = append(behind, fmt.Sprintf("node %s (%s) is behind %s", n.Name, n.Address, through.via))
		default:
			routes = append(routes, route{net: n.Pods, via: n.Address, link: through.link, ours: true})
		}
	}
	if len(behind) == 0 {
		return routes, nil
	}
	const maxListed = 3
	text := strings.Join(behind[:min(maxListed, len(behind))], ", ")
	if more := len(behind) - maxListed; more > 0 {
		text += fmt.Sprintf(", and %d more nodes", more)
	}
	return routes, []string{fmt.Sprintf("%s, not on a network segment of this node (%s): their pods are unreachable "+
		`with direct routes, so give the coordinator the setting "pod-network: vxlan"`, text, w.self)}
}

// planRoutes makes want the agent's only routes. This also restores routes that the kernel dropped
// when an interface went down.
func planRoutes(s *observed, want []route) (steps []step) {
	isWanted := map[netip.Prefix]bool{}
	for _, r := range want {
		isWanted[r.net] = true
	}
	for _, r := range s.routes {
		if r.ours && !isWanted[r.net] {
			steps = append(steps, step{do: deleteRoute, net: r.net, via: r.via, link: r.link})
		}
	}
	for _, r := range without(want, s.routes) {
		steps = append(steps, step{do: setRoute, net: r.net, via: r.via, link: r.link, mtu: r.mtu})
	}
	return steps
}

// gatewayOf returns the node's address in its pod CIDR, which is the first host address.
func gatewayOf(own netip.Prefix) netip.Addr { return own.Addr().Next() }

func (s *observed) link(name string) (link, bool) {
	for _, l := range s.links {
		if l.name == name {
			return l, true
		}
	}
	return link{}, false
}

// local reports whether a is an address of this machine.
func (s *observed) local(a netip.Addr) bool {
	return slices.ContainsFunc(s.addresses, func(at address) bool { return at.net.Addr() == a })
}

// overlap returns a network of this machine that overlaps net. It ignores the network interfaces
// with the given names.
func (s *observed) overlap(net netip.Prefix, except ...string) (address, bool) {
	for _, a := range s.addresses {
		if !slices.Contains(except, a.link) && a.net.Overlaps(net) {
			return address{a.link, a.net.Masked()}, true
		}
	}
	return address{}, false
}

// routeTo returns the most specific route to an address, ignoring this agent's routes and bridge.
func (s *observed) routeTo(to netip.Addr, bridge string) (best route, ok bool) {
	for _, r := range s.routes {
		if !r.ours && r.link != bridge && r.net.Contains(to) && (!ok || r.net.Bits() > best.net.Bits()) {
			best, ok = r, true
		}
	}
	return best, ok
}

// carrierMTU returns the MTU of the link that has the node's address. Behind NAT no link has it, so
// the link on the way to that address counts. The result is 0 if there is none.
func (s *observed) carrierMTU(self netip.Addr) int {
	through, _ := s.routeTo(self, "")
	name := through.link
	for _, a := range s.addresses {
		if a.net.Addr() == self && a.link != loopbackName {
			name = a.link
		}
	}
	l, _ := s.link(name)
	return l.mtu
}

func udpOf(ports []portMapping) []portMapping {
	return slices.DeleteFunc(slices.Clone(ports), func(p portMapping) bool { return p.protocol != "udp" })
}

func comparePorts(a, b portMapping) int {
	return cmp.Or(cmp.Compare(a.protocol, b.protocol), cmp.Compare(a.host, b.host), a.to.Compare(b.to))
}

func singleIP(a netip.Addr) netip.Prefix { return netip.PrefixFrom(a, a.BitLen()) }

// spanOf returns the address range of an IPv4 network. For any other value, it returns an empty
// range.
func spanOf(p netip.Prefix) span {
	if !p.Addr().Is4() {
		return span{}
	}
	last := p.Masked().Addr().As4()
	for bit := p.Bits(); bit < 32; bit++ {
		last[bit/8] |= 0x80 >> (bit % 8)
	}
	return span{p.Masked().Addr(), netip.AddrFrom4(last)}
}

// merge sorts ranges and joins those that overlap or are adjacent.
func merge(spans []span) []span {
	spans = slices.DeleteFunc(spans, func(s span) bool { return !s.from.Is4() })
	slices.SortFunc(spans, func(a, b span) int { return a.from.Compare(b.from) })
	var out []span
	for _, s := range spans {
		if n := len(out); n > 0 && (s.from.Compare(out[n-1].to) <= 0 || s.from == out[n-1].to.Next()) {
			if s.to.Compare(out[n-1].to) > 0 {
				out[n-1].to = s.to
			}
			continue
		}
		out = append(out, s)
	}
	return out
}
