package dns

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sync/errgroup"
	"pgregory.net/rapid"

	"github.com/musterhq/muster/internal/model/spec"
)

func endpoint(ip, host string, ports ...string) spec.Endpoint {
	e := spec.Endpoint{IP: ip, Ready: true, Hostname: host}
	for _, p := range ports {
		var port spec.EndpointPort
		if _, err := fmt.Sscanf(p, "%s %s %d", &port.Name, &port.Protocol, &port.Port); err != nil {
			panic(err)
		}
		e.Ports = append(e.Ports, port)
	}
	return e
}

func headless(all ...spec.Endpoint) *spec.ServiceRoute { return &spec.ServiceRoute{Endpoints: all} }

func shop() spec.ServiceUpdate {
	return spec.ServiceUpdate{Full: true, Services: map[spec.ObjectName]*spec.ServiceRoute{
		{Namespace: "shop", Name: "web"}: headless(endpoint("10.77.1.3", "web-a", "http TCP 8080"),
			endpoint("10.77.2.3", "web-b", "http TCP 8081", "stats UDP 9")),
		{Namespace: "shop", Name: "empty"}: headless(),
		{Namespace: "six", Name: "six"}:    headless(endpoint("fd00::1", "six.a")),
	}}
}

func noShuffle(int, func(i, j int)) {}

// summary formats a response as its response code and records.
func summary(m *dns.Msg) string {
	lines := []string{dns.RcodeToString[m.Rcode]}
	for _, section := range [][]dns.RR{m.Answer, m.Extra} {
		for _, rr := range section {
			if h := rr.Header(); h.Rrtype != dns.TypeOPT {
				lines = append(lines, strings.Join(strings.Fields(rr.String()), " "))
			}
		}
	}
	return strings.Join(lines, "; ")
}

func TestServiceNamesResolveToReadyPods(t *testing.T) {
	names := NewNames()
	names.Update(shop())
	for question, want := range map[string]string{
		"web.shop.svc.cluster.local. A": "NOERROR; web.shop.svc.cluster.local. 1 IN A 10.77.1.3; " +
			"web.shop.svc.cluster.local. 1 IN A 10.77.2.3",
		"WEB.Shop.svc.Cluster.Local. A": "NOERROR; WEB.Shop.svc.Cluster.Local. 1 IN A 10.77.1.3; " +
			"WEB.Shop.svc.Cluster.Local. 1 IN A 10.77.2.3",
		"web.shop.svc.cluster.local. AAAA":      "NOERROR",
		"six.six.svc.cluster.local. AAAA":       "NOERROR; six.six.svc.cluster.local. 1 IN AAAA fd00::1",
		"six-a.six.six.svc.cluster.local. AAAA": "NOERROR; six-a.six.six.svc.cluster.local. 1 IN AAAA fd00::1",
		"web-b.web.shop.svc.cluster.local. A":   "NOERROR; web-b.web.shop.svc.cluster.local. 1 IN A 10.77.2.3",
		"web-c.web.shop.svc.cluster.local. A":   "NXDOMAIN",
		"empty.shop.svc.cluster.local. A":       "NXDOMAIN",
		"gone.shop.svc.cluster.local. A":        "NXDOMAIN",
		"web.other.svc.cluster.local. A":        "NXDOMAIN",
		"shop.svc.cluster.local. A":             "NOERROR",
		"other.svc.cluster.local. A":            "NXDOMAIN",
		"svc.cluster.local. A":                  "NOERROR",
		"cluster.local. A":                      "NOERROR",
		"pod.cluster.local. A":                  "NOERROR",
		"a.b.c.web.shop.svc.cluster.local. A":   "NXDOMAIN",
		"_http._tcp.web.shop.svc.cluster.local. SRV": "NOERROR; _http._tcp.web.shop.svc.cluster.local. 1 IN SRV 0 100 8080 " +
			"web-a.web.shop.svc.cluster.local.; _http._tcp.web.shop.svc.cluster.local. 1 IN SRV 0 100 8081 " +
			"web-b.web.shop.svc.cluster.local.; web-a.web.shop.svc.cluster.local. 1 IN A 10.77.1.3; " +
			"web-b.web.shop.svc.cluster.local. 1 IN A 10.77.2.3",
		"_stats._udp.web.shop.svc.cluster.local. SRV": "NOERROR; _stats._udp.web.shop.svc.cluster.local. 1 IN SRV 0 100 9 " +
			"web-b.web.shop.svc.cluster.local.; web-b.web.shop.svc.cluster.local. 1 IN A 10.77.2.3",
		"_stats._tcp.web.shop.svc.cluster.local. SRV": "NXDOMAIN",
		"_http._tcp.web.shop.svc.cluster.local. A":    "NOERROR",
		"_tcp.web.shop.svc.cluster.local. SRV":        "NOERROR",
		"_sctp.web.shop.svc.cluster.local. SRV":       "NXDOMAIN",
		"web.shop.svc.cluster.local. TXT":             "NOERROR",
	} {
		name, kind, _ := strings.Cut(question, " ")
		reply := new(dns.Msg)
		names.answer(dns.Question{Name: name, Qtype: dns.StringToType[kind], Qclass: dns.ClassINET}, reply, noShuffle)
		if got := summary(reply); got != want {
			t.Errorf("%s\n got %s\nwant %s", question, got, want)
		}
		if soa := len(reply.Ns) == 1; soa != (len(reply.Answer) == 0) {
			t.Errorf("%s: has SOA %v, with %d answers", question, soa, len(reply.Answer))
		}
	}
}

