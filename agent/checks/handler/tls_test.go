package handler

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"github.com/musterhq/muster/agent/checks/resolve"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/tools/testenv"
)

func tlsTarget(t *testing.T, cfg *tls.Config) testCheck {
	return testCheck{target: "tls://" + named("site.test", serve(t, overTLS(cfg, drain)))}
}

func wantExpiry(t *testing.T, r *check.Attempt, of *identity) {
	t.Helper()
	if !r.CertificateExpiry.Equal(of.NotAfter) {
		t.Errorf("%s: got the expiry %v, want %v of %s", summary(r), r.CertificateExpiry, of.NotAfter, of.Subject)
	}
}

// blackbox_exporter 0.23 has no metric for the expiry once verification fails, which is when people
// need it. We saw that in a trial.
func TestInvalidCertificateFailsAndKeepsItsExpiry(t *testing.T) {
	t.Parallel()
	expired, intermediate, lapsed := testCA.issue("old", -2*day, "site.test"), testCA.issue("Middle", 100*day), testCA.issue("Lapsed", -day)
	early := *siteCert.Certificate
	early.NotBefore = time.Now().Add(day)
	for _, tc := range []struct {
		leaf *identity
		sent []*identity
		want string
	}{
		{expired, nil, "the certificate expired on " + date(expired.NotAfter)},
		{
			lapsed.issue("site", 90*day, "site.test"), []*identity{lapsed},
			"an issuer's certificate expired on " + date(lapsed.NotAfter) + ": CN=Lapsed",
		},
		{testCA.issue("other", 90*day, "other.test"), nil, "the name does not match: certificate is valid for other.test, not site.test"},
		{
			intermediate.issue("site", 90*day, "site.test"), nil,
			"the issuer is unknown: CN=Middle; the server must send its chain, and a private CA needs --check-ca or tlsConfig.secretName",
		},
		{(*identity)(nil).issue("self", 90*day, "site.test"), nil, "the issuer is unknown: CN=self; …"},
		{testCA.sign(&early, siteCert.key), nil, "the chain is invalid: …not yet valid…"},
	} {
		wantExpiry(t, tlsTarget(t, tc.leaf.config(tc.sent...)).want(t, "Certificate: "+tc.want), tc.leaf)
	}
}

func TestCertificateNearExpiryWarns(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		life time.Duration
		days int32
		want string
	}{
		{14*day + time.Hour, 14, "ok: connected"},
		{14*day - time.Hour, 14, "warning CertificateExpires: the certificate expires in 13 days, on 2…"},
		{day + time.Hour, 14, "warning CertificateExpires: the certificate expires in 1 day, on 2…"},
		{time.Hour, 0, "ok: connected"},
	} {
		cert := testCA.issue("site", tc.life, "site.test")
		c := tlsTarget(t, cert.config())
		c.CertificateWarningDays = &tc.days
		wantExpiry(t, c.want(t, tc.want), cert)
	}
	soon := testCA.issue("site", day, "127.0.0.1")
	wantExpiry(t, testCheck{target: "https://" + serveHTTP(t, soon.config(), http.NotFound)}.want(t, "Status: got 404, want 2xx…"), soon)
}

func TestWithoutVerificationExpiryIsOnlyWarning(t *testing.T) {
	t.Parallel()
	cert := (*identity)(nil).issue("self", -day, "other.test")
	r := tlsTarget(t, cert.config()).withTLS(check.TLS{InsecureSkipVerify: true}).
		want(t, "warning CertificateExpires: the certificate expired on "+date(cert.NotAfter))
	wantExpiry(t, r, cert)
}

// Servers often still send an expired certificate that no chain needs. In our trial,
// blackbox_exporter 0.23 reported that one's date for a valid site.
func TestExpiryIsThatOfVerifiedChain(t *testing.T) {
	t.Parallel()
	middle := testCA.issue("Middle", 40*day)
	leaf := middle.issue("site", 90*day, "site.test")
	reissue := func(life time.Duration) *identity {
		template := *middle.Certificate
		template.NotAfter = time.Now().Add(life)
		return testCA.sign(&template, middle.key)
	}
	wantExpiry(t, tlsTarget(t, leaf.config(testCA.issue("Unneeded", -100*day), reissue(-day), middle)).want(t, "ok: connected"), middle)
	wantExpiry(t, tlsTarget(t, leaf.config(reissue(day), reissue(200*day))).want(t, "ok: connected"), leaf)
}

