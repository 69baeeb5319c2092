// Package apicall has what muster's own users of the API share: the commands, the page and the
// integrations. It explains failed calls (this file), and keeps the coordinators reachable without
// DNS (names.go).
//
// Package object calls the API for any kind, and package report reads the report of a month.
package apicall

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"syscall"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/reason"
	"github.com/musterhq/muster/internal/version"
)

// ServerError is the error of a gRPC call, together with the server that was called.
type ServerError struct {
	Target clientconfig.Context
	Err    error
}

func (e *ServerError) Error() string              { return status.Convert(e.Err).Message() }
func (e *ServerError) Unwrap() error              { return e.Err }
func (e *ServerError) GRPCStatus() *status.Status { return status.Convert(e.Err) }

// RenewalHint is the next step for a user whose certificate expires.
const RenewalHint = `ask an admin for a new one from "muster config export", or use the client.yaml in a coordinator's data directory`

// hints maps the reason of an API error to the next step for the user.
var hints = map[string]string{
	"REVISION_CONFLICT": "the object was modified concurrently; run the command again",
	"OUTCOME_UNKNOWN":   "check whether the change was made before you run the command again",
	"STORE_FULL": "free disk space, or delete objects and wait 10 minutes or restart a coordinator; " +
		"compact and defrag your own etcd",
	"NOT_BOUND":            `"muster describe pod NAME" shows why it is not scheduled`,
	"NOT_CORDONED":         `the node was uncordoned during the drain: run "muster drain" again`,
	"NOT_FROZEN":           `there is nothing to resume: "muster status" shows the state of the cluster`,
	"NOT_DEFERRED":         `there is nothing to resume: "muster get deployments -o wide" shows "deferring" while restarts are deferred`,
	"NODE_UNREACHABLE":     `"muster get nodes" shows its status; try again once it is Ready`,
	"SECOND_INSTANCE_RISK": "pass --accept-risk if you know that the old instance is dead",
	reason.ImageInUse:      "delete or move the pods that use it first",
	"NOT_RUNNING":          `"muster describe pod NAME" shows why it is not running`,
	"CANNOT_CONNECT":       `"muster get pod NAME -o wide" shows whether it is ready`,
	"TOO_MANY_REQUESTS":    "try again later",
	"NOT_LEADER":           "the cluster has no leader at the moment; run the command again",
	"NO_QUORUM":            "nothing was changed, so you can run the command again",
	"QUORUM_RISK":          `add or start another coordinator first; --force allows two voters`,
	"RECEIVER_IN_USE":      `remove it there, and restart each; if one is gone, run "muster delete coordinator NAME", and try again`,
	"STOPPING":             "the coordinator is stopping; run the command again",
	"TOKEN_USED":           `create a new one with "muster token create"`,
	"TOKEN_EXPIRED":        `create a new one with "muster token create"`,
	"TOKEN_UNKNOWN":        `create a new one with "muster token create"`,
	"DENIED":               "use a context with more rights (--context)",
	"TOO_LARGE":            "make the object smaller",
}

// FieldViolations returns the invalid fields that the gRPC status of err lists.
func FieldViolations(err error) (all []*errdetails.BadRequest_FieldViolation) {
	for _, d := range status.Convert(err).Details() {
		if bad, ok := d.(*errdetails.BadRequest); ok {
			all = append(all, bad.GetFieldViolations()...)
		}
	}
	return all
}

// fieldErrors returns one line for each invalid field.
func fieldErrors(err error) (lines []string) {
	for _, v := range FieldViolations(err) {
		line := v.GetDescription()
		if v.GetField() != "" {
			line = v.GetField() + ": " + line
		}
		lines = append(lines, line)
	}
	return lines
}

// Explain returns the message that the user sees for err: the cause and, if possible, the next
// step.
func Explain(err error) string {
	s, ok := status.FromError(err)
	if !ok {
		if errors.Is(err, context.DeadlineExceeded) {
			return context.DeadlineExceeded.Error() + ": pass a longer --timeout"
		}
		if errors.Is(err, syscall.EADDRINUSE) {
			return err.Error() + ": stop the process that uses the port, or choose another port (0 picks a free one)"
		}
		return err.Error()
	}
	msg := err.Error()
	if lines := fieldErrors(err); len(lines) > 0 {
		return strings.Join(lines, "\n")
	}
	if r := reason.Of(err); r != "" {
		if hint := hints[r]; hint != "" {
			return msg + ": " + hint
		}
		return msg
	}
	server := "the coordinator"
	if e, ok := errors.AsType[*ServerError](err); ok {
		server = fmt.Sprintf("%s (context %q)", e.Target.Server, e.Target.Name)
	}
	switch s.Code() {
	case codes.Unavailable:
		if expired, ok := errors.AsType[clientconfig.ExpiredError](err); ok {
			return fmt.Sprintf("cannot connect to %s: %v: %s", server, expired, RenewalHint)
		}
		if errors.Is(err, clientconfig.ErrCertificate) {
			return fmt.Sprintf("%s does not accept this context's certificates, or is another cluster (%s): "+
				"ask an admin for a new client.yaml, or use the one in its data directory", server, TransportCause(s.Message()))
		}
		return fmt.Sprintf(`cannot reach %s: %s: check that the coordinator is running, start a cluster with "muster dev", or pass --context`,
			server,
			TransportCause(s.Message()))
	case codes.DeadlineExceeded:
		return fmt.Sprintf("timed out waiting for %s: try again, or pass a longer --timeout", server)
	case codes.Unimplemented:
		return fmt.Sprintf("%s does not support this call (%s): its version differs from this client's (%s)", server,
			s.Message(), version.Version)
	case codes.Unauthenticated, codes.PermissionDenied:
		return msg + ": use a context with more rights (--context)"
	case codes.Internal, codes.Unknown:
		return fmt.Sprintf("%s failed: %s: see its log for the cause", server, msg)
	}
	return msg
}

// TransportCause extracts the root cause, such as "connection refused", from a gRPC connection
// error. gRPC passes on the cause only as text. The result is for display only.
func TransportCause(msg string) string {
	parts := strings.Split(strings.Trim(msg, `"`), ": ")
	return strings.Trim(parts[len(parts)-1], `"`)
}
