// Package load implements "muster loadtest": its flags, progress line and output. The packages in loadtest/ do the measuring.
// Hidden subcommands are the child processes that the tests start.
package load

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/tuning"
	"github.com/musterhq/muster/loadtest/fleet"
	"github.com/musterhq/muster/loadtest/probes"
)

// Command returns "muster loadtest".
func Command(env cli.Env) *cobra.Command {
	o := &options{env: env}
	c := cli.Parent("loadtest", "Measure muster's performance on this machine",
		probesCommand(o), checksCommand(o), ingestCommand(o), fleetCommand(o), targetCommand(o), childCommand(o.env, "cluster", runCluster),
		agentChildCommand(o.env, "engine", probes.RunEngine), agentChildCommand(o.env, "check-engine", probes.RunChecks),
		childCommand(o.env, "coordinator", func(ctx context.Context, in io.Reader, out io.Writer) error {
			return fleet.RunCoordinator(ctx, in, out, &tuning.Heap{Env: o.env})
		}), childCommand(o.env, "agents", fleet.RunAgents))
	c.AddCommand(failoverCommand(o), machinesCommand(o), hostCommand(), writerCommand(o.env))
	return c
}

// bar returns a progress bar that shows the fraction done/steps.
func bar(done float64, steps int) string {
	const width = 20
	n := int(width * min(done/float64(steps), 1))
	return "[" + strings.Repeat("#", n) + strings.Repeat("-", width-n) + "]  "
}

// childCommand returns a hidden command that runs as a child process of a load test. The command returns only the text of an error
// and drops its type. Otherwise the CLI would add hints that are meant for users.
func childCommand(env cli.Env, name string, run func(ctx context.Context, in io.Reader, out io.Writer) error) *cobra.Command {
	return &cobra.Command{
		Use: name, Hidden: true, Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := run(cmd.Context(), env.Stdin, env.Stdout); err != nil {
				return errors.New(err.Error())
			}
			return nil
		},
	}
}

// agentChildCommand is like childCommand, but tunes the process as an agent does.
func agentChildCommand(env cli.Env, name string, run func(ctx context.Context, in io.Reader, out io.Writer) error) *cobra.Command {
	return childCommand(env, name, func(ctx context.Context, in io.Reader, out io.Writer) error {
		tuning.ReduceGCPercent(env)
		tuning.RaiseTimerSlack(env)
		return run(ctx, in, out)
	})
}

// options are the flags that the load tests share.
type options struct {
	env            cli.Env
	config         cli.ConfigFlags
	output, report string
}

func (o *options) outputFlag(cmd *cobra.Command) {
	cmd.Flags().StringVarP(&o.output, "output", "o", "", "output format: table|json")
	cmd.PreRunE = func(*cobra.Command, []string) error {
		if o.output != "" && o.output != "table" && o.output != "json" {
			return cli.Usagef("-o %s: unknown format; want table or json", o.output)
		}
		return nil
	}
}

func printTable(out io.Writer, rows [][]string) error {
	w := tabwriter.NewWriter(out, 0, 0, 3, ' ', 0)
	for _, row := range rows {
		fmt.Fprintln(w, strings.Join(row, "\t"))
	}
	return w.Flush()
}

func (o *options) reportFlag(cmd *cobra.Command) {
	cmd.Flags().StringVar(&o.report, "report", "", "write an HTML report with plots to this file")
}
