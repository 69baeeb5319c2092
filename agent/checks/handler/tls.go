package handler

import (
	"cmp"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/crypto/ocsp"

	"github.com/musterhq/muster/internal/model/check"
)

const (
	// chainLife is how long a verified certificate chain is cached. Verifying a chain can cost more
	// than the rest of an attempt.
	chainLife = time.Hour
	maxChains = 1 << 16
)

// classicCurves are Go's default key exchanges without the post-quantum ones, which add about a
// third to the cost of an attempt.
var classicCurves = []tls.CurveID{tls.X25519, tls.CurveP256, tls.CurveP384, tls.CurveP521}

// mayBeOwnLimit matches the errors of a handshake in which the server may need a feature that
// crypto/tls lacks. crypto/tls has no types for these errors, so only their text is available.
var mayBeOwnLimit = regexp.MustCompile(`handshake failure|security|support|parse`)

// errCertificateOnly ends an attempt with tlsConfig.certificateOnly after a valid certificate. The
// attempt passes.
var errCertificateOnly = errors.New("the certificate is accepted")

// keepBallast allocates 8 MiB at its first call, to make garbage collections rarer. Handshakes
// leave much garbage, and an agent's heap is small, so the collector would run often. The ballast
// counts as live heap. Nothing writes to it, so it takes almost no real memory.
var keepBallast = sync.OnceValue(func() []byte { return make([]byte, 8<<20) })

// digest is a SHA-256 hash. The key of a cached chain is the hash of the roots, the server's name,
// the stapled OCSP response and the certificates.
type digest = [sha256.Size]byte

type verifiedChain struct{ expiry, cachedUntil time.Time }

// tlsSettings is the compiled form of check.TLS.
type tlsSettings struct {
	check.TLS
	// roots has the root certificates from the check's Secret. If roots is nil, the node's root
	// certificates are used.
	roots     *x509.CertPool
	rootsHash digest
	client    tls.Certificate
	// rootCerts has the certificates in ca.crt of the check's Secret. clientChain has the
	// certificates in tls.crt of that Secret.
	rootCerts, clientChain []*x509.Certificate
	// keepsNodeRoots is true if the node's root certificates are trusted in addition to roots.
	keepsNodeRoots bool
}

// handshakes is the TLS state of an attempt.
type handshakes struct {
	retryState
	// legacy is a message about the outdated TLS version or cipher that the server needs. It is
	// empty if the server needs neither.
	legacy string
	// expiring describes the certificate whose expiry is in the result's CertificateExpiry.
	expiring string
	// certifiedName is the latest server name that a verified certificate has listed, or empty.
	certifiedName string
	// clientRequested means that the server of the latest handshake asked for a client certificate.
	clientRequested bool
	// If finishesHandshakes is true, a handshake continues after muster has rejected a certificate
	// or a cipher. The method handshake still returns the error, which rejection holds until then.
	// The server gets no client certificate, and must get no other secret.
	finishesHandshakes bool
	rejection          error
}

// retryState is the information that a TLS handshake leaves for its retry. retryHandshake resets
// the state before it returns.
type retryState struct {
	// refusal is the error of a handshake that failed before the server's certificate, or nil.
	refusal error
	// session is the latest connection whose handshake succeeded, or nil.
	session *tls.Conn
	// noRenegotiation makes the connection decline a renegotiation.
	noRenegotiation bool
}

func (p *Probe) compileTLS() error {
	t := &p.tls
	t.TLS = *cmp.Or(p.spec.TLS, &check.TLS{})
	t.ServerName = check.ASCIIHost(t.ServerName)
	if t.SecretName == "" {
		return nil
	}
	value := func(key string) []byte { return p.secrets[check.SecretKeyRef{Name: t.SecretName, Key: key}.String()] }
	ca, cert, key := value(check.SecretKeyCA), value(check.SecretKeyCert), value(check.SecretKeyKey)
	if len(ca)+len(cert)+len(key) == 0 {
		return fmt.Errorf("the Secret %s does not exist, or has none of the keys ca.crt, tls.crt and tls.key", t.SecretName)
	}
	if len(ca) > 0 {
		t.roots = x509.NewCertPool()
		t.rootCerts = parseCertificates(ca)
		t.rootsHash = sha256.Sum256(ca)
		if !t.roots.AppendCertsFromPEM(ca) {
			return fmt.Errorf("ca.crt of the Secret %s has no certificate in PEM format", t.SecretName)
		}
	}
	if len(cert)+len(key) > 0 {
		pair, err := tls.X509KeyPair(cert, key)
		// The error is not passed on, because its text may quote the Secret.
		if err != nil {
			return fmt.Errorf("tls.crt and tls.key of the Secret %s are not a certificate and its key in PEM format", t.SecretName)
		}
		t.client = pair
		t.clientChain = parseCertificates(cert)
	}
	return nil
}

