package peers

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/wake"
	"github.com/musterhq/muster/loadtest/harness"
	"github.com/musterhq/muster/loadtest/probes"
	"github.com/musterhq/muster/test/bench/cpuload"
	"github.com/musterhq/muster/test/bench/report"
)

// Names of the programs whose probe performance is compared.
const (
	musterName   = "muster"
	kubeletName  = "kubelet"
	blackboxName = "blackbox_exporter"
	// baselineName is another build of muster, and releaseName is the current release of
	// blackbox_exporter.
	baselineName = "baseline"
	releaseName  = "blackbox_exporter, current"
)

// proberNames has the order of the table.
var proberNames = []string{musterName, baselineName, kubeletName, blackboxName, releaseName}

func isMuster(name string) bool { return name == musterName || name == baselineName }

// The kinds of loads that compare the attempts of checks. The kubelet takes no part in them,
// because it verifies no certificate.
const (
	checkHTTP  = "check-http"
	checkHTTPS = "check-https"
	checkTCP   = "check-tcp"
	// checkNames is HTTP with a DNS lookup in each attempt.
	checkNames = "check-names"
)

// maxExporterRate is more HTTP probes per second than blackbox_exporter can make on one CPU.
const maxExporterRate = 2000

var loadKinds = []string{probes.KindHTTP, probes.KindHTTPS, probes.KindTCP, probes.KindGRPC, checkHTTP, checkHTTPS, checkTCP, checkNames}

// load is a workload that each prober runs in a comparison.
type load struct {
	// Kind is one of loadKinds.
	Kind string
	// Targets is the number of probes, from 1 to probes.MaxTargets.
	Targets int
	// Period is the probe period, from 1 s to harness.MaxPeriod. It must be whole seconds, as the
	// kubelet requires.
	Period time.Duration
}

// parseLoad parses KIND:TARGETS:PERIOD, for example http:10000:10s.
func parseLoad(text string) (load, error) {
	kind, rest, _ := strings.Cut(text, ":")
	number, every, _ := strings.Cut(rest, ":")
	targets, err := strconv.Atoi(number)
	period, errPeriod := time.ParseDuration(every)
	if errors.Join(err, errPeriod) != nil {
		return load{}, fmt.Errorf("load %q: want KIND:TARGETS:PERIOD, such as http:10000:10s", text)
	}
	l := load{kind, targets, period}
	return l, l.check()
}

func (l load) check() error {
	switch {
	case !slices.Contains(loadKinds, l.Kind):
		return fmt.Errorf("load %v: kind %q: want one of %s", l, l.Kind, strings.Join(loadKinds, ", "))
	case l.Targets < 1 || l.Targets > probes.MaxTargets:
		return fmt.Errorf("load %v: targets %d: must be 1 to %d", l, l.Targets, probes.MaxTargets)
	case l.Period < time.Second || l.Period > harness.MaxPeriod || l.Period%time.Second != 0:
		return fmt.Errorf("load %v: period %v: must be whole seconds, 1s to %v", l, l.Period, harness.MaxPeriod)
	}
	return nil
}

// String formats the load in the syntax that parseLoad accepts.
func (l load) String() string { return fmt.Sprintf("%s:%d:%s", l.Kind, l.Targets, l.Period) }

func (l load) ofChecks() bool { return strings.HasPrefix(l.Kind, "check-") }

// testsSchedule reports whether only muster runs the load, against a target that records the time
// of each attempt.
func (l load) testsSchedule() bool { return l.Kind == checkHTTP && l.wantRate() > maxExporterRate }

// protocol returns the kind of the load's target server.
func (l load) protocol() string {
	if l.Kind == checkNames {
		return probes.KindHTTP
	}
	return strings.TrimPrefix(l.Kind, "check-")
}

// wantRate returns the number of attempts per second that the load demands.
func (l load) wantRate() float64 { return float64(l.Targets) / l.Period.Seconds() }

// defaultLoads are the probe workloads of a large node and of a smaller node. The fifth workload is
// more than most probers can handle on one CPU. HTTPS and gRPC run at the rate of the smaller node.
var defaultLoads = []load{
	{probes.KindHTTP, 10_000, 10 * time.Second}, {probes.KindHTTP, 1000, 10 * time.Second},
	{probes.KindTCP, 10_000, 10 * time.Second}, {probes.KindTCP, 1000, 10 * time.Second},
	{probes.KindHTTP, 10_000, time.Second},
	{probes.KindHTTPS, 1000, 10 * time.Second}, {probes.KindGRPC, 1000, 10 * time.Second},
}