func TestNameWithoutAWorkingClusterIPFallsBackToTerminatingPods(t *testing.T) {
	for want, ready := range map[string][]spec.Endpoint{"10.77.1.3": nil, "10.77.2.3": {endpoint("10.77.2.3", "new")}} {
		names, reply := NewNames(), new(dns.Msg)
		names.Update(spec.ServiceUpdate{Full: true, Services: map[spec.ObjectName]*spec.ServiceRoute{{Namespace: "shop", Name: "web"}: {
			ClusterIP: netip.MustParseAddr("10.96.0.1"), Endpoints: ready, Terminating: []spec.Endpoint{endpoint("10.77.1.3", "old")},
		}}})
		names.answer(dns.Question{Name: "web.shop.svc.cluster.local.", Qtype: dns.TypeA}, reply, noShuffle)
		if got := summary(reply); got != "NOERROR; web.shop.svc.cluster.local. 1 IN A "+want {
			t.Errorf("got %s, want only %s", got, want)
		}
	}
}

func TestServfailBeforeFirstUpdate(t *testing.T) {
	names := NewNames()
	reply := new(dns.Msg)
	names.answer(dns.Question{Name: "web.shop.svc.cluster.local.", Qtype: dns.TypeA}, reply, noShuffle)
	if reply.Rcode != dns.RcodeServerFailure {
		t.Errorf("answered %s before the first update", dns.RcodeToString[reply.Rcode])
	}
}

func TestReverseLookupFollowsEndpoints(t *testing.T) {
	names := NewNames()
	names.Update(shop())
	ip := netip.MustParseAddr("10.77.2.3")
	if got := strings.Join(names.hostNames(ip), " "); got != "web-b.web.shop.svc.cluster.local." {
		t.Errorf("%s is %q", ip, got)
	}
	web := spec.ObjectName{Namespace: "shop", Name: "web"}
	names.Update(spec.ServiceUpdate{Services: map[spec.ObjectName]*spec.ServiceRoute{web: headless(endpoint("10.77.1.3", "web-a"))}})
	if got := names.hostNames(ip); len(got) > 0 {
		t.Errorf("%s is still %q", ip, got)
	}
	names.Update(spec.ServiceUpdate{Services: map[spec.ObjectName]*spec.ServiceRoute{web: nil}})
	if got := names.hostNames(netip.MustParseAddr("10.77.1.3")); len(got) > 0 {
		t.Errorf("after the Service was removed: %q", got)
	}
	for name, want := range map[string]string{
		"3.2.77.10.in-addr.arpa.": "10.77.2.3", "2.77.10.in-addr.arpa.": "invalid IP",
		"x.in-addr.arpa.": "invalid IP", "example.org.": "invalid IP",
	} {
		if got := reverse(name).String(); got != want {
			t.Errorf("%s asks for %s, want %s", name, got, want)
		}
	}
}

