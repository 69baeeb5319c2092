package clientconfig

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/reason"
)

// ErrCertificate means that the server is unavailable, and that one side rejected the other's
// certificate in the latest handshake.
var ErrCertificate = errors.New("certificate rejected")

// observedTLS records the outcome of each handshake, because gRPC passes on the cause of a failed
// connection only as text.
type observedTLS struct {
	credentials.TransportCredentials
	renewable *renewable
	anonymous bool // the connection presents no certificate
	rejected  atomic.Bool
	latest    atomic.Pointer[net.Conn] // the TCP connection of the latest successful handshake
	lastRead  atomic.Pointer[time.Time]
}

// lastReadTime returns when a connection last finished a Read. It returns the zero time before the
// first Read.
func (o *observedTLS) lastReadTime() time.Time {
	if at := o.lastRead.Load(); at != nil {
		return *at
	}
	return time.Time{}
}
func (o *observedTLS) ClientHandshake(ctx context.Context, authority string, raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	conn, info, err := o.TransportCredentials.ClientHandshake(ctx, authority, raw)
	if err != nil {
		o.rejected.Store(errors.Is(err, identity.ErrWrongCA) || errors.Is(err, identity.ErrNoIdentity) || errors.Is(err, identity.ErrClock))
		return nil, nil, err
	}
	o.latest.Store(&raw)
	return &observedConn{conn, &o.rejected, &o.lastRead}, info, nil
}

// observedConn records the time of its last Read, and whether its first Read failed with a TLS
// alert. In TLS 1.3, the client completes the handshake before the server has checked the client's
// certificate. If the server rejects the certificate, the client therefore learns this only from an
// alert in its first Read.
type observedConn struct {
	net.Conn
	rejected *atomic.Bool // nil after the first Read
	lastRead *atomic.Pointer[time.Time]
}

func (c *observedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.lastRead.Store(new(time.Now()))
	if c.rejected != nil {
		op, ok := errors.AsType[*net.OpError](err)
		// crypto/tls does not export the type of a TLS alert. The only mark of an alert is this
		// value of Op.
		c.rejected.Store(ok && op.Op == "remote error")
		c.rejected = nil
	}
	return n, err
}

// interceptors returns dial options with gRPC interceptors that add ErrCertificate to the errors of
// calls. Pass these options last, so that the interceptors are the innermost ones.
func (o *observedTLS) interceptors() []grpc.DialOption {
	unary := func(ctx context.Context, name string, in, out any, cc *grpc.ClientConn, next grpc.UnaryInvoker, opts ...grpc.CallOption) error {
		return o.annotate(next(ctx, name, in, out, cc, opts...))
	}
	stream := func(ctx context.Context, d *grpc.StreamDesc, cc *grpc.ClientConn, name string, next grpc.Streamer,
		opts ...grpc.CallOption) (grpc.ClientStream, error) {
		s, err := next(ctx, d, cc, name, opts...)
		return s, o.annotate(err)
	}
	return []grpc.DialOption{grpc.WithChainUnaryInterceptor(unary), grpc.WithChainStreamInterceptor(stream)}
}

// annotate returns the error of a call, and adds ErrCertificate if the last handshake was rejected.
// If the credentials were rejected or revoked, it also reloads them from their file, because the
// user may have renewed them.
func (o *observedTLS) annotate(err error) error {
	rejected := o.rejected.Load() && status.Code(err) == codes.Unavailable
	// A server that rejects a certificate closes the connection, so the client may see only a
	// reset.
	// The date is a more reliable sign.
	disconnected := status.Code(err) == codes.Unavailable && reason.Of(err) == ""
	expired := disconnected && o.expiryError() != nil
	needsNewCredentials := rejected || expired || reason.Of(err) == reason.Revoked
	if needsNewCredentials && o.renewable.reload() {
		if old := o.latest.Load(); old != nil {
			// Close the connection that uses the old credentials. gRPC then connects again with the
			// new ones.
			(*old).Close()
		}
	}
	// A reload may have replaced the expired certificate.
	if expired {
		if cause := o.expiryError(); cause != nil {
			return certificateError{cause}
		}
	}
	if rejected {
		return certificateError{err}
	}
	return err
}

// expiryError returns an ExpiredError if the connection presents an expired certificate.
func (o *observedTLS) expiryError() error {
	if end := o.renewable.expiry(); !o.anonymous && !end.IsZero() && time.Now().After(end) {
		return ExpiredError{end}
	}
	return nil
}

// ExpiredError means that a call has failed, and that the client's certificate has expired. Its
// gRPC code is Unavailable.
type ExpiredError struct{ At time.Time }

func (e ExpiredError) Error() string {
	return "the client's certificate expired on " + e.At.UTC().Format(time.DateOnly)
}

// GRPCStatus returns the error as a status.
func (e ExpiredError) GRPCStatus() *status.Status { return status.New(codes.Unavailable, e.Error()) }

// certificateError is a gRPC error that also matches ErrCertificate.
type certificateError struct{ error }

func (e certificateError) GRPCStatus() *status.Status { return status.Convert(e.error) }
func (e certificateError) Unwrap() []error            { return []error{e.error, ErrCertificate} }
