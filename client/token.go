package client

import (
	"context"

	"google.golang.org/grpc/metadata"

	"github.com/musterhq/muster/internal/identity"
)

// WithToken returns a context whose calls carry a named API token, as "muster token create --api"
// prints it. These calls have only the rights of that token, even if the client has a certificate
// or a Config.Token. If the token is wrong, revoked or expired, they fail with the code
// Unauthenticated.
func WithToken(ctx context.Context, token string) context.Context {
	headers, ok := metadata.FromOutgoingContext(ctx)
	if !ok {
		headers = metadata.MD{}
	}
	headers.Set(identity.APITokenHeader, "Bearer "+token)
	return metadata.NewOutgoingContext(ctx, headers)
}

// WithoutCertificate returns a client for a server that makes calls for others, each with its own
// token from [WithToken]. The new client has its own connection, with neither the certificate nor
// the token of c. It uses the same coordinator, CA and options as c, so c must stay open. Close
// both clients.
//
// Valid and wrong tokens may be mixed in any order. But until a coordinator has seen a valid one,
// it may close the connection at any time.
// The client repeats only a read in that case. So verify a token with GetCaller before its first
// write or stream.
func (c *Client) WithoutCertificate() (*Client, error) {
	conn, err := c.connection.WithoutCertificate()
	if err != nil {
		return nil, err
	}
	return newClient(conn, c.connection), nil
}
