// Package load implements "muster loadtest": its flags, progress line and output. The packages in
// loadtest/ do the measuring.
// Hidden subcommands are the child processes that the tests start. The benchmarks in test/bench
// share the exported helpers.
package load

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/liggitt/tabwriter"
	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/loadtest/fleet"
	"github.com/musterhq/muster/loadtest/harness"
	"github.com/musterhq/muster/loadtest/probes"
	"github.com/musterhq/muster/machine/tuning"
)

// summaryHelp ends the help of each load test.
const summaryHelp = `

The report begins with one sentence that says how much this machine carries (summary in JSON). If other programs, a
cgroup's CPU limit or the hypervisor starve the test, the sentence says so, and invalid is true.`

// failureHelp follows summaryHelp in the tests that make real attempts.
const failureHelp = `
If attempts fail although no flag asked for it, the sentence gives their cause, and the exit status is 1.`

// Command returns "muster loadtest".
func Command(env cli.Env) *cobra.Command {
	o := &Options{Env: env}
	return cli.Parent("loadtest", "Measure muster's performance on this machine",
		probesCommand(o), checksCommand(o), fleetCommand(o), targetCommand(o), ChildCommand(o.Env, "cluster", runCluster),
		agentChildCommand(o.Env, "engine", probes.RunEngine),
		ChildCommand(o.Env, "coordinator", func(ctx context.Context, in io.Reader, out io.Writer) error {
			tuning.RaiseTimerSlack(o.Env.Getenv, o.Env.Exec)
			return fleet.RunCoordinator(ctx, in, out, &tuning.Heap{Getenv: o.Env.Getenv})
		}), ChildCommand(o.Env, "agents", func(ctx context.Context, in io.Reader, out io.Writer) error {
			// This process simulates many agents, and each lease renewal touches the memory of a
			// different agent. Ask for huge memory pages, because with small pages the CPU would
			// spend much of its time on page table lookups.
			new(tuning.Heap).RequestHugePages(int(harness.ThisMachine().MemoryBytes / 6))
			return fleet.RunAgents(ctx, in, out)
		}))
}

// Bar returns a progress bar that shows the fraction done/steps.
func Bar(done float64, steps int) string {
	const width = 20
	n := int(width * min(done/float64(steps), 1))
	return "[" + strings.Repeat("#", n) + strings.Repeat("-", width-n) + "]  "
}

// ChildCommand returns a hidden command that runs as a child process of a load test. The command
// returns only the text of an error, and drops the error's type. For some error types, the CLI
// would add hints that are meant for people and not for the parent process.
func ChildCommand(env cli.Env, name string, run func(ctx context.Context, in io.Reader, out io.Writer) error) *cobra.Command {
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

// agentChildCommand is like ChildCommand, but first gives the process the same garbage collector
// and timer settings as a real agent.
func agentChildCommand(env cli.Env, name string, run func(ctx context.Context, in io.Reader, out io.Writer) error) *cobra.Command {
	return ChildCommand(env, name, func(ctx context.Context, in io.Reader, out io.Writer) error {
		tuning.ReduceGCPercent(env.Getenv)
		tuning.RaiseTimerSlack(env.Getenv, env.Exec)
		return run(ctx, in, out)
	})
}

// Options are the flags that the load tests share.
type Options struct {
	Env            cli.Env
	config         cli.ConfigFlags
	Output, report string
}

// OutputFlag declares --output.
func (o *Options) OutputFlag(cmd *cobra.Command) {
	cmd.Flags().StringVarP(&o.Output, "output", "o", "", "output format: table|json")
	cmd.PreRunE = func(*cobra.Command, []string) error {
		if o.Output != "" && o.Output != "table" && o.Output != "json" {
			return cli.Usagef("-o %s: unknown format; want table or json", o.Output)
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

// ReportFlag declares --report.
func (o *Options) ReportFlag(cmd *cobra.Command) {
	cmd.Flags().StringVar(&o.report, "report", "", "write an HTML report with plots to this file")
}
