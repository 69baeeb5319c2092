package coordinator

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	stdlog "log"
	"log/slog"
	"net"
	"net/http"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/reflection"
	"google.golang.org/grpc/tap"

	"github.com/musterhq/muster/coordinator/agentapi"
	"github.com/musterhq/muster/coordinator/api"
	"github.com/musterhq/muster/coordinator/trust"
)

const (
	// stopTimeout is how long running calls may take to finish during shutdown.
	stopTimeout = time.Second
	// flowControlWindow is the HTTP/2 receive window in bytes, both per stream and per connection.
	flowControlWindow = 1 << 20
	// maxUserMessage limits a user's request, in bytes.
	maxUserMessage = 4 << 20
	// maxUserStreams limits the concurrent calls on a user's connection. Each watch and each
	// port-forward connection uses one stream.
	maxUserStreams = 1000
	// maxUnauthIdle is how long a connection without a valid certificate stays open without a call
	// that passes trust.Screen.
	maxUnauthIdle = 10 * time.Second
	// keepaliveTime is how long a connection may be silent before the server sends a ping, and
	// keepaliveTimeout limits the response.
	keepaliveTime, keepaliveTimeout = 15 * time.Second, 10 * time.Second
)

// server serves the API and the agent sessions. Separate gRPC servers with tight limits handle
// outposts, clients without a certificate, and revoked certificates. The limits are needed because
// gRPC reads a whole message into memory before a handler can refuse it.
type server struct {
	handshakes                                        *agentapi.Handshakes
	authenticated, outposts, unauthenticated, revoked *grpc.Server
}

// newServer builds the gRPC servers. The callback registers the services on each server.
func newServer(
	cfg *tls.Config, leaseTTL time.Duration, users *trust.Users, log *slog.Logger, register func(reflection.GRPCServer),
) *server {
	// Limit how long a connection waits for its TLS handshake. An agent must be able to reconnect
	// well before its lease expires, and before its connection attempt times out.
	s := &server{handshakes: agentapi.NewHandshakes(cfg, min(leaseTTL/5, agentapi.ConnectionTimeout), users.CheckRevoked)}
	build := func(options ...grpc.ServerOption) (server *grpc.Server) {
		// Each gRPC server gets its own rate limit for logging. A flood of calls to one server then
		// can't suppress the log of another.
		unary, streams := trust.Access(log, users)
		screen := trust.Screen(log, users)
		defaults := []grpc.ServerOption{
			grpc.Creds(s.handshakes.Diverted()),
			grpc.InTapHandle(func(ctx context.Context, call *tap.Info) (context.Context, error) {
				caller, err := screen(ctx, call.FullMethodName)
				// Count the call against the rate limit of an outpost, but only on the gRPC server
				// for outposts. A client with a revoked certificate reaches another gRPC server.
				// Its calls must not use up the rate limit of a new outpost with the same name.
				if server == s.outposts {
					s.handshakes.ChargeCall(caller)
				}
				if err == nil && server == s.unauthenticated {
					ctx, err = s.handshakes.AdmitGuestCall(ctx, caller)
				}
				if err != nil {
					return ctx, api.Status(err).Err()
				}
				return ctx, nil
			}),
			// The interceptor that converts errors comes first, so that it also converts errors
			// from the permission check.
			grpc.ChainUnaryInterceptor(api.UnaryErrors(log), unary),
			grpc.ChainStreamInterceptor(api.StreamErrors(log), streams),
			// There are thousands of mostly idle connections. gRPC would keep a read buffer for
			// each, although TLS already has one.
			// Write buffers are shared.
			grpc.ReadBufferSize(0), grpc.WriteBufferSize(8 << 10),
			grpc.ConnectionTimeout(agentapi.ConnectionTimeout),
			grpc.KeepaliveParams(keepalive.ServerParameters{Time: keepaliveTime, Timeout: keepaliveTimeout}),
			grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: 5 * time.Second, PermitWithoutStream: true}),
		}
		server = grpc.NewServer(append(defaults, options...)...)
		return server
	}
	s.authenticated = build(
		grpc.Creds(s.handshakes),
		grpc.MaxRecvMsgSize(maxUserMessage), grpc.MaxHeaderListSize(64<<10), grpc.MaxConcurrentStreams(maxUserStreams),
		// Use static flow control windows. With dynamic windows, gRPC sends a ping for each
		// received message, which more than doubles the cost of a lease renewal. The static windows
		// are large enough for any agent response, and they limit the amount of unread data.
		grpc.StaticStreamWindowSize(flowControlWindow), grpc.StaticConnWindowSize(flowControlWindow),
	)
	// An outpost needs few streams. One stream carries its
	// results, and another waits for a change of the leader.
	s.outposts = build(
		grpc.MaxRecvMsgSize(1<<20), grpc.MaxHeaderListSize(8<<10), grpc.MaxConcurrentStreams(4),
		grpc.StaticStreamWindowSize(256<<10), grpc.StaticConnWindowSize(flowControlWindow),
		grpc.RPCDecompressor(refuseGzip{}), //nolint:staticcheck // its replacement applies to the whole process
	)
	// A client without a certificate may have an API token. So this server has the limits of users,
	// and agentapi.Handshakes applies those of strangers until it has seen a valid token.
	s.unauthenticated = build(
		grpc.MaxRecvMsgSize(maxUserMessage), grpc.MaxHeaderListSize(8<<10), grpc.MaxConcurrentStreams(maxUserStreams),
		grpc.StaticStreamWindowSize(64<<10), grpc.StaticConnWindowSize(64<<10),
		grpc.RPCDecompressor(refuseGzip{}), //nolint:staticcheck // its replacement applies to the whole process
		grpc.KeepaliveParams(keepalive.ServerParameters{MaxConnectionIdle: maxUnauthIdle, Time: keepaliveTime, Timeout: keepaliveTimeout}),
	)
	// A client with a revoked certificate can only learn that, and ask for the leader.
	s.revoked = build(
		grpc.MaxRecvMsgSize(agentapi.MaxAnonymousMessage), grpc.MaxHeaderListSize(8<<10), grpc.MaxConcurrentStreams(agentapi.MaxAnonymousCalls),
		grpc.StaticStreamWindowSize(64<<10), grpc.StaticConnWindowSize(64<<10),
		// Close connections gracefully before they reach the age at which agentapi.Handshakes
		// closes them by force.
		grpc.KeepaliveParams(keepalive.ServerParameters{MaxConnectionIdle: maxUnauthIdle, MaxConnectionAge: 40 * time.Second}),
	)
	for _, one := range []reflection.GRPCServer{s.authenticated, s.outposts, agentapi.GuestServer{GRPCServer: s.unauthenticated}, s.revoked} {
		register(one)
	}
	return s
}

