package trust

import (
	"context"
	"errors"
	"testing"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/storetest"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/model/spec"
)

// racingStore runs a function once, between a caller's reads and its write.
type racingStore struct {
	Store
	rival func()
}

func (s *racingStore) Commit(ctx context.Context, t store.Txn) (int64, error) {
	rival := s.rival
	s.rival = func() {}
	rival()
	return s.Store.Commit(ctx, t)
}

func (c *cluster) beforeNextWrite(rival func()) { c.Authority.store = &racingStore{c.store, rival} }

func (c *cluster) mustJoin(node string) machine {
	c.t.Helper()
	m, err := c.join(token(c.t, c.Authority, identity.RoleNode, 0, 1), node)
	expect(c.t, "join", err, nil)
	return m
}

func (c *cluster) as(p identity.Principal) context.Context {
	return context.WithValue(c.t.Context(), principalKey{}, p)
}

func expect(t *testing.T, what string, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Errorf("%s: got %v, want %v", what, got, want)
	}
}

func TestNoWriteUndoesAConcurrentRevocationOfAUser(t *testing.T) {
	c := newCluster(t)
	tok := token(t, c.Authority, identity.RoleViewer, 0, 1)
	for name, write := range map[string]func(){
		"revocation": func() { c.revoke("eve") },
		"login": func() {
			_, _, err := c.Login(t.Context(), tok.ID, tok.Secret, newRequest(t, "bob"))
			expect(t, "login", err, nil)
		},
	} {
		ada := c.login("ada", identity.RoleAdmin)
		c.beforeNextWrite(func() { c.revoke("ada") })
		write()
		c.sync()
		expect(t, "after another "+name, c.users.CheckRevoked(ada), identity.ErrRevoked)
	}
}

func TestAJoinNoticesChangesDuringTheCall(t *testing.T) {
	info := store.Write{Key: store.Key{Family: store.NodeInfo, Name: "n"}, Value: &spec.NodeInfo{}}
	for name, tt := range map[string]struct {
		rival func(*cluster, identity.Token)
		want  error
	}{
		"a user creates the node": {func(c *cluster, _ identity.Token) { c.register("n") }, ErrNodeExists},
		"an agent registers":      {func(c *cluster, _ identity.Token) { c.commit(info) }, ErrNodeExists},
		"the token is revoked":    {func(c *cluster, tok identity.Token) { c.Revoke(t.Context(), tok.ID) }, ErrTokenRevoked},
		"the token is used":       {func(c *cluster, tok identity.Token) { c.join(tok, "other") }, ErrTokenUsed},
	} {
		c := newCluster(t)
		tok := token(t, c.Authority, identity.RoleNode, 0, 1)
		c.beforeNextWrite(func() { tt.rival(c, tok) })
		_, err := c.join(tok, "n")
		expect(t, name, err, tt.want)
	}
}

func TestOfTwoConcurrentJoinsUnderOneNameOnlyTheLastIsValid(t *testing.T) {
	c := newCluster(t)
	tok := token(t, c.Authority, identity.RoleNode, 0, 1)
	var first machine
	c.beforeNextWrite(func() { first = c.mustJoin("n") })
	last, err := c.join(tok, "n")
	expect(t, "the last", errors.Join(err, c.caller(last)), nil)
	expect(t, "the first", c.caller(first), ErrRevoked)
}

func TestNoWriteUndoesAConcurrentRevocationOfANode(t *testing.T) {
	c := newCluster(t)
	m := c.mustJoin("n")
	c.advance()
	m.principal.CA++
	c.beforeNextWrite(func() { c.delete("n") })
	_, _, err := c.Rotate(c.as(m.principal), newRequest(t, "n"))
	c.sync()
	expect(t, "the renewal", err, store.ErrConflict)
	expect(t, "after the renewal", c.caller(m), ErrRevoked)

	c.clock.add(nodeLife)
	c.beforeNextWrite(func() { c.delete("n") })
	c.mustSweepNodes()
	expect(t, "after the deletion of expired records", c.caller(m), ErrRevoked)
}

func TestOfTwoConcurrentRotationsOneFails(t *testing.T) {
	c := newCluster(t)
	for range 2 {
		c.beforeNextWrite(c.advance)
		_, err := c.Advance(t.Context(), "")
		expect(t, "the second", err, store.ErrConflict)
	}
}

func TestACallFailsIfAnyOfItsReadsOrWritesFails(t *testing.T) {
	ctx, csr := t.Context(), newRequest(t, "n")
	second := func(_ any, err error) error { return err }
	third := func(_, _ []byte, err error) error { return err }
	type tok = identity.Token
	for name, tt := range map[string]struct {
		role identity.Role
		call func(*cluster, tok) error
	}{
		"Create":     {identity.RoleNode, func(c *cluster, _ tok) error { return second(c.Create(ctx, identity.RoleNode, 0, 0, nil, false)) }},
		"Revoke":     {identity.RoleNode, func(c *cluster, k tok) error { return c.Revoke(ctx, k.ID) }},
		"Join":       {identity.RoleNode, func(c *cluster, k tok) error { return second(c.join(k, "n")) }},
		"Login":      {identity.RoleAdmin, func(c *cluster, k tok) error { return third(c.Login(ctx, k.ID, k.Secret, csr)) }},
		"RevokeUser": {identity.RoleAdmin, func(c *cluster, _ tok) error { return second(c.RevokeUser(ctx, "ada")) }},
		"Advance":    {identity.RoleAdmin, func(c *cluster, _ tok) error { return second(c.Advance(ctx, "")) }},
		"JoinCoordinator": {identity.RoleCoordinator, func(c *cluster, k tok) error {
			return third(c.JoinCoordinator(ctx, k.ID, k.Secret, "c", csr, func() error { return nil }))
		}},
	} {
		c := newCluster(t)
		valid := token(t, c.Authority, tt.role, 0, 1)
		faults := storetest.NewFaults(c.store)
		c.Authority.store = faults
		for failing := 1; ; failing++ {
			calls := 0
			faults.On(func(storetest.Call) (f storetest.Fault) {
				calls++
				if calls == failing {
					f.Refuse = store.ErrClosed
				}
				return f
			})
			err := tt.call(c, valid)
			if calls < failing {
				expect(t, name+" without a fault", err, nil)
				break
			}
			expect(t, name, err, store.ErrClosed)
		}
	}
}
