package trust

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/memory"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/model/spec"
)

const getPod = musterv1.PodService_GetPod_FullMethodName

func (c *cluster) apiToken(name string, role identity.Role, ttl time.Duration) string {
	c.t.Helper()
	text, _, _, err := c.CreateAPIToken(c.t.Context(), name, role, ttl)
	if err != nil {
		c.t.Fatal(err)
	}
	c.sync()
	return text
}

// bearing returns the context of a call with a token. The holder is the owner of the connection's
// certificate, or the zero value.
func (c *cluster) bearing(holder identity.Principal, token string) context.Context {
	return metadata.NewIncomingContext(c.as(holder), metadata.Pairs(identity.APITokenHeader, "Bearer "+token))
}

// try returns the error of a read with a token, on a connection without a certificate.
func (c *cluster) try(token string) error {
	return c.read(c.bearing(identity.Principal{}, token))
}

// scrape returns the error of a request for a coordinator's metrics.
func (c *cluster) scrape(token string) error {
	_, err := c.VerifyAPIToken(c.t.Context(), token)
	return err
}

// read returns the error of a call that every user may make.
func (c *cluster) read(ctx context.Context) error {
	_, err := authorize(ctx, getPod, c.users)
	return err
}

func TestAnAPITokenLastsNinetyDaysAndAYearAtMost(t *testing.T) {
	c := newCluster(t)
	const day = 24 * time.Hour
	for ttl, want := range map[time.Duration]time.Duration{0: 90 * day, time.Second: time.Second, 365 * day: 365 * day} {
		_, token, _, err := c.CreateAPIToken(t.Context(), "ada", identity.RoleViewer, ttl)
		if got := token.Expires.Sub(c.clock.now()); err != nil || got != want {
			t.Errorf("ttl %v: lasts %v with the error %v, want %v", ttl, got, err, want)
		}
	}
	for _, row := range []struct {
		field, name string
		role        identity.Role
		ttl         time.Duration
	}{
		{"ttl", "ada", identity.RoleViewer, 365*day + 1}, {"ttl", "ada", identity.RoleViewer, -time.Hour},
		{"name", "", identity.RoleViewer, 0}, {"name", "a\nb", identity.RoleViewer, 0},
		{"role", "ada", identity.RoleNode, 0}, {"role", "ada", "", 0},
	} {
		_, _, _, err := c.CreateAPIToken(t.Context(), row.name, row.role, row.ttl)
		isInvalid := errors.Is(err, ErrTokenBounds) || errors.Is(err, ErrRequest)
		if !isInvalid || !strings.Contains(err.Error(), row.field) {
			t.Errorf("%+v: %v", row, err)
		}
	}
}

func TestTheStoreHasOnlyTheHashOfAnAPIToken(t *testing.T) {
	c := newCluster(t)
	secret := strings.TrimPrefix(c.apiToken("ada", identity.RoleViewer, 0), identity.APITokenPrefix)
	for rec := range c.cache.View().All(store.Config) {
		if strings.Contains(rec.Key.Name+string(rec.Value.(*spec.Blob).Data), secret[:8]) {
			t.Errorf("%s has a part of the secret", rec.Key)
		}
	}
}