func TestIncrementalUpdatesEqualFullUpdate(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		names, want := NewNames(), map[spec.ObjectName]*spec.ServiceRoute{}
		names.Update(spec.ServiceUpdate{Full: true})
		copied := NewNames()
		name := rapid.Custom(func(t *rapid.T) spec.ObjectName {
			return spec.ObjectName{
				Namespace: rapid.SampledFrom([]string{"a", "b"}).Draw(t, "namespace"), Name: rapid.SampledFrom([]string{"x", "y", "z"}).Draw(t, "name"),
			}
		})
		for range rapid.IntRange(1, 20).Draw(t, "changes") {
			if rapid.Bool().Draw(t, "copied") {
				copied.Apply(names.Take(false))
			}
			n := name.Draw(t, "service")
			if rapid.Bool().Draw(t, "removed") {
				delete(want, n)
				names.Update(spec.ServiceUpdate{Services: map[spec.ObjectName]*spec.ServiceRoute{n: nil}})
				continue
			}
			var all []spec.Endpoint
			for _, last := range rapid.SliceOfNDistinct(rapid.IntRange(1, 5), 0, 3, rapid.ID[int]).Draw(t, "pods") {
				all = append(all, endpoint(fmt.Sprintf("10.0.0.%d", last), fmt.Sprintf("pod-%d", last)))
			}
			want[n] = headless(all...)
			names.Update(spec.ServiceUpdate{Services: map[spec.ObjectName]*spec.ServiceRoute{n: want[n]}})
		}
		copied.Apply(names.Take(false))
		if !reflect.DeepEqual(copied.all, names.all) {
			t.Fatalf("the copy has %v, want %v", copied.all, names.all)
		}
		full := NewNames()
		full.Update(spec.ServiceUpdate{Full: true, Services: want})
		for last := range byte(6) {
			if ip := netip.AddrFrom4([4]byte{10, 0, 0, last}); !slices.Equal(names.hostNames(ip), full.hostNames(ip)) {
				t.Fatalf("%s: %q, want %q", ip, names.hostNames(ip), full.hostNames(ip))
			}
		}
		for _, namespace := range []string{"a", "b"} {
			for _, service := range []string{"x", "y", "z"} {
				q := dns.Question{Name: service + "." + namespace + ".svc.cluster.local.", Qtype: dns.TypeA, Qclass: dns.ClassINET}
				is, should := new(dns.Msg), new(dns.Msg)
				names.answer(q, is, noShuffle)
				full.answer(q, should, noShuffle)
				if summary(is) != summary(should) {
					t.Fatalf("%s: %s, want %s", q.Name, summary(is), summary(should))
				}
			}
		}
	})
}

// running is a server on a loopback address.
type running struct {
	*Server
	at string
	// stop returns the result of Serve.
	stop func() error
}

// start runs s until stop is called.
func start(s *Server) (*running, error) {
	var packets net.PacketConn
	var conns net.Listener
	err := errors.New("no port")
	for try := 0; try < 10 && err != nil; try++ { // the TCP port may be taken
		if packets, err = net.ListenPacket("udp4", "127.77.250.53:0"); err == nil {
			if conns, err = net.Listen("tcp4", packets.LocalAddr().String()); err != nil {
				packets.Close()
			}
		}
	}
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- s.Serve(ctx, packets.(*net.UDPConn), conns) }()
	return &running{s, conns.Addr().String(), func() error {
		cancel()
		select {
		case err := <-done:
			return err
		case <-time.After(20 * time.Second):
			return errors.New("the server is still running 20 s after it was stopped")
		}
	}}, nil
}

// serve runs a server until the test ends.
func serve(t *testing.T, cfg Config, change func(*Server)) (*Server, string) {
	t.Helper()
	names := NewNames()
	names.Update(shop())
	if cfg.Resolv == "" {
		cfg.Resolv = filepath.Join(t.TempDir(), "none")
	}
	s := New(cfg, names)
	s.drain = 0
	if change != nil {
		change(s)
	}
	r, err := start(s)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := r.stop(); err != nil {
			t.Error(err)
		}
	})
	return s, r.at
}

func ask(t *testing.T, network, at, name string, kind uint16, change func(*dns.Msg)) *dns.Msg {
	t.Helper()
	m := new(dns.Msg).SetQuestion(name, kind)
	if change != nil {
		change(m)
	}
	client := dns.Client{Net: network, Timeout: 5 * time.Second}
	answer, _, err := client.Exchange(m, at)
	if err != nil {
		t.Fatalf("%s over %s: %v", name, network, err)
	}
	return answer
}

func TestQuestionsAreAnsweredOverUDPAndTCP(t *testing.T) {
	_, at := serve(t, Config{}, nil)
	for _, network := range []string{"udp", "tcp"} {
		m := ask(t, network, at, "web-a.web.shop.svc.cluster.local.", dns.TypeA, nil)
		if summary(m) != "NOERROR; web-a.web.shop.svc.cluster.local. 1 IN A 10.77.1.3" || !m.Authoritative || !m.RecursionAvailable {
			t.Errorf("%s: %v", network, m)
		}
		if m := ask(t, network, at, "3.2.77.10.in-addr.arpa.", dns.TypePTR,
			nil); summary(m) != "NOERROR; 3.2.77.10.in-addr.arpa. 1 IN PTR web-b.web.shop.svc.cluster.local." {
			t.Errorf("%s: %v", network, m)
		}
		if m := ask(t, network, at, "example.org.", dns.TypeA, nil); m.Rcode != dns.RcodeServerFailure {
			t.Errorf("%s: without upstream resolvers: %v", network, m)
		}
		if m := ask(t, network, at, "x.", dns.TypeA, func(m *dns.Msg) { m.Question[0].Qclass = dns.ClassCHAOS }); m.Rcode != dns.RcodeRefused {
			t.Errorf("%s: another class: %v", network, m)
		}
		if m := ask(t, network, at, "x.", dns.TypeA, func(m *dns.Msg) { m.Opcode = dns.OpcodeStatus }); m.Rcode != dns.RcodeNotImplemented {
			t.Errorf("%s: another operation: %v", network, m)
		}
	}
}

