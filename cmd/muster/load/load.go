// Package load implements "muster loadtest": its flags, progress line and output. Package loadtest does the measuring.
// Hidden subcommands are the child processes that the tests start.
package load

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/server"
	"github.com/musterhq/muster/cmd/muster/tuning"
	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/loadtest"
)

// Command returns "muster loadtest".
func Command(env cli.Env) *cobra.Command {
	o := &options{env: env}
	c := cli.Parent("loadtest", "Measure muster's performance on this machine",
		probesCommand(o), ingestCommand(o), fleetCommand(o), targetCommand(o),
		childCommand(o.env, "engine", func(ctx context.Context, in io.Reader, out io.Writer) error {
			tuning.ReduceGCPercent(o.env) // same tuning as in an agent
			tuning.RaiseTimerSlack(o.env)
			return loadtest.Engine(ctx, in, out)
		}),
		childCommand(o.env, "coordinator", func(ctx context.Context, in io.Reader, out io.Writer) error {
			return loadtest.CoordinatorPart(ctx, in, out, &tuning.Heap{Env: o.env})
		}), childCommand(o.env, "agents", loadtest.Fleet))
	c.AddCommand(failoverCommand(o), machinesCommand(o), hostCommand(), writerCommand(o.env))
	return c
}

func probesCommand(o *options) *cobra.Command {
	cfg := loadtest.Config{Kind: loadtest.KindHTTP, Period: 10 * time.Second, Duration: 20 * time.Second, Warmup: -1, Runs: 1, SlowBy: 250 * time.Millisecond, Body: 3, Seed: 1}
	address, page := "", &report{}
	cmd := &cobra.Command{
		Use: "probes", Args: cobra.NoArgs, Short: "Measure the cost and punctuality of an agent's probing",
		Long: `Measure the cost and punctuality of an agent's probe engine. The engine runs in a separate process and does all its
usual work except sending results. The targets run in another process, at one address in 127.0.0.0/8 per probe.

Each probe is due once per period, even if the engine falls behind. Lag is the delay from the due time to the start.
An attempt is missed if it has not started one period later. With --period 0, the loop is closed: enough probes run
at the minimum period (100ms) to keep the engine busy. Lag and missed are then null, and latencies are corrected
for coordinated omission.

cpu_us_per_probe is the engine's user and system time per attempt. rss_bytes and anon_bytes are its total memory,
and anon_empty_bytes is its memory without probes. With several runs, figures are medians, except for missed and
failed (sums) and max (overall maximum). Ctrl-C prints the figures so far and exits with status 1.`,
		Example: "  muster loadtest probes --kind http --period 0 --cores 1\n" +
			"  muster loadtest probes --kind http --targets 10000 --period 10s --cores 1 --runs 5 --report report.html",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return runProbes(cmd.Context(), o, cfg, address, page)
		},
	}
	f := cmd.Flags()
	f.StringVar(&cfg.Kind, "kind", cfg.Kind, "probe handler: "+strings.Join(loadtest.Kinds, ", ")+" (exec runs \"true\" in real pods and needs root)")
	f.IntVar(&cfg.Targets, "targets", 0, fmt.Sprintf("number of probes, 1 to %d (default: 1000, exec 100; in a closed loop 5000 per CPU, exec 1000)", loadtest.MaxTargets))
	f.DurationVar(&cfg.Period, "period", cfg.Period, "period of each probe, 100ms to 1h; 0 runs a closed loop")
	f.DurationVar(&cfg.Duration, "duration", cfg.Duration, "duration of each run, 100ms to 24h")
	f.DurationVar(&cfg.Warmup, "warmup", -1, "warm-up time, 0 to 24h; negative means one period plus 2s")
	f.IntVar(&cfg.Cores, "cores", 0, "pin the engine to this many CPUs and the targets to the others; 0 disables pinning")
	f.StringVar(&address, "address", "", "probe an existing server at IP:PORT; in 127.0.0.0/8, each further probe uses the next address")
	f.IntVar(&cfg.Runs, "runs", cfg.Runs, fmt.Sprintf("number of runs, 1 to %d", loadtest.MaxRuns))
	f.IntVar(&cfg.Slow, "slow", 0, "percentage of HTTP probes whose target responds late, 0 to 100")
	f.IntVar(&cfg.Failing, "failing", 0, "percentage of HTTP probes whose target responds with status 500, 0 to 100")
	f.DurationVar(&cfg.SlowBy, "slow-by", cfg.SlowBy, "response delay of the --slow targets, 0 to 1m")
	f.IntVar(&cfg.Body, "body", cfg.Body, fmt.Sprintf("size of HTTP response bodies in bytes, 0 to %d", loadtest.MaxBody))
	f.Uint64Var(&cfg.Seed, "seed", cfg.Seed, "random seed for the offsets of probes within their period")
	page.flag(cmd, "plots")
	f.StringVar(&cfg.Profile, "profile", "", "write a CPU profile of the last run's engine to this file, for go tool pprof")
	o.outputFlag(cmd)
	return cmd
}

