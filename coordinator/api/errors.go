package api

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/protoadapt"

	"github.com/musterhq/muster/coordinator/agentapi"
	"github.com/musterhq/muster/coordinator/alert/receiverlist"
	"github.com/musterhq/muster/coordinator/checks"
	"github.com/musterhq/muster/coordinator/election"
	"github.com/musterhq/muster/coordinator/leader"
	"github.com/musterhq/muster/coordinator/lease"
	"github.com/musterhq/muster/coordinator/peers"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/trust"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/model/validation"
	"github.com/musterhq/muster/internal/reason"
)

// Errors of the API's handlers. errorTable maps them to gRPC statuses.
var (
	// ErrExists means that an object with this name already exists.
	ErrExists = errors.New("already exists")
	// ErrDeleting means that the object is being deleted. It can be created again after the
	// deletion has finished.
	ErrDeleting = errors.New("is being deleted")
	// ErrNodeInUse means that a node can't be deleted because it has a session or pods.
	ErrNodeInUse = errors.New("node is in use")
	// ErrNotCordoned means that SetDrainEnd was called for a node that is schedulable.
	ErrNotCordoned = errors.New("is not cordoned")
	// ErrNotFrozen means that Resume was called although failover is not frozen.
	ErrNotFrozen = errors.New("failover is not frozen")
	// ErrNotDeferred means that Resume was called for a Deployment in which no container waits for
	// permission to restart.
	ErrNotDeferred = errors.New("no restarts are deferred")
	// ErrWatchTooSlow means that a client fell behind and must resume its watch.
	ErrWatchTooSlow = errors.New("watch too slow")
	// ErrNodeUnreachable means that a node's agent is not connected or does not respond.
	ErrNodeUnreachable = errors.New("no agent can answer")
	// ErrNotRunning is an agent's response if the pod or container is not running.
	ErrNotRunning = errors.New("not running")
	// ErrCannotStart is an agent's response if it cannot start the command of an exec request.
	ErrCannotStart = errors.New("cannot start")
	// ErrCannotConnect is an agent's response if it cannot connect to a pod's port for port
	// forwarding.
	ErrCannotConnect = errors.New("cannot connect")
	// ErrUnsupported means that the node or its agent does not support the request.
	ErrUnsupported = errors.New("not supported by the node")
	// ErrImageNotFound is an agent's response if an image does not exist.
	ErrImageNotFound = errors.New("image not found")
	// ErrImageInUse is an agent's response if it cannot remove an image because a pod uses it.
	ErrImageInUse = errors.New("image is in use")
	// ErrImageFailed means that an image operation on a node failed, and no more specific error
	// applies.
	ErrImageFailed = errors.New("image operation failed")
	// ErrTooManySnapshots means that the limit of concurrent snapshots is reached.
	ErrTooManySnapshots = errors.New("too many snapshots at a time")
	// ErrNotBuilt means that a request needs a feature that is not implemented.
	ErrNotBuilt = errors.New("not built yet")
)

