package session

import (
	"context"
	"net"
	"net/netip"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/keepalive"
)

const (
	// connectTimeout is how long a machine may take to answer, after which the next coordinator is tried. One that answers may take
	// longer for its part of the handshake, when a whole fleet comes back to it: singleHandshakeTimeout where there is no other to try, for
	// who gives up and comes again has it begin anew.
	connectTimeout, handshakeTimeout, singleHandshakeTimeout = 2 * time.Second, 15 * time.Second, time.Minute
	// window is how many bytes a coordinator may send ahead of what is read. gRPC would find that out with a ping for each message it
	// receives, which costs both ends more than a renewal does.
	window = 1 << 20
)

// WithDialer makes the TCP connections of a session. connected is called with the local address of each, before anything is sent; it may be nil.
func WithDialer(connected func(local netip.Addr)) grpc.DialOption {
	dialer := &net.Dialer{Timeout: connectTimeout}
	return grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
		conn, err := dialer.DialContext(ctx, "tcp", address)
		if err == nil && connected != nil {
			connected(conn.LocalAddr().(*net.TCPAddr).AddrPort().Addr().Unmap())
		}
		return conn, err
	})
}

// DialOptions are how a session's connection is made, but for its credentials, to one of so many coordinators.
func DialOptions(coordinators int) []grpc.DialOption {
	handshake := handshakeTimeout
	if coordinators == 1 {
		handshake = singleHandshakeTimeout
	}
	return []grpc.DialOption{
		WithDialer(nil),
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff:           backoff.Config{BaseDelay: 100 * time.Millisecond, Multiplier: 2, Jitter: 0.2, MaxDelay: time.Second},
			MinConnectTimeout: handshake,
		}),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 5 * time.Second}),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(8 << 20)),
		grpc.WithStaticStreamWindowSize(window), grpc.WithStaticConnWindowSize(window),
	}
}