// parseCertificates returns the certificates of a PEM file, and skips its other blocks.
func parseCertificates(text []byte) (certs []*x509.Certificate) {
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if cert, err := x509.ParseCertificate(block.Bytes); err == nil {
			certs = append(certs, cert)
		}
	}
	return certs
}

// retryHandshake calls run, and calls it once more if the target refuses a handshake. The second
// handshake offers more algorithms.
// If calls are nested, only the innermost one retries.
func (a *attempt) retryHandshake(run runFunc) error {
	err := run(a)
	again := func() {
		// The first try has set the attempt's duration. Clear the duration, so that it is measured
		// again and includes the second try.
		a.result.Duration = 0
		err = run(a)
	}
	if a.refusal != nil {
		again()
	}
	// Unlike OpenSSL, crypto/tls fails if application data arrives during a renegotiation. A server
	// that sends such data does not wait for the renegotiation. So try again, and decline the
	// renegotiation this time. The call of Handshake here does no I/O: it only returns the stored
	// error.
	if err != nil && a.session != nil && isLocalAlert(a.session.Handshake(), "unexpected message") {
		a.noRenegotiation = true
		again()
	}
	a.retryState = retryState{}
	return err
}

// Read reads from the connection. When muster declines a TLS renegotiation, crypto/tls
// returns an error. Read ignores that error and reads again.
func (c *conn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if isLocalAlert(err, "no renegotiation") {
		return c.Conn.Read(p)
	}
	return n, err
}

// isLocalAlert reports whether crypto/tls has sent the named alert to the peer. It does not export
// the type of such an error, so this compares the text.
func isLocalAlert(err error, name string) bool {
	return err != nil && err.Error() == "local error: tls: "+name
}

// handshake starts TLS on a connection, and verifies the certificate for the host. The parameter
// own is false if a redirect or a step has led to another server than the target. Such a server
// gets neither the configured server name nor the client certificate. Sessions are never resumed,
// because a resumed handshake would hide a replaced certificate.
func (a *attempt) handshake(c *conn, host string, own bool, protocols ...string) error {
	keepBallast()
	cfg := a.offer(protocols)
	cfg.ServerName = strings.TrimSuffix(host, ".")
	a.clientRequested = false
	a.rejection = nil
	if own {
		cfg.ServerName = cmp.Or(a.tls.ServerName, cfg.ServerName)
		cfg.GetClientCertificate = a.clientCertificate
	}
	sawCertificate := false
	var serverErr error
	cfg.VerifyConnection = func(s tls.ConnectionState) error {
		sawCertificate = true
		// With TLS 1.3, the client's next write ends the handshake. It can share a packet with the
		// request.
		if s.Version == tls.VersionTLS13 {
			c.holdNextWrite()
		}
		// Both calls must run, because both record facts in the attempt. An invalid certificate is
		// the more important error.
		certificateErr := a.verify(&s, cfg.ServerName, own)
		secondTryErr := a.judgeSecondTry(&s)
		serverErr = cmp.Or(certificateErr, secondTryErr)
		return a.reject(serverErr)
	}
	client := tls.Client(c.forTLS(), cfg)
	err := client.Handshake()
	a.lap(&a.result.Phases.TLS)
	if err == nil {
		c.Conn = client
		a.session = client
		a.result.TLS = a.rejection == nil
	}
	err = cmp.Or(a.rejection, err)
	// crypto/tls handles a request for a client certificate only after it has verified the server's
	// signature. With finishesHandshakes, it also gets that far after an invalid certificate.
	hasValidSignature := err == nil || a.clientRequested
	isVerified := hasValidSignature && serverErr == nil
	switch {
	case isVerified && a.tls.CertificateOnly:
		return errCertificateOnly
	case err == nil:
		return nil
	case errors.As(err, new(tls.RecordHeaderError)):
		return failure(check.ReasonTLS, "handshake: the target does not speak TLS")
	}
	p := a.explain("handshake", err)
	if p.reason == check.ReasonContent {
		p = failure(check.ReasonTLS, "the handshake failed%s", a.evidence(strings.TrimPrefix(err.Error(), "tls: ")))
	}
	if !sawCertificate && p.reason != check.ReasonTimeout {
		a.refusal = err
		if mayBeOwnLimit.MatchString(err.Error()) {
			p.message += "; this may be a limit of muster, which lacks DHE ciphers and parses certificates strictly"
		}
	}
	return p
}

