package trust

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/peer"
	"pgregory.net/rapid"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/memory"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/model/spec"
)

// clock is a fake wall clock.
type clock struct {
	mu sync.Mutex
	at time.Time
}

func (c *clock) now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.at
}

func (c *clock) add(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.at = c.at.Add(d)
}

func authority(t testing.TB, s Store) (*Authority, *clock) {
	t.Helper()
	c := &clock{at: time.Now()}
	a, err := load(t.Context(), s, c.now)
	if err != nil {
		t.Fatal(err)
	}
	return a, c
}

func newRequest(t testing.TB, name string) []byte {
	t.Helper()
	key, err := identity.NewKey()
	if err != nil {
		t.Fatal(err)
	}
	csr, err := identity.Request(key, name)
	if err != nil {
		t.Fatal(err)
	}
	return csr
}

// token creates a token and parses it.
func token(t testing.TB, a *Authority, role identity.Role, ttl time.Duration, uses int) identity.Token {
	t.Helper()
	text, err := a.Create(t.Context(), role, ttl, uses, nil, false)
	if err != nil {
		t.Fatal(err)
	}
	tok, err := identity.ParseToken(text)
	if err != nil {
		t.Fatal(err)
	}
	return tok
}

func TestCAIsCreatedOnce(t *testing.T) {
	s := memory.New()
	var wg sync.WaitGroup
	as := make([]*Authority, 8)
	for i := range as {
		wg.Go(func() { as[i], _ = authority(t, s) })
	}
	wg.Wait()
	for _, a := range as {
		if !a.CA().Equal(as[0].CA()) || string(a.GossipKey()) != string(as[0].GossipKey()) || a.ClusterID() != as[0].ClusterID() {
			t.Error("coordinators that started concurrently have different CAs")
		}
	}
	if n := len(as[0].GossipKey()); n != 32 {
		t.Errorf("a gossip key of %d bytes", n)
	}
	other, _ := authority(t, memory.New())
	if other.ClusterID() == as[0].ClusterID() {
		t.Error("two clusters have the same ID")
	}
}

func TestADamagedCAIsAnError(t *testing.T) {
	for _, data := range []string{"", "{}", "garbage", `{"certificate":"AAAA"}`} {
		s := memory.New()
		if _, err := s.Commit(t.Context(), store.Txn{Then: []store.Write{{Key: caKey, Value: &spec.Blob{Data: []byte(data)}}}}); err != nil {
			t.Fatal(err)
		}
		if _, err := load(t.Context(), s, nil); err == nil || !strings.Contains(err.Error(), "damaged") {
			t.Errorf("%q: %v", data, err)
		}
	}
}

// verify checks that a certificate is valid under the CA at the given time, and parses it.
func verify(t *testing.T, a *Authority, der []byte, at time.Time, usage x509.ExtKeyUsage) (identity.Principal, *x509.Certificate) {
	t.Helper()
	c, err := x509.ParseCertificate(der)
	if err != nil {
		t.Fatal(err)
	}
	pool := x509.NewCertPool()
	pool.AddCert(a.CA())
	if _, err := c.Verify(x509.VerifyOptions{Roots: pool, CurrentTime: at, KeyUsages: []x509.ExtKeyUsage{usage}}); err != nil {
		t.Errorf("at %v: %v", at, err)
	}
	p, err := identity.FromCertificate(c)
	if err != nil {
		t.Error(err)
	}
	return p, c
}

func TestNodeCertificateIdentifiesOnlyThatNode(t *testing.T) {
	a, c := authority(t, memory.New())
	tok := token(t, a, identity.RoleNode, 0, 0)
	cert, ca, err := a.Join(t.Context(), tok.ID, tok.Secret, "node-1", identity.RoleNode, newRequest(t, "admin"))
	if err != nil {
		t.Fatal(err)
	}
	if string(ca) != string(a.CA().Raw) || tok.CAHash != identity.CAHash(a.CA()) {
		t.Error("the CA does not match the token")
	}
	for _, off := range []time.Duration{-time.Hour, 0, time.Hour} {
		p, leaf := verify(t, a, cert, c.now().Add(off), x509.ExtKeyUsageClientAuth)
		p.Series = 0
		if p != (identity.Principal{Kind: identity.KindNode, Name: "node-1", Role: identity.RoleNode}) {
			t.Errorf("identity = %v", p)
		}
		if leaf.IsCA || len(leaf.IPAddresses) != 0 || strings.Join(leaf.DNSNames, " ") != "node-1.node.muster.internal node.muster.internal" {
			t.Errorf("the certificate is also valid for %v %v, CA %v", leaf.DNSNames, leaf.IPAddresses, leaf.IsCA)
		}
	}
	of, err := x509.ParseCertificate(cert)
	if err != nil {
		t.Fatal(err)
	}
	shown, err := identity.FromCertificate(of)
	if err != nil {
		t.Fatal(err)
	}
	fresh, _, err := a.Rotate(context.WithValue(t.Context(), principalKey{}, shown), newRequest(t, "whatever"))
	if err != nil {
		t.Fatal(err)
	}
	if p, _ := verify(t, a, fresh, c.now(), x509.ExtKeyUsageClientAuth); p != shown {
		t.Errorf("rotated for %v, want %v", p, shown)
	}
}

