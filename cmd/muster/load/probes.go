package load

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/server"
	"github.com/musterhq/muster/loadtest/harness"
	"github.com/musterhq/muster/loadtest/probes"
)

func probesCommand(o *Options) *cobra.Command {
	cfg := probes.Config{Kind: probes.KindHTTP, Period: 10 * time.Second, Duration: 20 * time.Second, Runs: 1,
		SlowBy: 250 * time.Millisecond, Body: 3, Seed: 1}
	var address string
	cmd := &cobra.Command{
		Use: "probes", Args: cobra.NoArgs, Short: "Measure the cost and punctuality of an agent's probing",
		Long: `Measure the cost and punctuality of an agent's probe engine. The engine runs in a separate process and does all its
usual work except sending results. The targets run in another process, at one address in 127.0.0.0/8 per probe.

Each probe is due once per period, even if the engine falls behind. Lag is the delay from the due time to the start.
An attempt is missed if it has not started one period later. With --period 0, the loop is closed: enough probes run
at the minimum period (100ms) to keep the engine busy. Lag and missed are then null, and latencies are corrected
for coordinated omission. The timeout is 1s, or 30s for exec in a closed loop.

cpu_us_per_probe is the engine's user and system time per attempt. rss_bytes and anon_bytes are its total memory,
and anon_empty_bytes is its memory without probes. With several runs, figures are medians, except for missed and
failed (sums) and max (overall maximum). Ctrl-C prints the figures so far and exits with status 1.` + summaryHelp + failureHelp,
		Example: "  muster loadtest probes --kind http --period 0 --cores 1\n" +
			"  muster loadtest probes --kind http --targets 10000 --period 10s --cores 1 --runs 5 --report report.html",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if !cmd.Flags().Changed("warmup") {
				// A negative value selects the default warm-up time, which is one period plus 2 s.
				cfg.Warmup = -1
			}
			return runProbes(cmd, o, cfg, address)
		},
	}
	f := cmd.Flags()
	f.StringVar(&cfg.Kind, "kind", cfg.Kind,
		"probe handler: "+strings.Join(probes.Kinds, ", ")+" (exec runs \"true\" in real pods and needs root)")
	f.IntVar(&cfg.Targets, "targets", 0,
		fmt.Sprintf("number of probes, 1 to %d (default: 1000, exec 100; in a closed loop 5000 per CPU, exec 1000)", probes.MaxTargets))
	f.DurationVar(&cfg.Period, "period", cfg.Period, "period of each probe, 100ms to 1h; 0 runs a closed loop")
	f.DurationVar(&cfg.Duration, "duration", cfg.Duration, "duration of each run, 100ms to 24h")
	f.DurationVar(&cfg.Warmup, "warmup", 0, "warm-up time, 0 to 24h (default: one period plus 2s)")
	f.IntVar(&cfg.Cores, "cores", 0, "pin the engine to this many CPUs and the targets to the others; 0 disables pinning")
	f.StringVar(&address, "address", "", "probe an existing server at IP:PORT; in 127.0.0.0/8, each further probe uses the next address")
	f.IntVar(&cfg.Runs, "runs", cfg.Runs, fmt.Sprintf("number of runs, 1 to %d", harness.MaxRuns))
	f.IntVar(&cfg.Slow, "slow", 0, "percentage of HTTP probes whose target responds late, 0 to 100")
	f.IntVar(&cfg.Failing, "failing", 0, "percentage of HTTP probes whose target responds with status 500, 0 to 100")
	f.DurationVar(&cfg.SlowBy, "slow-by", cfg.SlowBy, "response delay of the --slow targets, 0 to 1m")
	f.IntVar(&cfg.Body, "body", cfg.Body, fmt.Sprintf("size of HTTP response bodies in bytes, 0 to %d", probes.MaxBody))
	f.Uint64Var(&cfg.Seed, "seed", cfg.Seed, "random seed for the offsets of probes within their period")
	o.ReportFlag(cmd)
	f.StringVar(&cfg.Profile, "profile", "", "write a CPU profile of the last run's engine to this file, for go tool pprof")
	o.OutputFlag(cmd)
	return cmd
}

func targetAddress(text string) (netip.AddrPort, error) {
	if text == "" {
		return netip.AddrPort{}, nil
	}
	at, err := netip.ParseAddrPort(strings.Replace(text, "localhost:", "127.0.0.1:", 1))
	if err != nil {
		return at, cli.Usagef("--address %q: want an IP address with a port, such as 127.0.0.1:8080", text)
	}
	return netip.AddrPortFrom(at.Addr().Unmap(), at.Port()), nil
}

