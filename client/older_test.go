package client

import (
	"context"
	"errors"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/prototext"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

func TestCheckIsNotSentToALeaderThatWouldLoseASetting(t *testing.T) {
	for _, row := range []struct {
		version int32
		probe   string
		want    error
	}{
		{0, `exec {exit_codes: EXIT_CODES_PLUGIN}`, nil},
		{0, `exec {exit_codes: EXIT_CODES_COMMAND}`, ErrInvalid},
		{3, `exec {exit_codes: EXIT_CODES_COMMAND}`, nil},
		{0, `database {}`, nil},
		{0, `database {json {path: "lag"}}`, ErrInvalid},
		{0, `tls {certificate_only: true}`, nil},
		{0, `tls {certificate_only: true} database {}`, ErrInvalid},
		{0, `http_steps {extract {header: "Location"}}`, nil},
		{0, `http_steps {extract {header: "Location" regexp: "id=(.*)"}}`, ErrInvalid},
		{0, `http_steps {extract {cookie: "session"}}`, ErrInvalid},
	} {
		leader := func(_ context.Context, method string, _, reply any, _ *grpc.ClientConn, _ grpc.UnaryInvoker, _ ...grpc.CallOption) error {
			if status, ok := reply.(*musterv1.GetStatusResponse); ok {
				status.CheckVersion = row.version
			} else if row.want != nil {
				t.Errorf("%v: the leader got %s", row, method)
			}
			return nil
		}
		c := must(New(selfSigned("127.0.0.1:1"), grpc.WithChainUnaryInterceptor(leader)))
		t.Cleanup(func() { c.Close() })
		check := &musterv1.Check{Spec: &musterv1.CheckSpec{Probe: &musterv1.CheckProbe{}}}
		if err := prototext.Unmarshal([]byte(row.probe), check.Spec.Probe); err != nil {
			t.Fatal(err)
		}
		_, created := c.Checks.CreateCheck(t.Context(), &musterv1.CreateCheckRequest{Check: check})
		_, updated := c.Checks.UpdateCheck(t.Context(), &musterv1.UpdateCheckRequest{Check: check})
		_, tried := c.Checks.RunCheck(t.Context(), &musterv1.RunCheckRequest{Check: check})
		for _, err := range []error{created, updated, tried} {
			if !errors.Is(err, row.want) {
				t.Errorf("%v: got %v", row, err)
			}
		}
	}
}
