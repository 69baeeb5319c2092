package hostgw

import (
	"bytes"
	"encoding/binary"
	"errors"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/userdata"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/network/nft"
)

const insideSet, portsMap = "inside", "ports"

// tableClient reads and writes the agent's nftables table.
type tableClient struct {
	ns           netns.NsHandle
	conn         *nft.Conn
	transactions nft.Exempt
}

// with calls f with a netlink connection that is reused between calls. If f fails, the connection is closed, because unread
// replies may still be queued.
func (r *tableClient) with(f func(*nft.Conn) error) (err error) {
	if r.conn == nil {
		if r.conn, err = nft.Dial(r.ns); err != nil {
			return err
		}
	}
	if err = f(r.conn); err != nil {
		r.close()
	}
	return err
}

func (r *tableClient) close() {
	if r.conn != nil {
		_ = r.conn.CloseLasting()
		r.conn = nil
	}
}

// read returns the content of the named nftables table, or nil if the table is missing or has the wrong chains.
func (r *tableClient) read(name string) (t *table, err error) {
	err = r.with(func(c *nft.Conn) error {
		t, err = readTable(c, name)
		return err
	})
	if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.EOPNOTSUPP) { // EOPNOTSUPP: the kernel has no nftables for IPv4
		return nil, nil
	}
	return t, err
}

func readTable(c *nft.Conn, name string) (*table, error) {
	t, err := c.ListTableOfFamily(name, nftables.TableFamilyIPv4)
	if err != nil {
		return nil, err
	}
	chains, err := c.ListChainsOfTableFamily(nftables.TableFamilyIPv4)
	if err != nil {
		return nil, err
	}
	out := &table{}
	ours := 0
	for _, want := range chainsOf(t) {
		for _, ch := range chains {
			if ch.Table.Name == name && ch.Name == want.Name && ch.Type == want.Type && ch.Hooknum != nil && *ch.Hooknum == *want.Hooknum &&
				ch.Priority != nil && *ch.Priority == *want.Priority {
				ours++
			}
		}
		rules, err := c.GetRules(t, want)
		if err != nil {
			return nil, err
		}
		for _, rule := range rules {
			tag, _ := userdata.GetString(rule.UserData, userdata.TypeComment)
			out.tags = append(out.tags, tag)
		}
	}
	if ours != len(chainsOf(t)) {
		return nil, nil
	}
	elements, err := c.GetSetElements(&nftables.Set{Table: t, Name: insideSet})
	if err != nil {
		return nil, err
	}
	out.inside = spansOf(elements)
	if elements, err = c.GetSetElements(&nftables.Set{Table: t, Name: portsMap}); err != nil {
		return nil, err
	}
	for _, e := range elements {
		if p, ok := portMappingOf(e); ok {
			out.ports = append(out.ports, p)
		}
	}
	slices.SortFunc(out.ports, comparePorts)
	if elements, err = c.GetSetElements(&nftables.Set{Table: t, Name: attachedSet}); err != nil {
		return nil, err
	}
	for _, e := range elements {
		ip, _ := netip.AddrFromSlice(e.Key)
		out.attached = append(out.attached, ip)
	}
	slices.SortFunc(out.attached, netip.Addr.Compare)
	return out, nil
}

// chainsOf returns the table's chains. Their order must match the order in [rules.tags].
func chainsOf(t *nftables.Table) []*nftables.Chain {
	chain := func(name string, hook *nftables.ChainHook, priority *nftables.ChainPriority) *nftables.Chain {
		return &nftables.Chain{Table: t, Name: name, Type: nftables.ChainTypeNAT, Hooknum: hook, Priority: priority}
	}
	return []*nftables.Chain{
		chain("prerouting", nftables.ChainHookPrerouting, nftables.ChainPriorityNATDest),
		chain("output", nftables.ChainHookOutput, nftables.ChainPriorityNATDest),
		chain("postrouting", nftables.ChainHookPostrouting, nftables.ChainPriorityNATSource),
		{Table: t, Name: "forward", Type: nftables.ChainTypeFilter, Hooknum: nftables.ChainHookForward, Priority: nftables.ChainPriorityFilter},
		{Table: t, Name: "local", Type: nftables.ChainTypeFilter, Hooknum: nftables.ChainHookOutput, Priority: nftables.ChainPriorityFilter},
	}
}

