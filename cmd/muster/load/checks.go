package load

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/loadtest/checks"
	"github.com/musterhq/muster/loadtest/harness"
	"github.com/musterhq/muster/machine/devcluster"
)

const checksHelp = `Measure checks from the attempts to a watching client. The test starts a temporary cluster like "muster dev", and
serves the HTTP targets itself. It measures the cluster without checks for up to 20s, and with them for --duration.
Then --failures targets fail, and the test measures how soon a watcher sees each of them as Down.
CPU time and memory come from /metrics. Ctrl-C prints the figures so far and exits with status 1.

With --config or --context, the nodes of a running cluster probe this machine at --listen. The test needs the admin
role. Its checks are in the namespace loadtest, cause no alerts, and are deleted at the end, even after Ctrl-C.` +
	summaryHelp + failureHelp

func checksCommand(o *Options) *cobra.Command {
	var cfg checks.Config
	cmd := &cobra.Command{
		Use: "checks", Args: cobra.NoArgs, Short: "Measure the cost of checks, and how fast they report a failure", Long: checksHelp,
		Example: "  muster loadtest checks --report checks.html\n  muster loadtest checks --simulated --targets 30000 --period 30s",
		RunE:    func(cmd *cobra.Command, _ []string) error { return runChecks(cmd, o, &cfg) },
	}
	f := cmd.Flags()
	f.IntVar(&cfg.Agents, "agents", 3, "number of agents in the temporary cluster, 1 to 100")
	f.BoolVar(&cfg.Simulated, "simulated", false, "use outposts in one process that make up their attempts, to measure the coordinator")
	f.IntVar(&cfg.Targets, "targets", 1000, "number of targets, 1 to 100000; three nodes probe each")
	f.IntVar(&cfg.PerCheck, "per-check", 10, "targets per check, 1 to 1000")
	f.DurationVar(&cfg.Period, "period", 10*time.Second, "period of the checks in whole seconds, 1s to 1h")
	f.DurationVar(&cfg.Duration, "duration", 20*time.Second, "duration of the measurement, 1s to 24h")
	f.IntVar(&cfg.Failures, "failures", 100, "number of targets that fail at the end")
	f.StringVar(&cfg.Listen, "listen", "127.0.0.1:0", "HOST:PORT of the targets; the nodes must reach it, and resolve a name in each attempt")
	o.ReportFlag(cmd)
	o.clusterFlags(cmd)
	o.OutputFlag(cmd)
	return cmd
}

func runChecks(cmd *cobra.Command, o *Options, cfg *checks.Config) (err error) {
	if err := errors.Join(harness.CheckRange("agents", cfg.Agents, 1, devcluster.MaxNodes),
		harness.CheckRange("targets", cfg.Targets, 1, 100_000),
		harness.CheckRange("per-check", cfg.PerCheck, 1, 1000), harness.CheckRange("failures", cfg.Failures, 0, 100_000),
		harness.CheckRange("period", cfg.Period, time.Second, time.Hour),
		harness.CheckRange("duration", cfg.Duration, time.Second, harness.MaxDuration)); err != nil {
		return cli.Usage(err)
	}
	switch cfg.Cluster, err = o.running(); {
	case err != nil:
		return err
	case cfg.Cluster != nil && cfg.Simulated:
		return cli.Usagef("--simulated: cannot be set for a running cluster, because the agents would vote on its real checks")
	case cfg.Cluster == nil:
		// Ignore the error. Without the program's path, harness.StartReady fails below and reports
		// the problem.
		program, _ := os.Executable()
		cfg.Dir = filepath.Join(os.TempDir(), "muster-loadtest-"+rand.Text())
		job := devcluster.Config{Program: program, Dir: cfg.Dir, Nodes: cfg.Agents}
		if cfg.Simulated {
			job.Nodes = 1
		}
		cluster, _, failed := harness.StartReady("start the cluster", []string{program, "loadtest", "cluster"}, nil, job)
		if failed != nil {
			return failed
		}
		defer cluster.Finish("the cluster", &err)
		// Ignore the error. The cluster has just written this file, and has connected with the same
		// settings.
		target, _ := harness.LoadContext(filepath.Join(cfg.Dir, "client.yaml"))
		cfg.Cluster = &target
	}
	_, err = Measure(cmd, o, cfg.Run, func(s checks.Sample) string {
		return Bar(s.Done, 1) + fmt.Sprintf("%s  %.0f attempts/s  coordinator cpu %.0f%%", s.Phase, s.Attempts, 100*s.Coordinator)
	})
	return err
}

// runCluster implements the child process that runs a temporary cluster. It removes the cluster
// when its standard input is closed. The input is also closed if the parent process is killed, so
// no cluster is left behind.
func runCluster(ctx context.Context, in io.Reader, out io.Writer) error {
	// Catch SIGPIPE. Otherwise, a write after the parent process has exited would kill this process
	// before it removes the cluster.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
	var cfg devcluster.Config
	ctx, cancel, _, err := harness.ReadJob(ctx, in, &cfg)
	m, invalid := devcluster.NewTemporary(cfg, nil, os.Stderr)
	if err := errors.Join(err, invalid, os.Mkdir(cfg.Dir, 0o700)); err != nil {
		return err
	}
	defer cancel()
	if _, err = m.Start(ctx); err == nil {
		fmt.Fprintln(out, "{}")
		<-ctx.Done()
	}
	return errors.Join(err, m.Stop(ctx), devcluster.Discard(ctx, cfg.Dir))
}
