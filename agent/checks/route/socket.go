package route

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"syscall"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/sys/rawsock"
)

// maxLateReplies limits how many late replies a search drops in a row, so that a flood can't keep
// it from its deadline. It is about the number of packets in a search.
const maxLateReplies = packetsPerHop * check.MaxPathHops

// Source returns the node's address for packets to ip. It returns the zero value if the node has no
// route to ip.
func Source(ip netip.Addr) netip.Addr {
	// Connecting a UDP socket makes the kernel choose the address. It sends no packet.
	c, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(netip.AddrPortFrom(ip, 9)))
	if err != nil {
		return netip.Addr{}
	}
	defer c.Close()
	return c.LocalAddr().(*net.UDPAddr).AddrPort().Addr()
}

// SocketAddress converts an address for system calls.
func SocketAddress(a netip.AddrPort) (family int, _ syscall.Sockaddr) {
	if a.Addr().Is4() {
		return syscall.AF_INET, &syscall.SockaddrInet4{Addr: a.Addr().As4(), Port: int(a.Port())}
	}
	return syscall.AF_INET6, &syscall.SockaddrInet6{Addr: a.Addr().As16(), Port: int(a.Port())}
}

// sockets is the transport of a search on Linux. It is not safe for concurrent use.
//
// Each awaited packet has its own socket, because an ICMP error ends a TCP connection, and makes
// the next send of a UDP socket fail.
type sockets struct {
	// socketType is SOCK_STREAM for TCP, or SOCK_DGRAM for UDP.
	socketType int
	family     int
	to         netip.AddrPort
	// sharedAddress is the node's address with the shared port.
	sharedAddress syscall.Sockaddr
	// reservationFD is a socket that stays bound to sharedAddress, so that no other connection gets
	// the port between two packets.
	reservationFD int
	// epoll watches the sockets of the awaited packets, and Go's network poller watches epollFile.
	epoll     int
	epollFile *os.File
	byTTL     map[int]sentPacket
}

// sentPacket has the socket of an awaited packet, and the time at which the packet has left.
type sentPacket struct {
	fd   int
	time time.Time
}

// openSockets returns a transport from one address to one address and port. The caller must close
// it.
func openSockets(socketType int, source netip.Addr, to netip.AddrPort) (*sockets, error) {
	s := &sockets{socketType: socketType, to: to, byTTL: map[int]sentPacket{}}
	s.family, s.sharedAddress = SocketAddress(netip.AddrPortFrom(source, 0))
	var err error
	s.reservationFD, err = s.openSocket(1, sharedPort)
	if err != nil {
		return nil, err
	}
	s.sharedAddress, _ = syscall.Getsockname(s.reservationFD) // This can't fail on an open socket.
	s.epollFile, s.epoll, err = rawsock.OpenEpoll()
	if err != nil {
		syscall.Close(s.reservationFD)
		return nil, err
	}
	return s, nil
}

func (s *sockets) close() {
	for ttl := range s.byTTL {
		s.forget(ttl)
	}
	syscall.Close(s.reservationFD)
	s.epollFile.Close()
}

// openSocket returns a socket that queues ICMP errors.
func (s *sockets) openSocket(ttl int, port sourcePort) (int, error) {
	fd, err := syscall.Socket(s.family, s.socketType|syscall.SOCK_NONBLOCK|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		return 0, err
	}
	if err := s.configure(fd, ttl, port); err != nil {
		syscall.Close(fd)
		return 0, err
	}
	return fd, nil
}

// configure sets the options of a new socket. For the shared port, it also binds the socket.
func (s *sockets) configure(fd, ttl int, port sourcePort) error {
	type option struct{ level, name, value int }
	var options []option
	if port == sharedPort {
		options = append(options, option{unix.SOL_SOCKET, unix.SO_REUSEADDR, 1})
	}
	if s.family == syscall.AF_INET {
		options = append(options, option{unix.SOL_IP, unix.IP_RECVERR, 1}, option{unix.SOL_IP, unix.IP_TTL, ttl})
	} else {
		options = append(options, option{unix.SOL_IPV6, unix.IPV6_RECVERR, 1}, option{unix.SOL_IPV6, unix.IPV6_UNICAST_HOPS, ttl})
		// By default, each socket gets its own flow label. Routers also choose a path by that
		// label, so turn it off.
		options = append(options, option{unix.SOL_IPV6, unix.IPV6_AUTOFLOWLABEL, 0})
	}
	if s.socketType == syscall.SOCK_STREAM {
		// A server might count a connection without data as a failed login, so the handshake must
		// not complete. On a client's socket, this option delays the last ACK, and disconnect sends
		// a reset instead.
		options = append(options, option{unix.SOL_TCP, unix.TCP_DEFER_ACCEPT, 1})
	}
	for _, o := range options {
		if err := syscall.SetsockoptInt(fd, o.level, o.name, o.value); err != nil {
			return err
		}
	}
	if port == freePort {
		return nil // The kernel chooses the source when the socket connects.
	}
	return syscall.Bind(fd, s.sharedAddress)
}

