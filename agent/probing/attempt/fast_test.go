package attempt

import (
	"context"
	"errors"
	"io"
	"net"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"pgregory.net/rapid"

	"github.com/musterhq/muster/internal/model/spec"
)

// resultRecorder is a Callback that records the results of one attempt.
type resultRecorder struct {
	mu      sync.Mutex
	answers []Result
	at      time.Time
	over    chan struct{}
}

func newResultRecorder() *resultRecorder { return &resultRecorder{over: make(chan struct{})} }

func (d *resultRecorder) Done(a Result) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.answers, d.at = append(d.answers, a), time.Now()
	if len(d.answers) == 1 {
		close(d.over)
	}
}

func (d *resultRecorder) wait(t *testing.T) Result {
	t.Helper()
	select {
	case <-d.over:
	case <-time.After(20 * time.Second):
		t.Fatal("an attempt does not end")
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.answers[0]
}

func TestFastPathNeedsIPAddress(t *testing.T) {
	a := New(nil)
	port := port32(t)
	checkBegin := func(name string, q *Request, want Progress) {
		t.Helper()
		for end := time.Now().Add(enough); ; {
			d := newResultRecorder()
			_, got := a.Begin(t.Context(), q, d)
			if got == Pending {
				d.wait(t)
			}
			if got == Pending && want == Finished && time.Now().Before(end) {
				continue // on a busy machine the connect may still be in progress
			}
			if got != want {
				t.Errorf("%s: %v, want %v", name, got, want)
			}
			return
		}
	}
	checkBegin("a GET", get(port, nil), Pending)
	checkBegin("a connection", &Request{Address: "127.0.0.1",
		Probe: &spec.Probe{Timeout: enough, Handler: spec.Handler{TCP: &spec.TCPAction{Port: spec.PortRef{Number: port}}}}}, Finished)
	checkBegin("TLS", get(port, func(h *spec.HTTPAction) { h.Scheme = "HTTPS" }), NotStarted)
	checkBegin("HTTP/2", get(port, func(h *spec.HTTPAction) { h.Protocol = spec.ProtocolHTTP2 }), NotStarted)
	checkBegin("a host name", get(port, func(h *spec.HTTPAction) { h.Host = "localhost" }), NotStarted)
	checkBegin("a connection header",
		get(port, func(h *spec.HTTPAction) { h.Headers = []spec.Header{{Name: "Upgrade", Value: "x"}} }), NotStarted)
	checkBegin("a port that is not declared", get(port, func(h *spec.HTTPAction) { h.Port = spec.PortRef{Name: "none"} }), NotStarted)
	checkBegin("gRPC", check("127.0.0.1", port, "", time.Second), NotStarted)
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if _, got := a.Begin(ended, get(port, nil), newResultRecorder()); got != NotStarted {
		t.Errorf("after cancellation: %v", got)
	}
}

func TestRequestSentByFastPathMatchesNetHTTP(t *testing.T) {
	hosts := []string{"127.0.0.1", "::1", "0::1", "::ffff:127.0.0.1", "10.1.2.3"}
	rapid.Check(t, func(t *rapid.T) {
		q := get(rapid.SampledFrom([]int32{1, 80, 443, 8080, 65535}).Draw(t, "port"), func(a *spec.HTTPAction) {
			a.Path = rapid.OneOf(rapid.StringMatching(`/[a-z/._~0-9-]{0,6}`), rapid.StringMatching(`[/a-z%?#:@ .A\\;+]{0,6}`)).Draw(t, "path")
			a.Scheme = rapid.SampledFrom([]string{"HTTP", "http", ""}).Draw(t, "scheme")
			if rapid.Bool().Draw(t, "a header") {
				a.Headers = []spec.Header{{Name: rapid.SampledFrom([]string{"Host", "User-Agent", "Accept", "X"}).Draw(t, "name"), Value: "y"}}
			}
		})
		q.Address = rapid.SampledFrom(hosts).Draw(t, "host")
		to, ok := q.target()
		if !ok {
			return // this request does not use the fast path
		}
		req, err := request(t.Context(), q.Probe.HTTP, q.Address, int(to.Port()))
		if err != nil {
			t.Fatalf("invalid request: %v", err)
		}
		if want, _ := serialize(req); string(q.appendRequest(nil, to)) != string(want) {
			t.Errorf("%q, want %q", q.appendRequest(nil, to), want)
		}
	})
}

func TestConcurrentAttemptsEachGetOneResult(t *testing.T) {
	t.Parallel()
	a := New(nil)
	ports := []int32{
		rawServer(t, responses[0], nil, closes), rawServer(t, responses[3], []byte{1, 2, 30}, resets),
		rawServer(t, responses[5], nil, closes), 1, rawServer(t, "", nil, hangs),
	}
	want := []string{"ok", "HTTP probe failed with statuscode: 503", "ok", "connection refused", "context deadline exceeded"}
	rounds := 3
	if testing.Short() {
		rounds = 1
	}
	for range rounds {
		var dones []*resultRecorder
		var began []time.Time
		for i := range 300 {
			q := get(ports[i%len(ports)], nil)
			if i%len(ports) == 4 {
				q.Probe.Timeout = 2 * time.Second
			}
			d := newResultRecorder()
			began = append(began, time.Now())
			if result, begun := a.Begin(t.Context(), q, d); begun == Finished {
				d.Done(result)
			} else if begun == NotStarted {
				t.Fatal("the attempt did not start")
			}
			dones = append(dones, d)
		}
		for i, d := range dones {
			result := d.wait(t)
			if !strings.HasSuffix(result.Output, want[i%len(want)]) {
				t.Errorf("%d: %q, want %q", i, result.Output, want[i%len(want)])
			}
			took := d.at.Sub(began[i])
			if hung := i%len(want) == 4; hung && took < 1990*time.Millisecond || took > 12*time.Second {
				t.Errorf("%d took %v", i, took)
			}
		}
		for i, d := range dones {
			d.mu.Lock()
			if len(d.answers) != 1 {
				t.Errorf("attempt %d completed %d times", i, len(d.answers))
			}
			d.mu.Unlock()
		}
	}
	a.poller.mu.Lock()
	defer a.poller.mu.Unlock()
	if a.poller.count != 0 || len(a.poller.slots) > 300 {
		t.Errorf("the poller has %d pending attempts and %d slots", a.poller.count, len(a.poller.slots))
	}
}

func TestSocketIsReusedAfterPeerClose(t *testing.T) {
	a := New(nil)
	// closing starts a server that sends its response and FIN in one packet.
	closing := func(result string) int32 {
		return serve(t, func(c net.Conn, _ string) {
			raw, err := c.(*net.TCPConn).SyscallConn()
			if err != nil {
				t.Error(err)
				return
			}
			_ = raw.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_CORK, 1) })
			if err != nil {
				t.Error(err)
			}
			_, _ = io.WriteString(c, result)
		})
	}
	good := closing(responses[0])
	bad := closing(responses[3])
	open := rawServer(t, responses[0], nil, hangs)
	for i, c := range []struct {
		q     *Request
		want  string
		spare int
	}{
		{get(good, nil), "ok", 1}, {get(good, nil), "ok", 1}, {get(open, nil), "ok", 0}, {get(good, nil), "ok", 1},
		{get(good, nil), "ok", 1}, {get(bad, nil), "HTTP probe failed with statuscode: 503", 1},
		{get(good, nil), "ok", 1}, {get(1, nil), `Get "http://127.0.0.1:1/": dial tcp 127.0.0.1:1: connect: connection refused`, 0},
	} {
		if got := a.Attempt(t.Context(), c.q); got.Output != c.want || len(a.sockets.spare) != c.spare {
			t.Errorf("%d: %q and %d spare sockets, want %q and %d", i, got.Output, len(a.sockets.spare), c.want, c.spare)
		}
	}
}