// targetAddress parses --address.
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

func runProbes(ctx context.Context, o *options, cfg loadtest.Config, address string, page *report) (err error) {
	if cfg.Address, err = targetAddress(address); err != nil {
		return err
	}
	program, err := os.Executable()
	if err != nil {
		return err
	}
	cfg.EngineArgv, cfg.TargetArgv = []string{program, "loadtest", "engine"}, []string{program, "loadtest", "target"}
	cfg.Supervisor = []string{program, server.SupervisorCommand().Use}
	test, err := loadtest.New(cfg)
	switch {
	case errors.Is(err, loadtest.ErrUnsupported):
		return fmt.Errorf("loadtest probes --kind %s: %w: run it as root", cfg.Kind, err)
	case err != nil:
		return cli.Usage(err)
	}
	if err := page.check(); err != nil {
		return err
	}
	if cfg.Profile != "" {
		if err := writable(cfg.Profile); err != nil {
			return fmt.Errorf("write the profile: %w", err)
		}
	}
	line := newLiveLine(o.env.Stderr)
	result, err := test.Run(ctx, func(p loadtest.Progress) {
		line.show(bar(float64(p.Run-1)+p.Sample.At/(p.Warmup+cfg.Duration).Seconds(), p.Runs) + probesProgress(p))
	})
	line.clear()
	err = o.tested(ctx, "probes", err)
	if result == nil {
		return err
	}
	return errors.Join(err, page.show(o, result, func(w io.Writer) error { return loadtest.Report(w, result) }), ctx.Err())
}

// bar returns a progress bar for done out of steps.
func bar(done float64, steps int) string {
	const width = 20
	n := int(width * min(done/float64(steps), 1))
	return "[" + strings.Repeat("#", n) + strings.Repeat("-", width-n) + "]  "
}

// probesProgress returns the progress line of the probes test.
func probesProgress(p loadtest.Progress) string {
	s := p.Sample
	phase := "measuring"
	if s.WarmUp {
		phase = "warming up"
	}
	return fmt.Sprintf("run %d/%d  %s %.0fs  %.0f probes/s  cpu %.0f%%  lag p99 %.1fms  latency p99 %.1fms  missed %d  failed %d  %d MiB",
		p.Run, p.Runs, phase, s.At, float64(s.Attempts)/s.Seconds, 100*s.CPU/s.Seconds, s.LagP99, s.LatencyP99, s.Missed, s.Failed, s.RSS>>20)
}

// liveLine is one line on a terminal that is drawn anew; on anything else it shows nothing.
type liveLine struct {
	out io.Writer
	fd  int
}

func newLiveLine(w io.Writer) *liveLine {
	f, ok := w.(*os.File)
	if !ok || !term.IsTerminal(int(f.Fd())) {
		return &liveLine{}
	}
	return &liveLine{f, int(f.Fd())}
}

func (l *liveLine) show(text string) {
	if l.out == nil {
		return
	}
	if columns, _, err := term.GetSize(l.fd); err == nil && columns > 0 {
		text = text[:min(len(text), columns-1)]
	}
	fmt.Fprint(l.out, "\r\x1b[K"+text)
}

func (l *liveLine) clear() {
	if l.out != nil {
		fmt.Fprint(l.out, "\r\x1b[K")
	}
}

// showResult prints a test's result.
func showResult(o *options, r interface{ Table() [][]string }) error {
	if o.output == "json" {
		enc := json.NewEncoder(o.env.Stdout)
		enc.SetIndent("", "  ")
		return enc.Encode(r)
	}
	return printTable(o.env.Stdout, r.Table())
}