func TestAnAPITokenAloneDecidesTheRightsOfItsCall(t *testing.T) {
	c := newCluster(t)
	admin, revoked := c.login("root", identity.RoleAdmin), c.login("eve", identity.RoleAdmin)
	c.revoke("eve")
	coordinator := identity.Principal{Kind: identity.KindCoordinator, Name: "c"}
	for _, role := range []identity.Role{identity.RoleViewer, identity.RoleResponder, identity.RoleEditor, identity.RoleAdmin} {
		text := c.apiToken("ada", role, 0)
		for method, class := range methods {
			want := class != public && Allow(identity.Principal{Kind: identity.KindUser, Role: role}, method) == nil
			for _, holder := range []identity.Principal{{}, admin} {
				ctx, err := authorize(c.bearing(holder, text), method, c.users)
				if p := Principal(ctx); (err == nil) != want || p.Name != "ada" || p.Role != role {
					t.Fatalf("%s with a token of a %s: runs as %s with the error %v", method, role, p, err)
				}
			}
		}
		expect(t, "a revoked certificate", c.read(c.bearing(revoked, text)), identity.ErrRevoked)
		expect(t, "a coordinator", c.read(c.bearing(coordinator, text)), ErrDenied)
		posing := metadata.Pairs(identity.APITokenHeader, "Bearer "+text, callerKey, admin.URI().String())
		expect(t, "naming a caller", c.read(metadata.NewIncomingContext(t.Context(), posing)), ErrDenied)
	}
	expect(t, "a wrong token of an admin", c.read(c.bearing(admin, identity.NewAPIToken())), ErrTokenUnknown)
}

func TestEachKindOfTokenWorksOnlyForItsPurpose(t *testing.T) {
	c := newCluster(t)
	api := c.apiToken("ada", identity.RoleAdmin, 0)
	for _, role := range []identity.Role{identity.RoleNode, identity.RoleCoordinator, identity.RoleViewer, identity.RoleAdmin} {
		other := token(t, c.Authority, role, 0, 1)
		for _, text := range []string{other.String(), other.Secret, "", api[:len(api)-1]} {
			if err := c.try(text); !errors.Is(err, ErrTokenUnknown) || !strings.Contains(err.Error(), "--api") {
				t.Errorf("the API, with %q: %v", text, err)
			}
			expect(t, "metrics", c.scrape(text), errNoAPIToken)
		}
	}
	csr := newRequest(t, "n")
	for _, fields := range [][2]string{{api, ""}, {"id", api}} {
		_, _, loginErr := c.Login(t.Context(), fields[0], fields[1], csr)
		_, _, joinErr := c.Join(t.Context(), fields[0], fields[1], "n", identity.RoleNode, csr)
		_, _, peerErr := c.JoinCoordinator(t.Context(), fields[0], fields[1], "n", csr, func() error { return nil })
		for _, err := range []error{loginErr, joinErr, peerErr} {
			expect(t, "a join or login", err, errAPIToken)
		}
	}
	expect(t, "metrics", c.scrape(api), nil)
	expect(t, "the API afterwards", c.try(api), nil)
}

func TestRevokingANameEndsItsTokensButNotLaterOnes(t *testing.T) {
	c := newCluster(t)
	first, other := c.apiToken("ada", identity.RoleViewer, userLife), c.apiToken("bob", identity.RoleViewer, 0)
	direct, _ := authorize(c.bearing(identity.Principal{}, first), getPod, c.users)
	named, _ := metadata.FromOutgoingContext(OnBehalf(direct))
	forwarded := metadata.NewIncomingContext(c.as(identity.Principal{Kind: identity.KindCoordinator, Name: "c"}), named)
	expect(t, "a forwarded call", c.read(forwarded), nil)
	c.revoke("ada")
	later := c.apiToken("ada", identity.RoleViewer, 0)
	expect(t, "the first token", c.try(first), ErrTokenRevoked)
	expect(t, "a forwarded call", c.read(forwarded), ErrTokenRevoked)
	expect(t, "a later token", c.try(later), nil)
	expect(t, "another user's token", c.try(other), nil)
	c.clock.add(userLife - 1)
	c.login("bob", identity.RoleViewer) // drops the expired users
	expect(t, "the first token at the end of its life", c.try(first), ErrTokenRevoked)
}

func TestAnAPITokenIsNeverStoredAsTheNameOfAUser(t *testing.T) {
	c := newCluster(t)
	text := c.apiToken("ada", identity.RoleViewer, 0)
	_, err := c.RevokeUser(t.Context(), text)
	expect(t, "a revocation", err, ErrRequest)
	_, _, _, err = c.CreateAPIToken(t.Context(), text, identity.RoleViewer, 0)
	expect(t, "a new token", err, ErrRequest)
}

