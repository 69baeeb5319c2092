package coordinator

import (
	"context"
	"log/slog"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/reflection"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"

	"github.com/musterhq/muster/coordinator/agentapi"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/memory"
	"github.com/musterhq/muster/coordinator/trust"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/reason"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// tokenWorld is a server with stubs of some methods, on a network in memory. It runs on the clock
// of package synctest.
type tokenWorld struct {
	musterv1.UnimplementedCheckServiceServer
	musterv1.UnimplementedClusterServiceServer
	t         *testing.T
	authority *trust.Authority
	listener  *bufconn.Listener
	// dials counts the connections of clients, and received the bytes that they have sent.
	dials, received atomic.Int64
}

func (*tokenWorld) CreateCheck(context.Context, *musterv1.CreateCheckRequest) (*musterv1.CreateCheckResponse, error) {
	return &musterv1.CreateCheckResponse{}, nil
}

// WatchChecks sends a response each minute.
func (*tokenWorld) WatchChecks(_ *musterv1.WatchChecksRequest, s musterv1.CheckService_WatchChecksServer) error {
	for {
		if err := s.Send(&musterv1.WatchChecksResponse{}); err != nil {
			return err
		}
		select {
		case <-time.After(time.Minute):
		case <-s.Context().Done():
			return nil
		}
	}
}

// Login never responds to the token ID "slow".
func (*tokenWorld) Login(ctx context.Context, req *musterv1.LoginRequest) (*musterv1.LoginResponse, error) {
	if req.GetTokenId() == "slow" {
		<-ctx.Done()
	}
	return &musterv1.LoginResponse{}, nil
}

func inTokenWorld(t *testing.T, test func(t *testing.T, w *tokenWorld)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		log := slog.New(slog.DiscardHandler)
		kept := memory.New()
		w := &tokenWorld{t: t, authority: must(trust.New(nil)), listener: bufconn.Listen(32 << 10)}
		if err := w.authority.Load(t.Context(), kept); err != nil {
			t.Fatal(err)
		}
		holder := &identity.Holder{}
		holder.Set(must(w.authority.IssueCoordinator("coordinator", nil)).TLS())
		cache := store.NewCache(kept, log)
		users := trust.NewUsers(cache.View)
		s := newServer(identity.ServerTLS(holder, w.authority.CA()), 10*time.Second, users, log, func(s reflection.GRPCServer) {
			musterv1.RegisterCheckServiceServer(s, w)
			musterv1.RegisterClusterServiceServer(s, w)
		})
		var running sync.WaitGroup
		running.Go(func() { _ = cache.Run(t.Context()) })
		running.Go(func() { _ = users.Run(t.Context(), cache, make(chan struct{}, 1)) })
		running.Go(func() { _ = s.serve(t.Context(), w.listener, nil) })
		t.Cleanup(running.Wait)
		<-cache.Ready()
		test(t, w)
	})
}

// countedConn adds the bytes that it writes to a counter.
type countedConn struct {
	net.Conn
	written *atomic.Int64
}

func (c countedConn) Write(p []byte) (int, error) {
	n, err := c.Conn.Write(p)
	c.written.Add(int64(n))
	return n, err
}

// dial returns a client without a certificate.
func (w *tokenWorld) dial() *grpc.ClientConn {
	conn := must(grpc.NewClient("passthrough:///coordinator",
		grpc.WithTransportCredentials(credentials.NewTLS(identity.ClientTLS(nil, w.authority.CA()))),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			w.dials.Add(1)
			conn, err := w.listener.DialContext(ctx)
			return countedConn{conn, &w.received}, err
		})))
	w.t.Cleanup(func() { conn.Close() })
	return conn
}

func (w *tokenWorld) bearing(token string) context.Context {
	return metadata.AppendToOutgoingContext(w.t.Context(), "authorization", "Bearer "+token)
}

// user returns a context whose calls carry a new token of an editor.
func (w *tokenWorld) user(name string, ttl time.Duration) context.Context {
	text, _, _, err := w.authority.CreateAPIToken(w.t.Context(), name, identity.RoleEditor, ttl)
	if err != nil {
		w.t.Fatal(err)
	}
	synctest.Wait()
	return w.bearing(text)
}