func targetCommand(o *options) *cobra.Command {
	kinds, port, delay, body, driven := loadtest.TargetKinds, 0, 250*time.Millisecond, 3, false
	cmd := &cobra.Command{
		Use: "target", Args: cobra.NoArgs, Short: "Run servers for probes to check",
		Long: `Serve probe requests on all addresses of 127.0.0.0/8 until stopped, and print the address of each kind of server.
Other machines cannot connect. Kind slow responds to HTTP after --delay, and kind failing with status 500.`,
		Example: "  muster loadtest target --kind http --port 8080\n  muster loadtest probes --address 127.0.0.1:8080",
		RunE: func(cmd *cobra.Command, _ []string) error {
			var targets []loadtest.Target
			for i, k := range kinds {
				if !slices.Contains(loadtest.TargetKinds, k) || slices.Contains(kinds[:i], k) {
					return cli.Usagef("--kind %s: want each of %s once at most", k, strings.Join(loadtest.TargetKinds, ", "))
				}
				targets = append(targets, loadtest.Target{Kind: k, Port: port, Delay: delay, Body: body})
			}
			switch {
			case len(targets) == 0:
				return cli.Usagef("--kind: want one of %s at least", strings.Join(loadtest.TargetKinds, ", "))
			case port < 0 || port > 65535:
				return cli.Usagef("--port %d: must be 0 to 65535", port)
			case port != 0 && len(targets) > 1:
				return cli.Usagef("--port is for one kind: pass --kind too")
			case delay < 0 || delay > loadtest.MaxDelay:
				return cli.Usagef("--delay %v: must be 0 to %v", delay, loadtest.MaxDelay)
			case body < 0 || body > loadtest.MaxBody:
				return cli.Usagef("--body %d: must be 0 to %d", body, loadtest.MaxBody)
			}
			if driven {
				return loadtest.Driven(cmd.Context(), targets, o.env.Stdin, o.env.Stdout)
			}
			return loadtest.Serve(cmd.Context(), targets, func(all []*loadtest.Listening) error { return showPorts(o, all) })
		},
	}
	f := cmd.Flags()
	f.StringSliceVar(&kinds, "kind", kinds, "kinds of servers to run")
	f.IntVar(&port, "port", 0, "port to listen on, for a single --kind; 0 picks a free port")
	f.IntVar(&body, "body", body, fmt.Sprintf("size of HTTP response bodies in bytes, 0 to %d", loadtest.MaxBody))
	f.DurationVar(&delay, "delay", delay, "response delay of kind slow, 0 to 1m")
	f.BoolVar(&driven, "driven", false, "print the connection counts for each line on stdin, and exit at EOF")
	o.outputFlag(cmd)
	return cmd
}

// showPorts prints the address of each target.
func showPorts(o *options, all []*loadtest.Listening) error {
	ports, rows := map[string]int{}, [][]string{{"KIND", "ADDRESS"}}
	for _, l := range all {
		ports[l.Kind] = l.Port
		rows = append(rows, []string{l.Kind, fmt.Sprintf("127.0.0.1:%d", l.Port)})
	}
	if o.output == "json" {
		return json.NewEncoder(o.env.Stdout).Encode(ports)
	}
	return printTable(o.env.Stdout, rows)
}

// childCommand returns a hidden command for a child process of a test. It flattens errors to text, so that they get no hints.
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

