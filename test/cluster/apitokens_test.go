package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/client"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/identity"
)

func TestAPITokensWorkOnEveryCoordinator(t *testing.T) {
	Binary(t)
	onlyInSoak(t)
	g := startLocalGroup(t)
	g.growToThree()
	g.step(t, "a follower accepts a new token at once, and names its user", testNewTokenAtFollower)
	g.step(t, "grpcurl needs only the CA and a token", testGrpcurlWithToken)
	g.step(t, "a watch outlasts the limits of strangers, and ends with its token", testTokenWatchThroughFollower)
	g.step(t, "clients without a certificate leave a leader that hangs", testTokensAtTakeover)
	g.step(t, "a rotation names the users of old tokens before it ends those", testTokensInRotation)
}

func (g *localGroup) apiToken(name, role string, flags ...string) string {
	g.t.Helper()
	return g.token(append([]string{"--api", "--name", name, "--role", role}, flags...)...)
}

// dialWithoutCertificate is like dial, for a client that has only the CA.
func (g *localGroup) dialWithoutCertificate(i int) *grpc.ClientConn {
	g.t.Helper()
	ca, err := g.admin.ParseCA()
	g.noError(err)
	conn := g.dial(i, identity.ClientTLS(nil, ca))
	g.t.Cleanup(func() { conn.Close() })
	return conn
}

// visitors returns a client for the calls of others, as "muster ui" has one. It begins at the given
// coordinator.
func (g *localGroup) visitors(i int) *client.Client {
	g.t.Helper()
	g.useOnly(i)
	own, err := client.FromConfig(filepath.Join(g.dataDir(g.clientAt), "client.yaml"), "muster")
	g.noError(err)
	g.t.Cleanup(func() { own.Close() })
	visitors, err := own.WithoutCertificate()
	g.noError(err)
	g.t.Cleanup(func() { visitors.Close() })
	return visitors
}

// callerOf returns the name under which the cluster knows the caller.
func callerOf(ctx context.Context, conn grpc.ClientConnInterface) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	resp, err := musterv1.NewCredentialServiceClient(conn).GetCaller(ctx, &musterv1.GetCallerRequest{})
	return resp.GetName(), err
}

// openCheckWatch opens a watch that is never resumed. The channel gets the error that ends it.
func (g *localGroup) openCheckWatch(token string, conn grpc.ClientConnInterface) <-chan error {
	g.t.Helper()
	stream, err := musterv1.NewCheckServiceClient(conn).WatchChecks(client.WithToken(g.t.Context(), token), &musterv1.WatchChecksRequest{})
	g.noError(err)
	_, err = stream.Recv()
	g.noError(err)
	ended := make(chan error, 1)
	go func() {
		for err == nil {
			_, err = stream.Recv()
		}
		ended <- err
	}()
	return ended
}

func (g *localGroup) mustEndWith(ended <-chan error, text string) {
	g.t.Helper()
	g.await("the watch ends", func() bool { return len(ended) > 0 })
	if err := <-ended; status.Code(err) != codes.Unauthenticated || !strings.Contains(err.Error(), text) {
		g.t.Errorf("the watch ends with %v, want %q", err, text)
	}
}

func testNewTokenAtFollower(t *testing.T, g *localGroup) {
	leader, follower, _ := g.roles()
	conn := g.dialWithoutCertificate(follower)
	for i := range 100 {
		made, err := musterv1.NewCredentialServiceClient(g.direct[leader]).CreateApiToken(t.Context(),
			&musterv1.CreateApiTokenRequest{Name: "ed", Role: musterv1.Role_ROLE_EDITOR})
		g.noError(err)
		ctx := client.WithToken(t.Context(), made.GetToken())
		_, err = musterv1.NewConfigMapServiceClient(conn).UpdateConfigMap(ctx, configMapWith(fmt.Sprint("by-ed-", i), "", 0))
		g.noError(err)
	}
	g.mustHaveAudited(leader, "user/ed (editor)", "api_token=", "name=by-ed-0", "via=")
	g.Muster("user", "revoke", "ed")
	g.apiToken("ed", "viewer")
	if got := stableWords(g.Muster("user", "list")); got != "NAME ROLE EXPIRES IN TOKENS ed viewer # #" {
		t.Errorf("the users are %q", got)
	}
}

