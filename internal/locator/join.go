package locator

import (
	"context"
	"crypto/tls"
	"errors"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/identity"
)

// joinTimeout limits a call of Join.
const joinTimeout = 10 * time.Second

// Join calls a gRPC method that needs no client certificate. It opens a new connection for this one
// call, and it modifies cfg. If the coordinator belongs to another cluster, it returns
// identity.ErrWrongCA.
func Join(ctx context.Context, address string, cfg *tls.Config, method string, req, resp any) error {
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	// If the coordinator belongs to another cluster, cancel the call with ErrWrongCA as the cause.
	// This must happen during the TLS handshake, because gRPC later turns the error into plain
	// text.
	ctx, abort := context.WithCancelCause(ctx)
	defer abort(nil)
	verify := cfg.VerifyConnection
	cfg.VerifyConnection = func(s tls.ConnectionState) error {
		err := verify(s)
		if errors.Is(err, identity.ErrWrongCA) {
			abort(err)
		}
		return err
	}
	conn, err := grpc.NewClient("passthrough:///"+address, grpc.WithTransportCredentials(credentials.NewTLS(cfg)))
	if err != nil {
		return err
	}
	defer conn.Close()
	err = conn.Invoke(ctx, method, req, resp)
	if cause := context.Cause(ctx); errors.Is(cause, identity.ErrWrongCA) {
		return cause
	}
	return err
}

// Retryable reports whether a call of Join that failed with err may succeed later.
func Retryable(err error) bool {
	switch status.Code(err) {
	case codes.Unavailable, codes.DeadlineExceeded, codes.ResourceExhausted, codes.Aborted:
		return true
	}
	return false
}
