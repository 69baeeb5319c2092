package trust

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/model/spec"
)

var noUsers = NewUsers(func() *store.View { return &store.View{} })

// sync waits until the cache has all writes.
func (c *cluster) sync() {
	c.commit(store.Write{Key: store.Key{Family: store.Config, Name: "sync"}, Value: &spec.Blob{}})
}

func principalOf(t *testing.T, der []byte) identity.Principal {
	t.Helper()
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		t.Fatal(err)
	}
	p, err := identity.FromCertificate(cert)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func (c *cluster) login(name string, role identity.Role) identity.Principal {
	c.t.Helper()
	tok := token(c.t, c.Authority, role, time.Hour, 1)
	der, _, err := c.Login(c.t.Context(), tok.ID, tok.Secret, newRequest(c.t, name))
	if err != nil {
		c.t.Fatal(err)
	}
	c.sync()
	return principalOf(c.t, der)
}

func (c *cluster) revoke(name string) {
	c.t.Helper()
	if _, err := c.RevokeUser(c.t.Context(), name); err != nil {
		c.t.Fatal(err)
	}
	c.sync()
}

func TestRevocationEndsOnlyTheEarlierCertificatesOfOneName(t *testing.T) {
	c := newCluster(t)
	first, second, other := c.login("ada", identity.RoleAdmin), c.login("ada", identity.RoleViewer), c.login("bob", identity.RoleViewer)
	if role := c.users.All()["ada"].Role; role != identity.RoleAdmin {
		t.Errorf("the list shows the role %q, want the highest", role)
	}
	c.revoke("ada")
	later := c.login("ada", identity.RoleEditor)
	for p, want := range map[identity.Principal]error{first: identity.ErrRevoked, second: identity.ErrRevoked, other: nil, later: nil} {
		if err := c.users.CheckRevoked(p); !errors.Is(err, want) {
			t.Errorf("%+v: got %v, want %v", p, err, want)
		}
	}
	c.revoke("ada")
	if c.users.CheckRevoked(later) == nil {
		t.Error("a second revocation in the same millisecond has no effect")
	}
}

func TestRevokedUserCannotRepeatTheLogin(t *testing.T) {
	c := newCluster(t)
	tok, csr := token(t, c.Authority, identity.RoleAdmin, time.Hour, 1), newRequest(t, "ada")
	for range 2 {
		if _, _, err := c.Login(t.Context(), tok.ID, tok.Secret, csr); err != nil {
			t.Fatal(err)
		}
	}
	c.revoke("ada")
	if _, _, err := c.Login(t.Context(), tok.ID, tok.Secret, csr); !errors.Is(err, ErrTokenUsed) {
		t.Errorf("got %v, want %v", err, ErrTokenUsed)
	}
}

func TestUnrecordedAdminCanBeRevokedAndIssuedAgain(t *testing.T) {
	c := newCluster(t)
	before, _ := c.IssueUser("admin", identity.RoleAdmin)
	c.revoke("admin")
	after, _ := c.IssueUser("admin", identity.RoleAdmin)
	if old, fresh := c.users.CheckRevoked(before.Principal()), c.users.CheckRevoked(after.Principal()); old == nil || fresh != nil {
		t.Errorf("the old certificate gets %v, and the new one %v", old, fresh)
	}
}

func TestRevocationsHoldBeforeTheCacheIsFilled(t *testing.T) {
	c := newCluster(t)
	ada := c.login("ada", identity.RoleViewer)
	c.revoke("ada")
	starting := NewUsers(func() *store.View { return &store.View{} })
	if err := starting.Load(t.Context(), c.store); err != nil || starting.check(ada) == nil {
		t.Errorf("got %v, and ada is accepted", err)
	}
}

func TestUsersAreBoundedAndExpiredOnesMakeRoom(t *testing.T) {
	c := newCluster(t)
	all := "{"
	for i := range maxUsers {
		all += fmt.Sprintf(`"u%d":{"role":"viewer","expires":%q},`, i, c.clock.now().Add(time.Minute).Format(time.RFC3339))
	}
	c.commit(store.Write{Key: usersKey, Value: &spec.Blob{Data: []byte(all[:len(all)-1] + "}")}})
	tok := token(t, c.Authority, identity.RoleViewer, time.Hour, 1)
	if _, _, err := c.Login(t.Context(), tok.ID, tok.Secret, newRequest(t, "ada")); !errors.Is(err, ErrRequest) {
		t.Errorf("got %v, want %v", err, ErrRequest)
	}
	c.revoke("admin") // the limit never prevents a revocation
	c.clock.add(2 * time.Minute)
	c.login("ada", identity.RoleViewer)
	if len(c.users.All()) != 2 {
		t.Errorf("%d users are left, want admin and ada", len(c.users.All()))
	}
}

func TestRevocationEndsOpenStreamsAndRefusesNewOnes(t *testing.T) {
	c := newCluster(t)
	go c.users.Run(t.Context(), c.cache, make(chan struct{}, 1))
	_, streams := Access(slog.New(slog.DiscardHandler), c.users)
	open := func(p identity.Principal) (began chan struct{}, ended chan error) {
		began, ended = make(chan struct{}), make(chan error, 1)
		s := anonymousStream{ctx: context.WithValue(t.Context(), principalKey{}, p)}
		go func() {
			ended <- streams(nil, s, &grpc.StreamServerInfo{FullMethod: "/muster.v1.ProbeService/WatchProbes"},
				func(any, grpc.ServerStream) error {
					close(began)
					<-t.Context().Done()
					return nil
				}) // as if it were blocked in Send
		}()
		return began, ended
	}
	ada := c.login("ada", identity.RoleViewer)
	adaBegan, adaEnded := open(ada)
	bobBegan, bobEnded := open(c.login("bob", identity.RoleViewer))
	_, _ = <-adaBegan, <-bobBegan
	c.revoke("ada")
	_, again := open(ada)
	if first, second := <-adaEnded, <-again; !errors.Is(first, identity.ErrRevoked) || !errors.Is(second, identity.ErrRevoked) {
		t.Errorf("the open stream ends with %v, and a new one with %v", first, second)
	}
	if len(bobEnded) > 0 {
		t.Errorf("another user's stream has ended with %v", <-bobEnded)
	}
}
