package handler

import (
	"bytes"
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"math/big"
	"net"
	"net/http"
	"os/exec"
	"sync/atomic"
	"testing"
	"time"

	"github.com/coder/websocket"
	"golang.org/x/crypto/ocsp"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/tools/testenv"
)

const clientHint = "; the target asks for a client certificate: give tlsConfig a Secret with tls.crt, or set certificateOnly"

// everyTLSHandler returns a check for each way to reach a handshake. All servers use cfg.
func everyTLSHandler(t *testing.T, cfg *tls.Config) []testCheck {
	plain := serve(t, overTLS(cfg, drain))
	return []testCheck{
		{target: "tls://" + plain},
		withDialogue("tcp://"+plain, step{StartTLS: true}),
		{target: "https://" + serveHTTP(t, cfg, page(""))},
		{target: "grpcs://" + serveGRPC(t, listen(t, "127.0.0.1"), cfg)},
		{target: "wss://" + serveHTTP(t, cfg, func(w http.ResponseWriter, r *http.Request) {
			must(websocket.Accept(w, r, nil)).CloseNow()
		})},
	}
}

func requiresClient(version uint16) *tls.Config {
	cfg := siteCert.config()
	cfg.MaxVersion = version
	cfg.ClientAuth, cfg.ClientCAs = tls.RequireAndVerifyClientCert, testCA.pool()
	return cfg
}

func (c testCheck) asClient(client *identity, issuers ...*identity) testCheck {
	chain := client.certPEM()
	for _, issuer := range issuers {
		chain += issuer.certPEM()
	}
	return c.withTLS(check.TLS{}, "tls.crt", chain, "tls.key", client.keyPEM())
}

func onlyTLS10() *tls.Config {
	cfg := siteCert.config()
	cfg.MinVersion, cfg.MaxVersion = tls.VersionTLS10, tls.VersionTLS10
	cfg.CipherSuites = []uint16{tls.TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA}
	return cfg
}

func TestOwnClientCertificateWarnsAndThenIsErrored(t *testing.T) {
	t.Parallel()
	const own = "a certificate in tls.crt of the Secret tls "
	expired, soon := testCA.issue("client", -day, "a"), testCA.issue("client", 2*day+time.Hour, "a")
	lapsed := testCA.issue("Lapsed", -3*day)
	early := *siteCert.Certificate
	early.NotBefore = time.Now().Add(day)
	for _, version := range tlsVersions() {
		for _, c := range everyTLSHandler(t, requiresClient(version)) {
			c.asClient(expired).want(t, "errored: "+own+"expired on "+date(expired.NotAfter))
			c.asClient(lapsed.issue("client", 90*day, "a"), lapsed).want(t, "errored: "+own+"expired on "+date(lapsed.NotAfter))
			c.asClient(testCA.sign(&early, siteCert.key)).want(t, "errored: "+own+"is not valid before "+date(early.NotBefore)+"…")
			r := c.asClient(soon).want(t, "warning CertificateExpires: "+own+"expires in 2 days, on "+date(soon.NotAfter))
			wantExpiry(t, r, siteCert)
		}
	}
	// These results don't depend on the certificate.
	tlsTarget(t, siteTLS).asClient(expired).want(t, "warning CertificateExpires: "+own+"expired on …")
	testCheck{target: "tls://" + closedPort(t)}.asClient(expired).want(t, "Refused: …")
}

// tlsVersions returns the versions for tests that make many handshakes. With -short, it returns
// only the cheaper one.
func tlsVersions() []uint16 {
	if testing.Short() {
		return []uint16{tls.VersionTLS12}
	}
	return []uint16{tls.VersionTLS12, tls.VersionTLS13}
}

