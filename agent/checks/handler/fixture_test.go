package handler

import (
	"cmp"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/fstest"
	"time"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/agent/checks/netnstest"
	"github.com/musterhq/muster/agent/checks/resolve"
	fast "github.com/musterhq/muster/agent/probing/attempt"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

const (
	// patience is the timeout of attempts and waits that must not time out, even on a busy machine.
	patience = 30 * time.Second
	day      = 24 * time.Hour
)

// names maps a name to its addresses, or to SERVFAIL, NXDOMAIN or "silent". Other names under .test
// have the address 127.0.0.1.
var names sync.Map

// TestMain starts the name server of newNode, so that no query leaves the machine.
func TestMain(m *testing.M) {
	must(0, netnstest.SetUp())
	for name, value := range map[string]string{
		"both.test": "::1 127.0.0.1", "six.test": "::1", "second.test": "127.0.0.2",
		"missing.test": "NXDOMAIN", "broken.test": "SERVFAIL", "silent.test": "silent",
	} {
		names.Store(name, value)
	}
	socket := must(net.ListenPacket("udp", "127.0.0.1:0"))
	go (&dns.Server{PacketConn: socket, Handler: dns.HandlerFunc(answerFromNames)}).ActivateAndServe()
	nameServer = socket.LocalAddr().String()
	os.Exit(m.Run())
}

// nameServer is the address of the server for names.
var nameServer string

// etcWith returns the files of a node's resolver.
func etcWith(resolvConf, hosts string) fstest.MapFS {
	return fstest.MapFS{"resolv.conf": {Data: []byte("search\n" + resolvConf)}, "hosts": {Data: []byte(hosts)}}
}

func answerFromNames(w dns.ResponseWriter, query *dns.Msg) {
	q := query.Question[0]
	r := new(dns.Msg).SetReply(query)
	value := "NXDOMAIN"
	if v, ok := names.Load(strings.ToLower(strings.TrimSuffix(q.Name, "."))); ok {
		value = v.(string)
	} else if strings.HasSuffix(q.Name, ".test.") {
		value = "127.0.0.1"
	}
	r.RecursionAvailable, r.Rcode = true, dns.StringToRcode[value]
	for text := range strings.FieldsSeq(value) {
		if net.ParseIP(text) != nil && strings.Contains(text, ":") == (q.Qtype == dns.TypeAAAA) {
			r.Answer = append(r.Answer, must(dns.NewRR(q.Name+" "+dns.TypeToString[q.Qtype]+" "+text)))
		}
	}
	if value != "silent" {
		w.WriteMsg(r)
	}
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// Many tests use these helpers, so they have short names.
var (
	unavailable = testenv.Unavailable
	program     = testenv.Program
	inNamespace = netnstest.Enter
)

func waitFor(t *testing.T, what string, done func() bool) {
	t.Helper()
	for end := time.Now().Add(patience); !done(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("timed out waiting for %s", what)
		}
	}
}

// sharedDialer lets the tests share one dialer, as the checks of a node do.
var sharedDialer = fast.NewDialer()

// newNode returns the handlers of a node that trusts testCA. Unless cfg has rules, it may reach
// loopback addresses.
func newNode(cfg Config) *Handlers {
	if cfg.Allow == nil && cfg.Deny == nil {
		cfg.Allow = []string{"127.0.0.0/8", "::1"}
	}
	h := must(New(cfg))
	h.dialer = sharedDialer
	h.roots = testCA.pool
	h.resolver = resolve.New(etcWith("nameserver "+nameServer, "127.0.0.1 localhost"))
	return h
}

// testCheck describes an attempt. Only the target is required.
type testCheck struct {
	target string
	check.Probe
	secrets map[string][]byte
	node    *Handlers
}

func (c testCheck) compile() func(context.Context) *check.Attempt {
	target := must(check.ParseTarget(c.target))
	c.Timeout = cmp.Or(c.Timeout, patience)
	c.CertificateWarningDays = cmp.Or(c.CertificateWarningDays, new(int32(14)))
	if c.node == nil {
		c.node = newNode(Config{})
	}
	p := c.node.Compile(target.Handler, &c.Probe, c.secrets)
	return func(ctx context.Context) *check.Attempt { return p.Attempt(ctx, &target) }
}

func (c testCheck) run() *check.Attempt { return c.compile()(context.Background()) }

// summary returns "ok: MESSAGE", "errored: MESSAGE", "denied: MESSAGE", "warning REASON: MESSAGE",
// or for a failure "REASON: MESSAGE".
func summary(r *check.Attempt) string {
	if r.Outcome == spec.OutcomeErrored && r.Reason == check.ReasonDenied {
		return "denied: " + r.Message
	}
	prefix := map[spec.Outcome]string{spec.OutcomeSuccess: "ok", spec.OutcomeWarning: "warning ", spec.OutcomeErrored: "errored"}
	return prefix[r.Outcome] + string(r.Reason) + ": " + r.Message
}

// fits reports whether a result has a summary. In want, "…" stands for any text.
func fits(r *check.Attempt, want string) bool {
	return regexp.MustCompile("^" + strings.ReplaceAll(regexp.QuoteMeta(want), "…", ".*") + "$").MatchString(summary(r))
}

func wantResult(t *testing.T, r *check.Attempt, want string) *check.Attempt {
	t.Helper()
	if !fits(r, want) {
		t.Errorf("\n got %s\nwant %s", summary(r), want)
	}
	return r
}

// want makes an attempt and compares its summary.
func (c testCheck) want(t *testing.T, want string) *check.Attempt {
	t.Helper()
	return wantResult(t, c.run(), want)
}

// wantAtTimeout is like want, for an attempt that lasts until its timeout. On a busy machine a
// short timeout may pass in an earlier phase, so the attempt is repeated with longer ones.
func (c testCheck) wantAtTimeout(t *testing.T, want string) (r *check.Attempt) {
	t.Helper()
	for _, c.Timeout = range []time.Duration{100 * time.Millisecond, time.Second, 4 * time.Second, 16 * time.Second} {
		r = c.run()
		if fits(r, want) {
			break
		}
	}
	return wantResult(t, r, want)
}

func withHTTP(target string, h check.HTTP) testCheck {
	return testCheck{target: target, Probe: check.Probe{HTTP: &h}}
}

func withDialogue(target string, steps ...check.QueryResponse) testCheck {
	return testCheck{target: target, Probe: check.Probe{TCP: &check.TCP{QueryResponse: steps}}}
}

func withQuery(target string, q check.DNS) testCheck {
	q.QueryName = cmp.Or(q.QueryName, "www.example.test")
	return testCheck{target: target, Probe: check.Probe{DNS: &q}}
}

// withTLS returns the check with these settings. A Secret named "tls" gets the keys and values.
func (c testCheck) withTLS(settings check.TLS, keysAndValues ...string) testCheck {
	c.TLS, c.secrets = &settings, map[string][]byte{}
	for i := 0; i < len(keysAndValues); i += 2 {
		c.TLS.SecretName, c.secrets["tls/"+keysAndValues[i]] = "tls", []byte(keysAndValues[i+1])
	}
	return c
}

func (c testCheck) from(node *Handlers) testCheck {
	c.node = node
	return c
}

// listen listens on a free port of an address. The machine may have no IPv6.
func listen(t *testing.T, ip string) net.Listener {
	t.Helper()
	l, err := net.Listen("tcp", net.JoinHostPort(ip, "0"))
	if err != nil {
		unavailable(t, err)
	}
	t.Cleanup(func() { l.Close() })
	return l
}

// named replaces the host of an address.
func named(name, address string) string { return name + address[strings.LastIndex(address, ":"):] }

// closedPort returns an address that refuses TCP connections. The port stays bound, so no other
// test can get it.
func closedPort(t *testing.T) string {
	fd := must(syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0))
	t.Cleanup(func() { syscall.Close(fd) })
	must(0, syscall.Bind(fd, &syscall.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}))
	return fmt.Sprint("127.0.0.1:", must(syscall.Getsockname(fd)).(*syscall.SockaddrInet4).Port)
}

