package load

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/dev"
	"github.com/musterhq/muster/internal/hosts"
	"github.com/musterhq/muster/loadtest"
)

func loadtestFailoverCommand(o *options) *cobra.Command {
	cfg := loadtest.FailoverConfig{Agents: loadtest.LeastFailoverAgents, Rounds: 5, Seed: 1}
	page := &report{}
	cmd := &cobra.Command{
		Use: "failover", Short: "Measure how pods move off nodes that are lost", Args: cobra.NoArgs,
		Long: "Measure how long pods are away when their node is lost. A coordinator and agents are started as muster dev does (lease and\n" +
			"agent grace 5s), in a temporary directory, with a Deployment and as many single-instance pods, which write all the time. Each\n" +
			"round loses a node that has some of both, at any moment of a second, waits until they are Ready elsewhere, and has the node back:\n" +
			"kill ends agent, guard, supervisors and containers at once, as a machine that loses its power while its kernel answers; hang\n" +
			"stops them all, and lets them go on later; cut takes the node's network away while all there runs on, and gives it back. With cut\n" +
			"among the kinds the coordinator and each agent are on hosts of their own, made out of namespaces, which takes root; else they\n" +
			"are on loopback.\n\n" +
			"All figures are from the loss on, by one clock: shown is until the API shows the node not to be Ready, bound until it shows\n" +
			"the new binding, started until the new instance itself writes, ready until the API shows the pod to be Ready, which may be\n" +
			"before that: it has no readiness probe. The p50, p95 and max are values that were measured.\n" +
			"A writer is doubled where a single-instance pod's old instance writes after its new one has; those of the lost node write every\n" +
			"20ms: must be 0, else the exit status is 1. busy is how much of the processors' time was used meanwhile: where that was nearly all,\n" +
			"which a hundred agents take few processors for, the summary says that the figures are the machine's. Ctrl-C ends early with the\n" +
			"rounds so far, and the exit status is 1. Nothing is left, also where this is killed.",
		Example: "  muster loadtest failover\n  muster loadtest failover --agents 10 --rounds 5 --kinds kill,cut --report report.html",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return runLoadtestFailover(cmd.Context(), o, cfg, page)
		},
	}
	f := cmd.Flags()
	f.IntVar(&cfg.Agents, "agents", cfg.Agents, fmt.Sprintf("how many agents, %d to %d", loadtest.LeastFailoverAgents, loadtest.MaxFailoverAgents))
	f.IntVar(&cfg.Pods, "pods", 0, fmt.Sprintf("how many pods of a Deployment, and how many single-instance ones, 1 to %d; 0: as many as agents", loadtest.MaxFailoverPods))
	f.IntVar(&cfg.Rounds, "rounds", cfg.Rounds, fmt.Sprintf("how many losses of each kind, 1 to %d", loadtest.MaxFailoverRounds))
	f.StringSliceVar(&cfg.Kinds, "kinds", cfg.Kinds, "how nodes are lost: "+strings.Join(loadtest.Losses, ", ")+"; default: all, but cut as root only")
	f.Uint64Var(&cfg.Seed, "seed", cfg.Seed, "another number loses other nodes at other moments")
	page.flag(cmd, "plots and every move")
	o.outputFlag(cmd)
	return cmd
}

func runLoadtestFailover(ctx context.Context, o *options, cfg loadtest.FailoverConfig, page *report) error {
	program, err := os.Executable()
	if err != nil {
		return err
	}
	cfg.Argv, cfg.WriterArgv = []string{program, "loadtest", "machines"}, []string{program, "loadtest", "writer"}
	cfg.Discard = dev.Discard
	test, err := loadtest.NewFailover(cfg)
	if err != nil {
		return cli.Usage(err)
	}
	if err := page.check(); err != nil {
		return err
	}
	line := newLiveLine(o.env.Stderr)
	result, err := test.Run(ctx, func(p loadtest.FailoverProgress) {
		if p.Round == 0 {
			line.show(p.Doing)
			return
		}
		line.show(bar(float64(p.Round-1), p.Rounds) + fmt.Sprintf("round %d/%d  %s", p.Round, p.Rounds, p.Doing))
	})
	line.clear()
	err = o.tested(ctx, "failover", err)
	if result == nil {
		return err
	}
	err = errors.Join(err, page.show(o, result, func(w io.Writer) error { return loadtest.FailoverReport(w, result) }), ctx.Err())
	if o.output != "json" {
		_, told := io.WriteString(o.env.Stdout, result.About())
		err = errors.Join(err, told)
	}
	if result.Doubled > 0 {
		err = errors.Join(err, fmt.Errorf("loadtest failover: %d single-instance pods had two writers at a time", result.Doubled))
	}
	return err
}

// loadtestMachines is the process that has a failover test's cluster. People never call it.
func loadtestMachines(o *options) *cobra.Command {
	return loadtestPart(o.env, "machines", func(ctx context.Context, in io.Reader, out io.Writer) error {
		program, err := os.Executable()
		if err != nil {
			return err
		}
		return loadtest.FailoverPart(ctx, in, out, func(dir string, agents int, hosts bool, log io.Writer) (loadtest.Machines, error) {
			cfg := dev.Config{Program: program, Dir: dir, Nodes: agents}
			if hosts {
				cfg.Host = []string{program, "loadtest", "host"}
			}
			return dev.NewMachines(cfg, log)
		}, dev.Discard)
	})
}

// loadtestHost is the first process of each host that its cluster may have. People never call it.
func loadtestHost() *cobra.Command {
	return &cobra.Command{
		Use: "host NAME", Hidden: true, Args: cobra.ExactArgs(1),
		RunE: func(_ *cobra.Command, args []string) error {
			if status := hosts.First(args[0]); status != 0 {
				return cli.ExitCode(status)
			}
			return nil
		},
	}
}

// loadtestWriter is what its pods run. People never call it.
func loadtestWriter(env cli.Env) *cobra.Command {
	return &cobra.Command{
		Use: "writer DIR", Hidden: true, Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return loadtest.Write(cmd.Context(), args[0], env.Getenv("MUSTER_POD_UID"), env.Getenv("MUSTER_EPOCH"))
		},
	}
}