func TestLoginGrantsRoleOfToken(t *testing.T) {
	a, c := authority(t, memory.New())
	for _, role := range []identity.Role{identity.RoleViewer, identity.RoleEditor, identity.RoleAdmin} {
		tok := token(t, a, role, time.Hour, 1)
		cert, _, err := a.Login(t.Context(), tok.ID, tok.Secret, newRequest(t, "ada"))
		if err != nil {
			t.Fatal(err)
		}
		p, leaf := verify(t, a, cert, c.now(), x509.ExtKeyUsageClientAuth)
		if p != (identity.Principal{Kind: identity.KindUser, Name: "ada", Role: role}) || len(leaf.ExtKeyUsage) != 1 {
			t.Errorf("%v with %v, want a client with role %s", p, leaf.ExtKeyUsage, role)
		}
	}
}

func TestJoinErrors(t *testing.T) {
	ctx := t.Context()
	a, c := authority(t, memory.New())
	good := token(t, a, identity.RoleNode, time.Hour, 1)
	used := token(t, a, identity.RoleNode, time.Hour, 1)
	if _, _, err := a.Join(ctx, used.ID, used.Secret, "n1", identity.RoleNode, newRequest(t, "")); err != nil {
		t.Fatal(err)
	}
	revoked := token(t, a, identity.RoleNode, time.Hour, 1)
	if err := a.Revoke(ctx, revoked.ID); err != nil {
		t.Fatal(err)
	}
	expired := token(t, a, identity.RoleNode, time.Minute, 1)
	admin := token(t, a, identity.RoleAdmin, time.Hour, 1)
	c.add(2 * time.Minute)
	secretOf := func(tok identity.Token) string { return tok.Secret }
	for _, row := range []struct {
		name, id, secret, node string
		csr                    []byte
		want                   error
	}{
		{"used", used.ID, secretOf(used), "n2", newRequest(t, ""), ErrTokenUsed},
		{"revoked", revoked.ID, secretOf(revoked), "n2", newRequest(t, ""), ErrTokenRevoked},
		{"expired", expired.ID, secretOf(expired), "n2", newRequest(t, ""), ErrTokenExpired},
		{"unknown", "nosuchtoken", secretOf(good), "n2", newRequest(t, ""), ErrTokenUnknown},
		{"secret of another token", good.ID, secretOf(used), "n2", newRequest(t, ""), ErrTokenUnknown},
		{"no secret", good.ID, "", "n2", newRequest(t, ""), ErrTokenUnknown},
		{"used, wrong secret", used.ID, secretOf(good), "n2", newRequest(t, ""), ErrTokenUnknown},
		{"revoked, wrong secret", revoked.ID, secretOf(good), "n2", newRequest(t, ""), ErrTokenUnknown},
		{"path as ID", "../ca", secretOf(good), "n2", newRequest(t, ""), ErrTokenUnknown},
		{"user token", admin.ID, secretOf(admin), "n2", newRequest(t, ""), ErrTokenRole},
		{"bad name", good.ID, secretOf(good), "Node 2", newRequest(t, ""), ErrRequest},
		{"no name", good.ID, secretOf(good), "", newRequest(t, ""), ErrRequest},
		{"bad request", good.ID, secretOf(good), "n2", []byte("x"), ErrRequest},
		{"large request", good.ID, secretOf(good), "n2", make([]byte, 1<<20), ErrRequest},
	} {
		_, _, err := a.Join(ctx, row.id, row.secret, row.node, identity.RoleNode, row.csr)
		if !errors.Is(err, row.want) || strings.Contains(err.Error(), "\n") {
			t.Errorf("%s: %v, want %v", row.name, err, row.want)
		}
		if err != nil && row.secret != "" && strings.Contains(err.Error(), row.secret) {
			t.Errorf("%s: the error has the secret: %v", row.name, err)
		}
	}
	if _, _, err := a.Join(ctx, good.ID, good.Secret, "n2", identity.RoleNode, newRequest(t, "")); err != nil {
		t.Errorf("refused joins have used the token up: %v", err)
	}
	if _, _, err := a.Login(ctx, good.ID, good.Secret, newRequest(t, "ada")); !errors.Is(err, ErrTokenRole) {
		t.Errorf("login with a node token: %v", err)
	}
	if _, _, err := a.Login(ctx, admin.ID, admin.Secret, newRequest(t, "a\nb")); !errors.Is(err, ErrRequest) {
		t.Errorf("a name of two lines: %v", err)
	}
}