// reject returns the error with which a callback of crypto/tls ends the handshake. If the attempt
// finishes its handshakes, reject keeps the first error for later, and returns nil.
func (a *attempt) reject(err error) error {
	if !a.finishesHandshakes {
		return err
	}
	a.rejection = cmp.Or(a.rejection, err)
	return nil
}

// offer returns a TLS configuration with the versions and algorithms that a handshake offers.
// Outdated ones are offered only in the retry after a refused handshake. Some servers would choose
// them even though they support better ones.
func (a *attempt) offer(protocols []string) *tls.Config {
	// Turn off the built-in verification. The caller verifies the certificate in VerifyConnection
	// instead, so that the certificate's expiry is known even if the verification fails.
	cfg := &tls.Config{NextProtos: protocols, InsecureSkipVerify: true}
	// HTTP/2 forbids renegotiation (RFC 9113, 9.2.1).
	if !a.noRenegotiation && !slices.Contains(protocols, "h2") {
		cfg.Renegotiation = tls.RenegotiateOnceAsClient
	}
	if !isAlert(a.refusal) {
		cfg.CurvePreferences = classicCurves
	}
	if a.refusal != nil {
		cfg.MinVersion = tls.VersionTLS10
		for _, suite := range append(tls.CipherSuites(), tls.InsecureCipherSuites()...) {
			cfg.CipherSuites = append(cfg.CipherSuites, suite.ID)
		}
	}
	return cfg
}

// judgeSecondTry applies to the retry of a refused handshake. It returns an error if the retry must
// not continue with the version and cipher that the server has chosen. At this point, the client
// has sent only its ClientHello.
func (a *attempt) judgeSecondTry(s *tls.ConnectionState) error {
	if a.refusal == nil {
		return nil
	}
	isChosen := func(suite *tls.CipherSuite) bool { return suite.ID == s.CipherSuite }
	if s.Version >= tls.VersionTLS12 && slices.ContainsFunc(tls.CipherSuites(), isChosen) {
		if s.Version == tls.VersionTLS13 && !slices.Contains(classicCurves, s.CurveID) {
			return nil
		}
		// The first handshake has already offered what the server now chooses, so missing
		// algorithms did not cause the refusal. Report the first error. If the attempt passed
		// instead, it would hide that the server drops some connections.
		return a.refusal
	}
	a.legacy = fmt.Sprintf("the target needs %s with %s, which is outdated: set tlsConfig.allowLegacy to true to accept it",
		tls.VersionName(s.Version), tls.CipherSuiteName(s.CipherSuite))
	switch allowed := a.tls.AllowLegacy; {
	case allowed == nil && a.confidential:
		return errored("%s in a check with a Secret or a login", a.legacy)
	case allowed != nil && !*allowed:
		return failure(check.ReasonTLS, "%s", a.legacy)
	}
	return nil
}

// clientCertificate returns the Secret's certificate, or an empty one. Like curl, it ignores the
// server's list of CAs.
func (a *attempt) clientCertificate(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
	a.clientRequested = true
	for _, cert := range a.tls.clientChain {
		if err := a.checkOwnDates(check.SecretKeyCert, cert); err != nil {
			return &tls.Certificate{}, a.reject(err)
		}
	}
	if a.rejection != nil {
		return &tls.Certificate{}, nil
	}
	return &a.tls.client, nil
}

// certificateAlerts are the names in crypto/tls of the alerts with which a server refuses a
// client's certificate (RFC 8446, section 6.2).
var certificateAlerts = []string{
	"access denied", "bad certificate", "error decrypting message", "expired certificate", "revoked certificate", "unknown certificate",
	"unknown certificate authority", "unsupported certificate",
}

// sentCertificate reports whether the latest handshake has sent the check's client certificate.
func (a *attempt) sentCertificate() bool { return a.clientRequested && a.tls.clientChain != nil }

