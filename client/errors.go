package client

import (
	"context"
	"errors"
	"path"
	"slices"
	"strings"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/reason"
	"github.com/musterhq/muster/internal/wake"
)

// Reason is the cause of a failed call, as the server reports it in a google.rpc.ErrorInfo detail.
// Test for one reason with [errors.Is], or extract it with [errors.As]. An error of the connection
// has the gRPC code Unavailable, and no reason.
// The exception is a unary write whose connection broke: it has [ErrOutcomeUnknown].
//
// A call that was canceled or timed out also matches [context.Canceled] or
// [context.DeadlineExceeded].
type Reason string

func (r Reason) Error() string { return string(r) }

// These are the reasons that a client can receive. docs/reference/api.md lists the gRPC code of
// each.
const (
	ErrAlreadyExists      Reason = "ALREADY_EXISTS"       // an object with this name exists
	ErrCanceled           Reason = "CANCELED"             // the call was canceled
	ErrCannotConnect      Reason = "CANNOT_CONNECT"       // port forwarding can't connect to the pod's port
	ErrCannotProbe        Reason = "CANNOT_PROBE"         // no node may probe the check, or it needs too many attempts at once
	ErrCannotStart        Reason = "CANNOT_START"         // the command of an exec request can't be started
	ErrCertificateRevoked Reason = "CERTIFICATE_REVOKED"  // an admin has revoked the caller's certificate
	ErrDeadlineExceeded   Reason = "DEADLINE_EXCEEDED"    // the deadline expired on the server
	ErrDeleting           Reason = "DELETING"             // the object is being deleted
	ErrDenied             Reason = "DENIED"               // the caller's role does not allow the call
	ErrDisruptionBudget   Reason = "DISRUPTION_BUDGET"    // a disruption budget forbids the eviction for now
	ErrFinished           Reason = "FINISHED"             // the pod has finished, so it can't be moved or evicted
	ErrImageFailed        Reason = "IMAGE_FAILED"         // an image operation failed on the node
	ErrImageInUse         Reason = "IMAGE_IN_USE"         // a pod uses the image
	ErrImageNotFound      Reason = "IMAGE_NOT_FOUND"      // the image does not exist
	ErrInternal           Reason = "INTERNAL"             // an unexpected error
	ErrInvalid            Reason = "INVALID"              // the request is invalid
	ErrLocalData          Reason = "LOCAL_DATA"           // the eviction would leave the pod's data on its node, and needs the field "force"
	ErrNoCredentials      Reason = "NO_CREDENTIALS"       // the call has neither a certificate nor a token
	ErrNodeInUse          Reason = "NODE_IN_USE"          // the node is connected or has pods, so it can't be deleted
	ErrNodeUnreachable    Reason = "NODE_UNREACHABLE"     // the call needs the node's agent, which is not connected
	ErrNotBound           Reason = "NOT_BOUND"            // the pod has no node yet
	ErrNotBuilt           Reason = "NOT_BUILT"            // muster does not have this feature
	ErrNotCordoned        Reason = "NOT_CORDONED"         // the node is schedulable, so it can't have a drain
	ErrNotFound           Reason = "NOT_FOUND"            // the object does not exist
	ErrNotFrozen          Reason = "NOT_FROZEN"           // failover is not paused (frozen), so there is nothing to resume
	ErrNotDeferred        Reason = "NOT_DEFERRED"         // no restart in the Deployment is waiting, so there is nothing to resume
	ErrNotLeader          Reason = "NOT_LEADER"           // nothing was done, because the leader has just changed
	ErrNoQuorum           Reason = "NO_QUORUM"            // nothing was done, because the cluster has no leader
	ErrNotRunning         Reason = "NOT_RUNNING"          // the pod or container is not running
	ErrNoOtherNode        Reason = "NO_OTHER_NODE"        // no other node can run the pod
	ErrOutcomeUnknown     Reason = "OUTCOME_UNKNOWN"      // the call failed, but the write may still have happened
	ErrPeerUnreachable    Reason = "PEER_UNREACHABLE"     // the leader can't connect to a joining coordinator yet
	ErrQuorumRisk         Reason = "QUORUM_RISK"          // the removal of the coordinator would stop or endanger the cluster
	ErrReceiverInUse      Reason = "RECEIVER_IN_USE"      // coordinators name all URLs of the receiver
	ErrRevisionCompacted  Reason = "REVISION_COMPACTED"   // the watch can't resume from this revision
	ErrRevisionConflict   Reason = "REVISION_CONFLICT"    // the object has changed since you read it
	ErrRotationBlocked    Reason = "ROTATION_BLOCKED"     // a server or a user is not ready for the next step of a CA rotation
	ErrRunsOnce           Reason = "RUNS_ONCE"            // the pod has started and never restarts, so it can't be moved
	ErrSecondInstanceRisk Reason = "SECOND_INSTANCE_RISK" // the move could leave two instances of the pod running
	ErrStopping           Reason = "STOPPING"             // the coordinator is stopping
	ErrStoreFull          Reason = "STORE_FULL"           // etcd has reached its quota, or its disk is full
	ErrTokenExpired       Reason = "TOKEN_EXPIRED"        // the token has expired
	ErrTokenFull          Reason = "TOKEN_FULL"           // nodes occupy all uses of an ephemeral token
	ErrTokenRevoked       Reason = "TOKEN_REVOKED"        // the token was revoked
	ErrTokenRole          Reason = "TOKEN_ROLE"           // the token is for another role
	ErrTokenUnknown       Reason = "TOKEN_UNKNOWN"        // the token does not exist
	ErrTokenUsed          Reason = "TOKEN_USED"           // the token has no uses left
	ErrTooLarge           Reason = "TOO_LARGE"            // the object is too large to store
	ErrTooManyRequests    Reason = "TOO_MANY_REQUESTS"    // too many snapshots, connections, or calls to one node
	ErrTooManyTokens      Reason = "TOO_MANY_TOKENS"      // the limit of tokens is reached
	ErrUnsupported        Reason = "UNSUPPORTED"          // the node does not support the request
	ErrWatchTooSlow       Reason = "WATCH_TOO_SLOW"       // the client read the events of its watch too slowly
)

