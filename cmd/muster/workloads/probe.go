package workloads

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	api "github.com/musterhq/muster/client"
	"github.com/musterhq/muster/cmd/muster/checks"
	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	"github.com/musterhq/muster/cmd/muster/cli/output"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/wire"
)

func probeCommand(o *command.Options, run *cobra.Command) *cobra.Command {
	return cli.Parent("probe", "Inspect, test and lint probes",
		probeHistoryCommand(o), probeTailCommand(o), checks.NowCommand(o, probePodsNow(o)), run, probeLintCommand(o))
}

func probeHistoryCommand(o *command.Options) *cobra.Command {
	req := &musterv1.ListProbeResultsRequest{}
	kindWord := ""
	onlyChanges := false
	var since, step time.Duration
	cmd := &cobra.Command{
		Use: "history POD|TYPE/NAME", Args: cobra.ExactArgs(1), Short: "Show the recent probe attempts and verdicts of a pod or check",
		Long: `Show the recent probe attempts, which the pod's agent keeps. If the pod has moved, first show how its verdicts changed on its
earlier nodes. If the agent is away, show the last 10 changes of each verdict, which the coordinator stores.
For a workload, show a pod that is not ready, or one that its latest trouble has affected.

For a check, show the latest attempts, or the last 50 changes of each target. With --since, show its latency: the cluster keeps
24 hours in steps of 5 minutes, and 30 days in steps of an hour. "muster get outages" lists when it was down.`,
		Example: "  muster probe history web\n  muster probe history web --changes\n" +
			"  muster probe history web -c main --kind liveness -o json\n" +
			"  muster probe history check/shop --since 12h",
		PreRunE: func(*cobra.Command, []string) (err error) {
			wantsLatency := since > 0 || step > 0
			fitsLatency := since > 0 && !onlyChanges && req.Limit == 0
			if wantsLatency && !fitsLatency {
				return cli.Usagef("--since excludes --changes and --limit, and --step needs --since")
			}
			if req.Limit < 0 || req.Limit > 10000 {
				return cli.Usagef("--limit %d: want 0 (the default of 100) to 10000", req.Limit)
			}
			req.Kind, err = command.ParseProbeKind(kindWord)
			return err
		},
		RunE: runOnAffectedPod(o, func(ctx context.Context, c *object.Client, name string) error {
			if since > 0 {
				return cli.Usagef("--since is only for checks: write check/%s", name)
			}
			req.Namespace, req.Pod = o.Namespace, name
			return o.Ref(kind.Pod, name).WrapNotFound(probeHistory(ctx, o, c, req, onlyChanges))
		}),
	}
	checks.Accept(o, cmd, func(ctx context.Context, o *command.Options, c *object.Client, name string) error {
		if since > 0 {
			return checks.Series(ctx, o, c, name, since, step)
		}
		return checks.History(ctx, o, c, name, min(cmp.Or(req.Limit, 100), 2000), onlyChanges)
	})
	command.ProbeFilterFlags(cmd, &req.Container, &kindWord)
	cmd.Flags().Int32Var(&req.Limit, "limit", 0, "number of recent attempts to show, at most 10000 (default 100)")
	cmd.Flags().BoolVar(&onlyChanges, "changes", false, "show the stored changes of the verdicts instead of attempts")
	cli.DurationFlag(cmd.Flags(), &since, "since", "show a check's latency in this last `duration`, such as 12h or 7d")
	cli.DurationFlag(cmd.Flags(), &step, "step", "`duration` of a row with --since, such as 5m, 1h or 1d (default 5m, and 1h beyond 24h)")
	o.ObjectFlags(cmd, command.CompletePod(o))
	o.OutputFlag(cmd, "table", "json")
	return cmd
}

