package membership

import (
	"bytes"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"

	"github.com/musterhq/muster/internal/membership/envelope"
)

const (
	// pingType is the first byte of memberlist's ping. ackType is the first byte of the answer.
	pingType, ackType = 0, 2
	// maxAck limits the answer, in bytes.
	maxAck = 1024
	// maxPingFields is enough room for a ping without its padding, in bytes. A name has at
	// most 253.
	maxPingFields = 300
	// largeStreamPadding is the number of bytes that are added to a large TCP ping. It fills a TCP
	// segment, even with jumbo frames. The ping must test full segments, because the member lists
	// that gossip sends over TCP fill them too.
	largeStreamPadding = 9000
)

// msgpack is the encoding of memberlist's messages. It is shared, because its first use is
// expensive.
var msgpack codec.MsgpackHandle

// zeros is the padding of all pings.
var zeros [largeStreamPadding]byte

var errNoAck = errors.New("the response is not an acknowledgement")

// pingOverTCP returns nil if the named member answers a ping at HOST:PORT. The ping has the given
// number of additional bytes, at most largeStreamPadding.
//
// memberlist answers such a ping in every version, but has no function that sends one.
func (m *Membership) pingOverTCP(name, address string, padding int, timeout time.Duration) error {
	deadline := time.Now().Add(timeout)
	ping, err := encodePing(name, padding)
	if err != nil {
		return err
	}
	stream, err := envelope.New(m.conf.Label, m.conf.Keyring.GetPrimaryKey(), m.conf.Keyring.GetKeys()...)
	if err != nil {
		return err
	}
	conn, err := m.transport.DialTimeout(address, timeout)
	if err != nil {
		return err
	}
	defer conn.Close()
	if err := conn.SetDeadline(deadline); err != nil {
		return err
	}
	if err := stream.WriteFirst(conn, ping); err != nil {
		return err
	}
	kind, _, err := stream.Read(conn, maxAck)
	if err == nil && kind != ackType {
		return errNoAck
	}
	return err
}

func encodePing(name string, padding int) ([]byte, error) {
	// The receiver answers only if its name equals the field Node. memberlist does not know the
	// field Padding, and ignores it.
	ping := struct {
		SeqNo   uint32
		Node    string
		Padding []byte
	}{Node: name, Padding: zeros[:padding]}
	message := bytes.NewBuffer(make([]byte, 0, padding+maxPingFields))
	message.WriteByte(pingType)
	if err := codec.NewEncoder(message, &msgpack).Encode(ping); err != nil {
		return nil, fmt.Errorf("encode a ping: %w", err)
	}
	return message.Bytes(), nil
}
