package handler

import (
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/musterhq/muster/agent/checks/resolve"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// politeListener makes a server close its connections only after the client, so that the server
// causes no reset. The server sends last before that.
type politeListener struct {
	net.Listener
	last string
}

type politeConn struct {
	net.Conn
	last string
}

func (l politeListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	return politeConn{c, l.last}, err
}

func (c politeConn) Close() error {
	go func() {
		c.SetDeadline(time.Time{})
		drain(c)
		io.WriteString(c, c.last)
		c.Conn.Close()
	}()
	return nil
}

// healthyChecks starts a server for each scheme that has ports, and returns their checks.
func healthyChecks(t *testing.T, ip string) []testCheck {
	large := page(strings.Repeat("x", 100<<10))
	return []testCheck{
		{target: "http://" + serveHTTPOn(t, politeListener{listen(t, ip), ""}, nil, large)},
		{target: "https://" + serveHTTPOn(t, politeListener{listen(t, ip), ""}, siteTLS, large)},
		{target: "ws://" + serveHTTPOn(t, politeListener{listen(t, ip), ""}, nil, echoMessages)},
		{target: "wss://" + serveHTTPOn(t, politeListener{listen(t, ip), ""}, siteTLS, echoMessages)},
		{target: "tcp://" + serveOn(t, listen(t, ip), says("220 hello\r\n"))},
		{target: "tls://" + serveOn(t, listen(t, ip), overTLS(siteTLS, says("220 hello\r\n")))},
		{target: "grpc://" + serveGRPC(t, politeListener{listen(t, ip), "late"}, nil)},
		{target: "grpcs://" + serveGRPC(t, politeListener{listen(t, ip), ""}, siteTLS)},
		{target: "postgres://monitor@" + serveOn(t, listen(t, ip), says(postgresLogin+postgresLogin))},
		{target: "mysql://monitor@" + serveOn(t, listen(t, ip), says(mysqlLogin+mysqlPacket(1, mysqlOK)))},
		{target: "redis://monitor@" + serveOn(t, listen(t, ip), says(redisLogin+"$-1\r\n"))},
		withQuery("dns://"+serveUDP(t, ip, replies(withRecords("A 192.0.2.1"))), check.DNS{}),
	}
}

func TestIPv6TargetsWork(t *testing.T) {
	t.Parallel()
	for _, c := range healthyChecks(t, "::1") {
		if r := c.want(t, "ok: …"); r.Address != "::1" {
			t.Errorf("%s: got the address %q", c.target, r.Address)
		}
	}
}

// blackbox_exporter 0.23 tries one address of a name. In our trial it failed for localhost, where
// curl succeeded with the other family.
func TestBothFamiliesAreTriedUnlessOneIsForced(t *testing.T) {
	testenv.Slow(t, "starts a process in a network namespace")
	if !inNamespace(t) { // on the machine's loopback, another process may have the port in the other family
		return
	}
	for ip, family := range map[string]check.IPFamily{"127.0.0.1": check.IPv4, "::1": check.IPv6} {
		c := testCheck{target: "tcp://" + named("both.test", serveOn(t, listen(t, ip), drain))}
		for _, c.IPFamily = range []check.IPFamily{"", check.IPv4, check.IPv6} {
			if c.IPFamily != "" && c.IPFamily != family {
				c.want(t, "Refused: connect: connection refused")
			} else if r := c.want(t, "ok: connected"); r.Address != ip {
				t.Errorf("got the address %q, want %s", r.Address, ip)
			}
		}
	}
}

func TestFaultsOfTargetAreFailuresInEveryHandler(t *testing.T) {
	t.Parallel()
	for address, want := range map[string]string{
		"missing.test:1": "DNS: resolve: no such host", "broken.test:1": "DNS: resolve: … not for this name: got SERVFAIL",
	} {
		for _, c := range networkChecks(address) {
			c.want(t, want)
		}
	}
	for _, host := range []string{"six.test", "[::1]"} {
		testCheck{target: "http://" + host, Probe: check.Probe{IPFamily: check.IPv4}}.want(t, "DNS: resolve: the host has no IPv4 address")
	}
	testCheck{target: "http://silent.test"}.wantAtTimeout(t, "DNS: resolve: … not for this name: response: timed out after …")
	for _, c := range networkChecks(closedPort(t))[:8] {
		if r := c.want(t, "Refused: connect: connection refused"); r.Address != "127.0.0.1" {
			t.Errorf("%s: got the address %q", c.target, r.Address)
		}
	}
	testCheck{target: "http://" + serve(t, func(c net.Conn) {
		c.Read(make([]byte, 1))
		c.(*net.TCPConn).SetLinger(0)
		c.Close()
	})}.want(t, "Refused: response: connection reset by peer")
}

// A node without an IPv4 route has lost its uplink, which a check must notice. Many healthy nodes
// have no IPv6 route.
func TestMissingRouteIsErroredOnlyForIPv6(t *testing.T) {
	if !inNamespace(t) {
		return
	}
	names.Store("dual.test", "2001:db8::1 127.0.0.1")
	for address, want := range map[string]string{
		"198.51.100.1:1":  "Unreachable: connect: network is unreachable",
		"[2001:db8::1]:1": "errored: connect: …",
	} {
		for _, c := range networkChecks(address) {
			c.want(t, want)
		}
	}
	testCheck{target: "icmp://dual.test"}.want(t, "ok: echo reply")
	testCheck{target: "icmp://dual.test", Probe: check.Probe{IPFamily: check.IPv6, IPFamilyFallback: true}}.want(t, "ok: echo reply")
	testCheck{target: "icmp://dual.test", Probe: check.Probe{IPFamily: check.IPv6}}.want(t, "errored: connect: …")
	testCheck{target: "tcp://" + named("dual.test", serve(t, drain))}.want(t, "ok: connected")
	testCheck{target: "tcp://dual.test:1"}.want(t, "Refused: connect: connection refused")

	// With an address of its own, the node gets another error from the kernel.
	must(0, netlink.AddrAdd(must(netlink.LinkByName("lo")), &netlink.Addr{
		IPNet: netlink.NewIPNet(net.ParseIP("fd12::1")), Flags: syscall.IFA_F_NODAD,
	}))
	testCheck{target: "tcp://[2001:db8::1]:1"}.want(t, "errored: connect: the node has no IPv6 route to 2001:db8::1")
}

func TestLackOfDescriptorsIsErrored(t *testing.T) {
	testenv.Slow(t, "starts a process in a network namespace")
	if !inNamespace(t) {
		return
	}
	checks := slices.Concat(healthyChecks(t, "127.0.0.1"), networkChecks("site.test:1"), []testCheck{withScript(t, "")})
	var limit syscall.Rlimit
	must(0, syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit))
	must(0, syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Max: limit.Max}))
	defer syscall.Setrlimit(syscall.RLIMIT_NOFILE, &limit)
	for _, c := range checks {
		c.want(t, "errored: …too many open files")
	}
}

