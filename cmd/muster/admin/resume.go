package admin

import (
	"context"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/checks"
	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/kind"
)

func resumeCommand(o *command.Options) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "resume [deployment/NAME… | check/NAME… | notice/NAME… | -l SELECTOR | --all]",
		Short: "Resume frozen failover, deferred restarts or paused checks",
		Long: `Without an argument, resume failover after it was frozen. "muster status" shows why it is frozen.

With a Deployment, release the restarts that are deferred because too many of its pods fail liveness. The pods restart
one at a time, each after the previous one is live or the restart window has passed.

With checks, -l or --all, end the pauses of these checks.

With a notice, end it now. If it has a schedule, only the open window ends.`,
		Example: `  muster resume
  muster resume deployment/site
  muster resume check/shop`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) > 0 {
				return resumeRestarts(cmd.Context(), o, args)
			}
			return o.WithClient(cmd.Context(), func(ctx context.Context, c *object.Client) error {
				if _, err := c.Cluster.Resume(ctx, &musterv1.ResumeRequest{}); err != nil {
					return err
				}
				fmt.Fprintln(o.Env.Stdout, "failover resumed")
				return nil
			})
		},
	}
	checks.AcceptResume(o, cmd)
	o.ObjectFlags(cmd, command.CompleteObjects(o))
	return cmd
}

// resumeRestarts allows the deferred restarts of the named Deployments. muster defers restarts if
// too many pods of a Deployment fail their liveness probes at the same time.
func resumeRestarts(ctx context.Context, o *command.Options, args []string) error {
	names, err := command.ParseNames(args)
	if err != nil {
		return err
	}
	if slices.ContainsFunc(names, func(n object.Name) bool { return n.Kind != kind.Deployment || n.Name == "" }) {
		return cli.Usagef("resume: want deployment/NAME")
	}
	return o.WithClient(ctx, func(ctx context.Context, c *object.Client) error {
		for _, n := range names {
			t := o.Ref(kind.Deployment, n.Name)
			if _, err := c.Cluster.Resume(ctx, &musterv1.ResumeRequest{Target: t.String(), Namespace: o.Namespace}); err != nil {
				return t.WrapNotFound(err)
			}
			fmt.Fprintf(o.Env.Stdout, "%s: restarts resumed, one at a time\n", t)
		}
		return nil
	})
}
