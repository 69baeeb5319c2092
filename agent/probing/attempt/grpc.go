package attempt

import (
	"context"
	"fmt"
	"net"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/spec"
)

const (
	// maxGRPCMessage and maxGRPCHeader limit the size of a response and its headers, in bytes.
	maxGRPCMessage, maxGRPCHeader = MaxOutput, 64 << 10
	// grpcBuffer is the size of a connection's buffers. A typical response has only a few dozen bytes.
	grpcBuffer = 4 << 10
)

// health runs a gRPC health check on a new connection. Any status except SERVING is a failure (rule 3.5). A failed connect is
// reported immediately, whereas the kubelet retries until the timeout (3.5.1). timeout is only used in messages.
func (a *Attempter) health(ctx context.Context, address string, action *spec.GRPCAction, timeout time.Duration) Result {
	creds := insecure.NewCredentials()
	if action.Mode == spec.ModeTLS {
		creds = credentials.NewTLS(tlsConfig())
	}
	conn, err := grpc.NewClient("passthrough:///"+address,
		grpc.WithTransportCredentials(creds),
		grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
			return a.sockets.dial(ctx, "tcp", address)
		}),
		grpc.WithUserAgent(UserAgent),
		grpc.WithNoProxy(), grpc.WithDisableServiceConfig(), grpc.WithDisableRetry(),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxGRPCMessage)), grpc.WithMaxHeaderListSize(maxGRPCHeader),
		grpc.WithReadBufferSize(grpcBuffer), grpc.WithWriteBufferSize(grpcBuffer),
	)
	if err != nil {
		return failed(fmt.Sprintf("error: failed to connect service at %q: %v", address, err))
	}
	defer conn.Close()
	if !connected(ctx, conn) {
		return failed(fmt.Sprintf("timeout: failed to connect service %q within %v: %v", address, timeout, context.DeadlineExceeded))
	}
	result, err := healthpb.NewHealthClient(conn).Check(ctx, &healthpb.HealthCheckRequest{Service: action.Service})
	switch s := status.Convert(err); {
	case err == nil && result.GetStatus() == healthpb.HealthCheckResponse_SERVING:
		return Result{Outcome: spec.OutcomeSuccess, Output: "service healthy", CPU: -1}
	case err == nil:
		return failed(fmt.Sprintf("service unhealthy (responded with %q)", result.GetStatus()))
	case s.Code() == codes.Unimplemented:
		return failed("error: this server does not implement the grpc health protocol (grpc.health.v1.Health): " + s.Message())
	case s.Code() == codes.DeadlineExceeded:
		return failed(fmt.Sprintf("timeout: health rpc did not complete within %v", timeout))
	default:
		return failed(fmt.Sprintf("error: health rpc probe failed: %v", err))
	}
}

// connected makes one connection attempt and reports whether it succeeded.
func connected(ctx context.Context, conn *grpc.ClientConn) bool {
	conn.Connect()
	begun := false
	for {
		at := conn.GetState()
		switch {
		case at == connectivity.Ready, at == connectivity.Idle && begun:
			// If the state is Idle again, the connection was established and then closed. The RPC will report why it was closed.
			return true
		case at == connectivity.TransientFailure, at == connectivity.Shutdown:
			return false
		}
		begun = begun || at == connectivity.Connecting
		if !conn.WaitForStateChange(ctx, at) {
			return false
		}
	}
}