func createCheck(ctx context.Context, conn *grpc.ClientConn, size int) error {
	check := &musterv1.Check{Meta: &musterv1.ObjectMeta{Name: strings.Repeat("x", size)}}
	_, err := musterv1.NewCheckServiceClient(conn).CreateCheck(ctx, &musterv1.CreateCheckRequest{Check: check})
	return err
}

func login(ctx context.Context, conn *grpc.ClientConn, id string, size int) error {
	_, err := musterv1.NewClusterServiceClient(conn).Login(ctx, &musterv1.LoginRequest{TokenId: id, Csr: make([]byte, size)})
	return err
}

// watch opens a watch. The channel gets the error that ends it.
func watch(ctx context.Context, conn *grpc.ClientConn) <-chan error {
	ended := make(chan error, 1)
	go func() {
		stream, err := musterv1.NewCheckServiceClient(conn).WatchChecks(ctx, &musterv1.WatchChecksRequest{})
		for err == nil {
			_, err = stream.Recv()
		}
		ended <- err
	}()
	synctest.Wait()
	return ended
}

func TestAValidTokenGivesTheLimitsOfAUserAmongWrongOnes(t *testing.T) {
	inTokenWorld(t, func(t *testing.T, w *tokenWorld) {
		conn := w.dial()
		flood := func() {
			for range 50 {
				for _, ctx := range []context.Context{t.Context(), w.bearing("wrong"), w.bearing(identity.NewAPIToken())} {
					if err := createCheck(ctx, conn, 1); status.Code(err) != codes.Unauthenticated {
						t.Fatalf("a call without a valid token: %v", err)
					}
				}
			}
		}
		flood()
		ada := w.user("ada", 0)
		if err := createCheck(ada, conn, 1<<20); err != nil {
			t.Errorf("a large request: %v", err)
		}
		var watches []<-chan error
		for range 100 {
			watches = append(watches, watch(ada, conn))
		}
		flood()
		time.Sleep(3 * time.Minute)
		for _, ended := range watches {
			if len(ended) > 0 {
				t.Fatalf("a watch has ended: %v", <-ended)
			}
		}
		if err := createCheck(ada, conn, 1); err != nil || w.dials.Load() != 1 {
			t.Errorf("a later call: %v, after %d connections", err, w.dials.Load())
		}
	})
}

func TestAStrangerCannotMakeTheServerReadALargeRequest(t *testing.T) {
	inTokenWorld(t, func(t *testing.T, w *tokenWorld) {
		for name, row := range map[string]struct {
			call func(*grpc.ClientConn) error
			want codes.Code
		}{
			"a small login":   {func(c *grpc.ClientConn) error { return login(t.Context(), c, "", 15<<10) }, codes.OK},
			"a larger login":  {func(c *grpc.ClientConn) error { return login(t.Context(), c, "", 16<<10) }, codes.ResourceExhausted},
			"a huge login":    {func(c *grpc.ClientConn) error { return login(t.Context(), c, "", 3<<20) }, codes.ResourceExhausted},
			"no token":        {func(c *grpc.ClientConn) error { return createCheck(t.Context(), c, 3<<20) }, codes.Unauthenticated},
			"a token's guess": {func(c *grpc.ClientConn) error { return createCheck(w.bearing("x"), c, 3<<20) }, codes.Unauthenticated},
		} {
			w.received.Store(0)
			if err := row.call(w.dial()); status.Code(err) != row.want {
				t.Errorf("%s: got %v, want %v", name, err, row.want)
			}
			synctest.Wait()
			if got := w.received.Load(); got > 512<<10 {
				t.Errorf("%s: the server has read %d KiB", name, got>>10)
			}
		}
	})
}