// checkLoads replace defaultLoads with --checks.
var checkLoads = []load{
	{checkHTTP, 1000, 10 * time.Second}, {checkHTTPS, 1000, 10 * time.Second}, {checkTCP, 1000, 10 * time.Second},
	{checkNames, 1000, 10 * time.Second}, {checkHTTP, 30_000, 10 * time.Second},
}

// config configures a comparison of muster's prober with others.
type config struct {
	Loads []load
	// Rounds is the number of times that each prober is measured under each load, from 1 to
	// harness.MaxRuns.
	Rounds int
	// Duration is the length of one measurement, from 1 s to harness.MaxPeriod.
	Duration time.Duration
	// These are the executables of the probers. All but Muster may be empty, or a name to look up
	// in PATH. If a blackbox_exporter is not found, the comparison runs without it.
	Muster, Baseline, Kubelet, Blackbox, Release string
	// Self is the path of a program that has Children as subcommands.
	Self string
}

func (c *config) check() error {
	if len(c.Loads) == 0 {
		return errors.New("loads: want at least one")
	}
	if err := cmp.Or(harness.CheckRange("rounds", c.Rounds, 1, harness.MaxRuns),
		harness.CheckRange("duration", c.Duration, time.Second, harness.MaxPeriod)); err != nil {
		return err
	}
	for _, l := range c.Loads {
		if err := l.check(); err != nil {
			return err
		}
	}
	if _, err := os.Stat(c.Muster); err != nil {
		return fmt.Errorf("%w: \"make bench NAME=peers\" builds it", err)
	}
	return nil
}

// result is the result of comparing muster with other probers.
type result struct {
	Machine  harness.Machine
	Rounds   int
	Duration time.Duration
	// Versions contains the version of each measured prober, except for muster.
	Versions map[string]string
	// Skipped maps each prober or load that was not measured to the reason.
	Skipped map[string]string
	Loads   []loadFigures
}

// loadFigures contains the measurements of all probers under one workload.
type loadFigures struct {
	Load load
	// ByProber maps the name of a prober to its measurements, with one entry per round.
	ByProber map[string][]figures
}

// figures contains the measurements of one prober in one measurement window.
type figures struct {
	Seconds float64
	// Attempts is the number of connections that the target server accepted during the measurement.
	Attempts int64
	// CPU is the prober's user and system time.
	CPU time.Duration
	// Others is the CPU time that other programs used on the same core as the prober.
	Others time.Duration
	// RSS is the peak resident memory in bytes, sampled once per second.
	RSS int64
	// Anon is like RSS, but excludes memory that is backed by files.
	Anon int64
	// Reported is the number of attempts that the prober counted, including the warm-up.
	Reported int64
	// Failed is the number of attempts that the prober counted as failed.
	Failed int64
	// Connections is the number of connections that the target server counted, including the
	// warm-up.
	Connections int64
	// Queries is the number of queries that the name server counted, including the warm-up.
	Queries int64
	// Gaps includes the warm-up. It is known only if the load tests the schedule.
	Gaps gaps
	// Missed counts the attempts that did not start within one period. It is known only for the
	// probes of muster, and otherwise negative.
	Missed int64
	// LagP99 is the 99th percentile of the attempts' start delay, in ms. It is known only for the
	// probes of muster, and otherwise negative.
	LagP99 float64
}

func (f *figures) rate() float64 { return float64(f.Attempts) / f.Seconds }

// perProbe returns the CPU time per attempt in µs.
func (f *figures) perProbe() float64 { return float64(f.CPU) / 1000 / float64(max(f.Attempts, 1)) }

func (f *figures) anonMiB() float64 { return float64(f.Anon) / (1 << 20) }

// busy and others return the percentage of the prober's core that the prober and other programs
// used.
func (f *figures) busy() float64   { return f.CPU.Seconds() / f.Seconds * 100 }
func (f *figures) others() float64 { return f.Others.Seconds() / f.Seconds * 100 }

// progress is reported after each measurement window.
type progress struct {
	Load          load
	Prober        string
	Round, Rounds int
	Figures       figures
}

// comparison compares muster's prober with the kubelet's and with blackbox_exporter. It can be run
// only once.
type comparison struct {
	cfg config
	// cpu is the CPU on which the measured prober runs. All other child processes run on otherCPUs.
	cpu        int
	otherCPUs  []int
	contenders []contender
	result     result
}