func TestJoinCanBeRetriedWithSameKey(t *testing.T) {
	ctx := t.Context()
	a, _ := authority(t, memory.New())
	tok := token(t, a, identity.RoleNode, time.Hour, 1)
	csr := newRequest(t, "")
	for range 3 {
		if _, _, err := a.Join(ctx, tok.ID, tok.Secret, "n1", identity.RoleNode, csr); err != nil {
			t.Fatal(err)
		}
	}
	if _, _, err := a.Join(ctx, tok.ID, tok.Secret, "n2", identity.RoleNode, csr); !errors.Is(err, ErrTokenUsed) {
		t.Errorf("the same key for another node: %v", err)
	}
}

// Many nodes join concurrently while some writes to the store have an unknown outcome.
func TestTokenNeverExceedsItsUses(t *testing.T) {
	csrs := make([][]byte, 12)
	for i := range csrs {
		csrs[i] = newRequest(t, "")
	}
	rapid.Check(t, func(rt *rapid.T) {
		uses := rapid.IntRange(1, 5).Draw(rt, "uses")
		s := &flaky{Store: memory.New(), every: rapid.IntRange(2, 6).Draw(rt, "every")}
		a, _ := authority(t, s)
		tok := token(t, a, identity.RoleNode, time.Hour, uses)
		s.mu.Lock()
		s.broken = true
		s.mu.Unlock()
		var wg sync.WaitGroup
		errs := make([]error, len(csrs))
		for i, csr := range csrs {
			wg.Go(func() {
				_, _, errs[i] = a.Join(context.Background(), tok.ID, tok.Secret, fmt.Sprintf("n%d", i), identity.RoleNode, csr)
			})
		}
		wg.Wait()
		won := 0
		for i, err := range errs {
			switch {
			case err == nil:
				won++
			case !errors.Is(err, ErrTokenUsed):
				rt.Errorf("n%d: %v", i, err)
			}
		}
		if won != uses {
			rt.Errorf("%d joined with %d uses", won, uses)
		}
	})
}

// flaky is a store that returns ErrUnknown for some writes. It applies half of those writes.
type flaky struct {
	Store
	mu     sync.Mutex
	broken bool
	every  int
	n      int
}

func (f *flaky) Commit(ctx context.Context, t store.Txn) (int64, error) {
	f.mu.Lock()
	f.n++
	n, broken := f.n, f.broken
	f.mu.Unlock()
	if broken && n%f.every == 0 {
		if n%(2*f.every) == 0 {
			_, _ = f.Store.Commit(ctx, t)
		}
		return 0, store.ErrUnknown
	}
	return f.Store.Commit(ctx, t)
}

func TestTokensAreBounded(t *testing.T) {
	a, _ := authority(t, memory.New())
	for _, row := range []struct {
		role identity.Role
		ttl  time.Duration
		uses int
		ok   bool
	}{
		{identity.RoleNode, 0, 0, true},
		{identity.RoleNode, MinTTL, 1, true},
		{identity.RoleAdmin, MaxTTL, MaxUses, true},
		{identity.RoleNode, MinTTL - 1, 1, false},
		{identity.RoleNode, MaxTTL + 1, 1, false},
		{identity.RoleNode, -time.Hour, 1, false},
		{identity.RoleNode, time.Hour, -1, false},
		{identity.RoleNode, time.Hour, MaxUses + 1, false},
		{"king", time.Hour, 1, false},
		{"", time.Hour, 1, false},
	} {
		_, err := a.Create(t.Context(), row.role, row.ttl, row.uses, nil, false)
		if (err == nil) != row.ok || err != nil && !errors.Is(err, ErrTokenBounds) {
			t.Errorf("%q %v %d: %v", row.role, row.ttl, row.uses, err)
		}
	}
}

