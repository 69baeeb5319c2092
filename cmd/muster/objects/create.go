package objects

import (
	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/checks"
	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	"github.com/musterhq/muster/cmd/muster/workloads"
)

func createCommand(o *command.Options) *cobra.Command {
	create := cli.Parent("create", "Create a check, a notice or its update, a Secret, or a Job from a CronJob",
		checks.CreateCommand(o), checks.CreateNoticeCommand(o), checks.CreateUpdateCommand(o), checks.CreateSecretCommand(o),
		workloads.CreateJobCommand(o))
	// Users of kubectl may try "create -f FILE", or a kind that has no subcommand here. Accept any
	// arguments and flags, so that these users get the hint below and not an error about an unknown
	// flag.
	create.Args = cobra.ArbitraryArgs
	create.FParseErrWhitelist.UnknownFlags = true
	create.RunE = func(*cobra.Command, []string) error {
		return cli.Usagef(`want "create check NAME TARGET…" or "create secret generic NAME"; for other objects, use "muster apply -f FILE"`)
	}
	return create
}
