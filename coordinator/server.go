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
	// stopTimeout bounds how long calls in flight may take at a stop.
	stopTimeout = time.Second
	// flowControlWindow is how many bytes a client may send ahead of who reads them, on one stream and on all of its connection.
	flowControlWindow = 1 << 20
)

// server serves the API and the sessions. Callers without a client certificate have a gRPC server of their own with small limits: gRPC
// reads a message before the interceptors check the caller's rights.
type server struct {
	handshakes                     *dispatch.Handshakes
	authenticated, unauthenticated *grpc.Server
}

// newServer builds both servers; register adds the services to each.
func newServer(cfg *tls.Config, lease time.Duration, log *slog.Logger, register func(*grpc.Server)) *server {
	// An agent that has to wait for its handshake is back long before its lease ends, and before it gives up.
	s := &server{handshakes: dispatch.NewHandshakes(cfg, min(lease/5, dispatch.ConnectionTimeout))}
	build := func(options ...grpc.ServerOption) *grpc.Server {
		unary, streams := trust.Access(log) // each server limits its own lines: strangers can't hide what others are refused
		server := grpc.NewServer(append(options,
			// Errors are mapped outermost, then rights are checked.
			grpc.ChainUnaryInterceptor(api.UnaryErrors(log), unary),
			grpc.ChainStreamInterceptor(api.StreamErrors(log), streams),
			// Thousands of connections say little: a quarter of the usual buffers each, that to write with only while something is written.
			grpc.ReadBufferSize(8<<10), grpc.WriteBufferSize(8<<10),
			grpc.ConnectionTimeout(dispatch.ConnectionTimeout),
		)...)
		register(server)
		return server
	}
	s.authenticated = build(
		grpc.Creds(s.handshakes),
		grpc.MaxRecvMsgSize(4<<20), grpc.MaxHeaderListSize(64<<10),
		// A watch and a forwarded connection take a stream each.
		grpc.MaxConcurrentStreams(1000),
		// gRPC measures a connection with a ping for each message it receives, to make its windows larger: for a renewal that is more than the
		// renewal costs. These do for any answer of an agent's, and bound what waits unread.
		grpc.StaticStreamWindowSize(flowControlWindow), grpc.StaticConnWindowSize(flowControlWindow),
		grpc.KeepaliveParams(keepalive.ServerParameters{Time: 15 * time.Second, Timeout: 10 * time.Second}),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: 5 * time.Second, PermitWithoutStream: true}),
	)
	// Such callers join or log in: one call with less than 2 KiB.
	s.unauthenticated = build(
		grpc.MaxRecvMsgSize(16<<10), grpc.MaxHeaderListSize(8<<10), grpc.MaxConcurrentStreams(4),
		grpc.StaticStreamWindowSize(64<<10), grpc.StaticConnWindowSize(64<<10),
		// The connection ends in order before dispatch cuts it off.
		grpc.KeepaliveParams(keepalive.ServerParameters{MaxConnectionIdle: 10 * time.Second, MaxConnectionAge: 40 * time.Second}),
	)
	return s
}

// serve serves until ctx ends.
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

// stop gives calls in flight a moment: streams end with their sessions, or here.
func (s *server) stop(one *grpc.Server) {
	hard := time.AfterFunc(stopTimeout, func() {
		s.handshakes.Stop()
		one.Stop()
	})
	defer hard.Stop()
	one.GracefulStop()
}