func TestTheNumberOfTokensIsBoundedAndExpiredOnesMakeRoom(t *testing.T) {
	a, c := authority(t, memory.New())
	for i := range MaxTokens - 1 {
		record := &tokenRecord{Role: identity.RoleNode, Created: c.now(), Expires: c.now().Add(time.Hour), Uses: 1}
		if err := a.putToken(t.Context(), fmt.Sprint(i), 0, record, store.Txn{}); err != nil {
			t.Fatal(err)
		}
	}
	token(t, a, identity.RoleNode, time.Hour, 1)
	if _, err := a.Create(t.Context(), identity.RoleNode, time.Hour, 1, nil, false); !errors.Is(err, ErrTooManyTokens) {
		t.Errorf("error %v", err)
	}
	c.add(time.Hour)
	token(t, a, identity.RoleNode, time.Hour, 1)
	recs, _, err := a.store.List(t.Context(), store.Config)
	if err != nil || len(recs) != 2 {
		t.Errorf("%d records are left, %v, want the CA and one token", len(recs), err)
	}
}

func TestDamagedRecordsDoNotPreventTokenCreation(t *testing.T) {
	s := memory.New()
	a, _ := authority(t, s)
	for _, k := range []store.Key{tokenKey("damaged"), nodeKey("n1")} {
		if _, err := s.Commit(t.Context(), store.Txn{Then: []store.Write{{Key: k, Value: &spec.Blob{Data: []byte("{")}}}}); err != nil {
			t.Fatal(err)
		}
	}
	if list, err := a.List(t.Context()); err != nil || len(list) != 0 {
		t.Errorf("list %+v, %v", list, err)
	}
	token(t, a, identity.RoleNode, time.Hour, 1)
	if _, err := s.Get(t.Context(), tokenKey("damaged")); !errors.Is(err, store.ErrNotFound) {
		t.Errorf("the damaged token is still there: %v", err)
	}
	if _, err := s.Get(t.Context(), nodeKey("n1")); err != nil {
		t.Errorf("the damaged node record was deleted: %v", err)
	}
}

func TestListHasOnlyUsableTokensAndStoreHasNoSecrets(t *testing.T) {
	ctx := t.Context()
	s := memory.New()
	a, c := authority(t, s)
	two := token(t, a, identity.RoleNode, time.Hour, 2)
	gone := token(t, a, identity.RoleViewer, time.Minute, 1)
	revoked := token(t, a, identity.RoleViewer, time.Hour, 1)
	if err := a.Revoke(ctx, revoked.ID); err != nil {
		t.Fatal(err)
	}
	if _, _, err := a.Join(ctx, two.ID, two.Secret, "n1", identity.RoleNode, newRequest(t, "")); err != nil {
		t.Fatal(err)
	}
	c.add(2 * time.Minute)
	list, err := a.List(ctx)
	if err != nil || len(list) != 1 || list[0].ID != two.ID || list[0].UsesLeft != 1 || list[0].Role != identity.RoleNode {
		t.Errorf("list %+v, %v", list, err)
	}
	recs, _, err := s.List(ctx)
	if err != nil {
		t.Fatal(err)
	}
	for _, rec := range recs {
		for _, tok := range []identity.Token{two, gone, revoked} {
			if strings.Contains(string(rec.Value.(*spec.Blob).Data), tok.Secret) {
				t.Errorf("%s has a secret", rec.Key)
			}
		}
	}
	if err := a.Revoke(ctx, revoked.ID); err != nil {
		t.Errorf("revoked twice: %v", err)
	}
	for _, id := range []string{"nosuchtoken", "../ca", ""} {
		if err := a.Revoke(ctx, id); !errors.Is(err, store.ErrNotFound) {
			t.Errorf("revoke %q: %v", id, err)
		}
	}
}

