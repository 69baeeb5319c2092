package admin

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli/command"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/kind"
)

func moveCommand(o *command.Options) *cobra.Command {
	risk := false
	cmd := &cobra.Command{
		Use: "move POD", Args: cobra.ExactArgs(1), Short: "Move a pod to another node",
		Long: `Stop a pod and start it on another node. The command returns immediately; "muster get failovers" shows the progress.

A pod waits for a lost node if an old instance may still run there. This affects the failover class stay, and fenced
pods whose old instance was not fenced. "muster why POD" names the node, and --accept-risk ends the wait.
After a restore, a pod with a new local claim waits until all nodes have connected. --accept-risk starts it without data.

A pod with restartPolicy Never that may have started does not move. On a lost node, --accept-risk marks it as Failed.`,
		Example: `  muster move web
  muster move web --accept-risk   # only if you know that the old instance is dead`,
		RunE: o.RunOnPod(func(ctx context.Context, c *object.Client, name string) error {
			if _, err := c.Pods.MovePod(ctx, &musterv1.MovePodRequest{Namespace: o.Namespace, Name: name, AcceptRisk: risk}); err != nil {
				return o.Ref(kind.Pod, name).WrapNotFound(err)
			}
			result := "moving"
			if r, err := c.Pods.GetPod(ctx, &musterv1.GetPodRequest{Namespace: o.Namespace, Name: name}); err == nil && runsOnce(r.GetPod()) {
				result = "has restartPolicy Never: it moves only if it has certainly not started, and fails otherwise"
			}
			fmt.Fprintf(o.Env.Stdout, "pod/%s %s\n", name, result)
			return nil
		}),
	}
	cmd.Flags().BoolVar(&risk, "accept-risk", false, "do not wait for a lost node; two instances may then write to the same data")
	o.ObjectFlags(cmd, command.CompletePod(o))
	return cmd
}