// callError wraps a gRPC error, so that errors.Is and errors.As also find its Reason.
type callError struct{ error }

// withReason wraps a gRPC error. It returns nil and io.EOF unchanged, because callers compare them
// with ==.
func withReason(err error) error {
	if _, ok := status.FromError(err); err == nil || !ok {
		return err
	}
	return callError{err}
}

func (e callError) GRPCStatus() *status.Status { return status.Convert(e.error) }

func (e callError) Unwrap() error {
	causes := []error{e.error}
	if r := reason.Of(e.error); r != "" {
		causes = append(causes, Reason(r))
	}
	switch status.Code(e.error) {
	case codes.Canceled:
		causes = append(causes, context.Canceled)
	case codes.DeadlineExceeded:
		causes = append(causes, context.DeadlineExceeded)
	}
	return errors.Join(causes...)
}

// isRead reports whether a unary method changes nothing.
func isRead(method string) bool {
	return strings.HasPrefix(path.Base(method), "Get") || strings.HasPrefix(path.Base(method), "List")
}

// unaryErrors is an interceptor that adds the Reason to errors. It also repeats a failed call up to
// three times, but only if the call has certainly changed nothing. That is true in two cases: the
// server has answered NOT_LEADER, or the connection broke during a read. If the connection broke
// during a write, the write may have happened, so the error is ErrOutcomeUnknown.
func unaryErrors(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker,
	opts ...grpc.CallOption) error {
	for retries := 0; ; retries++ {
		// gRPC fills in the server's address only if it has sent the request.
		var server peer.Peer
		err := invoke(ctx, method, req, reply, cc, append(slices.Clip(opts), grpc.Peer(&server))...)
		broke := server.Addr != nil && status.Code(err) == codes.Unavailable && reason.Of(err) == ""
		if broke && !isRead(method) {
			// WithDetails cannot fail for these arguments.
			s, _ := status.Newf(codes.Unavailable, "the connection to %s broke during the call", server.Addr).
				WithDetails(&errdetails.ErrorInfo{Reason: string(ErrOutcomeUnknown), Domain: reason.Domain})
			return withReason(s.Err())
		}
		maySafelyRepeat := broke || reason.Of(err) == reason.NotLeader
		if !maySafelyRepeat || retries == 3 || !wake.Sleep(ctx, minBackoff) {
			return withReason(err)
		}
	}
}

func streamErrors(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer,
	opts ...grpc.CallOption) (grpc.ClientStream, error) {
	s, err := open(ctx, desc, cc, method, opts...)
	if err != nil {
		return nil, withReason(err)
	}
	return reasonStream{s}, nil
}

// reasonStream wraps only RecvMsg, because gRPC returns the server's error there. SendMsg returns
// io.EOF instead.
type reasonStream struct{ grpc.ClientStream }

func (s reasonStream) RecvMsg(m any) error { return withReason(s.ClientStream.RecvMsg(m)) }
