// Package nft provides the nftables connection and rule expressions that packages hostgw and proxy
// share.
package nft

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"net/netip"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"github.com/mdlayher/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

const (
	// Chunk is the maximum number of set elements in one message. The limit is needed because a
	// netlink attribute can be at most 64 KiB.
	Chunk = 500
	// socketBytes is the size of the netlink socket's buffer. It is enough for a transaction with
	// about a million set elements.
	socketBytes = 32 << 20
	// BridgePrefix is the name prefix of muster's pod bridges and tunnels.
	BridgePrefix = "muster-"
	// Source is the byte offset of the source address in the IPv4 header. Destination is the byte
	// offset of the destination address.
	Source, Destination = 12, 16
	// Register is the first 4-byte register of nftables. If a lookup key has several parts, such as
	// a protocol and a port, the further parts go into Register+1, Register+2 and so on.
	Register = unix.NFT_REG32_00
)

// Conn is a persistent nftables connection. Close it after an error, because replies to the failed
// request may still be queued.
type Conn struct {
	*nftables.Conn
	socket *netlink.Conn
}

// Dial connects to nftables in a network namespace; netns.None() means the current one.
func Dial(ns netns.NsHandle) (*Conn, error) {
	c := &Conn{}
	in := nftables.WithNetNSFd(max(0, int(ns)))
	var err error
	c.Conn, err = nftables.New(nftables.AsLasting(), in, nftables.WithSockOptions(func(s *netlink.Conn) error {
		c.socket = s
		return errors.Join(s.SetReadBuffer(socketBytes), s.SetWriteBuffer(socketBytes))
	}))
	if err != nil {
		return nil, err
	}
	return c, nil
}

func (c *Conn) request(kind netlink.HeaderType, flags netlink.HeaderFlags, attrs []byte) ([]netlink.Message, error) {
	header := netlink.Header{Type: unix.NFNL_SUBSYS_NFTABLES<<8 | kind, Flags: netlink.Request | flags}
	return c.socket.Execute(netlink.Message{Header: header, Data: append([]byte{unix.NFPROTO_IPV4, 0, 0, 0}, attrs...)})
}

// Generation returns a number that grows by one with every transaction in the network namespace.
func (c *Conn) Generation() (uint32, error) {
	replies, err := c.request(unix.NFT_MSG_GETGEN, 0, nil)
	if err != nil {
		return 0, err
	}
	if len(replies) != 1 || len(replies[0].Data) < 12 {
		return 0, errors.New("short reply from nftables")
	}
	return binary.BigEndian.Uint32(replies[0].Data[8:]), nil // NFTA_GEN_ID is the first attribute
}

var (
	// ToThisNode matches packets for an address of this machine.
	ToThisNode = []expr.Any{
		&expr.Fib{Register: Register, FlagDADDR: true, ResultADDRTYPE: true},
		&expr.Cmp{Op: expr.CmpOpEq, Register: Register, Data: binaryutil.NativeEndian.PutUint32(unix.RTN_LOCAL)},
	}
	// Translated matches connections whose destination was changed by DNAT (conntrack status
	// IPS_DST_NAT).
	Translated = []expr.Any{
		&expr.Ct{Register: Register, Key: expr.CtKeySTATUS},
		Mask(binaryutil.NativeEndian.PutUint32(1<<5), make([]byte, 4)),
		&expr.Cmp{Op: expr.CmpOpNeq, Register: Register, Data: make([]byte, 4)},
	}
)

const portUnreachable = 3 // RFC 792

// RejectWithICMP answers a packet with "port unreachable". Its sender gets ECONNREFUSED. The kernel
// limits the rate of these answers.
var RejectWithICMP = &expr.Reject{Type: unix.NFT_REJECT_ICMP_UNREACH, Code: portUnreachable}

// Mask returns an expression that changes the value in Register. It applies a bitwise AND with the
// first argument, and then a bitwise XOR with the second argument.
func Mask(and, xor []byte) expr.Any {
	return &expr.Bitwise{SourceRegister: Register, DestRegister: Register, Len: 4, Mask: and, Xor: xor}
}

// Address loads one of the packet's IP addresses into a register. The offset selects which one, and
// must be Source or Destination.
func Address(offset, register uint32) expr.Any {
	return &expr.Payload{DestRegister: register, Base: expr.PayloadBaseNetworkHeader, Offset: offset, Len: 4}
}

// Port loads the packet's destination port.
func Port(register uint32) expr.Any {
	return &expr.Payload{DestRegister: register, Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2}
}

// These are the flags of a TCP header, and their offset in it.
const (
	FlagSYN, FlagRST, FlagACK = 0x02, 0x04, 0x10
	FlagsOffset               = 13
)

// TCPFlags matches the TCP packets in which the flags of mask have the given value.
func TCPFlags(mask, value byte) []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: Register},
		&expr.Cmp{Register: Register, Data: []byte{unix.IPPROTO_TCP}},
		&expr.Payload{DestRegister: Register, Base: expr.PayloadBaseTransportHeader, Offset: FlagsOffset, Len: 1},
		&expr.Bitwise{SourceRegister: Register, DestRegister: Register, Len: 1, Mask: []byte{mask}, Xor: []byte{0}},
		&expr.Cmp{Register: Register, Data: []byte{value}},
	}
}

// Checksum returns eight hexadecimal digits that identify a rule, for use in its comment.
func Checksum(rule []expr.Any) string {
	text, _ := json.Marshal(rule) // cannot fail, because expressions are plain data
	return fmt.Sprintf("%08x", crc32.ChecksumIEEE(text))
}

// DNAT rewrites a packet's destination to an address and port from the named nftables map. The
// lookup key must already be loaded into Register.
func DNAT(mapName string) []expr.Any {
	return []expr.Any{
		&expr.Lookup{SourceRegister: Register, SetName: mapName, IsDestRegSet: true, DestRegister: Register},
		&expr.NAT{Type: expr.NATTypeDestNAT, Family: unix.NFPROTO_IPV4, RegAddrMin: Register, RegProtoMin: Register + 1, Specified: true},
	}
}

// InNet matches packets with an address in the network p. The offset selects which address is
// tested, and must be Source or Destination. If op is CmpOpNeq, InNet matches addresses outside p
// instead.
func InNet(offset uint32, p netip.Prefix, op expr.CmpOp) []expr.Any {
	return []expr.Any{
		Address(offset, Register),
		Mask(binary.BigEndian.AppendUint32(nil, ^uint32(0)<<(32-p.Bits())), make([]byte, 4)),
		&expr.Cmp{Op: op, Register: Register, Data: p.Addr().AsSlice()},
	}
}
