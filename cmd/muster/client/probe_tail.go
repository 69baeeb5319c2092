package client

import (
	"context"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/kind"
	"github.com/musterhq/muster/internal/kind/display"
)

func probeTailCommand(o *options) *cobra.Command {
	req, kindWord := &musterv1.WatchProbeResultsRequest{}, ""
	cmd := &cobra.Command{
		Use: "tail POD|check/NAME", Args: cobra.ExactArgs(1), Short: "Stream the probe attempts of a pod or check",
		Long: `Print each new probe attempt of a pod or check until Ctrl-C, or until the pod stops or moves.
Container restarts do not end the stream. If the output is read too slowly, attempts are dropped
and their number is printed to stderr.`,
		Example: "  muster probe tail web\n  muster probe tail web -c main --kind liveness",
		PreRunE: func(*cobra.Command, []string) (err error) {
			req.Kind, err = parseProbeKind(kindWord)
			return err
		},
		RunE: o.runOnPod(func(ctx context.Context, c *client, name string) error {
			req.Namespace, req.Pod = o.namespace, name
			return o.ref(kind.Pod, name).wrapNotFound(tailProbes(ctx, o, c, req))
		}),
	}
	o.alsoForCheck(cmd, tailCheck)
	probeFilterFlags(cmd, &req.Container, &kindWord)
	o.objectFlags(cmd, completePod(o))
	o.outputFlag(cmd, "table", "json")
	return cmd
}

func tailProbes(ctx context.Context, o *options, c *client, req *musterv1.WatchProbeResultsRequest) error {
	stream, err := c.Probes.WatchProbeResults(ctx, req)
	if err != nil {
		return err
	}
	show := attemptLines(o.env.Stdout, o.output)
	return receiveAll(stream, func(m *musterv1.WatchProbeResultsResponse) error {
		o.warnOfDropped(m.GetDropped())
		err := show(m.GetResults())
		if m.GetEnded() != "" {
			fmt.Fprintln(o.env.Stderr, m.GetEnded())
		}
		return err
	})
}

// attemptWidths are column widths that fit typical values. They are fixed because the rows of a stream are not known in advance.
var attemptWidths = []int{12, 12, 9, 7, 7, 8, 8, 8, 0}

// attemptLines returns a function that prints one line per probe attempt. If the output is a table, the function also prints the
// header on its first call.
func attemptLines(out io.Writer, format string) func([]*musterv1.ProbeAttempt) error {
	if format == "json" {
		return func(attempts []*musterv1.ProbeAttempt) error {
			return jsonLines(out, each(attempts, display.AttemptValue))
		}
	}
	header := [][]string{attemptHeader}
	return func(attempts []*musterv1.ProbeAttempt) error {
		_, err := io.WriteString(out, align(append(header, each(attempts, attemptCells)...), attemptWidths))
		header = nil
		return err
	}
}
