package membership

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/musterhq/muster/internal/sys/connlimit"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// maxPacket is large enough for any UDP datagram.
	maxPacket = 1 << 16
	// receiveBuffer is the requested UDP socket buffer size. The buffer absorbs packets while the
	// process is starved of CPU.
	receiveBuffer = 2 << 20
	// maxStreamBytes limits the bytes received over all open incoming TCP connections together.
	// Without a limit, an unauthenticated peer could exhaust memory: memberlist allocates up to
	// three times the size of a message before authenticating it. For comparison, a list of 5,000
	// members takes at most 3.6 MB.
	maxStreamBytes = 12 << 20
	// streamCost is the fixed number of bytes that each connection adds to the total that
	// maxStreamBytes limits. Its data is added as well.
	streamCost = 16 << 10
	// An incoming TCP connection carries the sender's member list, so its size limit grows with the
	// cluster. streamBase is the fixed part of the limit, in bytes. streamPerMember is added for
	// each member that the receiver knows.
	//
	// A new member knows few members, but can still join a large cluster. It receives the list over
	// an outgoing connection, which has no limit.
	streamBase, streamPerMember = 256 << 10, 1 << 10
	// listenRetry is the delay after a failed read or accept.
	listenRetry = 100 * time.Millisecond
)

// Sockets are a TCP listener and a UDP socket on the same port. They can be bound before the
// Membership exists. The kernel queues incoming traffic until the Membership reads it.
type Sockets struct {
	tcp *net.TCPListener
	udp *net.UDPConn
}

// Bind listens on HOST:PORT. An empty host means all IPv4 addresses, and port 0 selects a free
// port.
func Bind(listen string) (*Sockets, error) {
	to, err := net.ResolveTCPAddr("tcp", listen)
	if err != nil || listen == "" {
		return nil, fmt.Errorf("listen on %q: want HOST:PORT", listen)
	}
	at := to.AddrPort()
	if to.IP == nil {
		at = netip.AddrPortFrom(netip.IPv4Unspecified(), at.Port())
	}
	at = netip.AddrPortFrom(at.Addr().Unmap(), at.Port())
	var s *Sockets
	// Retry, because the port that the kernel picks for TCP may be in use for UDP.
	for range 10 {
		if s, err = bind(at); err == nil || at.Port() != 0 {
			break
		}
	}
	if errors.Is(err, syscall.EADDRINUSE) {
		return nil, fmt.Errorf("%s is in use by another process: choose another port with --gossip-listen", listen)
	}
	if err != nil {
		return nil, fmt.Errorf("listen on %s: %w", listen, err)
	}
	return s, nil
}

func bind(at netip.AddrPort) (*Sockets, error) {
	tcp, err := net.ListenTCP("tcp", net.TCPAddrFromAddrPort(at))
	if err != nil {
		return nil, err
	}
	port := tcp.Addr().(*net.TCPAddr).AddrPort().Port()
	udp, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.AddrPortFrom(at.Addr(), port)))
	if err != nil {
		return nil, errors.Join(err, tcp.Close())
	}
	_ = udp.SetReadBuffer(receiveBuffer) // a smaller buffer also works
	return &Sockets{tcp, udp}, nil
}

// Address returns the bound HOST:PORT.
func (s *Sockets) Address() string { return s.tcp.Addr().String() }

// Close releases the port. It is idempotent, and safe to call after the sockets were passed to New.
func (s *Sockets) Close() {
	s.tcp.Close()
	s.udp.Close()
}

// transport implements memberlist.Transport. For each datagram, it allocates only as many bytes as
// the datagram contains. memberlist's own transport allocates 64 KiB per datagram, which makes
// garbage collection too expensive.
type transport struct {
	*Sockets
	log     *log.Logger
	packets chan *memberlist.Packet
	streams chan net.Conn
	// members returns the size of the cluster.
	members func() int

	ctx  context.Context // cancelled by Shutdown
	stop context.CancelFunc
	done sync.WaitGroup
}

