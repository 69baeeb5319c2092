package workloads

import (
	"context"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/client/command"
	"github.com/musterhq/muster/cmd/muster/client/object"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

func logsCommand(o *command.Options) *cobra.Command {
	req := &musterv1.ReadPodLogsRequest{}
	tail := int32(-1)
	since := time.Duration(0)
	cmd := &cobra.Command{
		Use: "logs POD|TYPE/NAME", Args: cobra.ExactArgs(1), Short: "Show the logs of a container",
		Example: "  muster logs web\n  muster logs web -c sidecar -f --since 5m\n  muster logs web --previous --tail 100\n" +
			"  muster logs job/migrate        # one pod: a ready one, or else the newest",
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
		RunE: runOnPodOrWorkload(o, chooseBest(podWithLogs), func(ctx context.Context, c *object.Client, name string) error {
			req.Namespace, req.Name = o.Namespace, name
			stream, err := c.Pods.ReadPodLogs(ctx, req)
			if err == nil {
				err = object.CopyData(o.Env.Stdout, stream)
			}
			return object.WrapPodNotFound(ctx, c, o.Namespace, name, err)
		}),
	}
	f := cmd.Flags()
	f.StringVarP(&req.Container, "container", "c", "", "container name; required if the pod has several containers")
	f.BoolVarP(&req.Follow, "follow", "f", false, "stream new log lines")
	f.BoolVarP(&req.Previous, "previous", "p", false, "show the logs of the previous container instance")
	f.Int32Var(&tail, "tail", tail, "number of recent lines to show; -1 shows all")
	f.DurationVar(&since, "since", since, "show only lines newer than this duration, such as 5m")
	f.BoolVar(&req.Timestamps, "timestamps", false, "prefix each line with its timestamp")
	o.ObjectFlags(cmd, command.CompletePod(o))
	return cmd
}