func TestOwnCAWarnsAndThenIsErrored(t *testing.T) {
	t.Parallel()
	const own = "a certificate in ca.crt of the Secret tls "
	for life, want := range map[time.Duration]string{
		-day: "errored: " + own + "expired on ", 3 * day: "warning CertificateExpires: " + own + "expires in 2 days, on ",
	} {
		ca := (*identity)(nil).issue("Private CA", life)
		middle := ca.issue("Middle", 90*day)
		leaf, lower := ca.issue("site", 90*day, "site.test"), middle.issue("site", 90*day, "site.test")
		bundle := testCA.certPEM() + ca.certPEM()
		for _, cfg := range []*tls.Config{leaf.config(), leaf.config(ca), lower.config(middle)} {
			tlsTarget(t, cfg).withTLS(check.TLS{}, "ca.crt", bundle).want(t, want+date(ca.NotAfter))
		}
		tlsTarget(t, siteTLS).withTLS(check.TLS{}, "ca.crt", bundle).want(t, "ok: connected")
	}
	pinned := (*identity)(nil).issue("self", -day, "site.test")
	tlsTarget(t, pinned.config()).withTLS(check.TLS{}, "ca.crt", pinned.certPEM()).want(t, "Certificate: the certificate expired on …")
}

// Go 1.26.8 sends a certificate of Config.Certificates only if the server lists its issuer: see
// getClientCertificate in crypto/tls.
func TestClientCertificateIsSentAlthoughServerListsOtherCAs(t *testing.T) {
	t.Parallel()
	cfg := requiresClient(tls.VersionTLS13)
	cfg.ClientAuth = tls.RequireAnyClientCert
	tlsTarget(t, cfg).asClient((*identity)(nil).issue("self", 90*day, "a")).want(t, "ok: connected")
}

func TestCertificateOnlyJudgesServerThatRefusesTheClient(t *testing.T) {
	t.Parallel()
	only := check.TLS{CertificateOnly: true}
	for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
		tlsTarget(t, requiresClient(version)).want(t, `TLS: handshake: the target sent the alert "…"`+clientHint)
		for want, server := range map[string]*identity{
			"ok: the certificate is accepted":               siteCert,
			"warning CertificateExpires: …":                 testCA.issue("site", day, "127.0.0.1"),
			"Certificate: the certificate expired on …":     testCA.issue("site", -day, "127.0.0.1"),
			"TLS: the handshake failed: invalid signature…": {siteCert.Certificate, testCA.key},
		} {
			cfg := requiresClient(version)
			cfg.Certificates = server.config().Certificates
			for _, c := range everyTLSHandler(t, cfg) {
				wantExpiry(t, c.withTLS(only).want(t, want), server)
			}
		}
	}
	cfg := siteCert.config()
	cfg.ClientAuth = tls.RequestClientCert
	likeNginx := testCheck{target: "https://" + serveHTTP(t, cfg, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(400) })}
	likeNginx.want(t, "Status: got 400, want 2xx"+clientHint)
	likeNginx.withTLS(only).want(t, "ok: the certificate is accepted")
}

func TestOutdatedTLSFollowsAllowLegacy(t *testing.T) {
	testenv.Slow(t, "generates an RSA key")
	t.Parallel()
	key := must(rsa.GenerateKey(rand.Reader, 2048))
	der := must(x509.CreateCertificate(rand.Reader, siteCert.Certificate, testCA.Certificate, key.Public(), testCA.key))
	configs := []*tls.Config{onlyTLS10()}
	for _, suite := range []uint16{tls.TLS_RSA_WITH_AES_256_GCM_SHA384, tls.TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA} {
		configs = append(configs, &tls.Config{
			Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}},
			MaxVersion:   tls.VersionTLS12, CipherSuites: []uint16{suite},
		})
	}
	for _, cfg := range configs {
		needs := "the target needs " + tls.VersionName(cfg.MaxVersion) + " with " + tls.CipherSuiteName(cfg.CipherSuites[0]) +
			", which is outdated: set tlsConfig.allowLegacy to true to accept it"
		for _, c := range everyTLSHandler(t, cfg) {
			c.want(t, "warning TLS: "+needs)
			c.withTLS(check.TLS{AllowLegacy: new(false)}).want(t, "TLS: "+needs)
			c.withTLS(check.TLS{}, "ca.crt", testCA.certPEM()).want(t, "errored: "+needs+" in a check with a Secret or a login")
			c.withTLS(check.TLS{AllowLegacy: new(true)}, "ca.crt", testCA.certPEM()).want(t, "ok: …")
			c.withTLS(check.TLS{ServerName: "wrong.test"}).want(t, "Certificate: the name does not match…")
		}
	}
}

