package attempt

import (
	"net/netip"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/sys/rawsock"
)

// sourceFinder asks the kernel for IPv6 source addresses. It keeps one UDP socket, because opening
// one costs more than the question.
type sourceFinder struct {
	mu     sync.Mutex
	isOpen bool
	fd     int
}

// IPv6Source returns the node's address for packets to an IPv6 address, which must have no zone. It
// returns the zero value if the node has no route to the address. It sends no packet, and caches no
// result.
func (d *Dialer) IPv6Source(ip netip.Addr) netip.Addr {
	f := &d.sources
	f.mu.Lock()
	defer f.mu.Unlock()
	if !f.isOpen {
		fd, err := openSocket(ip, unix.SOCK_DGRAM)
		if err != nil {
			return netip.Addr{}
		}
		f.fd = fd
		f.isOpen = true
	}
	// Without the disconnect, the socket would keep its source address for the next question. It
	// would also keep a port, even after a failed connect.
	defer rawsock.Disconnect(f.fd) //nolint:errcheck // never fails for UDP
	const discardPort = 9
	if connect(f.fd, netip.AddrPortFrom(ip, discardPort)) != nil {
		return netip.Addr{}
	}
	return localAddr(f.fd).Addr()
}
