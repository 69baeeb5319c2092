package route

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"syscall"
	"time"
	"unsafe"

	"github.com/miekg/dns"
	"golang.org/x/sys/unix"
)

const (
	// replyTimeout limits the wait for the reply to one packet. It matches the rate limit of a Linux
	// router, which sends one ICMP error per second to each host.
	replyTimeout = time.Second
	// deadlineTick is the precision of replyTimeout. The packets that leave within one tick share their deadline.
	deadlineTick = 10 * time.Millisecond
)

// Source returns the node's address for packets to ip. It returns the zero value if the node has no route to ip.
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

// flow sends packets from one address to one address and port. Its fields never change.
//
// Each packet has its own socket, because an ICMP error ends a TCP connection, and makes the next send of a UDP socket fail.
type flow struct {
	// socketType is SOCK_STREAM for TCP, or SOCK_DGRAM for UDP.
	socketType int
	family     int
	from       syscall.Sockaddr
	to         netip.AddrPort
	// sharesPort means that all packets have the source port in from. Otherwise each packet gets a free port.
	sharesPort bool
}

// newFlow returns a flow in which each packet has its own source port. So several packets can be awaited at a time.
func newFlow(socketType int, source netip.Addr, to netip.AddrPort) flow {
	f := flow{socketType: socketType, to: to}
	f.family, f.from = SocketAddress(netip.AddrPortFrom(source, 0))
	return f
}

// reservePort returns a flow whose packets all have the same source port. A router with several paths chooses one by a packet's
// protocol, addresses and ports, so these packets all take the same path. The caller must call release.
func (f flow) reservePort() (_ flow, release func(), _ error) {
	f.sharesPort = true
	// This socket stays bound, so that no other connection gets the port between two packets.
	reservation, err := f.openSocket(1)
	if err != nil {
		return flow{}, nil, err
	}
	f.from, _ = syscall.Getsockname(reservation) // This can't fail on an open socket.
	return f, func() { syscall.Close(reservation) }, nil
}

// openSocket returns a socket for one packet of the flow. The socket queues ICMP errors.
func (f flow) openSocket(ttl int) (int, error) {
	fd, err := syscall.Socket(f.family, f.socketType|syscall.SOCK_NONBLOCK|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		return 0, err
	}
	if err := f.configure(fd, ttl); err != nil {
		syscall.Close(fd)
		return 0, err
	}
	return fd, nil
}

// configure sets the options of a new socket. If the flow shares a port, it also binds the socket.
func (f flow) configure(fd, ttl int) error {
	type option struct{ level, name, value int }
	var options []option
	if f.sharesPort {
		options = append(options, option{unix.SOL_SOCKET, unix.SO_REUSEADDR, 1})
	}
	if f.family == syscall.AF_INET {
		options = append(options, option{unix.SOL_IP, unix.IP_RECVERR, 1}, option{unix.SOL_IP, unix.IP_TTL, ttl})
	} else {
		options = append(options, option{unix.SOL_IPV6, unix.IPV6_RECVERR, 1}, option{unix.SOL_IPV6, unix.IPV6_UNICAST_HOPS, ttl})
		// By default, each socket gets its own flow label. Routers also choose a path by that label, so turn it off.
		options = append(options, option{unix.SOL_IPV6, unix.IPV6_AUTOFLOWLABEL, 0})
	}
	if f.socketType == syscall.SOCK_STREAM {
		// A server might count a connection without data as a failed login, so the handshake must not complete. Delay its last ACK,
		// and let the close of the socket send a reset instead.
		options = append(options, option{unix.SOL_TCP, unix.TCP_QUICKACK, 0})
		if err := unix.SetsockoptLinger(fd, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1}); err != nil {
			return err
		}
	}
	for _, o := range options {
		if err := syscall.SetsockoptInt(fd, o.level, o.name, o.value); err != nil {
			return err
		}
	}
	if !f.sharesPort {
		return nil // The kernel chooses the source when the socket connects.
	}
	return syscall.Bind(fd, f.from)
}

