// Package identity authenticates agents, coordinators and users to each other. It defines the
// identity in a certificate (identity.go), credentials files (credentials.go), TLS configurations
// (tls.go) and the formats of tokens (token.go, apitoken.go).
// Signing, token storage and authorization are in coordinator/trust.
//
// A certificate identifies its subject with one URI: muster://coordinator/NAME, muster://node/NAME
// or muster://user/NAME?role=ROLE. Keys are ECDSA (P-256 or P-384) or Ed25519. All connections use
// TLS 1.3.
//
// Clients verify a coordinator's identity, and ignore the host name that they dialed. The reason is
// that a certificate is signed before all addresses of the coordinator are known: NAT, port
// forwarding and moves add more. The standard check of host names would fail there, and its errors
// don't distinguish a wrong cluster from a wrong clock. A joining agent has no CA yet. It compares
// the CA's public key with the hash in its token before it sends anything.
//
// grpcurl, Prometheus and browsers do check host names, so a coordinator's certificate also lists
// its configured names and addresses. A node's certificate has no addresses and no bare names,
// because these could match those of a coordinator. Its DNS names all end in node.muster.internal.
package identity

import (
	"cmp"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/hex"
	"errors"
	"fmt"
	"net/url"
	"strconv"
	"strings"
)

// Errors returned by this package. They are wrapped, so test for them with errors.Is.
var (
	// ErrWrongCA means that a certificate was not signed by the expected cluster's CA.
	ErrWrongCA = errors.New("not this cluster's CA")
	// ErrRotated is a special case of ErrWrongCA: the coordinator has another CA, but claims to
	// belong to the same cluster. That claim is not authenticated.
	ErrRotated = fmt.Errorf("%w: the cluster has replaced the CA that has issued this certificate", ErrWrongCA)
	// ErrRevoked means that a user's certificate is revoked.
	ErrRevoked = errors.New(`the certificate was revoked by "muster user revoke"`)
	// ErrClock means that a certificate is expired or not yet valid according to the local clock.
	ErrClock = errors.New("certificate is not valid at this machine's time")
	// ErrToken means that a join token is malformed.
	ErrToken = errors.New("not a join token")
	// ErrNoIdentity means that the certificate is missing or has no acceptable muster identity.
	ErrNoIdentity = errors.New("no identity")
)

// MaxRequest bounds a certificate signing request, in bytes.
const MaxRequest = 8 << 10

// Kind says whether a [Principal] is a coordinator, a node or a user.
type Kind string

// The kinds of certificate holders.
const (
	KindCoordinator Kind = "coordinator"
	KindNode        Kind = "node"
	KindUser        Kind = "user"
)

// Role determines the permissions of a certificate or token.
type Role string

// The roles. The roles of users are viewer, responder, editor and admin. Each has all permissions
// of those before it.
const (
	// RoleCoordinator appears only in join tokens. A coordinator's certificate has no role.
	RoleCoordinator Role = "coordinator"
	RoleNode        Role = "node"
	RoleOutpost     Role = "outpost"
	RoleViewer      Role = "viewer"
	RoleResponder   Role = "responder"
	RoleEditor      Role = "editor"
	RoleAdmin       Role = "admin"
)

// Valid reports whether r is a known role.
func (r Role) Valid() bool {
	return r.ForUsers() || r == RoleNode || r == RoleOutpost || r == RoleCoordinator
}

// ForUsers reports whether r is a role of users, and not of servers.
func (r Role) ForUsers() bool {
	return r == RoleViewer || r == RoleResponder || r == RoleEditor || r == RoleAdmin
}

// Principal is the coordinator, node or user that a certificate or an API token identifies.
type Principal struct {
	Kind Kind
	Name string
	// Role is RoleNode or RoleOutpost for nodes, and empty for coordinators. For users, see
	// Role.ForUsers.
	Role Role
	// Series is a number in a node's or user's certificate that is used for revocation, or 0 if
	// unset. To revoke all certificates of a name, package coordinator/trust raises the minimum
	// Series that it accepts for that name.
	Series int64
	// CA is the number of CA rotations that had started when the certificate was issued.
	CA int
	// Ephemeral is true for a node that has joined with an ephemeral token, which is for machines
	// that come and go.
	Ephemeral bool
	// Token is the public ID of the API token that identifies a user. It is empty if a certificate
	// does.
	Token string
}

// Revocations maps the name of a user to the lowest Principal.Series that is valid.
type Revocations map[string]int64

// Check returns ErrRevoked if p is a user with a revoked certificate.
func (r Revocations) Check(p Principal) error {
	if p.Kind == KindUser && p.Series < r[p.Name] {
		return fmt.Errorf("user %s: %w", p.Name, ErrRevoked)
	}
	return nil
}

// String formats p for logs, such as "node/node-1" or "user/ada (admin)".
func (p Principal) String() string {
	if p.Kind == KindUser {
		return fmt.Sprintf("%s/%s (%s)", p.Kind, p.Name, p.Role)
	}
	return string(p.Kind) + "/" + p.Name
}