// newComparison validates cfg and locates the executables of the other probers.
func newComparison(cfg config) (*comparison, error) {
	if err := cfg.check(); err != nil {
		return nil, err
	}
	cpus, others, err := harness.SplitCPUs(1)
	if err != nil {
		return nil, err
	}
	if len(others) == 0 {
		return nil, fmt.Errorf("the comparison needs at least two CPUs, one for the prober and one for the targets: %w", harness.ErrUnsupported)
	}
	p := &comparison{cfg: cfg, cpu: cpus[0], otherCPUs: others, result: result{
		Machine: harness.ThisMachine(), Rounds: cfg.Rounds, Duration: cfg.Duration, Versions: map[string]string{}, Skipped: map[string]string{},
	}}
	p.cfg.Loads = nil
	for _, l := range cfg.Loads {
		if l.Kind == checkNames && os.Geteuid() != 0 {
			p.result.Skipped[l.String()] = "the private name server needs root"
		} else {
			p.cfg.Loads = append(p.cfg.Loads, l)
		}
	}
	if !slices.ContainsFunc(cfg.Loads, func(l load) bool { return !l.ofChecks() }) {
		cfg.Kubelet = ""
	}
	p.contenders = []contender{{musterName, cfg.Muster, p.startMuster}}
	return p, errors.Join(
		p.add(contender{baselineName, cfg.Baseline, p.startMuster}, report.MusterVersion),
		p.add(contender{kubeletName, cfg.Kubelet, p.startKubelet}, kubeletVersion),
		p.addExporter(blackboxName, cfg.Blackbox, "run apt-get install prometheus-blackbox-exporter, or set --blackbox"),
		p.addExporter(releaseName, cfg.Release, "set --blackbox-current"))
}

// add adds a prober, unless its program is empty.
func (p *comparison) add(c contender, version func(program string) (string, error)) (err error) {
	if c.program == "" {
		return nil
	}
	c.program, err = exec.LookPath(c.program)
	if err != nil {
		return err
	}
	p.contenders = append(p.contenders, c)
	p.result.Versions[c.name], err = version(c.program)
	return err
}

// addExporter adds a blackbox_exporter, or records that it is missing.
func (p *comparison) addExporter(name, program, remedy string) error {
	err := p.add(contender{name, program, p.startBlackbox}, report.BlackboxVersion)
	if errors.As(err, new(*exec.Error)) {
		p.result.Skipped[name] = program + " not found: " + remedy
		return nil
	}
	return err
}

// contendersOf returns the probers that take part in a load.
func (p *comparison) contendersOf(l load) []contender {
	return slices.DeleteFunc(slices.Clone(p.contenders), func(c contender) bool {
		lacksChecks := c.name == kubeletName && l.ofChecks()
		onlyForMuster := !isMuster(c.name) && l.testsSchedule()
		return lacksChecks || onlyForMuster
	})
}

// estimatedDuration returns roughly how long run takes.
func (p *comparison) estimatedDuration() time.Duration {
	var all time.Duration
	for _, l := range p.cfg.Loads {
		for _, of := range p.contendersOf(l) {
			all += warmUp(of.name, l) + p.window(of.name, l) + time.Second/2
		}
	}
	return all * time.Duration(p.cfg.Rounds)
}

// run runs the comparison and reports each measurement to the callback. All child processes have
// exited when run returns.
func (p *comparison) run(ctx context.Context, notify func(progress)) (*result, error) {
	for _, l := range p.cfg.Loads {
		f, err := p.measureLoad(ctx, l, notify)
		if err != nil {
			return nil, err
		}
		p.result.Loads = append(p.result.Loads, *f)
	}
	p.result.Machine.LoadAfter = harness.LoadAverage()
	return &p.result, nil
}

// measureLoad measures the probers one after another under the load l. A different prober goes
// first in each round, so that changes in the machine's speed affect all probers equally.
func (p *comparison) measureLoad(ctx context.Context, l load, notify func(progress)) (*loadFigures, error) {
	f := &loadFigures{Load: l, ByProber: map[string][]figures{}}
	contenders := p.contendersOf(l)
	dir, err := os.MkdirTemp("", "muster-peers-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	measure := func() error {
		for round := range p.cfg.Rounds {
			for i := range contenders {
				of := contenders[(i+round)%len(contenders)]
				window, err := p.measureWindow(ctx, of, l, filepath.Join(dir, "ca.pem"), round)
				if err != nil {
					return fmt.Errorf("%s, %s, round %d: %w", l, of.name, round+1, err)
				}
				f.ByProber[of.name] = append(f.ByProber[of.name], *window)
				notify(progress{l, of.name, round + 1, p.cfg.Rounds, *window})
			}
		}
		return nil
	}
	if l.Kind == checkNames {
		return f, withPrivateResolver(dir, measure)
	}
	return f, measure()
}

