package peers

import (
	"bufio"
	"cmp"
	"context"
	"io"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/loadtest/harness"
	"github.com/musterhq/muster/loadtest/probes"
)

// arrivals records when each target is probed, to judge a schedule without the prober's help. It is
// safe for concurrent use.
type arrivals struct {
	targets int
	period  time.Duration

	mu          sync.Mutex
	connections int64
	// first is the time of the first attempt at any target, and latest has that of the latest
	// attempt at each.
	first  time.Time
	latest map[netip.Addr]time.Time
	ended  gaps
}

// gaps summarizes the times during which a target got no attempt.
type gaps struct {
	longest time.Duration
	// missed counts one attempt for a gap of 1.5 periods, and one for each further period. A limit
	// of two periods would overlook an attempt that is skipped after a late one.
	missed int64
}

func (g *gaps) add(gap, period time.Duration) {
	g.longest = max(g.longest, gap)
	g.missed += int64((gap - period/2) / period)
}

func (a *arrivals) add(target netip.Addr, now time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.connections++
	a.first = cmp.Or(a.first, now)
	a.ended.add(now.Sub(cmp.Or(a.latest[target], a.first)), a.period)
	a.latest[target] = now
}

// summary includes the gaps that have not ended, also those of targets without any attempt.
func (a *arrivals) summary(now time.Time) (connections int64, all gaps) {
	a.mu.Lock()
	defer a.mu.Unlock()
	all = a.ended
	for _, latest := range a.latest {
		all.add(now.Sub(latest), a.period)
	}
	for range a.targets - len(a.latest) {
		all.add(now.Sub(cmp.Or(a.first, now)), a.period)
	}
	return a.connections, all
}

// runTimedTarget implements a child process that serves HTTP on all of 127.0.0.0/8. Its job is a
// load. Its output is like that of probes.RunTargets, with the gaps in addition.
func runTimedTarget(ctx context.Context, in io.Reader, out io.Writer) error {
	var l load
	ctx, cancel, queries, err := harness.ReadJob(ctx, in, &l)
	if err != nil {
		return err
	}
	defer cancel()
	listener, err := (&net.ListenConfig{Control: bindToLoopback, KeepAlive: -1}).Listen(ctx, "tcp4", ":0")
	if err != nil {
		return err
	}
	defer listener.Close()
	a := &arrivals{targets: l.Targets, period: l.Period, latest: map[netip.Addr]time.Time{}}
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			a.add(conn.LocalAddr().(*net.TCPAddr).AddrPort().Addr(), time.Now())
			go respondOK(conn)
		}
	}()
	announced := false
	return answer(ctx, queries, out, func() map[string]int64 {
		if !announced {
			announced = true
			return map[string]int64{probes.KindHTTP: int64(listener.Addr().(*net.TCPAddr).Port)}
		}
		connections, all := a.summary(time.Now())
		return map[string]int64{probes.KindHTTP: connections, "missed": all.missed, "longest": int64(all.longest)}
	})
}

func bindToLoopback(_, _ string, c syscall.RawConn) error {
	var bindErr error
	err := c.Control(func(fd uintptr) { bindErr = unix.BindToDevice(int(fd), "lo") })
	return cmp.Or(err, bindErr)
}

func respondOK(conn net.Conn) {
	defer conn.Close()
	if _, err := http.ReadRequest(bufio.NewReader(conn)); err == nil {
		_, _ = io.WriteString(conn, "HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nContent-Length: 3\r\nConnection: close\r\n\r\nok\n")
	}
}
