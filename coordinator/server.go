package coordinator

import (
	"context"
	"crypto/tls"
	"log/slog"
	"net"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"

	"github.com/musterhq/muster/coordinator/api"
	"github.com/musterhq/muster/coordinator/dispatch"
	"github.com/musterhq/muster/coordinator/trust"
)

const (
	// stopTimeout is how long running calls may take to finish during shutdown.
	stopTimeout = time.Second
	// flowControlWindow is the HTTP/2 receive window in bytes, both per stream and per connection.
	flowControlWindow = 1 << 20
)

// server serves the API and the agent sessions. A separate gRPC server with tight limits handles peers that have no client
// certificate. The limits are needed because gRPC reads a whole message into memory before the interceptors check permissions.
type server struct {
	handshakes                     *dispatch.Handshakes
	authenticated, unauthenticated *grpc.Server
}

// newServer builds the gRPC servers for authenticated and unauthenticated peers. The callback registers the services on each server.
func newServer(cfg *tls.Config, leaseTTL time.Duration, log *slog.Logger, register func(*grpc.Server)) *server {
	// Limit how long a connection waits for its TLS handshake. An agent must be able to reconnect well before its lease expires,
	// and before its connection attempt times out.
	s := &server{handshakes: dispatch.NewHandshakes(cfg, min(leaseTTL/5, dispatch.ConnectionTimeout))}
	build := func(options ...grpc.ServerOption) *grpc.Server {
		unary, streams := trust.Access(log) // one log rate limit per server, so a flooded server cannot suppress the other's log
		server := grpc.NewServer(append(options,
			// The interceptor that converts errors comes first, so that it also converts errors from the permission check.
			grpc.ChainUnaryInterceptor(api.UnaryErrors(log), unary),
			grpc.ChainStreamInterceptor(api.StreamErrors(log), streams),
			// There are thousands of mostly idle connections, so use a quarter of the default buffer size.
			grpc.ReadBufferSize(8<<10), grpc.WriteBufferSize(8<<10),
			grpc.ConnectionTimeout(dispatch.ConnectionTimeout),
		)...)
		register(server)
		return server
	}
	s.authenticated = build(
		grpc.Creds(s.handshakes),
		grpc.MaxRecvMsgSize(4<<20), grpc.MaxHeaderListSize(64<<10),
		// Each watch and each port-forward connection uses one stream.
		grpc.MaxConcurrentStreams(1000),
		// Use static flow control windows. With dynamic windows, gRPC sends a ping for each received message, which more than
		// doubles the cost of a lease renewal. The static windows are large enough for any agent response, and they limit the
		// amount of unread data.
		grpc.StaticStreamWindowSize(flowControlWindow), grpc.StaticConnWindowSize(flowControlWindow),
		grpc.KeepaliveParams(keepalive.ServerParameters{Time: 15 * time.Second, Timeout: 10 * time.Second}),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: 5 * time.Second, PermitWithoutStream: true}),
	)
	// Unauthenticated clients can only join the cluster or log in. Each takes one request of less than 2 KiB, so the limits are low.
	s.unauthenticated = build(
		grpc.MaxRecvMsgSize(16<<10), grpc.MaxHeaderListSize(8<<10), grpc.MaxConcurrentStreams(4),
		grpc.StaticStreamWindowSize(64<<10), grpc.StaticConnWindowSize(64<<10),
		// Close connections gracefully before they reach the age at which dispatch.Handshakes closes them by force.
		grpc.KeepaliveParams(keepalive.ServerParameters{MaxConnectionIdle: 10 * time.Second, MaxConnectionAge: 40 * time.Second}),
	)
	return s
}

// serve runs both gRPC servers until ctx is canceled.
func (s *server) serve(ctx context.Context, l net.Listener) error {
	g, ctx := errgroup.WithContext(ctx)
	for server, from := range map[*grpc.Server]net.Listener{s.authenticated: l, s.unauthenticated: s.handshakes.Unauthenticated()} {
		g.Go(func() error {
			defer context.AfterFunc(ctx, func() { s.stop(server) })()
			return server.Serve(from)
		})
	}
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
