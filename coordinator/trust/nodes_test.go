package trust

import (
	"context"
	"crypto/ecdsa"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/memory"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/model/spec"
)

// cluster is a test fixture: a certificate authority with an in-memory store. The cache of that
// store is used to detect revoked certificates.
type cluster struct {
	*Authority
	t     *testing.T
	store *memory.Store
	cache *store.Cache
	clock *clock
}

func newCluster(t *testing.T) *cluster {
	s := memory.New()
	c := &cluster{t: t, store: s, cache: store.NewCache(s, slog.New(slog.DiscardHandler))}
	c.Authority, c.clock = authority(t, s)
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() { _ = c.cache.Run(ctx) })
	t.Cleanup(func() {
		cancel()
		_ = s.Close()
		wg.Wait()
	})
	<-c.cache.Ready()
	c.Follow(NewUsers(c.cache.View))
	return c
}

// commit applies writes and waits until the store's cache contains them.
func (c *cluster) commit(writes ...store.Write) {
	c.t.Helper()
	revision, err := c.store.Commit(c.t.Context(), store.Txn{Then: writes})
	if err != nil {
		c.t.Fatal(err)
	}
	if err := c.cache.Wait(c.t.Context(), revision); err != nil {
		c.t.Fatal(err)
	}
}

// register stores a node's record, as its first session would.
func (c *cluster) register(node string) {
	c.commit(store.Write{Key: store.Key{Family: store.Nodes, Name: node}, Value: &spec.Node{Meta: spec.Meta{Name: node}}})
}

func (c *cluster) delete(node string) {
	c.t.Helper()
	w, err := Revocation(c.cache.View(), node, c.clock.now())
	if err != nil {
		c.t.Fatal(err)
	}
	objects := nodeObjects(node)
	c.commit(w, store.Write{Key: objects[0]}, store.Write{Key: objects[1]})
}

// machine has the credentials of a node that has joined.
type machine struct {
	key       *ecdsa.PrivateKey
	cert      *x509.Certificate
	principal identity.Principal
}

func (c *cluster) join(tok identity.Token, node string) (m machine, err error) {
	c.t.Helper()
	if m.key, err = identity.NewKey(); err != nil {
		c.t.Fatal(err)
	}
	csr, err := identity.Request(m.key, node)
	if err != nil {
		c.t.Fatal(err)
	}
	der, _, err := c.Join(c.t.Context(), tok.ID, tok.Secret, node, identity.RoleNode, csr)
	if err != nil {
		return m, err
	}
	if m.cert, err = x509.ParseCertificate(der); err == nil {
		m.principal, err = identity.FromCertificate(m.cert)
	}
	if err != nil {
		c.t.Fatal(err)
	}
	// Wait until the cache contains the record that Join has written.
	rec, err := c.store.Get(c.t.Context(), nodeKey(node))
	if err == nil {
		err = c.cache.Wait(c.t.Context(), rec.Revision)
	}
	return m, err
}

// caller simulates a call from the machine m, and returns the error from Authority.Caller.
func (c *cluster) caller(m machine) error {
	_, err := c.Caller(context.WithValue(c.t.Context(), principalKey{}, m.principal))
	return err
}

func TestJoinRejectsNameOfExistingNode(t *testing.T) {
	c := newCluster(t)
	first, err := c.join(token(t, c.Authority, identity.RoleNode, 0, 1), "n1")
	if err != nil {
		t.Fatal(err)
	}
	c.register("n1")
	tok := token(t, c.Authority, identity.RoleNode, 0, 1)
	if _, err := c.join(tok, "n1"); !errors.Is(err, ErrNodeExists) || !strings.Contains(err.Error(), "muster delete node n1") {
		t.Errorf("got %v, want %v with a suggested command", err, ErrNodeExists)
	}
	if err := c.caller(first); err != nil {
		t.Errorf("the node itself is refused: %v", err)
	}
	c.delete("n1")
	if err := c.caller(first); !errors.Is(err, ErrRevoked) {
		t.Errorf("after the node's deletion: %v, want %v", err, ErrRevoked)
	}
	second, err := c.join(tok, "n1")
	if err != nil {
		t.Fatalf("join after the deletion: %v", err)
	}
	if err := c.caller(second); err != nil {
		t.Error(err)
	}
	if err := c.caller(first); !errors.Is(err, ErrRevoked) {
		t.Errorf("after another machine has the name: %v, want %v", err, ErrRevoked)
	}
	if _, _, err := c.Rotate(context.WithValue(t.Context(), principalKey{}, first.principal), newRequest(t, "")); !errors.Is(err, ErrRevoked) {
		t.Errorf("a revoked certificate is renewed: %v", err)
	}
}