func TestResponseAfterTimeoutIsIgnored(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			time.AfterFunc(200*time.Millisecond, func() { _, _ = c.Write([]byte(responses[0])) })
		}
	}()
	q := get(int32(l.Addr().(*net.TCPAddr).Port), nil)
	q.Probe.Timeout = 190 * time.Millisecond
	if a := New(nil).Attempt(t.Context(), q); a.Outcome != spec.OutcomeFailure || !strings.Contains(a.Output, "context deadline exceeded") {
		t.Errorf("%v", a)
	}
}

func TestCancelEndsPendingAttempt(t *testing.T) {
	a := New(nil)
	ctx, cancel := context.WithCancel(t.Context())
	q := get(rawServer(t, "", nil, hangs), nil)
	q.Probe.Timeout = time.Hour
	d := newResultRecorder()
	if _, begun := a.Begin(ctx, q, d); begun != Pending {
		t.Fatalf("%v", begun)
	}
	time.Sleep(3 * sweepInterval)
	cancel()
	began := time.Now()
	if result := d.wait(t); result.Outcome != spec.OutcomeFailure || !strings.HasSuffix(result.Output, "context canceled") {
		t.Errorf("%v", result)
	}
	if took := time.Since(began); took > 5*sweepInterval+5*time.Second {
		t.Errorf("it took %v", took)
	}
}