func ingestCommand(o *options) *cobra.Command {
	cfg := loadtest.IngestConfig{Agents: 100, Pods: 30, Probes: 3, Period: 10 * time.Second, Duration: 20 * time.Second, Warmup: 5 * time.Second, Cores: -1, Runs: 1, Seed: 1}
	page := &report{}
	cmd := &cobra.Command{
		Use: "ingest", Args: cobra.NoArgs, Short: "Measure how many probe results a coordinator can process",
		Long: `Measure the cost of probe results for a coordinator. The test starts a coordinator in a temporary directory, and
simulated agents in another process. They have real certificates, sessions and leases, but fake pods and results.

results_per_second is the coordinator's own count. Results arrive once per second, so short runs are imprecise.
cpu_us_per_result is the coordinator's total CPU time per result, including the store and lease renewals.
change_to_watcher_ms is the time from an agent's report of a changed verdict (ten per second) to a watching client.
With several runs, figures are medians. Ctrl-C prints the completed runs and exits with status 1.` + runningHelp,
		Example: `  muster loadtest ingest --agents 50 --pods 100 --period 100ms --cores 1 --report report.html
  muster loadtest ingest --agents 10 --context staging`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			program, err := os.Executable()
			if err != nil {
				return err
			}
			cfg.CoordinatorArgv, cfg.FleetArgv = []string{program, "loadtest", "coordinator"}, []string{program, "loadtest", "agents"}
			if cfg.Given, err = o.given(); err != nil {
				return err
			}
			test, err := loadtest.NewIngest(cfg)
			if err != nil {
				return cli.Usage(err)
			}
			if err := page.check(); err != nil {
				return err
			}
			line := newLiveLine(o.env.Stderr)
			result, err := test.Run(cmd.Context(), func(p loadtest.IngestProgress) { line.show(ingestProgress(&cfg, p)) })
			line.clear()
			err = o.tested(cmd.Context(), "ingest", err)
			if result == nil {
				return err
			}
			return errors.Join(err, page.show(o, result, func(w io.Writer) error { return loadtest.ReportIngest(w, result) }), cmd.Context().Err())
		},
	}
	f := cmd.Flags()
	f.IntVar(&cfg.Agents, "agents", cfg.Agents, fmt.Sprintf("number of agents, 1 to %d", loadtest.MaxAgents))
	f.IntVar(&cfg.Pods, "pods", cfg.Pods, fmt.Sprintf("pods per agent, 1 to %d", loadtest.MaxAgentPods))
	f.IntVar(&cfg.Probes, "probes", cfg.Probes, fmt.Sprintf("probes per pod, 1 to 3; at most %d in total", loadtest.MaxAllProbes))
	f.DurationVar(&cfg.Period, "period", cfg.Period, "period of each probe, 100ms to 1h")
	f.DurationVar(&cfg.Duration, "duration", cfg.Duration, "duration of each run, 1s to 24h")
	f.DurationVar(&cfg.Warmup, "warmup", cfg.Warmup, "warm-up time, 0 to 24h")
	f.IntVar(&cfg.Cores, "cores", cfg.Cores, "pin the coordinator to this many CPUs and the agents to the others; 0 disables pinning; negative means half of the CPUs")
	f.IntVar(&cfg.Runs, "runs", cfg.Runs, fmt.Sprintf("number of runs, 1 to %d", loadtest.MaxRuns))
	f.Uint64Var(&cfg.Seed, "seed", cfg.Seed, "random seed for the offsets of probes within their period")
	page.flag(cmd, "plots")
	o.givenFlags(cmd)
	o.outputFlag(cmd)
	return cmd
}

// runningHelp is the part of the help of "loadtest ingest" and "loadtest fleet" about --config and --context.
const runningHelp = `

With --config or --context, the test measures a running coordinator and needs the admin role. CPU time and memory
come from /metrics and are null if it cannot be read. The test creates tainted nodes loadtest-N and pods in the
namespace loadtest; these names must be unused. It deletes them at the end, even after Ctrl-C. Events (for an hour)
and the records of used tokens and deleted nodes remain.

Do not use a production cluster. The simulated nodes do not gossip, so they count as lost when one second late.
Killing the test can therefore freeze failover. The next run then explains how to remove the leftovers.`

