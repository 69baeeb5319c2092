package admin

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/client/command"
	"github.com/musterhq/muster/cmd/muster/client/object"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind"
)

// cordonCommand returns "muster cordon" or, if unschedulable is false, "muster uncordon".
func cordonCommand(o *command.Options, unschedulable bool) *cobra.Command {
	verb, short := "uncordon", "Mark nodes as schedulable"
	long := short + ", and end their drains."
	if unschedulable {
		verb, short = "cordon", "Mark nodes as unschedulable"
		long = short + `. The cordon of an empty node counts as a drain: the machine may be away for 30 minutes
without an alert. See "muster drain".`
	}
	cmd := &cobra.Command{
		Use: verb + " NODE…", Short: short, Long: long, Args: cobra.MinimumNArgs(1),
		Example: "  muster " + verb + " node-1",
		RunE: o.Run(func(ctx context.Context, c *object.Client, args []string) error {
			for _, arg := range args {
				if err := setCordon(ctx, o, c, strings.TrimPrefix(arg, "node/"), verb, unschedulable); err != nil {
					return err
				}
			}
			return nil
		}),
	}
	o.ConnectFlags(cmd)
	cmd.ValidArgsFunction = command.CompleteNodes(o)
	return cmd
}

func setCordon(ctx context.Context, o *command.Options, c *object.Client, name, verb string, unschedulable bool) error {
	changed, err := object.EditIfChanged(ctx, c, object.Ref{Kind: kind.Node, Namespace: "", Name: name}, func(n *musterv1.Node) error {
		n.Unschedulable = unschedulable
		return nil
	})
	if err != nil {
		return err
	} else if !changed {
		verb = "already " + verb
	}
	fmt.Fprintf(o.Env.Stdout, "node/%s %sed\n", name, verb)
	return nil
}
