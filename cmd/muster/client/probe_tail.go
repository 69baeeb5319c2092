package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

func probeTailCommand(o *options) *cobra.Command {
	req, kindWord := &musterv1.WatchProbeResultsRequest{}, ""
	cmd := &cobra.Command{
		Use: "tail POD", Args: cobra.ExactArgs(1), Short: "Stream the probe attempts of a pod",
		Long: `Print each new probe attempt of a pod until Ctrl-C, or until the pod stops or moves. Container restarts do not end
the stream. If the output is read too slowly, attempts are dropped and their number is printed to stderr.`,
		Example: "  muster probe tail web\n  muster probe tail web -c main --kind liveness",
		RunE: func(cmd *cobra.Command, args []string) error {
			var err error
			if req.Pod, err = podName(args[0]); err != nil {
				return err
			}
			if req.Kind, err = parseProbeKind(kindWord); err != nil {
				return err
			}
			return o.withClient(cmd.Context(), func(ctx context.Context, c *client) error {
				req.Namespace = o.namespace
				return tailProbes(ctx, o, c, req)
			})
		},
	}
	f := cmd.Flags()
	f.StringVarP(&req.Container, "container", "c", "", "only this container's probes")
	f.StringVar(&kindWord, "kind", "", "only probes of this kind: liveness, readiness or startup")
	o.connectFlags(cmd)
	o.namespaceFlag(cmd)
	o.outputFlag(cmd, "table", "json")
	cmd.ValidArgsFunction = completePod(o)
	return cmd
}

func tailProbes(ctx context.Context, o *options, c *client, req *musterv1.WatchProbeResultsRequest) error {
	stream, err := c.probes.WatchProbeResults(ctx, req)
	if err != nil {
		return err
	}
	show := attemptLines(o.env.Stdout, o.output)
	for {
		m, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return objectRef{podKind, req.GetNamespace(), req.GetPod()}.wrapNotFound(err)
		}
		if n := m.GetDropped(); n > 0 {
			fmt.Fprintf(o.env.Stderr, "%d attempts dropped: the output is read too slowly\n", n)
		}
		if err := show(m.GetResults()); err != nil {
			return err
		}
		if m.GetEnded() != "" {
			fmt.Fprintln(o.env.Stderr, m.GetEnded())
		}
	}
}

// attemptWidths are fixed column widths for typical values, because a stream cannot be measured in advance.
var attemptWidths = []int{12, 12, 9, 7, 7, 8, 8, 8, 0}

// attemptLines returns a function that prints one line per attempt. For a table, its first call also prints the header.
func attemptLines(out io.Writer, format string) func([]*musterv1.ProbeAttempt) error {
	if format == "json" {
		enc := json.NewEncoder(out)
		enc.SetEscapeHTML(false)
		return func(attempts []*musterv1.ProbeAttempt) error {
			for _, a := range attempts {
				if err := enc.Encode(attemptValue(a)); err != nil {
					return err
				}
			}
			return nil
		}
	}
	header := true
	return func(attempts []*musterv1.ProbeAttempt) error {
		var lines [][]string
		if header {
			header = false
			lines = append(lines, attemptHeader)
		}
		for _, a := range attempts {
			lines = append(lines, attemptCells(a))
		}
		_, err := io.WriteString(out, align(lines, attemptWidths))
		return err
	}
}
