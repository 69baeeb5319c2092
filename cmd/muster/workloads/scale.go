package workloads

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/kind"
)

// ScaleCommand returns "muster scale".
func ScaleCommand(o *command.Options) *cobra.Command {
	wanted, current := int32(0), int32(-1)
	cmd := &cobra.Command{
		Use: "scale TYPE/NAME… --replicas N", Short: "Set the number of replicas of a Deployment or StatefulSet",
		Example: "  muster scale deployment/site --replicas 5\n  muster scale statefulset/db --replicas 5 --current-replicas 3",
		RunE: func(cmd *cobra.Command, args []string) error {
			switch {
			case !cmd.Flags().Changed("replicas"):
				return cli.Usagef("--replicas is required")
			case wanted < 0:
				return cli.Usagef("--replicas %d: must be at least 0", wanted)
			case current < -1:
				return cli.Usagef("--current-replicas %d: must be at least 0, or -1 for any", current)
			}
			names, err := workloadNames("scale", args, (*kind.Kind).Scalable, "deployment/NAME or statefulset/NAME")
			if err != nil {
				return err
			}
			return o.WithClient(cmd.Context(), func(ctx context.Context, c *object.Client) error {
				for _, w := range names {
					t := o.Ref(w.Kind, w.Name)
					_, err := object.EditIfChanged(ctx, c, t, func(m kind.Message) error {
						if is, _ := kind.WorkloadOf(m).Replicas(); current >= 0 && is != current {
							return fmt.Errorf("%s: expected replicas to be %d, was %d: correct or omit --current-replicas", t, current, is)
						}
						kind.WorkloadOf(m).SetReplicas(wanted)
						return nil
					})
					if err != nil {
						return err
					}
					fmt.Fprintf(o.Env.Stdout, "%s scaled\n", t)
				}
				return nil
			})
		},
	}
	cmd.Flags().Int32Var(&wanted, "replicas", 0, "desired number of pods, 0 to 10000 (required)")
	cmd.Flags().Int32Var(&current, "current-replicas", -1, "scale only if the current number matches; -1 skips the check")
	o.ObjectFlags(cmd, command.CompleteObjects(o))
	return cmd
}

// workloadNames parses args, which must name objects of the accepted kinds. The parameter want
// lists these kinds for the error message.
func workloadNames(verb string, args []string, accepted func(*kind.Kind) bool, want string) ([]object.Name, error) {
	objects, err := command.ParseNames(args)
	for _, obj := range objects {
		if !accepted(obj.Kind) || obj.Name == "" {
			return nil, cli.Usagef("%s: want %s", verb, want)
		}
	}
	return objects, err
}
