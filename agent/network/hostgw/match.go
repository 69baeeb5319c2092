package hostgw

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink/nl"

	"github.com/musterhq/muster/agent/network/nft"
)

// This file has the parts from which the rules are made. "from" is about a packet's source, and "to" is about its destination.

var masquerade = []expr.Any{&expr.Masq{}}

func fromNet(p netip.Prefix) []expr.Any { return nft.InNet(nft.Source, p, expr.CmpOpEq) }
func toNet(p netip.Prefix) []expr.Any   { return nft.InNet(nft.Destination, p, expr.CmpOpEq) }
func toSet(name string) []expr.Any      { return inSet(nft.Destination, name) }
func fromLink(name string) []expr.Any   { return meta(expr.MetaKeyIIFNAME, nl.ZeroTerminated(name)) }
func toLink(name string) []expr.Any     { return meta(expr.MetaKeyOIFNAME, nl.ZeroTerminated(name)) }
func isProtocol(number byte) []expr.Any { return meta(expr.MetaKeyL4PROTO, []byte{number}) }

func toPort(port uint16) []expr.Any {
	return []expr.Any{nft.Port(nft.Register), &expr.Cmp{Register: nft.Register, Data: binary.BigEndian.AppendUint16(nil, port)}}
}

func inSet(offset uint32, name string) []expr.Any {
	return []expr.Any{nft.Address(offset, nft.Register), &expr.Lookup{SourceRegister: nft.Register, SetName: name}}
}

// meta matches a packet if its property begins with the given bytes.
func meta(key expr.MetaKey, value []byte) []expr.Any {
	return []expr.Any{&expr.Meta{Key: key, Register: nft.Register}, &expr.Cmp{Register: nft.Register, Data: value}}
}

// not inverts a match that ends with its only lookup or test for equality.
func not(match []expr.Any) []expr.Any {
	inverted := slices.Clone(match)
	end := len(match) - 1
	switch test := match[end].(type) {
	case *expr.Lookup:
		inverted[end] = &expr.Lookup{SourceRegister: test.SourceRegister, SetName: test.SetName, Invert: !test.Invert}
	case *expr.Cmp:
		opposite := expr.CmpOpEq
		if test.Op == expr.CmpOpEq {
			opposite = expr.CmpOpNeq
		}
		inverted[end] = &expr.Cmp{Op: opposite, Register: test.Register, Data: test.Data}
	}
	return inverted
}
