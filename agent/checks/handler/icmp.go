package handler

import (
	"bytes"
	"context"
	"crypto/rand"
	"net/netip"
	"os"
	"syscall"

	"golang.org/x/net/icmp"
	"golang.org/x/net/ipv4"
	"golang.org/x/net/ipv6"
)

// pingSocket opens a ping socket, or else a raw one. Root needs the second in a new network namespace, where ping_group_range is empty.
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

func ping(a *attempt) error {
	// Connecting a UDP socket sends nothing. It resolves the name, applies the access rules and finds an address with a route.
	route, err := a.dial("udp", a.target.Host, 9)
	if err != nil {
		return err
	}
	route.abort()
	ip := netip.MustParseAddr(a.result.Address)
	family := syscall.AF_INET6
	request := icmp.Type(ipv6.ICMPTypeEchoRequest)
	reply := byte(ipv6.ICMPTypeEchoReply)
	to := syscall.Sockaddr(&syscall.SockaddrInet6{Addr: ip.As16()})
	if ip.Is4() {
		family = syscall.AF_INET
		request = ipv4.ICMPTypeEcho
		reply = byte(ipv4.ICMPTypeEchoReply)
		to = &syscall.SockaddrInet4{Addr: ip.As4()}
	}
	fd, err := pingSocket(family, request.Protocol())
	if err != nil {
		return errored("open an ICMP socket, which needs CAP_NET_RAW or net.ipv4.ping_group_range: %v", err)
	}
	socket := os.NewFile(uintptr(fd), "icmp")
	defer socket.Close()
	if err := syscall.Connect(fd, to); err != nil { // so that a raw socket gets no packets from other hosts
		return a.explain("connect", err)
	}
	deadline, _ := a.ctx.Deadline()
	_ = socket.SetDeadline(deadline) // fails only for a blocking socket
	defer context.AfterFunc(a.parent, func() { socket.Close() })()
	// The kernel replaces the ID of a ping socket's packets, so only the payload identifies the reply.
	payload := []byte(rand.Text())
	packet, _ := (&icmp.Message{Type: request, Body: &icmp.Echo{ID: int(payload[0])<<8 | int(payload[1]), Data: payload}}).Marshal(nil)
	a.lap(&a.result.Phases.Connect)
	defer a.lap(&a.result.Phases.Processing)
	_, err = socket.Write(packet)
	buffer := make([]byte, 256)
	for err == nil {
		var n int
		n, err = socket.Read(buffer)
		// A reply is as long as the request, and begins with its type. A raw IPv4 socket puts the IP header before it.
		if n >= len(packet) && buffer[n-len(packet)] == reply && bytes.HasSuffix(buffer[:n], payload) {
			a.passed = "echo reply"
			return nil
		}
	}
	return a.explain("echo", err)
}
