package handler

import (
	"cmp"
	"fmt"
	"net"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/agent/checks/resolve"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// serveNames starts a name server, and returns its address.
func serveNames(t *testing.T, handle dns.HandlerFunc) string {
	socket := must(net.ListenPacket("udp", "127.0.0.1:0"))
	t.Cleanup(func() { socket.Close() })
	go (&dns.Server{PacketConn: socket, Handler: handle}).ActivateAndServe()
	return socket.LocalAddr().String()
}

func ignoresQuery(dns.ResponseWriter, *dns.Msg) {}

func answersCode(code int) dns.HandlerFunc {
	return func(w dns.ResponseWriter, query *dns.Msg) { w.WriteMsg(new(dns.Msg).SetRcode(query, code)) }
}

func answersAfter(delay time.Duration) dns.HandlerFunc {
	return func(w dns.ResponseWriter, query *dns.Msg) {
		time.Sleep(delay)
		answerFromNames(w, query)
	}
}

// ifQuestionHas selects a handler by a part of the question, such as its name or its type.
func ifQuestionHas(part string, then, otherwise dns.HandlerFunc) dns.HandlerFunc {
	return func(w dns.ResponseWriter, query *dns.Msg) {
		if strings.Contains(query.Question[0].String(), part) {
			then(w, query)
		} else {
			otherwise(w, query)
		}
	}
}

// nodeAsking returns a node whose resolv.conf has the lines and the name servers.
func nodeAsking(lines string, servers ...string) *Handlers {
	node := newNode(Config{})
	node.resolver = resolve.New(etcWith(lines+"\nnameserver "+strings.Join(servers, "\nnameserver "), ""))
	return node
}

// wantWithin is like want, with a short timeout. It repeats the attempt, because a busy machine may
// stall it.
func (c testCheck) wantWithin(t *testing.T, timeout time.Duration, want string) *check.Attempt {
	t.Helper()
	c.Timeout = timeout
	for range 3 {
		if r := c.run(); fits(r, want) {
			return r
		}
	}
	return c.want(t, want)
}

// Go 1.26 and glibc wait 5 s for each name server, which is a whole attempt; see "timeout" in
// resolv.conf(5).
func TestFaultyFirstNameServersMakeNoTargetFailOrSlow(t *testing.T) {
	testenv.Slow(t, "repeats package resolve with real sockets, for every handler")
	t.Parallel()
	names.Store("site.a.test", "NXDOMAIN")
	names.Store("site.b.test", "NXDOMAIN")
	var attempts sync.WaitGroup
	for _, faulty := range []string{
		serveNames(t, ignoresQuery), "127.0.0.1:1", "not-an-address", serveNames(t, answersCode(dns.RcodeSuccess)),
		serveNames(t, answersCode(dns.RcodeServerFailure)), serveNames(t, answersCode(dns.RcodeRefused)),
		serveNames(t, ifQuestionHas(" AAAA", ignoresQuery, answerFromNames)),
		serveNames(t, ifQuestionHas(" AAAA", answersCode(dns.RcodeServerFailure), answerFromNames)),
		serveNames(t, ifQuestionHas("site.test", answersCode(dns.RcodeServerFailure), answerFromNames)),
	} {
		node := nodeAsking("search a.test b.test test", faulty, faulty, nameServer)
		c := testCheck{target: "tcp://" + named("site", serve(t, drain)), node: node}
		c.WarnAfter = 190 * time.Millisecond
		// A silent server costs the first attempt, which wantWithin repeats.
		attempts.Go(func() { c.wantWithin(t, time.Second, "ok: connected") })
	}
	attempts.Wait()

	node := nodeAsking("options timeout:1", serveNames(t, ignoresQuery), nameServer)
	checks := healthyChecks(t, "127.0.0.1")
	redirect := serveHTTP(t, nil, redirectTo(strings.Replace(checks[0].target, "127.0.0.1", "other.test", 1)))
	proxied := newNode(Config{Proxy: "http://" + named("proxy.test", serveHTTP(t, nil, page("")))})
	proxied.resolver = node.resolver
	for _, c := range append(checks, testCheck{target: "http://" + redirect}, testCheck{target: "http://site.test", node: proxied}) {
		c.target = strings.Replace(c.target, "127.0.0.1", "site.test", 1)
		attempts.Go(func() { c.from(cmp.Or(c.node, node)).wantWithin(t, 4*time.Second, "ok: …") })
	}
	testCheck{target: "http://missing.test"}.from(node).wantAtTimeout(t, "DNS: resolve: no such host")
	testCheck{target: "http://" + named("site.test", serve(t, hangs(t, "")))}.from(node).wantAtTimeout(t, "Timeout: response: …")
	attempts.Wait()
}

func TestControlQueryDecidesWhoseFaultItIs(t *testing.T) {
	testenv.Slow(t, "repeats package resolve with real sockets, for every handler")
	t.Parallel()
	fails, refuses := answersCode(dns.RcodeServerFailure), answersCode(dns.RcodeRefused)
	const ofNode, ofTarget = "errored: resolve: no name server works (SERVER, 127.0.0.1:1): ", "DNS: resolve: the name server SERVER works…"
	var attempts sync.WaitGroup
	for _, tc := range []struct {
		name, others dns.HandlerFunc
		want         string
	}{
		{ignoresQuery, ignoresQuery, ofNode + "response: timed out…"},
		{fails, fails, ofNode + "got SERVFAIL"},
		{refuses, refuses, ofNode + "got REFUSED"},
		{fails, ignoresQuery, ofNode + "got SERVFAIL"},
		{ignoresQuery, fails, ofNode + "response: timed out…"},
		{ignoresQuery, answerFromNames, ofTarget},
		{refuses, answerFromNames, ofTarget},
		{fails, answersCode(dns.RcodeNameError), ofTarget},
		{fails, refuses, ofTarget},
		{answersCode(dns.RcodeNameError), refuses, "DNS: resolve: no such host"},
	} {
		server := serveNames(t, ifQuestionHas("site.test.\t", tc.name, tc.others))
		node := nodeAsking("search . office.invalid", server, "127.0.0.1:1")
		for _, c := range networkChecks("site.test:1") {
			attempts.Go(func() { c.from(node).wantAtTimeout(t, strings.Replace(tc.want, "SERVER", server, 1)) })
		}
	}
	attempts.Wait()
}

func TestTimeoutAfterSlowResolverIsErrored(t *testing.T) {
	t.Parallel()
	node := nodeAsking("", serveNames(t, answersAfter(600*time.Millisecond)))
	var attempts sync.WaitGroup
	for address, want := range map[string]string{
		serve(t, hangs(t, "")):      "errored: resolve: the name servers took … of the timeout of 1s",
		serveHTTP(t, nil, page("")): "ok: status 200",
		closedPort(t):               "Refused: …",
	} {
		attempts.Go(func() {
			testCheck{target: "http://" + named("site.test", address)}.from(node).wantWithin(t, time.Second, want)
		})
	}
	attempts.Wait()
}

func TestOnlyATimeoutAfterALongLookupIsBlamedOnTheResolver(t *testing.T) {
	const timeout = 10 * time.Second
	for _, tc := range []struct {
		reason           check.Reason
		lookup, duration time.Duration
		want             bool
	}{
		{check.ReasonTimeout, timeout/2 + 1, timeout - 1, true},
		{check.ReasonTimeout, timeout / 2, timeout - 1, false},
		{check.ReasonContent, timeout/2 + 1, timeout, true},
		{check.ReasonContent, timeout / 2, timeout, false},
		{check.ReasonContent, timeout/2 + 1, timeout - 1, false},
		{check.ReasonRefused, timeout/2 + 1, timeout, false},
	} {
		a := &attempt{Probe: &Probe{spec: &check.Probe{Timeout: timeout}}, result: &check.Attempt{Duration: tc.duration}}
		a.result.Phases.Resolve = tc.lookup
		if got := a.lostTimeToResolver(failure(tc.reason, "")); got != tc.want {
			t.Errorf("%+v: got %t", tc, got)
		}
	}
}

func TestNameServersOfCheckReplaceFilesOfNode(t *testing.T) {
	t.Parallel()
	node := newNode(Config{Allow: []string{"127.0.0.0/8"}, Deny: []string{"127.0.0.9"}})
	const hosts = "# 127.0.0.4 site.test\n\n127.0.0.3 first SITE.test # second.test"
	node.resolver = resolve.New(etcWith("search test\nnameserver "+nameServer, hosts))
	for _, tc := range []struct{ host, servers, address, want string }{
		{"site.TEST.", "", "127.0.0.3", "Refused: …"},
		{"second.test", "", "127.0.0.2", "Refused: …"},
		{"second", "", "127.0.0.2", "Refused: …"},
		{"site.test", nameServer, "127.0.0.1", "Refused: …"},
		{"site.test", "127.0.0.9 127.0.0.1:1 " + nameServer, "127.0.0.1", "Refused: …"},
		{"second", nameServer, "", "DNS: resolve: no such host"},
		{"site.test", "127.0.0.9", "", "denied: resolve: …127.0.0.9 is denied…"},
		{"site.test", "[::ffff:127.0.0.9]:54", "", "denied: resolve: …127.0.0.9 is denied…"},
		{"site.test", "127.0.0.1:1", "", "errored: resolve: no name server works (127.0.0.1:1): …"},
	} {
		c := testCheck{target: "tcp://" + tc.host + ":1", node: node, Probe: check.Probe{Nameservers: strings.Fields(tc.servers)}}
		if r := c.want(t, tc.want); r.Address != tc.address {
			t.Errorf("%+v: got the address %q", tc, r.Address)
		}
	}
}

func TestNodeMayResolveOnlyOverTCP(t *testing.T) {
	t.Parallel()
	l := listen(t, "127.0.0.1")
	go (&dns.Server{Listener: l, Handler: dns.HandlerFunc(answerFromNames)}).ActivateAndServe()
	node := nodeAsking("options edns0 use-vc", l.Addr().String())
	testCheck{target: "tcp://" + named("site.test", serve(t, drain))}.from(node).want(t, "ok: …")
}

// In our trial, dnsmasq 2.90 refused a name without an upstream server, and gave an extended error.
// It also refused queries above --dns-forward-max while its upstream server was silent, without
// that error.
func TestRefusalOfDnsmasqClearsItOnlyIfItHasNoUpstream(t *testing.T) {
	testenv.Slow(t, "starts real servers")
	if !inNamespace(t) {
		return
	}
	hosts := ""
	for i := range 120 { // too many for UDP
		hosts += fmt.Sprintf("127.0.1.%d many.example.test\n", i)
	}
	silent := strings.Replace(serveNames(t, ignoresQuery), ":", "#", 1)
	for _, tc := range []struct{ port, upstream, want string }{
		{"54", "/broken.test/" + silent, "DNS: resolve: the name server 127.0.0.1:54 works…"},
		{"55", silent, "errored: resolve: no name server works…"},
	} {
		start(t, exec.Command(program(t, "dnsmasq"), "--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--port="+tc.port,
			"--local=/example.test/", "--addn-hosts="+writeFile(t.TempDir(), "hosts", hosts), "--server="+tc.upstream, "--dns-forward-max=2"))
		node := nodeAsking("", "127.0.0.1:"+tc.port)
		waitFor(t, "dnsmasq", func() bool { return fits(testCheck{target: "icmp://many.example.test"}.from(node).run(), "ok: …") })
		atAll("icmp://many.example.test").from(node).want(t, "ok: 127.0.1.0: echo reply; probed 16 of 120 addresses")
		testCheck{target: "http://www.broken.test", node: node, Probe: check.Probe{Timeout: 1500 * time.Millisecond}}.want(t, tc.want)
	}
}
