package handler

import (
	"cmp"
	"context"
	"errors"
	"net/netip"
	"os"
	"syscall"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/model/check"
)

const (
	// hopWait limits the wait for the answer to one packet. A Linux router sends a node one ICMP error in that time.
	hopWait = time.Second
	// maxSilentHops is the number of silent hops in a row that ends a trace.
	maxSilentHops = 3
	// maxTraceWait limits the wait for a trace's start, and so the queue. It is enough for 16 failures and a trial with 20 targets.
	maxTraceWait = 40 * time.Second
	// tracePort is the UDP port for icmp:// targets. IANA reserves it for traceroute, so the target answers "port unreachable".
	tracePort = 33434
)

// Trace finds the routers on the way to an address of a target. It needs no privileges. The node starts one trace a second, so Trace
// may wait for up to 40 s, and then takes up to 60 s. If the trace can't run, the path's message says why.
func (h *Handlers) Trace(ctx context.Context, target *check.Target, address string) *check.Path {
	path := &check.Path{Time: time.Now()}
	if err := h.trace(ctx, target, address, path); err != nil {
		path.Hops = nil
		path.Message = err.Error()
	}
	return path
}

func (h *Handlers) trace(ctx context.Context, target *check.Target, address string, path *check.Path) error {
	ip, err := netip.ParseAddr(address)
	switch {
	case !h.cfg.Trace:
		return errors.New(check.NoTrace)
	case target.Handler == check.HandlerExec:
		return errors.New("a plugin opens its own connections")
	case h.usesProxy(target):
		return errors.New("the node reaches the target through a proxy")
	case err != nil:
		return errors.New("the attempt has no address")
	}
	path.Address = address
	ip = ip.Unmap()
	if denial := h.access.check(ip); denial != nil {
		return denial
	}
	queued, cancel := context.WithTimeout(ctx, maxTraceWait)
	defer cancel()
	if h.traces.Wait(queued) != nil { // at once, if the turn would come too late
		return errors.New(check.TooManyTraces)
	}
	path.Time = time.Now()
	t := tracer{path: path, to: netip.AddrPortFrom(ip, uint16(cmp.Or(target.Port, tracePort))), kind: syscall.SOCK_STREAM}
	if target.Handler == check.HandlerICMP || target.Handler == check.HandlerDNS {
		t.kind = syscall.SOCK_DGRAM
	}
	return t.run(ctx)
}

// tracer is the state of one trace. Each packet has its own socket, because an ICMP error ends a TCP connection, and makes the next
// send of a UDP socket fail.
type tracer struct {
	path *check.Path
	to   netip.AddrPort
	// kind is SOCK_STREAM or SOCK_DGRAM.
	kind int
	// family and from are the same for all packets, so that a router with several paths chooses the same one.
	family int
	from   syscall.Sockaddr
	// ended means that the target has answered, or that a router has rejected the packet.
	ended bool
}

func (t *tracer) run(ctx context.Context) error {
	source := sourceFor(t.to.Addr())
	if !source.IsValid() {
		return errors.New("the node has no route to the address")
	}
	t.family, t.from = socketAddress(netip.AddrPortFrom(source, 0))
	reserved, err := t.open(1) // keeps attempts from taking the port between two packets
	if err != nil {
		return err
	}
	defer syscall.Close(reserved)
	t.from, _ = syscall.Getsockname(reserved) // can't fail on an open socket
	for ttl, silent := 1, 0; ttl <= check.MaxPathHops && silent < maxSilentHops && !t.ended; ttl++ {
		hop := check.PathHop{TTL: int32(ttl)}
		for try := 0; try < 2 && hop.Address == ""; try++ { // a healthy router may have reached its limit of ICMP errors
			if err := t.probe(ctx, &hop); err != nil {
				return err
			}
		}
		t.path.Hops = append(t.path.Hops, hop)
		silent++
		if hop.Address != "" {
			silent = 0
		}
	}
	return nil
}

