package hostgw

import (
	"bytes"
	"context"
	"crypto/rand"
	"net"
	"net/netip"
	"time"

	"github.com/vishvananda/netns"
	"golang.org/x/net/icmp"
	"golang.org/x/net/ipv4"
	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/network"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// echoHeaders is the size of the IPv4 and ICMP headers of a ping.
	echoHeaders = 28
	// nonceBytes is the size of the random data that identifies a ping.
	nonceBytes = 16
)

// PingPods tests the path from this node's pods to another node's pods with one ICMP echo request. The parameter pods is the other node's
// pod CIDR. If fullSize is true, the packet is as large as the pods' MTU.
//
// On each node, RunSelfTest attaches test namespaces to the network in the same way as pods. The request goes from such a namespace on this
// node to one on the other node, so both nodes forward it like the traffic of pods.
//
// The result is PathUntested if this node's own pod network does not work, or if the agent lacks CAP_NET_RAW.
func (n *Network) PingPods(ctx context.Context, pods netip.Prefix, fullSize bool, timeout time.Duration) spec.PathOutcome {
	if n.Unavailable() != "" || !pods.Addr().Is4() {
		return spec.PathUntested
	}
	conn, err := n.dialICMP(selfTestAddress(pods, 1))
	if err != nil {
		return spec.PathUntested
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	context.AfterFunc(ctx, func() { conn.Close() })
	size := nonceBytes
	if fullSize {
		mtu, err := pathMTU(conn)
		if err != nil {
			return spec.PathUntested
		}
		size = mtu - echoHeaders
	}
	if !echoes(conn, size) {
		return spec.PathSilent
	}
	return spec.PathAnswered
}

// dialICMP opens a raw ICMP socket to the given address. The socket belongs to a network
// namespace that RunSelfTest has attached like a pod.
func (n *Network) dialICMP(to netip.Addr) (conn *net.IPConn, err error) {
	n.pingMu.RLock()
	defer n.pingMu.RUnlock()
	if n.pingNS == nil {
		return nil, network.ErrNoNetwork
	}
	err = network.InNamespace(*n.pingNS, func() (err error) {
		conn, err = net.DialIP("ip4:icmp", nil, &net.IPAddr{IP: to.AsSlice()})
		return err
	})
	return conn, err
}

func (n *Network) setPingNamespace(ns *netns.NsHandle) {
	n.pingMu.Lock()
	defer n.pingMu.Unlock()
	n.pingNS = ns
}

func pathMTU(conn *net.IPConn) (mtu int, err error) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return 0, err
	}
	var optionErr error
	err = raw.Control(func(fd uintptr) { mtu, optionErr = unix.GetsockoptInt(int(fd), unix.IPPROTO_IP, unix.IP_MTU) })
	if err != nil {
		return 0, err
	}
	return mtu, optionErr
}

// echoes sends an echo request with size bytes of data, and reports whether the reply arrives before conn fails or is closed.
func echoes(conn *net.IPConn, size int) bool {
	data := make([]byte, size)
	_, _ = rand.Read(data[:nonceBytes]) // never fails
	request := icmp.Message{Type: ipv4.ICMPTypeEcho, Body: &icmp.Echo{Data: data}}
	packet, _ := request.Marshal(nil) // Marshal fails only for an invalid message
	if _, err := conn.Write(packet); err != nil {
		return false
	}
	// The socket gets all ICMP packets from the remote address, including the replies to concurrent tests. So wait
	// for a reply that contains this request's random data.
	buffer := make([]byte, size+echoHeaders)
	for {
		length, _, err := conn.ReadFromIP(buffer)
		if err != nil {
			return false
		}
		isReply := length > 0 && ipv4.ICMPType(buffer[0]) == ipv4.ICMPTypeEchoReply
		if isReply && bytes.HasSuffix(buffer[:length], data) {
			return true
		}
	}
}
