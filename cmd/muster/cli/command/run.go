package command

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/internal/apicall"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/identity"
)

// Target loads the client config and returns the selected context.
func (o *Options) Target() (clientconfig.Context, error) { return o.Config.Target(o.Env) }

// connect returns a client for the selected context and sets the default namespace. It does not
// send a request.
func (o *Options) connect() (*object.Client, error) {
	target, err := o.Target()
	if err != nil {
		return nil, err
	}
	o.namespaceDefaulted = o.namespaceDefaulted || o.Namespace == ""
	o.Namespace = cmp.Or(o.Namespace, target.Namespace, "default")
	return object.Dial(target)
}

// WithClient calls f with a client and a context that expires after --timeout. It closes the client
// afterwards.
func (o *Options) WithClient(ctx context.Context, f func(context.Context, *object.Client) error) error {
	if o.Timeout < 0 {
		return cli.Usagef("--timeout %v: must not be negative", o.Timeout)
	}
	c, err := o.connect()
	if err != nil {
		return err
	}
	defer c.Close()
	if o.Timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, o.Timeout)
		defer cancel()
	}
	err = f(ctx, c)
	// The cluster knows only the newest certificate of each name, and this may be an older one.
	start, end := c.Target.Validity()
	life := identity.Lifetime{Issued: start, Expires: end}
	if now := time.Now(); now.Before(end) && life.Warns(now) {
		c.Warnings = append(c.Warnings, "your certificate expires on "+end.UTC().Format(time.DateOnly)+": "+apicall.RenewalHint)
	}
	for _, warning := range c.Warnings {
		fmt.Fprintln(o.Env.Stderr, "warning:", excerpt.OneLine(warning))
	}
	return err
}

// Run returns a cobra RunE function that calls f through WithClient.
func (o *Options) Run(f func(ctx context.Context, c *object.Client, args []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		return o.WithClient(cmd.Context(), func(ctx context.Context, c *object.Client) error { return f(ctx, c, args) })
	}
}

// RunOnPod is like Run, but for a command whose first argument is POD or pod/POD. It passes the
// pod's name to f.
func (o *Options) RunOnPod(f func(ctx context.Context, c *object.Client, name string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		name, err := PodName(args[0])
		if err != nil {
			return err
		}
		return o.WithClient(cmd.Context(), func(ctx context.Context, c *object.Client) error { return f(ctx, c, name) })
	}
}

// WarnOfDropped prints a warning if n is not zero. n is the number of probe attempts that the
// server has dropped from a stream, because the client was reading too slowly.
func (o *Options) WarnOfDropped(n uint64) {
	if n > 0 {
		fmt.Fprintf(o.Env.Stderr, "%d attempts dropped: the output is read too slowly\n", n)
	}
}
