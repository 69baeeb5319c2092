package costs

import (
	"bytes"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"log"
	"math"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"
)

const (
	// bodySize is the size of the site's page, in bytes.
	bodySize = 50_000
	// edgeName is the target of each host name's CNAME record, as with a CDN.
	edgeName = "edge.cdn.example.test."
	// systemRoots is Debian's file of trusted roots. A prober loads them all, as on a real machine.
	systemRoots = "/etc/ssl/certs/ca-certificates.crt"
	// Paths on a prober's host.
	rootsFile, resolvConf = "/run/roots.pem", "/etc/resolv.conf"
)

// siteHosts serve the site. The first one is also its name server.
var siteHosts = []string{"site1", "site2"}

// trustSite is the variable that makes a prober trust the site.
const trustSite = "SSL_CERT_FILE=" + rootsFile

// traffic counts what the site has done for one client.
type traffic struct {
	queries int64
	// handshakes counts only the full ones.
	handshakes int64
	// responses counts the attempts that got the whole page.
	responses int64
	// http2 is the part of responses that used HTTP/2.
	http2 int64
}

func (t traffic) since(first traffic) traffic {
	return traffic{t.queries - first.queries, t.handshakes - first.handshakes, t.responses - first.responses, t.http2 - first.http2}
}

// workload is what a prober has to do.
type workload struct {
	targets int
	period  time.Duration
	http2   bool
}

func hostName(i int) string { return fmt.Sprintf("h%d.example.test", i+1) }

// urls returns the targets. Each has its own host name.
func (w workload) urls() (all []string) {
	for i := range w.targets {
		all = append(all, "https://"+hostName(i)+"/")
	}
	return all
}

// checkWindow returns an error unless a window has whole periods. A prober need not spread its
// attempts evenly over one period.
func (w workload) checkWindow(length time.Duration) error {
	if length%w.period != 0 {
		return fmt.Errorf("duration %v: must be a multiple of the period, %v", length, w.period)
	}
	return nil
}

// A count may differ from the expected one by this share plus this number, because attempts are
// under way at both ends of a window.
const toleratedShare, toleratedAttempts = 0.02, 3

// problems returns the reasons why a prober's traffic in a window does not match the workload. Each
// attempt must resolve its name, make a full handshake and get a response.
func (w workload) problems(f *figures) (problems []string) {
	want := float64(w.targets) * f.elapsed.Seconds() / w.period.Seconds()
	tolerance := toleratedShare*want + toleratedAttempts
	// muster's attempts drift within their period, so each target has one more or one less in a
	// window, by chance.
	drift := 2 * math.Sqrt(float64(w.targets))
	if f.responses == 0 || math.Abs(float64(f.responses)-want) > tolerance+drift {
		problems = append(problems, fmt.Sprintf("the site has answered %d attempts, want %.0f", f.responses, want))
	}
	if math.Abs(float64(f.handshakes-f.responses)) > tolerance {
		problems = append(problems, fmt.Sprintf("%d attempts have made %d full handshakes", f.responses, f.handshakes))
	}
	if float64(f.responses-f.queries) > tolerance {
		problems = append(problems, fmt.Sprintf("%d attempts have sent only %d DNS queries", f.responses, f.queries))
	}
	wantHTTP2 := int64(0)
	if w.http2 {
		wantHTTP2 = f.responses
	}
	if f.http2 != wantHTTP2 {
		problems = append(problems, fmt.Sprintf("%d of %d attempts have used HTTP/2, want %d", f.http2, f.responses, wantHTTP2))
	}
	return problems
}

// site plays a public website with its name server, on the siteHosts of a lab. It is safe for
// concurrent use.
type site struct {
	lab   *lab
	chain *chain
	page  []byte

	mu sync.Mutex
	// byClient is keyed by the IP address.
	byClient map[string]traffic
}

// startSite serves the site until ctx ends, and prepares the hosts of its clients.
func (l *lab) startSite(ctx context.Context, c *chain, clients []string) error {
	const line = "<p>some text.</p>\n"
	s := &site{lab: l, chain: c, page: bytes.Repeat([]byte(line), bodySize/len(line)+1)[:bodySize], byClient: map[string]traffic{}}
	for _, host := range siteHosts {
		if err := s.serveHTTPS(ctx, host); err != nil {
			return fmt.Errorf("serve HTTPS on %s: %w", host, err)
		}
	}
	if err := s.serveDNS(ctx, siteHosts[0]); err != nil {
		return fmt.Errorf("serve DNS: %w", err)
	}
	for _, host := range clients {
		if err := s.addClient(host); err != nil {
			return err
		}
	}
	l.site = s
	return nil
}