// set atomically replaces the table.
func (r *tableClient) set(name string, want *rules) error {
	return r.with(func(c *nft.Conn) error { return r.writeTable(c, name, want) })
}

func (r *tableClient) writeTable(c *nft.Conn, name string, want *rules) error {
	t := &nftables.Table{Family: nftables.TableFamilyIPv4, Name: name}
	c.AddTable(t) // add the table first, because deleting a missing table would fail
	c.DelTable(t)
	c.AddTable(t)
	// Give each set an explicit ID, because the nftables library's ID counter is not safe for concurrent use.
	within := &nftables.Set{Table: t, ID: 1, Name: insideSet, KeyType: nftables.TypeIPAddr, Interval: true}
	ports := &nftables.Set{
		Table: t, ID: 2, Name: portsMap, IsMap: true, Concatenation: true,
		KeyType:  nftables.MustConcatSetType(nftables.TypeInetProto, nftables.TypeInetService),
		DataType: nftables.MustConcatSetType(nftables.TypeIPAddr, nftables.TypeInetService),
	}
	attached := &nftables.Set{Table: t, ID: 3, Name: attachedSet, KeyType: nftables.TypeIPAddr}
	for _, s := range []struct {
		set      *nftables.Set
		elements []nftables.SetElement
	}{{within, intervals(want.inside)}, {ports, portElements(want.ports)}, {attached, addressElements(want.attached...)}} {
		if err := c.AddSet(s.set, nil); err != nil {
			return err
		}
		for part := range slices.Chunk(s.elements, nft.Chunk) {
			if err := c.SetAddElements(s.set, part); err != nil {
				return err
			}
		}
	}
	chains := chainsOf(t)
	for _, ch := range chains {
		c.AddChain(ch)
	}
	tags := want.tags()
	own := want.podCIDR
	add := func(chain *nftables.Chain, parts ...[]expr.Any) {
		c.AddRule(&nftables.Rule{
			Table: t, Chain: chain, Exprs: slices.Concat(parts...), UserData: userdata.AppendString(nil, userdata.TypeComment, tags[0]),
		})
		tags = tags[1:]
	}
	for _, m := range want.blocked {
		add(chains[0], onLink(expr.MetaKeyIIFNAME, want.bridge), nft.InNet(nft.Destination, m.Addresses, expr.CmpOpEq),
			[]expr.Any{nft.Port(nft.Register), &expr.Cmp{Register: nft.Register, Data: binary.BigEndian.AppendUint16(nil, m.Port)}}, reset)
	}
	// Forward host ports to pods. In nft syntax: fib daddr type local dnat to meta l4proto . th dport map @ports
	dnat := append([]expr.Any{&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: nft.Register}, nft.Port(nft.Register + 1)}, nft.DNAT(portsMap)...)
	add(chains[0], nft.ToThisNode, dnat)
	// leaving matches pod traffic whose destination is not a node and is not in any node's pod CIDR. In nft syntax:
	//
	//	ip saddr POD_CIDR ip daddr != @inside
	leaving := append(nft.InNet(nft.Source, own, expr.CmpOpEq), nft.Address(nft.Destination, nft.Register),
		&expr.Lookup{SourceRegister: nft.Register, SetName: within.Name, SetID: within.ID, Invert: true})
	// Refuse pod traffic if its destination is in the cluster CIDR but belongs to no known node. Do this before routing, which
	// fails if there is no default route.
	//
	// Connections to Services skip this NAT chain. So this rule never refuses them, even if the Service's
	// pod is on a node that this agent does not know yet.
	toNoNode := slices.Concat(onLink(expr.MetaKeyIIFNAME, want.bridge), leaving,
		nft.InNet(nft.Destination, want.clusterCIDR, expr.CmpOpEq), toUnicast)
	add(chains[0], toNoNode, reset)
	add(chains[0], toNoNode, reject)
	// Forward host ports for programs on the node too. Exclude destinations in 127.0.0.0/8: such a connection has a loopback address as
	// its source, and a pod cannot reply to that address.
	add(chains[1], nft.ToThisNode, nft.InNet(nft.Destination, netip.MustParsePrefix("127.0.0.0/8"), expr.CmpOpNeq), dnat)
	// Masquerade connections from a pod to a host port of its own node, so that the replies also pass through NAT.
	add(chains[2], nft.Translated, nft.InNet(nft.Source, own, expr.CmpOpEq), nft.InNet(nft.Destination, own, expr.CmpOpEq), masquerade)
	// Masquerade pod traffic that leaves the cluster.
	add(chains[2], leaving, nft.InNet(nft.Destination, want.clusterCIDR, expr.CmpOpNeq), masquerade)
	toNoPod := toUnattached(want, attached)
	add(chains[3], toNoPod, reset)
	add(chains[3], toNoPod, reject)
	add(chains[4], toNoPod, reset)
	add(chains[4], toNoPod, reject)
	add(chains[4], dropRedirects(own))
	return r.transactions.Flush(c)
}

