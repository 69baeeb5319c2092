package database

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"slices"
)

// The source of these numbers is the chapter "Client/Server Protocol" of MySQL's source
// documentation.
const (
	// headerBytes is the size of a packet's header: three bytes for the payload's length, and a
	// sequence number.
	headerBytes = 4
	// tlsRequestBytes is the size of an SSLRequest, which is the beginning of the client's first
	// payload.
	tlsRequestBytes = 32

	flagLocalFiles = 1 << 7
	flagTLS        = 1 << 11

	// The first byte of a response says what it is. A smaller value than startsLocalFile is a
	// number of columns.
	startsOK          = 0x00
	startsLocalFile   = 0xfb
	startsManyColumns = 0xfc
	startsError       = 0xff

	// maxColumns is MySQL's own limit for a table.
	maxColumns = 4096
)

const (
	// maxLoginPacket limits a packet before the login. That also limits the time for an encryption
	// with the server's RSA key.
	maxLoginPacket = 4 << 10
	// maxPrompts limits the prompts of a login method that get an empty password.
	maxPrompts = 3

	errLocalFile Limitation = "the server asks for a file of the node (LOCAL INFILE), which muster refuses"
)

// mysqlWire is between the driver and the stream, and tests each packet from the server. It must
// see the packets without encryption, so it also starts TLS in place of the driver.
type mysqlWire struct {
	stream *stream
	// If needsTLS is true, the first write starts TLS, and sets hasTriedTLS.
	needsTLS, hasTriedTLS bool
	// greeting is the server's first packet.
	greeting []byte
	// tlsErr says why the login ends with the start of TLS.
	tlsErr error
	// sequence is the number of the next packet of the login. hidden counts the sent packets that
	// the driver does not know about.
	sequence, hidden byte
	// awaitsResult is true if the next packet may begin a result.
	awaitsResult bool
}

// nextPacket returns the server's next packet with its header. It reads no byte beyond that packet.
func (w *mysqlWire) nextPacket() ([]byte, error) {
	packet, err := w.readPacket()
	if err != nil {
		return nil, w.stream.fail(err)
	}
	if w.greeting == nil {
		w.greeting = packet
	} else if !w.stream.loggedIn {
		packet[3] -= w.hidden
	}
	if w.awaitsResult {
		// Another result can follow an OK packet.
		w.awaitsResult = packet[headerBytes] == startsOK
		if err := checkResultStart(packet[headerBytes:]); err != nil {
			return nil, w.stream.fail(err)
		}
	}
	return packet, nil
}

// readPacket returns a packet whose payload has at least one byte.
func (w *mysqlWire) readPacket() ([]byte, error) {
	header := make([]byte, headerBytes)
	if _, err := io.ReadFull(w.stream, header); err != nil {
		return nil, err
	}
	size := int(binary.LittleEndian.Uint32(header) & 0xffffff)
	limit := maxLoginPacket
	if w.stream.loggedIn {
		limit = maxBytes
	}
	if size > limit {
		return nil, w.stream.tooLarge()
	}
	if size == 0 {
		return nil, errors.New("a packet is empty")
	}
	w.sequence = header[3] + 1
	packet := append(header, make([]byte, size)...)
	_, err := io.ReadFull(w.stream, packet[headerBytes:])
	return packet, err
}

// checkResultStart returns an error if the first payload of a result asks for a file, or announces
// an impossible number of columns.
func checkResultStart(payload []byte) error {
	switch start := payload[0]; {
	case start < startsLocalFile, start == startsError:
		return nil
	case start == startsLocalFile:
		return errLocalFile
	case start == startsManyColumns && len(payload) >= 3:
		if columns := binary.LittleEndian.Uint16(payload[1:]); columns > 0 && columns <= maxColumns {
			return nil
		}
	}
	return errors.New("the number of columns is invalid")
}

// Write sends one packet of the driver.
func (w *mysqlWire) Write(packet []byte) (int, error) {
	if w.stream.loggedIn {
		w.awaitsResult = true
		return w.stream.Write(packet)
	}
	payload := slices.Clone(packet[headerBytes:])
	respondsToGreeting := packet[3] == 1
	if respondsToGreeting {
		w.correctFlags(payload)
	}
	if w.needsTLS && !w.hasTriedTLS {
		w.hasTriedTLS = true
		w.tlsErr = w.startTLS(payload[:tlsRequestBytes])
		if w.tlsErr != nil {
			return 0, w.tlsErr
		}
	}
	if err := w.send(payload); err != nil {
		return 0, err
	}
	return len(packet), nil
}

// correctFlags changes the flags at the start of the client's first payload.
func (w *mysqlWire) correctFlags(payload []byte) {
	// The driver always offers local files. Without that flag, an honest server refuses LOCAL
	// INFILE itself.
	flags := binary.LittleEndian.Uint32(payload) &^ flagLocalFiles
	if w.needsTLS && w.serverOffersTLS() {
		flags |= flagTLS
	}
	binary.LittleEndian.PutUint32(payload, flags)
}

// send sends a packet of the login.
func (w *mysqlWire) send(payload []byte) error {
	header := binary.LittleEndian.AppendUint32(nil, uint32(len(payload)))
	header[3] = w.sequence
	w.sequence++
	_, err := w.stream.Write(append(header, payload...))
	return err
}

func (w *mysqlWire) serverOffersTLS() bool {
	// The driver has validated the greeting. After the server's version, it has 13 other bytes, and
	// then the flags.
	_, fields, _ := bytes.Cut(w.greeting[headerBytes:], []byte{0})
	return binary.LittleEndian.Uint16(fields[13:])&flagTLS != 0
}

func (w *mysqlWire) startTLS(request []byte) error {
	if !w.serverOffersTLS() {
		return ErrNoTLS
	}
	if err := w.send(request); err != nil {
		return err
	}
	w.hidden++
	return w.stream.StartTLS()
}

// sendEmptyPasswords finishes a login whose method the driver has refused.
func (w *mysqlWire) sendEmptyPasswords() {
	for range maxPrompts {
		if err := w.send(nil); err != nil {
			return
		}
		packet, err := w.readPacket()
		if err != nil || packet[headerBytes] == startsError || packet[headerBytes] == startsOK {
			return
		}
	}
}