func TestResponsesAreTruncatedOnlyOverUDP(t *testing.T) {
	var many []spec.Endpoint
	for i := range 250 {
		many = append(many, endpoint(fmt.Sprintf("10.77.9.%d", i), fmt.Sprintf("pod-%d", i)))
	}
	_, at := serve(t, Config{}, func(s *Server) {
		s.names.Update(spec.ServiceUpdate{Services: map[spec.ObjectName]*spec.ServiceRoute{{Namespace: "shop", Name: "many"}: headless(many...)}})
	})
	const name = "many.shop.svc.cluster.local."
	if m := ask(t, "udp", at, name, dns.TypeA, nil); !m.Truncated || size(m) > dns.MinMsgSize || len(m.Answer) == 0 {
		t.Errorf("over UDP: truncated is %v, %d bytes, %d answers", m.Truncated, size(m), len(m.Answer))
	}
	if m := ask(t, "udp", at, name, dns.TypeA, func(m *dns.Msg) { m.SetEdns0(4096, false) }); size(m) > maxUDP || len(m.Answer) < 50 {
		t.Errorf("over UDP with a larger buffer: %d bytes, %d answers", size(m), len(m.Answer))
	}
	if m := ask(t, "tcp", at, name, dns.TypeA, nil); m.Truncated || len(m.Answer) != 250 {
		t.Errorf("over TCP: truncated is %v, %d answers", m.Truncated, len(m.Answer))
	}
}

// size returns the compressed wire size of a message.
func size(m *dns.Msg) int {
	m.Compress = true
	return m.Len()
}

func TestServeStopsIfCancelledDuringStartup(t *testing.T) {
	rounds := 500
	if testing.Short() {
		rounds = 25
	}
	var starts errgroup.Group
	for range 8 { // run concurrently, so that startups are preempted at different points
		starts.Go(func() error {
			for range rounds {
				r, err := start(New(Config{Resolv: "/none"}, NewNames()))
				if err != nil {
					return err
				}
				if err := r.stop(); err != nil {
					return err
				}
			}
			return nil
		})
	}
	if err := starts.Wait(); err != nil {
		t.Error(err)
	}
}

