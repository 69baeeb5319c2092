package client

import (
	"context"
	"fmt"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/kind"
	"github.com/musterhq/muster/internal/reason"
)

// wrapPodNotFound replaces a NotFound error with one that names the pod. NotFound can also mean that only a container is missing, so
// wrapPodNotFound first looks up the pod. Unless the pod is missing, it returns err unchanged.
func wrapPodNotFound(ctx context.Context, c *client, namespace, name string, err error) error {
	if reason.Of(err) == reason.NotFound {
		if _, podErr := c.get(ctx, kind.Pod, namespace, name); reason.Of(podErr) == reason.NotFound {
			return &notFoundError{kind: kind.Pod, namespace: namespace, name: name}
		}
	}
	return err
}

// notFoundError is the error for a missing object. Its message suggests how to list the existing ones.
type notFoundError struct {
	kind            *kind.Kind
	namespace, name string
}

func (e *notFoundError) Error() string {
	if !e.kind.Namespaced {
		return fmt.Sprintf(`%s %q not found: "muster get %s" lists them`, e.kind.Singular(), e.name, e.kind.Plural())
	}
	return fmt.Sprintf(`%s %q not found in namespace %q: "muster get %s -A" lists them`,
		e.kind.Singular(), e.name, e.namespace, e.kind.Plural())
}

// GRPCStatus gives the error the code NotFound, like the API error that it replaces.
func (e *notFoundError) GRPCStatus() *status.Status { return status.New(codes.NotFound, e.Error()) }

// wrapNotFound replaces a NotFound error with one that names the object and suggests a command. Other errors are unchanged.
func (t objectRef) wrapNotFound(err error) error {
	if status.Code(err) == codes.NotFound {
		return &notFoundError{kind: t.kind, namespace: t.namespace, name: t.name}
	}
	return err
}
