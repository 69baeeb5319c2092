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
	// connectTimeout limits the time to open a TCP connection. After this time, the agent tries the next coordinator.
	connectTimeout = 2 * time.Second
	// handshakeTimeout limits the whole connection setup. It is long because TLS handshakes are slow while all agents reconnect.
	handshakeTimeout = 15 * time.Second
	// singleHandshakeTimeout replaces handshakeTimeout if there is only one coordinator. It is longer, because a retry would only
	// add load to the same coordinator.
	singleHandshakeTimeout = time.Minute
	// window is the size of the flow control window in bytes. The size is fixed, because with a dynamic size gRPC sends a ping
	// for each received message. That ping would cost more than a lease renewal does.
	window = 1 << 20
)

// WithTCP returns the option that opens a session's TCP connections. If connected is not nil, it is called with the local
// address of each connection before any data is sent.
func WithTCP(connected func(local netip.Addr)) grpc.DialOption {
	dialer := &net.Dialer{Timeout: connectTimeout}
	return grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
		conn, err := dialer.DialContext(ctx, "tcp", address)
		if err == nil && connected != nil {
			connected(conn.LocalAddr().(*net.TCPAddr).AddrPort().Addr().Unmap())
		}
		return conn, err
	})
}

// DialOptions returns the options for a session's connection, except credentials. The argument is the number of known coordinators.
func DialOptions(coordinators int) []grpc.DialOption {
	handshake := handshakeTimeout
	if coordinators == 1 {
		handshake = singleHandshakeTimeout
	}
	return []grpc.DialOption{
		WithTCP(nil),
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff:           backoff.Config{BaseDelay: 100 * time.Millisecond, Multiplier: 2, Jitter: 0.2, MaxDelay: time.Second},
			MinConnectTimeout: handshake,
		}),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 5 * time.Second}),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(8 << 20)),
		grpc.WithStaticStreamWindowSize(window), grpc.WithStaticConnWindowSize(window),
	}
}