// probeHistory prints the probe attempts that the agent on the pod's current node has recorded. If
// the pod has moved, it first prints how the probes' verdicts changed on the earlier nodes. The
// coordinator stores these changes. If the agent can't be reached, probeHistory prints only the
// stored changes, from all nodes.
func probeHistory(
	ctx context.Context, o *command.Options, c *object.Client, req *musterv1.ListProbeResultsRequest, onlyChanges bool,
) error {
	stored, err := c.Probes.ListVerdictChanges(ctx,
		&musterv1.ListVerdictChangesRequest{Namespace: req.GetNamespace(), Pod: req.GetPod(), Container: req.GetContainer(), Kind: req.GetKind()})
	if err != nil {
		return err
	}
	if onlyChanges {
		return printChanges(o, stored.GetChanges())
	}
	r, err := c.Probes.ListProbeResults(ctx, req)
	if errors.Is(err, api.ErrNodeUnreachable) || errors.Is(err, api.ErrNotBound) {
		fmt.Fprintf(o.Env.Stderr, "note: single attempts are not available (%v); showing the stored changes\n", err)
		return printChanges(o, stored.GetChanges())
	}
	if err != nil {
		return err
	}
	// The agent has removed the probes of a finished container, but their causes are stored.
	wasProbedHere := slices.ContainsFunc(stored.GetChanges(), func(c *musterv1.VerdictChange) bool {
		return c.GetEpoch() == stored.GetEpoch() && c.GetCause() != nil
	})
	if len(r.GetResults()) == 0 && wasProbedHere {
		fmt.Fprintln(o.Env.Stderr, "note: the agent has no single attempts any more; showing the stored changes")
		return printChanges(o, stored.GetChanges())
	}
	earlier := slices.DeleteFunc(stored.GetChanges(), func(c *musterv1.VerdictChange) bool { return c.GetEpoch() == stored.GetEpoch() })
	if len(earlier) > 0 {
		if err := printChanges(o, earlier); err != nil {
			return err
		}
	}
	if o.Output == "json" {
		return output.JSONLines(o.Env.Stdout, output.Map(r.GetResults(), display.AttemptValue))
	}
	if len(earlier) > 0 {
		fmt.Fprintln(o.Env.Stdout)
	}
	return output.Table(o.Env.Stdout, attemptHeader, output.Map(r.GetResults(), attemptCells))
}

// printChanges prints changes of verdicts as a table, or as one JSON object per line.
func printChanges(o *command.Options, changes []*musterv1.VerdictChange) error {
	if o.Output == "json" {
		return output.JSONLines(o.Env.Stdout, output.Map(changes, changeValue))
	}
	header := []string{"TIME", "NODE", "CONTAINER", "KIND", "VERDICT", "REASON", "CAUSE"}
	return output.Table(o.Env.Stdout, header, output.Map(changes, func(c *musterv1.VerdictChange) []string {
		at := c.GetTime().AsTime().Local().Format("2006-01-02T15:04:05.000")
		kind := display.ProbeKind(c.GetKind())
		verdict := display.ProbeResult(c.GetVerdict())
		return []string{at, c.GetNode(), c.GetContainer(), kind, verdict, changeReason(c), display.AttemptSummary(c.GetCause())}
	}))
}

var attemptHeader = []string{"TIME", "CONTAINER", "KIND", "OUTCOME", "RESULT", "DURATION", "CPU", "LAG", "OUTPUT"}

// attemptCells returns the table row of an attempt, in the order of attemptHeader.
func attemptCells(a *musterv1.ProbeAttempt) []string {
	return []string{
		a.GetTime().AsTime().Local().Format("15:04:05.000"), a.GetContainer(), display.ProbeKind(a.GetKind()),
		display.ProbeOutcome(a.GetOutcome()), display.ProbeResult(a.GetResult()),
		durationCell(a.GetDuration()), durationCell(a.GetCpu()), durationCell(a.GetLag()), display.AttemptOutput(a),
	}
}

// durationCell formats d, or returns "-" if it was not measured.
func durationCell(d *durationpb.Duration) string {
	if d == nil {
		return "-"
	}
	return fmt.Sprint(display.ShortDuration(d.AsDuration()))
}

// changeValue returns the line of "probe history -o json" for a change of a verdict.
func changeValue(c *musterv1.VerdictChange) manifest.JSON {
	return manifest.JSON{
		"time": display.Timestamp(c.GetTime()), "node": c.GetNode(), "container": c.GetContainer(), "kind": display.ProbeKind(c.GetKind()),
		"verdict": display.ProbeResult(c.GetVerdict()), "reason": changeReason(c), "cause": display.CauseValue(c.GetCause()),
	}
}

func changeReason(c *musterv1.VerdictChange) string {
	return wire.Text(c.GetReason())
}
