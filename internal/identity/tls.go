package identity

import (
	"bytes"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"
)

// Holder stores a process's current certificate. Each handshake reads it, so the certificate can be
// rotated without a restart.
// Holder is safe for concurrent use, and its zero value is empty.
type Holder struct {
	cert atomic.Pointer[tls.Certificate]
}

// Set replaces the certificate.
func (h *Holder) Set(c *tls.Certificate) { h.cert.Store(c) }

// Get returns the certificate, or nil if Set has not been called.
func (h *Holder) Get() *tls.Certificate { return h.cert.Load() }

// RenewAt returns the time to renew a certificate, which is after two thirds of its lifetime.
// c.Leaf must be set.
func RenewAt(c *tls.Certificate) time.Time {
	life := c.Leaf.NotAfter.Sub(c.Leaf.NotBefore)
	return c.Leaf.NotBefore.Add(life * 2 / 3)
}

// ServerTLS returns a server configuration that presents h's certificate and verifies client
// certificates against the CAs. It also accepts clients without a certificate, so the server must
// authorize each request.
func ServerTLS(h *Holder, cas ...*x509.Certificate) *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		ClientAuth: tls.VerifyClientCertIfGiven,
		ClientCAs:  poolOf(cas),
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
			if c := h.Get(); c != nil {
				return c, nil
			}
			return nil, errors.New("no certificate yet")
		},
	}
}

func poolOf(certs []*x509.Certificate) *x509.CertPool {
	pool := x509.NewCertPool()
	for _, c := range certs {
		pool.AddCert(c)
	}
	return pool
}

// ClientTLS returns a client configuration that accepts any coordinator certificate signed by one
// of the CAs, regardless of the server's address. If h is nil, the client presents no certificate.
func ClientTLS(h *Holder, cas ...*x509.Certificate) *tls.Config {
	return client(h, func(chain []*x509.Certificate) error { return verify(chain, cas...) })
}

// AnyNode is a DNS name that is included in every node's certificate. It exists because Prometheus
// expects the same server name from all targets of a job.
const AnyNode = "node.muster.internal"

// PeerServerName is a DNS name that only the certificates of coordinators include. The embedded
// etcd sends it as its TLS server name (SNI). Raft shares the API's port, and the coordinator
// recognizes Raft's connections by this name.
const PeerServerName = "peers.muster.internal"

// AgentServerName is the TLS server name (SNI) that agents send. It lets a coordinator recognize
// agents before the handshake completes.
const AgentServerName = "agents.muster"

// AgentTLS is like ClientTLS, but sets the server name to AgentServerName. If h already holds the
// agent's certificate, the server name gets a prefix that is unique to this agent.
func AgentTLS(h *Holder, cas ...*x509.Certificate) *tls.Config {
	c := ClientTLS(h, cas...)
	c.ServerName = AgentServerName
	// Prefer the key exchange SecP256r1MLKEM768. It resists quantum computers like Go's default,
	// X25519MLKEM768, but needs less CPU time in Go 1.26.
	c.CurvePreferences = []tls.CurveID{tls.SecP256r1MLKEM768, tls.CurveP256}
	if h != nil {
		if cert := h.Get(); cert != nil {
			c.ServerName = agentName(cert)
		}
	}
	return c
}

// agentLabelLength is the length of the unique prefix that each agent adds to AgentServerName in a
// TLS handshake, without the dot.
const agentLabelLength = 32

// agentName returns AgentServerName prefixed with a DNS label that is unique to the agent. The
// coordinator uses this name to give priority to the handshakes of known agents. The label is
// derived from the private key, so other clients cannot compute it.
func agentName(cert *tls.Certificate) string {
	key, err := x509.MarshalPKCS8PrivateKey(cert.PrivateKey)
	if err != nil {
		return AgentServerName // if the key is unusable, the handshake will report the error
	}
	sum := sha256.Sum256(append([]byte(AgentServerName), key...))
	return hex.EncodeToString(sum[:agentLabelLength/2]) + "." + AgentServerName
}

