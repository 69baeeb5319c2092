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
	c := cli.Parent("loadtest", "Measure how much muster does on this machine, and what it costs",
		loadtestProbesCommand(o), loadtestIngestCommand(o), loadtestFleetCommand(o), loadtestTargetCommand(o),
		loadtestPart(o.env, "engine", func(ctx context.Context, in io.Reader, out io.Writer) error {
			tuning.ReduceGCPercent(o.env) // as an agent is
			tuning.RaiseTimerSlack(o.env) // as an agent's threads are
			return loadtest.Engine(ctx, in, out)
		}),
		loadtestPart(o.env, "coordinator", func(ctx context.Context, in io.Reader, out io.Writer) error {
			return loadtest.CoordinatorPart(ctx, in, out, &tuning.Heap{Env: o.env}) // as a coordinator is
		}), loadtestPart(o.env, "agents", loadtest.Fleet))
	c.AddCommand(loadtestFailoverCommand(o), loadtestMachines(o), loadtestHost(), loadtestWriter(o.env))
	return c
}

func loadtestProbesCommand(o *options) *cobra.Command {
	cfg := loadtest.Config{Kind: loadtest.KindHTTP, Period: 10 * time.Second, Duration: 20 * time.Second, Warmup: -1, Runs: 1, SlowBy: 250 * time.Millisecond, Body: 3, Seed: 1}
	address, page := "", &report{}
	cmd := &cobra.Command{
		Use: "probes", Short: "Measure the probing of one agent", Args: cobra.NoArgs,
		Long: "Measure what an agent's probing costs and how punctual it is: the agent's own engine with all its work on a result but\n" +
			"sending it, in a process of its own. What it probes is started as another process, each probe with an address of its own\n" +
			"in 127.0.0.0/8, or given with --address.\n\n" +
			"With a period, each probe is due once a period, whether or not the engine keeps up: lag is from then to the attempt's start,\n" +
			"an attempt that has not begun a period later is missed. With --period 0 the loop is closed: every probe has the shortest\n" +
			"period that the API allows (100 ms) and there are so many that the engine is never without one to make;\n" +
			"nothing is due, so lag and missed are null, and latencies are corrected for coordinated omission.\n\n" +
			"cpu_us_per_probe is user and system time of the engine's process over the attempts of the window; rss_bytes and anon_bytes\n" +
			"are all that it has (anon_empty_bytes before it had a probe). Of several runs each figure's median is shown, but missed\n" +
			"and failed are sums, and max is that of all; runs and spread tell the rest. Ctrl-C ends early with the figures so far, and the exit status is 1.",
		Example: "  muster loadtest probes --kind http --period 0 --cores 1\n" +
			"  muster loadtest probes --kind http --targets 10000 --period 10s --cores 1 --runs 5 --report report.html",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return runLoadtestProbes(cmd.Context(), o, cfg, address, page)
		},
	}
	f := cmd.Flags()
	f.StringVar(&cfg.Kind, "kind", cfg.Kind, "what probes ask: "+strings.Join(loadtest.Kinds, ", ")+" (exec runs \"true\" in real pods, as root)")
	f.IntVar(&cfg.Targets, "targets", 0, fmt.Sprintf("how many probes, 1 to %d; 0: 1000 (exec 100), and in a closed loop 5000 (exec 1000) for each processor", loadtest.MaxTargets))
	f.DurationVar(&cfg.Period, "period", cfg.Period, "each probe's period, 100ms to 1h; 0: a closed loop")
	f.DurationVar(&cfg.Duration, "duration", cfg.Duration, "how long to measure, 100ms to 24h")
	f.DurationVar(&cfg.Warmup, "warmup", -1, "how long to probe before that, 0 to 24h; negative: a period and 2s")
	f.IntVar(&cfg.Cores, "cores", 0, "pin the engine to so many processors, and the targets to the others; 0: neither")
	f.StringVar(&address, "address", "", "probe this HOST:PORT, an IP address; one of 127.0.0.0/8 is the first probe's, and the others' follow it")
	f.IntVar(&cfg.Runs, "runs", cfg.Runs, fmt.Sprintf("how often to measure, 1 to %d", loadtest.MaxRuns))
	f.IntVar(&cfg.Slow, "slow", 0, "percentage of HTTP probes whose target answers late, 0 to 100")
	f.IntVar(&cfg.Failing, "failing", 0, "percentage of HTTP probes whose target answers with status 500, 0 to 100")
	f.DurationVar(&cfg.SlowBy, "slow-by", cfg.SlowBy, "how late those targets answer, 0 to 1m")
	f.IntVar(&cfg.Body, "body", cfg.Body, fmt.Sprintf("how many bytes HTTP and HTTPS targets answer, 0 to %d", loadtest.MaxBody))
	f.Uint64Var(&cfg.Seed, "seed", cfg.Seed, "another number lays the probes at other moments of their period")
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

