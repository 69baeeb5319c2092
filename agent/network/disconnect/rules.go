package disconnect

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"net/netip"
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/network/nft"
)

// These conntrack marks use all 32 bits, so that no mark of another program matches. They differ
// only in the lowest bit.
const (
	// deadMark means that the connection's next packet gets a reset.
	deadMark uint32 = 0x6d75dea0
	// resetMark means that a packet has got that reset.
	resetMark = deadMark | 1
)

const reg = nft.Register

type rule = []expr.Any

func tableOf(cluster string) *nftables.Table {
	return &nftables.Table{Family: nftables.TableFamilyIPv4, Name: fmt.Sprintf("muster_dead_%08x", crc32.ChecksumIEEE([]byte(cluster)))}
}

// resetMarked returns the rule that answers the clients of marked connections. Prompts and resets
// pass.
func resetMarked() rule {
	encode := binaryutil.NativeEndian.PutUint32
	marked := rule{
		&expr.Ct{Key: expr.CtKeyMARK, Register: reg},
		nft.Mask(encode(^uint32(1)), encode(0)),
		&expr.Cmp{Register: reg, Data: encode(deadMark)},
	}
	fromClient := rule{&expr.Ct{Key: expr.CtKeyDIRECTION, Register: reg}, &expr.Cmp{Register: reg, Data: []byte{0}}}
	return slices.Concat(marked, fromClient, nft.TCPFlags(nft.FlagRST, 0), rule{
		&expr.Immediate{Register: reg, Data: encode(resetMark)},
		&expr.Ct{Key: expr.CtKeyMARK, Register: reg, SourceRegister: true},
		&expr.Reject{Type: unix.NFT_REJECT_TCP_RST},
	})
}

// opens matches a new connection whose key is in the set.
func opens(set *nftables.Set, key ...expr.Any) rule {
	isInSet := rule{&expr.Lookup{SourceRegister: reg, SetName: set.Name, SetID: set.ID}}
	return slices.Concat(nft.TCPFlags(nft.FlagSYN|nft.FlagACK, nft.FlagSYN), key, isInSet)
}

// writeRules atomically replaces the table. The kernel ends each refusal at its time, even if the
// agent is gone.
func writeRules(cluster string, exempt *nft.Exempt, refused map[netip.AddrPort]time.Time) error {
	conn, err := nft.Dial(netns.None())
	if err != nil {
		return err
	}
	defer func() { _ = conn.CloseLasting() }()
	table := tableOf(cluster)
	conn.DelTable(conn.AddTable(table)) // add it first: deleting a missing table fails
	conn.AddTable(table)

	withPort := nftables.MustConcatSetType(nftables.TypeIPAddr, nftables.TypeInetService)
	addresses := &nftables.Set{Table: table, ID: 1, Name: "addresses", KeyType: nftables.TypeIPAddr, HasTimeout: true}
	ports := &nftables.Set{Table: table, ID: 2, Name: "ports", KeyType: withPort, HasTimeout: true}
	elements := map[*nftables.Set][]nftables.SetElement{}
	for address, until := range refused {
		set, key := addresses, address.Addr().AsSlice()
		if address.Port() != 0 {
			set, key = ports, append(binary.BigEndian.AppendUint16(key, address.Port()), 0, 0)
		}
		// The kernel rounds a timeout down to its clock ticks, and takes 0 to mean forever.
		const longestTick = 10 * time.Millisecond
		if left := time.Until(until); left >= longestTick {
			elements[set] = append(elements[set], nftables.SetElement{Key: key, Timeout: left})
		}
	}
	for _, set := range []*nftables.Set{addresses, ports} {
		err = errors.Join(err, conn.AddSet(set, nil))
		for part := range slices.Chunk(elements[set], nft.Chunk) {
			err = errors.Join(err, conn.SetAddElements(set, part))
		}
	}
	if err != nil {
		return err
	}

	addChain := func(name string, hook *nftables.ChainHook, priority nftables.ChainPriority, rules ...rule) {
		chain := conn.AddChain(&nftables.Chain{Table: table, Name: name, Type: nftables.ChainTypeFilter, Hooknum: hook, Priority: &priority})
		for _, r := range rules {
			conn.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: r})
		}
	}
	// The route to a deleted node is gone, so the reset must come before NAT and routing. The
	// refusal needs the address after NAT.
	afterConntrack := *nftables.ChainPriorityConntrack + 1
	addChain("reset_prerouting", nftables.ChainHookPrerouting, afterConntrack, resetMarked())
	addChain("reset_output", nftables.ChainHookOutput, afterConntrack, resetMarked())
	destination := nft.Address(nft.Destination, reg)
	var resets, icmpErrors []rule
	for _, match := range []rule{opens(addresses, destination), opens(ports, destination, nft.Port(reg+1))} {
		resets = append(resets, slices.Concat(match, rule{&expr.Reject{Type: unix.NFT_REJECT_TCP_RST}}))
		// With br_netfilter, a reset to a pod skips NAT. The client of a Service would ignore it,
		// so that client gets an ICMP error.
		icmpErrors = append(icmpErrors, slices.Concat(match, nft.Translated, rule{nft.RejectWithICMP}))
	}
	addChain("refuse_forward", nftables.ChainHookForward, *nftables.ChainPriorityFilter, slices.Concat(icmpErrors, resets)...)
	addChain("refuse_output", nftables.ChainHookOutput, *nftables.ChainPriorityFilter, resets...)
	return exempt.Flush(conn)
}

// Clean removes a cluster's table, if it exists.
func Clean(cluster string) error {
	conn := &nftables.Conn{}
	table, err := conn.ListTableOfFamily(tableOf(cluster).Name, nftables.TableFamilyIPv4)
	if err != nil {
		return nil //nolint:nilerr // the table is missing, or the kernel has no nftables
	}
	conn.DelTable(table)
	return conn.Flush()
}