func TestAStrangerHasFewCallsForAShortTimeAndCannotStarveAToken(t *testing.T) {
	inTokenWorld(t, func(t *testing.T, w *tokenWorld) {
		busy := func() (*grpc.ClientConn, chan error) {
			conn := w.dial()
			ended := make(chan error, agentapi.MaxAnonymousCalls)
			for range agentapi.MaxAnonymousCalls {
				go func() { ended <- login(t.Context(), conn, "slow", 1) }()
			}
			synctest.Wait()
			if err := login(t.Context(), conn, "", 1); status.Code(err) != codes.ResourceExhausted {
				t.Errorf("one more anonymous call: %v", err)
			}
			return conn, ended
		}
		shared, _ := busy()
		if err := createCheck(w.user("ada", 0), shared, 1<<20); err != nil {
			t.Errorf("a call with a token: %v", err)
		}
		_, ended := busy()
		time.Sleep(61 * time.Second)
		if len(ended) != agentapi.MaxAnonymousCalls {
			t.Errorf("%d calls of a stranger have ended after a minute", len(ended))
		}
	})
}

func TestAConnectionEndsWithItsLastToken(t *testing.T) {
	inTokenWorld(t, func(t *testing.T, w *tokenWorld) {
		conn := w.dial()
		ada, bob := watch(w.user("ada", 2*time.Minute), conn), watch(w.user("bob", 0), conn)
		// This call keeps the connection from becoming idle.
		go func() { _ = login(t.Context(), conn, "slow", 1) }()
		time.Sleep(2*time.Minute + time.Second)
		if len(ada) == 0 || reason.Of(<-ada) != "TOKEN_EXPIRED" {
			t.Error("a watch has not ended with the expiry of its token")
		}
		time.Sleep(time.Minute)
		if len(bob) > 0 {
			t.Fatalf("the watch of another user has ended: %v", <-bob)
		}
		must(w.authority.RevokeUser(t.Context(), "bob"))
		synctest.Wait()
		if len(bob) == 0 || reason.Of(<-bob) != "TOKEN_REVOKED" {
			t.Error("a watch has not ended with the revocation of its token")
		}
		time.Sleep(10 * time.Second)
		if conn.GetState() == connectivity.Ready {
			t.Error("the connection is still open")
		}
	})
}

func TestRevokingATokenEndsOnlyItsOwnWatchEachTime(t *testing.T) {
	inTokenWorld(t, func(t *testing.T, w *tokenWorld) {
		for round := range 2 {
			conn := w.dial()
			text, token, _, err := w.authority.CreateAPIToken(t.Context(), "ada", identity.RoleViewer, 0)
			if err != nil {
				t.Fatal(err)
			}
			expiring := watch(w.user("ada", time.Minute), conn)
			revoked := watch(w.bearing(text), conn)
			time.Sleep(time.Second)
			if err := w.authority.Revoke(t.Context(), token.Principal().Token); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Second)
			if len(revoked) == 0 || reason.Of(<-revoked) != "TOKEN_REVOKED" || len(expiring) > 0 {
				t.Fatalf("round %d: want the end of only the revoked token's watch", round)
			}
			time.Sleep(time.Minute)
			if len(expiring) == 0 || reason.Of(<-expiring) != "TOKEN_EXPIRED" {
				t.Fatalf("round %d: the other watch has not ended with its own token", round)
			}
		}
	})
}

func TestAUserHasALimitedNumberOfConnections(t *testing.T) {
	testenv.Slow(t, "makes 260 TLS handshakes")
	inTokenWorld(t, func(t *testing.T, w *tokenWorld) {
		ada := w.user("ada", 0)
		first := w.dial()
		err := createCheck(ada, first, 1)
		for err == nil && w.dials.Load() < 300 {
			err = createCheck(ada, w.dial(), 1)
		}
		if reason.Of(err) != "TOO_MANY_REQUESTS" || w.dials.Load() != 257 {
			t.Errorf("connection %d: %v", w.dials.Load(), err)
		}
		if err := createCheck(w.user("bob", 0), w.dial(), 1); err != nil {
			t.Errorf("another user: %v", err)
		}
		first.Close()
		synctest.Wait()
		if err := createCheck(ada, w.dial(), 1); err != nil {
			t.Errorf("after a connection was closed: %v", err)
		}
	})
}
