package attempt

import (
	"encoding/binary"
	"errors"
	"net/netip"
	"os"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// This file has the system calls for probes that use non-blocking sockets. The calls never block,
// so they use RawSyscall and bypass Go's scheduler. A normal system call would wake an extra
// runtime thread each time the agent has been idle.

// openSocket returns a non-blocking socket for the family of an address, or -1 with an error. kind
// is SOCK_STREAM or SOCK_DGRAM.
func openSocket(to netip.Addr, kind int) (int, error) {
	family := unix.AF_INET
	if to.Is6() {
		family = unix.AF_INET6
	}
	fd, err := unix.Socket(family, kind|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	return fd, os.NewSyscallError("socket", err)
}

// startConnect starts a TCP connect. It returns nil if the connect has succeeded or is in progress.
func startConnect(fd int, to netip.AddrPort) error {
	err := connect(fd, to)
	if errors.Is(err, unix.EINPROGRESS) || errors.Is(err, unix.EINTR) {
		return nil
	}
	return os.NewSyscallError("connect", err)
}

// connectResult returns the result of a TCP connect. The error is EINPROGRESS while there is no
// result.
func connectResult(fd int, to netip.AddrPort) error {
	events := pollConnect(fd)
	if events == 0 {
		return unix.EINPROGRESS
	}
	if events&(unix.POLLERR|unix.POLLHUP) != 0 {
		if n, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_ERROR); err == nil && n != 0 {
			return os.NewSyscallError("connect", syscall.Errno(n))
		}
	}
	if selfConnected(fd, to) { // nothing listens on the port, so the socket connected to itself
		return os.NewSyscallError("connect", syscall.ECONNREFUSED)
	}
	return nil
}

// selfConnected reports whether the socket is connected to itself. This can happen if nothing
// listens on a local destination port and the kernel picks that same port as the source port.
func selfConnected(fd int, to netip.AddrPort) bool {
	return to.Port() >= 1024 && localAddr(fd) == to // the kernel never picks a source port below 1024
}

// connect starts a non-blocking connect.
func connect(fd int, to netip.AddrPort) error {
	var port [2]byte
	binary.BigEndian.PutUint16(port[:], to.Port())
	if ip := to.Addr(); ip.Is4() {
		at := unix.RawSockaddrInet4{Family: unix.AF_INET, Port: binary.NativeEndian.Uint16(port[:]), Addr: ip.As4()}
		return errnoErr(unix.RawSyscall(unix.SYS_CONNECT, uintptr(fd), uintptr(unsafe.Pointer(&at)), unsafe.Sizeof(at)))
	}
	at := unix.RawSockaddrInet6{Family: unix.AF_INET6, Port: binary.NativeEndian.Uint16(port[:]), Addr: to.Addr().As16()}
	return errnoErr(unix.RawSyscall(unix.SYS_CONNECT, uintptr(fd), uintptr(unsafe.Pointer(&at)), unsafe.Sizeof(at)))
}

// deferACK saves one packet per connection. With it, the last ACK of the handshake is sent together
// with the request or the FIN. If neither follows, Linux sends the ACK after 200 ms.
//
// The option is TCP_DEFER_ACCEPT, which has this effect on a client's socket. The option stays set
// when the socket is reused. Errors are ignored, because a failure only costs one extra packet.
func deferACK(fd int) { enable(fd, unix.TCP_DEFER_ACCEPT) }

// stopDeferringACKs sends the ACK that is delayed because of deferACK, if there is one. Later ACKs
// are sent as usual.
func stopDeferringACKs(fd int) { enable(fd, unix.TCP_QUICKACK) }

// enable turns a TCP option on.
func enable(fd int, option uintptr) { setOption(fd, unix.IPPROTO_TCP, option, 1) }

// setLowWater sets how many bytes must have arrived before epoll reports a TCP socket as readable.
// Linux also reports it at the end of the connection, and if the receive buffer is full.
func setLowWater(fd, bytes int) { setOption(fd, unix.SOL_SOCKET, unix.SO_RCVLOWAT, int32(bytes)) }

// setOption ignores errors, because the options only make a connection cheaper or faster.
func setOption(fd int, level, option uintptr, value int32) {
	_, _, _ = unix.RawSyscall6(unix.SYS_SETSOCKOPT, uintptr(fd), level, option, uintptr(unsafe.Pointer(&value)), unsafe.Sizeof(value), 0)
}

// shutdown sends FIN. The socket can still receive.
func shutdown(fd int) error {
	return errnoErr(unix.RawSyscall(unix.SYS_SHUTDOWN, uintptr(fd), unix.SHUT_WR, 0))
}

// discard drops up to limit received bytes without copying them. It returns 0 at the end of the
// stream, and -1 with an error.
func discard(fd, limit int) (int, error) {
	n, _, err := unix.RawSyscall6(unix.SYS_RECVFROM, uintptr(fd), 0, uintptr(limit), unix.MSG_TRUNC, 0, 0)
	return int(n), errnoErr(0, 0, err)
}

// hasEnded reports whether both sides have sent FIN, and the peer has acknowledged ours.
func hasEnded(fd int) bool {
	var state uint8 // the first field of tcp_info
	size := uint32(1)
	_, _, _ = unix.RawSyscall6(unix.SYS_GETSOCKOPT,
		uintptr(fd), unix.IPPROTO_TCP, unix.TCP_INFO, uintptr(unsafe.Pointer(&state)), uintptr(unsafe.Pointer(&size)), 0)
	return state == unix.BPF_TCP_CLOSE
}

func read(fd int, b []byte) (int, error) {
	n, _, err := unix.RawSyscall(unix.SYS_READ, uintptr(fd), uintptr(unsafe.Pointer(unsafe.SliceData(b))), uintptr(len(b)))
	return int(n), errnoErr(0, 0, err)
}

func write(fd int, b []byte) (int, error) {
	n, _, err := unix.RawSyscall(unix.SYS_WRITE, uintptr(fd), uintptr(unsafe.Pointer(unsafe.SliceData(b))), uintptr(len(b)))
	return int(n), errnoErr(0, 0, err)
}

// send is like write, with the flags of send(2).
func send(fd int, b []byte, flags int) (int, error) {
	n, _, err := unix.RawSyscall6(unix.SYS_SENDTO,
		uintptr(fd), uintptr(unsafe.Pointer(unsafe.SliceData(b))), uintptr(len(b)), uintptr(flags|unix.MSG_NOSIGNAL), 0, 0)
	return int(n), errnoErr(0, 0, err)
}

func closeSocket(fd int) { _, _, _ = unix.RawSyscall(unix.SYS_CLOSE, uintptr(fd), 0, 0) }

// pollConnect returns the poll events of a connecting socket, or 0 while the connect is in
// progress.
func pollConnect(fd int) int16 {
	var now unix.Timespec
	at := unix.PollFd{Fd: int32(fd), Events: unix.POLLOUT}
	n, _, err := unix.RawSyscall6(unix.SYS_PPOLL, uintptr(unsafe.Pointer(&at)), 1, uintptr(unsafe.Pointer(&now)), 0, 0, 0)
	if err != 0 || n == 0 {
		return 0
	}
	return at.Revents
}

// ready reads the available epoll events without blocking and returns their number.
func ready(epoll int, events []unix.EpollEvent) int {
	n, _, err := unix.RawSyscall6(unix.SYS_EPOLL_PWAIT,
		uintptr(epoll), uintptr(unsafe.Pointer(unsafe.SliceData(events))), uintptr(len(events)), 0, 0, 0)
	if err != 0 {
		return 0
	}
	return int(n)
}

// errnoErr converts the results of RawSyscall to an error, which is nil on success.
func errnoErr(_, _ uintptr, err syscall.Errno) error {
	if err != 0 {
		return err
	}
	return nil
}

// localAddr returns the local address of a socket, or the zero value on error. It uses package
// syscall, because unix.Getsockname makes an extra system call.
func localAddr(fd int) netip.AddrPort {
	switch at, _ := syscall.Getsockname(fd); at := at.(type) {
	case *syscall.SockaddrInet4:
		return netip.AddrPortFrom(netip.AddrFrom4(at.Addr), uint16(at.Port))
	case *syscall.SockaddrInet6:
		return netip.AddrPortFrom(netip.AddrFrom16(at.Addr), uint16(at.Port))
	}
	return netip.AddrPort{}
}
