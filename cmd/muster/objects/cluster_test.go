package objects

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"log/slog"
	"math/big"
	"net"
	"net/url"
	"slices"
	"sync"
	"testing"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/coordinator/api"
	"github.com/musterhq/muster/coordinator/checks"
	"github.com/musterhq/muster/coordinator/checks/series"
	"github.com/musterhq/muster/coordinator/clock"
	"github.com/musterhq/muster/coordinator/network/endpoints"
	"github.com/musterhq/muster/coordinator/podresults/probes"
	"github.com/musterhq/muster/coordinator/podresults/usage"
	"github.com/musterhq/muster/coordinator/problems"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/coordinator/store/memory"
	"github.com/musterhq/muster/coordinator/troubles"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/membership"
	"github.com/musterhq/muster/internal/model/spec"
)

// cluster is the real API of a coordinator, on a store in memory. It runs no leader and no agents.
// stubs_test.go stands in for them, and objects_test.go writes the records that they would write.
type cluster struct {
	t     testing.TB
	store *memory.Store
	cache *store.Cache
	// target has the address and the credentials for a client.
	target clientconfig.Context
	// viewer is like target, with the role viewer. The API does not enforce that role.
	viewer clientconfig.Context
	// wg has all goroutines of the cluster.
	wg sync.WaitGroup

	mu sync.Mutex
	// calls has the requests that the API has received.
	calls []proto.Message
	// onCall has the functions that were passed to intercept, oldest first.
	onCall []func(proto.Message) (proto.Message, error)
	// onStream, if set, handles each streaming call. serve passes the call on to the API.
	onStream func(method string, stream grpc.ServerStream, serve func(grpc.ServerStream) error) error
	// deleteAfter is the time that a deleted or evicted pod needs to stop. A negative value means
	// that it never stops.
	deleteAfter time.Duration
	// frozen is the reason why failover is frozen, or "".
	frozen       string
	warnings     []string
	coordinators *musterv1.ListCoordinatorsResponse
	// results are the attempts that each agent has in its history.
	results []*musterv1.ProbeAttempt
}

// newCluster starts a cluster without objects.
func newCluster(t testing.TB) *cluster {
	return clusterWithAlerter(t, fixedAlerter{receivers: working("webhook", "default")})
}

