package handler

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"syscall"
	"time"

	"golang.org/x/net/icmp"
	"golang.org/x/net/ipv4"
	"golang.org/x/net/ipv6"

	"github.com/musterhq/muster/agent/checks/route"
	"github.com/musterhq/muster/internal/model/check"
)

// pingSocket opens an unprivileged ping socket. If that fails, it opens a raw socket. In a new
// network namespace, even the root user needs the raw socket, because the sysctl
// net.ipv4.ping_group_range allows no group there.
func pingSocket(family, protocol int) (fd int, err error) {
	const flags = syscall.SOCK_NONBLOCK | syscall.SOCK_CLOEXEC
	if fd, err = syscall.Socket(family, syscall.SOCK_DGRAM|flags, protocol); err == nil {
		return fd, nil
	}
	return syscall.Socket(family, syscall.SOCK_RAW|flags, protocol)
}

func canPing() bool {
	fd, err := pingSocket(syscall.AF_INET, syscall.IPPROTO_ICMP)
	return err == nil && syscall.Close(fd) == nil
}

func compileICMP(*Probe) (runFunc, error) { return ping, nil }

// echoes counts the echo requests to one address.
type echoes struct {
	replies, lost int32
	// total is the sum of the round-trip times of all replies. slowest is the longest of these
	// times.
	total, slowest time.Duration
}

func ping(a *attempt) error {
	e, err := reach(a, a.target.Host, 0, a.pingAddress)
	r := a.result
	r.Requests, r.LostRequests = e.replies+e.lost, e.lost
	a.lap(&r.Phases.Processing)
	if err != nil {
		return err
	}
	r.Phases.Processing = e.total / time.Duration(e.replies)
	// The duration has only the lookup and the average round trip. It omits the pauses between
	// requests, and the wait for lost ones.
	r.Duration = r.Phases.Resolve + r.Phases.Processing
	a.passed = "echo reply"
	if r.Requests > 1 {
		a.passed = fmt.Sprintf("%d of %d echo replies", e.replies, r.Requests)
	}
	return nil
}

func (a *attempt) pingAddress(ctx context.Context, address netip.AddrPort) (echoes, *problem) {
	ip := address.Addr()
	family, to := route.SocketAddress(address)
	request := icmp.Type(ipv6.ICMPTypeEchoRequest)
	reply := byte(ipv6.ICMPTypeEchoReply)
	if ip.Is4() {
		request = ipv4.ICMPTypeEcho
		reply = byte(ipv4.ICMPTypeEchoReply)
	}
	fd, err := pingSocket(family, request.Protocol())
	if err != nil {
		return echoes{}, errored("open an ICMP socket, which needs CAP_NET_RAW or net.ipv4.ping_group_range: %v", err)
	}
	socket := os.NewFile(uintptr(fd), "icmp")
	defer socket.Close()
	// A raw socket receives the packets of all hosts, unless it is connected.
	if err := syscall.Connect(fd, to); err != nil {
		return echoes{}, a.explainConnect(ip, err)
	}
	defer context.AfterFunc(ctx, func() { socket.Close() })()
	p := &pinger{socket: socket, request: request, reply: reply, unanswered: map[string]time.Time{}}
	err = p.run(ctx, max(1, cmp.Or(a.spec.ICMP, &check.ICMP{}).Count))
	if p.replies == 0 {
		if err == nil {
			err = ctx.Err()
		}
		return p.echoes, a.explain("echo", err)
	}
	return p.echoes, nil
}

// echoHeader is the length of an echo request's header, in bytes. echoPayload is the length of its
// payload.
const echoHeader, echoPayload = 8, 26

// pinger sends a series of echo requests to one address.
type pinger struct {
	echoes
	socket  *os.File
	request icmp.Type
	reply   byte
	// unanswered has the send time of each request without a reply. The key is the request's random
	// payload. The ICMP ID would not work as a key, because the kernel replaces the ID on a ping
	// socket.
	unanswered map[string]time.Time
}

// run sends count echo requests. It returns when each request has a reply or an error, or when ctx
// ends.
// The result is the last error that a request has had, or nil.
func (p *pinger) run(ctx context.Context, count int32) (last error) {
	var sent, failed int32
	due := time.Now()
	for p.replies+failed < count && ctx.Err() == nil {
		var err error
		if sent < count && !time.Now().Before(due) {
			sent++
			due = due.Add(check.EchoInterval)
			err = p.send(int(sent))
		} else if sent < count {
			err = p.receive(due)
		} else {
			err = p.receive(time.Time{})
		}
		if errno, ok := errors.AsType[syscall.Errno](err); ok {
			failed++
			last = errno
		}
	}
	for _, sendTime := range p.unanswered {
		// The attempt may have timed out just after a request was sent, so the reply may still be
		// on its way. Count a request as lost only if it is older than twice the slowest round
		// trip.
		if time.Since(sendTime) > 2*p.slowest {
			p.lost++
		}
	}
	p.lost = max(p.lost, failed)
	return last
}

func (p *pinger) send(sequence int) error {
	payload := rand.Text()[:echoPayload]
	echo := &icmp.Echo{ID: int(payload[0])<<8 | int(payload[1]), Seq: sequence, Data: []byte(payload)}
	packet, _ := (&icmp.Message{Type: p.request, Body: echo}).Marshal(nil)
	p.unanswered[payload] = time.Now()
	_, err := p.socket.Write(packet)
	return err
}

// receive reads one packet. If deadline is the zero time, the read has no deadline.
func (p *pinger) receive(deadline time.Time) error {
	// If this fails, the read fails too.
	_ = p.socket.SetReadDeadline(deadline)
	buffer := make([]byte, 256)
	n, err := p.socket.Read(buffer)
	// Find the start of the ICMP message by counting from the end, because a raw IPv4 socket puts
	// the IP header before the message.
	// A reply is as long as the request, and its first byte is the ICMP type.
	start := n - echoPayload - echoHeader
	if start < 0 || buffer[start] != p.reply {
		return err
	}
	payload := string(buffer[n-echoPayload : n])
	if sendTime, ok := p.unanswered[payload]; ok {
		delete(p.unanswered, payload)
		took := time.Since(sendTime)
		p.replies++
		p.total += took
		p.slowest = max(p.slowest, took)
	}
	return nil
}
