package proxy

import (
	"bytes"
	"errors"
	"fmt"
	"hash/crc32"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/userdata"
	rawnetlink "github.com/mdlayher/netlink"
	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/network/nft"
	"github.com/musterhq/muster/internal/sys/localaddr"
	"github.com/musterhq/muster/internal/sys/netdump"
)

const loopbackIndex = 1

// owner is a hash that identifies a cluster. It is part of the name of the cluster's nftables
// table. It is also used as the metric of the route to the cluster's service CIDR.
type owner int

func ownerOf(cluster string) owner { return owner(crc32.ChecksumIEEE([]byte(cluster)) >> 1) }

func (o owner) table() *nftables.Table {
	return &nftables.Table{Family: nftables.TableFamilyIPv4, Name: fmt.Sprintf("muster_services_%08x", int(o))}
}

// socket returns the address of an abstract Unix socket that shows that this cluster is running.
// One of the cluster's agents binds the socket. Other clusters on the same machine check it.
func (o owner) socket() *net.UnixAddr {
	return &net.UnixAddr{Net: "unixgram", Name: "@" + o.table().Name}
}

func (o owner) alive() bool {
	c, err := net.DialUnix("unixgram", nil, o.socket())
	return err == nil && c.Close() == nil
}

// kernel reads and writes a cluster's nftables table and its route to the service CIDR. Close it
// after an error.
type kernel struct {
	owner owner
	table *nftables.Table
	sets  map[string]*nftables.Set
	conn  *nft.Conn
	tx    *nftables.Conn // collects the next transaction
	ip    *netlink.Handle
	// generation is the expected value of the nftables transaction counter, as read by
	// Config.Exempt.Generation. Any other value means that another process has changed nftables.
	generation uint32
}

func openKernel(netNS string, o owner) (_ *kernel, err error) {
	// Use no namespace handle by default. Entering a namespace needs CAP_SYS_ADMIN, even if the
	// process is already in that namespace.
	ns := netns.None()
	if netNS != "" {
		if ns, err = netns.GetFromPath(netNS); err != nil {
			return nil, err
		}
		defer ns.Close()
	}
	k := &kernel{owner: o, table: o.table(), sets: setsOf(o.table())}
	if k.ip, err = netlink.NewHandleAt(ns, unix.NETLINK_ROUTE, unix.NETLINK_NETFILTER); err != nil {
		return nil, err
	}
	if k.conn, err = nft.Dial(ns); err != nil {
		k.ip.Close()
		return nil, err
	}
	k.tx = k.conn.Writer()
	return k, nil
}

func (k *kernel) close() {
	if k != nil {
		_ = k.conn.CloseLasting()
		k.ip.Close()
	}
}

// comment returns an nftables comment with a checksum of r. It lets an agent detect rules that were
// written by another muster version or for another service CIDR.
func comment(r rule) []byte {
	return userdata.AppendString(nil, userdata.TypeComment, nft.Checksum(r))
}

// hasRules reports whether the kernel's chains contain exactly the expected rules.
func (k *kernel) hasRules(chains []chain) (bool, error) {
	for _, c := range chains {
		rules, err := k.conn.RawRules(k.table.Name, c.name)
		if !slices.EqualFunc(rules, c.rules, func(has rawnetlink.Message, r rule) bool { return bytes.Contains(has.Data, comment(r)) }) {
			return false, err
		}
	}
	return true, nil
}

// subtract reads the named nftables sets from the kernel, and subtracts 1 from d's count of each
// element that it finds. If d contained the desired elements before, it afterwards contains the
// changes that the kernel needs.
func (k *kernel) subtract(d delta, sets ...string) error {
	seen := map[element]bool{} // the kernel can return an element twice while it resizes a set
	for _, name := range sets {
		elements, err := k.conn.GetSetElements(k.sets[name])
		if err != nil {
			return fmt.Errorf("list %s: %w", name, err)
		}
		for _, has := range elements {
			e := element{name, string(has.Key), string(has.Val)}
			if name == timeoutsMap {
				e.value = chainOfVerdict(has.Val)
			}
			seen[e] = true
		}
	}
	for e := range seen {
		d[e]--
	}
	return nil
}

// chainOfVerdict returns the name of the chain that an encoded nftables jump leads to. The name
// follows the verdict code and an attribute header, which take 12 bytes.
func chainOfVerdict(data []byte) string {
	return strings.TrimRight(string(data[min(12, len(data)):]), "\x00")
}

// queueDelete adds the deletion of a table to the transaction. The deletion succeeds even if the
// table does not exist.
func (k *kernel) queueDelete(t *nftables.Table) { k.tx.DelTable(k.tx.AddTable(t)) }

// queueChain adds a chain to the transaction, or replaces its rules.
func (k *kernel) queueChain(c chain) {
	ch := &nftables.Chain{Table: k.table, Name: c.name}
	if c.hook != nil {
		ch.Type = nftables.ChainTypeNAT
		ch.Hooknum = c.hook
		ch.Priority = nftables.ChainPriorityNATDest
		if c.hook == nftables.ChainHookPostrouting || c.hook == nftables.ChainHookInput {
			ch.Priority = nftables.ChainPriorityNATSource
		}
		// Only the first matching NAT rule applies, so the order relative to the chains of the pod
		// network matters.
		if c.name == masqueradeChain {
			ch.Priority = new(*ch.Priority + 1)
		} else {
			ch.Priority = new(*ch.Priority - 1)
		}
	}
	k.tx.FlushChain(k.tx.AddChain(ch))
	for _, r := range c.rules {
		k.tx.AddRule(&nftables.Rule{Table: k.table, Chain: ch, Exprs: r, UserData: comment(r)})
	}
}