func TestSelfConnectionIsDetected(t *testing.T) {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(fd)
	if err := unix.Bind(fd, &unix.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}); err != nil {
		t.Fatal(err)
	}
	own, err := unix.Getsockname(fd)
	if err != nil {
		t.Fatal(err)
	}
	if err := unix.Connect(fd, own); err != nil {
		t.Fatal(err)
	}
	port := int32(own.(*unix.SockaddrInet4).Port)
	q := &Request{Address: "127.0.0.1", Probe: &spec.Probe{Handler: spec.Handler{TCP: &spec.TCPAction{Port: spec.PortRef{Number: port}}}}}
	c := &conn{socket: socket{fd: fd}}
	c.to, _ = q.target()
	if !selfConnected(c.fd, c.to) {
		t.Error("a self-connection was not detected")
	}
	q.Address = "127.0.0.2"
	c.to, _ = q.target()
	if selfConnected(c.fd, c.to) {
		t.Error("a normal connection was taken for a self-connection")
	}
}

func TestPanicAffectsOnlyItsAttempt(t *testing.T) {
	c := &conn{} // the nil request causes a panic
	if next := c.advance(nil); next != finished || c.result.Outcome != spec.OutcomeErrored ||
		!strings.HasPrefix(c.result.Output, "a bug in muster: panic: ") {
		t.Errorf("%v %+v", next, c.result)
	}
}

func TestDescriptorExhaustionFailsLikePackageNet(t *testing.T) {
	var was syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &was); err != nil {
		t.Fatal(err)
	}
	port := port32(t)
	a := New(nil)
	// Run one attempt first, so that the poller creates its epoll instance. The server stays open,
	// so no socket is kept for reuse.
	a.Attempt(t.Context(), get(rawServer(t, responses[3], nil, hangs), nil))
	none := was
	none.Cur = 3
	if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &none); err != nil {
		t.Fatal(err)
	}
	result := a.Attempt(t.Context(), get(port, nil))
	if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &was); err != nil {
		t.Fatal(err)
	}
	if result.Outcome != spec.OutcomeFailure || !strings.HasSuffix(result.Output, "socket: too many open files") {
		t.Errorf("%v", result)
	}
	if a := a.Attempt(t.Context(), get(port, nil)); a.Outcome != spec.OutcomeSuccess {
		t.Errorf("afterwards: %v", a)
	}
}

// BenchmarkFastPath measures the fast path with many attempts in flight, as in an agent.
func BenchmarkFastPath(b *testing.B) {
	port := rawServer(b, responses[0], nil, hangs)
	tcp := &spec.Probe{Timeout: time.Second, Handler: spec.Handler{TCP: &spec.TCPAction{Port: spec.PortRef{Number: port}}}}
	for name, p := range map[string]*spec.Probe{"HTTP": get(port, nil).Probe, "TCP": tcp} {
		b.Run(name, func(b *testing.B) {
			a, buf := New(nil), make(chan struct{}, 64)
			b.ReportAllocs()
			questions := make([]Request, 64)
			for i := 0; b.Loop(); i++ {
				buf <- struct{}{}
				q := &questions[i%len(questions)]
				*q = Request{Probe: p, Address: "127.0.0.1", raw: q.raw, path: q.path}
				if result, begun := a.Begin(context.Background(), q, release(buf)); begun == Finished {
					release(buf).Done(result)
				} else if begun == NotStarted {
					b.Fatal(errors.New("not begun"))
				}
			}
			for range cap(buf) {
				buf <- struct{}{}
			}
			runtime.KeepAlive(a)
		})
	}
}