func TestStoppedNameServerOfNodeIsErrored(t *testing.T) {
	if !inNamespace(t) {
		return
	}
	node := newNode(Config{})
	node.resolver = resolve.New(os.DirFS(t.TempDir()))
	testCheck{target: "http://site.test"}.from(node).
		want(t, "errored: resolve: no name server works (127.0.0.1): response: connection refused")
}

// wantNoResets fails the test if a TCP reset was sent in its network namespace.
func wantNoResets(t *testing.T, after string) {
	t.Helper()
	var rows [][]string
	for line := range strings.Lines(string(must(os.ReadFile("/proc/net/snmp")))) {
		if strings.HasPrefix(line, "Tcp:") {
			rows = append(rows, strings.Fields(line))
		}
	}
	if n := rows[1][slices.Index(rows[0], "OutRsts")]; n != "0" {
		t.Fatalf("%s resets after %s", n, after)
	}
}

// Linux sends a reset for a socket that is closed with unread data, such as a greeting or a TLS 1.3
// ticket. In our trials, that ended a server on Node 20 without an error handler, and HAProxy 2.6
// logged an error each time. grpc-js 1.14 got a reset in 50 of 50 attempts if the client closed
// right after its GOAWAY.
func TestAttemptsEndWithoutReset(t *testing.T) {
	testenv.Slow(t, "makes many TLS handshakes")
	if !inNamespace(t) {
		return
	}
	late := serve(t, func(c net.Conn) {
		drain(c)
		io.WriteString(c, "goodbye\n")
	})
	mail, _ := serveMail(t, "")
	withDialogue("tcp://"+mail, startTLS...).want(t, "ok: …")
	wantNoResets(t, "STARTTLS")
	checks := healthyChecks(t, "127.0.0.1")
	checks = append(checks, testCheck{target: "tcp://" + late}, testCheck{target: "http://" + serveHTTP(t, nil, redirectTo(checks[0].target))})
	for _, c := range checks {
		for range 5 {
			c.want(t, "ok: …")
		}
		wantNoResets(t, c.target)
	}
}