func TestTheEndOfARotationEndsOnlyOlderAPITokens(t *testing.T) {
	c := newCluster(t)
	advance := func() {
		if _, err := c.Advance(t.Context(), ""); err != nil {
			t.Fatal(err)
		}
		c.sync()
		c.Authority, _ = c.Stored(c.cache.View())
	}
	before := c.apiToken("ada", identity.RoleViewer, 0)
	advance()
	during := c.apiToken("ada", identity.RoleViewer, 0)
	expect(t, "during the rotation", c.try(before), nil)
	advance()
	expect(t, "a token of the old CA", c.try(before), ErrTokenRevoked)
	expect(t, "a token of the new CA", c.try(during), nil)
}

func TestAPITokensAreBoundedAndEndedOnesMakeRoom(t *testing.T) {
	c := newCluster(t)
	all := make([]APIToken, maxAPITokens)
	for i := range all {
		all[i] = APIToken{Name: "script", Role: identity.RoleViewer, Expires: c.clock.now().Add(time.Hour)}
	}
	data, _ := json.Marshal(all)
	c.commit(store.Write{Key: apiTokensKey, Value: &spec.Blob{Data: data}})
	_, _, _, err := c.CreateAPIToken(t.Context(), "ada", identity.RoleViewer, 0)
	expect(t, "at the limit", err, ErrTooManyTokens)
	c.revoke("script")
	expect(t, "after a revocation", c.try(c.apiToken("ada", identity.RoleViewer, 0)), nil)
}

func TestACoordinatorThatMayLackATokenDoesNotCallItWrong(t *testing.T) {
	c := newCluster(t)
	known := c.apiToken("ada", identity.RoleViewer, 0)
	_, err := authorize(c.bearing(identity.Principal{}, known), getPod, noUsers)
	expect(t, "with an empty cache", err, ErrCannotVerify)
	c.users.HasLeader = func() bool { return false }
	expect(t, "a newer token without a leader", c.try(identity.NewAPIToken()), ErrCannotVerify)
	expect(t, "a known token without a leader", c.try(known), nil)
}

func TestEachWriteIsAuditedWithItsUserAndNeverWithASecret(t *testing.T) {
	c := newCluster(t)
	text := c.apiToken("ada", identity.RoleAdmin, 0)
	for _, method := range []string{
		musterv1.SilenceService_CreateSilence_FullMethodName, musterv1.AlertService_AcknowledgeAlerts_FullMethodName,
		musterv1.CheckService_PingCheck_FullMethodName, musterv1.PodService_DeletePod_FullMethodName,
		musterv1.CredentialService_CreateApiToken_FullMethodName, musterv1.ClusterService_Login_FullMethodName,
	} {
		var log strings.Builder
		access, _ := Access(slog.New(slog.NewTextHandler(&log, nil)), c.users)
		_, _ = access(c.bearing(identity.Principal{}, text), &musterv1.LoginRequest{TokenId: text}, &grpc.UnaryServerInfo{FullMethod: method},
			func(context.Context, any) (any, error) { return nil, errors.New("no such object: " + text) })
		if got := log.String(); !strings.Contains(got, `who="user/ada (admin)" api_token=`) || strings.Contains(got, text) {
			t.Errorf("%s is logged as %q", method, got)
		}
	}
}

func TestAWrongTokenCausesNoReadOfTheStoreWithoutALeader(t *testing.T) {
	c := newCluster(t)
	c.apiToken("ada", identity.RoleViewer, 0)
	c.users.HasLeader = func() bool { return false }
	closed := memory.New()
	_ = closed.Close()
	_, err := c.With(closed, nil).VerifyAPIToken(t.Context(), identity.NewAPIToken())
	expect(t, "with a store that fails each read", err, ErrCannotVerify)
}