// errorTable maps errors to gRPC codes and ErrorInfo reasons. The first matching row is used.
var errorTable = []struct {
	err    error
	code   codes.Code
	reason string
}{
	{store.ErrNotFound, codes.NotFound, reason.NotFound},
	{store.ErrConflict, codes.Aborted, "REVISION_CONFLICT"},
	{store.ErrCompacted, codes.OutOfRange, "REVISION_COMPACTED"},
	{store.ErrTooLarge, codes.ResourceExhausted, "TOO_LARGE"},
	{store.ErrFull, codes.ResourceExhausted, "STORE_FULL"},
	{store.ErrUnknown, codes.Unavailable, "OUTCOME_UNKNOWN"},
	{store.ErrClosed, codes.Unavailable, "STOPPING"},
	{ErrExists, codes.AlreadyExists, "ALREADY_EXISTS"},
	{ErrDeleting, codes.FailedPrecondition, "DELETING"},
	{ErrNodeInUse, codes.FailedPrecondition, "NODE_IN_USE"},
	{ErrNotCordoned, codes.FailedPrecondition, "NOT_CORDONED"},
	{ErrNotFrozen, codes.FailedPrecondition, "NOT_FROZEN"},
	{ErrNotDeferred, codes.FailedPrecondition, "NOT_DEFERRED"},
	{ErrWatchTooSlow, codes.ResourceExhausted, "WATCH_TOO_SLOW"},
	{ErrNodeUnreachable, codes.Unavailable, "NODE_UNREACHABLE"},
	{leader.ErrSecondInstanceRisk, codes.FailedPrecondition, "SECOND_INSTANCE_RISK"},
	{leader.ErrNotBound, codes.FailedPrecondition, "NOT_BOUND"},
	{leader.ErrNoOtherNode, codes.FailedPrecondition, reason.NoOtherNode},
	{ErrDisruptionBudget, codes.FailedPrecondition, reason.DisruptionBudget},
	{ErrLocalData, codes.FailedPrecondition, "LOCAL_DATA"},
	{leader.ErrRunsOnce, codes.FailedPrecondition, reason.RunsOnce},
	{leader.ErrFinished, codes.FailedPrecondition, reason.Finished},
	{ErrNotRunning, codes.FailedPrecondition, reason.NotRunning},
	{ErrCannotStart, codes.FailedPrecondition, reason.CannotStart},
	{ErrCannotConnect, codes.FailedPrecondition, reason.CannotConnect},
	{ErrUnsupported, codes.FailedPrecondition, reason.Unsupported},
	{ErrImageNotFound, codes.NotFound, reason.ImageNotFound},
	{ErrImageInUse, codes.FailedPrecondition, reason.ImageInUse},
	{ErrImageFailed, codes.FailedPrecondition, reason.ImageFailed},
	{ErrTooManySnapshots, codes.ResourceExhausted, "TOO_MANY_REQUESTS"},
	{ErrNotBuilt, codes.Unimplemented, "NOT_BUILT"},
	{checks.ErrCannotTry, codes.FailedPrecondition, "CANNOT_PROBE"},
	{checks.ErrMethodNotAllowed, codes.InvalidArgument, reason.Invalid},
	{checks.ErrTooManyTrials, codes.ResourceExhausted, "TOO_MANY_REQUESTS"},
	{checks.ErrTooSlow, codes.ResourceExhausted, "WATCH_TOO_SLOW"},
	{agentapi.ErrNoSession, codes.Unavailable, "NODE_UNREACHABLE"},
	{agentapi.ErrTooManyRequests, codes.ResourceExhausted, "TOO_MANY_REQUESTS"},
	{agentapi.ErrTooManyForwards, codes.ResourceExhausted, "TOO_MANY_REQUESTS"},
	{agentapi.ErrGuestLimit, codes.ResourceExhausted, "TOO_MANY_REQUESTS"},
	{election.ErrNotLeader, codes.Unavailable, reason.NotLeader},
	{lease.ErrUncertain, codes.Unavailable, reason.NotLeader},
	{peers.ErrNoQuorum, codes.Unavailable, "NO_QUORUM"},
	{peers.ErrQuorumRisk, codes.FailedPrecondition, "QUORUM_RISK"},
	{receiverlist.ErrNotFound, codes.NotFound, "NOT_FOUND"},
	{receiverlist.ErrInUse, codes.FailedPrecondition, "RECEIVER_IN_USE"},
	{peers.ErrRefused, codes.InvalidArgument, reason.Invalid},
	{peers.ErrUnreachable, codes.Unavailable, "PEER_UNREACHABLE"},
	{peers.ErrBusy, codes.ResourceExhausted, "TOO_MANY_REQUESTS"},
	{lease.ErrNodeNameTaken, codes.FailedPrecondition, reason.NodeTaken},
	{lease.ErrQuarantined, codes.Unavailable, reason.NodeQuarantined},
	{lease.ErrSealed, codes.Unavailable, reason.LeaseSealed},
	{lease.ErrSessionStale, codes.FailedPrecondition, reason.SessionStale},
	{trust.ErrTokenUsed, codes.Unauthenticated, "TOKEN_USED"},
	{trust.ErrTokenFull, codes.ResourceExhausted, reason.TokenFull},
	{trust.ErrTokenExpired, codes.Unauthenticated, "TOKEN_EXPIRED"},
	{trust.ErrTokenUnknown, codes.Unauthenticated, "TOKEN_UNKNOWN"},
	{trust.ErrTokenRevoked, codes.Unauthenticated, "TOKEN_REVOKED"},
	{trust.ErrTokenRole, codes.PermissionDenied, "TOKEN_ROLE"},
	{trust.ErrTokenBounds, codes.InvalidArgument, reason.Invalid},
	{trust.ErrTooManyTokens, codes.ResourceExhausted, "TOO_MANY_TOKENS"},
	{trust.ErrRequest, codes.InvalidArgument, reason.Invalid},
	{trust.ErrNodeExists, codes.FailedPrecondition, reason.NodeExists},
	{trust.ErrRevoked, codes.PermissionDenied, reason.Revoked},
	{identity.ErrRevoked, codes.PermissionDenied, reason.Revoked},
	{trust.ErrRotationBlocked, codes.FailedPrecondition, "ROTATION_BLOCKED"},
	{trust.ErrCannotVerify, codes.Unavailable, "NO_QUORUM"},
	{trust.ErrNoCredentials, codes.Unauthenticated, "NO_CREDENTIALS"},
	{trust.ErrDenied, codes.PermissionDenied, "DENIED"},
	{context.Canceled, codes.Canceled, "CANCELED"},
	{context.DeadlineExceeded, codes.DeadlineExceeded, "DEADLINE_EXCEEDED"},
}

