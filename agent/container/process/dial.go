package process

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"time"

	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/network"
	"github.com/musterhq/muster/agent/supervisor"
)

// dialTimeout limits the time to connect to a pod.
const dialTimeout = 10 * time.Second

// Dial implements container.Runtime.
func (r *Runtime) Dial(ctx context.Context, ref container.PodRef, port int) (container.Conn, error) {
	p, err := r.waitForPod(ctx, ref)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	conn, err := p.dial(ctx, port)
	if err != nil {
		return nil, fmt.Errorf("pod %s/%s, port %d: %w", p.rec.Namespace, p.rec.Name, port, err)
	}
	return conn, nil
}

func (p *pod) dial(ctx context.Context, port int) (container.Conn, error) {
	if !p.sup.Alive() {
		return nil, fmt.Errorf("the pod has ended: %w", container.ErrNotRunning)
	}
	if p.rec.Isolation != supervisor.IsolationFull || !p.rec.OwnNetwork {
		var d net.Dialer
		conn, err := d.DialContext(ctx, "tcp", net.JoinHostPort(p.rec.IP, strconv.Itoa(port)))
		if err != nil {
			return nil, connectError(err)
		}
		return conn.(*net.TCPConn), nil
	}
	ns, err := p.openNetwork()
	if err != nil {
		return nil, err
	}
	defer ns.Close()
	var lastErr error
	for _, host := range []string{"127.0.0.1", p.rec.IP} {
		conn, err := dialInside(ctx, ns, host, port)
		if err == nil {
			return conn, nil
		}
		lastErr = err
		if !errors.Is(err, unix.ECONNREFUSED) {
			break
		}
	}
	return nil, connectError(lastErr)
}

// Networks yields the name and the network namespace of each running pod that has its own network.
// A handle is valid until the next one is yielded.
func (r *Runtime) Networks(yield func(pod string, ns netns.NsHandle) bool) {
	for _, p := range r.allPods() {
		if !p.isReady() || p.err != nil || !p.rec.OwnNetwork {
			continue
		}
		ns, err := p.openNetwork()
		if err != nil {
			continue // the pod has ended
		}
		more := yield(p.rec.Namespace+"/"+p.rec.Name, ns)
		ns.Close()
		if !more {
			return
		}
	}
}

func (p *pod) openNetwork() (netns.NsHandle, error) {
	ns, err := netns.GetFromPid(p.sup.PID)
	if err != nil {
		return netns.None(), fmt.Errorf("%w: %w", container.ErrNotRunning, err)
	}
	// If the supervisor has died, ns may belong to another process that has reused its PID. So
	// check that after ns is open.
	if !p.sup.Alive() {
		ns.Close()
		return netns.None(), fmt.Errorf("the pod has ended: %w", container.ErrNotRunning)
	}
	return ns, nil
}

// connectError wraps a dial error in ErrCannotConnect.
func connectError(err error) error {
	if errors.Is(err, unix.ECONNREFUSED) {
		return fmt.Errorf("%w: nothing listens there", container.ErrCannotConnect)
	}
	return fmt.Errorf("%w: %w", container.ErrCannotConnect, err)
}

// dialInside opens a TCP connection in another network namespace. Only one goroutine enters the
// namespace, and the socket must be created on that goroutine. The host must therefore be an IP
// address: with a name, Go may dial from other goroutines.
func dialInside(ctx context.Context, ns netns.NsHandle, host string, port int) (conn *net.TCPConn, err error) {
	addr, err := netip.ParseAddr(host)
	if err != nil || !addr.Is4() || port != int(uint16(port)) {
		return nil, fmt.Errorf("address %q, port %d: want an IPv4 address and a TCP port", host, port)
	}
	err = network.InNamespace(ns, func() (err error) {
		conn, err = new(net.Dialer).DialTCP(ctx, "tcp4", netip.AddrPort{}, netip.AddrPortFrom(addr, uint16(port)))
		return err
	})
	return conn, err
}
