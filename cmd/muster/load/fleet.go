package load

import (
	"fmt"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/loadtest/fleet"
	"github.com/musterhq/muster/loadtest/harness"
)

const fleetHelp = `Measure a coordinator with a large fleet. The test starts a coordinator in a temporary directory, and simulated
agents in another process. They have real certificates, sessions and leases. Their pods, results, guards and gossip
are simulated. The phases are:

  1. Verdicts change for up to 10s. Then comes a steady state of --duration, which must not write to the store.
  2. Churn for --duration: each second, 0.1% of the pods are replaced and 0.1% of the agents lose their connection.
  3. A Deployment rolls out. Then --lost-percent of the nodes fall silent at once, and their pods are rescheduled.
  4. With --throttle, the coordinators are starved. Leases may expire, but all agents must be back within 60s after it.
  5. The leader is killed, and restarted if it is the only coordinator. With --silent-leader, it is suspended instead.
     The API must show all correct probe verdicts within one period, and no verdict may flip. A verdict is late if a
     new watch still lacks it after one period, or has it as stale. The first sentence of the report counts those.

Healthy nodes must keep their leases, their pods and the verdict Ready. Each phase has a time limit. A run is invalid
if it is starved, or if the simulator waits more than 600ms for a CPU. A failed or invalid run exits with status 1, and
keeps the logs of the coordinators. Vary --lease-ttl to find the value that your fleet needs. The default test takes
about two minutes on two cores. docs/guides/scale.md explains the result.
With --ingest-only, there is one phase instead: results arrive and verdicts change for --duration.
An invalid run then exits with status 0.

results_per_second is the coordinator's own count. Results arrive once per second, so short runs are imprecise.
cpu_us_per_result is the coordinator's total CPU time per result, including the store and lease renewals.
coordinators_at_rest has the CPU usage of the leader and of each follower. The other figures describe the leader.
change_to_watcher_ms is the time from an agent's report of a changed verdict (ten per second) to a watching client.
With several runs, figures are medians. Ctrl-C prints the completed runs and exits with status 1.

With --config or --context, the test measures a running coordinator and needs the admin role. CPU time and memory
come from /metrics and are null if it cannot be read. The test creates tainted nodes loadtest-N and pods in the
namespace loadtest; these names must be unused. It deletes them at the end, even after Ctrl-C. Events (for an hour)
and the records of used tokens and deleted nodes remain.
A running coordinator is not killed, no connections are cut, and store writes do not count as violations.

Do not use a production cluster. The nodes have no guards and no gossip there, so they count as lost when one second
late. Killing the test can therefore freeze failover. The next run then explains how to remove the leftovers.` + summaryHelp

func fleetCommand(o *Options) *cobra.Command {
	cfg := fleet.Config{Agents: 300, Pods: 30, Probes: 3, Period: 10 * time.Second, Duration: 20 * time.Second,
		Warmup: 10 * time.Second, Runs: 1, Seed: 1}
	cmd := &cobra.Command{
		Use: "fleet", Args: cobra.NoArgs, Short: "Measure how a coordinator ingests results and recovers, with simulated agents",
		Long: fleetHelp,
		Example: `  muster loadtest fleet --agents 1000 --coordinators 3 --report fleet.html
  muster loadtest fleet --agents 2000 --pods 2 --coordinators 3 --throttle 30s
  muster loadtest fleet --agents 3000 --pods 2 --coordinators 3 --silent-leader --lost-percent 10
  muster loadtest fleet --ingest-only --agents 50 --pods 100 --period 100ms --cores 1
  muster loadtest fleet --agents 100 --context staging`,
		RunE: func(cmd *cobra.Command, _ []string) error { return runFleet(cmd, o, cfg) },
	}
	f := cmd.Flags()
	f.IntVar(&cfg.Agents, "agents", cfg.Agents, fmt.Sprintf("number of agents, 1 to %d", fleet.MaxAgents))
	f.IntVar(&cfg.Pods, "pods", cfg.Pods, fmt.Sprintf("pods per agent, 1 to %d", fleet.MaxAgentPods))
	f.IntVar(&cfg.Probes, "probes", cfg.Probes, fmt.Sprintf("probes per pod, 1 to 3; at most %d in total", fleet.MaxProbes))
	f.DurationVar(&cfg.Period, "period", cfg.Period, "period of each probe, 100ms to 1h")
	f.DurationVar(&cfg.Duration, "duration", cfg.Duration, "duration of each run, 1s to 24h")
	f.DurationVar(&cfg.Warmup, "warmup", cfg.Warmup, "warm-up time, 0 to 24h")
	f.IntVar(&cfg.Cores, "cores", cfg.Cores,
		"pin the coordinator to this many CPUs and the agents to the others; 0 disables pinning; negative means half of the CPUs")
	f.IntVar(&cfg.Runs, "runs", cfg.Runs, fmt.Sprintf("number of runs, 1 to %d", harness.MaxRuns))
	f.Uint64Var(&cfg.Seed, "seed", cfg.Seed, "random seed for the offsets of probes within their period")
	f.DurationVar(&cfg.LeaseTTL, "lease-ttl", fence.DefaultTTL, "the coordinator's --lease-ttl, 3s to 10m")
	f.IntVar(&cfg.Coordinators, "coordinators", 1, "number of coordinators: 1, 3 or 5")
	f.DurationVar(&cfg.Throttle, "throttle", 0, "give all coordinators together a tenth of a core for this time, 0 to 24h")
	f.IntVar(&cfg.LostPercent, "lost-percent", 1,
		fmt.Sprintf("share of the nodes that die at once, 0 to %d; above 0, at least one of several nodes dies", fleet.MaxLostPercent))
	f.BoolVar(&cfg.SilentLeader, "silent-leader", false,
		"suspend the leader instead of killing it, so that its connections stay open; needs 3 or 5 coordinators")
	f.BoolVar(&cfg.IngestOnly, "ingest-only", false, "measure only the cost of probe results, without churn, rollout, node loss and restart")
	o.ReportFlag(cmd)
	o.clusterFlags(cmd)
	o.OutputFlag(cmd)
	return cmd
}

