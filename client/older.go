package client

import (
	"context"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/reason"
)

// refuseLostSettings is an interceptor for requests that carry a check. An older leader drops the
// settings that it does not know, and reports success. So a check with such a setting is sent only
// after the leader has reported its version. Otherwise the call fails with ErrInvalid.
func refuseLostSettings(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker,
	opts ...grpc.CallOption) error {
	setting, hasNewSetting := newestSetting(req)
	if !hasNewSetting {
		return invoke(ctx, method, req, reply, cc, opts...)
	}
	var leader musterv1.GetStatusResponse
	if err := invoke(ctx, musterv1.ClusterService_GetStatus_FullMethodName, &musterv1.GetStatusRequest{}, &leader, cc, opts...); err != nil {
		return err
	}
	if leader.GetCheckVersion() < setting.Version {
		// WithDetails cannot fail for these arguments.
		s, _ := status.New(codes.InvalidArgument, setting.Path+": the leader would ignore this setting: upgrade the coordinators first").
			WithDetails(&errdetails.ErrorInfo{Reason: string(ErrInvalid), Domain: reason.Domain})
		return withReason(s.Err())
	}
	return invoke(ctx, method, req, reply, cc, opts...)
}

// newestSetting is check.Check.NewestSetting for the check in a request. It reports false if there
// is no check, or a malformed one, which the leader refuses itself.
func newestSetting(req any) (check.NewSetting, bool) {
	request, hasCheck := req.(interface{ GetCheck() *musterv1.Check })
	if !hasCheck || request.GetCheck() == nil {
		return check.NewSetting{}, false
	}
	parsed, err := wire.CheckFromProto(request.GetCheck())
	if err != nil {
		return check.NewSetting{}, false
	}
	return parsed.NewestSetting()
}
