package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/load"
	"github.com/musterhq/muster/machine/devcluster"
	"github.com/musterhq/muster/test/bench/failover"
	"github.com/musterhq/muster/test/bench/outage"
	"github.com/musterhq/muster/test/bench/simhost"
)

func failoverCommand(o *load.Options) *cobra.Command {
	cfg := failover.Config{Agents: failover.MinAgents, Rounds: 10, Seed: 1}
	cmd := &cobra.Command{
		Use: "failover", Args: cobra.NoArgs, Short: "Measure how fast pods move off lost nodes",
		Long: `Measure the downtime of pods whose node is lost. The test starts a temporary cluster like "muster dev" (lease and
agent grace 5s) with a Deployment and single-instance pods that write continuously. Each round takes down a node,
waits until its pods are Ready elsewhere, and restores it. The kinds of loss are:

  kill   kill the agent, guard, supervisors and containers; the kernel still responds
  hang   pause all these processes
  cut    disconnect the node; needs root, because each server then runs in separate namespaces
  power  disconnect the node and kill all its processes; needs root too
  full   like power, but the node has 110 more pods, which write once and then sleep; they all move to one other node

Times count from the loss until the API shows the node as not Ready (shown), the new binding (bound) and the pod as
Ready (ready), and until the new instance writes (started). The pods have no readiness probe, so ready may come first.
doubled counts old instances that wrote after their replacement (they write every 20ms); if any did, the test fails.
Power losses also measure the outage of a client in a pod, with a new connection for each request and with an open one.
It uses a cluster IP, gives up a connect after 1s, and has no other timeout. If it hangs for a minute, the test fails.
busy is the CPU utilization; near 100%, the figures show the limits of this machine.
Ctrl-C prints the completed rounds and exits with status 1. The cluster is removed even if the test is killed.`,
		Example: "  bin/bench failover\n  bin/bench failover --agents 10 --rounds 5 --kinds kill,cut --report report.html",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return runFailover(cmd, o, cfg)
		},
	}
	f := cmd.Flags()
	f.IntVar(&cfg.Agents, "agents", cfg.Agents,
		fmt.Sprintf("number of agents, %d to %d", failover.MinAgents, failover.MaxAgents))
	f.IntVar(&cfg.Pods, "pods", 0,
		fmt.Sprintf("number of Deployment replicas and of single-instance pods, 1 to %d (default: --agents)", failover.MaxPods))
	f.IntVar(&cfg.Rounds, "rounds", cfg.Rounds, fmt.Sprintf("rounds per kind of loss, 1 to %d", failover.MaxRounds))
	f.StringSliceVar(&cfg.Kinds, "kinds", cfg.Kinds,
		"kinds of loss: "+strings.Join(failover.LossKinds, ", ")+" (default: all; cut, power and full only as root)")
	f.BoolVar(&cfg.BlockUDP, "block-udp", false, "drop UDP between the machines, except the tunnel (needs the kind cut or power)")
	f.Uint64Var(&cfg.Seed, "seed", cfg.Seed, "random seed for the choice of nodes and times")
	f.StringVar(&cfg.Muster, "muster", "bin/muster", "path of the muster binary")
	o.ReportFlag(cmd)
	o.OutputFlag(cmd)
	return cmd
}

func runFailover(cmd *cobra.Command, o *load.Options, cfg failover.Config) error {
	program, err := os.Executable()
	if err != nil {
		return err
	}
	if cfg.Muster, err = filepath.Abs(cfg.Muster); err != nil {
		return err
	}
	cfg.Argv, cfg.WriterArgv = []string{program, "machines"}, []string{program, "writer"}
	cfg.ServerArgv, cfg.ClientsArgv = []string{program, "server"}, []string{program, "clients"}
	cfg.Discard = devcluster.Discard
	test, err := failover.New(cfg)
	if err != nil {
		return cli.Usage(err)
	}
	result, err := load.Measure(cmd, o, test.Run, func(p failover.Progress) string {
		if p.Round == 0 {
			return p.Activity
		}
		return load.Bar(float64(p.Round-1), p.Rounds) + fmt.Sprintf("round %d/%d  %s", p.Round, p.Rounds, p.Activity)
	})
	if result == nil {
		return err
	}
	if o.Output != "json" {
		_, writeErr := io.WriteString(o.Env.Stdout, result.Notes())
		err = errors.Join(err, writeErr)
	}
	if result.Doubled > 0 {
		err = errors.Join(err, fmt.Errorf("bench failover: %d single-instance pods had two writers at a time", result.Doubled))
	}
	return err
}

// machinesCommand returns the hidden command that runs the cluster of the failover test.
func machinesCommand(o *load.Options) *cobra.Command {
	return load.ChildCommand(o.Env, "machines", func(ctx context.Context, in io.Reader, out io.Writer) error {
		program, err := os.Executable()
		if err != nil {
			return err
		}
		return failover.RunCluster(ctx, in, out, func(cfg failover.Config, dir string, hosts bool, log io.Writer) (failover.Machines, error) {
			var initArgv []string
			if hosts {
				initArgv = []string{program, "host"}
			}
			return newMachines(devcluster.Config{Program: cfg.Muster, Dir: dir, Nodes: cfg.Agents}, initArgv, log)
		}, devcluster.Discard)
	})
}

// hostCommand returns the hidden command that is the init process of a simulated host.
func hostCommand() *cobra.Command {
	return &cobra.Command{
		Use: "host NAME", Hidden: true, Args: cobra.ExactArgs(1),
		RunE: func(_ *cobra.Command, args []string) error {
			if status := simhost.Init(args[0]); status != 0 {
				return cli.ExitCode(status)
			}
			return nil
		},
	}
}

// serverCommand returns the hidden command of the pods that answer the clients of the failover
// test.
func serverCommand(env cli.Env) *cobra.Command {
	return &cobra.Command{
		Use: "server DIR", Hidden: true, Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return failover.RunServer(cmd.Context(), args[0], env.Getenv("MUSTER_POD_UID"), env.Getenv("MUSTER_EPOCH"))
		},
	}
}

// clientsCommand returns the hidden command that runs the clients of the failover test.
func clientsCommand() *cobra.Command {
	return &cobra.Command{
		Use: "clients LOG CLIENTS", Hidden: true, Args: cobra.ExactArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			return outage.Run(cmd.Context(), args[0], args[1])
		},
	}
}

// writerCommand returns the hidden command that the pods of the failover test run.
func writerCommand(env cli.Env) *cobra.Command {
	return &cobra.Command{
		Use: "writer DIR", Hidden: true, Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return failover.RunWriter(cmd.Context(), args[0], env.Getenv("MUSTER_POD_UID"), env.Getenv("MUSTER_EPOCH"))
		},
	}
}