func TestSecondJoinUnderOneNameRevokesFirst(t *testing.T) {
	c := newCluster(t)
	tok := token(t, c.Authority, identity.RoleNode, 0, 2)
	one, err := c.join(tok, "n1")
	if err != nil {
		t.Fatal(err)
	}
	other, err := c.join(tok, "n1")
	if err != nil {
		t.Fatal(err)
	}
	if err := c.caller(one); !errors.Is(err, ErrRevoked) {
		t.Errorf("the first: %v, want %v", err, ErrRevoked)
	}
	if err := c.caller(other); err != nil {
		t.Errorf("the second: %v", err)
	}
}

func TestJoinRejectsCoordinatorName(t *testing.T) {
	c := newCluster(t)
	c.Authority = c.With(c.Authority.store, func(name string) bool { return name == "coordinator-m1" })
	if _, err := c.join(token(t, c.Authority, identity.RoleNode, 0, 1), "coordinator-m1"); !errors.Is(err, ErrRequest) {
		t.Errorf("%v, want %v", err, ErrRequest)
	}
}

func TestReadmitReplacesExpiredCertificate(t *testing.T) {
	c := newCluster(t)
	ctx := t.Context()
	tok := token(t, c.Authority, identity.RoleNode, 0, 2)
	m, err := c.join(tok, "n1")
	if err != nil {
		t.Fatal(err)
	}
	other, err := c.join(tok, "n2")
	if err != nil {
		t.Fatal(err)
	}
	c.register("n1")
	c.clock.add(2 * nodeLife)
	signed := func(key *ecdsa.PrivateKey) []byte {
		csr, err := identity.Request(key, "n1")
		if err != nil {
			t.Fatal(err)
		}
		return csr
	}
	fresh, _, err := c.Readmit(ctx, "n1", m.cert.Raw, signed(m.key))
	if err != nil {
		t.Fatal(err)
	}
	if p, _ := verify(t, c.Authority, fresh, c.clock.now(), x509.ExtKeyUsageClientAuth); p != m.principal {
		t.Errorf("identity = %v, want %v", p, m.principal)
	}
	otherCA, _ := authority(t, memory.New())
	forged, err := otherCA.signNode(m.principal, &x509.CertificateRequest{PublicKey: m.key.Public()})
	if err != nil {
		t.Fatal(err)
	}
	for name, row := range map[string]struct {
		node      string
		cert, csr []byte
		want      error
	}{
		"another key":             {"n1", m.cert.Raw, signed(other.key), ErrRequest},
		"another node's":          {"n1", other.cert.Raw, signed(other.key), ErrRequest},
		"for another name":        {"n2", m.cert.Raw, signed(m.key), ErrRequest},
		"another cluster's":       {"n1", forged, signed(m.key), ErrRequest},
		"no certificate":          {"n1", []byte("x"), signed(m.key), ErrRequest},
		"of an unknown node":      {"n2", other.cert.Raw, signed(other.key), ErrRevoked},
		"invalid signing request": {"n1", m.cert.Raw, nil, ErrRequest},
	} {
		if _, _, err := c.Readmit(ctx, row.node, row.cert, row.csr); !errors.Is(err, row.want) {
			t.Errorf("%s: %v, want %v", name, err, row.want)
		}
	}
	c.delete("n1")
	if _, _, err := c.Readmit(ctx, "n1", m.cert.Raw, signed(m.key)); !errors.Is(err, ErrRevoked) {
		t.Errorf("after the node's deletion: %v, want %v", err, ErrRevoked)
	}
	if _, err := c.join(token(t, c.Authority, identity.RoleNode, 0, 1), "n1"); err != nil {
		t.Fatal(err)
	}
	c.register("n1")
	if _, _, err := c.Readmit(ctx, "n1", m.cert.Raw, signed(m.key)); !errors.Is(err, ErrRevoked) {
		t.Errorf("after another machine has the name: %v, want %v", err, ErrRevoked)
	}
}

func TestCertificateWithoutSeriesIsValidUntilNodeIsDeleted(t *testing.T) {
	c := newCluster(t)
	old := machine{principal: identity.Principal{Kind: identity.KindNode, Name: "n1", Role: identity.RoleNode}}
	c.register("n1")
	if err := c.caller(old); err != nil {
		t.Error(err)
	}
	c.delete("n1")
	if err := c.caller(old); !errors.Is(err, ErrRevoked) {
		t.Errorf("after its deletion: %v, want %v", err, ErrRevoked)
	}
}

