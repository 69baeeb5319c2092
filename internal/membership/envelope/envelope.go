// Package envelope labels and encrypts messages in memberlist's format. muster sends a few messages
// without memberlist, which does not export that code. The format follows net.go and security.go of
// memberlist 0.7.0. The tests of the packages that use envelope check it against real members.
//
//	datagram:  label header | version | nonce | AES-GCM of the message
//	stream:    type | length (4 bytes) | version | nonce | AES-GCM of the message
//
// AES-GCM also authenticates the label, and the type and length of a message on a stream. On a
// stream, the side that dials sends a label header first.
package envelope

import (
	"crypto/aes"
	"crypto/cipher"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/hashicorp/memberlist"
)

const (
	// encryptedType is memberlist's type of an encrypted message on a stream.
	encryptedType = 10
	// version is memberlist's number for the encryption format. Version 1 is AES-GCM without
	// padding.
	version = 1
	// headerSize is the size in bytes of a message's header on a stream: 1 for the type, and 4 for
	// the length.
	headerSize = 5
)

// ErrMalformed means that data has the wrong format, or is too long.
var ErrMalformed = errors.New("malformed message")

// Codec has the label and the keys of one cluster. It is safe for concurrent use.
type Codec struct {
	label   string
	ciphers []cipher.AEAD
}

// New returns a Codec that encrypts with the primary key, and also decrypts with the others. It
// fails if a key has the wrong length.
func New(label string, primary []byte, others ...[]byte) (*Codec, error) {
	c := &Codec{label: label}
	for _, key := range append([][]byte{primary}, others...) {
		block, err := aes.NewCipher(key)
		if err != nil {
			return nil, err
		}
		aead, err := cipher.NewGCMWithRandomNonce(block)
		if err != nil {
			return nil, err
		}
		c.ciphers = append(c.ciphers, aead)
	}
	return c, nil
}

// encryptedSize returns the number of bytes that appendEncrypted adds for a message.
func (c *Codec) encryptedSize(message []byte) int { return 1 + len(message) + c.ciphers[0].Overhead() }

// appendEncrypted appends the version and the encrypted message to out. The header is only
// authenticated.
func (c *Codec) appendEncrypted(out, header, message []byte) []byte {
	out = slices.Grow(out, c.encryptedSize(message))
	return c.ciphers[0].Seal(append(out, version), nil, message, slices.Concat(header, []byte(c.label)))
}

func (c *Codec) decrypt(header, data []byte) (message []byte, err error) {
	if len(data) == 0 || data[0] != version {
		return nil, ErrMalformed
	}
	for _, aead := range c.ciphers {
		message, err = aead.Open(nil, nil, data[1:], slices.Concat(header, []byte(c.label)))
		if err == nil {
			return message, nil
		}
	}
	return nil, fmt.Errorf("decrypt: %w", err)
}

// EncodeDatagram returns the datagram for a message, whose first byte is its type.
func (c *Codec) EncodeDatagram(message []byte) ([]byte, error) {
	return memberlist.AddLabelHeaderToPacket(c.appendEncrypted(nil, nil, message), c.label)
}

// DecodeDatagram is the inverse of EncodeDatagram. It fails for the datagram of another cluster.
func (c *Codec) DecodeDatagram(datagram []byte) ([]byte, error) {
	data, _, err := memberlist.RemoveLabelHeaderFromPacket(datagram)
	if err != nil {
		return nil, err
	}
	return c.decrypt(nil, data)
}

// Write writes one message to a stream.
func (c *Codec) Write(to io.Writer, message []byte) error { return c.write(to, nil, message) }

// WriteFirst is like Write, for the first message of the side that dials. It sends the label header
// in the same packet.
func (c *Codec) WriteFirst(to io.Writer, message []byte) error {
	label, err := memberlist.AddLabelHeaderToPacket(nil, c.label) // a stream has the same header as a datagram
	if err != nil {
		return err
	}
	return c.write(to, label, message)
}

func (c *Codec) write(to io.Writer, prefix, message []byte) error {
	size := c.encryptedSize(message)
	header := binary.BigEndian.AppendUint32([]byte{encryptedType}, uint32(size))
	_, err := to.Write(c.appendEncrypted(slices.Concat(prefix, header), header, message))
	return err
}

// Read reads one message of at most limit bytes from a stream.
func (c *Codec) Read(from io.Reader, limit uint32) (kind byte, body []byte, err error) {
	header := make([]byte, headerSize)
	if _, err := io.ReadFull(from, header); err != nil {
		return 0, nil, err
	}
	size := binary.BigEndian.Uint32(header[1:])
	if header[0] != encryptedType || size > limit {
		return 0, nil, ErrMalformed
	}
	data := make([]byte, size)
	if _, err := io.ReadFull(from, data); err != nil {
		return 0, nil, err
	}
	message, err := c.decrypt(header, data)
	if err != nil {
		return 0, nil, err
	}
	if len(message) == 0 {
		return 0, nil, ErrMalformed
	}
	return message[0], message[1:], nil
}
