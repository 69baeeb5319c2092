package client

import (
	"context"

	"google.golang.org/grpc/metadata"
)

// WithToken returns a context whose calls carry a named API token, as "muster token create --api" prints it. Use it with a
// client that has no certificate.
func WithToken(ctx context.Context, token string) context.Context {
	return metadata.AppendToOutgoingContext(ctx, "authorization", "Bearer "+token)
}