// InvalidError reports the invalid fields of a request. Clients receive it as InvalidArgument with
// BadRequest details.
type InvalidError struct {
	// Object names the rejected object, such as "pod/web". It may be empty.
	Object string
	Fields []validation.FieldError
}

// Error joins all field errors into one line.
func (e *InvalidError) Error() string {
	texts := make([]string, len(e.Fields))
	for i := range e.Fields {
		texts[i] = e.Fields[i].String()
	}
	msg := strings.Join(texts, "; ")
	if e.Object != "" {
		return e.Object + ": " + msg
	}
	return msg
}

// invalid returns an InvalidError for one field.
func invalid(path, message string) error {
	return &InvalidError{Fields: []validation.FieldError{{Path: path, Kind: validation.Invalid, Message: message}}}
}

// Status converts err to a gRPC status. An unknown error becomes Internal with a generic message.
func Status(err error) *status.Status {
	if s, ok := status.FromError(err); ok {
		return s
	}
	if bad, ok := errors.AsType[*InvalidError](err); ok {
		request := &errdetails.BadRequest{}
		for _, f := range bad.Fields {
			request.FieldViolations = append(request.FieldViolations, &errdetails.BadRequest_FieldViolation{
				Field: f.Path, Description: f.Detail(), Reason: f.Reason(),
			})
		}
		return statusWithDetails(codes.InvalidArgument, bad.Error(), reason.Invalid, request)
	}
	for _, row := range errorTable {
		if errors.Is(err, row.err) {
			return statusWithDetails(row.code, err.Error(), row.reason)
		}
	}
	return statusWithDetails(codes.Internal, "internal error", reason.Internal)
}

func statusWithDetails(code codes.Code, msg, why string, details ...protoadapt.MessageV1) *status.Status {
	details = append([]protoadapt.MessageV1{&errdetails.ErrorInfo{Reason: why, Domain: reason.Domain}}, details...)
	s := status.New(code, msg)
	if d, err := s.WithDetails(details...); err == nil {
		return d
	}
	return s
}

// UnaryErrors returns an interceptor that converts errors with Status. It logs the cause of
// Internal errors, which clients don't see.
func UnaryErrors(log *slog.Logger) grpc.UnaryServerInterceptor {
	return func(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
		resp, err := handler(ctx, req)
		if err != nil {
			return nil, convertError(log, info.FullMethod, err)
		}
		return resp, nil
	}
}

// StreamErrors is like UnaryErrors, but for streaming calls.
func StreamErrors(log *slog.Logger) grpc.StreamServerInterceptor {
	return func(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
		if err := handler(srv, ss); err != nil {
			return convertError(log, info.FullMethod, err)
		}
		return nil
	}
}

func convertError(log *slog.Logger, method string, err error) error {
	s := Status(err)
	if s.Code() == codes.Internal {
		log.Error("request failed", "method", method, "err", err)
	}
	return s.Err()
}

// agentError is an error that an agent has reported. It keeps the agent's message and wraps the
// matching error from errorTable.
type agentError struct {
	text string
	err  error
}

func (e *agentError) Error() string { return e.text }
func (e *agentError) Unwrap() error { return e.err }

// fromAgentError converts an agent's error, so that the client receives the same reason and
// message.
func fromAgentError(e *agentv1.AnswerError) error {
	for _, row := range errorTable {
		if row.reason == e.GetReason() {
			return &agentError{e.GetMessage(), row.err}
		}
	}
	return fmt.Errorf("agent answered %s: %s", e.GetReason(), e.GetMessage())
}
