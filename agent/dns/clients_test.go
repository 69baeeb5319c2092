package dns

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/net/bpf"
	"golang.org/x/net/ipv4"
)

const (
	guiltyPod, otherPod = "127.77.250.2", "127.77.250.3"
	webService          = "web.shop.svc.cluster.local."
)

// limitedServer is a server whose resolver answers for example.org, and never for other names.
type limitedServer struct {
	*Server
	at      string
	t       *testing.T
	waiting atomic.Int64
	reports chan string
}

func serveLimited(t *testing.T) *limitedServer {
	file := filepath.Join(t.TempDir(), "resolv.conf")
	if err := os.WriteFile(file, []byte("nameserver 192.0.2.53\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	l := &limitedServer{t: t, reports: make(chan string, 100)}
	report := func(from netip.Addr, message string) { l.reports <- from.String() + ": " + message }
	l.Server, l.at = serve(t, Config{Resolv: file, Throttled: report}, func(s *Server) {
		s.forward.exchange = func(ctx context.Context, m *dns.Msg, network, _ string) (*dns.Msg, error) {
			if m.Question[0].Name == "example.org." {
				return address(60)(m, network)
			}
			l.waiting.Add(1)
			<-ctx.Done()
			return nil, ctx.Err()
		}
	})
	return l
}

func (l *limitedServer) dial(network, from string) *dns.Conn {
	l.t.Helper()
	local := map[string]net.Addr{"udp": &net.UDPAddr{IP: net.ParseIP(from)}, "tcp": &net.TCPAddr{IP: net.ParseIP(from)}}[network]
	c, err := (&net.Dialer{LocalAddr: local}).Dial(network, l.at)
	if err != nil {
		l.t.Fatal(err)
	}
	l.t.Cleanup(func() { c.Close() })
	return &dns.Conn{Conn: c}
}

// rcode sends a query and returns the name of the response code, or "none".
func rcode(c *dns.Conn, name string) string {
	m, _, err := (&dns.Client{Timeout: 10 * time.Second}).ExchangeWithConn(new(dns.Msg).SetQuestion(name, dns.TypeA), c)
	if err != nil {
		return "none"
	}
	return dns.RcodeToString[m.Rcode]
}

// hang sends a query that the resolver never answers, and waits until it has arrived there.
func (l *limitedServer) hang(c *dns.Conn) {
	l.t.Helper()
	before := l.waiting.Load()
	if err := c.WriteMsg(new(dns.Msg).SetQuestion("silent.org.", dns.TypeA)); err != nil {
		l.t.Fatal(err)
	}
	for end := time.Now().Add(10 * time.Second); l.waiting.Load() == before; time.Sleep(50 * time.Microsecond) {
		if time.Now().After(end) {
			l.t.Fatalf("only %d queries have reached the resolver", before)
		}
	}
}

func (l *limitedServer) expect(network, from, name, want string) {
	l.t.Helper()
	if got := rcode(l.dial(network, from), name); got != want {
		l.t.Errorf("%s asks for %s over %s: got %s, want %s", from, name, network, got, want)
	}
}

func (l *limitedServer) expectOneReport(text string) {
	l.t.Helper()
	if n := len(l.reports); n != 1 {
		l.t.Fatalf("%d reports, want 1", n)
	}
	if got := <-l.reports; !strings.HasPrefix(got, guiltyPod+": "+text) {
		l.t.Errorf("got the report %q", got)
	}
}

func TestForwardedQueriesAreLimitedPerClientAndNeverBlockClusterNames(t *testing.T) {
	l := serveLimited(t)
	guilty := l.dial("udp", guiltyPod)
	for range clientForwards {
		l.hang(guilty)
	}
	l.expect("udp", guiltyPod, "example.org.", "SERVFAIL")
	l.expect("tcp", guiltyPod, "example.org.", "SERVFAIL")
	l.expect("udp", guiltyPod, webService, "NOERROR")
	l.expect("udp", otherPod, "example.org.", "NOERROR")
	l.expectOneReport("More than 150 DNS queries wait")
	for i := range maxForwards - clientForwards {
		l.hang(l.dial("udp", fmt.Sprint("127.77.250.", 10+i/clientForwards)))
	}
	l.expect("udp", otherPod, "example.com.", "SERVFAIL")
	l.expect("udp", otherPod, "example.org.", "NOERROR") // from the cache
	l.expect("udp", otherPod, webService, "NOERROR")
}

func TestBusyConnectionsOfOneClientLeaveRoomForOthers(t *testing.T) {
	l := serveLimited(t)
	for range clientConns {
		l.hang(l.dial("tcp", guiltyPod))
	}
	l.expect("tcp", guiltyPod, webService, "NOERROR")
	l.expect("tcp", otherPod, webService, "NOERROR")
}

func TestQueriesAboveAClientsRateAreDropped(t *testing.T) {
	l := serveLimited(t)
	guilty := l.dial("udp", guiltyPod)
	limiter := l.client(guilty.LocalAddr()).queries
	limiter.SetLimit(1e-6) // no refill, so that the speed of the machine does not matter
	limiter.AllowN(time.Now(), clientRate-1)
	l.expect("udp", guiltyPod, webService, "NOERROR")
	l.expect("tcp", guiltyPod, webService, "none")
	if err := guilty.WriteMsg(new(dns.Msg).SetQuestion(webService, dns.TypeA)); err != nil {
		t.Fatal(err)
	}
	l.expect("udp", otherPod, webService, "NOERROR")
	guilty.SetReadDeadline(time.Now().Add(100 * time.Millisecond))
	if m, err := guilty.ReadMsg(); err == nil {
		t.Errorf("got a response above the rate: %v", m)
	}
	l.expectOneReport("More than 5000 DNS queries per second")
}

func TestLargeResponsesAreNotCached(t *testing.T) {
	f, _, _ := resolvers(t, "nameserver 192.0.2.1\n", nil)
	f.exchange = func(_ context.Context, m *dns.Msg, network, _ string) (*dns.Msg, error) {
		r, err := address(60)(m, network)
		for r.Len() <= maxCachedBytes {
			r.Answer = append(r.Answer, r.Answer[0])
		}
		return r, err
	}
	if _, err := f.query(t.Context(), new(dns.Msg).SetQuestion("example.org.", dns.TypeA)); err != nil || f.cache.Len() != 0 {
		t.Errorf("got %v and %d cached responses", err, f.cache.Len())
	}
}

func TestKernelDropsOnlyThePacketsOfMutedAddresses(t *testing.T) {
	conn, err := net.ListenUDP("udp4", &net.UDPAddr{IP: net.IPv4(127, 77, 250, 54)})
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	send := func(from, text string) {
		c, err := net.DialUDP("udp4", &net.UDPAddr{IP: net.ParseIP(from)}, conn.LocalAddr().(*net.UDPAddr))
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		c.Write([]byte(text))
	}
	synctest.Test(t, func(t *testing.T) {
		New(Config{}, nil).mute(conn, netip.MustParseAddr(guiltyPod).As4(), true)
		send(guiltyPod, "muted")
		send(otherPod, "other")
		time.Sleep(muteTime)
		synctest.Wait()
		send(guiltyPod, "later")
	})
	conn.SetReadDeadline(time.Now().Add(10 * time.Second))
	for _, want := range []string{"other", "later"} {
		b := make([]byte, 5)
		if _, err := conn.Read(b); err != nil || string(b) != want {
			t.Errorf("got %q, %v; want %q", b, err, want)
		}
	}
}

func TestServerUnmutesWhatAnEarlierServerHasMuted(t *testing.T) {
	packets, err := net.ListenUDP("udp4", &net.UDPAddr{IP: net.IPv4(127, 77, 250, 54)})
	conns, tcpErr := net.Listen("tcp4", "127.77.250.54:0")
	if err != nil || tcpErr != nil {
		t.Fatal(err, tcpErr)
	}
	dropAll, _ := bpf.Assemble([]bpf.Instruction{bpf.RetConstant{Val: 0}})
	if err := ipv4.NewPacketConn(packets).SetBPF(dropAll); err != nil {
		t.Fatal(err)
	}
	go New(Config{}, NewNames()).Serve(t.Context(), packets, conns)
	ask(t, "tcp", conns.Addr().String(), webService, dns.TypeA, nil) // waits until the server runs
	ask(t, "udp", packets.LocalAddr().String(), webService, dns.TypeA, nil)
}