func (s *sockets) send(ttl int, port sourcePort) error {
	if earlier, isRetry := s.byTTL[ttl]; isRetry {
		// A new TCP socket costs more CPU time than its packet, so a retry reuses the socket. A UDP
		// socket is not reused, because a late reply to the earlier packet would make the send
		// fail.
		if s.socketType == syscall.SOCK_STREAM {
			_ = rawsock.Disconnect(earlier.fd)
			return s.sendOn(earlier.fd, ttl)
		}
		s.forget(ttl)
	}
	fd, err := s.openSocket(ttl, port)
	if err != nil {
		return err
	}
	if err := s.sendOn(fd, ttl); err != nil {
		return err
	}
	// A reply of the target makes a UDP socket readable, and a TCP socket writable. epoll always
	// reports ICMP errors too.
	// The field Fd is only a tag, which epoll returns with each event.
	event := unix.EpollEvent{Events: unix.EPOLLIN, Fd: int32(ttl)}
	if s.socketType == syscall.SOCK_STREAM {
		event.Events = unix.EPOLLOUT
	}
	return unix.EpollCtl(s.epoll, unix.EPOLL_CTL_ADD, fd, &event)
}

// sendOn sends a SYN or a datagram. It first stores fd in byTTL, so that close releases the socket
// after an error.
func (s *sockets) sendOn(fd, ttl int) error {
	s.byTTL[ttl] = sentPacket{fd: fd, time: time.Now()}
	_, to := SocketAddress(s.to)
	if err := syscall.Connect(fd, to); err != nil && !errors.Is(err, syscall.EINPROGRESS) {
		return err
	}
	if s.socketType == syscall.SOCK_STREAM {
		return nil
	}
	// The target may be a name server, which replies only to a valid query. The query's ID is the
	// TTL, so that readReply can match an ICMP error with its packet.
	query := new(dns.Msg).SetQuestion(".", dns.TypeA)
	query.Id = uint16(ttl)
	packet, _ := query.Pack()
	_, err := syscall.Write(fd, packet)
	return err
}

func (s *sockets) forget(ttl int) {
	fd := s.byTTL[ttl].fd
	delete(s.byTTL, ttl)
	// To close the socket is not enough: a child process of the agent has a copy of each socket
	// until it calls exec. epoll would still report the socket, and its addresses and ports would
	// stay in use.
	_ = unix.EpollCtl(s.epoll, unix.EPOLL_CTL_DEL, fd, nil)
	_ = rawsock.Disconnect(fd)
	syscall.Close(fd)
}

func (s *sockets) receive(ctx context.Context, deadline time.Time) (replies []reply, err error) {
	if err := s.epollFile.SetReadDeadline(deadline); err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, func() { _ = s.epollFile.SetReadDeadline(time.Now()) })
	defer stop()
	raw, _ := s.epollFile.SyscallConn() // This fails only for a nil file.
	timeoutErr := raw.Read(func(uintptr) (done bool) {
		replies, err = s.readReplies()
		return len(replies) > 0 || err != nil
	})
	if timeoutErr != nil {
		// If the node was stalled, a reply may have arrived unnoticed. Its router must not count as
		// silent.
		return s.readReplies()
	}
	return replies, err
}

// readReplies returns the replies that have arrived. It does not wait.
func (s *sockets) readReplies() ([]reply, error) {
	var events [check.MaxPathHops]unix.EpollEvent
	// Late replies to earlier packets may be queued in front of a reply, so read until there is a
	// reply or nothing is queued.
	for range maxLateReplies {
		count, err := unix.EpollWait(s.epoll, events[:], 0)
		if count == 0 || err != nil {
			return nil, err
		}
		replies, err := s.readEach(events[:count])
		if len(replies) > 0 || err != nil {
			return replies, err
		}
	}
	return nil, nil
}

// readEach reads once from the socket of each event.
func (s *sockets) readEach(events []unix.EpollEvent) ([]reply, error) {
	var replies []reply
	for _, event := range events {
		ttl := int(event.Fd)
		sent := s.byTTL[ttl]
		r, err := s.readReply(sent.fd, byte(ttl))
		if err != nil {
			return nil, err
		}
		if r.from.IsValid() {
			r.ttl = ttl
			r.roundTrip = min(time.Since(sent.time), replyTimeout)
			replies = append(replies, r)
		}
	}
	return replies, nil
}

// readReply reads the reply that is waiting on a socket. It ignores a late reply to a packet with
// another TTL.
func (s *sockets) readReply(fd int, ttl byte) (reply, error) {
	queryID, control := make([]byte, 2), make([]byte, 128)
	quoted, length, _, _, err := syscall.Recvmsg(fd, queryID, control, syscall.MSG_ERRQUEUE)
	if err != nil {
		// No ICMP error is queued. Unless the socket has failed, the target itself has sent a
		// SYN-ACK, a reset or a datagram.
		code, _ := syscall.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_ERROR)
		if errno := syscall.Errno(code); errno != 0 && errno != syscall.ECONNREFUSED {
			return reply{}, errno
		}
		return reply{from: s.to.Addr(), isFinal: true}, nil
	}
	// An ICMP error quotes the start of the packet that caused it. For UDP, the quoted query ID is
	// that packet's TTL, so ignore an error with another ID. For TCP, the kernel has already
	// matched the error by its sequence number.
	if s.socketType == syscall.SOCK_DGRAM && quoted == len(queryID) && queryID[1] != ttl {
		return reply{}, nil
	}
	// The data is a struct sock_extended_err of 16 bytes, followed by the sender's struct
	// sockaddr_in or sockaddr_in6.
	data := control[syscall.CmsgLen(0):length]
	const typeAt, timeExceeded4, timeExceeded6 = 5, 11, 3
	if s.family == syscall.AF_INET {
		return reply{from: netip.AddrFrom4([4]byte(data[20:])), isFinal: data[typeAt] != timeExceeded4}, nil
	}
	return reply{from: netip.AddrFrom16([16]byte(data[24:])), isFinal: data[typeAt] != timeExceeded6}, nil
}