func clusterWithAlerter(t testing.TB, alerter fixedAlerter) *cluster {
	t.Helper()
	log := slog.New(slog.DiscardHandler)
	c := &cluster{t: t, store: memory.New(), deleteAfter: 20 * time.Millisecond}
	c.cache = store.NewCache(c.store, log)
	ctx, cancel := context.WithCancel(context.Background())
	c.wg.Go(func() { _ = c.cache.Run(ctx) })
	<-c.cache.Ready()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var serverTLS *tls.Config
	serverTLS, c.target, c.viewer = newCredentials(t, l.Addr().String())
	server := grpc.NewServer(grpc.Creds(credentials.NewTLS(serverTLS)), grpc.WaitForHandlers(true),
		grpc.ChainUnaryInterceptor(c.interceptCall, api.UnaryErrors(log)), grpc.ChainStreamInterceptor(c.interceptStream, api.StreamErrors(log)))
	checked := checks.New(checks.Deps{
		Store: c.store, Cache: c.cache, Log: log, Changed: func(map[spec.ObjectName]bool) {}, History: series.Defaults,
		Caller: func(ctx context.Context) (identity.Principal, error) {
			return identity.Principal{Name: outpostOf(ctx), Role: identity.RoleOutpost}, nil
		},
		Register: func(ctx context.Context, node string, info *spec.NodeInfo) error {
			revision, err := c.store.Commit(ctx, store.Swap(store.Key{Family: store.NodeInfo, Name: node}, 0, info))
			return errors.Join(err, c.cache.Wait(ctx, revision))
		},
	})
	agentv1.RegisterVoterServiceServer(server, checked)
	c.wg.Go(func() { _ = checked.Run(ctx) })
	table := endpoints.New(c.cache)
	table.Serving = checked.Serving
	c.wg.Go(func() { _ = table.Run(ctx) })
	past := troubles.New(troubles.Deps{Store: memory.New(), Cache: c.cache, Clock: clock.New(clock.Runtime(), 0), Log: log})
	c.wg.Go(func() { _ = past.Run(ctx) })
	api.New(api.Config{Version: "1.2.3", ClusterID: "c1", LeaseTTL: 5 * time.Second}, api.Deps{
		Store: c.store, Cache: c.cache, Fleet: fleet.NewSharedIndex(c.cache), Probes: probes.New(), Usage: usage.New(),
		Sessions: agentStub{c}, Leader: leaderStub{c}, Tokens: tokenStub{}, Checks: checked, Alerter: alerter, Endpoints: table,
		ResumeRestarts: func(uid string) bool { return uid == "uid-site" },
		MemberState:    func(string) membership.State { return "" },
		Members:        func() []membership.Member { return nil },
		Problems: func(context.Context) []problems.Problem {
			return problems.FromTexts(problems.ClockOffset, problems.Info, get(c, &c.warnings)...)
		},
		Coordinators: func() *musterv1.ListCoordinatorsResponse { return get(c, &c.coordinators) },
		Log:          log, Now: time.Now, Troubles: past,
	}).Register(server)
	musterv1.RegisterCoordinatorServiceServer(server, coordinatorServer{})
	musterv1.RegisterCredentialServiceServer(server, musterv1.UnimplementedCredentialServiceServer{})
	c.wg.Go(func() { _ = server.Serve(l) })
	t.Cleanup(func() {
		cancel()
		server.Stop()
		c.wg.Wait()
		_ = c.store.Close()
	})
	return c
}

// get reads a field that c.mu guards.
func get[T any](c *cluster, field *T) T {
	c.mu.Lock()
	defer c.mu.Unlock()
	return *field
}

// set writes a field that c.mu guards.
func set[T any](c *cluster, field *T, value T) {
	c.mu.Lock()
	defer c.mu.Unlock()
	*field = value
}

// intercept lets f see each unary request of the type R before the API does. If f returns a
// response or an error, the client gets that.
// Otherwise the call goes on. A later function is asked before an earlier one. f runs with c.mu
// held.
func intercept[R proto.Message](c *cluster, f func(R) (proto.Message, error)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.onCall = append(c.onCall, func(m proto.Message) (proto.Message, error) {
		if r, ok := m.(R); ok {
			return f(r)
		}
		return nil, nil
	})
}

// fail makes each unary call with a request of the type R fail. With the type proto.Message, all
// unary calls fail.
func fail[R proto.Message](c *cluster, err error) {
	intercept(c, func(R) (proto.Message, error) { return nil, err })
}

// respond gives each unary request of the type R a fixed response.
func respond[R proto.Message](c *cluster, response proto.Message) {
	intercept(c, func(R) (proto.Message, error) { return response, nil })
}

// called returns the requests of type T that c has received.
func called[T proto.Message](c *cluster) (found []T) {
	for _, m := range get(c, &c.calls) {
		if r, ok := m.(T); ok {
			found = append(found, r)
		}
	}
	return found
}

// receive records a request, and returns the first result of a function that was passed to
// intercept.
func (c *cluster) receive(req proto.Message) (proto.Message, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.calls = append(c.calls, proto.Clone(req))
	for _, handle := range slices.Backward(c.onCall) {
		if resp, err := handle(req); resp != nil || err != nil {
			return resp, err
		}
	}
	return nil, nil
}

func (c *cluster) interceptCall(ctx context.Context, req any, _ *grpc.UnaryServerInfo, serve grpc.UnaryHandler) (any, error) {
	if resp, err := c.receive(req.(proto.Message)); resp != nil || err != nil {
		return resp, err
	}
	if list, ok := req.(*musterv1.ListPodsRequest); ok {
		list.PageSize = 2 // With small pages, every test also covers paging.
	}
	resp, err := serve(ctx, req)
	if err == nil {
		c.finishDeletion(req, resp)
	}
	return resp, err
}