func TestCoordinatorCertificateCoversItsHosts(t *testing.T) {
	a, _ := authority(t, memory.New())
	c, err := a.IssueCoordinator("c1", []string{"10.1.2.3", "muster.example.org", "", "localhost"})
	if err != nil {
		t.Fatal(err)
	}
	for _, host := range []string{"10.1.2.3", "muster.example.org", "localhost", "127.0.0.1", "::1"} {
		if err := c.Certificate.VerifyHostname(host); err != nil {
			t.Error(err)
		}
	}
	if c.Certificate.VerifyHostname("10.1.2.4") == nil {
		t.Error("the certificate is valid for an unlisted address")
	}
	if p := c.Principal(); p.Kind != identity.KindCoordinator || p.Name != "c1" {
		t.Errorf("identity = %v", p)
	}
	if _, err := a.IssueCoordinator("C 1", nil); !errors.Is(err, ErrRequest) {
		t.Errorf("a bad name: %v", err)
	}
	if u, err := a.IssueUser("admin", identity.RoleAdmin); err != nil || u.Principal().Role != identity.RoleAdmin {
		t.Errorf("user: %v", err)
	}
	for _, role := range []identity.Role{identity.RoleNode, "king", ""} {
		if _, err := a.IssueUser("admin", role); !errors.Is(err, ErrRequest) {
			t.Errorf("role %q: %v", role, err)
		}
	}
}

func TestNoCertificateOutlivesTheCA(t *testing.T) {
	a, c := authority(t, memory.New())
	c.add(caLife - time.Hour)
	u, err := a.IssueUser("ada", identity.RoleViewer)
	if err != nil || u.Certificate.NotAfter.After(a.CA().NotAfter) {
		t.Errorf("the certificate expires at %v, the CA at %v; error %v", u.Certificate.NotAfter, a.CA().NotAfter, err)
	}
}

// The tests of cmd/muster try each method that exists with each kind of caller.
func TestAnUnknownMethodIsDeniedEvenToAnAdmin(t *testing.T) {
	admin := identity.Principal{Kind: identity.KindUser, Name: "a", Role: identity.RoleAdmin}
	for _, method := range []string{
		"", "/muster.v1.PodService/Explode", "/muster.v2.PodService/ListPods", "/grpc.channelz.v1.Channelz/GetServers",
		"/muster.v1.NodeService/CreateNode", "/muster.v1.SecretService/GetPod", "/muster.agent.v1.AgentService/../muster.v1.PodService/ListPods",
	} {
		expect(t, method, Allow(admin, method), ErrDenied)
	}
}

func TestCallsThatChangeSomethingAreAudited(t *testing.T) {
	pod := &musterv1.Pod{Meta: &musterv1.ObjectMeta{Namespace: "prod", Name: "web"}, Spec: &musterv1.PodSpec{}}
	ada := identity.Principal{Kind: identity.KindUser, Name: "ada", Role: identity.RoleEditor}
	for _, row := range []struct {
		caller identity.Principal
		method string
		req    any
		answer error
		want   string // all attributes of the log line
	}{
		{ada, "/muster.v1.PodService/GetPod", &musterv1.GetPodRequest{Name: "web"}, nil, ""},
		{
			ada, "/muster.v1.PodService/DeletePod", &musterv1.DeletePodRequest{Namespace: "prod", Name: "web", AllowSecondCopy: true},
			errors.New("boom"),
			`who="user/ada (editor)" remote=192.0.2.7:5 method=/muster.v1.PodService/DeletePod kind=Pod namespace=prod name=web ` +
				`allow_second_copy=true err=boom`,
		},
		{
			ada, "/muster.v1.PodService/CreatePod", &musterv1.CreatePodRequest{Pod: pod}, nil,
			`who="user/ada (editor)" remote=192.0.2.7:5 method=/muster.v1.PodService/CreatePod kind=Pod namespace=prod name=web`,
		},
		{
			ada, "/muster.v1.NodeService/UpdateNode", &musterv1.UpdateNodeRequest{Node: &musterv1.Node{Meta: &musterv1.ObjectMeta{Name: "n1"}}}, nil,
			`who="user/ada (editor)" remote=192.0.2.7:5 method=/muster.v1.NodeService/UpdateNode kind=Node name=n1`,
		},
		{
			ada, "/muster.v1.ClusterService/CreateToken", &musterv1.CreateTokenRequest{Role: musterv1.Role_ROLE_ADMIN}, nil,
			`who="user/ada (editor)" remote=192.0.2.7:5 method=/muster.v1.ClusterService/CreateToken role=ROLE_ADMIN ` +
				`err="/muster.v1.ClusterService/CreateToken: denied to user/ada (editor)" left_out=0`,
		},
		{
			identity.Principal{}, "/muster.agent.v1.AgentService/Join", &agentv1.JoinRequest{TokenId: "abc", Secret: "hidden", Node: "n2"}, nil,
			`who=anonymous remote=192.0.2.7:5 method=/muster.agent.v1.AgentService/Join node=n2 token_id=abc`,
		},
	} {
		var b strings.Builder
		access, _ := Access(slog.New(slog.NewTextHandler(&b, nil)), noUsers)
		ctx := context.WithValue(t.Context(), principalKey{}, row.caller)
		ctx = peer.NewContext(ctx, &peer.Peer{Addr: &net.TCPAddr{IP: net.IPv4(192, 0, 2, 7), Port: 5}})
		_, err := access(ctx, row.req, &grpc.UnaryServerInfo{FullMethod: row.method}, func(ctx context.Context, _ any) (any, error) {
			if got := Principal(ctx); got != row.caller {
				t.Errorf("%s: the handler sees %v", row.method, got)
			}
			return nil, row.answer
		})
		if row.answer != nil && !errors.Is(err, row.answer) {
			t.Errorf("%s: %v, want %v", row.method, err, row.answer)
		}
		_, got, _ := strings.Cut(strings.TrimSpace(b.String()), "msg=audit ")
		if words(got) != words(row.want) {
			t.Errorf("%s is logged as\n%s\nwant\n%s", row.method, got, row.want)
		}
	}
}

