package admin

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli/command"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/kind/display"
)

// cordonCommand returns "muster cordon" or, if unschedulable is false, "muster uncordon".
func cordonCommand(o *command.Options, unschedulable bool) *cobra.Command {
	verb, short := "uncordon", "Mark nodes as schedulable"
	long := short + ", and end their drains."
	if unschedulable {
		verb, short = "cordon", "Mark nodes as unschedulable"
		long = short + `. The cordon of an empty node counts as a drain: the machine may be away for 30 minutes
without an alert. Any other node gets that drain as soon as it is empty. See "muster drain".`
	}
	cmd := &cobra.Command{
		Use: verb + " NODE…", Short: short, Long: long, Args: cobra.MinimumNArgs(1),
		Example: "  muster " + verb + " node-1",
		RunE: o.Run(func(ctx context.Context, c *object.Client, args []string) error {
			for _, arg := range args {
				name := strings.TrimPrefix(arg, "node/")
				written, err := setCordon(ctx, o, c, name, verb, unschedulable)
				if err != nil {
					return err
				}
				if end := written.GetDrainEndTime(); end != nil {
					fmt.Fprintln(o.Env.Stderr, display.DrainNote(name, end.AsTime().Local()))
				}
			}
			return nil
		}),
	}
	o.ConnectFlags(cmd)
	cmd.ValidArgsFunction = command.CompleteNodes(o)
	return cmd
}

// setCordon cordons or uncordons a node, and prints that. It returns the node as it is stored now,
// or nil if nothing has changed.
func setCordon(ctx context.Context, o *command.Options, c *object.Client, name, verb string, unschedulable bool) (*musterv1.Node, error) {
	r, err := object.Edit(ctx, c, object.Ref{Kind: kind.Node, Namespace: "", Name: name}, func(n *musterv1.Node) error {
		if n.GetUnschedulable() == unschedulable {
			return object.ErrUnchanged
		}
		n.Unschedulable = unschedulable
		return nil
	})
	if errors.Is(err, object.ErrUnchanged) {
		fmt.Fprintf(o.Env.Stdout, "node/%s already %sed\n", name, verb)
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	fmt.Fprintf(o.Env.Stdout, "node/%s %sed\n", name, verb)
	return r.Object.(*musterv1.Node), nil
}
