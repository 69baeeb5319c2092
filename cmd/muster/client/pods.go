package client

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/musterhq/muster/cmd/muster/cli"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

func logsCommand(o *options) *cobra.Command {
	req := &musterv1.ReadPodLogsRequest{}
	tail, since := int32(-1), time.Duration(0)
	cmd := &cobra.Command{
		Use: "logs POD", Args: cobra.ExactArgs(1), Short: "Show the logs of a container",
		Example: "  muster logs web\n  muster logs web -c sidecar -f --since 5m\n  muster logs web --previous --tail 100",
		PreRunE: func(*cobra.Command, []string) error {
			switch {
			case tail < -1:
				return cli.Usagef("--tail %d: must be at least 0, or -1 for all lines", tail)
			case since < 0:
				return cli.Usagef("--since %v: must not be negative", since)
			case req.Follow && req.Previous:
				return cli.Usagef("--previous and -f cannot be used together")
			}
			if tail >= 0 {
				req.Tail = &tail
			}
			if since > 0 {
				req.Since = durationpb.New(since)
			}
			return nil
		},
		RunE: o.runOnPod(func(ctx context.Context, c *client, name string) error {
			req.Namespace, req.Name = o.namespace, name
			stream, err := c.pods.ReadPodLogs(ctx, req)
			if err == nil {
				err = copyData(o.env.Stdout, stream)
			}
			return wrapPodNotFound(ctx, c, o.namespace, name, err)
		}),
	}
	f := cmd.Flags()
	f.StringVarP(&req.Container, "container", "c", "", "container name; required if the pod has several containers")
	f.BoolVarP(&req.Follow, "follow", "f", false, "stream new log lines")
	f.BoolVarP(&req.Previous, "previous", "p", false, "show the logs of the previous container instance")
	f.Int32Var(&tail, "tail", tail, "number of recent lines to show; -1 shows all")
	f.DurationVar(&since, "since", since, "show only lines newer than this duration, such as 5m")
	f.BoolVar(&req.Timestamps, "timestamps", false, "prefix each line with its timestamp")
	o.objectFlags(cmd, completePod(o))
	return cmd
}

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
