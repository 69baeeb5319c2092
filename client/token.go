package client

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/identity"
)

// WithToken returns a context whose calls carry a named API token, as "muster token create --api" prints it. These calls have only the
// rights of that token, even if the client has a certificate or a Config.Token. If the token is wrong, revoked or expired, they fail with
// the code Unauthenticated.
func WithToken(ctx context.Context, token string) context.Context {
	headers, ok := metadata.FromOutgoingContext(ctx)
	if !ok {
		headers = metadata.MD{}
	}
	headers.Set(identity.APITokenHeader, "Bearer "+token)
	return metadata.NewOutgoingContext(ctx, headers)
}

// WithoutCertificate returns a client for a server that makes calls for others, each with its own token from [WithToken]. The new client
// has its own connection, with neither the certificate nor the token of c. It uses the same coordinator, CA and options as c, so c must
// stay open. Close both clients.
//
// Valid and wrong tokens may be mixed in any order, and wrong ones never disturb the other calls.
func (c *Client) WithoutCertificate() (*Client, error) {
	conn, err := c.connection.WithoutCertificate(
		grpc.WithChainUnaryInterceptor(checkTokenBeforeWrite), grpc.WithChainStreamInterceptor(checkTokenBeforeStream))
	if err != nil {
		return nil, err
	}
	return newClient(conn, c.connection), nil
}

// checkToken makes a small call with the token in ctx.
//
// A coordinator may close a connection at any time until it has seen a valid token there, for example after a flood of wrong ones. The
// client repeats a read in that case, but it can't repeat a write or a stream. So this read comes before each of those.
func checkToken(ctx context.Context, conn *grpc.ClientConn) error {
	_, err := musterv1.NewCredentialServiceClient(conn).GetCaller(ctx, &musterv1.GetCallerRequest{})
	return err
}

func checkTokenBeforeWrite(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker,
	opts ...grpc.CallOption) error {
	if !isRead(method) {
		if err := checkToken(ctx, cc); err != nil {
			return err
		}
	}
	return invoke(ctx, method, req, reply, cc, opts...)
}

func checkTokenBeforeStream(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer,
	opts ...grpc.CallOption) (grpc.ClientStream, error) {
	if err := checkToken(ctx, cc); err != nil {
		return nil, err
	}
	return open(ctx, desc, cc, method, opts...)
}