// startWithUpstream starts a server with a fake upstream resolver.
func startWithUpstream(
	t *testing.T, drain time.Duration, exchange func(context.Context, *dns.Msg, string, string) (*dns.Msg, error),
) *running {
	t.Helper()
	file := filepath.Join(t.TempDir(), "resolv.conf")
	if err := os.WriteFile(file, []byte("nameserver 192.0.2.53\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	s := New(Config{Resolv: file}, NewNames())
	s.forward.exchange, s.drain = exchange, drain
	r, err := start(s)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// checkStops runs the callback with the address of a server, and checks that the server then shuts
// down.
func checkStops(t *testing.T, exchange func(context.Context, *dns.Msg, string, string) (*dns.Msg, error), use func(at string)) {
	t.Helper()
	r := startWithUpstream(t, 0, exchange)
	use(r.at)
	if err := r.stop(); err != nil {
		t.Error(err)
	}
}

func TestStoppingServerFinishesItsQueriesAndConnections(t *testing.T) {
	asked, release := make(chan struct{}, 3), make(chan struct{})
	r := startWithUpstream(t, time.Hour, func(ctx context.Context, m *dns.Msg, network, _ string) (*dns.Msg, error) {
		asked <- struct{}{}
		<-release
		reply, _ := address(0)(m, network)
		return reply, ctx.Err()
	})
	question := new(dns.Msg).SetQuestion("example.org.", dns.TypeA)
	var clients []*dns.Conn
	for i, network := range []string{"tcp", "tcp", "udp"} { // the first client sends its query only after the stop
		c, err := dns.Dial(network, r.at)
		if err != nil {
			t.Fatal(err)
		}
		clients = append(clients, c)
		if i > 0 && c.WriteMsg(question) == nil {
			<-asked
		}
	}
	stopped := make(chan error)
	go func() { stopped <- r.stop() }()
	for c, err := net.Dial("tcp", r.at); err == nil; c, err = net.Dial("tcp", r.at) { // until the server stops accepting
		c.Close()
	}
	close(release)
	clients[0].WriteMsg(question)
	for i, c := range clients {
		c.SetDeadline(time.Now().Add(20 * time.Second))
		if m, err := c.ReadMsg(); err != nil || len(m.Answer) != 1 {
			t.Errorf("client %d got %v, %v", i, m, err)
		}
		c.Close()
	}
	if err := <-stopped; err != nil {
		t.Error(err)
	}
}

func TestServeStopsWhileUpstreamHangs(t *testing.T) {
	asked := make(chan struct{})
	checkStops(t, func(ctx context.Context, _ *dns.Msg, _, _ string) (*dns.Msg, error) {
		close(asked)
		<-ctx.Done()
		return nil, ctx.Err()
	}, func(at string) {
		c, err := dns.Dial("udp", at)
		if err == nil {
			defer c.Close()
			err = c.WriteMsg(new(dns.Msg).SetQuestion("example.org.", dns.TypeA))
		}
		if err != nil {
			t.Fatal(err)
		}
		<-asked
	})
}

func TestUpstreamQueryHonorsCancellation(t *testing.T) {
	for _, network := range []string{"udp", "tcp"} {
		silent, err := net.ListenPacket("udp", "127.77.248.53:0")
		if err != nil {
			t.Fatal(err)
		}
		defer silent.Close()
		at := silent.LocalAddr().String()
		if network == "tcp" {
			l, err := net.Listen("tcp", "127.77.248.53:0")
			if err != nil {
				t.Fatal(err)
			}
			defer l.Close()
			at = l.Addr().String()
		}
		took := upstreamTimeout
		for try := 0; try < 5 && took >= upstreamTimeout; try++ { // retry in case the machine stalls
			ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
			time.AfterFunc(10*time.Millisecond, cancel)
			start := time.Now()
			if m, err := exchange(ctx, new(dns.Msg).SetQuestion("example.org.", dns.TypeA), network, at); err == nil {
				t.Fatalf("%s: got %v", network, m)
			}
			took = time.Since(start)
		}
		if took >= upstreamTimeout {
			t.Errorf("%s: it took %v", network, took)
		}
	}
}

func TestServeStopsWhileClientIsNotReading(t *testing.T) {
	var asked atomic.Int64
	long := func(_ context.Context, m *dns.Msg, _, _ string) (*dns.Msg, error) {
		asked.Add(1)
		r := new(dns.Msg).SetReply(m)
		for range 200 {
			r.Answer = append(r.Answer, &dns.TXT{
				Hdr: dns.RR_Header{Name: m.Question[0].Name, Rrtype: dns.TypeTXT, Class: dns.ClassINET}, Txt: []string{strings.Repeat("x", 250)},
			})
		}
		return r, nil
	}
	checkStops(t, long, func(at string) {
		c, err := net.Dial("tcp", at)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		if err := c.(*net.TCPConn).SetReadBuffer(4096); err != nil {
			t.Fatal(err)
		}
		client := dns.Conn{Conn: c}
		for range maxQueries {
			if err := client.WriteMsg(new(dns.Msg).SetQuestion("example.org.", dns.TypeTXT)); err != nil {
				t.Fatal(err)
			}
		}
		for seen := int64(0); seen == 0 || seen < asked.Load(); <-time.After(100 * time.Millisecond) { // until the server is stuck in a write
			seen = asked.Load()
		}
	})
}

// pipe is a listener with one connection.
type pipe struct {
	net.Listener
	conn net.Conn
}

func (p pipe) Accept() (net.Conn, error) { return p.conn, nil }

func TestWriteTimeoutClosesConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server, client := net.Pipe()
		defer client.Close()
		c, err := (&listener{Listener: pipe{conn: server}, until: t.Context()}).Accept()
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		for _, want := range []time.Duration{tcpIdle, 0} { // the second write fails immediately, because the timeout closed the connection
			start := time.Now()
			if _, err := c.Write([]byte("answer")); err == nil || time.Since(start) != want {
				t.Errorf("write: %v after %v, want an error after %v", err, time.Since(start), want)
			}
		}
	})
}

func TestIdleConnectionsAreLimited(t *testing.T) {
	_, at := serve(t, Config{}, nil)
	before := runtime.NumGoroutine()
	for range 3 * maxConns {
		conn, err := net.Dial("tcp", at)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
	}
	ask(t, "tcp", at, "web.shop.svc.cluster.local.", dns.TypeA, nil)
	for end := time.Now().Add(5 * time.Second); runtime.NumGoroutine() > before+maxConns+20; time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("%d goroutines for idle connections, want at most %d", runtime.NumGoroutine()-before, maxConns)
		}
	}
}

