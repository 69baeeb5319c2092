package attempt

import (
	"bufio"
	"encoding/binary"
	"errors"
	"io"
	"time"
)

const (
	// recordHeader is the size of the header of a TLS record, in bytes. Its last two bytes are the
	// size of the rest (RFC 8446, 5.1).
	recordHeader = 5
	// recordBuffer is the size of the buffer for headers and small records, in bytes. Larger reads
	// bypass it.
	recordBuffer = 2 << 10
	// minLowWater is the smallest rest of a record that is awaited as a whole, in bytes. A smaller
	// rest has only about two packets.
	minLowWater = 3000
	// lowWaterTime limits how long the arrived part of a record stays unread. At 100 Mbit/s, the
	// largest record needs 1.3 ms.
	//
	// Linux acknowledges a single small packet when it is read, or else after 40 ms. A server with
	// Nagle's algorithm may wait for that ACK before it sends the end of the record. TCP_QUICKACK
	// does not prevent this, because it covers only the first 16 packets.
	lowWaterTime = 3 * time.Millisecond
)

// Records is a Stream for crypto/tls. It changes no byte, and saves two kinds of work:
//
//   - A part of a record is useless, so the kernel wakes the reader when the record is complete,
//     and not for each packet (SO_RCVLOWAT).
//     It never waits for more than one record, because a check judges a slow body by the times of
//     arrival.
//   - A read ends with its record. Otherwise crypto/tls would keep the start of the next record,
//     and would enlarge its buffer repeatedly.
//
// Only one goroutine at a time may call Read.
type Records struct {
	*Stream
	buffer *bufio.Reader
	// left is the part of the current record that Read has not returned yet, in bytes.
	left int
	// isSlow is true if the current record has had a pause of lowWaterTime. On a slow link, each
	// further try would add a wake-up.
	isSlow bool
}

// NewRecords wraps a Stream whose next byte begins a TLS record. The caller must not read from the
// Stream afterwards.
func NewRecords(s *Stream) *Records {
	r := &Records{Stream: s}
	r.buffer = bufio.NewReaderSize(readerFunc(r.fill), recordBuffer)
	return r
}

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(p []byte) (int, error) { return f(p) }

// Read returns bytes of only one record.
func (r *Records) Read(p []byte) (int, error) {
	if r.left == 0 {
		switch header, err := r.buffer.Peek(recordHeader); {
		case err == nil:
			r.left = recordHeader + int(binary.BigEndian.Uint16(header[recordHeader-2:]))
		case errors.Is(err, io.EOF) && len(header) > 0:
			// crypto/tls must see these bytes. Without them, the connection would seem to end
			// between two records, which is no error.
			r.left = len(header)
		default:
			return 0, err
		}
		r.isSlow = false
	}
	n, err := r.buffer.Read(p[:min(len(p), r.left)])
	r.left -= n
	return n, err
}

// fill reads from the socket. Within a record, it is called only if the buffer is empty, so the
// socket owes all of r.left.
func (r *Records) fill(p []byte) (int, error) {
	if r.left >= minLowWater && !r.isSlow {
		n, err := r.read(p, r.left)
		if !errors.Is(err, errNoData) {
			return n, err
		}
		r.isSlow = true
	}
	return r.Stream.Read(p)
}