func runFleet(cmd *cobra.Command, o *Options, cfg fleet.Config) error {
	if err := o.selectCoordinator(&cfg); err != nil {
		return err
	}
	for _, flag := range []string{"lease-ttl", "coordinators", "lost-percent"} {
		if cfg.External != nil && cmd.Flags().Changed(flag) {
			return cli.Usagef("--%s: cannot be set for a running coordinator", flag)
		}
	}
	if cfg.IngestOnly && cmd.Flags().Changed("lost-percent") {
		return cli.Usagef("--lost-percent: cannot be used with --ingest-only")
	}
	test, err := fleet.New(cfg)
	if err != nil {
		return cli.Usage(err)
	}
	_, err = Measure(cmd, o, test.Run, func(p fleet.Progress) string { return fleetProgress(&cfg, p) })
	return err
}

// fleetProgress returns the progress line of the fleet test.
func fleetProgress(cfg *fleet.Config, p fleet.Progress) string {
	s := p.Sample
	if s == nil {
		return p.Activity
	}
	text := ""
	// Show a progress bar only during the warm-up and the measured runs. The later phases of the
	// test have no known duration.
	if s.WarmUp || s.Run > 0 {
		text = Bar(s.At, int((cfg.Warmup + time.Duration(cfg.Runs)*cfg.Duration).Seconds()))
	}
	text += fmt.Sprintf("run %d/%d  %s  %.0f results/s offered", p.Run, p.Runs, s.Phase, s.Offered/s.Seconds)
	if s.CPU >= 0 && s.RSS >= 0 {
		text += fmt.Sprintf("  coordinator cpu %.0f%%  %d MiB", 100*s.CPU/s.Seconds, s.RSS>>20)
	}
	return text
}

// clusterFlags declares the flags that select a running cluster.
func (o *Options) clusterFlags(cmd *cobra.Command) {
	cmd.Flags().StringVar(&o.config.File, "config", "", "measure the running cluster of this client config instead of starting one")
	cmd.Flags().StringVar(&o.config.Context, "context", "", "measure the running cluster of this context instead of starting one")
}

// selectCoordinator sets the command lines of the load test's child processes in cfg. If --config
// or --context selects a running cluster, it also sets cfg.External to that cluster.
func (o *Options) selectCoordinator(cfg *fleet.Config) error {
	program, err := os.Executable()
	cfg.CoordinatorArgv, cfg.AgentsArgv = []string{program, "loadtest", "coordinator"}, []string{program, "loadtest", "agents"}
	if err == nil {
		cfg.External, err = o.running()
	}
	return err
}

// running returns the running cluster that --config or --context selects. It returns nil if neither
// flag is set, even if environment variables select a cluster. This protects real clusters from an
// accidental load test.
func (o *Options) running() (*clientconfig.Context, error) {
	if o.config == (cli.ConfigFlags{}) {
		return nil, nil
	}
	target, err := o.config.Target(o.Env)
	return &target, err
}
