package cli

import (
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func TestOnlyARefusedHandshakeBlamesTheCertificates(t *testing.T) {
	for cause, want := range map[string]string{
		"remote error: tls: bad certificate": "does not accept this context's certificates",
		"context deadline exceeded":          "cannot reach the coordinator",
	} {
		err := status.Error(codes.Unavailable, `connection error: desc = "transport: authentication handshake failed: `+cause+`"`)
		if got := Explain(err); !strings.Contains(got, want) {
			t.Errorf("%s: got %q, want %q", cause, got, want)
		}
	}
}
