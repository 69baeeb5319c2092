package client

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/musterhq/muster/cmd/muster/cli"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

func probeCommand(o *options) *cobra.Command {
	req, kindWord := &musterv1.ListProbeResultsRequest{}, ""
	history := &cobra.Command{
		Use: "history POD", Args: cobra.ExactArgs(1), Short: "Show the recent probe attempts of a pod",
		Example: "  muster probe history web\n  muster probe history web -c main --kind liveness -o json",
		PreRunE: func(*cobra.Command, []string) (err error) {
			if req.Limit < 0 || req.Limit > 10000 {
				return cli.Usagef("--limit %d: want 0 (the default of 100) to 10000", req.Limit)
			}
			req.Kind, err = parseProbeKind(kindWord)
			return err
		},
		RunE: o.runOnPod(func(ctx context.Context, c *client, name string) error {
			req.Namespace, req.Pod = o.namespace, name
			r, err := c.probes.ListProbeResults(ctx, req)
			if err != nil {
				return objectRef{podKind, o.namespace, name}.wrapNotFound(err)
			}
			if o.output == "json" {
				return attemptLines(o.env.Stdout, o.output)(r.GetResults())
			}
			return table(o.env.Stdout, attemptHeader, each(r.GetResults(), attemptCells))
		}),
	}
	probeFilterFlags(history, &req.Container, &kindWord)
	history.Flags().Int32Var(&req.Limit, "limit", 0, "number of recent attempts to show, at most 10000 (default 100)")
	o.objectFlags(history, completePod(o))
	o.outputFlag(history, "table", "json")
	return cli.Parent("probe", "Inspect, test and lint probes", history, probeTailCommand(o), probeRunCommand(o), probeLintCommand(o))
}

var attemptHeader = []string{"TIME", "CONTAINER", "KIND", "OUTCOME", "RESULT", "DURATION", "CPU", "LAG", "OUTPUT"}

// attemptCells returns the table row of an attempt, in the order of attemptHeader.
func attemptCells(a *musterv1.ProbeAttempt) []string {
	return []string{
		a.GetTime().AsTime().Local().Format("15:04:05.000"), a.GetContainer(), probeKindName(a.GetKind()), probeOutcome(a.GetOutcome()),
		probeResult(a.GetResult()), durationCell(a.GetDuration()), durationCell(a.GetCpu()), durationCell(a.GetLag()), oneLine(a.GetOutput()),
	}
}

// durationCell formats d, or returns "-" if it was not measured.
func durationCell(d *durationpb.Duration) string {
	if d == nil {
		return "-"
	}
	return fmt.Sprint(shortDuration(d.AsDuration()))
}
