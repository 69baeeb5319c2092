package workloads

import (
	"context"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/checks"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	"github.com/musterhq/muster/cmd/muster/cli/output"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/kind/display"
)

func probeTailCommand(o *command.Options) *cobra.Command {
	req := &musterv1.WatchProbeResultsRequest{}
	kindWord := ""
	cmd := &cobra.Command{
		Use: "tail POD|TYPE/NAME", Args: cobra.ExactArgs(1), Short: "Stream the probe attempts of a pod or check",
		Long: `Print each new probe attempt of a pod or check until Ctrl-C, or until the pod stops or moves.
Container restarts do not end the stream. If the output is read too slowly, attempts are dropped
and their number is printed to stderr. For a workload, follow the pod that "probe history" shows.`,
		Example: "  muster probe tail web\n  muster probe tail web -c main --kind liveness",
		PreRunE: func(*cobra.Command, []string) (err error) {
			req.Kind, err = command.ParseProbeKind(kindWord)
			return err
		},
		RunE: runOnAffectedPod(o, func(ctx context.Context, c *object.Client, name string) error {
			req.Namespace, req.Pod = o.Namespace, name
			return o.Ref(kind.Pod, name).WrapNotFound(tailProbes(ctx, o, c, req))
		}),
	}
	checks.Accept(o, cmd, checks.Tail)
	command.ProbeFilterFlags(cmd, &req.Container, &kindWord)
	o.ObjectFlags(cmd, command.CompletePod(o))
	o.OutputFlag(cmd, "table", "json")
	return cmd
}

func tailProbes(ctx context.Context, o *command.Options, c *object.Client, req *musterv1.WatchProbeResultsRequest) error {
	stream, err := c.Probes.WatchProbeResults(ctx, req)
	if err != nil {
		return err
	}
	show := attemptLines(o.Env.Stdout, o.Output)
	return object.ReceiveAll(stream, func(m *musterv1.WatchProbeResultsResponse) error {
		o.WarnOfDropped(m.GetDropped())
		err := show(m.GetResults())
		if m.GetEnded() != "" {
			fmt.Fprintln(o.Env.Stderr, m.GetEnded())
		}
		return err
	})
}

// attemptWidths are column widths that fit typical values. They are fixed because the rows of a
// stream are not known in advance.
var attemptWidths = []int{12, 12, 9, 7, 7, 8, 8, 8}

// attemptLines returns a function that prints one line per probe attempt. If the output is a table,
// the function also prints the header on its first call.
func attemptLines(out io.Writer, format string) func([]*musterv1.ProbeAttempt) error {
	if format == "json" {
		return func(attempts []*musterv1.ProbeAttempt) error {
			return output.JSONLines(out, output.Map(attempts, display.AttemptValue))
		}
	}
	header := [][]string{attemptHeader}
	return func(attempts []*musterv1.ProbeAttempt) error {
		_, err := io.WriteString(out, output.AlignTo(append(header, output.Map(attempts, attemptCells)...), attemptWidths))
		header = nil
		return err
	}
}
