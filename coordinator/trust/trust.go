// Package trust is the cluster's certificate authority and access control. It issues certificates
// to coordinators, nodes and users (trust.go), manages tokens (tokens.go, ephemeral.go,
// apitokens.go), revokes certificates (nodes.go, sweep.go, users.go), replaces the CA
// (rotation.go), authorizes and logs calls (access.go, audit.go), and encrypts Secrets
// (secretkey.go). internal/identity defines how a certificate encodes an identity.
//
// The package stores these records under store.Config:
//   - "ca" has the CA's certificate and key, and the gossip key.
//   - "token.ID" has a token with the hash of its secret.
//   - "node.NAME" determines which of a node's certificates are revoked.
//   - "users" does the same for all users.
//   - "apitokens" has the hashes of all named tokens for the API.
//
// Read access to the store's files therefore gives full control of the cluster.
//
// # The key for Secrets
//
// The values of Secrets are encrypted with AES-256-GCM, and the record's path is authenticated with
// them. Names, labels and types are not encrypted. The key is a file in the coordinator's data
// directory, so backups and standby coordinators need a copy. It is not in the store, because a
// snapshot or an etcd disk would then expose all Secrets.
//
// If the key file is missing and the store contains Secrets, the coordinator refuses to start. If
// it created a new key instead, the mistake would stay hidden until pods restart. If the file has a
// different key, Secrets appear without values and with the annotation muster.dev/unreadable, and
// their pods wait. Applying such a Secret again replaces it. An update without values is refused:
// it would overwrite the encrypted values, although the admin may still find the old key.
//
// An agent gets only the Secrets of its own pods, and the pull secrets of the pods whose images it
// pulls in advance. It keeps them in memory. Secret volumes are in memory too, unless the agent
// runs without root.
//
// # Revoking node certificates
//
// Node certificates are revoked by series, because a list of serial numbers would need a write for
// each renewal. Each certificate contains a series number, and the store has the lowest accepted
// number for each node name. A renewal keeps the number. A join with a token starts a new series,
// so if two machines join under one name, only the second certificate is valid. Deleting a node
// raises the minimum above all of its certificates, and that record stays for their lifetime of 30
// days. The number is a time in milliseconds, and higher numbers are accepted. So restoring an old
// snapshot locks out no node.
package trust

import (
	"context"
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"math/big"
	"net"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/model/validation"
	"github.com/musterhq/muster/internal/version"
)

// Certificate lifetimes. Coordinators and nodes renew their certificates after two thirds of the
// lifetime.
const (
	caLife          = 10 * 365 * 24 * time.Hour
	coordinatorLife = 90 * 24 * time.Hour
	nodeLife        = 30 * 24 * time.Hour
	userLife        = 365 * 24 * time.Hour
	// backdate is subtracted from NotBefore, so that a machine whose clock is an hour behind
	// accepts new certificates.
	backdate = time.Hour + 5*time.Minute
)

const caName = "muster cluster CA"

// gossipKeyBytes is the length of the AES-256 key that encrypts gossip.
const gossipKeyBytes = 32

// maxName limits the length of a user name, in bytes.
const maxName = 64

// ErrRequest means that the name or the signing request for a certificate is invalid, or the name
// of a user.
var ErrRequest = errors.New("bad request")

// Store is the subset of store.Store that this package uses.
type Store interface {
	Get(ctx context.Context, k store.Key) (store.Record, error)
	List(ctx context.Context, families ...store.Family) ([]store.Record, int64, error)
	Commit(ctx context.Context, t store.Txn) (int64, error)
}

// Authority is the cluster's CA and its tokens. It is safe for concurrent use.
type Authority struct {
	store  Store
	now    func() time.Time
	ca     *x509.Certificate
	key    *ecdsa.PrivateKey
	gossip []byte
	users  *Users
	// revision is the store revision of the record from which the keys were loaded. The fields
	// after revision hold the state of a CA rotation. The type caRecord documents them.
	revision         int64
	step             int
	restartsLast     string
	bridge, previous *x509.Certificate
	nextGossip       []byte
	// isCoordinator reports whether a name belongs to a coordinator. A node can't join under
	// such a name, because gossip members need unique names.
	isCoordinator func(name string) bool
	// releaseName is the argument of ReleaseNamesWith.
	releaseName func(ctx context.Context, node string) error
}