func TestCheckWithSecretCompletesNoOutdatedHandshake(t *testing.T) {
	t.Parallel()
	address := serve(t, overTLS(onlyTLS10(), func(net.Conn) { t.Error("the handshake is complete") }))
	headers := []check.Header{{Name: "A", Secret: &check.SecretKeyRef{Name: "a", Key: "b"}}}
	c := withHTTP("https://"+address, check.HTTP{Headers: headers})
	c.secrets = map[string][]byte{"a/b": []byte("token")}
	c.want(t, "errored: …tlsConfig.allowLegacy…")
}

func TestSecondHandshakeCountsOnlyIfServerNeedsIt(t *testing.T) {
	t.Parallel()
	oldHello := "\x16\x03\x01\x00\x2a\x02\x00\x00\x26\x03\x01" + string(make([]byte, 33)) + "\xc0\x09\x00"
	classic := siteCert.config()
	classic.CurvePreferences = classicCurves
	for want, refuse := range map[string]func(net.Conn){
		"Refused: handshake: the connection was closed too early": says(""),
		"TLS: …unsupported protocol version…":                     says(oldHello),
		`TLS: handshake: the target sent the alert "internal error"`: overTLS(&tls.Config{
			GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return nil, errors.New("busy") },
		}, drain),
		"Refused: handshake: connection reset by peer": func(c net.Conn) {
			c.Read(make([]byte, 1))
			c.(*net.TCPConn).SetLinger(0)
			c.Close()
		},
	} {
		for second, want := range map[*tls.Config]string{onlyTLS10(): "warning TLS: …", classic: want} {
			var refused atomic.Bool
			testCheck{target: "tls://" + serve(t, func(c net.Conn) {
				if refused.Swap(true) {
					overTLS(second, drain)(c)
				} else {
					refuse(c)
				}
			})}.want(t, want)
		}
	}
}

func TestSecondHandshakeRepeatsNoRequest(t *testing.T) {
	t.Parallel()
	for want, next := range map[string]string{
		"warning TLS: …": serveHTTP(t, onlyTLS10(), redirectTo("https://"+serveHTTP(t, siteTLS, page("")))),
		"Refused: …":     serve(t, says("")),
	} {
		var posts atomic.Int32
		withHTTP("https://"+serveHTTP(t, siteTLS, func(w http.ResponseWriter, r *http.Request) {
			posts.Add(1)
			redirectTo("https://"+next)(w, r)
		}), check.HTTP{Method: "POST"}).want(t, want)
		if n := posts.Load(); n != 1 {
			t.Errorf("the first server got %d requests, want 1", n)
		}
	}
}

// Go's servers can't renegotiate. OpenSSL 3.0 does it for the path /reneg, and asks for a client
// certificate with /renegcert.
// It sends its response during the renegotiation, which Go 1.26.8 refuses as an unexpected message.
func TestServerMayRenegotiate(t *testing.T) {
	testenv.Slow(t, "starts real servers")
	if !inNamespace(t) {
		return
	}
	start(t, exec.Command(program(t, "openssl"), "s_server", "-tls1_2", "-www", "-accept", "127.0.0.1:443",
		"-cert", writeFile(t.TempDir(), "site.pem", siteCert.certPEM()+siteCert.keyPEM())))
	waitFor(t, "openssl", func() bool { return fits(testCheck{target: "https://127.0.0.1/"}.run(), "ok: status 200") })
	testCheck{target: "https://127.0.0.1/reneg"}.want(t, "ok: status 200")
	// If the request has only one line, the server completes the renegotiation first.
	waits := withDialogue("tls://127.0.0.1:443", step{Send: "GET /renegcert HTTP/1.0"}, step{Expect: "200"})
	waits.asClient(testCA.issue("client", -day, "a")).want(t, "errored: a certificate in tls.crt …")
}

// Since Go 1.23, x509.ParseCertificate refuses such a certificate unless GODEBUG has
// x509negativeserial=1.
func TestCertificateWithNegativeSerialNumberIsRead(t *testing.T) {
	t.Parallel()
	template := *siteCert.Certificate
	template.SerialNumber = big.NewInt(0x7f010203)
	cert := testCA.sign(&template, siteCert.key)
	cert.Raw = bytes.Replace(cert.Raw, []byte{0x7f, 1, 2, 3}, []byte{0x80, 1, 2, 3}, 1)
	tlsTarget(t, cert.config()).withTLS(check.TLS{InsecureSkipVerify: true}).want(t, "ok: connected")
}

