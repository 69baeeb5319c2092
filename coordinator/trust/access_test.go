package trust

import (
	"crypto/tls"
	"crypto/x509"
	"net/url"
	"testing"

	"google.golang.org/grpc/metadata"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestOnlyACoordinatorCallsForOthersAndOnlyWithTheirRights(t *testing.T) {
	c := newCluster(t)
	coordinator := identity.Principal{Kind: identity.KindCoordinator, Name: "c"}
	callers := []identity.Principal{
		{}, coordinator, c.mustJoin("n").principal, {Kind: identity.KindNode, Name: "o", Role: identity.RoleOutpost},
		c.login("ada", identity.RoleAdmin), c.login("bob", identity.RoleViewer), c.login("eve", identity.RoleAdmin),
	}
	c.revoke("eve")
	for method := range methods {
		for _, caller := range callers {
			direct, want := authorize(c.as(caller), method, c.users)
			named, _ := metadata.FromOutgoingContext(OnBehalf(direct))
			for _, via := range callers {
				ctx, err := authorize(metadata.NewIncomingContext(c.as(via), named), method, c.users)
				if via != coordinator {
					expect(t, via.String()+" for "+caller.String(), err, ErrDenied)
				} else if (err == nil) != (want == nil) || Principal(ctx) != caller || !Forwarded(ctx) || Forwarded(direct) {
					t.Fatalf("%s for %s: runs as %s with the error %v, want %v", method, caller, Principal(ctx), err, want)
				}
			}
		}
	}
}

func TestRevokedCertificatesAndDamagedRevocationsDenyAccess(t *testing.T) {
	c := newCluster(t)
	verify := func(p identity.Principal) error {
		chain := []*x509.Certificate{{URIs: []*url.URL{p.URI()}}}
		return c.VerifyConnection(tls.ConnectionState{PeerCertificates: chain, VerifiedChains: [][]*x509.Certificate{chain}})
	}
	user, node := c.login("same", identity.RoleAdmin), c.mustJoin("same").principal
	c.revoke("same")
	_, err := authorize(c.as(user), "/muster.v1.PodService/GetPod", c.users)
	expect(t, "the user's call", err, identity.ErrRevoked)
	expect(t, "the user's connection", verify(user), identity.ErrRevoked)
	expect(t, "a node with the user's name", verify(node), nil)
	c.delete("same")
	expect(t, "the deleted node", verify(node), ErrRevoked)
	for p, key := range map[identity.Principal]store.Key{user: usersKey, node: nodeKey("same")} {
		c.commit(store.Write{Key: key, Value: &spec.Blob{Data: []byte("damaged")}})
		if verify(p) == nil {
			t.Errorf("%s is accepted after damage to %s", p, key)
		}
	}
}

func TestOnlyNodesReviewTokensAndOnlyThoseOfViewers(t *testing.T) {
	c := newCluster(t)
	node := c.as(c.mustJoin("n").principal)
	viewer := c.apiToken("prom", identity.RoleViewer, 0)
	expect(t, "a viewer's token", c.Review(node, viewer), nil)
	expect(t, "no token", c.Review(node, "text"), ErrTokenUnknown)
	expect(t, "a user as the caller", c.Review(c.as(c.login("ada", identity.RoleAdmin)), viewer), ErrDenied)
	for _, role := range []identity.Role{identity.RoleResponder, identity.RoleEditor, identity.RoleAdmin} {
		expect(t, string(role), c.Review(node, c.apiToken("prom", role, 0)), ErrTokenRole)
	}
	c.revoke("prom")
	expect(t, "a revoked token", c.Review(node, viewer), ErrTokenRevoked)
}

func TestAnAgentOfTheFirstVersionStillGetsItsLoginTokensReviewed(t *testing.T) {
	c := newCluster(t)
	node := c.as(c.mustJoin("n").principal)
	viewer := token(t, c.Authority, identity.RoleViewer, 0, 1)
	expect(t, "a viewer's token", c.Review(node, viewer.String()), nil)
	forged := viewer
	forged.Secret = token(t, c.Authority, identity.RoleViewer, 0, 1).Secret
	expect(t, "a wrong secret", c.Review(node, forged.String()), ErrTokenUnknown)
	_, _, err := c.Login(t.Context(), viewer.ID, viewer.Secret, newRequest(t, "ada"))
	expect(t, "a login after a review", err, nil)
	expect(t, "a used token", c.Review(node, viewer.String()), ErrTokenUsed)
	for _, role := range []identity.Role{identity.RoleEditor, identity.RoleAdmin, identity.RoleNode, identity.RoleCoordinator} {
		expect(t, string(role), c.Review(node, token(t, c.Authority, role, 0, 1).String()), ErrTokenRole)
	}
}

func TestACoordinatorNeedsItsOwnTokenAndARefusalLeavesItUnused(t *testing.T) {
	c := newCluster(t)
	csr := newRequest(t, "")
	join := func(tok identity.Token, name string, refusal error) error {
		_, _, err := c.JoinCoordinator(t.Context(), tok.ID, tok.Secret, name, csr, func() error { return refusal })
		return err
	}
	for _, role := range []identity.Role{identity.RoleAdmin, identity.RoleNode, identity.RoleOutpost} {
		expect(t, string(role), join(token(t, c.Authority, role, 0, 1), "c", ErrDenied), ErrTokenRole)
	}
	tok := token(t, c.Authority, identity.RoleCoordinator, 0, 1)
	c.register("n")
	expect(t, "a node's name", join(tok, "n", nil), ErrRequest)
	expect(t, "a bad name", join(tok, "a/b", nil), ErrRequest)
	expect(t, "a refusal", join(tok, "refused", ErrDenied), ErrDenied)
	expect(t, "the first use", join(tok, "c", nil), nil)
	expect(t, "a retry", join(tok, "c", nil), nil)
	expect(t, "another name", join(tok, "d", nil), ErrTokenUsed)
}

func TestARevocationLastsAsLongAsTheUsersCertificate(t *testing.T) {
	c := newCluster(t)
	ada := c.login("ada", identity.RoleAdmin)
	c.revoke("ada")
	c.clock.add(userLife - 1)
	c.login("bob", identity.RoleViewer) // drops the expired users
	expect(t, "at the end of its life", c.users.CheckRevoked(ada), identity.ErrRevoked)
}

func TestAUsersCertificateReadmitsNoNodeWithItsName(t *testing.T) {
	c := newCluster(t)
	c.register("n")
	tok, csr := token(t, c.Authority, identity.RoleAdmin, 0, 1), newRequest(t, "n")
	cert, _, err := c.Login(t.Context(), tok.ID, tok.Secret, csr)
	expect(t, "Login", err, nil)
	_, _, err = c.Readmit(t.Context(), "n", cert, csr)
	expect(t, "Readmit", err, ErrRequest)
}