func TestDisallowedClientsGetNoResponse(t *testing.T) {
	_, at := serve(t, Config{Allow: func(netip.Addr) bool { return false }}, nil)
	client := dns.Client{Timeout: 200 * time.Millisecond}
	if m, _, err := client.Exchange(new(dns.Msg).SetQuestion("web.shop.svc.cluster.local.", dns.TypeA), at); err == nil {
		t.Errorf("a disallowed client got a response: %v", m)
	}
}

// resolvers returns a forwarder that uses fake upstream resolvers. The second result records each
// query that the forwarder sends.
// The third is the forwarder's clock, which the test can set.
func resolvers(t *testing.T, file string, answers map[string]func(*dns.Msg, string) (*dns.Msg, error)) (*forwarder, *[]string, *time.Time) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "resolv.conf")
	if err := os.WriteFile(path, []byte(file), 0o600); err != nil {
		t.Fatal(err)
	}
	f := newForwarder(path)
	now := time.Unix(1_700_000_000, 0)
	f.now = func() time.Time { return now }
	var asked []string
	f.exchange = func(_ context.Context, m *dns.Msg, network, server string) (*dns.Msg, error) {
		asked = append(asked, network+" "+server)
		return answers[server](m, network)
	}
	return f, &asked, &now
}

func address(ttl uint32) func(*dns.Msg, string) (*dns.Msg, error) {
	return func(m *dns.Msg, _ string) (*dns.Msg, error) {
		r := new(dns.Msg).SetReply(m)
		r.Answer = []dns.RR{
			&dns.A{Hdr: dns.RR_Header{Name: m.Question[0].Name, Rrtype: dns.TypeA, Class: dns.ClassINET, Ttl: ttl}, A: []byte{192, 0, 2, 1}},
		}
		return r, nil
	}
}

func TestUpstreamsAreTriedInOrder(t *testing.T) {
	f, asked, _ := resolvers(t, "nameserver 127.77.1.53\nnameserver 192.0.2.10\nnameserver 192.0.2.11\nnameserver 192.0.2.12\n",
		map[string]func(*dns.Msg, string) (*dns.Msg, error){
			"192.0.2.10:53": func(*dns.Msg, string) (*dns.Msg, error) { return nil, errors.New("no answer") },
			"192.0.2.11:53": func(m *dns.Msg, _ string) (*dns.Msg, error) {
				return new(dns.Msg).SetRcode(m, dns.RcodeServerFailure), nil
			},
			"192.0.2.12:53": func(m *dns.Msg, network string) (*dns.Msg, error) {
				r, err := address(60)(m, network)
				r.Truncated = network == "udp"
				return r, err
			},
		})
	f.exclude(netip.MustParseAddrPort("127.77.1.53:53")) // the server's own address
	m, err := f.query(t.Context(), new(dns.Msg).SetQuestion("example.org.", dns.TypeA))
	if err != nil || len(m.Answer) != 1 || m.Truncated {
		t.Fatalf("%v, %v", m, err)
	}
	if want := []string{"udp 192.0.2.10:53", "udp 192.0.2.11:53", "udp 192.0.2.12:53", "tcp 192.0.2.12:53"}; !slices.Equal(*asked, want) {
		t.Errorf("queried %v, want %v", *asked, want)
	}
}

func TestResolvConfIsReloadedAfterReadError(t *testing.T) {
	f, _, now := resolvers(t, "nameserver 192.0.2.10\n", nil)
	away := f.path + ".away"
	look := func(when string, want int, errs ...error) {
		t.Helper()
		if err := errors.Join(errs...); err != nil {
			t.Fatal(err)
		}
		*now = now.Add(reloadInterval)
		if len(f.resolvers()) != want {
			t.Errorf("%s: %d resolvers, want %d", when, len(f.resolvers()), want)
		}
	}
	look("at first", 1)
	look("without the file", 0, os.Rename(f.path, away))
	look("with the same file again", 1, os.Rename(away, f.path))
	later := now.Add(time.Hour)
	look("with a file that cannot be read", 0, os.Rename(f.path, away), os.Mkdir(f.path, 0o700), os.Chtimes(f.path, later, later))
	look("with a readable file of the same modification time", 1, os.Remove(f.path), os.Rename(away, f.path), os.Chtimes(f.path, later, later))
}

// lookUp resolves an outside name through a server that uses f.
func lookUp(t *testing.T, f *forwarder, question *dns.Msg) (*dns.Msg, error) {
	s := New(Config{}, NewNames())
	s.forward = f
	return s.lookUp(t.Context(), s.client(&net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)}), question)
}