func (c *cluster) interceptStream(server any, stream grpc.ServerStream, info *grpc.StreamServerInfo, serve grpc.StreamHandler) error {
	if onStream := get(c, &c.onStream); onStream != nil {
		return onStream(info.FullMethod, stream, func(s grpc.ServerStream) error { return serve(server, s) })
	}
	return serve(server, stream)
}

// interceptStreams lets f handle the streaming calls of one method. serve passes a call on to the
// API.
func (c *cluster) interceptStreams(method string, f func(stream grpc.ServerStream, serve func(grpc.ServerStream) error) error) {
	set(c, &c.onStream, func(name string, stream grpc.ServerStream, serve func(grpc.ServerStream) error) error {
		if name != method {
			return serve(stream)
		}
		return f(stream, serve)
	})
}

func withReason(code codes.Code, msg, reason string, more ...*errdetails.BadRequest_FieldViolation) error {
	s, err := status.New(code, msg).WithDetails(&errdetails.ErrorInfo{Reason: reason, Domain: "muster.dev"})
	if err == nil && len(more) > 0 {
		s, err = s.WithDetails(&errdetails.BadRequest{FieldViolations: more})
	}
	if err != nil {
		panic(err)
	}
	return s.Err()
}

func notFound(what string) error { return withReason(codes.NotFound, what+" not found", "NOT_FOUND") }

// newCredentials creates a CA. It returns the settings for a server at the address, and the
// contexts for its clients.
func newCredentials(t testing.TB, address string) (server *tls.Config, target, viewer clientconfig.Context) {
	ca, caKey := certificate(t, identity.Principal{}, nil, nil)
	cert, key := certificate(t, identity.Principal{Kind: identity.KindCoordinator, Name: "test"}, ca, caKey)
	pool := x509.NewCertPool()
	pool.AddCert(ca)
	block := func(kind string, der []byte) string {
		return string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}))
	}
	server = &tls.Config{
		Certificates: []tls.Certificate{{Certificate: [][]byte{cert.Raw}, PrivateKey: key}},
		ClientCAs:    pool, ClientAuth: tls.RequireAndVerifyClientCert, MinVersion: tls.VersionTLS13,
		// Each command makes a handshake, and the default hybrid key exchange needs more CPU time.
		CurvePreferences: []tls.CurveID{tls.X25519},
		// No command resumes a session.
		SessionTicketsDisabled: true,
	}
	contextOf := func(cert *x509.Certificate, key *ecdsa.PrivateKey) clientconfig.Context {
		return clientconfig.Context{
			Name: "test", Server: address, CA: block("CERTIFICATE", ca.Raw), Certificate: block("CERTIFICATE", cert.Raw),
			Key: block("PRIVATE KEY", must(x509.MarshalPKCS8PrivateKey(key))),
		}
	}
	user := identity.Principal{Kind: identity.KindUser, Name: "test", Role: identity.RoleViewer}
	return server, contextOf(cert, key), contextOf(certificate(t, user, ca, caKey))
}

func certificate(
	t testing.TB, owner identity.Principal, parent *x509.Certificate, parentKey *ecdsa.PrivateKey,
) (*x509.Certificate, *ecdsa.PrivateKey) {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(time.Now().UnixNano()), Subject: pkix.Name{CommonName: "test"},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
		IsCA: parent == nil, BasicConstraintsValid: true, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
		KeyUsage:    x509.KeyUsageDigitalSignature | x509.KeyUsageCertSign,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	if parent == nil {
		parent, parentKey = template, key
	} else {
		template.URIs = []*url.URL{owner.URI()}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, parent, &key.PublicKey, parentKey)
	if err != nil {
		t.Fatal(err)
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		t.Fatal(err)
	}
	return cert, key
}
