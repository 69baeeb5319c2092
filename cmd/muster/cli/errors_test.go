package cli

import (
	"errors"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/clientconfig"
)

func TestOnlyARefusedHandshakeBlamesTheCertificates(t *testing.T) {
	unavailable := status.Error(codes.Unavailable, "connection error: dial certificate.example.com: no such host")
	for err, want := range map[error]string{
		unavailable: "cannot reach the coordinator",
		errors.Join(unavailable, clientconfig.ErrCertificate): "does not accept this context's certificates",
	} {
		if got := Explain(err); !strings.Contains(got, want) {
			t.Errorf("%v: got %q, want %q", err, got, want)
		}
	}
}
