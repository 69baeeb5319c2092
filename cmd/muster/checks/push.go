package checks

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/cmd/muster/cli/command"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/spec"
)

// ensureToken returns the token for a new push check. A job reports to such a check through a URL
// that contains the token. If the check's Secret is missing, ensureToken creates the Secret with a
// new token. An existing Secret is kept, so that the job's URL still works if a check is deleted
// and created again.
func ensureToken(ctx context.Context, c *object.Client, chk *check.Check) (string, error) {
	// The Secret must not be created for a check that the cluster will refuse. So first make sure
	// that the name is free and the check is valid. If the name is taken, return no error, because
	// the caller's Create request reports it.
	if _, err := c.Checks.GetCheck(ctx, &musterv1.GetCheckRequest{Namespace: chk.Namespace, Name: chk.Name}); err == nil {
		return "", nil
	}
	if _, err := kind.Check.Call(ctx, c, kind.Create, kind.Request{Object: kind.Check.ToProto(chk), ValidateOnly: true}); err != nil {
		return "", err
	}
	push := chk.Spec.Probe.Push
	secret := &spec.Secret{
		Meta: spec.Meta{Namespace: chk.Namespace, Name: push.SecretName}, Data: map[string][]byte{check.SecretKeyToken: []byte(rand.Text())},
	}
	stored, err := kind.Secret.Call(ctx, c, kind.Get, kind.Request{Namespace: secret.Namespace, Name: secret.Name})
	if status.Code(err) == codes.NotFound {
		stored, err = kind.Secret.Call(ctx, c, kind.Create, kind.Request{Object: kind.Secret.ToProto(secret)})
	}
	if err != nil {
		return "", err
	}
	token := string(stored.Object.(*musterv1.Secret).GetData()[check.SecretKeyToken])
	if check.HashToken(token) == "" {
		return "", errors.New(push.WhyNoToken())
	}
	return token, nil
}

// printPingPath prints the address and the URL path that a job must request to report to its push
// check. With -o, it prints to stderr, so that stdout has only the manifest.
func printPingPath(ctx context.Context, o *command.Options, c *object.Client, token string) {
	out := o.Env.Stdout
	if o.Output != "" {
		out = o.Env.Stderr
	}
	if address := c.PingAddress(ctx); address != "" {
		fmt.Fprintln(out, "ping address:", address)
	}
	fmt.Fprintln(out, "ping path: /ping/"+token)
}
