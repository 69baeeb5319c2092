package gateway

import (
	"errors"
	"fmt"
	"net/http"
	"strings"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/protoadapt"

	"github.com/musterhq/muster/client"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/reason"
)

// These limit how much of a request an error repeats.
const maxFieldBytes, maxProblemBytes = 200, 1000

// writeError responds with an error as a google.rpc.Status.
func writeError(w http.ResponseWriter, err error) {
	s := status.Convert(err)
	code := runtime.HTTPStatusFromCode(s.Code())
	wrongMethod, isWrongMethod := errors.AsType[*methodError](err)
	switch {
	case isWrongMethod:
		code = http.StatusMethodNotAllowed
		w.Header().Set("Allow", strings.Join(wrongMethod.allowed, ", "))
	case reason.Of(err) == string(client.ErrTooLarge):
		// The gRPC code would give 429, which tells a client to try again.
		code = http.StatusRequestEntityTooLarge
	case code == http.StatusUnauthorized:
		w.Header().Set("WWW-Authenticate", "Bearer")
	}
	body, err := marshaler.Marshal(s.Proto())
	if err != nil {
		// A newer coordinator may send a detail whose type this program does not know.
		body, _ = marshaler.Marshal(status.New(s.Code(), strings.ToValidUTF8(s.Message(), "?")).Proto())
	}
	w.WriteHeader(code)
	_, _ = w.Write(body) // fails only if the client has gone
}

// methodError means that a path exists, but not with the request's HTTP method.
type methodError struct {
	method  string
	allowed []string
}

func (e *methodError) Error() string {
	return fmt.Sprintf("this path takes %s, not %s", strings.Join(e.allowed, ", "), excerpt.Truncate(e.method, maxFieldBytes))
}

// GRPCStatus lets package status convert the error.
func (e *methodError) GRPCStatus() *status.Status {
	return status.Convert(newError(codes.InvalidArgument, client.ErrInvalid, e.Error()))
}

// newError returns an error in the form that the coordinator uses.
func newError(code codes.Code, why client.Reason, message string, details ...protoadapt.MessageV1) error {
	info := &errdetails.ErrorInfo{Reason: string(why), Domain: reason.Domain}
	// WithDetails fails only for the code OK, and for text that is not UTF-8.
	s, _ := status.New(code, message).WithDetails(append([]protoadapt.MessageV1{info}, details...)...)
	return s.Err()
}

// invalid returns the error for a bad field. Both arguments may contain any text from the request.
func invalid(field, problem string) error {
	field = excerpt.Truncate(field, maxFieldBytes)
	problem = excerpt.Truncate(problem, maxProblemBytes)
	violations := []*errdetails.BadRequest_FieldViolation{{Field: field, Description: problem}}
	return newError(codes.InvalidArgument, client.ErrInvalid, field+": "+problem, &errdetails.BadRequest{FieldViolations: violations})
}

func unauthenticated(message string) error {
	return newError(codes.Unauthenticated, client.ErrNoCredentials, message)
}

func denied(message string) error { return newError(codes.PermissionDenied, client.ErrDenied, message) }

func notFound(message string) error { return newError(codes.NotFound, client.ErrNotFound, message) }

func tooLarge(message string) error {
	return newError(codes.ResourceExhausted, client.ErrTooLarge, message)
}

func tooMany(message string) error {
	return newError(codes.ResourceExhausted, client.ErrTooManyRequests, message)
}