func testGrpcurlWithToken(t *testing.T, g *localGroup) {
	if _, err := exec.LookPath("grpcurl"); err != nil {
		t.Skip("grpcurl is not installed")
	}
	_, follower, _ := g.roles()
	out, err := exec.CommandContext(t.Context(), "grpcurl", "-cacert", g.file(follower, "ca.pem"),
		"-H", "authorization: Bearer "+g.apiToken("ada", "responder"), g.address(follower), "muster.v1.CredentialService/GetCaller",
	).CombinedOutput()
	if err != nil || !strings.Contains(string(out), "ROLE_RESPONDER") {
		t.Errorf("got %s, %v", out, err)
	}
}

func testTokenWatchThroughFollower(t *testing.T, g *localGroup) {
	_, follower, _ := g.roles()
	expiring, revoked := g.apiToken("short", "viewer", "--ttl", "70s"), g.apiToken("long", "viewer")
	start := time.Now()
	visitors := g.visitors(follower)
	if _, err := callerOf(t.Context(), visitors); !errors.Is(err, client.ErrNoCredentials) {
		t.Errorf("a visitor without a token: %v", err)
	}
	flooding, stop := context.WithCancel(t.Context())
	var flood sync.WaitGroup
	defer flood.Wait()
	defer stop()
	for range 8 {
		flood.Go(func() {
			for flooding.Err() == nil {
				_, _ = callerOf(client.WithToken(flooding, identity.NewAPIToken()), visitors)
				time.Sleep(50 * time.Millisecond)
			}
		})
	}
	short, long := g.openCheckWatch(expiring, g.dialWithoutCertificate(follower)), g.openCheckWatch(revoked, visitors)
	time.Sleep(time.Until(start.Add(65 * time.Second)))
	if len(short)+len(long) > 0 {
		t.Fatal("a watch has ended early")
	}
	g.mustEndWith(short, "expired")
	g.Muster("user", "revoke", "long")
	g.mustEndWith(long, "revoked")
}

func testTokensAtTakeover(t *testing.T, g *localGroup) {
	leader, follower, other := g.roles()
	token := g.apiToken("bob", "viewer")
	program, err := client.New(client.Config{Server: g.address(leader), CA: []byte(g.admin.CA), Token: token})
	g.noError(err)
	defer program.Close()
	visitors := g.visitors(leader)
	bothWork := func() bool {
		first, _ := callerOf(t.Context(), program)
		second, _ := callerOf(client.WithToken(t.Context(), token), visitors)
		return first == "bob" && second == "bob"
	}
	g.await("both clients work", bothWork)
	time.Sleep(time.Second) // they learn the other addresses
	pid := g.Process(coordinatorName(leader)).Pid()
	g.signal(syscall.SIGSTOP, pid)
	defer g.signal(syscall.SIGCONT, pid)
	g.awaitLeader(follower, other)
	start := time.Now()
	g.await("both clients work again", bothWork)
	// Keepalives alone would need 25 s.
	if took := time.Since(start); took > 15*time.Second {
		t.Errorf("the clients have needed %v", took)
	}
	ended := g.openCheckWatch(token, visitors)
	g.useOnly(follower)
	g.Muster("user", "revoke", "bob")
	g.mustEndWith(ended, "revoked")
}

func testTokensInRotation(t *testing.T, g *localGroup) {
	g.roles()
	old, visitors := g.apiToken("old", "viewer"), g.visitors(0)
	g.Muster("rotate", "start")
	fresh := g.apiToken("new", "viewer")
	if got := stableWords(g.Muster("user", "list")); !strings.Contains(got, "new viewer # # old viewer (old CA) #") {
		t.Errorf("the users are %q", got)
	}
	finish := []string{"rotate", "finish", "--config", g.file(0, "client.yaml")}
	if _, err := g.Try(finish...); err == nil || !strings.Contains(err.Error(), `old: run "muster token create --api"`) {
		t.Errorf("finish with an old token: %v", err)
	}
	g.Muster(append(finish, "--force")...)
	config, err := os.ReadFile(g.file(0, "client.yaml"))
	g.noError(err)
	g.noError(os.WriteFile(filepath.Join(g.dataDir(g.clientAt), "client.yaml"), config, 0o600))
	g.await("the visitors' client has the new CA", func() bool {
		name, _ := callerOf(client.WithToken(t.Context(), fresh), visitors)
		return name == "new"
	})
	if _, err := callerOf(client.WithToken(t.Context(), old), visitors); !errors.Is(err, client.ErrTokenRevoked) {
		t.Errorf("a token of the old CA: %v", err)
	}
	if _, err := callerOf(t.Context(), visitors); !errors.Is(err, client.ErrNoCredentials) {
		t.Errorf("a visitor without a token: %v", err)
	}
}
