package hostgw

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/network/nft"
)

// This file has the parts from which the rules are made. "from" is about a packet's source, and
// "to" is about its destination.

var (
	accept     = []expr.Any{&expr.Verdict{Kind: expr.VerdictAccept}}
	drop       = []expr.Any{&expr.Verdict{Kind: expr.VerdictDrop}}
	masquerade = []expr.Any{&expr.Masq{}}
	// masqueradeRandomly keeps clients that connect at the same moment from getting the same port.
	masqueradeRandomly = []expr.Any{&expr.Masq{FullyRandom: true}}
	// fromPodNetwork and toPodNetwork match the bridge or the tunnel of any agent on this machine.
	fromPodNetwork  = meta(expr.MetaKeyIIFNAME, []byte(nft.BridgePrefix))
	toPodNetwork    = meta(expr.MetaKeyOIFNAME, []byte(nft.BridgePrefix))
	fromThisMachine = []expr.Any{
		&expr.Fib{Register: nft.Register, FlagSADDR: true, ResultADDRTYPE: true},
		&expr.Cmp{Register: nft.Register, Data: binary.NativeEndian.AppendUint32(nil, unix.RTN_LOCAL)},
	}
)

func jump(to *chain) []expr.Any {
	return []expr.Any{&expr.Verdict{Kind: expr.VerdictJump, Chain: to.Name}}
}

func fromNet(p netip.Prefix) []expr.Any { return nft.InNet(nft.Source, p, expr.CmpOpEq) }
func toNet(p netip.Prefix) []expr.Any   { return nft.InNet(nft.Destination, p, expr.CmpOpEq) }
func fromSet(name string) []expr.Any    { return inSet(nft.Source, name) }
func toSet(name string) []expr.Any      { return inSet(nft.Destination, name) }
func fromLink(name string) []expr.Any   { return meta(expr.MetaKeyIIFNAME, nl.ZeroTerminated(name)) }
func toLink(name string) []expr.Any     { return meta(expr.MetaKeyOIFNAME, nl.ZeroTerminated(name)) }
func isProtocol(number byte) []expr.Any { return meta(expr.MetaKeyL4PROTO, []byte{number}) }

func toPort(port uint16) []expr.Any {
	return []expr.Any{nft.Port(nft.Register), &expr.Cmp{Register: nft.Register, Data: binary.BigEndian.AppendUint16(nil, port)}}
}

// hasBytes matches the bytes at an offset from the start of the transport header.
func hasBytes(offset uint32, data []byte) []expr.Any {
	return []expr.Any{
		&expr.Payload{DestRegister: nft.Register, Base: expr.PayloadBaseTransportHeader, Offset: offset, Len: uint32(len(data))},
		&expr.Cmp{Register: nft.Register, Data: data},
	}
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