// In our trial, blackbox_exporter 0.23 reported only the certificate of the last hop.
func TestExpiryIsEarliestOfAllHops(t *testing.T) {
	t.Parallel()
	short := testCA.issue("short", 30*day, "127.0.0.1")
	for _, hops := range [][2]*tls.Config{{short.config(), siteTLS}, {siteTLS, short.config()}, {short.config(), nil}} {
		scheme := map[bool]string{true: "https://", false: "http://"}[hops[1] != nil]
		first := serveHTTP(t, hops[0], redirectTo(scheme+serveHTTP(t, hops[1], page(""))))
		r := testCheck{target: "https://" + first}.want(t, redirected200)
		wantExpiry(t, r, short)
		if r.TLS != (hops[1] != nil) {
			t.Errorf("got TLS %v after a redirect to %s", r.TLS, scheme)
		}
	}
}

// A resumed handshake has no certificate, and TLS 1.3 renews the ticket each time. In our trials, a
// resuming client saw the old certificate without end at HAProxy 2.6, and at a server of Go 1.26.8
// with GetCertificate.
func TestReplacedCertificateIsSeenAlthoughTicketKeysAreKept(t *testing.T) {
	t.Parallel()
	for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
		var current atomic.Pointer[identity]
		cfg := &tls.Config{MaxVersion: version, GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
			return &current.Load().config().Certificates[0], nil
		}}
		attempt := testCheck{target: "https://" + serveHTTP(t, cfg, page(""))}.compile()
		for _, step := range []struct {
			cert *identity
			want string
		}{
			{testCA.issue("old", 10*day, "127.0.0.1"), "warning CertificateExpires: …"},
			{siteCert, "ok: status 200"},
			{testCA.issue("wrong", 50*day, "other.test"), "Certificate: …"},
		} {
			current.Store(step.cert)
			wantExpiry(t, wantResult(t, attempt(t.Context()), step.want), step.cert)
		}
	}
}

// With Go 1.26.8, a resuming client passed in our trial although the server's key did not fit its
// certificate.
func TestWrongKeyFailsAlthoughChainIsCached(t *testing.T) {
	t.Parallel()
	node := newNode(Config{})
	tlsTarget(t, siteTLS).from(node).want(t, "ok: connected")
	tlsTarget(t, (&identity{siteCert.Certificate, testCA.key}).config()).from(node).
		want(t, "TLS: the handshake failed: invalid signature by the server certificate…")
}

func TestChainCacheHoldsOnlyForSameNameRootsAndTime(t *testing.T) {
	t.Parallel()
	node, otherCA := newNode(Config{}), (*identity)(nil).issue("Other CA", 100*day)
	c := tlsTarget(t, siteTLS).from(node)
	c.want(t, "ok: connected")
	key := node.chains.Keys()[0]
	cached, _ := node.chains.Get(key)
	if left := time.Until(cached.cachedUntil); left > time.Hour || left < 50*time.Minute {
		t.Errorf("the chain is cached for %v, want an hour", left)
	}
	c.withTLS(check.TLS{ServerName: "wrong.test"}).want(t, "Certificate: the name does not match…")
	c.withTLS(check.TLS{}, "ca.crt", otherCA.certPEM()).want(t, "Certificate: the issuer is unknown…")
	if n := node.chains.Len(); n != 1 {
		t.Errorf("the cache has %d chains, want only the valid one", n)
	}

	node.roots = otherCA.pool // from here on, only the cache can make an attempt pass
	c.want(t, "ok: connected")
	for _, stale := range []verifiedChain{{cached.expiry, time.Now()}, {time.Now(), cached.cachedUntil}} {
		node.chains.Add(key, stale)
		c.want(t, "Certificate: the issuer is unknown…")
	}
}

