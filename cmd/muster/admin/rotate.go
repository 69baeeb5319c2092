package admin

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/wake"
)

// rotationTimeout is how long "muster rotate" waits without progress before it fails. That is
// enough time, because a running node gets its new certificate within seconds.
const rotationTimeout = 30 * time.Second

func rotateCommand(o *command.Options) *cobra.Command {
	start := &cobra.Command{
		Use: "start", Args: cobra.NoArgs, Short: "Create a new CA and gossip key, and move all servers to them",
		Long: `Create a new CA and a new gossip key, and wait until all coordinators and nodes have them. No pod restarts.
The old CA stays valid until "muster rotate finish". In between, give new certificates to your users and programs.
The command fails if a server makes no progress for 30s. The rotation continues, and you can run the command again.`,
		Example: "  muster rotate start",
		RunE: o.Run(func(ctx context.Context, c *object.Client, _ []string) error {
			r, err := c.Credentials.StartRotation(ctx, &musterv1.StartRotationRequest{})
			if err != nil {
				return err
			}
			if ids := r.GetTokenIds(); len(ids) > 0 {
				fmt.Fprintf(o.Env.Stdout, "these ephemeral tokens end with the old CA: %s: create new ones for your launch templates, "+
					"and for the machines that should be able to join again\n", strings.Join(ids, ", "))
			}
			return awaitRotation(ctx, o, c, "all servers use the new CA: replace the certificates of users and programs "+
				`with "muster config export --role ROLE --user NAME DIR", replace their tokens, and then run "muster rotate finish"`)
		}),
	}
	req := &musterv1.FinishRotationRequest{}
	finish := &cobra.Command{
		Use: "finish", Args: cobra.NoArgs, Short: "Refuse the old CA and gossip key from now on",
		Long: `End the rotation. Certificates and tokens from before "muster rotate start" stop working, and their connections end.
Take a new snapshot afterwards, because the nodes don't trust the CA in older ones.`,
		Example: "  muster rotate finish",
		RunE: o.Run(func(ctx context.Context, c *object.Client, _ []string) error {
			if _, err := c.Credentials.FinishRotation(ctx, req); err != nil {
				return err
			}
			return awaitRotation(ctx, o, c, "the cluster accepts only its newest CA")
		}),
	}
	finish.Flags().BoolVar(&req.Force, "force", false, "finish although users or nodes have only old credentials; such nodes need a new token")
	o.ConnectFlags(start)
	o.ConnectFlags(finish)
	return cli.Parent("rotate", "Replace the cluster's CA and gossip key", start, finish)
}

// awaitRotation waits until all coordinators and nodes have applied the current step of the CA
// rotation, and prints the progress. At the end, it prints the text in the parameter done.
func awaitRotation(ctx context.Context, o *command.Options, c *object.Client, done string) error {
	waiting := "a coordinator"
	for progress := time.Now(); time.Since(progress) < rotationTimeout; {
		r, err := c.Credentials.GetRotation(ctx, &musterv1.GetRotationRequest{})
		now := waiting
		switch {
		case status.Code(err) == codes.Unavailable:
			// The coordinators restart during a rotation, so keep waiting.
		case err != nil:
			return err
		case len(r.GetPendingCoordinators()) > 0:
			now = "coordinator " + r.GetPendingCoordinators()[0]
		case len(r.GetPendingNodes()) > 0:
			now = "the nodes " + excerpt.List(r.GetPendingNodes())
		default:
			fmt.Fprintln(o.Env.Stdout, done)
			return nil
		}
		if now != waiting {
			waiting = now
			progress = time.Now()
			fmt.Fprintln(o.Env.Stderr, "waiting for", waiting)
		}
		if !wake.Sleep(ctx, 500*time.Millisecond) {
			return ctx.Err()
		}
	}
	return fmt.Errorf("still waiting for %s: start what is down, and run the command again", waiting)
}
