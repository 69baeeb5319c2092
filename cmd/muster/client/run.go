package client

import (
	"cmp"
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
)

// connect returns a client for the selected context and sets the default namespace. It does not send a request.
func (o *options) connect() (*client, error) {
	target, err := o.config.Target(o.env)
	if err != nil {
		return nil, err
	}
	o.namespaceGiven, o.namespace = o.namespace != "", cmp.Or(o.namespace, target.Namespace, "default")
	return dial(target)
}

// withClient calls f with a client and a context that expires after --timeout. It closes the client afterwards.
func (o *options) withClient(ctx context.Context, f func(context.Context, *client) error) error {
	if o.timeout < 0 {
		return cli.Usagef("--timeout %v: must not be negative", o.timeout)
	}
	c, err := o.connect()
	if err != nil {
		return err
	}
	defer c.Close()
	if o.timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, o.timeout)
		defer cancel()
	}
	return f(ctx, c)
}

// run returns a cobra RunE function that calls f through withClient.
func (o *options) run(f func(ctx context.Context, c *client, args []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		return o.withClient(cmd.Context(), func(ctx context.Context, c *client) error { return f(ctx, c, args) })
	}
}

// runOnPod is like options.run, but for a command whose first argument is POD or pod/POD. It passes the pod's name to f.
func (o *options) runOnPod(f func(ctx context.Context, c *client, name string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		name, err := podName(args[0])
		if err != nil {
			return err
		}
		return o.withClient(cmd.Context(), func(ctx context.Context, c *client) error { return f(ctx, c, name) })
	}
}

func (o *options) warnOfDropped(n uint64) {
	if n > 0 {
		fmt.Fprintf(o.env.Stderr, "%d attempts dropped: the output is read too slowly\n", n)
	}
}