func fleetCommand(o *options) *cobra.Command {
	cfg := loadtest.IngestConfig{Agents: 5000, Pods: 30, Probes: 3, Period: 10 * time.Second, Duration: 20 * time.Second, Warmup: 10 * time.Second, Runs: 1, Seed: 1}
	page := &report{}
	cmd := &cobra.Command{
		Use: "fleet", Args: cobra.NoArgs, Short: "Measure a coordinator with thousands of simulated agents",
		Long: `Measure a coordinator with a large fleet. Setup and figures are those of "muster loadtest ingest". The phases are:

  1. Steady state, which must not write to the store.
  2. Churn for --duration: each second, 0.1% of the pods are replaced and 0.1% of the agents lose their connection.
  3. A Deployment rolls out. Then 1% of the nodes are lost, and their pods are rescheduled after the leases expire.
  4. The coordinator is killed and restarted. Counted from the kill, every agent must renew within the lease TTL,
     and the API must show all correct probe verdicts within one period. No verdict may flip.

Violations are reported with exit status 1. Vary --lease-ttl to find the value that your fleet needs.` + runningHelp + `
A running coordinator is not killed, no connections are cut, and store writes do not count as violations.`,
		Example: `  muster loadtest fleet --agents 1000 --report fleet.html
  muster loadtest fleet --agents 100 --context staging`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			program, err := os.Executable()
			if err != nil {
				return err
			}
			cfg.CoordinatorArgv, cfg.FleetArgv = []string{program, "loadtest", "coordinator"}, []string{program, "loadtest", "agents"}
			if cfg.Given, err = o.given(); err != nil {
				return err
			}
			if cfg.Given != nil && cmd.Flags().Changed("lease-ttl") {
				return cli.Usagef("--lease-ttl: cannot be set for a running coordinator")
			}
			test, err := loadtest.NewFleet(cfg)
			if err != nil {
				return cli.Usage(err)
			}
			if err := page.check(); err != nil {
				return err
			}
			line := newLiveLine(o.env.Stderr)
			result, err := test.Run(cmd.Context(), func(p loadtest.IngestProgress) { line.show(ingestProgress(&cfg, p)) })
			line.clear()
			err = o.tested(cmd.Context(), "fleet", err)
			if result == nil {
				return err
			}
			err = errors.Join(err, page.show(o, result, func(w io.Writer) error { return loadtest.ReportFleet(w, result) }), cmd.Context().Err())
			if len(result.Failures) > 0 {
				err = errors.Join(err, fmt.Errorf("loadtest fleet: %s", strings.Join(result.Failures, "; ")))
			}
			return err
		},
	}
	f := cmd.Flags()
	f.IntVar(&cfg.Agents, "agents", cfg.Agents, fmt.Sprintf("number of agents, 1 to %d", loadtest.MaxFleetAgents))
	f.IntVar(&cfg.Pods, "pods", cfg.Pods, fmt.Sprintf("pods per agent, 1 to %d", loadtest.MaxAgentPods))
	f.IntVar(&cfg.Probes, "probes", cfg.Probes, fmt.Sprintf("probes per pod, 1 to 3; at most %d in total", loadtest.MaxFleetProbes))
	f.DurationVar(&cfg.Period, "period", cfg.Period, "period of each probe, 100ms to 1h")
	f.DurationVar(&cfg.Duration, "duration", cfg.Duration, "duration of each run, 1s to 24h")
	f.DurationVar(&cfg.Warmup, "warmup", cfg.Warmup, "warm-up time, 0 to 24h")
	f.IntVar(&cfg.Cores, "cores", 0, "pin the coordinator to this many CPUs and the agents to the others; 0 disables pinning; negative means half of the CPUs")
	f.IntVar(&cfg.Runs, "runs", cfg.Runs, fmt.Sprintf("number of runs the steady fleet, 1 to %d", loadtest.MaxRuns))
	f.Uint64Var(&cfg.Seed, "seed", cfg.Seed, "random seed for the offsets of probes within their period")
	f.DurationVar(&cfg.LeaseTTL, "lease-ttl", fence.DefaultTTL, "the coordinator's --lease-ttl, 3s to 10m")
	page.flag(cmd, "plots")
	o.givenFlags(cmd)
	o.outputFlag(cmd)
	return cmd
}

// ingestProgress returns the progress line of the ingest and fleet tests.
func ingestProgress(cfg *loadtest.IngestConfig, p loadtest.IngestProgress) string {
	s := p.Sample
	if s == nil {
		return p.Doing
	}
	text := ""
	if s.WarmUp || s.Run > 0 { // the later phases of the fleet test have no known duration
		text = bar(s.At, int((cfg.Warmup + time.Duration(cfg.Runs)*cfg.Duration).Seconds()))
	}
	text += fmt.Sprintf("run %d/%d  %s  %.0f results/s offered", p.Run, p.Runs, s.Phase, s.Offered/s.Seconds)
	if s.CPU >= 0 && s.RSS >= 0 {
		text += fmt.Sprintf("  coordinator cpu %.0f%%  %d MiB", 100*s.CPU/s.Seconds, s.RSS>>20)
	}
	return text
}

// options are the flags that the load tests share.
type options struct {
	env    cli.Env
	config cli.ConfigFlags
	output string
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

func (o *options) givenFlags(cmd *cobra.Command) {
	cmd.Flags().StringVar(&o.config.File, "config", "", "measure the running coordinator of this client config instead of starting one")
	cmd.Flags().StringVar(&o.config.Context, "context", "", "measure the running coordinator of this context instead of starting one")
}

func (o *options) given() (*clientconfig.Context, error) {
	if o.config == (cli.ConfigFlags{}) {
		return nil, nil
	}
	target, err := o.config.Target(o.env)
	return &target, err
}

func (o *options) tested(ctx context.Context, name string, err error) error {
	if err == nil {
		return nil
	}
	return cli.ReportIfInterrupted(ctx, o.env.Stderr, fmt.Errorf("loadtest %s: %w", name, err))
}

func printTable(out io.Writer, rows [][]string) error {
	w := tabwriter.NewWriter(out, 0, 0, 3, ' ', 0)
	for _, row := range rows {
		fmt.Fprintln(w, strings.Join(row, "\t"))
	}
	return w.Flush()
}
