package main

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/loadtest/fleet"
	"github.com/musterhq/muster/loadtest/harness"
	"github.com/musterhq/muster/test/bench/costs"
)

func httpsCommand(env cli.Env) *cobra.Command {
	b := &costs.HTTPS{}
	cmd := costsCommand(env, b, 20*time.Second, "Measure HTTPS checks of host names over a paced link")
	f := cmd.Flags()
	f.StringSliceVar(&b.Chains, "chains", []string{"rsa", "ecdsa"}, "certificate chains: rsa, ecdsa")
	f.StringSliceVar(&b.Versions, "http", []string{"1.1"}, "HTTP versions of muster's checks: 1.1, 2")
	f.IntVar(&b.Targets, "targets", 300, "targets of each prober, 1 to 1000; their period is 10s")
	f.StringVar(&b.Blackbox, "blackbox", "prometheus-blackbox-exporter", "path or name of blackbox_exporter; skipped if empty")
	return cmd
}

func idleCommand(env cli.Env) *cobra.Command {
	return costsCommand(env, &costs.Idle{}, costs.IdleCycle, "Measure small installations with 30 checks and no viewer")
}

func fleetCommand(env cli.Env) *cobra.Command {
	b := &costs.Fleet{}
	cmd := costsCommand(env, b, time.Minute, "Measure each coordinator of a large cluster at rest")
	f := cmd.Flags()
	f.IntVar(&b.Agents, "agents", 1200, fmt.Sprintf("simulated agents, 1 to %d", fleet.MaxAgents))
	f.IntVar(&b.Pods, "pods", 2, fmt.Sprintf("pods per agent, 1 to %d", fleet.MaxAgentPods))
	f.IntSliceVar(&b.Coordinators, "coordinators", []int{3}, "numbers of coordinators: 3, 5")
	f.BoolVar(&b.InTurns, "in-turns", false, "run one build after the other, if the machine is too small for two fleets")
	return cmd
}

func scaleCommand(env cli.Env) *cobra.Command {
	b := &costs.Scale{}
	cmd := costsCommand(env, b, costs.ScalePeriod, "Measure commands, the page and an outage with thousands of targets")
	f := cmd.Flags()
	f.IntVar(&b.Targets, "targets", 5000,
		fmt.Sprintf("number of targets, %d to %d; the rows checks and targets have four times as many", costs.MinScale, costs.MaxScale))
	f.StringSliceVar(&b.Rows, "rows", costs.ScaleRows(), "rows to measure")
	return cmd
}

// costsCommand returns the command of a benchmark of package costs, with the flags that they share.
func costsCommand(env cli.Env, b costs.Benchmark, window time.Duration, short string) *cobra.Command {
	var cfg costs.Config
	cmd := &cobra.Command{
		Use: b.Name(), Args: cobra.NoArgs, Short: short,
		Long: short + `. It needs root, and docs/reference/performance.md has the results.
If a run is invalid, the table says why, no file is written, and the exit status is 1.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			program, err := os.Executable()
			if err != nil {
				return err
			}
			cfg.InitArgv = []string{program, "host"}
			cfg.Args = measuredFlags(cmd.Flags())
			return costs.Run(cmd.Context(), b, cfg, env.Stdout, env.Stderr)
		},
	}
	f := cmd.Flags()
	f.StringVar(&cfg.Muster, "muster", "bin/muster", "path of the muster binary")
	f.StringVar(&cfg.Baseline, "baseline", "", "path of another muster binary to compare with")
	f.IntVar(&cfg.Runs, "runs", 3, fmt.Sprintf("number of runs, 1 to %d; each has new processes", harness.MaxRuns))
	f.DurationVar(&cfg.Duration, "duration", window, "length of the measured window of a run, 1s to 12h")
	f.StringVar(&cfg.Write, "write", "", "replace the table between the marker lines in this file")
	return cmd
}

// measuredFlags returns the flags that repeat a measurement. It omits the paths, because they are
// valid only on this machine.
func measuredFlags(flags *pflag.FlagSet) (args []string) {
	flags.Visit(func(f *pflag.Flag) {
		if !slices.Contains([]string{"muster", "baseline", "blackbox", "write"}, f.Name) {
			args = append(args, "--"+f.Name+"="+strings.Trim(f.Value.String(), "[]"))
		}
	})
	return args
}