func runProbes(cmd *cobra.Command, o *Options, cfg probes.Config, address string) (err error) {
	if cfg.Address, err = targetAddress(address); err != nil {
		return err
	}
	program, err := os.Executable()
	if err != nil {
		return err
	}
	cfg.EngineArgv, cfg.TargetArgv = []string{program, "loadtest", "engine"}, []string{program, "loadtest", "target"}
	cfg.Supervisor = []string{program, server.SupervisorCommand().Use}
	test, err := probes.New(cfg)
	switch {
	case errors.Is(err, harness.ErrUnsupported):
		return fmt.Errorf("loadtest probes --kind %s: %w: run it as root", cfg.Kind, err)
	case err != nil:
		return cli.Usage(err)
	}
	if err := checkWritable(cfg.Profile); err != nil {
		return fmt.Errorf("write the profile: %w", err)
	}
	_, err = Measure(cmd, o, test.Run, func(p probes.Progress) string {
		return Bar(float64(p.Run-1)+p.Sample.At/(p.Warmup+cfg.Duration).Seconds(), p.Runs) + probesProgress(p)
	})
	return err
}

// probesProgress returns the progress line of the probes test.
func probesProgress(p probes.Progress) string {
	s := p.Sample
	phase := "measuring"
	if s.WarmUp {
		phase = "warming up"
	}
	return fmt.Sprintf("run %d/%d  %s %.0fs  %.0f probes/s  cpu %.0f%%  lag p99 %.1fms  latency p99 %.1fms  missed %d  failed %d  %d MiB",
		p.Run, p.Runs, phase, s.At, float64(s.Attempts)/s.Seconds, 100*s.CPU/s.Seconds, s.LagP99, s.LatencyP99, s.Missed, s.Failed, s.RSS>>20)
}

func targetCommand(o *Options) *cobra.Command {
	kinds := probes.TargetKinds
	port := 0
	delay := 250 * time.Millisecond
	body := 3
	driven := false
	caFile := ""
	cmd := &cobra.Command{
		Use: "target", Args: cobra.NoArgs, Short: "Run servers for probes to check",
		Long: `Serve probe requests on all addresses of 127.0.0.0/8 until stopped, and print the address of each kind of server.
Other machines cannot connect. Kind slow responds to HTTP after --delay, and kind failing with status 500.`,
		Example: "  muster loadtest target --kind http --port 8080\n  muster loadtest probes --address 127.0.0.1:8080",
		RunE: func(cmd *cobra.Command, _ []string) error {
			var targets []probes.Target
			for i, k := range kinds {
				if !slices.Contains(probes.TargetKinds, k) || slices.Contains(kinds[:i], k) {
					return cli.Usagef("--kind %s: want one of %s, without duplicates", k, strings.Join(probes.TargetKinds, ", "))
				}
				targets = append(targets, probes.Target{Kind: k, Port: port, Delay: delay, Body: body, CAFile: caFile})
			}
			switch {
			case len(targets) == 0:
				return cli.Usagef("--kind: want at least one of %s", strings.Join(probes.TargetKinds, ", "))
			case port < 0 || port > 65535:
				return cli.Usagef("--port %d: must be 0 to 65535", port)
			case port != 0 && len(targets) > 1:
				return cli.Usagef("--port requires a single --kind")
			case delay < 0 || delay > probes.MaxDelay:
				return cli.Usagef("--delay %v: must be 0 to %v", delay, probes.MaxDelay)
			case body < 0 || body > probes.MaxBody:
				return cli.Usagef("--body %d: must be 0 to %d", body, probes.MaxBody)
			}
			if driven {
				return probes.RunTargets(cmd.Context(), targets, o.Env.Stdin, o.Env.Stdout)
			}
			return probes.Serve(cmd.Context(), targets, func(all []*probes.Listening) error { return showPorts(o, all) })
		},
	}
	f := cmd.Flags()
	f.StringSliceVar(&kinds, "kind", kinds, "kinds of servers to run")
	f.IntVar(&port, "port", 0, "port to listen on, for a single --kind; 0 picks a free port")
	f.IntVar(&body, "body", body, fmt.Sprintf("size of HTTP response bodies in bytes, 0 to %d", probes.MaxBody))
	f.DurationVar(&delay, "delay", delay, "response delay of kind slow, 0 to 1m")
	f.StringVar(&caFile, "ca-file", "", "give kind https a certificate chain for \"localhost\", and write its root to this file")
	f.BoolVar(&driven, "driven", false, "print the connection counts for each line on stdin, and exit at EOF")
	// The flag --driven is hidden, because only the load tests use it, when they start this command
	// as a child process.
	f.Lookup("driven").Hidden = true
	o.OutputFlag(cmd)
	return cmd
}

// showPorts prints the ports on which the servers of "muster loadtest target" listen.
func showPorts(o *Options, all []*probes.Listening) error {
	ports := map[string]int{}
	rows := [][]string{{"KIND", "ADDRESS"}}
	for _, l := range all {
		ports[l.Kind] = l.Port
		rows = append(rows, []string{l.Kind, fmt.Sprintf("127.0.0.1:%d", l.Port)})
	}
	if o.Output == "json" {
		return json.NewEncoder(o.Env.Stdout).Encode(ports)
	}
	return printTable(o.Env.Stdout, rows)
}