func TestExpiryWarningNamesHostOfRedirect(t *testing.T) {
	t.Parallel()
	soon := testCA.issue("soon", 5*day+time.Hour, "other.test").config()
	middle := "https://" + named("other.test", serveHTTP(t, soon, redirectTo("https://"+serveHTTP(t, siteTLS, page("")))))
	c := testCheck{target: "https://" + serveHTTP(t, siteTLS, redirectTo(middle))}
	c.want(t, "warning CertificateExpires: the certificate of other.test expires in 5 days, on …")
	c.asClient(siteCert).want(t, "warning CertificateExpires: the certificate of other.test expires in 5 days, on …")
	testCheck{target: middle}.want(t, "warning CertificateExpires: the certificate expires in 5 days, on …")

	// A name that no CA has signed may repeat the Secret.
	const hidden = "warning CertificateExpires: the certificate of a redirect's host expires in 5 days, on …"
	c.withTLS(check.TLS{InsecureSkipVerify: true}, "ca.crt", testCA.certPEM()).want(t, hidden)
	wildcard := testCA.issue("soon", 5*day+time.Hour, "*.other.test").config()
	end := "https://" + named("token.other.test", serveHTTP(t, wildcard, page("")))
	testCheck{target: "https://" + serveHTTP(t, siteTLS, redirectTo(end))}.asClient(siteCert).want(t, hidden)
}

// ParseResponseForCert of x/crypto v0.60.0 reports a bad signature if an intermediate CA attaches
// its own certificate, as "openssl ocsp" 3.0 does. It returns errors for "try later" and for
// another serial number, and ignores the dates.
func TestOnlyAuthenticStapledRevocationFails(t *testing.T) {
	t.Parallel()
	issuer := testCA.issue("Issuer", 100*day)
	leaf, responder := issuer.issue("site", 90*day, "site.test"), issuer.issue("responder", day, "ocsp.test")
	stranger := (*identity)(nil).issue("Issuer", 100*day)
	then := time.Now().Add(-400 * day)
	staple := func(status int, of, signer *identity, attached *x509.Certificate, next time.Time) []byte {
		return must(ocsp.CreateResponse(issuer.Certificate, signer.Certificate, ocsp.Response{
			Status: status, SerialNumber: of.SerialNumber, ThisUpdate: then, NextUpdate: next, RevokedAt: then, Certificate: attached,
		}, signer.key))
	}
	fresh, stale := time.Now().Add(day), then.Add(day)
	ok, revoked := "ok: connected", "Certificate: the certificate was revoked on "+date(then)+" (stapled OCSP response)"
	node := newNode(Config{}) // its cache must not hide a new response
	for _, tc := range []struct {
		staple []byte
		want   string
	}{
		{staple(ocsp.Good, leaf, issuer, issuer.Certificate, fresh), ok},
		{staple(ocsp.Good, leaf, issuer, nil, stale), ok},
		{staple(ocsp.Unknown, leaf, issuer, nil, fresh), ok},
		{ocsp.TryLaterErrorResponse, ok},
		{[]byte("text"), ok},
		{staple(ocsp.Revoked, responder, issuer, nil, fresh), ok},
		{staple(ocsp.Revoked, leaf, stranger, nil, fresh), ok},
		{staple(ocsp.Revoked, leaf, stranger, stranger.Certificate, fresh), ok},
		{staple(ocsp.Revoked, leaf, stranger, responder.Certificate, fresh), ok},
		{staple(ocsp.Revoked, leaf, issuer, nil, stale), revoked},
		{staple(ocsp.Revoked, leaf, issuer, issuer.Certificate, time.Time{}), revoked},
		{staple(ocsp.Revoked, leaf, responder, responder.Certificate, fresh), revoked},
	} {
		for _, version := range tlsVersions() {
			cfg := leaf.config(issuer)
			cfg.MaxVersion = version
			cfg.Certificates[0].OCSPStaple = tc.staple
			c := tlsTarget(t, cfg).from(node)
			wantExpiry(t, c.want(t, tc.want), leaf)
			c.withTLS(check.TLS{InsecureSkipVerify: true}).want(t, ok)
		}
	}
}