// serve calls handle for each connection, and then closes the connection in order. It returns the
// server's address.
func serve(t *testing.T, handle func(net.Conn)) string {
	return serveOn(t, listen(t, "127.0.0.1"), handle)
}

func serveOn(t *testing.T, l net.Listener, handle func(net.Conn)) string {
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			context.AfterFunc(t.Context(), func() { c.Close() })
			go func() {
				defer c.Close()
				handle(c)
				c.(*net.TCPConn).CloseWrite()
				drain(c)
			}()
		}
	}()
	return l.Addr().String()
}

func drain(c net.Conn) { io.Copy(io.Discard, c) }

// says returns a server that sends a text.
func says(text string) func(net.Conn) { return func(c net.Conn) { io.WriteString(c, text) } }

// hangs returns a server that sends a text, and then neither reads nor closes.
func hangs(t *testing.T, text string) func(net.Conn) {
	return func(c net.Conn) {
		io.WriteString(c, text)
		<-t.Context().Done()
	}
}

// repeats returns a server that sends a text, and then another one without end.
func repeats(first, again string) func(net.Conn) {
	block := []byte(strings.Repeat(again, 1+8<<10/len(again)))
	return func(c net.Conn) {
		for _, err := io.WriteString(c, first); err == nil; {
			_, err = c.Write(block)
		}
	}
}

