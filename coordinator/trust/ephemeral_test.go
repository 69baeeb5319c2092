package trust

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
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
	info := &spec.NodeInfo{Outpost: role == identity.RoleOutpost, Ephemeral: m.principal.Ephemeral}
	c.commit(store.Write{Key: store.Key{Family: store.NodeInfo, Name: node}, Value: info})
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

func TestEphemeralTokenKeepsToItsRoleAndBounds(t *testing.T) {
	c := newCluster(t)
	if _, err := c.joinAs(identity.RoleNode, c.ephemeralToken(1, nil), "n1"); !errors.Is(err, ErrTokenRole) {
		t.Errorf("got %v, want ErrTokenRole", err)
	}
	for _, role := range []identity.Role{identity.RoleCoordinator, identity.RoleAdmin} {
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
	if _, err := c.joinAs(identity.RoleOutpost, tok, "n2"); !errors.Is(err, ErrTokenFull) {
		t.Errorf("a second name: got %v, want ErrTokenFull", err)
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

// groupToken returns an ephemeral token for nodes. The leader of the cluster then releases the name
// of each node that is Lost.
func (c *cluster) groupToken(uses int) identity.Token {
	c.t.Helper()
	c.ReleaseNamesWith(func(_ context.Context, node string) error {
		if status, ok := c.cache.View().NodeStatus(node); !ok || status.Verdict != spec.VerdictLost {
			return errors.New("it may still run")
		}
		c.delete(node)
		return nil
	})
	text, err := c.Create(c.t.Context(), identity.RoleNode, MaxEphemeralTTL, uses, nil, true)
	expect(c.t, "the token", err, nil)
	tok, _ := identity.ParseToken(text)
	return tok
}

func (c *cluster) mustSweepNodes() {
	c.t.Helper()
	expect(c.t, "the sweep", c.sweepNodes(c.t.Context()), nil)
	c.sync()
}

func TestOnlyAnEphemeralNodeTakesTheNameOfOneThatIsGone(t *testing.T) {
	const node, outpost = identity.RoleNode, identity.RoleOutpost
	type arrival struct {
		token string
		role  identity.Role
	}
	ephemeral := arrival{"group", node}
	for _, row := range []struct {
		first, second arrival
		verdict       spec.Verdict
		want          error
	}{
		{ephemeral, ephemeral, spec.VerdictLost, nil},
		{ephemeral, ephemeral, spec.VerdictUnreachable, ErrNodeExists},
		{ephemeral, arrival{"lasting", node}, spec.VerdictLost, ErrNodeExists},
		{ephemeral, arrival{"forged", node}, spec.VerdictLost, ErrTokenUnknown},
		{ephemeral, arrival{"outposts", node}, spec.VerdictLost, ErrTokenRole},
		{ephemeral, arrival{"outposts", outpost}, spec.VerdictUnreachable, ErrNodeExists},
		{arrival{"lasting", node}, ephemeral, spec.VerdictLost, ErrNodeExists},
		{arrival{"outposts", outpost}, ephemeral, spec.VerdictUnreachable, ErrNodeExists},
	} {
		c := newCluster(t)
		group := c.groupToken(1)
		tokens := map[string]identity.Token{
			"group": group, "forged": {ID: group.ID}, "lasting": token(t, c.Authority, node, 0, 1), "outposts": c.ephemeralToken(1, nil),
		}
		old, err := c.joinAs(row.first.role, tokens[row.first.token], "n1")
		expect(t, "the first join", err, nil)
		c.judge("n1", row.verdict)
		_, err = c.joinAs(row.second.role, tokens[row.second.token], "n1")
		expect(t, fmt.Sprint(row), err, row.want)
		if isRevoked := c.caller(old) != nil; isRevoked != (row.want == nil) {
			t.Errorf("%v: the old certificate gets %v", row, c.caller(old))
		}
	}
}

func TestTwoMachinesDoNotTakeOneNameInTurns(t *testing.T) {
	c := newCluster(t)
	tok := c.groupToken(1)
	csr := newRequest(t, "n1")
	rejoin := func() error {
		_, _, err := c.Rejoin(t.Context(), tok.ID, tok.Secret, "n1", identity.RoleNode, csr)
		return err
	}
	_, err := c.join(tok, "n1")
	expect(t, "the successor", err, nil)
	c.clock.add(rejoinPause)
	expect(t, "while the successor starts", rejoin(), errSuccessor)
	_, err = c.joinAs(identity.RoleNode, tok, "n1")
	expect(t, "a new machine", err, nil)
	c.judge("n1", spec.VerdictLost)
	expect(t, "while the successor reboots", rejoin(), errSuccessor)
	c.delete("n1")
	expect(t, "after the successor's deletion", rejoin(), nil)
	expect(t, "after a lost response", rejoin(), nil)
}

func TestOneTokenServesAYearOfMachinesWithBoundedRecords(t *testing.T) {
	const uses, day = 3, 24 * time.Hour
	c := newCluster(t)
	tok := c.groupToken(uses)
	for i := range 365 {
		name := fmt.Sprint("n", i)
		if i >= uses {
			_, err := c.join(tok, name)
			expect(t, "a machine too many", err, ErrTokenFull)
			c.delete(fmt.Sprint("n", i-uses))
			if list, err := c.List(t.Context()); err != nil || list[0].UsesLeft != 1 {
				t.Fatalf("day %d: got %+v, %v; want one free use", i, list, err)
			}
		}
		if i%10 == 0 {
			_, err := c.join(tok, name+"-never-connects")
			expect(t, "a machine that dies at once", err, nil)
			c.clock.add(connectTimeout)
			c.mustSweepNodes()
		}
		if _, err := c.joinAs(identity.RoleNode, tok, name); err != nil {
			t.Fatalf("day %d: %v", i, err)
		}
		c.clock.add(day)
		c.mustSweepNodes()
	}
	if n := c.cache.View().Len(store.Config); n > int(nodeLife/day)+10 {
		t.Errorf("%d records, want only those of the last 30 days", n)
	}
}

func TestALaggingCacheFreesNoUse(t *testing.T) {
	c := newCluster(t)
	tok := c.groupToken(1)
	c.sync()
	old := c.cache.View()
	c.Follow(NewUsers(func() *store.View { return old }))
	_, err := c.join(tok, "n1")
	expect(t, "the first", err, nil)
	_, err = c.join(tok, "n2")
	expect(t, "the second", err, ErrTokenFull)
}

func TestRotationNamesOnlyTheOldEphemeralTokens(t *testing.T) {
	c := newCluster(t)
	old := c.groupToken(1)
	token(t, c.Authority, identity.RoleNode, 0, 1)
	c.step++
	c.groupToken(1)
	c.sync()
	if got := c.TokensToReplace(); len(got) != 1 || got[0] != old.ID {
		t.Errorf("got %q, want %q", got, old.ID)
	}
}
