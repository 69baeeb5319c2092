package hostgw

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"time"

	"github.com/vishvananda/netns"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/network"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// echoPort is the TCP port on which the self-test's second namespace answers PingPods.
	echoPort = 7
	// Any pod can connect to echoPort. These limit the concurrent connections, and the bytes and
	// the time of each.
	maxEchoes, maxEchoBytes, maxEchoTime = 64, 64 << 10, 3 * time.Second
)

// PingPods tests the path from this node's pods to another node's pods with one TCP connection. The
// parameter pods is the other node's pod CIDR. If fullSize is true, a segment of the largest size
// must also get there and back. Both ends agree on that size, so their MTUs may differ.
//
// On each node, RunSelfTest attaches test namespaces to the network in the same way as pods. The
// connection leads from such a namespace on this node to one on the other node, so both nodes
// forward it like the traffic of pods.
//
// The result is PathRefused if a firewall refuses the connection, or if the other agent is dead or
// of version 0.1.0. It is PathUntested unless this node forwards the packets of its own pods.
func (n *Network) PingPods(ctx context.Context, pods netip.Prefix, fullSize bool, timeout time.Duration) spec.NodePathOutcome {
	if n.lastForwarding() != forwardingWorks || !pods.Addr().Is4() {
		return spec.PathUntested
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	conn, outcome := n.dialEcho(ctx, selfTestAddress(pods, 1))
	if outcome != spec.PathAnswered {
		return outcome
	}
	defer abort(conn)
	if !fullSize {
		return spec.PathAnswered
	}
	context.AfterFunc(ctx, func() { abort(conn) })
	if err := echoSegment(conn); err != nil {
		return spec.PathSilent
	}
	return spec.PathAnswered
}

// dialEcho connects from the self-test's first namespace. It returns a connection only with
// PathAnswered.
func (n *Network) dialEcho(ctx context.Context, to netip.Addr) (conn *net.TCPConn, outcome spec.NodePathOutcome) {
	n.pingMu.RLock()
	defer n.pingMu.RUnlock()
	if n.pingNS == nil {
		return nil, spec.PathUntested
	}
	hasSocket := false
	dialer := net.Dialer{Control: func(_, _ string, _ syscall.RawConn) error {
		hasSocket = true
		return nil
	}}
	err := network.InNamespace(*n.pingNS, func() (err error) {
		conn, err = dialer.DialTCP(ctx, "tcp4", netip.AddrPort{}, netip.AddrPortFrom(to, echoPort))
		return err
	})
	switch {
	case err == nil:
		return conn, spec.PathAnswered
	case !hasSocket:
		return nil, spec.PathUntested
	case errors.Is(err, unix.ECONNREFUSED):
		return nil, spec.PathRefused
	}
	return nil, spec.PathSilent
}

func (n *Network) setPingNamespace(ns *netns.NsHandle) {
	n.pingMu.Lock()
	defer n.pingMu.Unlock()
	n.pingNS = ns
}

// abort closes a connection with a reset, so that no socket stays behind and keeps its namespace
// alive.
func abort(conn *net.TCPConn) {
	_ = conn.SetLinger(0) // fails only if the connection is already closed
	conn.Close()
}

// echoSegment sends one segment of the largest size, and waits for its echo.
func echoSegment(conn *net.TCPConn) error {
	raw, err := conn.SyscallConn()
	if err != nil {
		return err
	}
	var size int
	var optionErr error
	err = raw.Control(func(fd uintptr) { size, optionErr = unix.GetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_MAXSEG) })
	if err := errors.Join(err, optionErr); err != nil {
		return err
	}
	segment := make([]byte, size)
	if _, err := conn.Write(segment); err != nil {
		return err
	}
	_, err = io.ReadFull(conn, segment)
	return err
}

// answerPings serves echoPort in a namespace until stop is called.
func answerPings(ctx context.Context, ns netns.NsHandle) (stop func(), err error) {
	var listener *net.TCPListener
	if err := network.InNamespace(ns, func() (err error) {
		listener, err = net.ListenTCP("tcp4", &net.TCPAddr{Port: echoPort})
		return err
	}); err != nil {
		return nil, fmt.Errorf("listen for tests of the pod network: %w", err)
	}
	ctx, cancel := context.WithCancel(ctx)
	var serving sync.WaitGroup
	serving.Go(func() { serveEchoes(ctx, listener) })
	return func() {
		cancel()
		listener.Close()
		serving.Wait()
	}, nil
}

// serveEchoes accepts connections even beyond maxEchoes, and closes those. With a full backlog, the
// node's pods would seem unreachable.
func serveEchoes(ctx context.Context, listener *net.TCPListener) {
	var echoes errgroup.Group
	echoes.SetLimit(maxEchoes)
	for ctx.Err() == nil {
		conn, err := listener.AcceptTCP()
		if err != nil {
			wake.Sleep(ctx, selfTestPause)
			continue
		}
		if !echoes.TryGo(func() error { return sendBack(ctx, conn) }) {
			conn.Close()
		}
	}
	_ = echoes.Wait() // the other node reports a failed echo
}

func sendBack(ctx context.Context, conn *net.TCPConn) error {
	ctx, cancel := context.WithTimeout(ctx, maxEchoTime)
	defer cancel()
	context.AfterFunc(ctx, func() { abort(conn) })
	_, err := io.CopyN(conn, conn, maxEchoBytes)
	return err
}