var caKey = store.Key{Family: store.Config, Name: "ca"}

// caRecord is the content of the "ca" record. Certificate and Key are DER-encoded.
type caRecord struct {
	Certificate []byte `json:"certificate"`
	Key         []byte `json:"key"`
	Gossip      []byte `json:"gossip"`
	// Format is the format of the whole store. It is part of this record, because every cluster
	// writes this record first.
	Format int `json:"format"`
	// Step is the number of starts and ends of CA rotations so far. It is odd during a rotation.
	// RestartsLast is the ID of the coordinator that should restart last to apply the current step.
	Step         int    `json:"step,omitempty"`
	RestartsLast string `json:"restarts_last,omitempty"`
	// The next three fields are set only during a CA rotation.
	// Bridge is the new CA's certificate, signed by the old CA. It is for peers that know only the
	// old CA.
	// Previous is the old CA's certificate.
	// NextGossip is the gossip key that replaces Gossip when the rotation finishes.
	Bridge     []byte `json:"bridge,omitempty"`
	Previous   []byte `json:"previous,omitempty"`
	NextGossip []byte `json:"next_gossip,omitempty"`
}

// storeFormat is the format of stores that this build reads and writes.
const storeFormat = 2

// CheckFormat returns version.ErrFormat if the store's format is not storeFormat. Call it before
// the first write to the store. It writes nothing itself. It returns nil for an empty store. It
// also returns nil if the CA's record is damaged, because Load reports that damage.
func CheckFormat(ctx context.Context, s Store) error {
	rec, err := s.Get(ctx, caKey)
	var r caRecord
	switch {
	case err != nil && !errors.Is(err, store.ErrNotFound):
		return fmt.Errorf("read the store's format: %w", err)
	case rec.Value == nil || rec.DecodeJSON(&r) != nil:
		return nil
	}
	return version.CheckFormat("the store", r.Format, storeFormat)
}

// New returns an Authority with a new CA. Until Load is called, it has no store, and can do nothing
// but issue certificates. If now is nil, time.Now is used.
func New(now func() time.Time) (*Authority, error) {
	a := &Authority{now: now, gossip: newGossipKey(), isCoordinator: func(string) bool { return false }}
	a.releaseName = func(context.Context, string) error { return errors.New("only the leader can replace it") }
	if now == nil {
		a.now = time.Now
	}
	empty := func() *store.View { return &store.View{} }
	a.Follow(NewUsers(empty))
	return a, a.createCA(pkix.Name{CommonName: caName})
}

func newGossipKey() []byte {
	key := make([]byte, gossipKeyBytes)
	_, _ = rand.Read(key) // never fails
	return key
}

func (a *Authority) createCA(subject pkix.Name) (err error) {
	if a.key, err = identity.NewKey(); err != nil {
		return err
	}
	template := &x509.Certificate{
		SerialNumber: serial(), Subject: subject, NotBefore: a.now().Add(-backdate), NotAfter: a.now().Add(caLife),
		IsCA: true, BasicConstraintsValid: true,
		MaxPathLen: 1, // in a rotation, this CA signs the certificate of the next CA
		KeyUsage:   x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, a.key.Public(), a.key)
	if err == nil {
		a.ca, err = x509.ParseCertificate(der)
	}
	return err
}

// Load replaces the Authority's CA with the CA in the store. If the store has no CA yet, Load
// stores the Authority's own CA, and applies the writes of a new cluster in the same transaction.
// Concurrent callers all get the same CA.
func (a *Authority) Load(ctx context.Context, s Store, newCluster ...store.Write) error {
	a.store = s
	rec, err := s.Get(ctx, caKey)
	if errors.Is(err, store.ErrNotFound) {
		// Another coordinator may store its CA first, and then save fails. So ignore a conflict,
		// and read which CA is stored.
		if _, err := a.save(ctx, newCluster...); err != nil && !errors.Is(err, store.ErrConflict) && !errors.Is(err, store.ErrUnknown) {
			return fmt.Errorf("create the cluster's CA: %w", err)
		}
		rec, err = s.Get(ctx, caKey)
	}
	if err != nil {
		return fmt.Errorf("read the cluster's CA: %w", err)
	}
	return a.load(rec)
}