func TestCacheHonorsTTL(t *testing.T) {
	f, asked, now := resolvers(t, "nameserver 192.0.2.10\n", map[string]func(*dns.Msg, string) (*dns.Msg, error){"192.0.2.10:53": address(60)})
	q := func() uint32 {
		t.Helper()
		m, err := lookUp(t, f, new(dns.Msg).SetQuestion("Example.org.", dns.TypeA))
		if err != nil || len(m.Answer) != 1 {
			t.Fatalf("%v, %v", m, err)
		}
		return m.Answer[0].Header().Ttl
	}
	if got := q(); got != 60 {
		t.Errorf("the first response has a TTL of %d s", got)
	}
	*now = now.Add(50 * time.Second)
	if got := q(); got != 10 || len(*asked) != 1 {
		t.Errorf("after 50 s: TTL %d s, %d upstream queries", got, len(*asked))
	}
	*now = now.Add(11 * time.Second)
	if got := q(); got != 60 || len(*asked) != 2 {
		t.Errorf("after expiry: TTL %d s, %d upstream queries", got, len(*asked))
	}
}

func TestCachesNXDOMAINButNotFailures(t *testing.T) {
	soa := &dns.SOA{Hdr: dns.RR_Header{Name: "org.", Rrtype: dns.TypeSOA, Ttl: 900}, Minttl: 3600}
	fails := true
	f, asked, now := resolvers(t, "nameserver 192.0.2.10\n", map[string]func(*dns.Msg, string) (*dns.Msg, error){
		"192.0.2.10:53": func(m *dns.Msg, _ string) (*dns.Msg, error) {
			r := new(dns.Msg).SetRcode(m, dns.RcodeNameError)
			if fails {
				r.Rcode = dns.RcodeRefused
			}
			r.Ns = []dns.RR{soa}
			return r, nil
		},
	})
	q := new(dns.Msg).SetQuestion("gone.org.", dns.TypeA)
	if _, err := lookUp(t, f, q); err == nil {
		t.Error("a refusal was accepted as an answer")
	}
	fails = false
	for range 3 {
		if m, err := lookUp(t, f, q); err != nil || m.Rcode != dns.RcodeNameError {
			t.Errorf("%v, %v", m, err)
		}
	}
	*now = now.Add(maxNegativeTTL)
	if _, err := lookUp(t, f, q); err != nil {
		t.Error(err)
	}
	if len(*asked) != 3 {
		t.Errorf("%d upstream queries, want one for the failure and two for the missing name", len(*asked))
	}
}

func TestTheCacheIsBounded(t *testing.T) {
	f, _, _ := resolvers(t, "nameserver 192.0.2.10\n", map[string]func(*dns.Msg, string) (*dns.Msg, error){"192.0.2.10:53": address(60)})
	for i := range maxCache + 100 {
		if _, err := f.query(t.Context(), new(dns.Msg).SetQuestion(fmt.Sprintf("n%d.org.", i), dns.TypeA)); err != nil {
			t.Fatal(err)
		}
	}
	if n := f.cache.Len(); n != maxCache {
		t.Errorf("%d answers are cached, want %d", n, maxCache)
	}
}

func virtualWeb() *spec.ServiceRoute {
	return &spec.ServiceRoute{
		ClusterIP: netip.MustParseAddr("10.96.0.7"), Ports: []spec.RoutePort{{Name: "http", Protocol: "TCP", Port: 80, DirectPort: 8080}},
		Endpoints: []spec.Endpoint{endpoint("10.77.1.3", "", "http TCP 8080")},
	}
}

func TestVirtualAddressesAndAliasesResolve(t *testing.T) {
	const suffix = ".v.svc.cluster.local."
	s, at := serve(t, Config{}, nil)
	s.names.Update(spec.ServiceUpdate{Services: map[spec.ObjectName]*spec.ServiceRoute{
		{Namespace: "v", Name: "web"}: virtualWeb(), {Namespace: "v", Name: "alias"}: {ExternalName: "web" + suffix},
		{Namespace: "v", Name: "loop"}: {ExternalName: "loop" + suffix}, {Namespace: "v", Name: "out"}: {ExternalName: "example.org"},
	}})
	for _, tc := range []struct {
		virtual bool
		name    string
		kind    uint16
		want    string
	}{
		{true, "web", dns.TypeA, "NOERROR; web A 10.96.0.7"},
		{true, "_http._tcp.web", dns.TypeSRV, "NOERROR; _http._tcp.web SRV 0 100 80 web; web A 10.96.0.7"},
		{true, "alias", dns.TypeA, "NOERROR; alias CNAME web; web A 10.96.0.7"},
		{true, "alias", dns.TypeAAAA, "NOERROR; alias CNAME web"},
		{true, "out", dns.TypeA, "NOERROR; out CNAME example.org."},
		{true, "loop", dns.TypeA, "SERVFAIL"},
		{false, "web", dns.TypeA, "NOERROR; web A 10.77.1.3"},
		{false, "_http._tcp.web", dns.TypeSRV, "NOERROR; _http._tcp.web SRV 0 100 8080 10-77-1-3.web; 10-77-1-3.web A 10.77.1.3"},
	} {
		s.names.SetVirtual(tc.virtual)
		if got := strings.NewReplacer(suffix, "", " 1 IN", "").Replace(summary(ask(t, "udp", at, tc.name+suffix, tc.kind, nil))); got != tc.want {
			t.Errorf("%+v: %s", tc, got)
		}
	}
}

