package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"syscall"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/reason"
	"github.com/musterhq/muster/internal/version"
)

// Exit statuses.
const (
	ExitFailed = 1
	ExitUsage  = 2
	// ExitConfig (EX_CONFIG) stops systemd from restarting a server whose settings are invalid or whose data needs repair.
	// ExitUsage would be ambiguous, because a Go panic also exits with status 2.
	ExitConfig = 78
)

// ExitCode is an error that makes [Run] return this exit status without printing a message.
type ExitCode int

func (e ExitCode) Error() string { return fmt.Sprintf("command ended with exit code %d", int(e)) }

// ErrReported is returned by a command that failed and has already printed the reason.
var ErrReported = errors.New("reported")

// ReportIfInterrupted prints err and returns [ErrReported] if ctx is canceled and err has another cause. Otherwise it returns err.
// It is for errors that the user must see even after Ctrl-C, such as a failed cleanup.
func ReportIfInterrupted(ctx context.Context, stderr io.Writer, err error) error {
	if err == nil || ctx.Err() == nil || errors.Is(err, context.Canceled) {
		return err
	}
	fmt.Fprintln(stderr, Explain(err))
	return ErrReported
}

type usageError struct{ error }

func (e usageError) Unwrap() error { return e.error }

// Usage marks err as a mistake in the command line, so that [Run] points to --help and returns [ExitUsage]. Usage(nil) is nil.
func Usage(err error) error {
	if err == nil {
		return nil
	}
	return usageError{err}
}

// Usagef is like [Usage] with a formatted message.
func Usagef(format string, args ...any) error { return Usage(fmt.Errorf(format, args...)) }

// NotBuilt returns the error for a feature that muster does not have yet.
func NotBuilt(feature string) error { return errors.New(feature + ": not built yet") }

// ServerError is the error of a gRPC call, together with the server that was called.
type ServerError struct {
	Target clientconfig.Context
	Err    error
}

func (e *ServerError) Error() string              { return status.Convert(e.Err).Message() }
func (e *ServerError) Unwrap() error              { return e.Err }
func (e *ServerError) GRPCStatus() *status.Status { return status.Convert(e.Err) }

// hints are the next steps by the reason that the coordinator gives; reasons are part of the API.
var hints = map[string]string{
	"NOT_FOUND":            `"muster get TYPE -A" lists what there is`,
	"REVISION_CONFLICT":    "it was changed at the same moment; run the command again",
	"OUTCOME_UNKNOWN":      "look whether it was done, then run the command again",
	"STORE_FULL":           "the store takes no writes until it is compacted or given more room",
	"NODE_IN_USE":          "stop its agent and let its pods move first",
	"NOT_BOUND":            `"muster describe pod NAME" says why it is not placed`,
	"NOT_FROZEN":           `there is nothing to resume: "muster status" shows how the cluster is doing`,
	"NOT_HELD":             `there is nothing to resume: "muster get deployments -o wide" shows whose restarts are held`,
	"NODE_UNREACHABLE":     `"muster get nodes" shows where it stands; try again once it is Ready`,
	"SECOND_INSTANCE_RISK": "pass --accept-risk if you know that the old instance is dead",
	reason.NoOtherNode:     "uncordon or add a node, or delete the pod",
	reason.ImageInUse:      "delete or move the pods that use it first",
	"NOT_RUNNING":          `"muster describe pod NAME" says why it does not run`,
	"CANNOT_CONNECT":       `"muster get pod NAME -o wide" shows whether it is ready`,
	"TOO_MANY_REQUESTS":    "end some of what is under way on that node, or try again later",
	"NOT_LEADER":           "no coordinator leads just now; run the command again",
	"STOPPING":             "the coordinator is stopping; run the command again",
	"TOKEN_USED":           `make another with "muster token create"`,
	"TOKEN_EXPIRED":        `make another with "muster token create"`,
	"TOKEN_UNKNOWN":        `make another with "muster token create"`,
	"DENIED":               "use a context with more rights (--context)",
	"TOO_LARGE":            "make the object smaller",
}

// FieldErrors are the field violations of a refused request, one line each.
func FieldErrors(err error) []string {
	s, ok := status.FromError(err)
	if !ok {
		return nil
	}
	var lines []string
	for _, d := range s.Details() {
		if bad, ok := d.(*errdetails.BadRequest); ok {
			for _, v := range bad.GetFieldViolations() {
				line := v.GetDescription()
				if v.GetField() != "" {
					line = v.GetField() + ": " + line
				}
				lines = append(lines, line)
			}
		}
	}
	return lines
}

// Explain is what a person reads of err: what went wrong, and the next step.
func Explain(err error) string {
	s, ok := status.FromError(err)
	if !ok {
		if errors.Is(err, context.DeadlineExceeded) {
			return context.DeadlineExceeded.Error() + ": pass a longer --timeout"
		}
		if errors.Is(err, syscall.EADDRINUSE) {
			return err.Error() + ": stop what has it, or choose another port (0: any free one)"
		}
		return err.Error()
	}
	msg := err.Error()
	if lines := FieldErrors(err); len(lines) > 0 {
		return strings.Join(lines, "\n")
	}
	if r := reason.Of(err); r != "" {
		if hint := hints[r]; hint != "" {
			return msg + ": " + hint
		}
		return msg
	}
	server := "the coordinator"
	if e := (*ServerError)(nil); errors.As(err, &e) {
		server = fmt.Sprintf("%s (context %q)", e.Target.Server, e.Target.Name)
	}
	switch s.Code() {
	case codes.Unavailable:
		if strings.Contains(s.Message(), "handshake failed") || strings.Contains(s.Message(), "tls:") {
			return fmt.Sprintf("%s does not accept this context's certificates, or is another cluster (%s): take the client.yaml of its data directory", server, transportCause(s.Message()))
		}
		return fmt.Sprintf(`cannot reach %s: %s: is it running? start one with "muster dev", or pass --context`, server, transportCause(s.Message()))
	case codes.DeadlineExceeded:
		return fmt.Sprintf("%s did not answer in time: try again, or pass a longer --timeout", server)
	case codes.Unimplemented:
		return fmt.Sprintf("%s does not know this call (%s): it is of another version than this client (%s)", server, s.Message(), version.Version)
	case codes.Unauthenticated, codes.PermissionDenied:
		return msg + ": use a context with more rights (--context)"
	case codes.Internal, codes.Unknown:
		return fmt.Sprintf("%s failed: %s: its log has the cause", server, msg)
	}
	return msg
}

// transportCause is the last part of gRPC's words about a connection, the one that says why.
func transportCause(msg string) string {
	parts := strings.Split(strings.Trim(msg, `"`), ": ")
	return strings.Trim(parts[len(parts)-1], `"`)
}