// stallLimit is how much longer a window may last while no probe has reached its target.
const stallLimit = 30 * time.Second

// measureWindow starts a prober, waits until it has warmed up, and measures it. The kernel reports
// the CPU and memory usage. The probed server counts the connections.
func (p *comparison) measureWindow(ctx context.Context, of contender, l load, caFile string, round int) (f *figures, err error) {
	target, err := p.startTarget(l, caFile)
	if err != nil {
		return nil, err
	}
	defer target.stop()
	_ = os.Setenv("SSL_CERT_FILE", caFile) // the prober inherits it. blackbox_exporter would read a ca_file again for each probe
	r, err := of.start(of.program, l, target.job, round)
	if err != nil {
		return nil, err
	}
	defer context.AfterFunc(ctx, r.child.CloseStdin)()
	defer func() { err = errors.Join(err, r.child.Stop()) }()
	if !wake.Sleep(ctx, warmUp(of.name, l)) {
		return nil, ctx.Err()
	}
	from, err := p.snapshot(target, r.pid)
	if err != nil {
		return nil, err
	}
	f = &figures{Missed: -1, LagP99: -1}
	for to := from; ; {
		left := p.window(of.name, l) - to.at.Sub(from.at)
		if to.connections == from.connections {
			left += stallLimit
		}
		if left <= 0 {
			f.Seconds = to.at.Sub(from.at).Seconds()
			f.Attempts = to.connections - from.connections
			f.CPU = to.usage.CPUSince(from.usage)
			f.Others = max(0, to.cpuBusy-from.cpuBusy-f.CPU)
			break
		}
		if !wake.Sleep(ctx, min(left, harness.SampleInterval)) {
			return nil, ctx.Err()
		}
		if to, err = p.snapshot(target, r.pid); err != nil {
			return nil, err
		}
		f.RSS, f.Anon = max(f.RSS, to.usage.RSS), max(f.Anon, to.usage.Anon)
	}
	if f.Attempts == 0 {
		return nil, errors.New("no probe reached its target")
	}
	return f, r.count(r.child, target, f)
}

// proberSnapshot has a prober's resource usage and connection count at one point in time.
type proberSnapshot struct {
	at          time.Time
	connections int64
	usage       harness.Usage
	// cpuBusy is the time that all processes together used on the prober's CPU, with a resolution
	// of 10 ms.
	cpuBusy time.Duration
}

func (p *comparison) snapshot(target *targetServer, pid int) (l proberSnapshot, err error) {
	var totals figures
	if err := target.count(&totals); err != nil {
		return l, err
	}
	l.connections = totals.Connections
	l.at = time.Now()
	if l.usage, err = harness.ProcessUsage(pid); err != nil {
		return l, err
	}
	l.cpuBusy, err = cpuload.BusyTime(p.cpu)
	return l, err
}

// warmUp returns how long a prober takes to reach a steady rate. muster and the kubelet need a full
// period, because they start their probes gradually. blackbox_exporter receives requests at the
// full rate from the start.
func warmUp(name string, l load) time.Duration {
	if name == blackboxName || name == releaseName {
		return 2 * time.Second
	}
	return max(l.Period+time.Second, 3*time.Second)
}

// window returns the length of a measurement. An agent collects garbage rarely, so its window has
// at least a whole period.
func (p *comparison) window(name string, l load) time.Duration {
	switch {
	case l.testsSchedule():
		return max(p.cfg.Duration, 2*l.Period)
	case l.ofChecks() && isMuster(name):
		return max(p.cfg.Duration, l.Period)
	}
	return p.cfg.Duration
}

// names returns the measured probers, starting with muster.
func (l *loadFigures) names() []string {
	return slices.DeleteFunc(slices.Clone(proberNames), func(n string) bool { return len(l.ByProber[n]) == 0 })
}

// String formats the measurements as one progress line.
func (p progress) String() string {
	f := &p.Figures
	return fmt.Sprintf("%s  round %d/%d  %-26s  %4.0f µs/probe  %s of %s/s  CPU %3.0f%%, others %.0f%%  %4.0f MiB  "+
		"%.3f connections/attempt  %d failed",
		p.Load, p.Round, p.Rounds, p.Prober, f.perProbe(), report.Thousands(f.rate()), report.Thousands(p.Load.wantRate()),
		f.busy(), f.others(), f.anonMiB(), float64(f.Connections)/float64(max(f.Reported, 1)), f.Failed)
}