func TestKubernetesNamesOfPodsResolve(t *testing.T) {
	const suffix = ".cluster.local."
	alias := func(e spec.Endpoint) spec.Endpoint {
		e.HostnameIsAlias = true
		return e
	}
	s, at := serve(t, Config{}, nil)
	s.names.Update(spec.ServiceUpdate{Services: map[spec.ObjectName]*spec.ServiceRoute{
		{Namespace: "v", Name: "db"}: headless(
			endpoint("10.0.0.1", "main", "sql TCP 5432"), alias(endpoint("10.0.0.2", "main")), alias(endpoint("10.0.0.3", "db-x7"))),
		{Namespace: "v", Name: "all"}: headless(alias(spec.Endpoint{
			IP: "10.0.0.1", Hostname: strings.Repeat("n", 100), Ports: []spec.EndpointPort{{Protocol: "TCP", Port: 80}},
		})),
	}})
	for question, want := range map[string]string{
		"10-1-2-3.v.pod A":          "NOERROR; 10-1-2-3.v.pod A 10.1.2.3",
		"10-1-2-3.v.pod AAAA":       "NOERROR",
		"fd00--1.v.pod AAAA":        "NOERROR; fd00--1.v.pod AAAA fd00::1",
		"v.pod A":                   "NOERROR",
		"10-1-2.v.pod A":            "NXDOMAIN",
		"10-1-2-256.v.pod A":        "NXDOMAIN",
		"10-1-2-3.a.v.pod A":        "NXDOMAIN",
		"main.db.v.svc A":           "NOERROR; main.db.v.svc A 10.0.0.1",
		"db-x7.db.v.svc A":          "NOERROR; db-x7.db.v.svc A 10.0.0.3",
		"10-0-0-1.db.v.svc A":       "NOERROR; 10-0-0-1.db.v.svc A 10.0.0.1",
		"10-0-0-3.db.v.svc A":       "NOERROR; 10-0-0-3.db.v.svc A 10.0.0.3",
		"10-0-0-4.db.v.svc A":       "NXDOMAIN",
		"_sql._tcp.db.v.svc SRV":    "NOERROR; _sql._tcp.db.v.svc SRV 0 100 5432 main.db.v.svc; main.db.v.svc A 10.0.0.1",
		"all.v.svc SRV":             "NOERROR; all.v.svc SRV 0 100 80 10-0-0-1.all.v.svc; 10-0-0-1.all.v.svc A 10.0.0.1",
		"dns-version TXT":           `NOERROR; dns-version TXT "1.1.0"`,
		"1.0.0.10.in-addr.arpa PTR": "NOERROR; 1.0.0.10.in-addr.arpa. PTR main.db.v.svc; 1.0.0.10.in-addr.arpa. PTR 10-0-0-1.all.v.svc",
		"3.0.0.10.in-addr.arpa PTR": "NOERROR; 3.0.0.10.in-addr.arpa. PTR 10-0-0-3.db.v.svc",
	} {
		name, kind, _ := strings.Cut(question, " ")
		if kind != "PTR" {
			name += suffix
		}
		reply := ask(t, "udp", at, dns.Fqdn(name), dns.StringToType[kind], nil)
		if got := strings.NewReplacer(suffix, "", " 1 IN", "").Replace(summary(reply)); got != want {
			t.Errorf("%s\n got %s\nwant %s", question, got, want)
		}
	}
}

func BenchmarkUpdateOneOf5000Services(b *testing.B) {
	names := NewNames()
	var u spec.ServiceUpdate
	for i := range 5000 {
		r := headless()
		for j := range 4 {
			r.Endpoints = append(r.Endpoints, endpoint(fmt.Sprintf("10.%d.%d.%d", j, i/250, i%250), "pod"))
		}
		u.Services = map[spec.ObjectName]*spec.ServiceRoute{{Namespace: "a", Name: fmt.Sprint("s", i)}: r}
		names.Update(u)
	}
	for b.Loop() {
		names.Update(u)
	}
}
