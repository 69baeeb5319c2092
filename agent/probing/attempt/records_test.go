package attempt

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// tlsRecord returns a record with a body of the given size.
func tlsRecord(size int) []byte {
	header := binary.BigEndian.AppendUint16([]byte{23, 3, 3}, uint16(size))
	return append(header, bytes.Repeat([]byte{byte(size)}, size)...)
}

func FuzzRecordsChangeNoByteAndNoReadSpansTwo(f *testing.F) {
	whole := slices.Concat(tlsRecord(0), tlsRecord(100), tlsRecord(16<<10), tlsRecord(1), tlsRecord(1<<16-1))
	for _, size := range []int{0, 3, 5, 8, 112, 9000, len(whole)} {
		f.Add(whole[:size], uint16(1400), uint16(512))
		f.Add(whole[:size], uint16(3), uint16(1<<16-1))
	}
	f.Fuzz(func(t *testing.T, sent []byte, piece, readSize uint16) {
		stream, server := connectedPair(t)
		go func() {
			for part := range slices.Chunk(sent, max(int(piece), 1+len(sent)/100)) {
				server.Write(part)
			}
			server.CloseWrite()
		}()
		records := NewRecords(stream)
		buffer := make([]byte, 1+int(readSize))
		var got []byte
		recordEnd := 0
		for {
			if len(got) == recordEnd {
				recordEnd += recordHeader
				if recordEnd <= len(sent) {
					recordEnd += int(binary.BigEndian.Uint16(sent[recordEnd-2:]))
				}
			}
			n, err := records.Read(buffer)
			got = append(got, buffer[:n]...)
			if len(got) > recordEnd {
				t.Fatalf("a read ends at %d, after the end of its record at %d", len(got), recordEnd)
			}
			if errors.Is(err, io.EOF) {
				break
			}
			mustSucceed(t, err)
		}
		if !bytes.Equal(got, sent) {
			t.Errorf("got %d bytes that differ from the %d sent", len(got), len(sent))
		}
	})
}

// startRecord sends the first part of a record, and reads it.
func startRecord(t *testing.T, records *Records, server net.Conn, part []byte) {
	t.Helper()
	_, err := server.Write(part)
	mustSucceed(t, err)
	_, err = io.ReadFull(records, make([]byte, len(part)))
	mustSucceed(t, err)
}

func TestReaderSleepsUntilItsRecordIsComplete(t *testing.T) {
	const packet = 1400
	record := tlsRecord(16 << 10)
	// On a busy machine, a try can take longer than lowWaterTime.
	for range 200 {
		stream, server := connectedPair(t)
		records := NewRecords(stream)
		startRecord(t, records, server, record[:packet])
		go func() {
			awaitSleep(stream, &stream.in)
			for part := range slices.Chunk(record[packet:], packet) {
				server.Write(part)
				unix.Nanosleep(&unix.Timespec{Nsec: 50_000}, nil) // time.Sleep would take a millisecond
			}
		}()
		n, err := records.Read(make([]byte, len(record)))
		mustSucceed(t, err)
		if n == len(record)-packet {
			return
		}
	}
	t.Error("each read has returned before the end of the record")
}

func TestWaitWithinARecordEndsWithItsCause(t *testing.T) {
	record := tlsRecord(16 << 10)
	for name, tc := range map[string]struct {
		end  func(*Stream, *net.TCPConn)
		want error
	}{
		"FIN": {func(_ *Stream, server *net.TCPConn) { server.CloseWrite() }, nil},
		"reset": {func(_ *Stream, server *net.TCPConn) {
			server.SetLinger(0)
			server.Close()
		}, unix.ECONNRESET},
		"deadline": {func(s *Stream, _ *net.TCPConn) {
			awaitSleepWithoutData(s)
			s.SetDeadline(time.Now())
		}, os.ErrDeadlineExceeded},
	} {
		t.Run(name, func(t *testing.T) {
			stream, server := connectedPair(t)
			records := NewRecords(stream)
			startRecord(t, records, server, record[:100])
			go func() {
				awaitSleep(stream, &stream.in)
				server.Write(record[100:200])
				tc.end(stream, server)
			}()
			if got, err := io.ReadAll(records); len(got) != 100 || !errors.Is(err, tc.want) {
				t.Errorf("got %d bytes and %v, want 100 and %v", len(got), err, tc.want)
			}
		})
	}
}

// awaitSleepWithoutData returns when the reader has taken all data, and sleeps without a low-water
// mark.
func awaitSleepWithoutData(s *Stream) {
	for isReached := false; !isReached; {
		time.Sleep(time.Millisecond)
		s.mu.Lock()
		unread, _ := unix.IoctlGetInt(s.fd, unix.SIOCINQ)
		isReached = s.in.isAsleep && s.lowWater == 0 && unread == 0
		s.mu.Unlock()
	}
}

func TestRecordLargerThanTheReceiveBufferArrives(t *testing.T) {
	stream, server := connectedPair(t)
	mustSucceed(t, unix.SetsockoptInt(stream.fd, unix.SOL_SOCKET, unix.SO_RCVBUF, 4<<10))
	record := tlsRecord(16 << 10)
	go func() {
		for part := range slices.Chunk(record, 1000) {
			server.Write(part)
		}
	}()
	_, err := io.ReadFull(NewRecords(stream), make([]byte, len(record)))
	mustSucceed(t, err)
}

// Linux acknowledges a single small segment when the program reads it, or else after 40 ms.
// SO_RCVLOWAT keeps the program asleep, so a sender with Nagle's algorithm stalls for that time.
// TCP_QUICKACK helps only for the first 16 segments of a connection (Linux 7.3, __tcp_ack_snd_check
// in net/ipv4/tcp_input.c, __tcp_cleanup_rbuf in net/ipv4/tcp.c).
func TestServerWithNagleDoesNotStallWithinARecord(t *testing.T) {
	stream, server := connectedPair(t)
	records := NewRecords(stream)
	mustSucceed(t, server.SetNoDelay(false))
	record := tlsRecord(8000)
	stalls := func() bool {
		enable(stream.fd, unix.TCP_QUICKACK) // acknowledges the previous record
		startRecord(t, records, server, record[:1000])
		start := time.Now()
		go func() {
			awaitSleep(stream, &stream.in)
			server.Write(record[1000:1700])
			server.Write(record[1700:])
		}()
		_, err := io.ReadFull(records, make([]byte, len(record)-1000))
		mustSucceed(t, err)
		return time.Since(start) > 35*time.Millisecond
	}
	for range 16 {
		stalls() // uses up the quick ACKs
	}
	// A busy machine can delay any record, so five quick ones in a row are enough.
	quick := 0
	for try := 0; quick < 5; try++ {
		if try == 200 {
			t.Fatal("the records stall")
		}
		quick++
		if stalls() {
			quick = 0
		}
	}
}