func runLoadtestProbes(ctx context.Context, o *options, cfg loadtest.Config, address string, page *report) (err error) {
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
		line.show(bar(float64(p.Run-1)+p.Sample.At/(p.Warmup+cfg.Duration).Seconds(), p.Runs) + liveText(p))
	})
	line.clear()
	err = o.tested(ctx, "probes", err)
	if result == nil {
		return err
	}
	return errors.Join(err, page.show(o, result, func(w io.Writer) error { return loadtest.Report(w, result) }), ctx.Err())
}

// bar shows how much of so many steps is done.
func bar(done float64, steps int) string {
	const width = 20
	n := int(width * min(done/float64(steps), 1))
	return "[" + strings.Repeat("#", n) + strings.Repeat("-", width-n) + "]  "
}

// liveText is how a test goes, in one line.
func liveText(p loadtest.Progress) string {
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

func loadtestTargetCommand(o *options) *cobra.Command {
	kinds, port, delay, body, driven := loadtest.TargetKinds, 0, 250*time.Millisecond, 3, false
	cmd := &cobra.Command{
		Use: "target", Short: "Be something to probe, at every address of 127.0.0.0/8", Args: cobra.NoArgs,
		Long: "Be something to probe, at every address of 127.0.0.0/8, until it is stopped; other machines do not reach it. It says where:\n" +
			"a line for each kind. slow answers HTTP after --delay, failing answers it with status 500.",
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
	f.StringSliceVar(&kinds, "kind", kinds, "what to be")
	f.IntVar(&port, "port", 0, "the port, for one kind; 0: a free one")
	f.IntVar(&body, "body", body, fmt.Sprintf("how many bytes http, https, slow and failing answer, 0 to %d", loadtest.MaxBody))
	f.DurationVar(&delay, "delay", delay, "after how long slow targets answer, 0 to 1m")
	f.BoolVar(&driven, "driven", false, "end with stdin, and answer each line of it with the connections so far")
	o.outputFlag(cmd)
	return cmd
}

// showPorts says where targets are.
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

// loadtestPart is a process of a load test. People never call it: its error is told as it is, for the test's own process to hand on.
func loadtestPart(env cli.Env, name string, run func(ctx context.Context, in io.Reader, out io.Writer) error) *cobra.Command {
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

func loadtestIngestCommand(o *options) *cobra.Command {
	cfg := loadtest.IngestConfig{Agents: 100, Pods: 30, Probes: 3, Period: 10 * time.Second, Duration: 20 * time.Second, Warmup: 5 * time.Second, Cores: -1, Runs: 1, Seed: 1}
	page := &report{}
	cmd := &cobra.Command{
		Use: "ingest", Short: "Measure how many results of probes a coordinator takes in", Args: cobra.NoArgs,
		Long: "Measure what a coordinator spends on the results of its agents' probes. A coordinator is started, in a process and a\n" +
			"temporary directory of its own, and in another process simulated agents: each with a certificate, a session and renewals as\n" +
			"an agent has them, over TLS, but with pods that it only says to run and results that it makes up.\n\n" +
			"results_per_second is what the coordinator has taken in, by its own count; cpu_us_per_result is all that its process\n" +
			"used over that, store and renewals included. Results come with an agent's next renewal, once a second: a short run's rate is that\n" +
			"inexact. change_to_watcher_ms is from an agent's word that a verdict has changed, ten a second in all, until a client that watches\n" +
			"all probes has it. Of several runs, on the same fleet, medians are shown. Ctrl-C ends early with the runs so far, and the exit status\n" +
			"is 1.\n\n" + givenHelp,
		Example: "  muster loadtest ingest --agents 100 --cores 1\n  muster loadtest ingest --agents 10 --context staging\n  muster loadtest ingest --agents 50 --pods 100 --period 100ms --cores 1 --report report.html",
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
			result, err := test.Run(cmd.Context(), func(p loadtest.IngestProgress) { line.show(ingestText(&cfg, p)) })
			line.clear()
			err = o.tested(cmd.Context(), "ingest", err)
			if result == nil {
				return err
			}
			return errors.Join(err, page.show(o, result, func(w io.Writer) error { return loadtest.ReportIngest(w, result) }), cmd.Context().Err())
		},
	}
	f := cmd.Flags()
	f.IntVar(&cfg.Agents, "agents", cfg.Agents, fmt.Sprintf("how many agents, 1 to %d", loadtest.MaxAgents))
	f.IntVar(&cfg.Pods, "pods", cfg.Pods, fmt.Sprintf("how many pods each of them has, 1 to %d", loadtest.MaxAgentPods))
	f.IntVar(&cfg.Probes, "probes", cfg.Probes, fmt.Sprintf("how many probes each pod has, 1 to 3; %d in all at most", loadtest.MaxAllProbes))
	f.DurationVar(&cfg.Period, "period", cfg.Period, "each probe's period, 100ms to 1h")
	f.DurationVar(&cfg.Duration, "duration", cfg.Duration, "how long to measure, 1s to 24h")
	f.DurationVar(&cfg.Warmup, "warmup", cfg.Warmup, "how long results come before that, 0 to 24h")
	f.IntVar(&cfg.Cores, "cores", cfg.Cores, "pin the coordinator to so many processors, and the agents to the others; 0: neither; negative: half of them")
	f.IntVar(&cfg.Runs, "runs", cfg.Runs, fmt.Sprintf("how often to measure, 1 to %d", loadtest.MaxRuns))
	f.Uint64Var(&cfg.Seed, "seed", cfg.Seed, "another number lays the probes at other moments of their period")
	page.flag(cmd, "plots")
	o.givenFlags(cmd)
	o.outputFlag(cmd)
	return cmd
}

// givenHelp is what loadtest ingest and fleet say of a coordinator that they do not start.
const givenHelp = "With --config or --context a coordinator that runs already is measured, as its admin. Its processor time and memory come from its\n" +
	"/metrics, read once a second; where they can't be read they are null. The agents are nodes loadtest-N, tainted before they take a\n" +
	"pod, and their pods are in the namespace loadtest: both must be free. All that was made is taken away at the end, after Ctrl-C too;\n" +
	"events stay for their hour, and what a cluster keeps of every token and node. Meanwhile the brake on failover counts these nodes\n" +
	"among the others, and one that is late for more than a second is lost, for nobody hears it. Should all be killed at once, failover may\n" +
	"freeze, and the next test tells how to take away what is left: measure no cluster that others depend on."

func loadtestFleetCommand(o *options) *cobra.Command {
	cfg := loadtest.IngestConfig{Agents: 5000, Pods: 30, Probes: 3, Period: 10 * time.Second, Duration: 20 * time.Second, Warmup: 10 * time.Second, Runs: 1, Seed: 1}
	page := &report{}
	cmd := &cobra.Command{
		Use: "fleet", Short: "Measure a coordinator with thousands of agents, and restart it under them", Args: cobra.NoArgs,
		Long: "Measure what a coordinator spends on a large fleet. It is started as loadtest ingest starts it, with simulated agents: each with a\n" +
			"certificate, a session and renewals as an agent has them, but they run nothing and take no part in the gossip.\n\n" +
			"First the fleet is steady: no write to the store is meant to happen then. Then there is churn, for as long as one run: each second one\n" +
			"pod in a thousand is deleted and another created, and one agent in a thousand loses its connection. A Deployment is rolled out, and one\n" +
			"node in a hundred is lost, whose pods are placed again once their lease is over. Then the coordinator is killed (SIGKILL) and started\n" +
			"again, and all agents come back at once. Each must have an acknowledgement within its lease, and who asks must be told the right verdict\n" +
			"of every probe within a period, both counted from the kill; none may flip. Whatever is not so is told, and the exit status is 1: with\n" +
			"--lease-ttl you find the lease that your fleet needs.\n\n" +
			"The figures are those of loadtest ingest.\n\n" +
			givenHelp + "\nNo connection is cut there, and the coordinator is not killed: that is left out. Writes to the store are anyone's, and no failure.",
		Example: "  muster loadtest fleet --agents 1000\n  muster loadtest fleet --report fleet.html\n  muster loadtest fleet --agents 100 --context staging",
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
				return cli.Usagef("--lease-ttl: a given coordinator has its own")
			}
			test, err := loadtest.NewFleet(cfg)
			if err != nil {
				return cli.Usage(err)
			}
			if err := page.check(); err != nil {
				return err
			}
			line := newLiveLine(o.env.Stderr)
			result, err := test.Run(cmd.Context(), func(p loadtest.IngestProgress) { line.show(ingestText(&cfg, p)) })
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
	f.IntVar(&cfg.Agents, "agents", cfg.Agents, fmt.Sprintf("how many agents, 1 to %d", loadtest.MaxFleetAgents))
	f.IntVar(&cfg.Pods, "pods", cfg.Pods, fmt.Sprintf("how many pods each of them has, 1 to %d", loadtest.MaxAgentPods))
	f.IntVar(&cfg.Probes, "probes", cfg.Probes, fmt.Sprintf("how many probes each pod has, 1 to 3; %d in all at most", loadtest.MaxFleetProbes))
	f.DurationVar(&cfg.Period, "period", cfg.Period, "each probe's period, 100ms to 1h")
	f.DurationVar(&cfg.Duration, "duration", cfg.Duration, "how long to measure, 1s to 24h")
	f.DurationVar(&cfg.Warmup, "warmup", cfg.Warmup, "how long results come before that, 0 to 24h")
	f.IntVar(&cfg.Cores, "cores", 0, "pin the coordinator to so many processors, and the agents to the others; 0: neither; negative: half of them")
	f.IntVar(&cfg.Runs, "runs", cfg.Runs, fmt.Sprintf("how often to measure the steady fleet, 1 to %d", loadtest.MaxRuns))
	f.Uint64Var(&cfg.Seed, "seed", cfg.Seed, "another number lays the probes at other moments of their period")
	f.DurationVar(&cfg.LeaseTTL, "lease-ttl", fence.DefaultTTL, "the coordinator's --lease-ttl, 3s to 10m")
	page.flag(cmd, "plots")
	o.givenFlags(cmd)
	o.outputFlag(cmd)
	return cmd
}

// ingestText is how a test of ingest goes, in one line.
func ingestText(cfg *loadtest.IngestConfig, p loadtest.IngestProgress) string {
	s := p.Sample
	if s == nil {
		return p.Doing
	}
	text := ""
	if s.WarmUp || s.Run > 0 { // how long the rest of a fleet's test takes nobody knows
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
