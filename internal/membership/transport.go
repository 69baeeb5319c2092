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

	"github.com/musterhq/muster/internal/connlimit"
)

const (
	// maxPacket is the longest datagram that there is.
	maxPacket = 1 << 16
	// receiveBuffer is how much may wait for a process that has no processor for a moment; a kernel that allows less gives what it allows.
	receiveBuffer = 2 << 20
	// maxStreamBytes limits what all incoming streams have sent and take, in bytes: memberlist stores a message before it can decrypt it, and
	// takes up to three times its length. The state of 5,000 members takes 3.6 MB at most.
	maxStreamBytes = 12 << 20
	// streamCost is what a stream takes besides.
	streamCost = 16 << 10
	// One incoming stream may send streamBase bytes, and streamPerMember for each member known here: it carries the sender's list of members.
	// A new member of a large cluster gets that list by its own join, which is not limited.
	streamBase, streamPerMember = 256 << 10, 1 << 10
	// listenRetry is the pause after an error of the network.
	listenRetry = 100 * time.Millisecond
)

// Sockets are TCP and UDP on one port. They can be held before there is all that a Membership needs: what comes meanwhile waits in
// the kernel.
type Sockets struct {
	tcp *net.TCPListener
	udp *net.UDPConn
}

// Bind binds HOST:PORT; without a host all of IPv4, and port 0 takes one that is free.
func Bind(listen string) (*Sockets, error) {
	to, err := net.ResolveTCPAddr("tcp", listen)
	if err != nil || listen == "" {
		return nil, fmt.Errorf("listen on %q: want HOST:PORT", listen)
	}
	at := to.AddrPort()
	if to.IP == nil { // no host: all of them
		at = netip.AddrPortFrom(netip.IPv4Unspecified(), at.Port())
	}
	at = netip.AddrPortFrom(at.Addr().Unmap(), at.Port())
	var s *Sockets
	// A free TCP port may be taken for UDP: then another is tried.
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
	_ = udp.SetReadBuffer(receiveBuffer) // less does too
	return &Sockets{tcp, udp}, nil
}

// Address is HOST:PORT as bound.
func (s *Sockets) Address() string { return s.tcp.Addr().String() }

// Close lets go of the port. It can be called again, and of sockets that a Membership has.
func (s *Sockets) Close() {
	s.tcp.Close()
	s.udp.Close()
}

// transport is the network. memberlist's own makes 64 KiB of garbage for every datagram, which was a third of what an agent in a
// cluster of a hundred did; here it is as much as the datagram has.
type transport struct {
	*Sockets
	log     *log.Logger
	packets chan *memberlist.Packet
	streams chan net.Conn
	// members returns the size of the cluster.
	members func() int

	ctx  context.Context // ends with Shutdown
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

// receive hands on datagrams until Shutdown. Those that come while nobody takes them wait in the kernel, up to its buffer.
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

// accept hands on connections until Shutdown.
func (t *transport) accept() {
	limited := (&connlimit.Limit{Total: maxStreamBytes, Each: streamCost, Sent: true}).Listener(t.tcp)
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

// limitedStream is a connection that is read through a limit.
type limitedStream struct {
	net.Conn
	limited io.Reader
}

func (s limitedStream) Read(b []byte) (int, error) { return s.limited.Read(b) }

// waitToRetry tells, after a pause, whether to go on after an error.
func (t *transport) waitToRetry(err error) bool {
	if t.ctx.Err() == nil {
		t.log.Printf("[ERR] network: %v", err) // as memberlist does, of whose lines a minute shows few
	}
	select {
	case <-t.ctx.Done():
		return false
	case <-time.After(listenRetry):
		return true
	}
}

// FinalAdvertiseAddr implements memberlist.Transport: it is always known before.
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
	return net.DialTimeout("tcp", addr, timeout)
}

// StreamCh implements memberlist.Transport.
func (t *transport) StreamCh() <-chan net.Conn { return t.streams }

// Shutdown implements memberlist.Transport. It can be called again.
func (t *transport) Shutdown() error {
	t.stop()
	t.Close()
	t.done.Wait()
	return nil
}