// With returns a copy of the Authority that keeps its tokens and revocations in s. No node can join
// under a name for which the callback returns true.
func (a *Authority) With(s Store, isCoordinator func(name string) bool) *Authority {
	b := *a
	b.store = s
	b.isCoordinator = isCoordinator
	return &b
}

func (a *Authority) save(ctx context.Context, also ...store.Write) (revision int64, err error) {
	r := caRecord{
		Certificate: a.ca.Raw, Gossip: a.gossip, Format: storeFormat, Step: a.step, RestartsLast: a.restartsLast, NextGossip: a.nextGossip,
	}
	if a.Rotating() {
		r.Bridge, r.Previous = a.bridge.Raw, a.previous.Raw
	}
	if r.Key, err = x509.MarshalPKCS8PrivateKey(a.key); err != nil {
		return 0, err
	}
	txn := store.Swap(caKey, a.revision, store.EncodeJSON(r))
	txn.Then = append(txn.Then, also...)
	return a.store.Commit(ctx, txn)
}

func (a *Authority) load(rec store.Record) error {
	if err := a.decode(rec); err != nil {
		return fmt.Errorf("the cluster's CA in the store is %w: %w", store.ErrDamaged, err)
	}
	return nil
}

func (a *Authority) decode(rec store.Record) error {
	var r caRecord
	if err := rec.DecodeJSON(&r); err != nil {
		return err
	}
	ca, err := x509.ParseCertificate(r.Certificate)
	if err != nil {
		return err
	}
	key, err := x509.ParsePKCS8PrivateKey(r.Key)
	if err != nil {
		return err
	}
	ec, ok := key.(*ecdsa.PrivateKey)
	if !ok || !ec.PublicKey.Equal(ca.PublicKey) {
		return errors.New("the key does not match the certificate")
	}
	if len(r.Gossip) != gossipKeyBytes {
		return errors.New("the gossip key has the wrong length")
	}
	a.bridge, a.previous = nil, nil
	if r.Step%2 == 1 {
		both, err := x509.ParseCertificates(slices.Concat(r.Bridge, r.Previous))
		if err != nil || len(both) != 2 || len(r.NextGossip) != gossipKeyBytes {
			return errors.New("the keys of the rotation are incomplete")
		}
		a.bridge, a.previous = both[0], both[1]
	}
	a.ca = ca
	a.key = ec
	a.gossip = r.Gossip
	a.nextGossip = r.NextGossip
	a.revision = rec.Revision
	a.step = r.Step
	a.restartsLast = r.RestartsLast
	return nil
}

// CA returns the certificate of the CA that signs new certificates.
func (a *Authority) CA() *x509.Certificate { return a.ca }

// chain returns the concatenated DER certificates of the CAs, as identity.NewCredentials expects
// them.
func (a *Authority) chain() []byte {
	if a.Rotating() {
		return slices.Concat(a.ca.Raw, a.bridge.Raw, a.previous.Raw)
	}
	return a.ca.Raw
}

// trusts reports whether the callback accepts the current CA or, during a rotation, the old one.
func (a *Authority) trusts(is func(ca *x509.Certificate) bool) bool {
	if is(a.ca) {
		return true
	}
	return a.Rotating() && is(a.previous)
}

// GossipKey returns the 32-byte key that encrypts gossip.
func (a *Authority) GossipKey() []byte { return slices.Clone(a.gossip) }

// NextGossipKey returns the key that replaces GossipKey when the rotation finishes, or nil if there
// is no rotation.
func (a *Authority) NextGossipKey() []byte { return slices.Clone(a.nextGossip) }

// ClusterID returns the first 16 hex digits of identity.ClusterHash.
func (a *Authority) ClusterID() string { return identity.ClusterHash(a.ca)[:16] }

// IssueCoordinator creates a key and a 90-day certificate for a coordinator. The certificate is
// valid for the given hosts, which are DNS names or IP addresses. It is also valid for "localhost"
// and the loopback addresses.
func (a *Authority) IssueCoordinator(name string, hosts []string) (*identity.Credentials, error) {
	if err := checkNodeName(name); err != nil {
		return nil, fmt.Errorf("coordinator %q: %w", name, err)
	}
	return a.issue(identity.Principal{Kind: identity.KindCoordinator, Name: name}, coordinatorTemplate(hosts), coordinatorLife)
}

