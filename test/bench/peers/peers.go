// Package peers compares muster's prober with the kubelet's prober and blackbox_exporter, and
// prints a table. Run it with "make bench NAME=peers" or "make bench NAME=checks", which build the
// required programs.
//
// All probers run on the same machine, because published figures come from other machines. They run
// in turns, in short windows. A ratio compares two windows of one round, so a drift in the
// machine's speed affects both. Running the probers at the same time would make them share CPU
// caches, which hurts the cheapest prober most. CPU time comes from the kernel, and the counts of
// attempts come from the targets.
//
// In case of doubt, the setup favours the peer. The kubelet has no API server, and the exporter is
// scraped without compression. All probes are readiness probes, because a failed liveness probe
// would pause the kubelet's worker.
//
// The benchmark of checks measures a real outpost, so it includes all costs of an attempt and works
// with any build. A stub replaces the coordinator, which would compete with the targets for their
// CPU.
//
// The benchmarks do not run in CI, because they need an idle machine for 20 minutes.
package peers

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/musterhq/muster/test/bench/report"
)

const scrapeChild, agentChild, targetChild, namesChild = "scrape", "drive-agent", "timed-target", "name-server"

// Children are the child processes of the comparison, by subcommand. They must run on the main
// thread.
var Children = map[string]func(context.Context, io.Reader, io.Writer) error{
	scrapeChild: runScraper, agentChild: runAgent, targetChild: runTimedTarget, namesChild: runNameServer,
}

// Defaults with --checks.
const (
	checkRounds   = 3
	checkDuration = 5 * time.Second
)

// Settings for --quick.
const (
	quickRounds   = 1
	quickDuration = 5 * time.Second
)

// Run compares the probers as the flags in args say. It starts this program again to run its
// Children.
func Run(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	cfg := config{
		Rounds: 5, Duration: 8 * time.Second, Muster: "bin/muster", Kubelet: "bin/kubelet-prober", Blackbox: "prometheus-blackbox-exporter",
	}
	suite := defaultLoads
	if slices.Contains(args, "--checks") { // it changes the defaults of other flags
		suite = checkLoads
		cfg.Rounds = checkRounds
		cfg.Duration = checkDuration
	}
	quick := false
	write := ""
	loads := []string{}
	for _, l := range suite {
		loads = append(loads, l.String())
	}
	f := pflag.NewFlagSet("peers", pflag.ContinueOnError)
	f.SetOutput(stderr)
	f.SortFlags = false
	f.Bool("checks", false, "use the defaults and the table of checks, in place of those of the probes of pods")
	f.StringSliceVar(&loads, "loads", loads, "loads as KIND:TARGETS:PERIOD, such as http:1000:10s; kinds: "+strings.Join(loadKinds, ", "))
	f.IntVar(&cfg.Rounds, "rounds", cfg.Rounds, "measurements per prober and load, 1 to 100")
	f.DurationVar(&cfg.Duration, "duration", cfg.Duration, "length of a measurement after the warm-up, 1s to 1h")
	f.BoolVar(&quick, "quick", false, fmt.Sprintf("run %d round of %v for a rough result, and ignore --write", quickRounds, quickDuration))
	f.StringVar(&write, "write", "", "replace the table between the marker lines in this file")
	f.StringVar(&cfg.Muster, "muster", cfg.Muster, "path of the muster binary")
	f.StringVar(&cfg.Baseline, "baseline", "", "path of another muster binary to compare with")
	f.StringVar(&cfg.Kubelet, "kubelet", cfg.Kubelet, "path of the binary built from test/bench/peers/kubelet; skipped if empty")
	f.StringVar(&cfg.Blackbox, "blackbox", cfg.Blackbox, "path or name of blackbox_exporter; skipped if empty or not found")
	f.StringVar(&cfg.Release, "blackbox-current", "", "the same for the current release of blackbox_exporter")
	switch err := f.Parse(args); {
	case errors.Is(err, pflag.ErrHelp):
		return nil
	case err != nil:
		return err
	}
	if f.NArg() > 0 {
		return fmt.Errorf("unexpected argument %q: this command takes only flags", f.Arg(0))
	}
	if quick {
		if f.Changed("rounds") || f.Changed("duration") {
			return errors.New("--quick can't be combined with --rounds or --duration")
		}
		cfg.Rounds = quickRounds
		cfg.Duration = quickDuration
		write = ""
	}
	for _, text := range loads {
		l, err := parseLoad(text)
		if err != nil {
			return err
		}
		cfg.Loads = append(cfg.Loads, l)
	}
	// Before the long measurement, check that the table of results can be inserted into the output
	// file.
	if write != "" {
		if err := report.CheckPlace(write, makeTargetOf(args)); err != nil {
			return err
		}
	}
	program, err := os.Executable()
	if err != nil {
		return err
	}
	cfg.Self = program
	peers, err := newComparison(cfg)
	if err != nil {
		return err
	}
	for name, why := range peers.result.Skipped {
		fmt.Fprintf(stderr, "skipping %s: %s\n", name, why)
	}
	fmt.Fprintf(stderr, "this takes about %v\n", peers.estimatedDuration().Round(10*time.Second))
	result, err := peers.run(ctx, func(p progress) { fmt.Fprintln(stderr, p) })
	if err != nil {
		return err
	}
	table := result.markdown(command(args))
	if write != "" {
		if err := report.Write(write, makeTargetOf(args), table); err != nil {
			return err
		}
	}
	_, err = io.WriteString(stdout, table)
	return err
}

func makeTargetOf(args []string) string {
	if slices.Contains(args, "--checks") {
		return "bench NAME=checks"
	}
	return "bench NAME=peers"
}

// command returns the make command that repeats a run with these arguments.
func command(args []string) string {
	var flags []string
	for i := 0; i < len(args); i++ {
		name, _, whole := strings.Cut(args[i], "=")
		switch name {
		case "--checks": // the make target implies it
		case "--write", "--muster", "--baseline", "--kubelet", "--blackbox", "--blackbox-current": // their values are paths on this machine
			if !whole {
				i++
			}
		default:
			flags = append(flags, args[i])
		}
	}
	if len(flags) == 0 {
		return "make " + makeTargetOf(args)
	}
	return fmt.Sprintf("make %s ARGS='%s'", makeTargetOf(args), strings.Join(flags, " "))
}
