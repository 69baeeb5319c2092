package apicall

import (
	"errors"
	"strings"
	"testing"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/reason"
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

func TestHintForTooManyRequestsFitsEveryKindOfCall(t *testing.T) {
	s, _ := status.New(codes.ResourceExhausted, "too many checks are being tried at a time").
		WithDetails(&errdetails.ErrorInfo{Domain: reason.Domain, Reason: "TOO_MANY_REQUESTS"})
	if got := Explain(s.Err()); !strings.Contains(got, "try again") || strings.Contains(got, "logs") {
		t.Errorf("got %q", got)
	}
}