func TestChainCacheNeverChangesResult(t *testing.T) {
	testenv.Slow(t, "makes 72 TLS handshakes")
	t.Parallel()
	issuer := testCA.issue("Issuer", 100*day)
	lapsed := *issuer.Certificate
	lapsed.NotAfter = time.Now().Add(-day)
	leaf := issuer.issue("site", 200*day, "site.test", "127.0.0.1")
	otherCA := (*identity)(nil).issue("Other CA", 100*day)
	var checks []testCheck
	for _, cfg := range []*tls.Config{
		leaf.config(issuer), leaf.config(), leaf.config(otherCA), leaf.config(otherCA, issuer), leaf.config(testCA.sign(&lapsed, issuer.key)),
		issuer.issue("old", -day, "site.test", "127.0.0.1").config(issuer),
	} {
		c := tlsTarget(t, cfg)
		checks = append(checks, c, c.withTLS(check.TLS{ServerName: "wrong.test"}),
			c.withTLS(check.TLS{}, "ca.crt", testCA.certPEM()), c.withTLS(check.TLS{}, "ca.crt", otherCA.certPEM()))
	}
	warm := newNode(Config{})
	for _, c := range checks {
		c.from(warm).run()
	}
	for i, c := range checks {
		cold := c.run()
		if got := c.from(warm).want(t, summary(cold)); !got.CertificateExpiry.Equal(cold.CertificateExpiry) {
			t.Errorf("check %d: got the expiry %v from the cache, want %v", i, got.CertificateExpiry, cold.CertificateExpiry)
		}
	}
}

func TestPrivateCAComesFromAgentOrSecret(t *testing.T) {
	t.Parallel()
	private := (*identity)(nil).issue("Private CA", 100*day)
	cfg := private.issue("site", 90*day, "site.test", "127.0.0.1").config()
	c := tlsTarget(t, cfg)
	c.want(t, "Certificate: the issuer is unknown…")
	node := must(New(Config{Allow: []string{"127.0.0.1"}, CAFile: writeFile(t.TempDir(), "ca", private.certPEM())}))
	node.resolver = resolve.New(etcWith("nameserver "+nameServer, ""))
	c.from(node).want(t, "ok: connected")
	c.withTLS(check.TLS{}, "ca.crt", private.certPEM()).want(t, "ok: connected")

	public := "https://" + named("other.test", serveHTTP(t, siteTLS, page("")))
	testCheck{target: "https://" + serveHTTP(t, cfg, redirectTo(public))}.withTLS(check.TLS{}, "ca.crt", private.certPEM()).
		want(t, redirected200)

	bare := newNode(Config{})
	bare.roots = x509.NewCertPool
	c.from(bare).want(t, "errored: the node has no CA certificates: install ca-certificates, or start the agent with --check-ca")
}

func TestUnusableTLSSecretIsErrored(t *testing.T) {
	t.Parallel()
	c := tlsTarget(t, siteTLS)
	c.withTLS(check.TLS{SecretName: "tls"}).want(t, "errored: the Secret tls does not exist, or has none of the keys…")
	c.withTLS(check.TLS{}, "ca.crt", "text").want(t, "errored: ca.crt of the Secret tls has no certificate in PEM format")
	c.withTLS(check.TLS{}, "tls.crt", siteCert.certPEM(), "tls.key", testCA.keyPEM()).
		want(t, "errored: tls.crt and tls.key of the Secret tls are not a certificate and its key in PEM format")
}

// With TLS 1.3, the client's handshake ends before the server has judged the client's certificate.
// In our trials, HAProxy 2.6 and Go 1.26.8 sent their alert only after that, and a failed write
// could hide it.
func TestMissingOrRefusedClientCertificateIsReported(t *testing.T) {
	t.Parallel()
	cfg := siteCert.config()
	cfg.ClientAuth, cfg.ClientCAs = tls.RequireAndVerifyClientCert, testCA.pool()
	client, address := testCA.issue("client", 90*day, "client.test"), serve(t, overTLS(cfg, says("hello\n")))
	for _, c := range []testCheck{
		{target: "tls://" + address},
		withDialogue("tls://"+address, check.QueryResponse{Expect: "hello"}),
		withDialogue("tls://"+serveHTTP(t, cfg, page("")), check.QueryResponse{Send: "a"}, check.QueryResponse{Send: "b"}),
		withHTTP("https://"+serveHTTP(t, cfg, page("")), check.HTTP{Method: "POST", Body: fmt.Sprintf("%60000s", "")}),
		{target: "grpcs://" + serveGRPC(t, listen(t, "127.0.0.1"), cfg)},
	} {
		for range 5 { // the alert races with the client's writes
			c.withTLS(check.TLS{}, "ca.crt", testCA.certPEM()).
				want(t, `TLS: …: the target sent the alert "certificate required"`+clientHint)
		}
		stranger := (*identity)(nil).issue("stranger", 90*day, "client.test")
		c.withTLS(check.TLS{}, "tls.crt", stranger.certPEM(), "tls.key", stranger.keyPEM()).want(t, "Login: …: the target sent the alert …")
		c.withTLS(check.TLS{}, "tls.crt", client.certPEM(), "tls.key", client.keyPEM()).want(t, "ok: …")
	}
}