func coordinatorTemplate(hosts []string) *x509.Certificate {
	template := &x509.Certificate{
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
		DNSNames:    []string{"localhost", identity.PeerServerName},
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1), net.IPv6loopback},
	}
	for _, h := range hosts {
		if ip := net.ParseIP(h); ip != nil {
			template.IPAddresses = append(template.IPAddresses, ip)
		} else if h != "" && h != "localhost" {
			template.DNSNames = append(template.DNSNames, h)
		}
	}
	return template
}

// IssueUser creates a key and a one-year certificate for a user, such as the initial admin.
func (a *Authority) IssueUser(name string, role identity.Role) (*identity.Credentials, error) {
	if err := checkUserName(name); err != nil {
		return nil, err
	}
	if !role.ForUsers() {
		return nil, fmt.Errorf("%w: role %q: want viewer, responder, editor or admin", ErrRequest, role)
	}
	p := identity.Principal{Kind: identity.KindUser, Name: name, Role: role, Series: a.users.All()[name].Series}
	return a.issue(p, userTemplate(), userLife)
}

func (a *Authority) issue(p identity.Principal, template *x509.Certificate, life time.Duration) (*identity.Credentials, error) {
	key, err := identity.NewKey()
	if err != nil {
		return nil, err
	}
	der, err := a.sign(p, template, key.Public(), life)
	if err != nil {
		return nil, err
	}
	return identity.NewCredentials(key, der, a.chain())
}

// signNode issues a node's certificate, which the node uses both as a client and for its HTTPS
// server.
func (a *Authority) signNode(node identity.Principal, csr *x509.CertificateRequest) ([]byte, error) {
	template := &x509.Certificate{
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth, x509.ExtKeyUsageServerAuth},
		// Do not include the bare node name or any IP address. Otherwise a node could impersonate a
		// coordinator by joining under the coordinator's host name.
		DNSNames: []string{node.Name + "." + identity.AnyNode, identity.AnyNode},
	}
	return a.sign(node, template, csr.PublicKey, nodeLife)
}

func userTemplate() *x509.Certificate {
	return &x509.Certificate{ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}
}

// sign issues a certificate for p. The certificate expires no later than the CA.
func (a *Authority) sign(p identity.Principal, t *x509.Certificate, public any, life time.Duration) ([]byte, error) {
	t.SerialNumber = serial()
	p.CA = a.generation()
	t.Subject = pkix.Name{CommonName: p.Name}
	t.NotBefore, t.NotAfter = a.now().Add(-backdate), a.now().Add(life)
	if t.NotAfter.After(a.ca.NotAfter) {
		t.NotAfter = a.ca.NotAfter
	}
	t.KeyUsage = x509.KeyUsageDigitalSignature
	t.BasicConstraintsValid = true
	t.URIs = []*url.URL{p.URI()}
	return x509.CreateCertificate(rand.Reader, t, a.ca, public, a.key)
}

// checkNodeName checks that the name of a node or coordinator is a DNS-1123 subdomain.
func checkNodeName(name string) error {
	if why := validation.CheckNodeName(name); why != "" {
		return fmt.Errorf("%w: the name %.80q: %s", ErrRequest, name, why)
	}
	return nil
}

// checkUserName allows only names that are safe to print and log.
func checkUserName(name string) error {
	if identity.IsAPIToken(name) {
		return fmt.Errorf(`%w: the name is an API token: want the name of its user, as "muster user list" shows it`, ErrRequest)
	}
	ok := func(r rune) bool {
		return (r >= 'a' && r <= 'z') || (r >= 'A' && r <= 'Z') || (r >= '0' && r <= '9') || strings.ContainsRune("-_.@+", r)
	}
	if name == "" || len(name) > maxName || strings.ContainsFunc(name, func(r rune) bool { return !ok(r) }) {
		return fmt.Errorf("%w: the name %.80q: want 1 to %d letters, digits and -_.@+", ErrRequest, name, maxName)
	}
	return nil
}

func serial() *big.Int {
	var b [16]byte
	_, _ = rand.Read(b[:]) // never fails
	b[0] &= 0x7f
	return new(big.Int).SetBytes(b[:])
}