// FindAgentName returns the server name (SNI) in an agent's raw TLS ClientHello. The name is
// AgentServerName, optionally with a prefix that is unique to the agent. The result is "" if the
// client is not an agent.
func FindAgentName(hello []byte) string {
	at := bytes.Index(hello, []byte(AgentServerName))
	if at < 0 {
		return ""
	}
	if own := at - agentLabelLength - 1; own >= 0 && hello[at-1] == '.' {
		return string(hello[own : at+len(AgentServerName)])
	}
	return AgentServerName
}

// JoinTLS returns a configuration for a client that only has a join token. It accepts a coordinator
// whose CA matches the hash in the token. This is checked during the handshake, before the client
// sends the token's secret.
func JoinTLS(t Token) *tls.Config {
	return client(nil, func(chain []*x509.Certificate) error {
		for _, c := range chain[1:] {
			if c.IsCA && CAHash(c) == t.CAHash {
				return verify(chain, c)
			}
		}
		return fmt.Errorf("%w: the token and the coordinator at this address belong to different clusters, "+
			"or the token is older than the last rotation of the CA", ErrWrongCA)
	})
}

// client returns a configuration that checks the server with the given callback instead of by host
// name. A host name check would fail if a coordinator changed its address, or if a client used a
// name that is not in the certificate.
func client(h *Holder, verify func(chain []*x509.Certificate) error) *tls.Config {
	c := &tls.Config{
		MinVersion:         tls.VersionTLS13,
		InsecureSkipVerify: true,
		VerifyConnection: func(s tls.ConnectionState) error {
			if len(s.PeerCertificates) == 0 {
				return fmt.Errorf("the coordinator presented no certificate: %w", ErrNoIdentity)
			}
			return verify(s.PeerCertificates)
		},
	}
	if h != nil {
		c.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			// Send the chain without the CA. Otherwise, crypto/x509 on the server would check the
			// signature twice: against its own root, and against the copy in the chain.
			if cert := h.Get(); cert != nil {
				// Outside of a CA rotation, send only the client's own certificate. During a
				// rotation, the chain has four certificates: the client's own, the bridge (the new
				// CA signed by the old CA), the new CA and the old CA. Then send the first two.
				chain := cert.Certificate[:max(1, len(cert.Certificate)-2)]
				return &tls.Certificate{Certificate: chain, PrivateKey: cert.PrivateKey, Leaf: cert.Leaf}, nil
			}
			return &tls.Certificate{}, nil // continue without a client certificate
		}
	}
	return c
}

// verify checks that the chain's first certificate belongs to a coordinator, and that one of the
// CAs has signed it. During a CA rotation, the signature may be indirect: the chain then has the
// new CA's certificate, signed by the old CA.
func verify(chain []*x509.Certificate, cas ...*x509.Certificate) error {
	leaf := chain[0]
	bridges := slices.DeleteFunc(slices.Clone(chain[1:]), func(c *x509.Certificate) bool { return bytes.Equal(c.RawSubject, c.RawIssuer) })
	_, err := leaf.Verify(x509.VerifyOptions{
		Roots: poolOf(cas), Intermediates: poolOf(bridges), KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	})
	if invalid, ok := errors.AsType[x509.CertificateInvalidError](err); ok && invalid.Reason == x509.Expired {
		return fmt.Errorf("%w: the coordinator's is valid from %s to %s, but the time is %s: check the clock", ErrClock,
			leaf.NotBefore.UTC().Format(time.RFC3339), leaf.NotAfter.UTC().Format(time.RFC3339), time.Now().UTC().Format(time.RFC3339))
	}
	if theirs := chain[len(chain)-1]; err != nil && CAHash(theirs) != CAHash(cas[0]) && ClusterHash(theirs) == ClusterHash(cas[0]) {
		return ErrRotated
	}
	if err != nil {
		return fmt.Errorf("%w: the coordinator at this address belongs to another cluster", ErrWrongCA)
	}
	p, err := FromCertificate(leaf)
	if err != nil {
		return err
	}
	if p.Kind != KindCoordinator {
		return fmt.Errorf("the server is %s, not a coordinator: %w", p, ErrNoIdentity)
	}
	return nil
}
