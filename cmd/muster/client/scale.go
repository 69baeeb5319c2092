package client

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/kind/display"
)

func scaleCommand(o *options) *cobra.Command {
	wanted, current := int32(0), int32(-1)
	cmd := &cobra.Command{
		Use: "scale deployment/NAME… --replicas N", Short: "Set the number of replicas of a Deployment",
		Example: "  muster scale deployment/site --replicas 5\n  muster scale deployment/site --replicas 5 --current-replicas 3",
		RunE: func(cmd *cobra.Command, args []string) error {
			switch {
			case !cmd.Flags().Changed("replicas"):
				return cli.Usagef("--replicas is required")
			case wanted < 0:
				return cli.Usagef("--replicas %d: must be at least 0", wanted)
			case current < -1:
				return cli.Usagef("--current-replicas %d: must be at least 0, or -1 for any", current)
			}
			names, err := deploymentNames("scale", args)
			if err != nil {
				return err
			}
			return o.withClient(cmd.Context(), func(ctx context.Context, c *client) error {
				for _, name := range names {
					_, err := editIfChanged(ctx, c, objectRef{deploymentKind, o.namespace, name}, func(d *musterv1.Deployment) error {
						if is := display.Replicas(d); current >= 0 && is != current {
							return fmt.Errorf("deployment/%s: expected replicas to be %d, was %d: correct or omit --current-replicas", name, current, is)
						}
						d.Spec.Replicas = &wanted
						return nil
					})
					if err != nil {
						return err
					}
					fmt.Fprintf(o.env.Stdout, "deployment/%s scaled\n", name)
				}
				return nil
			})
		},
	}
	cmd.Flags().Int32Var(&wanted, "replicas", 0, "desired number of pods, 0 to 10000 (required)")
	cmd.Flags().Int32Var(&current, "current-replicas", -1, "scale only if the current number matches; -1 skips the check")
	o.objectFlags(cmd, completeObjects(o))
	return cmd
}

// deploymentNames returns the names of the Deployments in args. It fails if an argument refers to anything else.
func deploymentNames(verb string, args []string) ([]string, error) {
	objects, err := parseObjects(args)
	if err != nil {
		return nil, err
	}
	var names []string
	for _, obj := range objects {
		if obj.kind != deploymentKind || obj.name == "" {
			return nil, cli.Usagef("%s: want deployment/NAME", verb)
		}
		names = append(names, obj.name)
	}
	return names, nil
}