// probe sends one packet, and waits at most replyTimeout for the reply.
func (f flow) probe(ctx context.Context, ttl int) (reply, error) {
	fd, err := f.openSocket(ttl)
	if err != nil {
		return reply{}, err
	}
	socket := os.NewFile(uintptr(fd), "route")
	defer socket.Close()
	raw, _ := socket.SyscallConn()
	defer func() { _ = raw.Control(disconnect) }()
	sent := time.Now()
	events, err := f.send(fd, ttl)
	if err != nil && !errors.Is(err, syscall.EINPROGRESS) {
		return reply{}, err
	}
	defer context.AfterFunc(ctx, func() { socket.Close() })()
	_ = socket.SetDeadline(sent.Add(replyTimeout - sinceTick(sent, deadlineTick)))
	awaited := []unix.PollFd{{Fd: int32(fd), Events: events}}
	var r reply
	var receiveErr error
	tryReceive := func(uintptr) (done bool) {
		if ready, _ := unix.Poll(awaited, 0); ready > 0 {
			r, receiveErr = f.receive(fd, byte(ttl))
		}
		return r.from.IsValid() || receiveErr != nil
	}
	// The reply may be an ICMP error. Go's poller refuses to wait for a read while a socket has an error, but it
	// wakes a writer for every event. So wait with raw.Write, although the callback only reads.
	if raw.Write(tryReceive) != nil {
		// The time is over. If the node was stalled, the reply may have arrived unnoticed, and its router must not count as silent.
		_ = raw.Control(func(fd uintptr) { tryReceive(fd) })
	}
	if receiveErr != nil {
		return reply{}, receiveErr
	}
	if r.from.IsValid() {
		r.roundTrip = min(time.Since(sent), replyTimeout)
	}
	return r, ctx.Err()
}

// disconnect ends a socket's connection, and resets it if it is TCP. To close the socket is not enough: a child process of the agent has
// a copy of each socket until it calls exec. The addresses and ports would stay in use, and the next packet could not be sent.
func disconnect(fd uintptr) {
	nowhere := unix.RawSockaddr{Family: unix.AF_UNSPEC}
	_, _, _ = unix.Syscall(unix.SYS_CONNECT, fd, uintptr(unsafe.Pointer(&nowhere)), unsafe.Sizeof(nowhere))
}

// send sends a SYN or a datagram. It returns the poll events that show a reply of the target.
func (f flow) send(fd, ttl int) (events int16, err error) {
	_, to := SocketAddress(f.to)
	err = syscall.Connect(fd, to)
	if err != nil || f.socketType == syscall.SOCK_STREAM {
		return unix.POLLOUT, err
	}
	// The target may be a name server, which replies only to a valid query. The query's ID is the TTL, so that receive can match an
	// ICMP error with its packet.
	query := new(dns.Msg).SetQuestion(".", dns.TypeA)
	query.Id = uint16(ttl)
	packet, _ := query.Pack()
	_, err = syscall.Write(fd, packet)
	return unix.POLLIN, err
}

// receive reads the reply that is waiting on a socket. It ignores a late reply to a packet with another TTL.
func (f flow) receive(fd int, ttl byte) (reply, error) {
	queryID, control := make([]byte, 2), make([]byte, 128)
	quoted, length, _, _, err := syscall.Recvmsg(fd, queryID, control, syscall.MSG_ERRQUEUE)
	if err != nil {
		// No ICMP error is queued. Unless the socket has failed, the target itself has sent a SYN-ACK, a reset or a datagram.
		code, _ := syscall.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_ERROR)
		if errno := syscall.Errno(code); errno != 0 && errno != syscall.ECONNREFUSED {
			return reply{}, errno
		}
		return reply{from: f.to.Addr(), isFinal: true}, nil
	}
	// An ICMP error quotes the start of the packet that caused it. For UDP, the quoted query ID is that packet's TTL, so ignore an error with
	// another ID. For TCP, the kernel has already matched the error by its sequence number.
	if f.socketType == syscall.SOCK_DGRAM && quoted == len(queryID) && queryID[1] != ttl {
		return reply{}, nil
	}
	// The data is a struct sock_extended_err of 16 bytes, followed by the sender's struct sockaddr_in or sockaddr_in6.
	data := control[syscall.CmsgLen(0):length]
	const typeAt, timeExceeded4, timeExceeded6 = 5, 11, 3
	if f.family == syscall.AF_INET {
		return reply{from: netip.AddrFrom4([4]byte(data[20:])), isFinal: data[typeAt] != timeExceeded4}, nil
	}
	return reply{from: netip.AddrFrom16([16]byte(data[24:])), isFinal: data[typeAt] != timeExceeded6}, nil
}
