package daemon

import (
	"fmt"
	"net/netip"

	"golang.org/x/sys/unix"
)

// sockets is a UDP and a TCP socket with the same address. The agent never reads from them, so it
// keeps them as plain file descriptors. If it used a net.Conn, Go's network poller would wake the
// agent for each query.
type sockets struct{ udp, tcp int }

// bind listens on a port of ip. With port 0, it chooses a free one.
func bind(ip netip.Addr, port uint16) (s *sockets, err error) {
	// With port 0, the kernel picks a free UDP port. The same TCP port may be in use, so try
	// several times.
	for range 10 {
		s = &sockets{-1, -1}
		if s.udp, err = bindOne(unix.SOCK_DGRAM, netip.AddrPortFrom(ip, port)); err == nil {
			s.tcp, err = bindOne(unix.SOCK_STREAM, s.address())
		}
		if err == nil {
			return s, nil
		}
		s.close()
		if port != 0 {
			break
		}
	}
	return nil, fmt.Errorf("listen for DNS queries at %s: %w", ip, err)
}

// bindOne creates a UDP or TCP socket and binds it to the given address. The caller must
// close the returned descriptor, even after an error.
func bindOne(kind int, at netip.AddrPort) (int, error) {
	fd, err := unix.Socket(unix.AF_INET, kind|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return -1, err
	}
	// Use IP_FREEBIND, because the address may belong to a network interface that does not exist
	// yet.
	if err := unix.SetsockoptInt(fd, unix.SOL_IP, unix.IP_FREEBIND, 1); err != nil {
		return fd, err
	}
	to := &unix.SockaddrInet4{Addr: at.Addr().As4(), Port: int(at.Port())}
	if kind == unix.SOCK_DGRAM {
		return fd, unix.Bind(fd, to)
	}
	if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1); err != nil {
		return fd, err
	}
	if err := unix.Bind(fd, to); err != nil {
		return fd, err
	}
	return fd, unix.Listen(fd, unix.SOMAXCONN)
}

// address returns the address of the sockets, or the zero value if s is nil.
func (s *sockets) address() netip.AddrPort {
	if s != nil {
		name, _ := unix.Getsockname(s.udp) // after an error, name is nil and the type assertion below fails
		if at, ok := name.(*unix.SockaddrInet4); ok {
			return netip.AddrPortFrom(netip.AddrFrom4(at.Addr), uint16(at.Port))
		}
	}
	return netip.AddrPort{}
}

func (s *sockets) close() {
	if s != nil {
		unix.Close(s.udp)
		unix.Close(s.tcp)
	}
}