func (s *site) serveHTTPS(ctx context.Context, host string) error {
	listener, err := s.lab.listen(ctx, host, 443)
	if err != nil {
		return err
	}
	server := &http.Server{
		Handler: http.HandlerFunc(s.respond), ReadHeaderTimeout: callTimeout,
		ErrorLog: log.New(io.Discard, "", 0), // the probers report failed attempts
		// Like nginx, send records of 16 kB from the start.
		TLSConfig: &tls.Config{DynamicRecordSizingDisabled: true, GetCertificate: s.certificate},
	}
	context.AfterFunc(ctx, func() { server.Close() })
	s.lab.background.Go(func() { s.lab.fail(server.ServeTLS(listener, "", "")) })
	return nil
}

func (s *site) serveDNS(ctx context.Context, host string) error {
	var conn net.PacketConn
	err := s.lab.hosts.Do(host, func() (err error) {
		conn, err = net.ListenPacket("udp4", net.JoinHostPort(s.lab.hosts.Address(host), "53"))
		return err
	})
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, func() { conn.Close() })
	s.lab.background.Go(func() { s.lab.fail(dns.ActivateAndServe(nil, conn, dns.HandlerFunc(s.resolve))) })
	return nil
}

// certificate is called for each full handshake.
func (s *site) certificate(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
	s.count(hello.Conn.RemoteAddr().String(), func(t *traffic) { t.handshakes++ })
	return s.chain.leaves[hello.ServerName], nil // the handshake fails without a certificate
}

// pageHeaders are typical of a public site.
var pageHeaders = map[string]string{
	"Cache-Control": "max-age=60", "Content-Length": strconv.Itoa(bodySize), "Content-Type": "text/html; charset=utf-8", "Etag": `"5f3c-18a7"`,
	"Server": "site", "Strict-Transport-Security": "max-age=31536000", "Vary": "Accept-Encoding", "X-Frame-Options": "DENY",
}

func (s *site) respond(w http.ResponseWriter, r *http.Request) {
	for name, value := range pageHeaders {
		w.Header().Set(name, value)
	}
	if _, err := w.Write(s.page); err != nil {
		return
	}
	s.count(r.RemoteAddr, func(t *traffic) {
		t.responses++
		if r.ProtoMajor == 2 {
			t.http2++
		}
	})
}

// resolve answers for every name with a CNAME record, and two addresses. The probers have no route
// to the IPv6 addresses.
func (s *site) resolve(w dns.ResponseWriter, query *dns.Msg) {
	s.count(w.RemoteAddr().String(), func(t *traffic) { t.queries++ })
	header := func(name string, kind uint16) dns.RR_Header {
		return dns.RR_Header{Name: name, Rrtype: kind, Class: dns.ClassINET, Ttl: 60}
	}
	question := query.Question[0] // the server has rejected queries without exactly one
	reply := new(dns.Msg).SetReply(query)
	reply.RecursionAvailable = true
	reply.Compress = true
	reply.Answer = []dns.RR{&dns.CNAME{Hdr: header(question.Name, dns.TypeCNAME), Target: edgeName}}
	for i, host := range siteHosts {
		switch question.Qtype {
		case dns.TypeA:
			reply.Answer = append(reply.Answer, &dns.A{Hdr: header(edgeName, dns.TypeA), A: net.ParseIP(s.lab.hosts.Address(host))})
		case dns.TypeAAAA:
			reply.Answer = append(reply.Answer, &dns.AAAA{Hdr: header(edgeName, dns.TypeAAAA), AAAA: net.ParseIP(fmt.Sprint("2001:db8::", i+1))})
		}
	}
	_ = w.WriteMsg(reply) // the prober reports a missing reply
}

// count changes the traffic of the client at IP:PORT.
func (s *site) count(address string, change func(*traffic)) {
	ip, _, _ := net.SplitHostPort(address) // the address comes from a socket
	s.mu.Lock()
	defer s.mu.Unlock()
	t := s.byClient[ip]
	change(&t)
	s.byClient[ip] = t
}

// traffic returns the totals of the given hosts, by name.
func (s *site) traffic(hosts []string) map[string]traffic {
	s.mu.Lock()
	defer s.mu.Unlock()
	byHost := map[string]traffic{}
	for _, host := range hosts {
		byHost[host] = s.byClient[s.lab.hosts.Address(host)]
	}
	return byHost
}

// addClient gives a host the site's name server, and the roots that trustSite names.
func (s *site) addClient(host string) error {
	roots, err := os.ReadFile(systemRoots)
	if err != nil {
		return fmt.Errorf("read the system's roots: %w", err)
	}
	if err := s.lab.writeFile(host, rootsFile, string(roots)+s.chain.rootPEM); err != nil {
		return err
	}
	text := "nameserver " + s.lab.hosts.Address(siteHosts[0]) + "\n"
	target, err := filepath.EvalSymlinks(resolvConf)
	if err != nil {
		return err
	}
	// With systemd-resolved, the file is a link into /run. A host has its own /run, so there is no
	// file to mount on.
	if strings.HasPrefix(target, "/run/") {
		return s.lab.writeFile(host, target, text)
	}
	const private = "/run/resolv.conf"
	if err := s.lab.writeFile(host, private, text); err != nil {
		return err
	}
	_, err = s.lab.hosts.Run(host, "mount", "--bind", private, resolvConf)
	return err
}
