package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/musterhq/muster/cmd/muster/cli"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/reason"
)

func logsCommand(o *options) *cobra.Command {
	req := &musterv1.ReadPodLogsRequest{}
	tail, since := int32(-1), time.Duration(0)
	cmd := &cobra.Command{
		Use: "logs POD", Args: cobra.ExactArgs(1), Short: "Show the logs of a container",
		Example: "  muster logs web\n  muster logs web -c sidecar -f --since 5m\n  muster logs web --previous --tail 100",
		RunE: func(cmd *cobra.Command, args []string) error {
			var err error
			if req.Name, err = podName(args[0]); err != nil {
				return err
			}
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
			return o.withClient(cmd.Context(), func(ctx context.Context, c *client) error {
				req.Namespace = o.namespace
				return copyLogs(ctx, o, c, req)
			})
		},
	}
	f := cmd.Flags()
	f.StringVarP(&req.Container, "container", "c", "", "container name; required if the pod has several containers")
	f.BoolVarP(&req.Follow, "follow", "f", false, "stream new log lines")
	f.BoolVarP(&req.Previous, "previous", "p", false, "show the logs of the previous container instance")
	f.Int32Var(&tail, "tail", tail, "number of recent lines to show; -1 shows all")
	f.DurationVar(&since, "since", since, "show only lines newer than this duration, such as 5m")
	f.BoolVar(&req.Timestamps, "timestamps", false, "prefix each line with its timestamp")
	o.connectFlags(cmd)
	o.namespaceFlag(cmd)
	cmd.ValidArgsFunction = completePod(o)
	return cmd
}

func copyLogs(ctx context.Context, o *options, c *client, req *musterv1.ReadPodLogsRequest) error {
	stream, err := c.pods.ReadPodLogs(ctx, req)
	if err != nil {
		return err
	}
	for {
		r, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			// A container that is not there is NotFound too.
			if reason.Of(err) == reason.NotFound {
				if _, perr := podKind.get(ctx, c, req.GetNamespace(), req.GetName()); perr != nil {
					return objectRef{podKind, req.GetNamespace(), req.GetName()}.wrapNotFound(err)
				}
			}
			return err
		}
		if _, err := o.env.Stdout.Write(r.GetData()); err != nil {
			return err
		}
	}
}

func probeCommand(o *options) *cobra.Command {
	container, kindWord, limit := "", "", int32(0)
	history := &cobra.Command{
		Use: "history POD", Args: cobra.ExactArgs(1), Short: "Show the recent probe attempts of a pod",
		Example: "  muster probe history web\n  muster probe history web -c main --kind liveness -o json",
		RunE: func(cmd *cobra.Command, args []string) error {
			name, err := podName(args[0])
			if err != nil {
				return err
			}
			probe, err := parseProbeKind(kindWord)
			if err != nil {
				return err
			}
			if limit < 0 || limit > 10000 {
				return cli.Usagef("--limit %d: want 0 (the default of 100) to 10000", limit)
			}
			return o.withClient(cmd.Context(), func(ctx context.Context, c *client) error {
				r, err := c.probes.ListProbeResults(ctx, &musterv1.ListProbeResultsRequest{Namespace: o.namespace, Pod: name, Container: container, Kind: probe, Limit: limit})
				if err != nil {
					return objectRef{podKind, o.namespace, name}.wrapNotFound(err)
				}
				return printHistory(o.env.Stdout, o.output, r.GetResults())
			})
		},
	}
	f := history.Flags()
	f.StringVarP(&container, "container", "c", "", "only this container's probes")
	f.StringVar(&kindWord, "kind", "", "only probes of this kind: liveness, readiness or startup")
	f.Int32Var(&limit, "limit", 0, "number of recent attempts to show, at most 10000 (default 100)")
	o.connectFlags(history)
	o.namespaceFlag(history)
	o.outputFlag(history, "table", "json")
	history.ValidArgsFunction = completePod(o)
	return cli.Parent("probe", "Inspect, test and lint probes",
		history,
		probeTailCommand(o),
		probeRunCommand(o),
		probeLintCommand(o),
	)
}

func printHistory(out io.Writer, format string, results []*musterv1.ProbeAttempt) error {
	if format == "json" {
		return attemptLines(out, format)(results)
	}
	rows := [][]string{}
	for _, a := range results {
		rows = append(rows, attemptCells(a))
	}
	return table(out, attemptHeader, rows)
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
