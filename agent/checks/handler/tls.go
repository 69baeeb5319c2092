package handler

import (
	"cmp"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/spec"
)

const (
	// A verified chain is cached for chainLife, because verifying it can cost more than the rest of an attempt.
	chainLife = time.Hour
	maxChains = 1 << 16
)

// classicCurves are Go's default key exchanges without the post-quantum ones, which add about a third to the cost of an attempt.
var classicCurves = []tls.CurveID{tls.X25519, tls.CurveP256, tls.CurveP384, tls.CurveP521}

// keepBallast makes garbage collections rarer from its first call on. Handshakes leave much garbage, and an agent's heap is small.
// The ballast counts as live heap. Nothing writes to it, so it takes almost no memory itself.
var keepBallast = sync.OnceValue(func() []byte { return make([]byte, 8<<20) })

// digest is a SHA-256 hash. The key of a cached chain is that of the roots, the name and the certificates.
type digest = [sha256.Size]byte

type verifiedChain struct{ expiry, cachedUntil time.Time }

// tlsSettings is the compiled form of spec.CheckTLS.
type tlsSettings struct {
	spec.CheckTLS
	// roots replaces the node's roots unless it is nil.
	roots        *x509.CertPool
	rootsHash    digest
	certificates []tls.Certificate
}

func (p *Probe) compileTLS() error {
	t := &p.tls
	t.CheckTLS = *cmp.Or(p.spec.TLS, &spec.CheckTLS{})
	if t.SecretName == "" {
		return nil
	}
	value := func(key string) []byte { return p.secrets[spec.SecretKeyRef{Name: t.SecretName, Key: key}.String()] }
	ca, cert, key := value(spec.SecretKeyCA), value(spec.SecretKeyCert), value(spec.SecretKeyKey)
	if len(ca)+len(cert)+len(key) == 0 {
		return fmt.Errorf("the Secret %s does not exist, or has none of the keys ca.crt, tls.crt and tls.key", t.SecretName)
	}
	if len(ca) > 0 {
		t.roots = x509.NewCertPool()
		t.rootsHash = sha256.Sum256(ca)
		if !t.roots.AppendCertsFromPEM(ca) {
			return fmt.Errorf("ca.crt of the Secret %s has no certificate in PEM format", t.SecretName)
		}
	}
	if len(cert)+len(key) > 0 {
		pair, err := tls.X509KeyPair(cert, key)
		if err != nil { // its text may quote the Secret
			return fmt.Errorf("tls.crt and tls.key of the Secret %s are not a certificate and its key in PEM format", t.SecretName)
		}
		t.certificates = []tls.Certificate{pair}
	}
	return nil
}

// handshake starts TLS on a connection, and verifies the certificate for the host. If own is false, the host is that of a redirect,
// which gets neither the configured name nor the client certificate. Sessions are never resumed, because a resumed handshake would
// hide a replaced certificate.
func (a *attempt) handshake(c *conn, host string, own bool, protocols ...string) error {
	keepBallast()
	// VerifyConnection does the verification, so that the expiry is known even if it fails.
	cfg := &tls.Config{ServerName: strings.TrimSuffix(host, "."), NextProtos: protocols, InsecureSkipVerify: true}
	cfg.CurvePreferences = a.curves
	if own {
		cfg.ServerName = cmp.Or(a.tls.ServerName, cfg.ServerName)
		cfg.Certificates = a.tls.certificates
	}
	cfg.VerifyConnection = func(s tls.ConnectionState) error {
		expiry, err := a.verify(s.PeerCertificates, cfg.ServerName, own)
		if r := a.result; r.CertificateExpiry.IsZero() || expiry.Before(r.CertificateExpiry) {
			r.CertificateExpiry = expiry
		}
		return err
	}
	client := tls.Client(c.Conn, cfg)
	err := client.Handshake()
	a.lap(&a.result.Phases.TLS)
	if err == nil {
		c.Conn = client
		a.result.TLS = true
		return nil
	}
	a.handshakeRefused = isAlert(err)
	if _, ok := errors.AsType[tls.RecordHeaderError](err); ok {
		return failure(spec.CheckTLSFailed, "handshake: the target does not speak TLS")
	}
	if p := a.explain("handshake", err); p.reason != spec.CheckContent {
		return p
	}
	return failure(spec.CheckTLSFailed, "the handshake failed%s", a.evidence(strings.TrimPrefix(err.Error(), "tls: ")))
}

// verify returns the expiry of the verified chain. Without one, it returns the expiry of the server's own certificate.
func (a *attempt) verify(certs []*x509.Certificate, name string, own bool) (expiry time.Time, err error) {
	leaf := certs[0]
	if a.tls.InsecureSkipVerify {
		return leaf.NotAfter, nil
	}
	if a.tls.roots != nil {
		expiry, err = a.verifyChain(certs, name, a.tls.roots, a.tls.rootsHash)
	}
	mayBePublic := err != nil && !own // a private site may redirect to a public one
	if a.tls.roots == nil || mayBePublic {
		if a.roots().Equal(x509.NewCertPool()) {
			return leaf.NotAfter, errored("the node has no CA certificates: install ca-certificates, or start the agent with --check-ca")
		}
		expiry, err = a.verifyChain(certs, name, a.roots(), digest{})
	}
	if err == nil {
		return expiry, nil
	}
	return leaf.NotAfter, failure(spec.CheckCertificate, "%s", a.certificateFault(certs, err))
}

// certificateFault explains why a chain is invalid. Names are evidence, because a redirect may have taken them from the request.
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

// verifyChain returns when the longest-lived valid chain expires. Certificates that no chain needs are ignored.
func (h *Handlers) verifyChain(certs []*x509.Certificate, name string, roots *x509.CertPool, rootsHash digest) (time.Time, error) {
	now := time.Now()
	sum := sha256.New()
	fmt.Fprintf(sum, "%x %q", rootsHash, name)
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
	if err == nil {
		h.chains.Add(key, verifiedChain{expiry, now.Add(chainLife)})
	}
	return expiry, err
}