// serveNginx starts nginx in the test's network namespace, and returns its address. options are
// those of the directive "listen".
func serveNginx(t *testing.T, options, directives string) string {
	const address = "127.0.0.1:8080"
	dir := t.TempDir()
	writeFile(dir, "cert", siteCert.certPEM()+siteCert.keyPEM())
	writeFile(dir, "ca", testCA.certPEM())
	conf := writeFile(dir, "conf", fmt.Sprintf(`daemon off; master_process off; user root root; pid pid; error_log stderr; events {}
		http {
			access_log off; client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
			ssl_certificate cert; ssl_certificate_key cert; ssl_client_certificate ca; ssl_protocols TLSv1.3;
			server { listen %s %s; %s }
		}`, address, options, directives))
	start(t, exec.Command(program(t, "nginx"), "-e", "stderr", "-p", dir, "-c", conf))
	waitFor(t, "nginx", func() bool {
		_, err := os.Stat(filepath.Join(dir, "pid")) // nginx writes it after it has begun to listen
		return err == nil
	})
	return address
}

// nginx 1.22 compresses a body if the check sends Accept-Encoding. In our trial, blackbox_exporter
// 0.23 applied its patterns to the compressed bytes, so a forbidden text was not found.
func TestPatternsSeeDecodedBodyOfNginx(t *testing.T) {
	testenv.Slow(t, "starts real servers")
	if !inNamespace(t) {
		return
	}
	text := strings.Repeat("filler ", 50) + "read-only mode"
	target := "http://" + serveNginx(t, "", `gzip on; default_type text/html; return 200 "$http_accept_encoding `+text+`";`)
	gzip := []check.Header{{Name: "Accept-Encoding", Value: "gzip"}}
	withHTTP(target, check.HTTP{Headers: gzip, FailIfBodyNotMatchesRegexp: []string{"^gzip.*mode$"}}).want(t, "ok: status 200")
	withHTTP(target, check.HTTP{Headers: gzip, FailIfBodyMatchesRegexp: []string{"read-only mode"}}).want(t, "Content: the body matches…")
}

// nginx 1.22 sends no alert for a missing client certificate. In our trial it completed the
// handshake and responded with status 400.
func TestNginxRefusesMissingClientCertificateWithStatus(t *testing.T) {
	testenv.Slow(t, "starts real servers")
	if !inNamespace(t) {
		return
	}
	c := testCheck{target: "https://" + serveNginx(t, "ssl", "ssl_verify_client on; return 204;")}
	c.want(t, "Status: got 400, want 2xx…"+clientHint)
	c.withTLS(check.TLS{}, "tls.crt", siteCert.certPEM(), "tls.key", siteCert.keyPEM()).want(t, "ok: status 204")
}

// nginx 1.22 sends tickets after a TLS 1.3 handshake. In our trial, a client that closed at once
// caused a reset in 10 of 10 attempts.
func TestNginxGetsNoResetAfterItsTickets(t *testing.T) {
	testenv.Slow(t, "starts real servers")
	if !inNamespace(t) {
		return
	}
	address := serveNginx(t, "ssl", "return 200 fine;")
	for range 5 {
		testCheck{target: "tls://" + address}.want(t, "ok: connected")
	}
	wantNoResets(t, "tls://")
}
