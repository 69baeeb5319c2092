package clientconfig

import (
	"context"

	"google.golang.org/grpc/metadata"

	"github.com/musterhq/muster/internal/identity"
)

// defaultToken is the API token of the calls that have none in their metadata. It implements
// credentials.PerRPCCredentials.
type defaultToken string

func (defaultToken) RequireTransportSecurity() bool { return true }

func (t defaultToken) GetRequestMetadata(ctx context.Context, _ ...string) (map[string]string, error) {
	if headers, _ := metadata.FromOutgoingContext(ctx); len(headers[identity.APITokenHeader]) > 0 {
		return map[string]string{}, nil
	}
	return map[string]string{identity.APITokenHeader: "Bearer " + string(t)}, nil
}