type release chan struct{}

func (r release) Done(a Result) {
	if a.Outcome != spec.OutcomeSuccess {
		panic(a.Output)
	}
	<-r
}

// The server counts the SYN, and then the request or the FIN. A separate ACK would be a third
// segment.
func TestTheLastACKOfTheHandshakeTravelsWithTheRequestOrFIN(t *testing.T) {
	for _, deferred := range []int{0, 30} { // seconds; nginx's "listen deferred" drops an ACK that has neither data nor FIN
		l, port := listen(t)
		control(t, l, func(fd int) error { return unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_DEFER_ACCEPT, deferred) })
		_ = l.(*net.TCPListener).SetDeadline(time.Now().Add(enough))
		for _, q := range []*Request{tcpProbe(port), get(port, nil)} {
			a := New(nil)
			for _, socket := range []string{"new", "reused"} {
				n := segmentsOfAttempt(t, a, q, l)
				for try := 0; n != 2 && try < 3; try++ { // on a busy machine, the kernel's timer can send the ACK first
					if socket == "new" {
						a = New(nil)
					}
					n = segmentsOfAttempt(t, a, q, l)
				}
				if n != 2 {
					t.Errorf("HTTP %t, %s socket, listener defers for %d s: %d segments, want 2", q.Probe.HTTP != nil, socket, deferred, n)
				}
			}
		}
	}
}

// Python's http.server uses Nagle's algorithm, so it sends the body only after the ACK of the
// header.
// TestPartOfTheFirstResponseIsAcknowledgedBeforeAWait explains why Linux may delay that ACK.
func TestServerWithNaglesAlgorithmDoesNotWaitForADelayedACK(t *testing.T) {
	const delayedACK = 40 * time.Millisecond
	for header, body := range map[string]string{"Content-Length: 2": "ok", "Transfer-Encoding: chunked": "2\r\nok\r\n0\r\n\r\n"} {
		port := serve(t, func(c net.Conn, _ string) {
			_ = c.(*net.TCPConn).SetNoDelay(false)
			_, _ = io.WriteString(c, "HTTP/1.1 200 OK\r\n"+header+"\r\n\r\n")
			_, _ = io.WriteString(c, body)
			_, _ = io.Copy(io.Discard, c) // a close would send the body at once
		})
		a := New(nil)
		fastest := enough
		for try := 0; fastest >= delayedACK && try < 50; try++ {
			began := time.Now()
			if got := a.Attempt(t.Context(), get(port, nil)); got.Output != "ok" {
				t.Fatal(got)
			}
			fastest = min(fastest, time.Since(began))
		}
		if fastest >= delayedACK {
			t.Errorf("%s: the fastest attempt took %v", header, fastest)
		}
	}
}

// segmentsOfAttempt serves one attempt, and returns how many segments had arrived with its request
// or FIN. The socket is spare afterwards.
func segmentsOfAttempt(t *testing.T, a *Attempter, q *Request, l net.Listener) (segments uint32) {
	t.Helper()
	result := make(resultChan, 1)
	go func() { result <- a.Attempt(t.Context(), q) }()
	c, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	_, _ = c.Read(make([]byte, 4096))
	control(t, c, func(fd int) error {
		info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
		segments = info.Segs_in
		return err
	})
	_, _ = io.WriteString(c, "HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\nxy") // after a complete response, the socket might be closed
	c.Close()
	if got := <-result; got.Outcome != spec.OutcomeSuccess {
		t.Fatal(got)
	}
	a.Wait()
	if len(a.sockets.spare) != 1 {
		t.Fatalf("%d spare sockets, want 1", len(a.sockets.spare))
	}
	return segments
}

func control(t *testing.T, socket any, f func(fd int) error) {
	t.Helper()
	raw, err := socket.(syscall.Conn).SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	_ = raw.Control(func(fd uintptr) { err = f(int(fd)) })
	if err != nil {
		t.Fatal(err)
	}
}
