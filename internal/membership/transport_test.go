package membership

import (
	"io"
	"log"
	"net"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
)

func network(t *testing.T, at string) *transport {
	t.Helper()
	s, err := Bind(at)
	if err != nil {
		t.Fatal(err)
	}
	n := newTransport(s, log.New(io.Discard, "", 0), func() int { return 5000 })
	t.Cleanup(func() { _ = n.Shutdown() })
	return n
}

func (t *transport) port() int { return t.tcp.Addr().(*net.TCPAddr).Port }

func TestDatagramsAndConnectionsArriveOnOnePort(t *testing.T) {
	for _, at := range []string{"127.0.0.1:0", "0.0.0.0:0"} {
		a, b := network(t, "127.0.0.1:0"), network(t, at)
		for _, host := range []string{"127.0.0.1", "localhost"} {
			to := host + ":" + strconv.Itoa(b.port())
			want := []byte("datagram to " + to)
			if _, err := a.WriteTo(want, to); err != nil {
				t.Fatal(err)
			}
			p := <-b.PacketCh()
			if !slices.Equal(p.Buf, want) || p.From.String() != "127.0.0.1:"+strconv.Itoa(a.port()) || time.Since(p.Timestamp) > time.Minute {
				t.Errorf("on %s: %q from %v at %v", at, p.Buf, p.From, p.Timestamp)
			}
			if _, err := b.WriteTo([]byte("back"), p.From.String()); err != nil {
				t.Fatal(err)
			}
			if p := <-a.PacketCh(); string(p.Buf) != "back" {
				t.Errorf("back comes %q", p.Buf)
			}
			conn, err := a.DialTimeout(to, time.Minute)
			if err != nil {
				t.Fatal(err)
			}
			conn.Close()
			taken := <-b.StreamCh()
			if _, err := io.ReadAll(taken); err != nil {
				t.Error(err)
			}
			taken.Close()
		}
	}
}

func TestReceiveAllocatesOnlyDatagramSize(t *testing.T) {
	a, b := network(t, "127.0.0.1:0"), network(t, "127.0.0.1:0")
	to := "127.0.0.1:" + strconv.Itoa(b.port())
	const n = 500
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for range n {
		if _, err := a.WriteTo(make([]byte, 1000), to); err != nil {
			t.Fatal(err)
		}
		<-b.PacketCh()
	}
	runtime.ReadMemStats(&after)
	if each := (after.TotalAlloc - before.TotalAlloc) / n; each > 8000 {
		t.Errorf("allocated %d bytes to send and receive 1,000 bytes", each)
	}
}

func TestShutdownDoesNotBlockOnUnreadTraffic(t *testing.T) {
	a, b := network(t, "127.0.0.1:0"), network(t, "127.0.0.1:0")
	to := "127.0.0.1:" + strconv.Itoa(b.port())
	if _, err := a.WriteTo([]byte("x"), to); err != nil {
		t.Fatal(err)
	}
	conn, err := a.DialTimeout(to, time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	for range 2 {
		if err := b.Shutdown(); err != nil {
			t.Error(err)
		}
	}
}

func TestStreamBudgetEvictsOldStreamsAndFitsLargeClusters(t *testing.T) {
	n := network(t, "127.0.0.1:0")
	arrived := make(chan int64)
	go func() {
		for conn := range n.StreamCh() {
			go func() {
				defer conn.Close()
				all, _ := io.Copy(io.Discard, conn) // memberlist would buffer this data
				arrived <- all
			}()
		}
	}()
	send := func(bytes int) net.Conn {
		conn, err := n.DialTimeout(n.Address(), time.Minute)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		if _, err := conn.Write(make([]byte, bytes)); err != nil {
			t.Fatal(err)
		}
		return conn
	}
	const streams = 2 * maxStreamBytes >> 20
	for range streams {
		send(1 << 20)
	}
	for range streams / 2 { // wait until the transport closes the oldest connections
		<-arrived
	}
	const state = 5000 * (memberlist.MetaMaxSize + 200)
	if err := send(state).(*net.TCPConn).CloseWrite(); err != nil {
		t.Fatal(err)
	}
	for all := range arrived {
		if all == state {
			break
		}
	}
}

func TestStreamLimitDependsOnClusterSize(t *testing.T) {
	s, err := Bind("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	n := newTransport(s, log.New(io.Discard, "", 0), func() int { return 10 })
	t.Cleanup(func() { _ = n.Shutdown() })
	out, err := n.DialTimeout(n.Address(), time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	go func() {
		defer out.Close()
		_, _ = out.Write(make([]byte, 1<<20))
	}()
	in := <-n.StreamCh()
	defer in.Close()
	if got, _ := io.Copy(io.Discard, in); got != 266<<10 {
		t.Errorf("read %d KiB, want 266", got>>10)
	}
}

func TestSocketsQueueTrafficUntilTransportStarts(t *testing.T) {
	a := network(t, "127.0.0.1:0")
	s, err := Bind("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := a.WriteTo([]byte("early"), s.Address()); err != nil {
		t.Fatal(err)
	}
	conn, err := a.DialTimeout(s.Address(), time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	b := newTransport(s, a.log, a.members)
	t.Cleanup(func() { _ = b.Shutdown() })
	if p := <-b.PacketCh(); string(p.Buf) != "early" {
		t.Errorf("%q", p.Buf)
	}
	(<-b.StreamCh()).Close()
}

func TestBindReportsPortInUse(t *testing.T) {
	tcp, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer tcp.Close()
	udp, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer udp.Close()
	for _, taken := range []net.Addr{tcp.Addr(), udp.LocalAddr()} {
		if s, err := Bind(taken.String()); err == nil || !strings.Contains(err.Error(), taken.String()+" is in use") {
			t.Errorf("%v %v: %v, %v", taken.Network(), taken, s, err)
		}
	}
}

func TestBindRejectsInvalidAddress(t *testing.T) {
	for listen, want := range map[string]string{
		"": "want HOST:PORT", "localhost": "want HOST:PORT", "192.0.2.1:0": "cannot assign requested address",
	} {
		if s, err := Bind(listen); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "\n") {
			t.Errorf("%q: %v, %v; want one line with %q", listen, s, err, want)
		}
	}
}
