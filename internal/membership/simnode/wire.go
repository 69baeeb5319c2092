package simnode

import (
	"bytes"
	"encoding/binary"
	"net/netip"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/memberlist"
)

// This file has the part of memberlist's wire format that the nodes need. memberlist does not
// export it. The source is net.go of version 0.7.0, and the tests check it against real members.

// The first byte of a message is its type.
const (
	pingMsg         = 0
	indirectPingMsg = 1
	ackMsg          = 2
	suspectMsg      = 3
	aliveMsg        = 4
	deadMsg         = 5
	pushPullMsg     = 6
	compoundMsg     = 7
	userMsg         = 8
	nackMsg         = 11
	checksumMsg     = 12
)

const (
	// checksumHeader is the size in bytes of the header of a checksumMsg: 1 for the type, and 4 for
	// the checksum.
	checksumHeader = 5
	// maxStreamMessage is memberlist's limit for a message over TCP, in bytes.
	maxStreamMessage = 20 << 20
)

// ping is a direct ping, or an indirect ping, which asks the receiver to ping another
// member. Only an indirect ping has Target, Port and Nack.
type ping struct {
	SeqNo      uint32
	Node       string
	SourceAddr []byte
	SourcePort uint16
	Target     []byte `codec:",omitempty"`
	Port       uint16 `codec:",omitempty"`
	Nack       bool   `codec:",omitempty"`
}

// ack is the positive or negative response to a ping.
type ack struct {
	SeqNo uint32
}

// accusation is memberlist's message that a member is suspected to be dead, or is declared dead.
type accusation struct {
	Incarnation uint32
	Node, From  string
}

// alive is memberlist's message that a member is alive. It overrides an accusation that has a lower
// Incarnation number.
type alive struct {
	Incarnation uint32
	Node        string
	Addr        []byte
	Port        uint16
	Meta        []byte
	Vsn         []uint8
}

// listHeader precedes the entries of a member list.
type listHeader struct {
	Nodes int
}

// memberState is an entry of a member list.
type memberState struct {
	Name        string
	Addr        []byte
	Port        uint16
	Meta        []byte
	Incarnation uint32
	State       memberlist.NodeStateType
	Vsn         []uint8
}

// addrPort returns an invalid address if ip has neither 4 nor 16 bytes.
func addrPort(ip []byte, port uint16) netip.AddrPort {
	addr, _ := netip.AddrFromSlice(ip)
	return netip.AddrPortFrom(addr.Unmap(), port)
}

var msgpack = &codec.MsgpackHandle{}

// encode returns a message of the given type.
func encode(kind byte, values ...any) []byte {
	message := bytes.NewBuffer([]byte{kind})
	encoder := codec.NewEncoder(message, msgpack)
	for _, v := range values {
		encoder.MustEncode(v)
	}
	return message.Bytes()
}

// decode decodes a message without its type. It ignores unknown fields and trailing bytes, as
// memberlist does.
func decode(body []byte, v any) error { return codec.NewDecoderBytes(body, msgpack).Decode(v) }

func encodeList(members []memberState) []byte {
	values := []any{listHeader{Nodes: len(members)}}
	for i := range members {
		values = append(values, &members[i])
	}
	return encode(pushPullMsg, values...)
}

func decodeList(body []byte) ([]memberState, error) {
	decoder := codec.NewDecoderBytes(body, msgpack)
	var header listHeader
	if err := decoder.Decode(&header); err != nil {
		return nil, err
	}
	var members []memberState
	for range header.Nodes {
		var m memberState
		if err := decoder.Decode(&m); err != nil {
			return nil, err
		}
		members = append(members, m)
	}
	return members, nil
}

// unpack returns the messages in a decrypted packet. None of them is empty. It drops a truncated
// message, and does not verify checksums.
func unpack(packet []byte) [][]byte {
	switch {
	case len(packet) < 2:
		return nil
	case packet[0] == checksumMsg:
		return unpack(packet[min(checksumHeader, len(packet)):])
	case packet[0] != compoundMsg:
		return [][]byte{packet}
	}
	// A compound message has the number of its parts, then their 16-bit lengths, and then the
	// parts.
	count := int(packet[1])
	start := 2 + 2*count
	if start > len(packet) {
		return nil
	}
	var messages [][]byte
	for i := range count {
		end := start + int(binary.BigEndian.Uint16(packet[2+2*i:]))
		if end > len(packet) {
			break
		}
		messages = append(messages, unpack(packet[start:end])...)
		start = end
	}
	return messages
}
