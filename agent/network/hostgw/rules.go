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

// tableClient reads and writes one table of nftables.
type tableClient struct {
	ns   netns.NsHandle
	conn *nft.Conn
}

// with calls f with the lasting connection. It closes the connection after an error, since replies may still be queued.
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

// read reads the table; nil when there is none, or when it is not of our making.
func (r *tableClient) read(name string) (t *table, err error) {
	err = r.with(func(c *nft.Conn) error {
		t, err = readTable(c, name)
		return err
	})
	if errors.Is(err, unix.ENOENT) {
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
	return out, nil
}

// chainsOf are the chains of the table, in the order of tags.
func chainsOf(t *nftables.Table) []*nftables.Chain {
	chain := func(name string, hook *nftables.ChainHook, priority *nftables.ChainPriority) *nftables.Chain {
		return &nftables.Chain{Table: t, Name: name, Type: nftables.ChainTypeNAT, Hooknum: hook, Priority: priority}
	}
	return []*nftables.Chain{
		chain("prerouting", nftables.ChainHookPrerouting, nftables.ChainPriorityNATDest),
		chain("output", nftables.ChainHookOutput, nftables.ChainPriorityNATDest),
		chain("postrouting", nftables.ChainHookPostrouting, nftables.ChainPriorityNATSource),
	}
}

// set puts the table in place of what is there, in one transaction: no packet sees half of it.
func (r *tableClient) set(name string, want *rules) error {
	return r.with(func(c *nft.Conn) error { return writeTable(c, name, want) })
}

func writeTable(c *nft.Conn, name string, want *rules) error {
	t := &nftables.Table{Family: nftables.TableFamilyIPv4, Name: name}
	c.AddTable(t) // so that there is one to delete
	c.DelTable(t)
	c.AddTable(t)
	// Numbers of the transaction's own: those the library would give come from a counter that knows no other goroutine.
	within := &nftables.Set{Table: t, ID: 1, Name: insideSet, KeyType: nftables.TypeIPAddr, Interval: true}
	ports := &nftables.Set{
		Table: t, ID: 2, Name: portsMap, IsMap: true, Concatenation: true,
		KeyType:  nftables.MustConcatSetType(nftables.TypeInetProto, nftables.TypeInetService),
		DataType: nftables.MustConcatSetType(nftables.TypeIPAddr, nftables.TypeInetService),
	}
	for _, s := range []struct {
		set      *nftables.Set
		elements []nftables.SetElement
	}{{within, intervals(want.inside)}, {ports, portElements(want.ports)}} {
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
	own := want.own
	add := func(tag int, chain *nftables.Chain, parts ...[]expr.Any) {
		c.AddRule(&nftables.Rule{
			Table: t, Chain: chain, Exprs: slices.Concat(parts...), UserData: userdata.AppendString(nil, userdata.TypeComment, tags[tag]),
		})
	}
	// fib daddr type local dnat to meta l4proto . th dport map @ports
	dnat := append([]expr.Any{&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: nft.Register}, nft.Port(nft.Register + 1)}, nft.DNAT(portsMap)...)
	add(0, chains[0], nft.ToThisNode, dnat)
	// The node's own programs reach the ports too, but not through 127.0.0.0/8, whose source could not be answered.
	add(1, chains[1], nft.ToThisNode, nft.InNet(nft.Destination, netip.MustParsePrefix("127.0.0.0/8"), expr.CmpOpNeq), dnat)
	// A pod that comes back to its own node's pods through a port must be answered through the node.
	add(2, chains[2], nft.Translated, nft.InNet(nft.Source, own, expr.CmpOpEq), nft.InNet(nft.Destination, own, expr.CmpOpEq), masquerade)
	// ip saddr OWN ip daddr != @inside masquerade
	add(3, chains[2], nft.InNet(nft.Source, own, expr.CmpOpEq), []expr.Any{
		nft.Address(nft.Destination, nft.Register),
		&expr.Lookup{SourceRegister: nft.Register, SetName: within.Name, SetID: within.ID, Invert: true},
	}, masquerade)
	return c.Flush()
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

// intervals are the elements of a set of ranges: each begins at one and ends before the other.
func intervals(spans []span) (out []nftables.SetElement) {
	for _, s := range spans {
		out = append(out, nftables.SetElement{Key: s.from.AsSlice()})
		if end := s.to.Next(); end.IsValid() {
			out = append(out, nftables.SetElement{Key: end.AsSlice(), IntervalEnd: true})
		}
	}
	return out
}

// spansOf is the inverse of intervals, in whatever order the elements come.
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
	return r.with(func(c *nft.Conn) error {
		c.DelTable(c.AddTable(&nftables.Table{Family: nftables.TableFamilyIPv4, Name: name})) // deleting a missing table would fail
		return c.Flush()
	})
}
