package cli

import (
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/identity"
)

func TestOnlyARefusedHandshakeBlamesTheCertificates(t *testing.T) {
	for cause, want := range map[string]string{
		"remote error: tls: bad certificate": "does not accept this context's certificates",
		identity.ErrWrongCA.Error():          "does not accept this context's certificates",
		identity.ErrNoIdentity.Error():       "does not accept this context's certificates",
		"read: connection reset by peer":     "cannot reach the coordinator",
		"EOF":                                "cannot reach the coordinator",
		"tls: first record does not look like a TLS handshake": "cannot reach the coordinator",
		"context deadline exceeded":                            "cannot reach the coordinator",
	} {
		err := status.Error(codes.Unavailable, `connection error: desc = "transport: authentication handshake failed: `+cause+`"`)
		if got := Explain(err); !strings.Contains(got, want) {
			t.Errorf("%s: got %q, want %q", cause, got, want)
		}
	}
}
