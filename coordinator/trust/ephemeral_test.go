package trust

import (
	"crypto/x509"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/model/spec"
)

func (c *cluster) ephemeralToken(uses int, labels map[string]string) identity.Token {
	c.t.Helper()
	text, err := c.Create(c.t.Context(), identity.RoleOutpost, MaxEphemeralTTL, uses, labels, true)
	if err != nil {
		c.t.Fatal(err)
	}
	tok, _ := identity.ParseToken(text)
	return tok
}

// joinAs joins with a new key, after rejoinPause.
func (c *cluster) joinAs(role identity.Role, tok identity.Token, node string) (m machine, err error) {
	c.t.Helper()
	c.clock.add(rejoinPause)
	der, _, err := c.Join(c.t.Context(), tok.ID, tok.Secret, node, role, newRequest(c.t, node))
	if err != nil {
		return m, err
	}
	m.cert, _ = x509.ParseCertificate(der)
	m.principal, err = identity.FromCertificate(m.cert)
	c.register(node)
	return m, err
}

func (c *cluster) judge(node string, verdict spec.Verdict) {
	c.commit(store.Write{Key: store.Key{Family: store.NodeStatus, Name: node}, Value: &spec.NodeStatus{Verdict: verdict}})
}

func TestEphemeralTokenReplacesOnlyAnUnreachableOutpostOfItsKind(t *testing.T) {
	here := map[string]string{"site": "here"}
	ephemeral := func(c *cluster) identity.Token { return c.ephemeralToken(1, here) }
	elsewhere := func(c *cluster) identity.Token { return c.ephemeralToken(1, map[string]string{"site": "there"}) }
	unlabeled := func(c *cluster) identity.Token { return c.ephemeralToken(1, nil) }
	lasting := func(c *cluster) identity.Token { return token(t, c.Authority, identity.RoleOutpost, 0, 1) }
	forNodes := func(c *cluster) identity.Token { return token(t, c.Authority, identity.RoleNode, 0, 1) }
	for name, row := range map[string]struct {
		first, second func(*cluster) identity.Token
		role          identity.Role
		verdict       spec.Verdict
		replaced      bool
	}{
		"unreachable":          {ephemeral, ephemeral, identity.RoleOutpost, spec.VerdictUnreachable, true},
		"connected":            {ephemeral, ephemeral, identity.RoleOutpost, spec.VerdictReady, false},
		"not judged yet":       {ephemeral, ephemeral, identity.RoleOutpost, "", false},
		"other labels":         {ephemeral, elsewhere, identity.RoleOutpost, spec.VerdictUnreachable, false},
		"a lasting outpost":    {lasting, unlabeled, identity.RoleOutpost, spec.VerdictUnreachable, false},
		"an agent":             {forNodes, unlabeled, identity.RoleNode, spec.VerdictUnreachable, false},
		"by a lasting token":   {unlabeled, lasting, identity.RoleOutpost, spec.VerdictUnreachable, false},
		"by a token for nodes": {unlabeled, forNodes, identity.RoleOutpost, spec.VerdictUnreachable, false},
	} {
		t.Run(name, func(t *testing.T) {
			c := newCluster(t)
			old, err := c.joinAs(row.role, row.first(c), "n1")
			if err != nil {
				t.Fatal(err)
			}
			if row.verdict != "" {
				c.judge("n1", row.verdict)
			}
			successor, err := c.joinAs(identity.RoleOutpost, row.second(c), "n1")
			if !row.replaced {
				if !errors.Is(err, ErrNodeExists) || c.caller(old) != nil {
					t.Errorf("got %v and %v for the old certificate, want ErrNodeExists and nil", err, c.caller(old))
				}
				return
			}
			if err != nil || c.caller(successor) != nil || !errors.Is(c.caller(old), ErrRevoked) {
				t.Errorf("join: %v; the new certificate: %v; the old one: %v", err, c.caller(successor), c.caller(old))
			}
		})
	}
}

func TestEphemeralTokenAdmitsNoAgent(t *testing.T) {
	c := newCluster(t)
	if _, err := c.joinAs(identity.RoleNode, c.ephemeralToken(1, nil), "n1"); !errors.Is(err, ErrTokenRole) {
		t.Errorf("got %v, want ErrTokenRole", err)
	}
	for _, role := range []identity.Role{identity.RoleNode, identity.RoleCoordinator, identity.RoleAdmin} {
		if _, err := c.Create(t.Context(), role, 0, 0, nil, true); err == nil || !strings.Contains(err.Error(), "ephemeral") {
			t.Errorf("role %s: got %v, want an error that names the field", role, err)
		}
	}
	if _, err := c.Create(t.Context(), identity.RoleOutpost, MaxEphemeralTTL+time.Second, 0, nil, true); !errors.Is(err, ErrTokenBounds) {
		t.Errorf("a longer TTL: got %v, want ErrTokenBounds", err)
	}
}

// Any other token may take the name of a node that has missed a rotation.
func TestEphemeralTokenDoesNotReplaceAnAgentThatMissedARotation(t *testing.T) {
	c := newCluster(t)
	if _, err := c.joinAs(identity.RoleNode, token(t, c.Authority, identity.RoleNode, 0, 1), "n1"); err != nil {
		t.Fatal(err)
	}
	c.step += 2
	if _, err := c.joinAs(identity.RoleOutpost, c.ephemeralToken(1, nil), "n1"); !errors.Is(err, ErrNodeExists) {
		t.Errorf("got %v, want ErrNodeExists", err)
	}
}

func TestEphemeralTokenCountsNamesAndNotJoins(t *testing.T) {
	joins := MaxUses + 1
	if testing.Short() {
		joins = 3 // each join makes a key and a certificate
	}
	c := newCluster(t)
	tok := c.ephemeralToken(1, nil)
	c.judge("n1", spec.VerdictUnreachable)
	for i := range joins {
		if _, err := c.joinAs(identity.RoleOutpost, tok, "n1"); err != nil {
			t.Fatalf("join %d: %v", i+1, err)
		}
	}
	if _, _, err := c.Join(t.Context(), tok.ID, tok.Secret, "n1", identity.RoleOutpost, newRequest(t, "n1")); !errors.Is(err, ErrNodeExists) {
		t.Errorf("without a pause: got %v, want ErrNodeExists", err)
	}
	if _, err := c.joinAs(identity.RoleOutpost, tok, "n2"); !errors.Is(err, ErrTokenUsed) {
		t.Errorf("a second name: got %v, want ErrTokenUsed", err)
	}
	if list, err := c.List(t.Context()); err != nil || len(list) != 1 || !list[0].Ephemeral {
		t.Errorf("got %v, %v; want the token, because it still works", list, err)
	}
	if err := c.Revoke(t.Context(), tok.ID); err != nil {
		t.Fatal(err)
	}
	if _, err := c.joinAs(identity.RoleOutpost, tok, "n1"); !errors.Is(err, ErrTokenRevoked) {
		t.Errorf("got %v, want ErrTokenRevoked", err)
	}
}