var masquerade = []expr.Any{&expr.Masq{}}

var protocols = map[string]byte{"tcp": unix.IPPROTO_TCP, "udp": unix.IPPROTO_UDP}

func portElements(ports []portMapping) (out []nftables.SetElement) {
	for _, p := range ports {
		key := binary.BigEndian.AppendUint16([]byte{protocols[p.protocol], 0, 0, 0}, p.host)
		to := binary.BigEndian.AppendUint16(p.to.Addr().AsSlice(), p.to.Port())
		out = append(out, nftables.SetElement{Key: append(key, 0, 0), Val: append(to, 0, 0)})
	}
	return out
}

// portMappingOf is the inverse of portElements.
func portMappingOf(e nftables.SetElement) (portMapping, bool) {
	if len(e.Key) != 8 || len(e.Val) != 8 {
		return portMapping{}, false
	}
	p := portMapping{
		host: binary.BigEndian.Uint16(e.Key[4:]),
		to:   netip.AddrPortFrom(netip.AddrFrom4([4]byte(e.Val)), binary.BigEndian.Uint16(e.Val[4:])),
	}
	for name, number := range protocols {
		if number == e.Key[0] {
			p.protocol = name
		}
	}
	return p, true
}

// intervals converts ranges to the elements of an nftables interval set, whose upper bounds are exclusive.
func intervals(spans []span) (out []nftables.SetElement) {
	for _, s := range spans {
		out = append(out, nftables.SetElement{Key: s.from.AsSlice()})
		if end := s.to.Next(); end.IsValid() {
			out = append(out, nftables.SetElement{Key: end.AsSlice(), IntervalEnd: true})
		}
	}
	return out
}

// spansOf is the inverse of intervals. The elements may be in any order.
func spansOf(elements []nftables.SetElement) (out []span) {
	slices.SortFunc(elements, func(a, b nftables.SetElement) int { return bytes.Compare(a.Key, b.Key) })
	for _, e := range elements {
		at, ok := netip.AddrFromSlice(e.Key)
		switch {
		case !ok:
		case !e.IntervalEnd:
			out = append(out, span{at, netip.AddrFrom4([4]byte{255, 255, 255, 255})})
		case len(out) > 0:
			out[len(out)-1].to = at.Prev()
		}
	}
	return out
}

// remove deletes the table, if there is one.
func (r *tableClient) remove(name string) error {
	err := r.with(func(c *nft.Conn) error {
		c.DelTable(c.AddTable(&nftables.Table{Family: nftables.TableFamilyIPv4, Name: name})) // add it first: deleting a missing table fails
		return c.Flush()
	})
	if errors.Is(err, unix.EOPNOTSUPP) { // the kernel has no nftables for IPv4, so the table cannot exist
		return nil
	}
	return err
}