func TestRevocationIsKeptUntilCertificateExpires(t *testing.T) {
	c := newCluster(t)
	kept := func() bool {
		c.mustSweepNodes()
		_, err := c.store.Get(t.Context(), nodeKey("n1"))
		return err == nil
	}
	if _, err := c.join(token(t, c.Authority, identity.RoleNode, 0, 1), "n1"); err != nil {
		t.Fatal(err)
	}
	c.clock.add(2 * nodeLife)
	if !kept() {
		t.Error("the certificate record of an existing node was deleted")
	}
	c.delete("n1")
	c.clock.add(nodeLife - time.Second)
	if !kept() {
		t.Error("the revocation was deleted while the certificate is valid")
	}
	c.clock.add(time.Second)
	if kept() {
		t.Error("the record is never removed")
	}
}

func TestOutpostNeverGetsTheRightsOfANodeOrUser(t *testing.T) {
	c := newCluster(t)
	ctx, tok := t.Context(), token(t, c.Authority, identity.RoleOutpost, 0, 1)
	_, joinErr := c.join(tok, "o1")
	_, _, loginErr := c.Login(ctx, tok.ID, tok.Secret, newRequest(t, "ada"))
	for _, err := range []error{joinErr, loginErr} {
		if !errors.Is(err, ErrTokenRole) {
			t.Errorf("got %v, want %v", err, ErrTokenRole)
		}
	}
	wantOutpost := func(der []byte, err error) identity.Principal {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		cert, _ := x509.ParseCertificate(der)
		p, err := identity.FromCertificate(cert)
		if err != nil || p.Role != identity.RoleOutpost || p.Series == 0 {
			t.Fatalf("got %+v, %v", p, err)
		}
		return p
	}
	for node, tok := range map[string]identity.Token{"o1": tok, "o2": token(t, c.Authority, identity.RoleNode, 0, 1)} {
		csr := newRequest(t, "")
		der, _, err := c.Join(ctx, tok.ID, tok.Secret, node, identity.RoleOutpost, csr)
		p := wantOutpost(der, err)
		c.register(node)
		rotated, _, err := c.Rotate(context.WithValue(ctx, principalKey{}, p), newRequest(t, ""))
		wantOutpost(rotated, err)
		der, _, err = c.Readmit(ctx, node, der, csr)
		wantOutpost(der, err)
	}
}

func TestUsedTokenDoesNotReadmitADeletedOutpost(t *testing.T) {
	c := newCluster(t)
	key, _ := identity.NewKey()
	csr, _ := identity.Request(key, "o")
	join := func(tok identity.Token) error {
		_, _, err := c.Join(t.Context(), tok.ID, tok.Secret, "o", identity.RoleOutpost, csr)
		return err
	}
	var used []identity.Token
	for range 3 {
		fresh := token(t, c.Authority, identity.RoleOutpost, 0, 1)
		expect(t, "a new token", join(fresh), nil)
		c.register("other") // waits for the cache
		expect(t, "its retry", join(fresh), nil)
		c.register("o")
		c.delete("o")
		used = append(used, fresh)
		for _, tok := range used {
			expect(t, "a used token with the same key", join(tok), ErrTokenUsed)
		}
	}
}

func TestRetriesOfAJoinAreLimited(t *testing.T) {
	c := newCluster(t)
	key, _ := identity.NewKey()
	csr, _ := identity.Request(key, "o")
	tok := token(t, c.Authority, identity.RoleOutpost, 0, 2)
	for i := range 3 * maxJoinsPerUse {
		if _, _, err := c.Join(t.Context(), tok.ID, tok.Secret, "o", identity.RoleOutpost, csr); (err == nil) != (i < 2*maxJoinsPerUse) {
			t.Fatalf("join %d: got %v", i, err)
		}
	}
}

func TestOnlyTokensOfOutpostsHaveLabelsAndOnlyValidOnes(t *testing.T) {
	c := newCluster(t)
	refused := func(role identity.Role, labels map[string]string) {
		t.Helper()
		_, err := c.Create(t.Context(), role, 0, 0, labels, false)
		if !errors.Is(err, ErrTokenBounds) || !strings.Contains(err.Error(), "labels") {
			t.Errorf("%s with %v: got %v", role, labels, err)
		}
	}
	for _, role := range []identity.Role{identity.RoleNode, identity.RoleCoordinator, identity.RoleAdmin} {
		refused(role, map[string]string{"a": "b"})
	}
	many := map[string]string{}
	for i := range maxLabels + 1 {
		many[fmt.Sprint("key", i)] = ""
	}
	for _, labels := range []map[string]string{many, {"": "b"}, {"a b": ""}, {"a": "\n"}, {"a": strings.Repeat("b", 64)}} {
		refused(identity.RoleOutpost, labels)
	}
}
