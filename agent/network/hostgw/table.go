package hostgw

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/userdata"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/network/nft"
)

// table describes the content of an nftables table, so that two tables can be compared.
type table struct {
	// tags has a text for each chain and each rule, in order.
	tags []string
	// ranges has the sets of address ranges, by name.
	ranges   map[string][]span
	ports    []portMapping
	attached []netip.Addr
}

// content returns what tableClient.read finds if the table is up to date.
func (w *desired) content() *table {
	return &table{tags: w.tags(), ranges: w.ranges(), ports: w.ports, attached: w.attached}
}

func (w *desired) tags() (tags []string) {
	for _, ch := range w.chains() {
		tags = append(tags, chainTag(ch.Chain))
		for _, r := range ch.rules {
			tags = append(tags, r.tag())
		}
	}
	return tags
}

// hasRules reports whether the kernel has the desired chains and rules. The content of the sets may
// be outdated.
func (s *observed) hasRules(w *desired) bool {
	return s.table != nil && slices.Equal(s.table.tags, w.tags())
}

// equal reports whether both tables have the same content. The other table may be nil.
func (t *table) equal(other *table) bool {
	return other != nil && slices.Equal(t.tags, other.tags) && maps.EqualFunc(t.ranges, other.ranges, slices.Equal) &&
		slices.Equal(t.ports, other.ports) && slices.Equal(t.attached, other.attached)
}

func chainTag(ch *nftables.Chain) string {
	if ch.Hooknum == nil || ch.Priority == nil {
		return ch.Name
	}
	return fmt.Sprintf("%s: type %s hook %d priority %d", ch.Name, ch.Type, *ch.Hooknum, *ch.Priority)
}

// tag returns the rule's comment. The kernel does not return a rule in the form in which it was
// written, so the comment has a checksum.
func (r rule) tag() string {
	return fmt.Sprintf("muster: %s (%s)", r.purpose, nft.Checksum(r.exprs))
}

// tableClient reads and writes the agent's nftables table.
type tableClient struct {
	ns           netns.NsHandle
	conn         *nft.Conn
	transactions nft.Exempt
}

// with calls f with a netlink connection that is reused between calls. If f fails, the connection
// is closed, because unread replies may still be queued.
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

// read returns the content of the named nftables table, or nil if the table is missing.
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
	out := &table{ranges: map[string][]span{}}
	for _, ch := range chains {
		if ch.Table.Name != name {
			continue
		}
		rules, err := c.GetRules(t, ch)
		if err != nil {
			return nil, err
		}
		out.tags = append(out.tags, chainTag(ch))
		for _, r := range rules {
			tag, _ := userdata.GetString(r.UserData, userdata.TypeComment)
			out.tags = append(out.tags, tag)
		}
	}
	// A table of another version may lack sets. google/nftables 0.3.0 reports a missing set only as
	// text, so list them first.
	sets, err := c.GetSets(t)
	if err != nil {
		return nil, err
	}
	for _, set := range sets {
		elements, err := c.GetSetElements(&nftables.Set{Table: t, Name: set.Name})
		if err != nil {
			return nil, err
		}
		switch set.Name {
		case portsMap:
			out.ports = portMappingsOf(elements)
		case attachedSet:
			out.attached = addressesOf(elements)
		default:
			out.ranges[set.Name] = spansOf(elements)
		}
	}
	return out, nil
}

// set atomically replaces the table.
func (r *tableClient) set(w *desired) error {
	return r.with(func(c *nft.Conn) error { return r.writeTable(c, w) })
}

func (r *tableClient) writeTable(c *nft.Conn, w *desired) error {
	t := &nftables.Table{Family: nftables.TableFamilyIPv4, Name: w.table}
	c.AddTable(t) // add the table first, because deleting a missing table would fail
	c.DelTable(t)
	c.AddTable(t)
	var failed error
	// Give each set an explicit ID, because the nftables library's ID counter is not safe for
	// concurrent use.
	var id uint32
	addSet := func(set *nftables.Set, elements []nftables.SetElement) {
		id++
		set.ID = id
		set.Table = t
		failed = errors.Join(failed, c.AddSet(set, nil))
		for part := range slices.Chunk(elements, nft.Chunk) {
			failed = errors.Join(failed, c.SetAddElements(set, part))
		}
	}
	for name, spans := range w.ranges() {
		addSet(&nftables.Set{Name: name, KeyType: nftables.TypeIPAddr, Interval: true}, intervals(spans))
	}
	addSet(&nftables.Set{Name: attachedSet, KeyType: nftables.TypeIPAddr}, addressElements(w.attached...))
	addSet(&nftables.Set{
		Name: portsMap, IsMap: true, Concatenation: true,
		KeyType:  nftables.MustConcatSetType(nftables.TypeInetProto, nftables.TypeInetService),
		DataType: nftables.MustConcatSetType(nftables.TypeIPAddr, nftables.TypeInetService),
	}, portElements(w.ports))
	if failed != nil {
		return failed
	}
	for _, ch := range w.chains() {
		ch.Table = t
		c.AddChain(ch.Chain)
		for _, r := range ch.rules {
			comment := userdata.AppendString(nil, userdata.TypeComment, r.tag())
			c.AddRule(&nftables.Rule{Table: t, Chain: ch.Chain, Exprs: r.exprs, UserData: comment})
		}
	}
	return r.transactions.Flush(c)
}

var protocols = map[string]byte{"tcp": unix.IPPROTO_TCP, "udp": unix.IPPROTO_UDP}

func portElements(ports []portMapping) (out []nftables.SetElement) {
	for _, p := range ports {
		key := binary.BigEndian.AppendUint16([]byte{protocols[p.protocol], 0, 0, 0}, p.host)
		to := binary.BigEndian.AppendUint16(p.to.Addr().AsSlice(), p.to.Port())
		out = append(out, nftables.SetElement{Key: append(key, 0, 0), Val: append(to, 0, 0)})
	}
	return out
}

// portMappingsOf is the inverse of portElements. The result is sorted.
func portMappingsOf(elements []nftables.SetElement) (out []portMapping) {
	for _, e := range elements {
		if len(e.Key) != 8 || len(e.Val) != 8 {
			continue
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
		out = append(out, p)
	}
	slices.SortFunc(out, comparePorts)
	return out
}

// addressesOf is the inverse of addressElements. The result is sorted.
func addressesOf(elements []nftables.SetElement) (out []netip.Addr) {
	for _, e := range elements {
		ip, _ := netip.AddrFromSlice(e.Key)
		out = append(out, ip)
	}
	slices.SortFunc(out, netip.Addr.Compare)
	return out
}

// intervals converts ranges to the elements of an nftables interval set, whose upper bounds are
// exclusive.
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