// replace writes a new table in one transaction.
func (k *kernel) replace(chains []chain, elements delta) error {
	k.queueDelete(k.table)
	k.tx.AddTable(k.table)
	for _, s := range k.sets {
		if err := k.tx.AddSet(s, nil); err != nil {
			return err
		}
	}
	for _, c := range chains {
		k.queueChain(c)
	}
	return k.commit(elements)
}

// commit adds and deletes the set elements in d in one transaction. The whole transaction fails if
// it tries to delete an element that does not exist.
func (k *kernel) commit(d delta) (err error) {
	deleted := map[string][]nftables.SetElement{}
	added := map[string][]nftables.SetElement{}
	queued := map[string]bool{}
	for e, n := range d {
		out := nftables.SetElement{Key: []byte(e.key)}
		if n < 0 {
			deleted[e.set] = append(deleted[e.set], out)
		}
		if n <= 0 {
			continue
		}
		out.Val = []byte(e.value)
		if e.set == timeoutsMap {
			out.VerdictData = &expr.Verdict{Kind: expr.VerdictJump, Chain: e.value}
			var seconds time.Duration
			if _, err := fmt.Sscanf(e.value, rememberChain, &seconds); err == nil && !queued[e.value] {
				k.queueChain(chain{name: e.value, rules: remember(seconds * time.Second)})
				queued[e.value] = true
			}
		}
		added[e.set] = append(added[e.set], out)
	}
	for name, set := range k.sets {
		for part := range slices.Chunk(deleted[name], nft.Chunk) {
			err = errors.Join(err, k.tx.SetDeleteElements(set, part))
		}
		for part := range slices.Chunk(added[name], nft.Chunk) {
			err = errors.Join(err, k.tx.SetAddElements(set, part))
		}
	}
	if len(deleted[timeoutsMap]) > 0 {
		err = errors.Join(err, k.queueDeleteUnusedChains(d))
	}
	if err != nil || len(deleted)+len(added) == 0 {
		return err
	}
	k.generation++
	return k.tx.Flush()
}

// queueDeleteUnusedChains finds the session affinity chains that are unused after the change d,
// because no element of timeoutsMap jumps to them. It adds the deletion of these chains to the
// transaction.
func (k *kernel) queueDeleteUnusedChains(d delta) error {
	present := delta{}
	jumps := map[string]int{}
	err := k.subtract(present, timeoutsMap)
	for e := range present {
		jumps[e.value]++
	}
	for e, n := range d {
		if e.set == timeoutsMap {
			jumps[e.value] += n
		}
	}
	for name, n := range jumps {
		if n == 0 {
			k.tx.DelChain(&nftables.Chain{Table: k.table, Name: name})
		}
	}
	return err
}

// claim checks that this cluster can use cidr. It fails if the machine or another running cluster
// uses addresses in that range.
// If a stopped cluster used the range, claim removes that cluster's route and table.
func (k *kernel) claim(cidr netip.Prefix) error {
	routes, err := netdump.Complete(func() ([]netlink.Route, error) { return k.ip.RouteList(nil, netlink.FAMILY_V4) })
	for _, r := range routes {
		to, _ := netip.ParsePrefix(r.Dst.String())
		switch other, ours := owner(r.Priority), r.Protocol == localaddr.ServiceRouteProtocol; {
		case ours && other == k.owner:
			if to != cidr {
				err = errors.Join(err, k.ip.RouteDel(&r))
			}
		case !to.Overlaps(cidr):
		case ours && !other.alive():
			err = errors.Join(err, k.remove(other))
		case to.Bits() >= cidr.Bits() || r.Protocol == unix.RTPROT_KERNEL || ours:
			return fmt.Errorf("the service CIDR %s overlaps this machine's route to %s: give the coordinator another --service-cidr", cidr, to)
		}
	}
	return err
}

// route adds a route to cidr, so that local programs can reach Services even without a default
// route. The route is needed because the kernel selects a route and a source address before it
// applies NAT rules.
func (k *kernel) route(cidr netip.Prefix, source netip.Addr) error {
	r := &netlink.Route{
		Dst: &net.IPNet{IP: cidr.Addr().AsSlice(), Mask: net.CIDRMask(cidr.Bits(), 32)}, Src: source.AsSlice(),
		LinkIndex: loopbackIndex, Scope: netlink.SCOPE_LINK, Protocol: localaddr.ServiceRouteProtocol, Priority: int(k.owner),
	}
	// If the node is behind NAT, no local interface has the node's address, and the route must have
	// no source. The kernel refuses such a source, unless a local route exists for it.
	if !localaddr.HasHairpin(source) && k.ip.RouteReplace(r) == nil {
		return nil
	}
	r.Src = nil
	return k.ip.RouteReplace(r)
}

// remove deletes a cluster's table and route, if they exist.
func (k *kernel) remove(o owner) error {
	if _, err := k.conn.ListTableOfFamily(o.table().Name, nftables.TableFamilyIPv4); err == nil {
		k.queueDelete(o.table())
	}
	routes, err := netdump.Complete(func() ([]netlink.Route, error) { return k.ip.RouteList(nil, netlink.FAMILY_V4) })
	for _, r := range routes {
		if r.Protocol == localaddr.ServiceRouteProtocol && owner(r.Priority) == o {
			err = errors.Join(err, k.ip.RouteDel(&r))
		}
	}
	return errors.Join(err, k.tx.Flush())
}
