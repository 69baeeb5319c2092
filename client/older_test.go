package client

import (
	"context"
	"errors"
	"testing"

	"google.golang.org/grpc"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

func TestCheckIsNotSentToALeaderThatWouldLoseASetting(t *testing.T) {
	for _, row := range []struct {
		version int32
		codes   musterv1.ExitCodes
		want    error
	}{
		{0, musterv1.ExitCodes_EXIT_CODES_PLUGIN, nil},
		{0, musterv1.ExitCodes_EXIT_CODES_COMMAND, ErrInvalid},
		{3, musterv1.ExitCodes_EXIT_CODES_COMMAND, nil},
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
		check := &musterv1.Check{Spec: &musterv1.CheckSpec{Probe: &musterv1.CheckProbe{Exec: &musterv1.ExecAction{ExitCodes: row.codes}}}}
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