// URI returns the URI that represents p in a certificate, or in a call that a coordinator forwards.
func (p Principal) URI() *url.URL {
	query := url.Values{}
	if p.Kind == KindUser || p.Role == RoleOutpost {
		query.Set("role", string(p.Role))
	}
	if p.Token != "" {
		query.Set("token", p.Token)
	}
	if p.Ephemeral {
		query.Set("ephemeral", "true")
	}
	for key, n := range map[string]int64{"series": p.Series, "ca": int64(p.CA)} {
		if n != 0 {
			query.Set(key, strconv.FormatInt(n, 10))
		}
	}
	return &url.URL{Scheme: "muster", Host: string(p.Kind), Path: "/" + p.Name, RawQuery: query.Encode()}
}

// FromCertificate returns the principal of a certificate, which the caller must have verified. It
// returns ErrNoIdentity unless the certificate has exactly one valid muster URI.
func FromCertificate(c *x509.Certificate) (Principal, error) {
	var found []*url.URL
	for _, u := range c.URIs {
		if u.Scheme == "muster" {
			found = append(found, u)
		}
	}
	if len(found) != 1 {
		return Principal{}, fmt.Errorf("certificate of %q: %w", c.Subject.CommonName, ErrNoIdentity)
	}
	return FromURI(found[0])
}

// FromURI is the inverse of Principal.URI. It returns ErrNoIdentity for any other URI.
func FromURI(u *url.URL) (Principal, error) {
	p := Principal{Kind: Kind(u.Host), Name: strings.TrimPrefix(u.Path, "/")}
	var seriesErr, caErr error
	p.Series, seriesErr = strconv.ParseInt(cmp.Or(u.Query().Get("series"), "0"), 10, 64)
	p.CA, caErr = strconv.Atoi(cmp.Or(u.Query().Get("ca"), "0"))
	ok := p.Name != "" && seriesErr == nil && caErr == nil
	switch p.Kind {
	case KindCoordinator:
	case KindNode:
		p.Ephemeral = u.Query().Get("ephemeral") == "true"
		p.Role = RoleNode
		if Role(u.Query().Get("role")) == RoleOutpost {
			p.Role = RoleOutpost
		}
	case KindUser:
		p.Role = Role(u.Query().Get("role"))
		p.Token = u.Query().Get("token")
		ok = ok && p.Role.ForUsers()
	default:
		ok = false
	}
	if !ok {
		return Principal{}, fmt.Errorf("certificate for %s: %w", u, ErrNoIdentity)
	}
	return p, nil
}

// FromTLS returns the peer's principal. It returns ErrNoIdentity if the peer has no verified
// certificate.
func FromTLS(s *tls.ConnectionState) (Principal, error) {
	if s == nil || len(s.PeerCertificates) == 0 || len(s.VerifiedChains) == 0 {
		return Principal{}, fmt.Errorf("no client certificate: %w", ErrNoIdentity)
	}
	return FromCertificate(s.PeerCertificates[0])
}

// NewKey generates an ECDSA P-256 key.
func NewKey() (*ecdsa.PrivateKey, error) { return ecdsa.GenerateKey(elliptic.P256(), rand.Reader) }

// Request returns a DER certificate signing request for the named user or node.
func Request(key *ecdsa.PrivateKey, name string) ([]byte, error) {
	return x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{Subject: pkix.Name{CommonName: name}}, key)
}

// ParseRequest parses an untrusted certificate signing request and validates its size, signature
// and key type. Callers must use only the public key and the name from the result.
func ParseRequest(der []byte) (*x509.CertificateRequest, error) {
	if len(der) > MaxRequest {
		return nil, fmt.Errorf("%d bytes, at most %d", len(der), MaxRequest)
	}
	r, err := x509.ParseCertificateRequest(der)
	if err != nil {
		return nil, errors.New("not a certificate signing request in DER")
	}
	if err := r.CheckSignature(); err != nil {
		return nil, errors.New("the signature does not match the public key")
	}
	switch key := r.PublicKey.(type) {
	case ed25519.PublicKey:
	case *ecdsa.PublicKey:
		if key.Curve != elliptic.P256() && key.Curve != elliptic.P384() {
			return nil, fmt.Errorf("unsupported curve %s: want P-256 or P-384", key.Curve.Params().Name)
		}
	default:
		return nil, fmt.Errorf("unsupported key type %s: want ECDSA or Ed25519", r.PublicKeyAlgorithm)
	}
	return r, nil
}

// CAHash returns the hex SHA-256 of the CA's public key. Join tokens use it to pin the CA.
func CAHash(ca *x509.Certificate) string {
	sum := sha256.Sum256(ca.RawSubjectPublicKeyInfo)
	return hex.EncodeToString(sum[:])
}

// ClusterHash identifies the cluster to which a CA belongs. It is the CAHash of the cluster's first
// CA. Each later CA has that hash in its subject, so the value survives rotations.
func ClusterHash(ca *x509.Certificate) string {
	if first := ca.Subject.OrganizationalUnit; len(first) == 1 && len(first[0]) == 2*sha256.Size {
		return first[0]
	}
	return CAHash(ca)
}