// refuseGzip rejects compressed messages. The OTLP exporter registers a gzip decompressor for the
// whole process. With that decompressor, a stranger or an outpost could send 1 KiB that expands to
// 1 MiB, and so get around its limits.
type refuseGzip struct{}

func (refuseGzip) Type() string                 { return "gzip" }
func (refuseGzip) Do(io.Reader) ([]byte, error) { return nil, errors.ErrUnsupported }

// serve accepts connections on the API's port.
func (r *run) serve() error {
	s := newServer(r.serverTLS(), r.cfg.LeaseTTL, r.users, r.log, func(s reflection.GRPCServer) {
		r.router.Register(s)
		healthv1.RegisterHealthServer(s, health.NewServer())
		reflection.Register(s)
	})
	s.handshakes.Gate = r.gate
	members := http.NotFoundHandler()
	if raft := r.db.Member(); raft != nil {
		members = raft.Handler()
	}
	r.spawn(func(ctx context.Context) error { return s.serve(ctx, r.apiListener, members) })
	return nil
}

// serve runs the gRPC servers, and the given handler for the other members of the embedded etcd,
// until ctx is canceled.
func (s *server) serve(ctx context.Context, l net.Listener, members http.Handler) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error {
		// etcd's handlers panic to abort a request. That is no error, so discard the server's log.
		raft := &http.Server{Handler: members, ReadHeaderTimeout: agentapi.ConnectionTimeout, ErrorLog: stdlog.New(io.Discard, "", 0)}
		defer context.AfterFunc(ctx, func() { raft.Close() })()
		_ = raft.Serve(s.handshakes.Raft()) // it fails only because of Close
		return nil
	})
	listeners := map[*grpc.Server]net.Listener{
		s.authenticated: l, s.outposts: s.handshakes.Outposts(), s.unauthenticated: s.handshakes.Unauthenticated(),
		s.revoked: s.handshakes.Revoked(),
	}
	for server, from := range listeners {
		g.Go(func() error {
			defer context.AfterFunc(ctx, func() { s.stop(server) })()
			// ErrServerStopped is no failure. Serve returns it if the coordinator is stopped before
			// Serve begins.
			if err := server.Serve(from); !errors.Is(err, grpc.ErrServerStopped) {
				return err
			}
			return nil
		})
	}
	s.handshakes.Sweep(ctx)
	return g.Wait()
}

// stop shuts a gRPC server down gracefully, and aborts the remaining calls after stopTimeout.
func (s *server) stop(one *grpc.Server) {
	hard := time.AfterFunc(stopTimeout, func() {
		s.handshakes.Stop()
		one.Stop()
	})
	defer hard.Stop()
	one.GracefulStop()
}