// open returns a socket that is bound to t.from, and that queues ICMP errors.
func (t *tracer) open(ttl int) (int, error) {
	fd, err := syscall.Socket(t.family, t.kind|syscall.SOCK_NONBLOCK|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		return 0, err
	}
	set := func(level, option, value int) { err = cmp.Or(err, syscall.SetsockoptInt(fd, level, option, value)) }
	set(unix.SOL_SOCKET, unix.SO_REUSEADDR, 1)
	if t.family == syscall.AF_INET {
		set(unix.SOL_IP, unix.IP_RECVERR, 1)
		set(unix.SOL_IP, unix.IP_TTL, ttl)
	} else {
		set(unix.SOL_IPV6, unix.IPV6_RECVERR, 1)
		set(unix.SOL_IPV6, unix.IPV6_UNICAST_HOPS, ttl)
		set(unix.SOL_IPV6, unix.IPV6_AUTOFLOWLABEL, 0) // each socket would get its own label, by which routers choose a path
	}
	if t.kind == syscall.SOCK_STREAM {
		// A reset replaces the last ACK of the handshake. So the server sees no connection, which it might count as a failed login.
		set(unix.SOL_TCP, unix.TCP_QUICKACK, 0)
		err = cmp.Or(err, unix.SetsockoptLinger(fd, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1}))
	}
	if err = cmp.Or(err, syscall.Bind(fd, t.from)); err != nil {
		syscall.Close(fd)
	}
	return fd, err
}

// probe sends one packet, and fills in the hop if an answer arrives within hopWait.
func (t *tracer) probe(ctx context.Context, hop *check.PathHop) error {
	fd, err := t.open(int(hop.TTL))
	if err != nil {
		return err
	}
	socket := os.NewFile(uintptr(fd), "trace")
	defer socket.Close()
	_, to := socketAddress(t.to)
	sent := time.Now()
	err = syscall.Connect(fd, to)
	awaited := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLOUT}}
	if err == nil && t.kind == syscall.SOCK_DGRAM {
		query := new(dns.Msg).SetQuestion(".", dns.TypeA) // a name server ignores other data
		query.Id = uint16(hop.TTL)
		packet, _ := query.Pack()
		_, err = syscall.Write(fd, packet)
		awaited[0].Events = unix.POLLIN
	}
	if err != nil && !errors.Is(err, syscall.EINPROGRESS) {
		return err
	}
	defer context.AfterFunc(ctx, func() { socket.Close() })()
	_ = socket.SetDeadline(sent.Add(hopWait))
	raw, _ := socket.SyscallConn()
	var from netip.Addr
	err = nil
	_ = raw.Write(func(uintptr) bool { // Go's poller wakes a writer for every event, and refuses to wait for a read after an error
		if ready, _ := unix.Poll(awaited, 0); ready > 0 {
			from, err = t.receive(fd, byte(hop.TTL))
		}
		return from.IsValid() || err != nil
	})
	if from.IsValid() {
		hop.Address, hop.RTT = from.String(), min(time.Since(sent), hopWait)
	}
	return cmp.Or(err, ctx.Err())
}

// receive returns the sender of the answer that is waiting on a socket. It returns the zero value for a late answer to another TTL.
func (t *tracer) receive(fd int, ttl byte) (from netip.Addr, _ error) {
	id, control := make([]byte, 2), make([]byte, 128)
	quoted, length, _, _, err := syscall.Recvmsg(fd, id, control, syscall.MSG_ERRQUEUE)
	if err != nil { // without an ICMP error, it is a SYN-ACK, a reset or a datagram
		code, _ := syscall.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_ERROR)
		if errno := syscall.Errno(code); errno != 0 && errno != syscall.ECONNREFUSED {
			return from, errno
		}
		t.ended, t.path.Reached = true, true
		return t.to.Addr(), nil
	}
	if t.kind == syscall.SOCK_DGRAM && quoted == len(id) && id[1] != ttl { // for TCP, the kernel compares the sequence number
		return from, nil
	}
	// The data is a struct sock_extended_err of 16 bytes, followed by the sender's struct sockaddr_in or sockaddr_in6.
	data := control[syscall.CmsgLen(0):length]
	const typeAt, timeExceeded4, timeExceeded6 = 5, 11, 3
	if t.family == syscall.AF_INET {
		from, t.ended = netip.AddrFrom4([4]byte(data[20:])), data[typeAt] != timeExceeded4
	} else {
		from, t.ended = netip.AddrFrom16([16]byte(data[24:])), data[typeAt] != timeExceeded6
	}
	t.path.Reached = t.ended && from == t.to.Addr()
	return from, nil
}

// socketAddress converts an address for system calls.
func socketAddress(a netip.AddrPort) (family int, _ syscall.Sockaddr) {
	if a.Addr().Is4() {
		return syscall.AF_INET, &syscall.SockaddrInet4{Addr: a.Addr().As4(), Port: int(a.Port())}
	}
	return syscall.AF_INET6, &syscall.SockaddrInet6{Addr: a.Addr().As16(), Port: int(a.Port())}
}
