package client

import (
	"context"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/internal/kind"
	"github.com/musterhq/muster/internal/reason"
	"github.com/musterhq/muster/internal/spec"
)

// isImmutableError reports whether a write was rejected only because it changes immutable fields. It returns false if there is
// also another field error, because then recreating the object would fail too.
func isImmutableError(err error) bool {
	violations := cli.FieldViolations(err)
	for _, v := range violations {
		if v.GetReason() != spec.ReasonImmutable {
			return false
		}
	}
	return status.Code(err) == codes.InvalidArgument && len(violations) > 0
}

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
