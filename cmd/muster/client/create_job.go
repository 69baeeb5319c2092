package client

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/internal/kind"
	"github.com/musterhq/muster/internal/spec"
)

func createJobCommand(o *options) *cobra.Command {
	from := ""
	cmd := &cobra.Command{
		Use: "job NAME --from cronjob/NAME", Args: cobra.MinimumNArgs(1), Short: "Run a CronJob's Job now",
		Long:    "Create a Job from a CronJob's template. The CronJob does not own it, so its concurrency policy and history limits don't apply.",
		Example: "  muster create job backup-now --from cronjob/backup",
		RunE: func(cmd *cobra.Command, args []string) error {
			source, err := parsePodOrObject(from)
			if err != nil || source.kind != kind.CronJob || len(args) > 1 {
				return cli.Usagef(`want "create job NAME --from cronjob/NAME"; for other Jobs, use "muster apply -f FILE"`)
			}
			return o.withClient(cmd.Context(), func(ctx context.Context, c *client) error {
				i, err := c.find(ctx, kind.CronJob, o.namespace, source.name)
				if err != nil {
					return err
				}
				cronJob, err := kind.CronJob.FromProto(i.object)
				if err != nil {
					return err
				}
				job := kind.Job.ToProto(cronJob.(*spec.CronJob).NewJob(args[0]))
				if _, err = kind.Job.Call(ctx, c, kind.Create, kind.Request{Object: job}); err == nil {
					fmt.Fprintf(o.env.Stdout, "job/%s created\n", args[0])
				}
				return err
			})
		},
	}
	cmd.Flags().StringVar(&from, "from", "", "the CronJob, as cronjob/NAME (required)")
	o.connectFlags(cmd)
	o.namespaceFlag(cmd)
	return cmd
}