// checkOwnDates returns an error if a certificate from the check's Secret is outside its validity
// period. The parameter key names the Secret's entry that contains the certificate, such as
// "tls.crt".
func (a *attempt) checkOwnDates(key string, cert *x509.Certificate) error {
	switch now := time.Now(); {
	case now.After(cert.NotAfter):
		return errored("%s expired on %s", a.tls.describe(key), date(cert.NotAfter))
	case now.Before(cert.NotBefore):
		return errored("%s is not valid before %s", a.tls.describe(key), cert.NotBefore)
	}
	return nil
}

func (t *tlsSettings) describe(key string) string {
	return "a certificate in " + key + " of the Secret " + t.SecretName
}

// verify judges the server's certificates. It records the expiry of the verified chain, or else
// that of the server's own certificate.
func (a *attempt) verify(s *tls.ConnectionState, name string, own bool) error {
	leaf := s.PeerCertificates[0]
	expiry, err := a.findChain(s, name, own)
	name = strings.ToLower(name)
	// The target may have copied a Secret into the host name of a redirect, so messages must not
	// always show that name.
	// A name that is listed in a verified certificate is safe to show.
	isCertified := !expiry.IsZero() && slices.Contains(leaf.DNSNames, name)
	if isCertified {
		a.certifiedName = name
	}
	expiry = cmp.Or(expiry, leaf.NotAfter)
	if earliest := a.result.CertificateExpiry; !earliest.IsZero() && !expiry.Before(earliest) {
		return err
	}
	a.result.CertificateExpiry = expiry
	endsChain := func(cert *x509.Certificate) bool { return cert.NotAfter.Equal(expiry) }
	switch {
	case !endsChain(leaf) && slices.ContainsFunc(a.tls.rootCerts, endsChain):
		a.expiring = a.tls.describe(check.SecretKeyCA)
	case own:
		a.expiring = "the certificate"
	case isCertified:
		a.expiring = "the certificate of " + name
	case a.flow != nil && !a.result.Redirected:
		a.expiring = "the certificate of " + a.flow.request
	default:
		a.expiring = "the certificate of" + cmp.Or(strings.TrimPrefix(a.evidence(name), ":"), " a redirect's host")
	}
	return err
}

// findChain verifies the server's certificate chain, and returns when the chain expires. The time
// is zero if no chain was verified.
func (a *attempt) findChain(s *tls.ConnectionState, name string, own bool) (expiry time.Time, err error) {
	if a.tls.InsecureSkipVerify {
		return expiry, nil
	}
	if a.tls.roots != nil {
		expiry, err = a.verifyChain(s, name, a.tls.roots, a.tls.rootsHash)
	}
	// A site with a private CA may redirect to a public site, which needs the node's roots.
	trustsNodeRoots := !own || a.tls.keepsNodeRoots
	mayBePublic := trustsNodeRoots && errors.As(err, new(x509.UnknownAuthorityError))
	if a.tls.roots == nil || mayBePublic {
		if a.roots().Equal(x509.NewCertPool()) {
			return expiry, errored("the node has no CA certificates: install ca-certificates, or start the agent with --check-ca")
		}
		expiry, err = a.verifyChain(s, name, a.roots(), digest{})
	}
	if err == nil || errors.As(err, new(*problem)) {
		return expiry, err
	}
	fault := failure(check.ReasonCertificate, "%s", a.certificateFault(s.PeerCertificates, err))
	invalid, _ := errors.AsType[x509.CertificateInvalidError](err)
	if invalid.Cert != s.PeerCertificates[0] && slices.ContainsFunc(a.tls.rootCerts, invalid.Cert.Equal) {
		// If a root from the check's own Secret is outside its validity period, the target is not
		// at fault.
		if err := a.checkOwnDates(check.SecretKeyCA, invalid.Cert); err != nil {
			return expiry, err
		}
	}
	return expiry, fault
}