func TestStreamsThatRevealSecretsAreAudited(t *testing.T) {
	ctx := context.WithValue(t.Context(), principalKey{}, identity.Principal{Kind: identity.KindUser, Name: "ada", Role: identity.RoleAdmin})
	for method, want := range map[string]bool{
		"/muster.v1.ClusterService/SaveSnapshot": true, "/muster.v1.SecretService/WatchSecrets": true, "/muster.v1.PodService/WatchPods": false,
	} {
		var log strings.Builder
		_, access := Access(slog.New(slog.NewTextHandler(&log, nil)), noUsers)
		err := access(nil, anonymousStream{ctx: ctx}, &grpc.StreamServerInfo{FullMethod: method},
			func(any, grpc.ServerStream) error { return nil })
		if got := strings.Contains(log.String(), method); err != nil || got != want {
			t.Errorf("%s: audited = %v, error %v; want %v", method, got, err, want)
		}
	}
}

// words returns a log line with its words sorted, so that comparisons ignore the order of
// attributes.
func words(line string) string {
	all := strings.Fields(line)
	slices.Sort(all)
	return strings.Join(all, " ")
}

func TestLogOfDeniedCallsIsRateLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var b strings.Builder
		unary, streams := Access(slog.New(slog.NewTextHandler(&b, nil)), noUsers)
		for range 100 {
			_, _ = unary(t.Context(), &agentv1.JoinRequest{}, &grpc.UnaryServerInfo{FullMethod: "/muster.agent.v1.AgentService/Join"},
				func(context.Context, any) (any, error) {
					return nil, ErrTokenUnknown
				})
			_, _ = unary(t.Context(), &musterv1.GetPodRequest{}, &grpc.UnaryServerInfo{FullMethod: "/muster.v1.PodService/GetPod"}, nil)
			_ = streams(nil, anonymousStream{ctx: t.Context()}, &grpc.StreamServerInfo{FullMethod: "/muster.agent.v1.AgentService/Connect"}, nil)
		}
		time.Sleep(time.Minute)
		synctest.Wait()
		if got := b.String(); strings.Count(got, "\n") != 2 || !strings.Contains(got, "left_out=298") {
			t.Errorf("300 calls are logged as\n%s", got)
		}
	})
}

func TestAuditLogsAnUnknownRoleByItsNumber(t *testing.T) {
	for role, want := range map[musterv1.Role]string{musterv1.Role_ROLE_ADMIN: "role=ROLE_ADMIN", 99: "role=99"} {
		var b strings.Builder
		req := &musterv1.CreateTokenRequest{Role: role}
		Audit(t.Context(), slog.New(slog.NewTextHandler(&b, nil)), musterv1.ClusterService_CreateToken_FullMethodName, req, ErrDenied)
		if !strings.Contains(b.String(), want) {
			t.Errorf("logged %q, want %s", b.String(), want)
		}
	}
}

// anonymousStream is a stream without a client certificate.
type anonymousStream struct {
	grpc.ServerStream
	ctx context.Context
}

func (n anonymousStream) Context() context.Context { return n.ctx }

// load returns an Authority with the CA of a store.
func load(ctx context.Context, s Store, now func() time.Time) (*Authority, error) {
	a, err := New(now)
	if err == nil {
		err = a.Load(ctx, s)
	}
	return a, err
}
