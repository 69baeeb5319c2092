package object

import (
	"context"
	"fmt"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/reason"
)

// WrapPodNotFound replaces a NotFound error with one that names the pod. NotFound can also mean
// that only a container is missing, so WrapPodNotFound first looks up the pod. Unless the pod is
// missing, it returns err unchanged.
func WrapPodNotFound(ctx context.Context, c *Client, namespace, name string, err error) error {
	if reason.Of(err) == reason.NotFound {
		if _, podErr := c.Get(ctx, kind.Pod, namespace, name); reason.Of(podErr) == reason.NotFound {
			return &NotFoundError{Kind: kind.Pod, Namespace: namespace, Name: name}
		}
	}
	return err
}

// NotFoundError is the error for a missing object. Its message suggests how to list the existing
// ones.
type NotFoundError struct {
	Kind            *kind.Kind
	Namespace, Name string
}

func (e *NotFoundError) Error() string {
	if !e.Kind.Namespaced {
		return fmt.Sprintf(`%s %q not found: "muster get %s" lists them`, e.Kind.Singular(), e.Name, e.Kind.Plural())
	}
	return fmt.Sprintf(`%s %q not found in namespace %q: "muster get %s -A" lists them`,
		e.Kind.Singular(), e.Name, e.Namespace, e.Kind.Plural())
}

// GRPCStatus gives the error the code NotFound, like the API error that it replaces.
func (e *NotFoundError) GRPCStatus() *status.Status { return status.New(codes.NotFound, e.Error()) }

// WrapNotFound replaces a NotFound error with one that names the object and suggests a command.
// Other errors are unchanged.
func (t Ref) WrapNotFound(err error) error {
	if status.Code(err) == codes.NotFound {
		return &NotFoundError{Kind: t.Kind, Namespace: t.Namespace, Name: t.Name}
	}
	return err
}