// overTLS returns a server that makes a handshake before it calls handle.
func overTLS(cfg *tls.Config, handle func(net.Conn)) func(net.Conn) {
	return func(c net.Conn) {
		if s := tls.Server(c, cfg); s.Handshake() == nil {
			handle(s)
			s.CloseWrite()
		}
	}
}

// serveHTTP returns the address of an HTTP server. It uses TLS unless cfg is nil.
func serveHTTP(t *testing.T, cfg *tls.Config, handle http.HandlerFunc) string {
	return serveHTTPOn(t, listen(t, "127.0.0.1"), cfg, handle)
}

func serveHTTPOn(t *testing.T, l net.Listener, cfg *tls.Config, handle http.HandlerFunc) string {
	if cfg != nil {
		l = tls.NewListener(l, cfg)
	}
	s := &http.Server{Handler: handle, ErrorLog: log.New(io.Discard, "", 0)}
	go s.Serve(l)
	t.Cleanup(func() { s.Close() })
	return l.Addr().String()
}

func page(body string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, body) }
}

func redirectTo(url string) http.HandlerFunc {
	return http.RedirectHandler(url, http.StatusFound).ServeHTTP
}

// identity is a certificate with its key.
type identity struct {
	*x509.Certificate
	key *ecdsa.PrivateKey
}

var (
	testCA = (*identity)(nil).issue("Test CA", 1000*day)
	// siteCert is valid for all servers of the tests, and siteTLS uses it.
	siteCert = testCA.issue("site", 90*day, "site.test", "other.test", "both.test", "127.0.0.1", "::1")
	siteTLS  = siteCert.config()
)

// issue returns a certificate for the hosts, or without hosts a CA. If ca is nil, the certificate
// signs itself.
func (ca *identity) issue(name string, life time.Duration, hosts ...string) *identity {
	id := &identity{key: must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader)), Certificate: &x509.Certificate{
		Subject: pkix.Name{CommonName: name}, NotBefore: time.Now().Add(-1000 * day), NotAfter: time.Now().Add(life),
		IsCA: len(hosts) == 0, BasicConstraintsValid: true,
	}}
	for _, host := range hosts {
		if ip := net.ParseIP(host); ip != nil {
			id.IPAddresses = append(id.IPAddresses, ip)
		} else {
			id.DNSNames = append(id.DNSNames, host)
		}
	}
	return cmp.Or(ca, id).sign(id.Certificate, id.key)
}

func (ca *identity) sign(template *x509.Certificate, key *ecdsa.PrivateKey) *identity {
	der := must(x509.CreateCertificate(rand.Reader, template, ca.Certificate, key.Public(), ca.key))
	return &identity{must(x509.ParseCertificate(der)), key}
}

func (id *identity) pool() *x509.CertPool {
	pool := x509.NewCertPool()
	pool.AddCert(id.Certificate)
	return pool
}

// config returns the configuration of a server that sends the certificate, followed by the others.
func (id *identity) config(others ...*identity) *tls.Config {
	chain := tls.Certificate{Certificate: [][]byte{id.Raw}, PrivateKey: id.key}
	for _, other := range others {
		chain.Certificate = append(chain.Certificate, other.Raw)
	}
	return &tls.Config{Certificates: []tls.Certificate{chain}}
}

func (id *identity) certPEM() string {
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: id.Raw}))
}

func (id *identity) keyPEM() string {
	return string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: must(x509.MarshalPKCS8PrivateKey(id.key))}))
}

func writeFile(dir, name, content string) string {
	path := filepath.Join(dir, name)
	return must(path, os.WriteFile(path, []byte(content), 0o644))
}

// start runs a server until the test ends. Its output goes to the test's log.
func start(t *testing.T, cmd *exec.Cmd) {
	cmd.Stdout, cmd.Stderr = t.Output(), t.Output()
	must(0, cmd.Start())
	t.Cleanup(func() {
		cmd.Process.Kill()
		cmd.Wait()
	})
}
