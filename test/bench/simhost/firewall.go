package simhost

import (
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// Protocol is the number of an IP protocol.
type Protocol uint8

// The protocols that have ports.
const (
	TCP Protocol = unix.IPPROTO_TCP
	UDP Protocol = unix.IPPROTO_UDP
)

// Rule drops the IP packets that match all its fields. A field with the zero value matches every
// packet.
type Rule struct {
	// From and To are names of hosts. They include the traffic of the hosts' pods.
	From, To string
	Protocol Protocol
	// Port is the destination port. Both ports need a Protocol.
	Port, SourcePort uint16
	// LargerThan is the size of an IPv4 packet in bytes, including the IP header.
	LargerThan uint16
	// Allow exempts the packets from all later rules.
	Allow bool
}

// SetFirewall atomically replaces the rules of the fabric's firewall. The first matching rule
// decides, and a packet that matches none passes. The firewall is stateless, and no host can see
// it. Heal does not change it. Of a mesh, it sees only the encrypted packets.
func (n *Net) SetFirewall(rules ...Rule) error {
	for _, r := range rules {
		hasPort := r.Port != 0 || r.SourcePort != 0
		if hasPort && r.Protocol == 0 {
			return fmt.Errorf("firewall rule %+v: a port needs a protocol", r)
		}
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.firewall = slices.Clone(rules)
	if err := n.syncRules(); err != nil {
		return fmt.Errorf("set the firewall: %w", err)
	}
	return nil
}

// compile returns the nftables expressions of a rule.
func (n *Net) compile(r Rule) []expr.Any {
	exprs := notARP()
	if r.From != "" {
		exprs = append(exprs, port(expr.MetaKeyIIFNAME, n.host(r.From))...)
	}
	if r.To != "" {
		exprs = append(exprs, port(expr.MetaKeyOIFNAME, n.host(r.To))...)
	}
	if r.Protocol != 0 {
		exprs = append(exprs,
			&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1},
			&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{byte(r.Protocol)}})
	}
	if r.SourcePort != 0 {
		exprs = append(exprs, headerField(expr.PayloadBaseTransportHeader, sourcePortOffset, expr.CmpOpEq, r.SourcePort)...)
	}
	if r.Port != 0 {
		exprs = append(exprs, headerField(expr.PayloadBaseTransportHeader, destinationPortOffset, expr.CmpOpEq, r.Port)...)
	}
	if r.LargerThan != 0 {
		exprs = append(exprs, headerField(expr.PayloadBaseNetworkHeader, totalLengthOffset, expr.CmpOpGt, r.LargerThan)...)
	}
	if r.Allow {
		return append(exprs, &expr.Verdict{Kind: expr.VerdictAccept})
	}
	return append(exprs, &expr.Verdict{Kind: expr.VerdictDrop})
}

// Offsets in the headers of TCP and UDP, and of IPv4.
const (
	sourcePortOffset      = 0
	destinationPortOffset = 2
	totalLengthOffset     = 2
)

// headerField returns nftables expressions that compare a 16-bit field of a header with a value.
func headerField(header expr.PayloadBase, offset uint32, op expr.CmpOp, value uint16) []expr.Any {
	return []expr.Any{
		&expr.Payload{DestRegister: 1, Base: header, Offset: offset, Len: 2},
		&expr.Cmp{Op: op, Register: 1, Data: binary.BigEndian.AppendUint16(nil, value)},
	}
}