func TestClientCertificateAndServerNameGoOnlyToOwnHost(t *testing.T) {
	t.Parallel()
	cfg := siteCert.config()
	cfg.ClientAuth = tls.RequestClientCert
	seen := make(chan string, 2)
	address := serveHTTP(t, cfg, func(w http.ResponseWriter, r *http.Request) {
		seen <- fmt.Sprint(r.TLS.ServerName, " ", len(r.TLS.PeerCertificates))
		if r.URL.Path == "/" {
			http.Redirect(w, r, "https://"+named("other.test", r.Host)+"/end", http.StatusFound)
		}
	})
	testCheck{target: "https://" + address}.withTLS(check.TLS{ServerName: "site.test"}, "tls.crt", siteCert.certPEM(), "tls.key",
		siteCert.keyPEM()).want(t, redirected200)
	if len(seen) != 2 {
		t.Fatalf("got %d requests, want 2", len(seen))
	}
	if own, other := <-seen, <-seen; own != "site.test 1" || other != "other.test 0" {
		t.Errorf("got the names and certificates %q and %q", own, other)
	}
}

func TestOnlyATargetThatNeedsAPostQuantumKeyExchangeGetsASecondHandshake(t *testing.T) {
	t.Parallel()
	for curve, want := range map[tls.CurveID]int32{tls.X25519: 1, tls.CurveP384: 1, tls.X25519MLKEM768: 2} {
		var connections atomic.Int32
		cfg := siteCert.config()
		cfg.CurvePreferences = []tls.CurveID{curve}
		address := serve(t, func(c net.Conn) {
			connections.Add(1)
			overTLS(cfg, drain)(c)
		})
		testCheck{target: "tls://" + named("site.test.", address)}.want(t, "ok: connected")
		if got := connections.Load(); got != want {
			t.Errorf("%v: got %d connections, want %d", curve, got, want)
		}
	}
}

func TestFailedHandshakeIsExplained(t *testing.T) {
	t.Parallel()
	garbled := siteCert.config()
	garbled.Certificates[0].Certificate = [][]byte{[]byte("not a certificate")}
	const alert = "\x15\x03\x03\x00\x02\x02"
	for want, server := range map[string]func(net.Conn){
		"TLS: handshake: the target does not speak TLS":                 says("220 mail.test ESMTP\r\n"),
		`TLS: … "handshake failure"; this may be a limit of muster, …`:  says(alert + "\x28"),
		`TLS: handshake: the target sent the alert "unrecognized name"`: says(alert + "\x70"),
		`TLS: … failed to parse certificate…a limit of muster, …`:       overTLS(garbled, drain),
		"Refused: handshake: the connection was closed too early":       says(""),
	} {
		testCheck{target: "tls://" + serve(t, server)}.want(t, want)
	}
}

// PostgreSQL 15.18 logs a reset for each TLS connection that ends without close_notify. We saw that
// in 20 of 20 attempts.
func TestTLSEndsWithCloseNotify(t *testing.T) {
	t.Parallel()
	cfg := siteCert.config()
	cfg.MaxVersion = tls.VersionTLS12 // TLS 1.3 hides the type of a record
	rest := make(chan []byte, 1)
	address := serve(t, func(c net.Conn) {
		tls.Server(c, cfg).Handshake()
		first := make([]byte, 1)
		c.Read(first)
		rest <- first
	})
	testCheck{target: "tls://" + address}.want(t, "ok: connected")
	if got, alert := <-rest, byte(21); got[0] != alert {
		t.Errorf("the record after the handshake has the type %d, want an alert", got[0])
	}
}