// certificateFault explains why a chain is invalid. It quotes names with the method evidence, which
// omits them if the check uses a Secret.
// A target could have copied the Secret from the request into the host name of a redirect.
func (a *attempt) certificateFault(certs []*x509.Certificate, err error) string {
	invalid, isInvalid := errors.AsType[x509.CertificateInvalidError](err)
	switch expired := isInvalid && time.Now().After(invalid.Cert.NotAfter); {
	case expired && invalid.Cert == certs[0]:
		return "the certificate expired on " + date(invalid.Cert.NotAfter)
	case expired:
		return "an issuer's certificate expired on " + date(invalid.Cert.NotAfter) + a.evidence(invalid.Cert.Subject.String())
	case errors.As(err, new(x509.UnknownAuthorityError)):
		return "the issuer is unknown" + a.evidence(certs[len(certs)-1].Issuer.String()) +
			"; the server must send its chain, and a private CA needs --check-ca or tlsConfig.secretName"
	case errors.As(err, new(x509.HostnameError)):
		return "the name does not match" + a.evidence(strings.TrimPrefix(err.Error(), "x509: "))
	}
	return "the chain is invalid" + a.evidence(strings.TrimPrefix(err.Error(), "x509: "))
}

// verifyChain returns when the longest-lived valid chain expires. Certificates that no chain needs
// are ignored.
func (h *Handlers) verifyChain(s *tls.ConnectionState, name string, roots *x509.CertPool, rootsHash digest) (time.Time, error) {
	now := time.Now()
	certs := s.PeerCertificates
	sum := sha256.New()
	fmt.Fprintf(sum, "%x %q %x", rootsHash, name, s.OCSPResponse)
	for _, c := range certs {
		sum.Write(c.Raw)
	}
	key := digest(sum.Sum(nil))
	if cached, ok := h.chains.Get(key); ok && now.Before(cached.cachedUntil) && now.Before(cached.expiry) {
		return cached.expiry, nil
	}
	opts := x509.VerifyOptions{DNSName: name, Roots: roots, Intermediates: x509.NewCertPool(), CurrentTime: now}
	for _, c := range certs[1:] {
		opts.Intermediates.AddCert(c)
	}
	chains, err := certs[0].Verify(opts)
	var expiry time.Time
	for _, chain := range chains {
		first := slices.MinFunc(chain, func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) })
		if first.NotAfter.After(expiry) {
			expiry = first.NotAfter
		}
	}
	if err == nil && len(chains[0]) > 1 {
		err = checkStaple(s.OCSPResponse, certs[0], chains[0][1])
	}
	if err == nil {
		h.chains.Add(key, verifiedChain{expiry, now.Add(chainLife)})
	}
	return expiry, err
}

// checkStaple returns a failure if the stapled OCSP response says that the certificate is revoked.
// The response must be signed by the issuer or by the issuer's responder. checkStaple ignores all
// other responses. The age of a response does not matter, because a revocation is final.
func checkStaple(staple []byte, leaf, issuer *x509.Certificate) error {
	// Don't pass the issuer to the parser. With it, the parser would refuse a response to which an
	// intermediate CA has attached its own certificate. The signature is verified below.
	r, err := ocsp.ParseResponseForCert(staple, leaf, nil)
	if err != nil || r.Status != ocsp.Revoked {
		return nil
	}
	// If the response includes a responder's certificate, the parser has verified the response with
	// it. The issuer must have signed that certificate.
	isDelegated := r.Certificate != nil && r.Certificate.CheckSignatureFrom(issuer) == nil
	if isDelegated || r.CheckSignatureFrom(issuer) == nil {
		return failure(check.ReasonCertificate, "the certificate was revoked on %s (stapled OCSP response)", date(r.RevokedAt))
	}
	return nil
}

// firstExpiry returns the certificate that expires first, among those of the servers and the
// client. The time is zero without TLS.
func (a *attempt) firstExpiry() (name string, expiry time.Time) {
	name, expiry = a.expiring, a.result.CertificateExpiry
	for _, cert := range a.tls.clientChain {
		if cert.NotAfter.Before(expiry) {
			name, expiry = a.tls.describe(check.SecretKeyCert), cert.NotAfter
		}
	}
	return name, expiry
}

// withClientHint adds advice to a failure's message if a missing client certificate may have caused
// the failure. That includes 4xx responses, because nginx responds with status 400 in this case.
func (a *attempt) withClientHint(p *problem) *problem {
	isRefusal := p.reason == check.ReasonTLS || p.reason == check.ReasonRefused || a.result.StatusCode/100 == 4
	if isRefusal && a.clientRequested && a.tls.clientChain == nil {
		p.message += "; the target asks for a client certificate: give tlsConfig a Secret with tls.crt, or set certificateOnly"
	}
	return p
}
