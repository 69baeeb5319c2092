package workloads

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/spec"
)

// CreateJobCommand returns "muster create job".
func CreateJobCommand(o *command.Options) *cobra.Command {
	from := ""
	cmd := &cobra.Command{
		Use: "job NAME --from cronjob/NAME", Args: cobra.MinimumNArgs(1), Short: "Run a CronJob's Job now",
		Long:    "Create a Job from a CronJob's template. The CronJob does not own it, so its concurrency policy and history limits don't apply.",
		Example: "  muster create job backup-now --from cronjob/backup",
		RunE: func(cmd *cobra.Command, args []string) error {
			source, err := command.ParsePodOrObject(from)
			if err != nil || source.Kind != kind.CronJob || len(args) > 1 {
				return cli.Usagef(`want "create job NAME --from cronjob/NAME"; for other Jobs, use "muster apply -f FILE"`)
			}
			return o.WithClient(cmd.Context(), func(ctx context.Context, c *object.Client) error {
				i, err := c.Find(ctx, kind.CronJob, o.Namespace, source.Name)
				if err != nil {
					return err
				}
				cronJob, err := kind.CronJob.FromProto(i.Object)
				if err != nil {
					return err
				}
				job := kind.Job.ToProto(cronJob.(*spec.CronJob).NewJob(args[0]))
				resp, err := kind.Job.Call(ctx, c, kind.Create, kind.Request{Object: job})
				if err != nil {
					return err
				}
				for _, warning := range resp.Warnings {
					fmt.Fprintln(o.Env.Stderr, "warning:", warning)
				}
				fmt.Fprintf(o.Env.Stdout, "job/%s created\n", args[0])
				return nil
			})
		},
	}
	cmd.Flags().StringVar(&from, "from", "", "the CronJob, as cronjob/NAME (required)")
	o.ConnectFlags(cmd)
	o.NamespaceFlag(cmd)
	return cmd
}
