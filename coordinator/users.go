package coordinator

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/musterhq/muster/coordinator/trust"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// tokenSpreadTimeout limits how long CreateApiToken waits until the followers know the new
	// token.
	tokenSpreadTimeout = 2 * time.Second
	// tokenSpreadPause is the pause before a follower is asked again.
	tokenSpreadPause = 20 * time.Millisecond
)

func (s credentialService) ListUsers(context.Context, *musterv1.ListUsersRequest) (*musterv1.ListUsersResponse, error) {
	users := map[string]*musterv1.User{}
	for name, u := range s.users.All() {
		if u.Expires.After(time.Now()) || s.tokens.NeedsCertificate(u) {
			users[name] = &musterv1.User{
				Name: name, Role: wire.Enum[musterv1.Role](u.Role), ExpireTime: timestamppb.New(u.Expires), OldCa: s.hasOnlyOldCertificates(u),
			}
		}
	}
	for name, tokens := range s.users.APITokens() {
		// A name is in use again if it has a valid token. Its revoked or expired certificates no
		// longer matter then.
		if users[name].GetRole() == musterv1.Role_ROLE_UNSPECIFIED || users[name].GetExpireTime().AsTime().Before(time.Now()) {
			users[name] = &musterv1.User{Name: name}
		}
		s.addTokens(users[name], tokens)
	}
	for _, token := range s.tokens.ExpiringAPITokens() {
		if users[token.Name].GetRole() == musterv1.Role_ROLE_UNSPECIFIED {
			users[token.Name] = &musterv1.User{
				Name: token.Name, Role: wire.Enum[musterv1.Role](token.Role), ExpireTime: timestamppb.New(token.Expires),
			}
		}
	}
	resp := &musterv1.ListUsersResponse{}
	for _, name := range slices.Sorted(maps.Keys(users)) {
		resp.Users = append(resp.Users, users[name])
	}
	return resp, nil
}

// hasOnlyOldCertificates reports whether a user has valid certificates, but none of the newest CA.
func (s credentialService) hasOnlyOldCertificates(u trust.User) bool {
	return u.Role != "" && u.Expires.After(time.Now()) && !s.tokens.HasCurrentCA(identity.Principal{CA: u.CA})
}

// hasOnlyOldTokens reports whether all of a user's valid API tokens are older than the newest CA.
func (s credentialService) hasOnlyOldTokens(tokens []trust.APIToken) bool {
	return !slices.ContainsFunc(tokens, func(t trust.APIToken) bool { return s.tokens.HasCurrentCA(t.Principal()) })
}

// namesWhere returns the sorted names whose values meet a condition.
func namesWhere[V any](byName map[string]V, condition func(V) bool) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(byName)), func(name string) bool { return !condition(byName[name]) })
}

// addTokens adds a user's valid API tokens to the description of the user.
func (s credentialService) addTokens(user *musterv1.User, tokens []trust.APIToken) {
	for _, token := range tokens {
		if trust.Outranks(token.Role, identity.Role(wire.Text(user.GetRole()))) {
			user.Role = wire.Enum[musterv1.Role](token.Role)
		}
		if token.Expires.After(user.GetExpireTime().AsTime()) {
			user.ExpireTime = timestamppb.New(token.Expires)
		}
	}
	user.TokenCount = int32(len(tokens))
	user.OldCa = user.GetOldCa() || s.hasOnlyOldTokens(tokens)
}

func (s credentialService) RevokeUser(ctx context.Context, req *musterv1.RevokeUserRequest) (*musterv1.RevokeUserResponse, error) {
	_, listed := s.users.All()[req.GetName()]
	known := listed || s.users.HasAPITokens(req.GetName()) || req.GetName() == trust.AdminName
	revision, err := s.tokens.RevokeUser(ctx, req.GetName())
	if err != nil {
		return nil, err
	}
	return &musterv1.RevokeUserResponse{Known: known}, s.cache.Wait(ctx, revision)
}

func (s credentialService) CreateApiToken(ctx context.Context, req *musterv1.CreateApiTokenRequest) (
	*musterv1.CreateApiTokenResponse, error,
) {
	role := identity.Role(wire.Text(req.GetRole()))
	text, token, revision, err := s.tokens.CreateAPIToken(ctx, req.GetName(), role, req.GetTtl().AsDuration())
	if err != nil {
		return nil, err
	}
	if err := s.cache.Wait(ctx, revision); err != nil {
		return nil, err
	}
	s.awaitFollowers(ctx, token.Principal())
	return &musterv1.CreateApiTokenResponse{Token: text, ExpireTime: timestamppb.New(token.Expires)}, nil
}

// awaitFollowers waits until the reachable followers accept the user of a new API token. A follower
// checks tokens in its own copy of the store, so it could otherwise refuse a token that is used at
// once. The wait ends early for a follower that fails or lags far behind.
func (s credentialService) awaitFollowers(ctx context.Context, user identity.Principal) {
	ctx, cancel := context.WithTimeout(trust.OnBehalf(trust.WithPrincipal(ctx, user)), tokenSpreadTimeout)
	defer cancel()
	var waiting sync.WaitGroup
	for _, c := range s.followers.List().GetCoordinators() {
		if c.GetReachable() && c.GetRole() != musterv1.CoordinatorRole_COORDINATOR_ROLE_LEADER {
			waiting.Go(func() { s.awaitFollower(ctx, c.GetAddress()) })
		}
	}
	waiting.Wait()
}

// awaitFollower repeats a call that the follower answers itself, for as long as it refuses the
// caller in ctx.
func (s credentialService) awaitFollower(ctx context.Context, address string) {
	conn, err := s.peers.Conn(address)
	if err != nil {
		return
	}
	for {
		_, err := musterv1.NewCoordinatorServiceClient(conn).GetTime(ctx, &musterv1.GetTimeRequest{})
		if status.Code(err) != codes.Unauthenticated || !wake.Sleep(ctx, tokenSpreadPause) {
			return
		}
	}
}

func (s credentialService) GetCaller(ctx context.Context, _ *musterv1.GetCallerRequest) (*musterv1.GetCallerResponse, error) {
	caller := trust.Principal(ctx)
	resp := &musterv1.GetCallerResponse{Name: caller.Name, Role: wire.Enum[musterv1.Role](caller.Role)}
	if caller.Token == "" {
		return resp, nil
	}
	token, err := s.users.APIToken(caller.Token)
	if err != nil {
		return nil, err
	}
	resp.ExpireTime = timestamppb.New(token.Expires)
	return resp, nil
}

func (s credentialService) ReportPageCertificate(ctx context.Context, req *musterv1.ReportPageCertificateRequest) (
	*musterv1.ReportPageCertificateResponse, error,
) {
	if !req.GetStartTime().IsValid() || !req.GetExpireTime().IsValid() {
		return nil, status.Error(codes.InvalidArgument, "start_time and expire_time: must be valid times")
	}
	life := identity.Lifetime{Issued: req.GetStartTime().AsTime(), Expires: req.GetExpireTime().AsTime()}
	s.pages.Report(trust.Principal(ctx).Name, life, time.Now())
	return &musterv1.ReportPageCertificateResponse{}, nil
}