var _ memberlist.Transport = (*transport)(nil)

func newTransport(s *Sockets, log *log.Logger, members func() int) *transport {
	t := &transport{Sockets: s, log: log, packets: make(chan *memberlist.Packet), streams: make(chan net.Conn), members: members}
	t.ctx, t.stop = context.WithCancel(context.Background())
	t.done.Go(t.receive)
	t.done.Go(t.accept)
	return t
}

// receive passes datagrams to memberlist until Shutdown is called. While memberlist is busy, new
// datagrams wait in the socket buffer.
func (t *transport) receive() {
	buf := make([]byte, maxPacket)
	for {
		n, from, err := t.udp.ReadFromUDPAddrPort(buf)
		at := time.Now()
		switch {
		case err != nil:
			if !t.waitToRetry(err) {
				return
			}
		case n > 0:
			select {
			case <-t.ctx.Done():
				return
			case t.packets <- &memberlist.Packet{Buf: slices.Clone(buf[:n]), From: net.UDPAddrFromAddrPort(from), Timestamp: at}:
			}
		}
	}
}

// accept passes incoming connections to memberlist until Shutdown.
func (t *transport) accept() {
	limited := (&connlimit.Limit{Total: maxStreamBytes, PerConn: streamCost, CountReceived: true}).Listener(t.tcp)
	for {
		conn, err := limited.Accept()
		if err != nil {
			if !t.waitToRetry(err) {
				return
			}
			continue
		}
		select {
		case <-t.ctx.Done():
			conn.Close()
			return
		case t.streams <- limitedStream{conn, io.LimitReader(conn, int64(streamBase+streamPerMember*t.members()))}:
		}
	}
}

// limitedStream is a connection that returns EOF after a maximum number of bytes.
type limitedStream struct {
	net.Conn
	limited io.Reader
}

func (s limitedStream) Read(b []byte) (int, error) { return s.limited.Read(b) }

// waitToRetry logs err and sleeps for listenRetry. It returns false if the transport has been shut
// down.
func (t *transport) waitToRetry(err error) bool {
	if t.ctx.Err() == nil {
		t.log.Printf("[ERR] network: %v", err) // logWriter takes the log level from the [ERR] prefix
	}
	return wake.Sleep(t.ctx, listenRetry)
}

// FinalAdvertiseAddr implements memberlist.Transport. It returns the configured address unchanged.
func (t *transport) FinalAdvertiseAddr(ip string, port int) (net.IP, int, error) {
	addr, err := netip.ParseAddr(ip)
	if err != nil {
		return nil, 0, fmt.Errorf("advertise: %w", err)
	}
	return addr.AsSlice(), port, nil
}

// WriteTo implements memberlist.Transport; addr is HOST:PORT.
func (t *transport) WriteTo(b []byte, addr string) (time.Time, error) {
	to, err := net.ResolveUDPAddr("udp", addr)
	if err != nil {
		return time.Time{}, err
	}
	_, err = t.udp.WriteToUDP(b, to)
	return time.Now(), err
}

// PacketCh implements memberlist.Transport.
func (t *transport) PacketCh() <-chan *memberlist.Packet { return t.packets }

// DialTimeout implements memberlist.Transport.
func (t *transport) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	return shortDialer(timeout).Dial("tcp", addr)
}

// shortDialer returns a dialer for connections that have a deadline. They need no keep-alive, whose
// setup takes four system calls.
func shortDialer(timeout time.Duration) *net.Dialer {
	return &net.Dialer{Timeout: timeout, KeepAlive: -1}
}

// StreamCh implements memberlist.Transport.
func (t *transport) StreamCh() <-chan net.Conn { return t.streams }

// Shutdown implements memberlist.Transport. It is idempotent.
func (t *transport) Shutdown() error {
	t.stop()
	t.Close()
	t.done.Wait()
	return nil
}
