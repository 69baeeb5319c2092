package disconnect

import (
	"encoding/binary"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/network/nft"
)

// prompt makes the client of each flow send a packet, even if it only waits. A pod needs that if it
// uses the node port of another node, because only that node knows the endpoint. A reset can't be
// sent directly, because it needs the client's sequence number.
//
// The prompt is a SYN-ACK from the address that the client has dialed. An open connection answers
// it with an ACK, and does not change (RFC 5961, section 4.2).
func prompt(flows []flow) (failed error) {
	if len(flows) == 0 {
		return nil
	}
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, unix.IPPROTO_RAW)
	if err != nil {
		return fmt.Errorf("open a raw socket: %w", err)
	}
	defer unix.Close(fd)
	// The packets leave in one burst. The default buffer holds only a few hundred, and a full
	// buffer is reported below.
	const bufferBytes = 32 << 20
	_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, bufferBytes)
	for _, f := range flows {
		if err := unix.Sendto(fd, synAck(f.connection), 0, &unix.SockaddrInet4{Addr: f.client.Addr().As4()}); err != nil {
			failed = fmt.Errorf("send to %s: %w", f.client, err)
		}
	}
	return failed
}

// synAck returns an IPv4 packet with a SYN-ACK for the client. The kernel fills in the length and
// the checksum of the IP header.
func synAck(c connection) []byte {
	const headerBytes, version, timeToLive = 20, 4, 64
	ip := make([]byte, headerBytes)
	ip[0] = version<<4 | headerBytes/4
	ip[8] = timeToLive
	ip[9] = unix.IPPROTO_TCP
	copy(ip[nft.Source:], c.dialed.Addr().AsSlice())
	copy(ip[nft.Destination:], c.client.Addr().AsSlice())

	tcp := make([]byte, headerBytes)
	binary.BigEndian.PutUint16(tcp[0:], c.dialed.Port())
	binary.BigEndian.PutUint16(tcp[2:], c.client.Port())
	tcp[12] = headerBytes / 4 << 4
	tcp[nft.FlagsOffset] = nft.FlagSYN | nft.FlagACK
	pseudoHeader := slices.Concat(ip[nft.Source:], []byte{0, unix.IPPROTO_TCP, 0, headerBytes})
	binary.BigEndian.PutUint16(tcp[16:], checksum(slices.Concat(pseudoHeader, tcp)))
	return slices.Concat(ip, tcp)
}

// checksum returns the Internet checksum (RFC 1071) of an even number of bytes.
func checksum(data []byte) uint16 {
	var sum uint32
	for word := range slices.Chunk(data, 2) {
		sum += uint32(binary.BigEndian.Uint16(word))
		sum = sum&0xffff + sum>>16
	}
	return ^uint16(sum)
}
