package membership

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/memberlist"
)

// memberlist answers a ping over TCP, but has no function that sends one. So this file writes that message itself. The format is part
// of memberlist's protocol, and members of every version answer it:
//
//	label header | encryptedType | length (4 bytes) | encryptionVersion | nonce | AES-GCM of (pingType | MessagePack)
//
// The type, the length and the label are the additional data of AES-GCM. The answer has no label header.
const (
	pingType, ackType, encryptedType = 0, 2, 10
	encryptionVersion                = 1
	// frameHeader is the size of encryptedType and the length.
	frameHeader = 5
	// maxAck limits the answer, in bytes.
	maxAck = 1024
	// largeStreamPadding fills a segment, even with jumbo frames. The member lists on this path do that too.
	largeStreamPadding = 9000
)

var errNoAck = errors.New("the answer is no acknowledgement")

// pingOverTCP returns nil if the named member answers a ping at HOST:PORT. The ping has the given number of additional bytes.
func (m *Membership) pingOverTCP(name, address string, padding int, timeout time.Duration) error {
	deadline := time.Now().Add(timeout)
	frame, err := m.encodePing(name, padding)
	if err != nil {
		return err
	}
	conn, err := m.conf.Transport.DialTimeout(address, timeout)
	if err != nil {
		return err
	}
	defer conn.Close()
	if err := conn.SetDeadline(deadline); err != nil {
		return err
	}
	if err := memberlist.AddLabelHeaderToStream(conn, m.conf.Label); err != nil {
		return err
	}
	if _, err := conn.Write(frame); err != nil {
		return err
	}
	return m.readAck(conn)
}

func (m *Membership) encodePing(name string, padding int) ([]byte, error) {
	// The receiver ignores the field Padding, because it does not know it.
	ping := struct {
		SeqNo   uint32
		Node    string
		Padding []byte
	}{Node: name, Padding: make([]byte, padding)}
	plain := bytes.NewBuffer([]byte{pingType})
	if err := codec.NewEncoder(plain, &codec.MsgpackHandle{}).Encode(ping); err != nil {
		return nil, fmt.Errorf("encode a ping: %w", err)
	}
	aead, err := newAEAD(m.conf.Keyring.GetPrimaryKey())
	if err != nil {
		return nil, err
	}
	length := 1 + plain.Len() + aead.Overhead()
	header := binary.BigEndian.AppendUint32([]byte{encryptedType}, uint32(length))
	sealed := aead.Seal(nil, nil, plain.Bytes(), slices.Concat(header, []byte(m.conf.Label)))
	return slices.Concat(header, []byte{encryptionVersion}, sealed), nil
}

// readAck reads one message, and returns nil if it is an acknowledgement. A member with another name sends none.
func (m *Membership) readAck(r io.Reader) error {
	header := make([]byte, frameHeader)
	if _, err := io.ReadFull(r, header); err != nil {
		return err
	}
	length := binary.BigEndian.Uint32(header[1:])
	if header[0] != encryptedType || length == 0 || length > maxAck {
		return errNoAck
	}
	body := make([]byte, length)
	if _, err := io.ReadFull(r, body); err != nil {
		return err
	}
	for _, key := range m.conf.Keyring.GetKeys() {
		aead, err := newAEAD(key)
		if err != nil {
			return err
		}
		plain, err := aead.Open(nil, nil, body[1:], slices.Concat(header, []byte(m.conf.Label)))
		if err == nil && bytes.HasPrefix(plain, []byte{ackType}) {
			return nil
		}
	}
	return errNoAck
}

// newAEAD returns AES-GCM with a random nonce in front of the ciphertext.
func newAEAD(key []byte) (cipher.AEAD, error) {
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, err
	}
	return cipher.NewGCMWithRandomNonce(block)
}
