package checks

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/kind"
)

// NowCommand returns "muster probe now". It calls probePods if the argument is neither a check nor
// a URL.
func NowCommand(o *command.Options, probePods func(*cobra.Command, []string) error) *cobra.Command {
	req := &musterv1.RunCheckRequest{}
	cmd := &cobra.Command{
		Use: "now POD|TYPE/NAME|URL", Short: "Probe a pod, a workload, a check or a URL, at once",
		Long: `Make one attempt from each node that probes the check's targets, or from three nodes for a URL. For a pod, or for all pods
of a workload, make one attempt of each active probe. This changes no verdict and no history, and needs the role responder.
The exit status is 1 if an attempt fails, or if none passes.

With --trace, also print each node's path. That allows at most 20 targets, and can take a minute.`,
		Example: "  muster probe now check/shop\n  muster probe now deployment/web\n" +
			"  muster probe now tcp://10.0.0.11:5432 --all-nodes --trace",
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) != 1 && checkName(args) == "" {
				return cli.Usagef("want one pod, one TYPE/NAME, or one URL such as https://example.com/")
			}
			if check.HandlerOf(args[0]) == check.HandlerPush {
				return cli.Usagef("no node probes a push:// target")
			}
			return nil
		},
		RunE: o.Run(func(ctx context.Context, c *object.Client, args []string) error {
			req.Name = checkName(args)
			if req.Name != "" {
				req.Namespace = o.Namespace
			} else {
				req.Check = &musterv1.Check{Meta: &musterv1.ObjectMeta{Namespace: o.Namespace, Name: "now"}, Spec: &musterv1.CheckSpec{Targets: args}}
			}
			err := Try(ctx, o, c, req)
			if len(apicall.FieldViolations(err)) > 0 {
				return fmt.Errorf("%s\nA URL alone works with %s. For others, apply a check", apicall.Explain(err), check.SchemesWithoutSettings())
			}
			return o.Ref(kind.Check, req.Name).WrapNotFound(err)
		}),
	}
	probeTargets := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		switch {
		case checkName(args) != "" || strings.Contains(args[0], "://"):
			return probeTargets(cmd, args)
		case req.AllNodes || req.Trace:
			return cli.Usagef("--all-nodes and --trace apply only to check/NAME, or to a URL such as https://example.com/")
		}
		return suggestCheck(cmd.Context(), o, probePods(cmd, args))
	}
	cmd.Flags().BoolVar(&req.AllNodes, "all-nodes", false, "use every node that from.nodeSelector and from.secretsOnOutposts allow")
	cmd.Flags().BoolVar(&req.Trace, "trace", false, "also print the routers between each node and the target")
	o.ObjectFlags(cmd, command.CompleteObjects(o))
	o.OutputFlag(cmd, "table", "json")
	return cmd
}
